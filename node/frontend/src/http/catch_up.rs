//! Keeps a node that has started unready until its copies are in-sync. A service manager stops the next node
//! of a rolling restart as soon as this one is ready, and that node may have the only complete copies.
//!
//! Invariants: at most half of the data nodes that are up are unready for this reason, so that a cluster that
//! starts as a whole takes requests. A copy whose source is down keeps no node unready. A node that has
//! caught up stays ready in that incarnation, whatever copies it receives later.

use std::collections::BTreeSet;

use caskade_api::{MemberStatus, RingView, Status};
use parking_lot::Mutex;

use crate::node::{AdminRequest, Node};

/// The progress of this node's copies since its start.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The last incarnation in which the node lacked no copy.
    complete_in: Mutex<Option<u64>>,
}

impl CatchUp {
    /// Returns whether the node, which serves by `status`, is unready because of its copies.
    pub(super) async fn is_running(&self, status: &Status, node: &dyn Node) -> bool {
        let Some(own) = status.members.iter().find(|member| member.id == status.node_id) else {
            return false;
        };
        if *self.complete_in.lock() == Some(own.incarnation) {
            return false;
        }
        // Until the vote of the identity that this node replaces has moved, the next stop could end the
        // majority.
        let is_replaced =
            |it: &&MemberStatus| it.leaving && it.state == "down" && it.peer_addrs == own.peer_addrs;
        if status.members.iter().filter(is_replaced).any(|it| status.voters.contains(&it.id)) {
            return true;
        }
        // Read after the status, so that the ring includes the entry that registered this node.
        let ring = node.admin(AdminRequest::Ring, None).await;
        let Some(ring) = ring.ok().and_then(|ring| serde_json::from_slice(ring.as_bytes()).ok()) else {
            return true;
        };
        let copies = judge(status, &ring);
        if copies == Copies::Complete {
            *self.complete_in.lock() = Some(own.incarnation);
        }
        copies == Copies::Arriving
    }
}

/// The copies of the asked node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copies {
    /// No partition lacks a copy because of this node.
    Complete,
    /// Some are being made, and enough other nodes take requests meanwhile.
    Arriving,
    /// Some are lacking, but their sources are down, or too few other nodes would be ready.
    Excused,
}

fn judge(status: &Status, ring: &RingView) -> Copies {
    let up = status.members.iter().filter(|member| member.state == "up" || member.id == status.node_id);
    let place = |member: &MemberStatus| ring.shares.iter().position(|share| share.id == member.id);
    let up: Vec<(usize, &MemberStatus)> = up.filter_map(|member| Some((place(member)?, member))).collect();
    let is_up: BTreeSet<usize> = up.iter().map(|(node, _)| *node).collect();
    let own = ring.shares.iter().position(|share| share.id == status.node_id);
    let (mut lacking, mut has_source) = (BTreeSet::<usize>::new(), false);
    for partition in &ring.partitions {
        let in_sync =
            partition.replicas.iter().filter(|(node, role)| role == "in-sync" && is_up.contains(node));
        let in_sync: Vec<usize> = in_sync.map(|(node, _)| *node).collect();
        // A copy that only moves leaves its partition all its copies.
        if in_sync.len() >= partition.target.len() {
            continue;
        }
        for node in partition.target.iter().filter(|node| is_up.contains(node) && !in_sync.contains(node)) {
            lacking.insert(*node);
            has_source |= own == Some(*node) && !in_sync.is_empty();
        }
    }
    let serves = |(node, member): &&(usize, &MemberStatus)| {
        member.weight > 0 && !member.draining && !lacking.contains(node)
    };
    match own.is_some_and(|own| lacking.contains(&own)) {
        false => Copies::Complete,
        true if has_source && lacking.len() <= up.iter().filter(serves).count() => Copies::Arriving,
        true => Copies::Excused,
    }
}

#[cfg(test)]
mod tests {
    use caskade_api::{PartitionView, RingShare};

    use super::Copies::{Arriving, Complete, Excused};
    use super::*;

    /// Judges each of three nodes. A partition is the two nodes of the ring, and those that are in-sync.
    fn judged(down: &[usize], partitions: &[([usize; 2], &[usize])]) -> [Copies; 3] {
        let member = |node: usize| MemberStatus {
            id: node.to_string(),
            state: if down.contains(&node) { "down" } else { "up" }.to_owned(),
            weight: 1,
            ..MemberStatus::default()
        };
        let partition = |(target, in_sync): &([usize; 2], &[usize])| PartitionView {
            replicas: in_sync.iter().map(|node| (*node, "in-sync".to_owned())).collect(),
            target: target.to_vec(),
            ..PartitionView::default()
        };
        let ring = RingView {
            shares: (0..3).map(|node| RingShare { id: node.to_string(), ..RingShare::default() }).collect(),
            partitions: partitions.iter().map(partition).collect(),
            ..RingView::default()
        };
        let members: Vec<MemberStatus> = (0..3).map(member).collect();
        let status =
            |node: usize| Status { node_id: node.to_string(), members: members.clone(), ..Status::default() };
        [0, 1, 2].map(|node| judge(&status(node), &ring))
    }

    #[test]
    fn only_the_node_that_returns_is_unready() {
        assert_eq!(judged(&[], &[([0, 1], &[1]), ([1, 2], &[1, 2])]), [Arriving, Complete, Complete]);
    }

    #[test]
    fn copy_that_only_moves_keeps_no_node_unready() {
        assert_eq!(judged(&[], &[([0, 1], &[1, 2])]), [Complete; 3]);
    }

    #[test]
    fn node_that_is_down_keeps_no_other_unready() {
        assert_eq!(judged(&[2], &[([0, 2], &[0]), ([1, 2], &[1])])[..2], [Complete; 2]);
        assert_eq!(judged(&[2], &[([0, 2], &[2]), ([0, 1], &[0, 1])])[..2], [Excused, Complete]);
    }

    #[test]
    fn nodes_that_start_together_are_ready_while_most_of_them_catch_up() {
        assert_eq!(judged(&[], &[([0, 1], &[1]), ([1, 2], &[2]), ([2, 0], &[0])]), [Excused; 3]);
        assert_eq!(judged(&[], &[([0, 1], &[1]), ([1, 2], &[2])]), [Excused, Excused, Complete]);
    }
}
