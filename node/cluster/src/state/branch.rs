//! Return of a node from a branch of the log that it gave up (docs/design/cluster.md#restored-directories).
//!
//! The node's copies have writes that the surviving branch never saw, under terms and assignments that this
//! branch may have used differently. So each copy keeps the assignment of its own branch, and is unmerged
//! under a term above those of both branches. After its merge it starts empty, because equal versions of the
//! two branches may have different contents.
//!
//! Invariant: until then the copy stays a replica, also outside the ring and while its node is down.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::documents::DocumentName;
use caskade_base::id::{Epoch, NodeId, Partition, Term};
use serde::{Deserialize, Serialize};

use super::lineage::{FirstTerms, Lineage};
use super::parts::{BRANCH_COPIES, FIRST_TERMS};
use super::started::{LostBranch, LostCopy};
use super::{Change, ClusterState, OlderGeneration, Replica, ReplicaRole};

/// The documents that operators write and expect to stay.
const KEPT_DOCUMENTS: [DocumentName; 3] =
    [DocumentName::Users, DocumentName::Libraries, DocumentName::Settings];

/// The facts of a node's branch that it keeps when it gives up its topology log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    lineage: Lineage,
    first_terms: FirstTerms,
    copies: Vec<LostCopy>,
    /// The documents that were written on this branch.
    pub documents: Vec<(DocumentName, Bytes)>,
}

/// The copies of one node that are not merged yet.
type Pending = BTreeMap<Partition, (LostCopy, OlderGeneration)>;

/// The steps that bring a branch into the surviving one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reunion {
    /// The copies to merge.
    pub lost: LostBranch,
    /// The changes of documents that only the lost branch has changed.
    pub writes: Vec<Change>,
    /// The documents that both branches have changed: the surviving text stays.
    pub conflicts: Vec<DocumentName>,
}

impl ClusterState {
    /// Returns the facts that `node` keeps of this state, whose branch began with the epoch `fork`.
    pub fn branch(&self, node: NodeId, fork: Epoch) -> Branch {
        let copy = |(partition, replica): (Partition, &Replica)| {
            let term = self.partition(partition)?.term;
            Some(LostCopy { partition, assigned: replica.assigned, term, common_term: None })
        };
        let written = |name: DocumentName| {
            let document = self.documents.get(&name).filter(|document| document.since >= fork)?;
            Some((name, document.text.clone()))
        };
        Branch {
            lineage: self.lineage(),
            first_terms: self.part(FIRST_TERMS, None),
            copies: self.replicas_on(node).filter_map(copy).collect(),
            documents: KEPT_DOCUMENTS.into_iter().filter_map(written).collect(),
        }
    }

    /// Returns the steps that bring `branch` into this state; `None` if this state descends from it.
    pub fn reunion(&self, branch: &Branch) -> Option<Reunion> {
        let (mine, epoch) = (self.lineage(), branch.lineage.epoch);
        let fork = match mine.fork_from(&branch.lineage) {
            None if mine.at(epoch).is_some() => return None,
            // Without a known fork, any document of this state may have changed since.
            fork => fork.unwrap_or(0),
        };
        let first_terms: FirstTerms = self.part(FIRST_TERMS, None);
        let common = first_terms.iter().chain(&branch.first_terms).find(|(first, _)| *first == fork);
        let with_common = |copy: &LostCopy| {
            let common_term = common.and_then(|(_, terms)| terms.get(usize::from(copy.partition)).copied());
            LostCopy { common_term, ..*copy }
        };
        let lost = LostBranch { epoch, copies: branch.copies.iter().map(with_common).collect() };
        let mut reunion = Reunion { lost, writes: Vec::new(), conflicts: Vec::new() };
        for (name, text) in branch.documents.iter().cloned() {
            let present = self.documents.get(&name).cloned().unwrap_or_default();
            if present.text == text {
                continue;
            }
            match present.since < fork.max(1) {
                true => reunion.writes.push(Change::WriteDocument { name, replaces: present.since, text }),
                false => reunion.conflicts.push(name),
            }
        }
        Some(reunion)
    }

    /// Returns the last term that this state shares with a node's unmerged copy from another branch. Records
    /// of later terms were written on one branch only.
    pub fn common_term(&self, node: NodeId, partition: Partition) -> Option<Term> {
        self.part::<Pending>(BRANCH_COPIES, Some(node)).get(&partition)?.0.common_term
    }

    /// Returns whether a node's copy of a partition is from another branch, and not merged yet.
    pub fn is_of_another_branch(&self, node: NodeId, partition: Partition) -> bool {
        self.part::<Pending>(BRANCH_COPIES, Some(node)).contains_key(&partition)
    }

    /// Returns the nodes whose copies from another branch are not all merged yet.
    pub fn returning_from_branches(&self) -> impl Iterator<Item = NodeId> {
        self.members_with_part(BRANCH_COPIES).map(|(node, _)| node)
    }

    /// Records the copies that a node brings from another branch. [`Self::keep_branch_copies`] makes them
    /// replicas, in the same entry.
    pub(super) fn admit_branch(&mut self, node: NodeId, lost: &LostBranch, epoch: Epoch) {
        let mut pending: Pending = self.part(BRANCH_COPIES, Some(node));
        let given_up = self.given_up();
        for copy in &lost.copies {
            let Some(entry) = self.partitions.get_mut(usize::from(copy.partition)) else { continue };
            let unmerged = Arc::make_mut(entry).begin_merging(copy.term);
            // The takeover would have given the copy these bounds if it had known it.
            let is_older = |it: &&OlderGeneration| copy.common_term.is_none() && copy.term < it.first_term;
            let unmerged =
                given_up.get(usize::from(copy.partition)).filter(is_older).copied().unwrap_or(unmerged);
            pending.insert(copy.partition, (*copy, unmerged));
        }
        self.set_pending(node, &pending, epoch);
    }

    /// Makes every pending copy an unmerged replica, also where the entry has released or reassigned it.
    pub(super) fn keep_branch_copies(&mut self, epoch: Epoch) {
        for node in self.returning_from_branches().collect::<Vec<_>>() {
            let role = if self.is_up(node) { ReplicaRole::Syncing } else { ReplicaRole::Away };
            let mut pending: Pending = self.part(BRANCH_COPIES, Some(node));
            let count = pending.len();
            pending.retain(|partition, (copy, unmerged)| {
                let Some(entry) = self.partitions.get_mut(usize::from(*partition)) else { return false };
                let (assigned, unmerged) = (copy.assigned, Some(*unmerged));
                match entry.replica(node) {
                    // The node holds the last in-sync replica: no other copy has a write that it lacks.
                    Some(replica) if replica.role == ReplicaRole::InSync => return false,
                    Some(replica) if (replica.assigned, replica.unmerged) == (assigned, unmerged) => {}
                    _ => {
                        let replicas = &mut Arc::make_mut(entry).replicas;
                        replicas.retain(|replica| replica.node != node);
                        replicas.push(Replica { assigned, unmerged, ..Replica::assigned(node, role, epoch) });
                    }
                }
                true
            });
            if pending.len() != count {
                self.set_pending(node, &pending, epoch);
            }
        }
    }

    /// Ends a merged copy from another branch: it is released, or starts empty if the ring names it. Returns
    /// whether the copy was of another branch.
    pub(super) fn end_branch_copy(&mut self, partition: Partition, node: NodeId, epoch: Epoch) -> bool {
        let mut pending: Pending = self.part(BRANCH_COPIES, Some(node));
        if pending.remove(&partition).is_none() {
            return false;
        }
        self.set_pending(node, &pending, epoch);
        if let Some(entry) = self.partitions.get_mut(usize::from(partition)).map(Arc::make_mut) {
            entry.replicas.retain(|replica| replica.node != node);
            if self.ring.replicas(partition).contains(&node) {
                entry.replicas.push(Replica::assigned(node, ReplicaRole::Syncing, epoch));
            }
        }
        self.arrange(partition);
        true
    }

    fn set_pending(&mut self, node: NodeId, pending: &Pending, epoch: Epoch) {
        match pending.is_empty() {
            true => self.remove_part(BRANCH_COPIES, Some(node)),
            false => self.set_part(BRANCH_COPIES, Some(node), pending, epoch),
        }
    }
}
