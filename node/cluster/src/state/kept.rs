//! Keeps each copy until other copies have replaced it (rule R29), from peer protocol 5 on.
//!
//! A node erases a partition only when the committed state has released its copy, or has assigned it again.
//! Invariant: neither happens unless [`PartitionState::may_erase`] allows it, or an operator removes the node
//! or gives it up. A kept copy that the ring does not name counts as a stand-in.

use std::sync::Arc;

use caskade_base::id::{NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};

use super::bugs::ClusterBug;
use super::{ClusterState, PartitionState, Replica, ReplicaRole, StandIn};

impl PartitionState {
    /// Returns whether as many other copies as the ring names, in `target`, have all the writes of this one.
    pub fn may_erase(&self, copy: &Replica, target: &[NodeId]) -> bool {
        let others = self.in_sync().filter(|other| other.node != copy.node).count();
        copy.unmerged.is_none() && others >= target.len()
    }

    /// Prepares the copies for a new ring, so that it erases none too early. Returns the number of incomplete
    /// stand-ins that the ring names.
    pub(super) fn keep_for(&mut self, target: &[NodeId]) -> u32 {
        let lacking = target.iter().copied().find(|node| !self.is_in_sync(*node));
        let mut adopted = 0;
        for at in 0..self.replicas.len() {
            let may_erase =
                self.may_erase(&self.replicas[at], target) || planted(Mutation::ReleaseUnreplaced);
            let replica = &mut self.replicas[at];
            if replica.role == ReplicaRole::InSync {
                continue;
            }
            if target.contains(&replica.node) {
                if !planted(Mutation::EmptyAdoptedStandIn) {
                    adopted += u32::from(replica.stand_in.take().is_some());
                }
            } else if !may_erase {
                let stand_in =
                    StandIn { of: lacking.unwrap_or(replica.node), rebuild: replica.unmerged.is_some() };
                replica.stand_in.get_or_insert(stand_in);
            }
        }
        adopted
    }
}

impl ClusterState {
    /// Releases the copies outside the ring that stayed only as primaries. A crash, a restart or a suspension
    /// ends that role without a hand-over, and no later copy may be left whose end would release them.
    pub(super) fn release_former_primaries(&mut self) {
        if !self.uses_protocol_6() || ClusterBug::FormerPrimaryStays.is_planted() {
            return;
        }
        let has_surplus = |(partition, entry): &(Partition, &PartitionState)| {
            let target = self.ring.replicas(*partition);
            entry.replicas.len() > target.len()
                && target.iter().all(|node| entry.is_in_sync(*node))
                && entry.replicas.iter().skip(1).any(|replica| !target.contains(&replica.node))
        };
        let due = Vec::from_iter(self.partitions().filter(has_surplus).map(|(partition, _)| partition));
        due.into_iter().for_each(|partition| self.arrange(partition));
    }

    /// Releases the stand-ins that other copies have replaced: those that are away, and the second complete
    /// one for the same node.
    pub(super) fn release_replaced(&mut self) {
        if !self.uses_protocol_5() {
            return;
        }
        for (partition, entry) in (0..).zip(&mut self.partitions) {
            while let Some(node) = replaced(entry, self.ring.replicas(partition)) {
                Arc::make_mut(entry).replicas.retain(|replica| replica.node != node);
            }
        }
    }
}

fn replaced(entry: &PartitionState, target: &[NodeId]) -> Option<NodeId> {
    let is_surplus = |(replica, stand_in): &(&Replica, StandIn)| {
        let is_twin = |other: &&Replica| other.stand_in.is_some_and(|other| other.of == stand_in.of);
        let has_twin = entry.in_sync().find(is_twin).is_some_and(|first| first.node != replica.node);
        let is_useless = match replica.role {
            ReplicaRole::Away => true,
            ReplicaRole::Syncing => false,
            ReplicaRole::InSync => has_twin,
        };
        is_useless && entry.may_erase(replica, target)
    };
    entry.stand_ins().find(is_surplus).map(|(replica, _)| replica.node)
}
