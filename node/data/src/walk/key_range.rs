//! Ranges of keys in the order of their bytes.

use std::ops::Bound;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::scan::after_prefix;
use caskade_engine::slots::{all_partitions, partition_of_prefix};
use serde::{Deserialize, Serialize};

/// A range of keys in the order of their bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// Lower bound.
    pub start: Bound<Bytes>,
    /// Upper bound.
    pub end: Bound<Bytes>,
    /// Common prefix of all keys of the range; may be empty.
    pub prefix: Bytes,
}

impl KeyRange {
    /// Creates the range of the keys that begin with `prefix`.
    pub fn of_prefix(prefix: Bytes) -> Self {
        let end = after_prefix(&prefix).map_or(Bound::Unbounded, |after| Bound::Excluded(after.into()));
        Self { start: Bound::Included(prefix.clone()), end, prefix }
    }

    /// Returns the partitions that may have keys of the range: a single one if the prefix has a whole hash
    /// tag.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = Partition> {
        match partition_of_prefix(&self.prefix) {
            Some(partition) => partition..partition + 1,
            None => all_partitions(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_before_the_next_one() {
        assert_eq!(KeyRange::of_prefix(Bytes::from("ab")).end, Bound::Excluded(Bytes::from("ac")));
        assert_eq!(KeyRange::of_prefix(Bytes::from_static(b"\xff")).end, Bound::Unbounded);
        assert_eq!(KeyRange::of_prefix(Bytes::from("a{b}")).partitions().count(), 1);
        assert_eq!(KeyRange::of_prefix(Bytes::from("a")).partitions().count(), all_partitions().len());
    }
}
