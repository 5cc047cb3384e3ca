//! The terms in which one copy offers the versions of its history to another ([`crate::inheritance`]).

use xxhash_rust::xxh3::xxh3_128;

use crate::record::{Record, Version};

/// Place of a version in the order of offers, which is equal in every store: by a hash of the key, and the
/// newest version of a key first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// Hash of the key.
    pub key: u128,
    /// The version with all bits inverted.
    pub age: u64,
}

impl Rank {
    pub(super) const LAST: Self = Self { key: u128::MAX, age: u64::MAX };

    pub(crate) fn of(key: &[u8], version: Version) -> Self {
        Self { key: xxh3_128(key), age: !version }
    }

    /// Returns a number that rises with the rank, unless two keys share half of their hashes.
    pub(crate) fn order(self) -> u128 {
        self.key >> u64::BITS << u64::BITS | u128::from(self.age)
    }

    pub(super) fn next(self) -> Option<Self> {
        match self.age.checked_add(1) {
            Some(age) => Some(Self { age, ..self }),
            None => Some(Self { key: self.key.checked_add(1)?, age: 0 }),
        }
    }
}

/// The part of a partition's history that is passed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Its begin, in milliseconds since 1970: it has the versions that keys had then, and all later ones.
    pub since_ms: u64,
    /// Its newest version. The heir receives newer ones as writes.
    pub up_to: Version,
}

/// All versions of an extent between two ranks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The extent.
    pub extent: Extent,
    /// The first rank that the offer covers.
    pub first: Rank,
    /// The last rank that it covers.
    pub last: Rank,
    /// The versions, ascending, each with its time in milliseconds since 1970.
    pub versions: Vec<(Version, u64)>,
}

/// A record that was replaced, or a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormerRecord {
    /// The record.
    pub record: Record,
    /// Time of its write, in milliseconds since 1970; 0: before the history began.
    pub written_ms: u64,
    /// Time at which a value was replaced; without meaning for a tombstone.
    pub ended_ms: u64,
}
