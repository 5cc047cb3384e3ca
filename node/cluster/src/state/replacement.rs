//! A node that returns without its disk takes the place of its former identity, from peer protocol 5 on.
//!
//! The *predecessor* is the member with the name and the peer addresses of the new node. It leaves: it loses
//! its places in the ring and its vote at once. It stays a member until its copies are replaced (rule R29),
//! so its disk may still turn up.

use caskade_base::id::{Epoch, NodeId};

use super::parts::PREDECESSOR;
use super::{Announcement, ClusterState, Member};

impl ClusterState {
    /// Returns the member whose place a new node takes once that member is down. A node of weight 0 takes no
    /// data.
    pub fn predecessor_of(&self, new: &Announcement) -> Option<&Member> {
        if !self.uses_protocol_5() || new.peer_addrs.is_empty() {
            return None;
        }
        self.members.values().find(|member| {
            let old = &member.announcement;
            old.node != new.node
                && old.peer_addrs == new.peer_addrs
                && old.name() == new.name()
                && !self.placement.leaving.contains(&old.node)
                && (new.weight > 0 || self.weight_of(member) == 0)
        })
    }

    /// Returns each node whose place a member has taken in this way, with that member.
    pub fn predecessors(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.members_with_part(PREDECESSOR).map(|(new, _)| (self.part(PREDECESSOR, Some(new)), new))
    }

    /// Returns whether a node is new, or returns after its successor has taken its place.
    pub fn lacks_place(&self, node: NodeId) -> bool {
        self.member(node).is_none() || self.predecessors().any(|(old, _)| old == node)
    }

    /// Undoes a replacement when the old disk is mounted again in place of the empty one.
    pub(super) fn replace_successor(&mut self, returned: &Announcement, epoch: Epoch) {
        let Some(new) = self.predecessor_of(returned).map(|member| member.announcement.node) else { return };
        if !self.is_up(new) && self.predecessors().any(|pair| pair == (returned.node, new)) {
            self.remove_part(PREDECESSOR, Some(new));
            self.placement.leaving.remove(&returned.node);
            self.replace_predecessor(returned, epoch);
        }
    }

    /// Lets a new member replace its predecessor. Returns whether that has settled its share of the data.
    pub(super) fn replace_predecessor(&mut self, new: &Announcement, epoch: Epoch) -> bool {
        let Some(member) = self.predecessor_of(new).filter(|it| !self.is_up(it.announcement.node)) else {
            return false;
        };
        let old = member.announcement.node;
        let weight = self.weight_of(member);
        let zone =
            Some(self.zone_of(member).to_owned()).filter(|zone| new.zone.is_empty() && !zone.is_empty());
        self.placement.leaving.insert(old);
        self.placement.waiting.remove(&old);
        self.set_part(PREDECESSOR, Some(new.node), &old, epoch);
        let stays_witness = weight == 0 && !new.weight_given;
        if !self.ring.names(old) && !stays_witness {
            return false;
        }
        let set = self.placement.overrides.entry(new.node).or_default();
        set.weight = (weight != new.weight).then_some(weight);
        set.zone = zone;
        let cause = format!("node {} replaces node {}", self.name_of(new.node), self.name_of(old));
        self.adopt(self.ring.substituted(old, new.node), cause, epoch);
        true
    }
}
