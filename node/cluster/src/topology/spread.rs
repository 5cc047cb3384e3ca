//! Spreads the voters over the zones, by exchanging one voter at a time. Pure: the coordinator performs each
//! exchange.
//!
//! An exchange moves a vote to a zone that has at least two fewer. It lowers the sum of the squares of the
//! zones' votes, so no exchange undoes another. Where none is possible, no choice of voters is more even. A
//! node without a zone is a zone of its own, as in the ring.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::NodeId;

use crate::state::{Member, MemberStatus};

/// The voters, and the members that may vote, with the zones that are in use.
#[derive(Clone, Copy, Debug)]
pub struct Spread<'a> {
    /// The present voters.
    pub voters: &'a BTreeSet<NodeId>,
    /// The members that may vote.
    pub members: &'a BTreeMap<NodeId, Member>,
}

impl Spread<'_> {
    /// Returns the voters after the next exchange, in which one of the `steady` members gets a vote and the
    /// `coordinator` keeps its own. Returns `None` while a voter is down, because the new voter may fail
    /// during the exchange, and the majority must survive that.
    pub fn next(&self, coordinator: NodeId, steady: &BTreeSet<NodeId>) -> Option<BTreeSet<NodeId>> {
        let is_up = |node: &NodeId| self.members.get(node).is_some_and(|it| it.status == MemberStatus::Up);
        if !self.voters.iter().all(is_up) {
            return None;
        }
        self.exchanged(Some(coordinator), |node| steady.contains(&node))
    }

    /// Returns the number of exchanges that the members which are up allow.
    pub fn misplaced(&self) -> usize {
        self.exchanges().count()
    }

    /// Returns the zone that has a majority of the voters, if the members that are up allow a choice without
    /// such a zone.
    pub fn avoidable_majority(&self) -> Option<String> {
        let zone = self.zone_with_majority()?;
        let best = self.exchanges().last()?;
        Spread { voters: &best, ..*self }.zone_with_majority().is_none().then_some(zone)
    }

    fn zone_with_majority(&self) -> Option<String> {
        let mut voters = self.voters.iter().filter_map(|node| self.members.get(node));
        let crowded = voters.find(|member| 2 * self.votes_beside(member) > self.voters.len())?;
        Some(crowded.announcement.zone.clone())
    }

    /// Returns the voters after each of the exchanges that the members which are up allow.
    fn exchanges(&self) -> impl Iterator<Item = BTreeSet<NodeId>> {
        let step = |voters: &BTreeSet<NodeId>| Spread { voters, ..*self }.exchanged(None, |_| true);
        std::iter::successors(step(self.voters), step)
    }

    fn exchanged(
        &self,
        stays: Option<NodeId>,
        may_enter: impl Fn(NodeId) -> bool,
    ) -> Option<BTreeSet<NodeId>> {
        let voters = self.voters.iter().filter(|node| Some(**node) != stays);
        let (leaves, crowded) = voters
            .filter_map(|node| Some((*node, self.members.get(node)?)))
            .max_by_key(|(_, member)| (self.votes_beside(member), member.draining))?;
        // A drained node is about to stop.
        let is_candidate = |(node, member): &(&NodeId, &Member)| {
            let is_healthy = member.status == MemberStatus::Up && !member.draining;
            is_healthy && !self.voters.contains(node) && may_enter(**node)
        };
        let candidates = self.members.iter().filter(is_candidate);
        let (enters, sparse) = candidates.min_by_key(|(_, member)| self.votes_beside(member))?;
        let others = self.voters.iter().copied().filter(|node| *node != leaves);
        let is_better = self.votes_beside(crowded) >= self.votes_beside(sparse) + 2;
        is_better.then(|| others.chain([*enters]).collect())
    }

    /// Returns the number of voters in the zone of a member, which counts too if it votes.
    fn votes_beside(&self, member: &Member) -> usize {
        let own = &member.announcement;
        let voters = self.voters.iter().filter_map(|node| self.members.get(node)).map(|it| &it.announcement);
        voters.filter(|it| it.node == own.node || !own.zone.is_empty() && it.zone == own.zone).count()
    }
}
