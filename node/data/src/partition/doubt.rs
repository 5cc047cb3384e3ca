//! Decides what a partition proves by not knowing a transaction (rule R17). Pure.
//!
//! A partition whose copy went back cannot know that it never voted. So the id of a transaction has a
//! fingerprint of the losses that the committed state showed at its begin. While the fingerprint stays the
//! same, no partition can have lost the transaction.
//!
//! ```text
//! id, in bits | process 64 | 1 | fingerprint 15 | incarnation 8 | number 40 |
//! ```
//! Older builds have their incarnation in all 24 middle bits, and so a 0 in place of the 1.

use caskade_base::id::{Epoch, Incarnation, NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::{ClusterState, Replica};
use caskade_kv::refusals::Refused;
use caskade_kv::{Answer, Failure, TransactionId, TwoPhase};
use xxhash_rust::xxh3::Xxh3;

use super::execute::Stopped;
use super::locks::Stage;
use super::primary::Primary;
use super::surroundings::Surroundings;

/// The bit before a fingerprint.
const HAS_FINGERPRINT: u16 = 1 << 15;
const NUMBER_BITS: u32 = 40;
const FINGERPRINT_SHIFT: u32 = NUMBER_BITS + 8;

/// Returns the refusal of a primary that cannot tell yet whether it has had a transaction.
pub(crate) fn early_denial() -> Failure {
    Failure::Refused(Refused::EARLY_DENIAL.0.into())
}

/// Returns whether an answer is an [`early_denial`].
pub(crate) fn is_early_denial(answer: &Answer) -> bool {
    matches!(answer, Err(Failure::Refused(text)) if text == Refused::EARLY_DENIAL.0)
}

/// Returns the fingerprint of the takeovers, forks, restores and restarts that may have lost writes.
pub(crate) fn fingerprint_of_losses(state: &ClusterState) -> u16 {
    let emptied = state.emptied().terms;
    let mut hash = Xxh3::new();
    for (partition, entry) in state.partitions() {
        // A flush waits for the open transactions.
        if entry.lossy_term != 0 && emptied.get(usize::from(partition)) != Some(&entry.lossy_term) {
            hash.update(&partition.to_le_bytes());
            hash.update(&entry.lossy_term.to_le_bytes());
        }
    }
    // An only copy that goes back begins no lossy term, because there is nothing to merge.
    if state.replication_factor == 1 {
        hash.update(&last_restore(state).unwrap_or(0).to_le_bytes());
    }
    hash.digest() as u16 | HAS_FINGERPRINT
}

/// Returns the epoch in which the cluster last learnt that a directory had gone back.
fn last_restore(state: &ClusterState) -> Option<Epoch> {
    state.started_after(0).flat_map(|node| state.starts(node)).filter_map(|start| start.went_back).max()
}

/// Returns the id of an attempt that begins under this fingerprint of losses.
pub(crate) fn transaction_id(
    process: u64,
    fingerprint: u16,
    incarnation: Incarnation,
    number: u64,
) -> TransactionId {
    let low = u64::from(fingerprint) << FINGERPRINT_SHIFT
        | u64::from(incarnation as u8) << NUMBER_BITS
        | number & ((1 << NUMBER_BITS) - 1);
    TransactionId(u128::from(process) << u64::BITS | u128::from(low))
}

/// The meaning of the answer that a partition has no vote for a transaction, or no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Certainty {
    /// No client has had the transaction's reply, or all partitions have applied it.
    Certain,
    /// A copy that is not merged yet may have the vote or the decision.
    Early,
    /// The partition may have lost them, and no copy is expected that has them.
    Doubtful,
}

/// A transaction, and the committed state by which its denials are judged.
pub(crate) struct Doubt<'a> {
    state: &'a ClusterState,
    /// Whether the transaction began before the last loss; `None`: its id has no fingerprint.
    is_older: Option<bool>,
    /// The nodes that are down, and may have it although a directory has lost it.
    awaited: Vec<NodeId>,
}

impl<'a> Doubt<'a> {
    /// Creates the judge of one transaction.
    pub(crate) fn of(state: &'a ClusterState, id: TransactionId) -> Self {
        let fingerprint = (id.0 >> FINGERPRINT_SHIFT) as u16;
        let is_older =
            (fingerprint & HAS_FINGERPRINT != 0).then(|| fingerprint != fingerprint_of_losses(state));
        let is_restored =
            || last_restore(state).is_some() || state.returning_from_branches().next().is_some();
        let mut awaited = Vec::new();
        if is_older != Some(false) && is_restored() {
            // Any of them, because a lost branch may have had other replicas. A takeover gives nodes up.
            let given_up = state.taken_over.map(|taken| taken.epoch);
            let expected = state.members.iter().filter(|(_, member)| Some(member.since) != given_up);
            let down = expected.map(|(node, _)| *node).filter(|node| !state.is_up(*node));
            awaited.extend(down.filter(|node| state.replicas_on(*node).next().is_some()));
        }
        Self { state, is_older, awaited }
    }

    /// Returns the nodes that must be started or removed before a denial counts.
    pub(crate) fn awaited(&self) -> &[NodeId] {
        &self.awaited
    }

    /// Returns whether a partition may have lost the transaction, or later writes of its keys.
    pub(crate) fn concerns(&self, partition: Partition) -> bool {
        self.is_older.unwrap_or_else(|| self.unmerged(partition).next().is_some())
            && !planted(Mutation::RestoredVoterDenies)
    }

    /// Returns whether a partition has an unmerged copy that may have the transaction, whenever that returns.
    pub(crate) fn may_merge(&self, partition: Partition) -> bool {
        self.concerns(partition) && self.unmerged(partition).next().is_some()
    }

    /// Returns whether such a copy is expected. A share that is applied before that merge would supersede
    /// later writes of its keys.
    pub(crate) fn awaits_merge(&self, partition: Partition) -> bool {
        let is_expected = |node: NodeId| self.state.is_up(node) || self.awaited.contains(&node);
        self.concerns(partition) && self.unmerged(partition).any(|replica| is_expected(replica.node))
    }

    /// Returns the meaning of a partition's denial.
    pub(crate) fn denial(&self, partition: Partition) -> Certainty {
        if self.is_unchecked(partition) {
            Certainty::Early
        } else if !self.concerns(partition) {
            Certainty::Certain
        } else if self.awaits_merge(partition) || !self.awaited.is_empty() {
            Certainty::Early
        } else {
            Certainty::Doubtful
        }
    }

    /// Returns whether the primary has restarted, and this state does not show yet whether it went back.
    fn is_unchecked(&self, partition: Partition) -> bool {
        let Some(primary) = self.state.primary(partition) else { return false };
        let registered = self.state.member(primary).map(|member| member.announcement.incarnation);
        self.state.starts(primary).last().is_some_and(|start| Some(start.incarnation) != registered)
    }

    fn unmerged(&self, partition: Partition) -> impl Iterator<Item = &'a Replica> {
        let replicas = self.state.partition(partition).into_iter().flat_map(|entry| &entry.replicas);
        replicas.filter(|replica| replica.unmerged.is_some())
    }
}

impl<A, W, D> Primary<A, W, D> {
    /// Rejects a message that would end a transaction against the evidence. The asking node judges a denial,
    /// too: either of the two may learn of a loss first.
    pub(super) fn check_denial<N: Surroundings>(
        &self,
        node: &N,
        id: TransactionId,
        message: &TwoPhase,
    ) -> Result<(), Stopped<N::Damage>> {
        match message {
            TwoPhase::Poll | TwoPhase::Resolve { .. } | TwoPhase::Abort
                if self.locks.stage(id).is_none() && node.is_denial_early(id, self.term()) =>
            {
                Err(early_denial().into())
            }
            // The denial behind it was that of a participant which had already forgotten the transaction.
            TwoPhase::Finish { committed: false }
                if matches!(self.locks.stage(id), Some(Stage::Committed { .. })) =>
            {
                Err(Failure::Refused("this transaction is committed; nothing was done".into()).into())
            }
            _ => Ok(()),
        }
    }

    /// Ends the growth of the pause between the attempts to finish a transaction, so that its keys serve soon
    /// after a long wait.
    pub(crate) fn finish_soon(&mut self, id: TransactionId, now_ms: u64) {
        self.locks.postpone(id, now_ms);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caskade_base::id::ClusterId;
    use caskade_cluster::state::samples::{announcement, node};
    use caskade_cluster::state::{Change, OlderGeneration, ReplicaRole, Takeover};

    use super::*;

    /// Returns a cluster in which each partition has two replicas.
    fn pair() -> ClusterState {
        let mut state = ClusterState::default();
        state.apply(&[Change::Found {
            cluster_id: ClusterId::from_bytes([7; 16]),
            replication_factor: 2,
            lease_ms: 2000,
            rebuild_delay_ms: 300_000,
            founder: announcement(1, 1),
        }]);
        state.apply(&[Change::Register(announcement(2, 1))]);
        for entry in &mut state.partitions {
            Arc::make_mut(entry).replicas.iter_mut().for_each(|replica| replica.role = ReplicaRole::InSync);
        }
        state
    }

    fn begun_in(state: &ClusterState) -> TransactionId {
        transaction_id(u64::MAX, fingerprint_of_losses(state), 300, u64::MAX)
    }

    #[test]
    fn denial_counts_only_after_the_merge_unless_the_transaction_began_after_the_loss() {
        let before = pair();
        let mut state = before.clone();
        let entry = Arc::make_mut(&mut state.partitions[7]);
        entry.lossy_term = entry.term;
        entry.replicas[1].unmerged = Some(OlderGeneration { first_term: entry.term, seen: None });
        let of_older_build = TransactionId(300 << NUMBER_BITS);
        assert_eq!(Doubt::of(&before, begun_in(&before)).denial(7), Certainty::Certain);
        assert_eq!(Doubt::of(&state, begun_in(&before)).denial(7), Certainty::Early);
        assert_eq!(Doubt::of(&state, of_older_build).denial(7), Certainty::Early);
        assert_eq!(Doubt::of(&state, begun_in(&state)).denial(7), Certainty::Certain);
        Arc::make_mut(&mut state.partitions[7]).replicas[1].unmerged = None;
        assert_eq!(Doubt::of(&state, begun_in(&before)).denial(7), Certainty::Doubtful);
        assert_eq!(Doubt::of(&state, of_older_build).denial(7), Certainty::Certain);
    }

    #[test]
    fn no_transaction_waits_for_a_node_that_a_takeover_has_given_up() {
        let before = pair();
        let from = Box::new(before.clone());
        let takeover = Takeover { by: node(2), from, reachable: [].into(), seen: vec![0; 1024] };
        let mut state = ClusterState::default();
        state.apply(&[Change::TakeOver(takeover)]);
        let doubt = Doubt::of(&state, begun_in(&before));
        assert!(doubt.may_merge(7) && !doubt.awaits_merge(7));
        assert_eq!(doubt.denial(7), Certainty::Doubtful);
    }
}
