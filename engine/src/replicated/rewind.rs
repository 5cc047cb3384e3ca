//! Finds the records that a partition had at an earlier version, as long as no merge has removed them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use crate::error::ReadError;
use crate::format::standing::Standing;
use crate::history::kept_states::KeptStates;
use crate::keydir::position_of;
use crate::past::sources::{Place, Sources, retry};
use crate::record::{InventoryEntry, Record, Version};
use crate::slots::Partition;

/// The record of each changed key at the earlier version, if a file has one.
type Former = BTreeMap<Bytes, Option<(InventoryEntry, Place)>>;

impl Store {
    /// Lets all merges keep the states that this function names for each partition. It must be quick, and
    /// must neither use nor own this store.
    #[doc(hidden)]
    pub fn keep_states(&self, states: impl Fn(Partition) -> KeptStates + Send + Sync + 'static) {
        self.0.merges.kept_states.set(Some(Arc::new(states)));
    }

    /// Lets no merge begin until [`Store::keep_states`] is called.
    #[doc(hidden)]
    pub fn await_kept_states(&self) {
        self.0.merges.kept_states.set(None);
    }

    /// Returns the newest records up to a version that the files have at these positions, without a proof.
    /// A key with only later records gets a tombstone of version 0.
    ///
    /// # Errors
    /// A file cannot be read.
    #[doc(hidden)]
    pub fn newest_up_to(
        &self,
        partition: Partition,
        up_to: Version,
        positions: &BTreeSet<u64>,
    ) -> Result<Vec<Record>, ReadError> {
        retry(|| self.read_former(self.former(partition, up_to, positions)?))
    }

    /// Returns the records that the keys at these positions had at the version `up_to`, if they have changed
    /// since. An absent key gets a tombstone.
    ///
    /// `digest` is that of the partition at that version, and proves the result. Returns `None` if the files
    /// do not yield it. Reads all hints of the partition, which must take no write meanwhile.
    ///
    /// # Errors
    /// A file cannot be read.
    #[doc(hidden)]
    pub fn records_at(
        &self,
        partition: Partition,
        up_to: Version,
        digest: u64,
        positions: &BTreeSet<u64>,
    ) -> Result<Option<Vec<Record>>, ReadError> {
        let mut changed = BTreeSet::new();
        let mut unchanged = 0_u64;
        self.0.keydir.visit(partition, |entry| {
            if entry.version() > up_to {
                changed.insert(entry.position);
            } else {
                unchanged = unchanged.wrapping_add(InventoryEntry::from(entry).digest());
            }
        });
        retry(|| {
            let mut former = self.former(partition, up_to, &changed)?;
            if former.values().flatten().map(|(entry, _)| entry.digest()).fold(unchanged, u64::wrapping_add)
                != digest
            {
                return Ok(None);
            }
            former.retain(|key, _| positions.contains(&position_of(key)));
            self.read_former(former).map(Some)
        })
    }

    fn read_former(&self, former: Former) -> Result<Vec<Record>, ReadError> {
        let records = former.into_iter().map(|(key, found)| match found {
            Some((entry, place)) if !entry.tombstone => place.read(&self.0),
            _ => {
                let version = found.map_or(0, |(entry, _)| entry.version);
                Ok(Record { key, version, expiry_ms: 0, user_flags: 0, value: None })
            }
        });
        records.collect()
    }

    fn former(
        &self,
        partition: Partition,
        up_to: Version,
        changed: &BTreeSet<u64>,
    ) -> Result<Former, ReadError> {
        Sources::list_for_many(&self.0, partition)?.fold(Former::new, |former, place, entry, standing| {
            let position = position_of(entry.key);
            if !matches!(standing, Standing::Own | Standing::Void) || !changed.contains(&position) {
                return;
            }
            let found = former.entry(Bytes::copy_from_slice(entry.key)).or_default();
            let version = entry.version;
            if version <= up_to && found.as_ref().is_none_or(|(known, _)| known.version < version) {
                *found =
                    Some((InventoryEntry { position, version, tombstone: entry.bound.is_some() }, place));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Options;
    use crate::slots::partition_of;

    #[test]
    fn each_earlier_state_is_found_until_a_merge_and_no_wrong_one_after_it() {
        let directory = tempfile::tempdir().unwrap();
        let mut options = Options::new(directory.path());
        options.background = false;
        let (store, _) = Store::open(options).unwrap();
        let partition = partition_of(b"{a}");
        let mut model = BTreeMap::new();
        let mut states = Vec::new();
        for version in 1..=60 {
            let key = Bytes::from(format!("{{a}}{}", version * version % 13));
            let value = (version % 3 > 0).then(|| Bytes::from(version.to_string()));
            model.insert(key.clone(), value.clone());
            store.apply(vec![Record { key, version, expiry_ms: 0, user_flags: 0, value }]).unwrap();
            states.push((version, store.partition_stats(partition).digest, model.clone()));
            if version == 30 {
                store.write_all_hints().unwrap();
            }
        }
        let positions = model.keys().map(|key| position_of(key)).collect();
        let count_found = || {
            let mut count = 0;
            for (version, digest, then) in &states {
                let Some(records) = store.records_at(partition, *version, *digest, &positions).unwrap()
                else {
                    continue;
                };
                let mut found = model.clone();
                found.extend(records.into_iter().map(|record| (record.key, record.value)));
                assert!(
                    found.iter().all(|(key, value)| *value == then.get(key).cloned().flatten()),
                    "{version}"
                );
                count += 1;
            }
            count
        };
        store.write_all_hints().unwrap();
        assert_eq!(count_found(), 60);
        store.merge().unwrap();
        assert!((1..10).contains(&count_found()));
    }
}

#[cfg(test)]
mod kept_tests;
