//! Periodic work on the partitions: suspends slow replicas, gives up partitions whose writes are stuck, and
//! removes expired keys.

use std::sync::Arc;

use caskade_engine::slots::all_partitions;
use parking_lot::Mutex;

use super::cells::{Cells, Role};
use super::retention::Retention;
use super::shared::Shared;
use crate::cluster::state::{Change, PrimaryRef};
use crate::id::Partition;

/// Time for which a primary retries the append of a write that other nodes may hold, before it gives the
/// partition up.
const STUCK_MS: u64 = 1_000;

/// Periodic work on the partitions of a node.
pub(super) struct Maintenance {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
    /// Partition and position at which the next search for expired keys begins.
    pub(super) expiring_from: Mutex<(Partition, u64)>,
    /// Ages of versions, by which tombstones are kept.
    pub(super) retention: Mutex<Retention>,
}

impl Maintenance {
    /// Creates the periodic work of a node.
    pub(super) fn new(cells: &Arc<Cells>) -> Self {
        Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            expiring_from: Mutex::default(),
            retention: Mutex::default(),
        }
    }

    /// Does one round of it. `cleans`: also marks the clean partitions.
    pub(super) fn run(&self, cleans: bool) {
        if cleans {
            self.mark_clean_partitions();
        }
        self.check_pending_writes();
        self.remove_expired();
    }

    /// Proposes to suspend replicas that have not acknowledged a write within the replica time-out (rule R8).
    ///
    /// Gives up, with this node's consent (rule R3), each partition with a write that finds no room here and
    /// that other nodes may hold: the next in-sync replica takes over, or this node begins a new term if it
    /// is the last. The outcome of the pending writes is unknown then.
    fn check_pending_writes(&self) {
        let (now_ms, state) = (self.shared.host.monotonic_ms(), self.shared.state());
        let Some(member) = state.members.get(&self.shared.node) else { return };
        let incarnation = member.announcement.incarnation;
        for partition in all_partitions() {
            let stuck = self.cells.with_role(partition, |role| {
                let Role::Primary(primary) = role else { return None };
                primary.suspend_slow(now_ms, self.shared.limits.replica_timeout_ms);
                primary.steps_down(now_ms, STUCK_MS).then_some(primary.term())
            });
            if let Some(term) = stuck {
                self.shared.propose(Change::StepDown(PrimaryRef { partition, term, incarnation }));
            }
        }
    }
}
