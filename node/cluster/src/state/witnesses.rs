//! Witnesses as stand-ins, and the follower that a write needs by default (R30), from peer protocol 7 on.
//!
//! A witness stands in where the new writes of a partition would otherwise reach only one machine.
//! Invariant: it receives the writes of that absence, and no rebuild copies older records to it. Only the
//! merge after a takeover, a give-up or a restore completes its copy. Deterministic.

use std::collections::BTreeSet;
use std::sync::Arc;

use caskade_base::id::{Epoch, NodeId, Partition};
use caskade_engine::slots::all_partitions;

use super::bugs::ClusterBug;
use super::machines::Machines;
use super::{ClusterState, Replica, ReplicaRole, StandIn};

impl ClusterState {
    /// Returns whether a node is a witness that can stand in.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.uses_protocol_7() && self.member(node).is_some_and(|member| self.weight_of(member) == 0)
    }

    /// Returns whether a copy is on a witness, and has only the writes of an absence.
    pub(super) fn is_on_witness(&self, replica: &Replica) -> bool {
        replica.stand_in.is_some_and(|stand_in| !stand_in.rebuild) && self.is_witness(replica.node)
    }

    /// Returns the number for which `auto` stands in `min_replicas_to_write`, in one partition.
    pub fn followers_by_default(&self, partition: Partition) -> usize {
        // With a takeover, an operator has chosen to continue without these copies.
        let is_given_up = |replica: &Replica| replica.unmerged.is_some_and(|it| it.seen.is_some());
        let mut others =
            self.partition(partition).into_iter().flat_map(|entry| entry.replicas.iter().skip(1));
        let needs_one = self.uses_protocol_7()
            && self.ring.replicas(partition).len() > 1
            // A single node keeps taking writes if its first partner dies before it has any copy.
            && !self.promotions.is_empty()
            && !others.all(is_given_up)
            && !ClusterBug::OneDiskSuffices.is_planted();
        if needs_one { 1 + self.followers_beside_primary(partition) } else { 0 }
    }

    /// Returns 1 if [`Self::followers_by_default`] demands a follower in any partition.
    pub fn most_followers_by_default(&self) -> usize {
        usize::from(all_partitions().any(|partition| self.followers_by_default(partition) > 0))
    }

    /// Names a witness as the stand-in of each partition whose writes no data node takes to a second machine.
    pub(super) fn name_witnesses(&mut self, epoch: Epoch) {
        let is_ready = |node: &NodeId| {
            self.is_witness(*node) && self.is_up(*node) && !self.placement.leaving.contains(node)
        };
        let witnesses: Vec<NodeId> = self.members.keys().copied().filter(is_ready).collect();
        if witnesses.is_empty() || ClusterBug::WitnessStandsAside.is_planted() {
            return;
        }
        let machines: Machines = self.machines();
        for partition in all_partitions() {
            if let Some(replica) = self.witness_for(partition, &witnesses, &machines, epoch) {
                Arc::make_mut(&mut self.partitions[usize::from(partition)]).replicas.push(replica);
            }
        }
    }

    fn witness_for(
        &self,
        partition: Partition,
        witnesses: &[NodeId],
        machines: &Machines,
        epoch: Epoch,
    ) -> Option<Replica> {
        let entry = self.partition(partition).filter(|_| self.is_live_primary(partition))?;
        let of: NodeId = entry.lacking(|node| self.is_up(node))?;
        let receiving: Vec<NodeId> = self.receiving(partition).map(|replica| replica.node).collect();
        let used: BTreeSet<Option<&String>> = receiving.iter().map(|node| machines.get(node)).collect();
        if used.len() > 1 || self.ring.replicas(partition).len() < 2 {
            return None;
        }
        let is_elsewhere = |node: &NodeId| !used.contains(&machines.get(node));
        let free = witnesses.iter().copied().filter(|node| entry.replica(*node).is_none());
        let node: NodeId =
            free.max_by_key(is_elsewhere).filter(|it| receiving.len() < 2 || is_elsewhere(it))?;
        let stand_in = Some(StandIn { of, rebuild: false });
        Some(Replica { stand_in, ..Replica::assigned(node, ReplicaRole::Syncing, epoch) })
    }
}

#[cfg(test)]
mod tests;
