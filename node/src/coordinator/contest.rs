//! The answer to a process whose incarnation is over or taken: its data directory is a copy.
//!
//! If the registered process renews its lease, two processes use one identity, and the other one is refused.
//! If it does not, the directory was restored in its place. The node then counts on to a new incarnation, and
//! its start shows that the directory went back ([`caskade_cluster::state::starts`]).

use caskade_base::id::NodeId;
use caskade_cluster::state::{Announcement, ClusterState};

use super::Coordinator;
use crate::control::ControlAnswer;

/// A second process that asks for the lease of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contest {
    /// Time of its last request.
    asked_ms: u64,
    /// Whether the registered process has asked for its lease since the first request.
    is_alive: bool,
}

impl Coordinator {
    /// Answers an announcement that cannot be registered, for this reason.
    pub(super) fn answer_refused(&self, announcement: &Announcement, reason: String) -> ControlAnswer {
        let state = self.topology.state();
        let Announcement { node, incarnation, .. } = *announcement;
        let is_taken =
            state.member(node).is_some_and(|member| member.announcement.incarnation >= incarnation);
        if !is_taken {
            return ControlAnswer::Refused(reason);
        }
        if !state.is_up(node) {
            return ControlAnswer::DeclaredDown;
        }
        if !self.has_proved_alive(&state, node) {
            return ControlAnswer::NotYet(
                "another start of this node is registered, and may still run".into(),
            );
        }
        ControlAnswer::Refused(reason)
    }

    /// Returns whether a new node must wait until the member with its name and addresses is declared down, so
    /// that it can take that member's place.
    pub(super) fn awaits_predecessor(&self, announcement: &Announcement) -> bool {
        let state = self.topology.state();
        let old = state.predecessor_of(announcement).filter(|_| state.lacks_place(announcement.node));
        old.map(|old| old.announcement.node)
            .is_some_and(|old| state.is_up(old) && !self.has_proved_alive(&state, old))
    }

    /// Begins or continues a contest for a member. Returns whether its registered process has ended the
    /// contest.
    fn has_proved_alive(&self, state: &ClusterState, node: NodeId) -> bool {
        let now_ms = self.host.monotonic_ms();
        let mut contests = self.contests.lock();
        contests.retain(|_, contest| now_ms < contest.asked_ms + u64::from(state.lease_ms));
        let contest = contests.entry(node).or_insert(Contest { asked_ms: now_ms, is_alive: false });
        contest.asked_ms = now_ms;
        contest.is_alive && contests.remove(&node).is_some()
    }

    /// Records that the registered process of a member has asked for its lease.
    pub(super) fn note_alive(&self, node: NodeId) {
        if let Some(contest) = self.contests.lock().get_mut(&node) {
            contest.is_alive = true;
        }
    }
}
