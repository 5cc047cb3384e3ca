//! Marks the version up to which a partition is clean, so that merges may drop tombstones (rule R12).
//!
//! A partition is clean up to V if three conditions hold. All its copies are in-sync, except outdated ones.
//! All of them have acknowledged everything up to V. No transfer begun before can still bring an older
//! record. The primary decides, and sends the mark to its followers in the replication stream, under its term
//! and session. Each follower marks its own store and rejects further records of transfers begun before. It
//! rejects the mark while such records are being appended.
//!
//! A later change of the committed state does not invalidate a mark: a copy that held everything up to V
//! still holds it when its node returns, and an outdated or new copy starts empty (rule R16).

use caskade_api::backlog::Job;
use caskade_api::capacity::Policy;
use caskade_api::pressure::MemoryState;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::{ClusterState, Replica, ReplicaRole};
use caskade_engine::slots::{PARTITIONS, all_partitions};

use super::Maintenance;
use crate::cells::Role;

/// Number of a node's tombstones up to which all are kept for readers: each takes memory. Beyond it, or while
/// memory is low, a partition keeps them only within an equal share of this.
const TOMBSTONES_KEPT_MAX: u64 = 4 << 20;

impl Maintenance {
    /// Marks every partition that is clean and whose primary this node is.
    pub(crate) fn mark_clean_partitions(&self) {
        self.note_held_tombstones();
        let accounts = self.shared.allowances.accounts();
        self.shared.memory.note_caches(accounts.all.values().any(|it| it.limit.policy != Policy::NoEviction));
        if !self.shared.lease.is_held() {
            return;
        }
        let state = self.shared.state();
        let (keep_ms, mut retention) = (self.shared.limits.tombstone_keep_ms, self.retention.lock());
        let stats = |partition| self.shared.engine.partition_stats(partition);
        let versions = all_partitions().map(|partition| stats(partition).highest_version);
        retention.advance(self.shared.host.monotonic_ms(), keep_ms, versions);
        let memory = self.shared.memory.worst(&state);
        let keeps = keep_ms > 0 && self.shared.disks.all_have_room() && memory < MemoryState::Full;
        let keeps = keeps && !self.shared.memory.is_tight(&state);
        let keeps_all =
            memory == MemoryState::Ok && self.shared.engine.stats().tombstones <= TOMBSTONES_KEPT_MAX;
        let share = if keeps_all { u64::MAX } else { TOMBSTONES_KEPT_MAX / u64::from(PARTITIONS) };
        let awaits_copies = !state.not_returned().is_empty();
        for partition in all_partitions() {
            let stands_in = || state.partition(partition)?.replica(self.shared.node)?.stand_in;
            if planted(Mutation::AgedTombstones)
                || planted(Mutation::StandInDropsTombstones) && stands_in().is_some()
            {
                self.shared.engine.mark_clean(partition, u64::MAX);
            }
            let copies = whole_copies(&state, partition)
                .filter(|_| !awaits_copies && !self.shared.damage.is_in(partition));
            self.cells.with_role(partition, |role| {
                let Role::Primary(primary) = role else { return };
                if let Some(copies) = copies {
                    let keeps = keeps && stats(partition).tombstones <= share;
                    let limit = if keeps { retention.aged(partition) } else { u64::MAX };
                    primary.mark_clean(copies, self.cells.appends(partition).transferred, limit);
                } else {
                    primary.confirm_to_followers();
                }
            });
        }
    }

    /// Reports the tombstones of this node's copies that wait for another copy, or for the end of a damage.
    fn note_held_tombstones(&self) {
        let state = self.shared.state();
        let own = state.replicas_on(self.shared.node).filter(|(_, replica)| !replica.needs_no_tombstones());
        let awaits_copies = !state.not_returned().is_empty();
        let waits = |partition: &Partition| {
            awaits_copies
                || whole_copies(&state, *partition).is_none()
                || self.shared.damage.is_in(*partition)
        };
        let waiting = own.map(|(partition, _)| partition).filter(waits);
        let held =
            waiting.map(|partition| (partition, self.shared.engine.partition_stats(partition).tombstones));
        let backlog = self.retention.lock().hold(self.shared.host.monotonic_ms(), held);
        self.shared.backlogs.note(Job::Tombstones, backlog);
    }
}

/// Returns the number of a partition's in-sync copies if no other copy needs its tombstones; else `None`.
/// They are on nodes that are up, and exactly those that the ring names, unless one of these is outdated.
pub(crate) fn whole_copies(state: &ClusterState, partition: Partition) -> Option<usize> {
    let replicas = &state.partitions.get(usize::from(partition))?.replicas;
    if planted(Mutation::CleanWhileAway) {
        return Some(replicas.iter().filter(|replica| replica.role == ReplicaRole::InSync).count());
    }
    let counts = |it: &&Replica| !it.needs_no_tombstones() || planted(Mutation::TombstonesAwaitDeadNode);
    let copies = || replicas.iter().filter(counts);
    let count = copies().count();
    let target = state.ring.replicas(partition);
    let are_complete = copies().all(|copy| copy.role == ReplicaRole::InSync && state.is_up(copy.node));
    let are_those_of_ring = count == target.len() && copies().all(|copy| target.contains(&copy.node));
    (are_complete && (are_those_of_ring || count < replicas.len())).then_some(count)
}
