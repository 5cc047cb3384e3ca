//! Records, the versions that order them, and the entries that name them.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{expiry, format};

/// Version of a record. Of all records of a key, the one with the highest version counts.
pub type Version = u64;

/// Highest flags of an owner: 38 bits.
pub const USER_FLAGS_MAX: u64 = (1 << 38) - 1;

/// One record of a data file: a version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key, at most 65,535 bytes; may be empty.
    pub key: Bytes,
    /// The version. Of all records of a key, the one with the highest version counts.
    pub version: Version,
    /// Time at which the key expires, in milliseconds since 1970; 0: never. An [`Engine`](crate::Engine)
    /// treats an expired key as absent; a [`replicated::Store`](crate::replicated::Store) judges no time,
    /// and its owner may store an [absolute](crate::expiry) expiry.
    pub expiry_ms: u64,
    /// Flags of the owner, at most [`USER_FLAGS_MAX`], plus [`HEAD`](crate::HEAD) for a head; stored
    /// unchanged.
    pub user_flags: u64,
    /// The value. `None` is a tombstone: the key was deleted.
    pub value: Option<Bytes>,
}

impl Record {
    /// Returns the size of the record in a data file, in bytes, as [`PartitionStats::live_bytes`] counts it.
    ///
    /// [`PartitionStats::live_bytes`]: crate::stats::PartitionStats::live_bytes
    pub fn stored_bytes(&self) -> u64 {
        (format::RECORD_HEADER_LEN + self.key.len() + self.value.as_ref().map_or(0, Bytes::len)) as u64
    }

    /// Returns whether the record has a value that has not expired at this Unix time, in milliseconds.
    pub fn is_present(&self, now_ms: u64) -> bool {
        self.value.is_some() && !expiry::has_passed(self.expiry_ms, now_ms, 0)
    }

    /// Returns the record as an `Engine` shows it, whose clock is Unix time. A node may have written it.
    pub(crate) fn with_plain_expiry(self) -> Self {
        Self { expiry_ms: expiry::due_ms(self.expiry_ms, 0), ..self }
    }
}

/// Number of live keys, and the sum of a hash of each with its value, expiry and flags: equal wherever the
/// contents are, whatever the versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContentSum {
    /// Number of keys.
    pub keys: u64,
    /// Sum of the hashes, modulo 2^64.
    pub hash: u64,
}

impl ContentSum {
    /// Adds a record, unless it is a tombstone or has expired at this time, in milliseconds since 1970.
    pub fn add(&mut self, record: &Record, now_ms: u64) {
        let Some(value) = record.value.as_deref().filter(|_| record.is_present(now_ms)) else { return };
        let hash = xxh3_64_with_seed(&record.user_flags.to_le_bytes(), record.expiry_ms);
        let hash = xxh3_64_with_seed(value, xxh3_64_with_seed(&record.key, hash));
        *self = self.plus(Self { keys: 1, hash });
    }

    /// Returns the sum of two disjoint sets of keys.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, hash: self.hash.wrapping_add(other.hash) }
    }
}

/// The newest record of one key in a partition, without key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InventoryEntry {
    /// Hash of the key: its place in the partition, equal on every node.
    pub position: u64,
    /// Version of the newest record.
    pub version: Version,
    /// Whether the newest record is a tombstone.
    pub tombstone: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_depends_on_the_content_of_live_records_and_on_nothing_else() {
        let record = Record {
            key: b"k".as_slice().into(),
            version: 1,
            expiry_ms: 10,
            user_flags: 2,
            value: Some(b"v".as_slice().into()),
        };
        let of = |records: &[&Record]| {
            let mut sum = ContentSum::default();
            records.iter().for_each(|record| sum.add(record, 9));
            sum
        };
        let later = Record { version: 2, ..record.clone() };
        let others = [
            Record { key: b"kv".as_slice().into(), value: Some(Bytes::new()), ..record.clone() },
            Record { value: Some(b"w".as_slice().into()), ..record.clone() },
            Record { expiry_ms: 11, ..record.clone() },
            Record { user_flags: 3, ..record.clone() },
        ];
        assert_eq!(of(&[&record, &others[0]]), of(&[&others[0], &later]));
        assert!(others.iter().all(|other| of(&[other]) != of(&[&record])));
        let absent = [Record { value: None, ..record.clone() }, Record { expiry_ms: 9, ..record }];
        assert_eq!(of(&[&absent[0], &absent[1]]), ContentSum::default());
    }
}
