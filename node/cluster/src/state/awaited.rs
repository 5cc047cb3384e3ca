//! The copies for which a partition waits, because its last in-sync replica went back (rule R17).
//!
//! A client that writes on top of an older value would supersede the newer one for good. Invariant, from peer
//! protocol 7 on: a partition serves no request while it awaits a copy. A copy is awaited until it is merged,
//! or until an operator removes its node, gives the partition up, or takes over.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::{Epoch, NodeId, Partition};

use super::ClusterState;
use super::bugs::ClusterBug;
use super::parts::AWAITED;

/// The nodes of the awaited copies, by partition. No set is empty.
pub type Awaited = BTreeMap<Partition, BTreeSet<NodeId>>;

impl ClusterState {
    /// Returns the awaited copies.
    pub fn awaited(&self) -> Awaited {
        self.part(AWAITED, None)
    }

    /// Lets partitions wait for their unmerged copies, except those that a takeover has given up.
    pub(super) fn await_copies(&mut self, partitions: &[Partition], epoch: Epoch) {
        if !self.uses_protocol_7() || ClusterBug::OlderCopyServes.is_planted() {
            return;
        }
        let mut awaited = self.awaited();
        let given_up = self.not_returned();
        awaited.extend(partitions.iter().map(|it| (*it, &self.unmerged_nodes(*it) - &given_up)));
        self.set_awaited(awaited, epoch);
    }

    /// Ends the wait of partitions that are given up: for the nodes that are down, or else for all, because
    /// a merge can fail for good.
    pub(super) fn give_up_awaited(&mut self, partitions: impl Iterator<Item = Partition>, epoch: Epoch) {
        let mut awaited = self.awaited();
        for partition in partitions {
            if let Some(nodes) = awaited.get_mut(&partition) {
                let are_up = nodes.iter().all(|node| self.is_up(*node));
                nodes.retain(|node| !are_up && self.is_up(*node));
            }
        }
        self.set_awaited(awaited, epoch);
    }

    /// Ends the wait for the copies that an entry has merged or released.
    pub(super) fn follow_awaited(&mut self, epoch: Epoch) {
        let mut awaited = self.awaited();
        for (partition, nodes) in &mut awaited {
            *nodes = &*nodes & &self.unmerged_nodes(*partition);
        }
        self.set_awaited(awaited, epoch);
    }

    fn unmerged_nodes(&self, partition: Partition) -> BTreeSet<NodeId> {
        let replicas = self.partition(partition).into_iter().flat_map(|entry| &entry.replicas);
        replicas.filter(|replica| replica.unmerged.is_some()).map(|replica| replica.node).collect()
    }

    fn set_awaited(&mut self, mut awaited: Awaited, epoch: Epoch) {
        awaited.retain(|_, nodes| !nodes.is_empty());
        if awaited == self.awaited() {
            return;
        }
        match awaited.is_empty() {
            true => self.remove_part(AWAITED, None),
            false => self.set_part(AWAITED, None, &awaited, epoch),
        }
    }
}
