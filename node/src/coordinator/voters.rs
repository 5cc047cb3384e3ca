//! The coordinator's choice of the voters: it replaces those that stay down, and spreads them over the zones.
//!
//! Invariant: a round changes the membership of the log at most once, and moves a vote between two healthy
//! nodes only if nothing else is to be changed.

use std::collections::BTreeSet;
use std::time::Duration;

use caskade_api::backlog::{Backlog, Job};
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::MemberStatus;
use caskade_cluster::topology::{Spread, choose_voters, may_vote};

use super::Coordinator;

/// Time for which a voter must be down before it is replaced.
const VOTER_DOWN_MAX: Duration = Duration::from_secs(300);
/// Time for which a node must be up before it gets the vote of a healthy one. A node that keeps crashing
/// would never be down for long enough to lose the vote again.
const STEADY: Duration = Duration::from_secs(10);

impl Coordinator {
    /// Assigns every member its part in the topology log.
    pub(super) async fn choose_members(&self) {
        let state = self.topology.state();
        let members = may_vote(&state);
        let present = self.topology.voters();
        let down_long = self.staying(MemberStatus::Down, VOTER_DOWN_MAX);
        let mut voters = choose_voters(&present, &members, Some(self.id), &down_long);
        if !self.time_survives_with(&voters) {
            // The chosen nodes stay learners until a lease has brought them cluster time.
            voters.clone_from(&present);
        }
        let everyone: BTreeSet<NodeId> = state.members.keys().copied().collect();
        if voters != present || &everyone - &voters != self.topology.learners() {
            self.set_voters(&voters, &everyone).await;
            return;
        }
        let steady = self.staying(MemberStatus::Up, STEADY);
        let next = Spread { voters: &present, members: &members }.next(self.id, &steady);
        let Some(next) = next.filter(|_| !planted(Mutation::VotersStayPut)) else { return };
        for node in next.difference(&present) {
            if self.set_voters(&next, &everyone).await {
                tracing::info!(%node, "moved a vote to this member, because its zone had too few voters");
            } else {
                // The wait for a node that does not catch up delays the other duties, such as failovers.
                self.restart_standing(*node);
            }
        }
    }

    /// Makes these members vote, and all others learn. Returns whether the log has confirmed that.
    async fn set_voters(&self, voters: &BTreeSet<NodeId>, everyone: &BTreeSet<NodeId>) -> bool {
        let changed = self.topology.set_membership(voters.clone(), everyone - voters).await;
        if let Err(error) = &changed {
            tracing::debug!(%error, "could not change the members of the topology log; this node retries");
        }
        changed.is_ok()
    }

    /// Reports how many votes could be in better zones. Only the coordinator has this backlog.
    pub(super) fn note_misplaced_voters(&self) {
        let mut amount = 0;
        if self.control.is_coordinator() {
            let members = may_vote(&self.topology.state());
            amount = Spread { voters: &self.topology.voters(), members: &members }.misplaced() as u64;
        }
        let now_ms = self.host.monotonic_ms();
        let mut since_ms = self.misplaced_since_ms.lock();
        *since_ms = (amount > 0).then(|| since_ms.unwrap_or(now_ms));
        let age_ms = since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        self.plane.backlogs().note(Job::Voters, Backlog { amount, age_ms });
    }
}

#[cfg(test)]
mod tests {
    use caskade_base::id::ClusterId;
    use caskade_cluster::state::operations::AdminOperation;
    use caskade_cluster::state::samples::announcement;
    use caskade_cluster::state::{Announcement, Change, ClusterState, Verdict};

    use super::*;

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
