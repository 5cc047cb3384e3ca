//! Outdated copies: those of a node that stays down while their partitions have all copies elsewhere
//! (docs/design/replication.md#outdated-copies). They keep no tombstone from being dropped, so they may hold
//! keys whose deletion no other node remembers (rule R12).
//!
//! An outdated copy is away, and has a new assignment under which it has received nothing. It stays so when
//! its node returns, and the node keeps the old records. Only a live primary resumes it, and the node then
//! empties it (rule R16). So the old records are never merged, and are not dropped while they may be the last
//! ones: a give-up can still promote them.
//!
//! An unmerged copy never becomes outdated, because it may hold the only copy of an acknowledged write. For
//! the same reason a copy is recalled if its replacement was made from a directory that had gone back.

use std::sync::Arc;

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition};

use super::bugs::ClusterBug;
use super::{ClusterState, PartitionState, Rejected, Replica, ReplicaRole};

impl Replica {
    /// Returns whether the copy was assigned again while it was away, and has not been resumed since.
    pub fn is_outdated(&self) -> bool {
        self.role == ReplicaRole::Away && self.assigned > self.syncing_since
    }

    /// Returns whether no record of this copy will ever be merged. After a takeover that is open even for an
    /// outdated copy: the lost side may have filled it again.
    pub fn needs_no_tombstones(&self) -> bool {
        self.is_outdated() && self.unmerged.is_none()
    }
}

impl PartitionState {
    /// Ranks the outdated copies behind one that has just become in-sync: a give-up prefers the copy that was
    /// assigned first.
    pub(super) fn renew_outdated(&mut self, epoch: Epoch) {
        for replica in self.replicas.iter_mut().filter(|replica| replica.needs_no_tombstones()) {
            replica.assigned = epoch;
        }
    }

    /// Returns whether this is a stand-in that a partition with all its copies does not need.
    fn is_spare(&self, replica: &Replica, has_surplus: bool) -> bool {
        let Some(stand_in) = replica.stand_in else { return false };
        if replica.role != ReplicaRole::InSync {
            return replica.unmerged.is_none();
        }
        has_surplus && self.is_in_sync(stand_in.of) && self.primary() != Some(replica.node)
    }
}

impl ClusterState {
    /// Returns whether [`Change::Outdate`](super::Change::Outdate) would change a copy of this node.
    pub fn can_outdate(&self, node: NodeId) -> bool {
        self.uses_protocol_4() && !self.is_up(node) && self.replaced_copies(node).next().is_some()
    }

    /// Returns the partitions that have all their copies without that of this node, and still count on it.
    fn replaced_copies(&self, node: NodeId) -> impl Iterator<Item = Partition> {
        self.replicas_on(node).filter_map(|(partition, replica)| {
            let is_kept = replica.role == ReplicaRole::Away && !replica.is_outdated();
            let is_replaced = is_kept
                && self.is_live_primary(partition)
                && self.partition(partition)?.may_erase(replica, self.ring.replicas(partition));
            is_replaced.then_some(partition)
        })
    }

    /// Applies [`Change::Outdate`](super::Change::Outdate).
    pub(super) fn outdate(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        epoch: Epoch,
    ) -> Result<(), Rejected> {
        let name = self.name_of(node);
        if self.member(node).is_none_or(|member| member.announcement.incarnation != incarnation) {
            return Err(format!("node {name} is no member with incarnation {incarnation}"));
        }
        if !self.can_outdate(node) {
            return Err(format!("node {name} is up, or none of its copies has been replaced"));
        }
        for partition in self.replaced_copies(node).collect::<Vec<_>>() {
            let entry = Arc::make_mut(&mut self.partitions[usize::from(partition)]);
            for replica in entry.replicas.iter_mut().filter(|replica| replica.node == node) {
                replica.assigned = epoch;
            }
        }
        Ok(())
    }

    /// Lets the outdated copies of these partitions count again. Their nodes keep the records for as long as
    /// the copies are [awaited](super::awaited).
    pub(super) fn recall_outdated(&mut self, partitions: &[Partition], epoch: Epoch) {
        if !self.uses_protocol_7() || ClusterBug::OlderCopyReplacesNewer.is_planted() {
            return;
        }
        for partition in partitions {
            let Ok(entry) = self.partition_mut(*partition) else { continue };
            entry.replicas.iter_mut().filter(|it| it.is_outdated()).for_each(|it| it.syncing_since = epoch);
        }
    }

    /// Releases the stand-ins that further absences have left in partitions with an outdated copy. Otherwise
    /// they would stay until its node returns, and an incomplete one would keep all tombstones (rule R15).
    pub(super) fn release_spare_stand_ins(&mut self) {
        let has_outdated = |entry: &PartitionState| entry.replicas.iter().any(Replica::is_outdated);
        let concerned = self.partitions().filter(|(_, entry)| has_outdated(entry));
        for partition in concerned.map(|(partition, _)| partition).collect::<Vec<_>>() {
            while let Some(spare) = self.spare_stand_in(partition) {
                let entry = Arc::make_mut(&mut self.partitions[usize::from(partition)]);
                entry.replicas.retain(|replica| replica.node != spare);
            }
        }
    }

    fn spare_stand_in(&self, partition: Partition) -> Option<NodeId> {
        let entry = self.partition(partition).filter(|_| !self.is_under_replicated(partition))?;
        let has_surplus = entry.in_sync().count() > self.ring.replicas(partition).len();
        let spare = entry.replicas.iter().find(|replica| entry.is_spare(replica, has_surplus));
        spare.map(|replica| replica.node)
    }
}

#[cfg(test)]
mod tests;
