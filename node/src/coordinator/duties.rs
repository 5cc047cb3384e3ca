//! The coordinator's rounds: it declares nodes down whose leases have expired, has the copies of nodes that
//! stay away made elsewhere, chooses the voters, and retires members that left.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Coordinator;
use crate::cluster::state::{Announcement, Change, ClusterState, Member, MemberStatus};
use crate::id::NodeId;
use crate::topology::{Committed, Proposal, choose_voters};

/// Interval of the coordinator's rounds.
pub(super) const ROUND: Duration = Duration::from_millis(100);
/// Longest pause between two rounds of a node that is not the coordinator: a duty never depends on a
/// notification alone.
const IDLE_ROUND: Duration = Duration::from_secs(1);
/// Time for which a voter must be down before it is replaced.
const VOTER_DOWN_MAX: Duration = Duration::from_secs(300);

/// Returns the members that may vote: all except those that leave, unless no other member exists. Their zones
/// are those in use.
fn may_vote(state: &ClusterState) -> BTreeMap<NodeId, Member> {
    let leaving = &state.placement.leaving;
    let staying = state.members.iter().filter(|(node, _)| !leaving.contains(node));
    let with_zone = |(node, member): (&NodeId, &Member)| {
        let mut member = member.clone();
        member.announcement.zone = state.zone_of(&member).to_owned();
        (*node, member)
    };
    let staying: BTreeMap<NodeId, Member> = staying.map(with_zone).collect();
    if staying.is_empty() { state.members.as_ref().clone() } else { staying }
}

/// Returns the changes that retire members without copies, except voters, so that the log loses a voter only
/// by its own change.
fn retirable(state: &ClusterState, voters: &BTreeSet<NodeId>) -> Vec<Change> {
    let gone = state.retirable().into_iter().filter(|node| !voters.contains(node));
    gone.map(|node| Change::Retire { node }).collect()
}

impl Coordinator {
    /// Performs the duties while this node is the coordinator.
    pub(crate) async fn run_duties(self: Arc<Self>) {
        let (mut states, mut coordinators) = (self.topology.watch(), self.topology.watch_coordinator());
        loop {
            tokio::select! {
                biased;
                () = self.next_round(&mut coordinators, ROUND) => {}
                Ok(()) = states.changed(), if !self.control.is_coordinator() => {}
            }
            // Every node does this, so that a new coordinator knows how long others have been down.
            self.note_down();
            if !self.control.is_coordinator() {
                *self.leases.lock() = None;
                continue;
            }
            self.ask_former_leases().await;
            self.declare_overdue().await;
            self.rebuild_long_down().await;
            // A coordinator that is about to stop has chosen already.
            if !self.lifecycle.is_leaving() {
                self.choose_members().await;
            }
            self.retire_left().await;
            self.raise_protocol().await;
        }
    }

    /// Waits for the next round of a duty: for `pause` as the coordinator, else until the coordinator
    /// changes, and at most [`IDLE_ROUND`].
    pub(super) async fn next_round(
        &self,
        coordinators: &mut watch::Receiver<Option<NodeId>>,
        pause: Duration,
    ) {
        if self.control.is_coordinator() {
            return tokio::time::sleep(pause).await;
        }
        // The channel is closed when the log has stopped.
        if let Ok(Err(_)) = tokio::time::timeout(IDLE_ROUND, coordinators.changed()).await {
            tokio::time::sleep(IDLE_ROUND).await;
        }
    }

    async fn declare_overdue(&self) {
        // Read before the table: if the table is of another term by then, the proposal is void.
        let Some(elected) = self.topology.leading() else { return };
        let state = self.topology.state();
        let up = state.members.values().filter(|member| member.status == MemberStatus::Up);
        let up = up.map(|member| (member.announcement.node, member.announcement.incarnation));
        let overdue =
            self.with_leases(|leases| leases.overdue(up, self.host.monotonic_ms())).unwrap_or_default();
        let mut changes = Vec::new();
        for (node, incarnation) in overdue {
            // The events take a drained node that goes down for one that stopped as planned.
            if state.is_draining(node) {
                changes.push(Change::Undrain { node, incarnation });
            }
            changes.push(Change::DeclareDown { node, incarnation });
        }
        if changes.is_empty() {
            return;
        }
        // The nodes are condemned. For any outcome, none of them gets a lease, and the next round declares
        // those still up down again.
        match self.control.commit(Proposal { changes, elected: Some(elected) }).await {
            Ok(Committed { verdicts, .. }) => {
                tracing::debug!(?verdicts, "declared nodes down whose lease had expired")
            }
            Err(error) => {
                tracing::warn!(%error, "could not declare nodes down whose lease has expired; this node \
                    retries");
            }
        }
    }

    /// Assigns every member its part in the topology log.
    async fn choose_members(&self) {
        let state = self.topology.state();
        let down_long = self.down_longer_than(VOTER_DOWN_MAX);
        let mut voters = choose_voters(&self.topology.voters(), &may_vote(&state), Some(self.id), &down_long);
        if !self.time_survives_with(&voters) {
            // The chosen nodes stay learners until a lease has brought them cluster time.
            voters = self.topology.voters();
        }
        let everyone: BTreeSet<NodeId> = state.members.keys().copied().collect();
        let learners: BTreeSet<NodeId> = everyone.difference(&voters).copied().collect();
        if voters == self.topology.voters() && learners == self.topology.learners() {
            return;
        }
        if let Err(error) = self.topology.set_membership(voters, learners).await {
            tracing::debug!(%error, "could not change the members of the topology log; this node retries");
        }
    }

    /// Proposes to make the copies of nodes that stay away.
    async fn rebuild_long_down(&self) {
        let state = self.topology.state();
        let long = self.down_longer_than(Duration::from_millis(state.rebuild_delay_ms.into()));
        let due = long.into_iter().filter(|node| state.awaits_rebuild(*node));
        let due = due.filter_map(|node| state.member(node));
        let rebuild = |member: &Member| {
            let Announcement { node, incarnation, .. } = member.announcement;
            Change::Rebuild { node, incarnation }
        };
        let changes: Vec<_> = due.map(rebuild).collect();
        if changes.is_empty() {
            return;
        }
        if let Err(error) = self.control.propose_here(changes).await {
            tracing::warn!(%error, "could not commit the rebuilding of copies; this node retries");
        }
    }

    /// Retires members that left and have no copies any more. If one of them still votes,
    /// possibly this node, it first loses its vote.
    async fn retire_left(&self) {
        let changes = retirable(&self.topology.state(), &self.topology.voters());
        if changes.is_empty() {
            return;
        }
        if let Err(error) = self.control.propose_here(changes).await {
            tracing::debug!(%error, "could not retire nodes that left; this node retries");
        }
    }

    /// Records since when members are down, and removes those that are no longer down.
    fn note_down(&self) {
        let (state, now) = (self.topology.state(), self.host.monotonic_ms());
        let down = state.members.iter().filter(|(_, member)| member.status == MemberStatus::Down);
        let mut seen = self.seen_down.lock();
        let since = |node: &NodeId, epoch| match seen.get(node) {
            Some((known, since_ms)) if *known == epoch => *since_ms,
            _ => now,
        };
        *seen = down.map(|(node, m)| (*node, (m.since, since(node, m.since)))).collect();
    }

    /// Returns the members that this node has seen down for at least `length`.
    fn down_longer_than(&self, length: Duration) -> BTreeSet<NodeId> {
        let (seen, now) = (self.seen_down.lock(), self.host.monotonic_ms());
        let long = seen.iter().filter(|(_, (_, since_ms))| now >= since_ms + length.as_millis() as u64);
        long.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::operations::AdminOperation;
    use crate::cluster::samples::announcement;
    use crate::cluster::state::Verdict;
    use crate::id::ClusterId;

    fn announced(number: u8, weight: u32) -> Announcement {
        Announcement { weight, ..announcement(number, 1) }
    }

    /// Returns a cluster of nodes 1, 2, and a witness.
    fn cluster() -> ClusterState {
        let mut state = ClusterState::default();
        let found = Change::Found {
            cluster_id: ClusterId::default(),
            replication_factor: 2,
            lease_ms: 2000,
            rebuild_delay_ms: 1000,
            founder: announced(1, 100),
        };
        state.apply(&[found]);
        state.apply(&[Change::Register(announced(2, 100)), Change::Register(announced(3, 0))]);
        state
    }

    fn voters(state: &ClusterState, present: &[u8], coordinator: u8) -> Vec<u8> {
        let node = |number: u8| NodeId::from_bytes([number; 32]);
        let present = present.iter().map(|number| node(*number)).collect();
        let chosen = choose_voters(&present, &may_vote(state), Some(node(coordinator)), &BTreeSet::new());
        chosen.iter().map(|node| node.as_bytes()[0]).collect()
    }

    #[test]
    fn witness_votes_like_any_other() {
        assert_eq!(voters(&cluster(), &[1], 1), [1, 2, 3]);
    }

    #[test]
    fn node_that_leaves_does_not_vote_even_if_it_is_founder_and_coordinator() {
        let mut state = cluster();
        let operation = AdminOperation::Leave { node: NodeId::from_bytes([1; 32]) };
        assert_eq!(
            state.apply(&[Change::Operate { operations: vec![operation], basis: None }]),
            [Verdict::Applied]
        );
        assert_eq!(voters(&state, &[1, 2, 3], 1), [2], "two voters are worse than one");
        state.apply(&[Change::Register(announced(4, 100))]);
        assert_eq!(voters(&state, &[1, 2, 3], 1), [2, 3, 4]);
    }

    #[test]
    fn removed_node_stops_voting_at_once() {
        let mut state = cluster();
        let node = NodeId::from_bytes([2; 32]);
        state.apply(&[Change::Register(announced(4, 100)), Change::DeclareDown { node, incarnation: 1 }]);
        assert_eq!(voters(&state, &[1, 2, 3], 1), [1, 2, 3], "it may return");
        let operation = AdminOperation::Remove { node, incarnation: 1, accept_loss: true };
        assert_eq!(
            state.apply(&[Change::Operate { operations: vec![operation], basis: None }]),
            [Verdict::Applied]
        );
        assert_eq!(voters(&state, &[1, 2, 3], 1), [1, 3, 4]);
    }
}
