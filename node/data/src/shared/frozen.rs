//! Keeps partitions readable as they were at a moment: each record that a later write replaces is kept in
//! memory until the moment ends (copy on write).
//!
//! Invariant: a record is kept before its successor is published. So a reader that reads the keydir first and
//! the kept records afterwards misses none. A moment whose kept records exceed [`KEPT_BYTES_MAX`], or cannot
//! be read, is lost: it frees them, and its reader takes another moment.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use caskade_base::id::Partition;
use caskade_engine::replicated::{Appended, Store};
use caskade_engine::spaces::is_internal;
use caskade_engine::{Record, Version};
use caskade_kv::TransactionId;
use parking_lot::Mutex;

use super::census::{Census, CensusName};
use crate::partition::SEQUENCE_MAX;

/// Upper bound of the bytes that one moment keeps on one node. Beyond it, `caskctl` takes another moment.
const KEPT_BYTES_MAX: u64 = 128 << 20;
/// Bytes of memory that a kept record takes besides its content.
const RECORD_OVERHEAD_BYTES: u64 = 128;
/// Upper bound of the censuses that are open on one node. Further ones fail with `TRYAGAIN`.
const CENSUSES_MAX: usize = 4096;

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

/// The moments and censuses that are open on this node.
#[derive(Clone, Debug, Default)]
struct Open {
    moments: Vec<Arc<Frozen>>,
    censuses: Vec<Arc<Census>>,
}

impl Open {
    #[cold]
    fn publish(&self, engine: &Store, partition: Partition, appended: Appended) {
        self.moments.iter().for_each(|frozen| frozen.keep(engine, partition, &appended));
        let keys = appended.keys().filter(|key| !self.censuses.is_empty() && !is_internal(key));
        let mut keys = Vec::from_iter(keys.map(|key| (key.clone(), engine.is_live(key), false)));
        keys.sort_unstable();
        keys.dedup();
        let first = appended.version().unwrap_or(0) & SEQUENCE_MAX;
        engine.publish(appended);
        keys.iter_mut().for_each(|(key, _, is_live)| *is_live = engine.is_live(key));
        self.censuses.iter().for_each(|census| census.record(partition, first, &keys));
    }
}

/// The readers for which publications keep something. Every publication reads the list, so that takes no
/// lock.
#[derive(Debug, Default)]
pub(crate) struct FrozenList {
    /// `None`: nothing is open.
    open: ArcSwapOption<Open>,
    /// Number of the censuses that this node has begun as their entry node.
    begun: AtomicU64,
}

impl FrozenList {
    fn change(&self, change: impl Fn(&mut Open)) {
        self.open.rcu(|open| {
            let mut open = open.as_deref().cloned().unwrap_or_default();
            change(&mut open);
            (!open.moments.is_empty() || !open.censuses.is_empty()).then(|| Arc::new(open))
        });
    }

    /// Replaces the moments.
    pub(crate) fn set(&self, moments: &[Arc<Frozen>]) {
        self.change(|open| open.moments = moments.to_vec());
    }

    /// Returns whether a moment needs the data of a partition.
    pub(crate) fn has(&self, partition: Partition) -> bool {
        let is_needed = |frozen: &Arc<Frozen>| frozen.version(partition).is_some();
        self.open.load().as_ref().is_some_and(|open| open.moments.iter().any(is_needed))
    }

    /// Loses the moments that need a partition. Call it before the partition's records are dropped.
    pub(crate) fn lose(&self, partition: Partition) {
        let Some(open) = self.open.load_full() else { return };
        for frozen in open.moments.iter().filter(|frozen| frozen.version(partition).is_some()) {
            *frozen.0.lock() = Kept { is_lost: true, ..Kept::default() };
        }
    }

    /// Returns a number for a census of this node.
    pub(crate) fn next_census(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::Relaxed)
    }

    /// Opens a census. Returns `false` if too many are open.
    pub(crate) fn begin_census(&self, census: &Arc<Census>) -> bool {
        let has_room = self.open.load().as_ref().is_none_or(|open| open.censuses.len() < CENSUSES_MAX);
        if has_room {
            self.change(|open| open.censuses.push(Arc::clone(census)));
        }
        has_room
    }

    /// Returns an open census.
    pub(crate) fn census(&self, name: CensusName) -> Option<Arc<Census>> {
        self.open.load().as_ref()?.censuses.iter().find(|census| census.name == name).cloned()
    }

    /// Ends the censuses that fit.
    pub(crate) fn end_censuses(&self, fits: impl Fn(&Census) -> bool) {
        if self.open.load().is_some() {
            self.change(|open| open.censuses.retain(|census| !fits(census)));
        }
    }

    /// Notes the transaction of the write that begins with this sequence. Call it under the partition's lock.
    pub(crate) fn note_share(&self, partition: Partition, first: u64, id: TransactionId) {
        if let Some(open) = &*self.open.load() {
            open.censuses.iter().for_each(|census| census.note_share(partition, first, id));
        }
    }

    /// Publishes a write, and keeps what the open moments and censuses need of it. Call it under the
    /// partition's lock.
    pub(crate) fn publish(&self, engine: &Store, partition: Partition, appended: Appended) {
        match &*self.open.load() {
            None => engine.publish(appended),
            Some(open) => open.publish(engine, partition, appended),
        }
    }
}
