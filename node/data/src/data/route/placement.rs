//! Shows this node's state to the [planner](super::way).

use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_engine::slots::partition_of;

use super::router::Router;
use super::way::Placement;
use crate::id::{NodeId, Partition};
use crate::mutation::{Mutation, planted};

/// Number of pending writes from which on a collection counts as busy.
const BUSY_WRITES: usize = 4;

impl Router {
    /// Returns whether the committed state names a live primary for a partition.
    pub(super) fn is_served(&self, partition: Partition) -> bool {
        self.shared.view.load().primaries[usize::from(partition)].is_some()
    }
}

impl Placement for Router {
    #[inline]
    fn other_primary(&self, partition: Partition) -> Option<NodeId> {
        self.shared.view.load().primaries[usize::from(partition)].filter(|node| *node != self.shared.node)
    }

    fn is_prompt(&self, partition: Partition) -> bool {
        self.is_served(partition) && !self.contention.stalled.has(partition)
            || planted(Mutation::PatientLocks)
    }

    fn is_contended(&self, partition: Partition) -> bool {
        self.contention.contended.has(partition)
    }

    #[inline]
    fn has_writes(&self, key: &Bytes, is_call: bool) -> bool {
        if is_call { self.cells.newest_pending(key).is_some() } else { self.runs.has_any([key].into_iter()) }
    }

    fn is_busy(&self, key: &Bytes) -> bool {
        self.runs.has_any([key].into_iter())
            || self.cells.read_primary(partition_of(key), |it| it.has_pending(key, BUSY_WRITES)) == Some(true)
    }

    #[inline]
    fn is_sole(&self) -> bool {
        self.cells.is_sole.load(Ordering::SeqCst)
    }

    fn has_lease(&self) -> bool {
        self.shared.lease.is_held()
    }
}
