//! The newest version of each key of a partition, and the digest of the live ones.
//!
//! A key is known by 96 bits of its hash, so that it takes 24 bytes whatever its length. Two keys with one
//! hash would show as a wrong digest; the hash has a new seed in each run.

use std::collections::{BTreeMap, HashMap};
use std::sync::LazyLock;

use caskade_engine::replicated::digest_of;
use caskade_engine::spaces::{Database, client_key, is_internal};
use caskade_engine::{Record, Version};
use caskade_kv::collection::needs_types;
use xxhash_rust::xxh3::xxh3_128_with_seed;

static SEED: LazyLock<u64> = LazyLock::new(rand::random);

fn hash_of(key: &[u8]) -> [u32; 3] {
    let hash = xxh3_128_with_seed(key, *SEED);
    [hash as u32, (hash >> 32) as u32, (hash >> 64) as u32]
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// As bytes, which need no padding.
    version: [u8; size_of::<Version>()],
    /// Bytes of the record; 0 for a tombstone.
    bytes: u32,
}

#[derive(Debug, Default)]
pub(super) struct Index {
    entries: HashMap<[u32; 3], Entry>,
    pub(super) highest_version: Version,
    pub(super) digest: u64,
    /// Number of the live keys of clients, and bytes of all live records.
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// The same keys by stored database.
    pub(super) by_database: BTreeMap<Database, u64>,
    /// Whether it has had a record of a collection, or a key of another database than 0.
    pub(super) has_types: bool,
}

impl Index {
    /// Notes a record, and returns whether it is newer than all of its key.
    pub(super) fn add(&mut self, record: &Record) -> bool {
        let bytes = if record.value.is_some() { record.stored_bytes() as u32 } else { 0 };
        let (hash, entry) = (hash_of(&record.key), Entry { version: record.version.to_le_bytes(), bytes });
        let key = u64::from(!is_internal(&record.key));
        self.has_types |= needs_types(record);
        let former_keys = self.keys;
        if let Some(former) = self.entries.insert(hash, entry) {
            let version = Version::from_le_bytes(former.version);
            if version >= record.version {
                self.entries.insert(hash, former);
                return false;
            }
            if former.bytes > 0 {
                self.digest = self.digest.wrapping_sub(digest_of([&Record { version, ..record.clone() }]));
                (self.keys, self.bytes) = (self.keys - key, self.bytes - u64::from(former.bytes));
            }
        }
        if bytes > 0 {
            self.digest = self.digest.wrapping_add(digest_of([record]));
            (self.keys, self.bytes) = (self.keys + key, self.bytes + u64::from(bytes));
        }
        if let Some((stored, ..)) = client_key(&record.key) {
            let keys = self.by_database.entry(stored).or_default();
            *keys = *keys + self.keys - former_keys;
        }
        self.highest_version = self.highest_version.max(record.version);
        true
    }

    /// Returns whether a record has a value, and is the newest of its key.
    pub(super) fn is_live(&self, record: &Record) -> bool {
        let entry = self.entries.get(&hash_of(&record.key));
        record.value.is_some() && entry.is_some_and(|entry| entry.version == record.version.to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use caskade_engine::slots::reserved_key;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn index_has_the_figures_of_the_newest_records_in_any_order() {
        let (mut random, mut index) = (StdRng::seed_from_u64(1), Index::default());
        let mut model = BTreeMap::<_, Record>::new();
        for step in 0..2000 {
            let value = random.random_bool(0.7).then(|| vec![0; random.random_range(0..9)].into());
            let (key, version) = (vec![random.random_range(0..20)], step + random.random_range(1..60));
            let record = Record { key: key.into(), version, expiry_ms: 0, user_flags: 0, value };
            let is_newer = model.get(&record.key).is_none_or(|former| former.version < version);
            assert_eq!(index.add(&record), is_newer);
            if is_newer {
                model.insert(record.key.clone(), record);
            }
            let live = || model.values().filter(|record| record.value.is_some());
            let expected = (digest_of(live()), live().count() as u64, live().map(Record::stored_bytes).sum());
            assert_eq!((index.digest, index.keys, index.bytes), expected);
            assert!(model.values().all(|record| index.is_live(record) == record.value.is_some()));
        }
        let (keys, digest) = (index.keys, index.digest);
        let (key, value) = (reserved_key(7, "journal").into(), Some(Vec::new().into()));
        index.add(&Record { key, version: 1, expiry_ms: 0, user_flags: 0, value });
        assert!(index.keys == keys && index.digest != digest, "a record of the nodes is no key");
    }
}
