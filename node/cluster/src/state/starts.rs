//! The last starts of each member, and the consequences of a data directory that *went back*: its node
//! started from an older copy of it (docs/design/cluster.md#restored-directories).
//!
//! A directory has a *mark*, a counter that grows while its store changes. A node reports a mark only once it
//! is durable. So a start that finds a lower mark than its node ever reported is from an older copy.
//!
//! Such a copy decides nothing. Where it is the last in-sync replica, a complete replica takes its place;
//! without one, the other copies are merged by value and never made equal to it first. The partition
//! [waits](super::awaited) for that.

use std::sync::Arc;

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition, Term};
use serde::{Deserialize, Serialize};

use super::lineage::push_bounded;
use super::parts::STARTS;
use super::started::{Run, Started};
use super::terms::TERM_MAX;
use super::{ClusterState, OlderGeneration, PartitionState, Rejected, ReplicaRole};

/// Maximum of starts that the state keeps for one member. The oldest is dropped.
const STARTS_MAX: usize = 8;

/// One start of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The incarnation.
    pub incarnation: Incarnation,
    /// The process.
    pub run: Run,
    /// [`Started::found`].
    pub found: Option<u64>,
    /// [`Started::saved`].
    pub saved: u64,
    /// The partitions of which the member was the last in-sync replica, beside other copies.
    pub trusted: Vec<Partition>,
    /// The epoch in which the cluster learnt that the directory had gone back.
    pub went_back: Option<Epoch>,
}

/// A mark that a member reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The incarnation that reported it.
    pub incarnation: Incarnation,
    /// The mark.
    pub count: u64,
}

impl ClusterState {
    /// Returns the last starts of a member, the oldest first.
    pub fn starts(&self, node: NodeId) -> Vec<Start> {
        self.part(STARTS, Some(node))
    }

    /// Returns the start of a member with this incarnation.
    pub fn start(&self, node: NodeId, incarnation: Incarnation) -> Option<Start> {
        self.starts(node).into_iter().find(|start| start.incarnation == incarnation)
    }

    /// Returns the members whose starts have changed after this epoch.
    pub fn started_after(&self, epoch: Epoch) -> impl Iterator<Item = NodeId> {
        self.members_with_part(STARTS).filter(move |(_, since)| *since > epoch).map(|(node, _)| node)
    }

    /// Returns the incarnation of a start that found less than the reported mark, unless the state shows
    /// already that it went back.
    pub fn start_behind(&self, node: NodeId, reported: Mark) -> Option<Incarnation> {
        let next = self.starts(node).into_iter().find(|start| start.incarnation > reported.incarnation)?;
        let is_behind = next.found.is_some_and(|found| found < reported.count);
        (is_behind && next.went_back.is_none()).then_some(next.incarnation)
    }

    /// Returns the partitions of which a node is the last in-sync replica, beside other copies.
    pub fn trusted_alone(&self, node: NodeId) -> impl Iterator<Item = (Partition, &PartitionState)> {
        self.partitions().filter(move |(_, entry)| entry.replicas.len() > 1 && entry.is_last_in_sync(node))
    }

    /// Applies [`Change::Started`](super::Change::Started).
    pub(super) fn started(&mut self, started: &Started, epoch: Epoch) -> Result<(), Rejected> {
        let Started { node, incarnation, run, found, saved, is_copy, .. } = *started;
        self.check_up(node, incarnation)?;
        let mut starts = self.starts(node);
        let former = starts.last();
        if former.is_some_and(|former| former.incarnation == incarnation) {
            return Err(format!(
                "incarnation {incarnation} of node {} has started already",
                self.name_of(node)
            ));
        }
        let went_back = is_copy || former.zip(found).is_some_and(|(former, found)| found < former.saved);
        if let Some(lost) = &started.lost {
            self.admit_branch(node, lost, epoch);
        }
        if went_back {
            self.prefer_complete_copies(node, epoch);
        }
        let trusted: Vec<Partition> = self.trusted_alone(node).map(|(partition, _)| partition).collect();
        if went_back {
            self.distrust(node, &trusted, epoch);
        }
        let went_back = went_back.then_some(epoch);
        push_bounded(&mut starts, Start { incarnation, run, found, saved, trusted, went_back }, STARTS_MAX);
        self.set_part(STARTS, Some(node), &starts, epoch);
        Ok(())
    }

    /// Applies [`Change::WentBack`](super::Change::WentBack).
    pub(super) fn went_back(
        &mut self,
        node: NodeId,
        named: Incarnation,
        epoch: Epoch,
    ) -> Result<(), Rejected> {
        let mut starts = self.starts(node);
        let start = starts.iter_mut().find(|start| start.incarnation == named && start.went_back.is_none());
        let start =
            start.ok_or_else(|| format!("node {} has no such start, or it is known", self.name_of(node)))?;
        start.went_back = Some(epoch);
        self.recall_outdated(&start.trusted, epoch);
        self.distrust(node, &start.trusted, epoch);
        self.set_part(STARTS, Some(node), &starts, epoch);
        Ok(())
    }

    /// Records that a reassembly has relied on a node's directory, which may yet be found to have gone back.
    pub(super) fn trust(&mut self, node: NodeId, partitions: &[Partition], epoch: Epoch) {
        let mut starts = self.starts(node);
        for start in &mut starts {
            start.trusted.extend(partitions);
            start.trusted.sort_unstable();
            start.trusted.dedup();
        }
        self.set_part(STARTS, Some(node), &starts, epoch);
    }

    /// Makes complete replicas in-sync in the place of the node's. The node has no role yet, so its consent
    /// is not needed (rule R3).
    fn prefer_complete_copies(&mut self, node: NodeId, epoch: Epoch) {
        let members = Arc::clone(&self.members);
        for entry in self.partitions.iter_mut().map(Arc::make_mut) {
            if !entry.has_used_its_terms() && entry.replace_damaged(node, &members) {
                entry.demote(node, ReplicaRole::Syncing);
                let demoted = entry.replicas.iter_mut().filter(|replica| replica.node == node);
                demoted.for_each(|replica| replica.syncing_since = epoch);
            }
        }
    }

    /// Has the other copies of the partitions merged that the node's older copy was trusted with.
    fn distrust(&mut self, node: NodeId, trusted: &[Partition], epoch: Epoch) {
        for (partition, entry) in (0..).zip(self.partitions.iter_mut().map(Arc::make_mut)) {
            let own = entry.replicas.iter_mut().filter(|replica| replica.node == node);
            own.for_each(|replica| replica.complete = false);
            if trusted.binary_search(&partition).is_err() {
                continue;
            }
            let unmerged = entry.begin_merging(0);
            let others = entry.replicas.iter_mut().filter(|replica| replica.node != node);
            for replica in others.filter(|it| it.role != ReplicaRole::InSync && !it.is_outdated()) {
                replica.mark_unmerged(unmerged);
                replica.syncing_since = epoch;
            }
        }
        self.await_copies(trusted, epoch);
    }
}

impl PartitionState {
    /// Begins a term above the present one and `above`, with the same primary. The new term makes the running
    /// transfers void, which would replace the records to merge. Returns the bounds of these records.
    pub(super) fn begin_merging(&mut self, above: Term) -> OlderGeneration {
        self.term = self.term.max(above.min(TERM_MAX));
        if !self.has_used_its_terms() {
            self.begin_term(false);
        }
        self.lossy_term = self.term;
        OlderGeneration { first_term: self.term, seen: None }
    }
}

#[cfg(test)]
mod tests;
