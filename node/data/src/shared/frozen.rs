//! Keeps partitions readable as they were at a moment: each record that a later write replaces is kept in
//! memory until the moment ends (copy on write).
//!
//! Invariant: a record is kept before its successor is published. So a reader that reads the keydir first and
//! the kept records afterwards misses none. A moment whose kept records exceed [`KEPT_BYTES_MAX`], or cannot
//! be read, is lost: it frees them, and its reader takes another moment.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use arc_swap::ArcSwap;
use caskade_base::id::Partition;
use caskade_engine::replicated::{Appended, Store};
use caskade_engine::{Record, Version};
use parking_lot::Mutex;

/// Upper bound of the bytes that one moment keeps on one node.
const KEPT_BYTES_MAX: u64 = 128 << 20;
/// Bytes of memory that a kept record takes besides its content.
const RECORD_OVERHEAD_BYTES: u64 = 128;

/// The partitions of this node as they were at one moment.
#[derive(Debug, Default)]
pub(crate) struct Frozen(Mutex<Kept>);

#[derive(Debug, Default)]
struct Kept {
    /// The version of each partition at the moment, and its replaced records by version.
    partitions: BTreeMap<Partition, (Version, BTreeMap<Version, Record>)>,
    bytes: u64,
    is_lost: bool,
}

impl Frozen {
    /// Keeps the records of a partition up to this version from now on. Call it under the partition's lock.
    pub(crate) fn freeze(&self, partition: Partition, version: Version) {
        let mut kept = self.0.lock();
        if !kept.is_lost {
            kept.partitions.insert(partition, (version, BTreeMap::new()));
        }
    }

    /// Returns the version of a partition at the moment; `None` if it is not frozen, or the moment is lost.
    pub(crate) fn version(&self, partition: Partition) -> Option<Version> {
        self.0.lock().partitions.get(&partition).map(|(version, _)| *version)
    }

    /// Returns the first replaced records after a version, at least `bytes_min` bytes of them if there are as
    /// many, and whether they are all; `None` as for [`Frozen::version`].
    pub(crate) fn replaced(
        &self,
        partition: Partition,
        after: Version,
        bytes_min: u64,
    ) -> Option<(Vec<Record>, bool)> {
        let kept = self.0.lock();
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (_, record) in
            kept.partitions.get(&partition)?.1.range((Bound::Excluded(after), Bound::Unbounded))
        {
            if bytes >= bytes_min {
                return Some((records, false));
            }
            bytes += record.stored_bytes();
            records.push(record.clone());
        }
        Some((records, true))
    }

    /// Keeps the records of the moment that this write replaces.
    fn keep(&self, engine: &Store, partition: Partition, appended: &Appended) {
        let Some(version) = self.version(partition).filter(|frozen| appended.version() > Some(*frozen))
        else {
            return;
        };
        for key in appended.keys() {
            // Spares the read of a key that was written since the moment.
            if engine.entries_of(key).iter().all(|entry| entry.version > version) {
                continue;
            }
            let (found, mut kept) = (engine.read(key), self.0.lock());
            let is_unreadable = found.is_err();
            if let Some(record) = found.ok().flatten().filter(|record| record.version <= version) {
                kept.bytes += record.stored_bytes() + RECORD_OVERHEAD_BYTES;
                if let Some((_, replaced)) = kept.partitions.get_mut(&partition) {
                    replaced.insert(record.version, record);
                }
            }
            if is_unreadable || kept.bytes > KEPT_BYTES_MAX {
                *kept = Kept { is_lost: true, ..Kept::default() };
            }
        }
    }
}

/// The moments that are open on this node. Every publication reads the list, so that takes no lock.
#[derive(Debug, Default)]
pub(crate) struct FrozenList(ArcSwap<Vec<Arc<Frozen>>>);

impl FrozenList {
    /// Replaces the list.
    pub(crate) fn set(&self, open: Vec<Arc<Frozen>>) {
        self.0.store(Arc::new(open));
    }

    /// Returns whether a moment needs the data of a partition.
    pub(crate) fn has(&self, partition: Partition) -> bool {
        self.0.load().iter().any(|frozen| frozen.version(partition).is_some())
    }

    /// Loses the moments that need a partition. Call it before the partition's records are dropped.
    pub(crate) fn lose(&self, partition: Partition) {
        for frozen in self.0.load().iter().filter(|frozen| frozen.version(partition).is_some()) {
            *frozen.0.lock() = Kept { is_lost: true, ..Kept::default() };
        }
    }

    /// Publishes a write, and keeps what it replaces for the open moments. Call it under the partition's
    /// lock.
    pub(crate) fn publish(&self, engine: &Store, partition: Partition, appended: Appended) {
        self.0.load().iter().for_each(|frozen| frozen.keep(engine, partition, &appended));
        engine.publish(appended);
    }
}
