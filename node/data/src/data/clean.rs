//! Marks the version up to which a partition is clean, so that merges may drop tombstones (rule R12).
//!
//! A partition is clean up to V if three conditions hold. All copies that the ring names are in-sync, none is
//! away, and no other copy is being made. All of them have acknowledged everything up to V. No transfer begun
//! before can still bring an older record. The primary decides, and sends the mark to its followers in the
//! replication stream, under its term and session. Each follower marks its own store and rejects further
//! records of transfers begun before. It rejects the mark while such records are being appended.
//!
//! A later change of the committed state does not invalidate a mark: a copy that held everything up to V
//! still holds it when its node returns, and a newly assigned copy starts empty (rule R16).

use caskade_engine::slots::all_partitions;

use super::cells::Role;
use super::maintenance::Maintenance;
use crate::cluster::state::{ClusterState, ReplicaRole};
use crate::id::{NodeId, Partition};
use crate::mutation::{Mutation, planted};

/// Number of tombstones of one partition above which they are not kept for readers: each takes memory.
const TOMBSTONES_KEPT_MAX: u64 = 4096;

impl Maintenance {
    /// Marks every partition that is clean and whose primary this node is.
    pub(super) fn mark_clean_partitions(&self) {
        if !self.shared.lease.is_held() {
            return;
        }
        let state = self.shared.state();
        let (keep_ms, mut retention) = (self.shared.limits.tombstone_keep_ms, self.retention.lock());
        let stats = |partition| self.shared.engine.partition_stats(partition);
        let versions = all_partitions().map(|partition| stats(partition).highest_version);
        retention.advance(self.shared.host.monotonic_ms(), keep_ms, versions);
        let keeps = keep_ms > 0 && self.shared.disks.all_have_room();
        for partition in all_partitions() {
            if planted(Mutation::AgedTombstones) {
                self.shared.engine.mark_clean(partition, u64::MAX);
            }
            let Some(copies) =
                whole_copies(&state, partition).filter(|_| !self.shared.damage.is_in(partition))
            else {
                continue;
            };
            self.cells.with_role(partition, |role| {
                if let Role::Primary(primary) = role {
                    let keeps = keeps && stats(partition).tombstones <= TOMBSTONES_KEPT_MAX;
                    let limit = if keeps { retention.aged(partition) } else { u64::MAX };
                    primary.mark_clean(copies, self.cells.appends(partition).transferred, limit);
                }
            });
        }
    }
}

/// Returns the number of copies of a partition if all are in-sync, on nodes that are up, and exactly those
/// the ring names; else `None`.
pub(super) fn whole_copies(state: &ClusterState, partition: Partition) -> Option<usize> {
    let replicas = &state.partitions.get(usize::from(partition))?.replicas;
    if planted(Mutation::CleanWhileAway) {
        return Some(replicas.iter().filter(|replica| replica.role == ReplicaRole::InSync).count());
    }
    let target = state.ring.replicas(partition);
    let is_right = |node: NodeId| target.contains(&node) && state.is_up(node);
    let whole = replicas.iter().all(|r| r.role == ReplicaRole::InSync && is_right(r.node));
    (whole && replicas.len() == target.len()).then_some(replicas.len())
}
