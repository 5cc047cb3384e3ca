//! The two numbers by which an inventory names a record. Their types keep them apart.

use caskade_engine::Record;
use caskade_engine::replicated::{InventoryEntry, position_of};

/// The hash of a key, which orders the inventories of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPosition(pub u64);

/// The term and the sequence of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordVersion(pub u64);

/// The newest record of a key in one copy: a value or a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedRecord {
    /// The position of its key.
    pub position: KeyPosition,
    /// The version that its primary has assigned.
    pub version: RecordVersion,
}

impl From<&InventoryEntry> for ListedRecord {
    fn from(entry: &InventoryEntry) -> Self {
        Self { position: KeyPosition(entry.position), version: RecordVersion(entry.version) }
    }
}

impl From<&Record> for ListedRecord {
    fn from(record: &Record) -> Self {
        Self { position: KeyPosition(position_of(&record.key)), version: RecordVersion(record.version) }
    }
}

/// Returns the versions at a position of an ascending list. Several keys may share a position.
pub(super) fn versions_at(
    list: &[ListedRecord],
    position: KeyPosition,
) -> impl Iterator<Item = RecordVersion> {
    let later = list.iter().skip(list.partition_point(|record| record.position < position));
    later.take_while(move |record| record.position == position).map(|record| record.version)
}
