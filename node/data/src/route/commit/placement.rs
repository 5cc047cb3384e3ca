//! Shows this node's state to the [planner](crate::route::way).

use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;

use super::committer::Committer;
use crate::route::way::{Placement, Primaries};

/// Number of pending writes from which on a collection counts as busy.
const BUSY_WRITES: usize = 4;

impl Committer {
    /// Returns whether the committed state names a live primary for a partition.
    pub(crate) fn is_served(&self, partition: Partition) -> bool {
        self.shared.view.load().primaries[usize::from(partition)].is_some()
    }
}

impl Primaries for Committer {
    fn other_primary(&self, partition: Partition) -> Option<NodeId> {
        self.router.other_primary(partition)
    }

    fn has_writes(&self, key: &Bytes, is_call: bool) -> bool {
        self.router.has_writes(key, is_call)
    }
}

impl Placement for Committer {
    fn is_prompt(&self, partition: Partition) -> bool {
        self.is_served(partition) && !self.contention.stalled.has(partition)
            || planted(Mutation::PatientLocks)
    }

    fn is_contended(&self, partition: Partition) -> bool {
        self.contention.contended.has(partition)
    }

    fn is_busy(&self, key: &Bytes) -> bool {
        self.router.runs.has_any([key].into_iter())
            || self.router.cells.read_primary(partition_of(key), |it| it.has_pending(key, BUSY_WRITES))
                == Some(true)
    }

    #[inline]
    fn is_sole(&self) -> bool {
        self.router.cells.is_sole.load(Ordering::SeqCst)
    }

    fn has_lease(&self) -> bool {
        self.shared.lease.is_held()
    }
}
