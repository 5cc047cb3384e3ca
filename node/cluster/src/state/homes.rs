//! The homes: the partitions of the databases that are kept together, and their sizes
//! (docs/design/cluster.md#homes).
//!
//! Each computation of a ring balances the homes by the sizes in the committed state, so all nodes get the
//! same ring. Invariant: recording sizes moves no database, except a new one that is still small.

use std::collections::BTreeMap;

use caskade_base::documents::DocumentName;
use caskade_base::id::{Epoch, Partition};

use super::parts::HOMES;
use super::ring::{BASE_BYTES, Ring};
use super::{Change, ClusterState, Rejected};

/// Returns whether a home has grown or shrunk by so much that its size is recorded again: by about a quarter.
fn is_outdated(recorded: u64, present: u64) -> bool {
    recorded.abs_diff(present) > recorded.saturating_add(BASE_BYTES) / 4
}

impl ClusterState {
    /// Returns the recorded bytes of each home. Before version 4 of the peer protocol there are none.
    pub fn homes(&self) -> BTreeMap<Partition, u64> {
        self.part(HOMES, None)
    }

    fn homes_since(&self) -> Epoch {
        let name = DocumentName::Part { number: HOMES, node: None };
        self.documents.get(&name).map_or(0, |part| part.since)
    }

    /// Returns whether a new home may be placed: that neither disturbs a plan, nor waits for a node.
    fn can_place_homes(&self) -> bool {
        self.plans.running.is_none() && self.members.keys().all(|node| self.is_up(*node))
    }

    /// Returns the change that records the present homes, if one is due. `present` has the bytes of each of
    /// them, or `None` where they are unknown.
    pub fn weighing_due(&self, present: &BTreeMap<Partition, Option<u64>>) -> Option<Change> {
        let recorded = self.homes();
        let next = |(partition, bytes): (&Partition, &Option<u64>)| {
            let bytes = match recorded.get(partition) {
                Some(old) => bytes.filter(|bytes| is_outdated(*old, *bytes)).unwrap_or(*old),
                None => bytes.filter(|_| self.can_place_homes())?,
            };
            Some((*partition, bytes))
        };
        let sizes: BTreeMap<Partition, u64> = present.iter().filter_map(next).collect();
        let is_due = self.uses_protocol_4() && sizes != recorded;
        is_due.then(|| Change::WeighHomes { replaces: self.homes_since(), sizes })
    }

    /// Applies [`Change::WeighHomes`].
    pub(super) fn weigh_homes(
        &mut self,
        replaces: Epoch,
        sizes: &BTreeMap<Partition, u64>,
        epoch: Epoch,
    ) -> Result<(), Rejected> {
        let since = self.homes_since();
        if since != replaces {
            return Err(format!("the sizes of the databases were recorded in epoch {since}"));
        }
        if let Some(partition) = sizes.keys().find(|partition| self.partition(**partition).is_none()) {
            return Err(format!("partition {partition} does not exist"));
        }
        let recorded = self.homes();
        let has_new = sizes.keys().any(|partition| !recorded.contains_key(partition));
        if has_new && !self.can_place_homes() {
            return Err("a plan is running, or a node is down".to_owned());
        }
        self.set_part(HOMES, None, sizes, epoch);
        if !has_new || self.manual_rebalance {
            return Ok(());
        }
        // After an upgrade, a database is new here although it may be large.
        let may_move = |home| {
            !recorded.contains_key(&home) && sizes.get(&home).is_some_and(|bytes| *bytes <= BASE_BYTES)
        };
        let ring = self.ring.with_homes(&self.ring, &self.ring_members(), sizes, may_move);
        if ring != self.ring {
            let before = self.before();
            self.adopt(ring, "a database is kept together".to_owned(), epoch);
            self.note_before(before, false);
        }
        Ok(())
    }

    /// Returns the ring of the present members that follows this one.
    pub(super) fn ring_after(&self, previous: &Ring) -> Ring {
        let members = self.ring_members();
        let ring = Ring::compute(previous, &members, self.replication_factor);
        ring.with_homes(previous, &members, &self.homes(), |_| true)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use caskade_base::id::NodeId;

    use super::*;
    use crate::state::Verdict;
    use crate::state::operations::AdminOperation;
    use crate::state::samples::{after, cluster_of, converged, founded, joined, without};

    const GIB: u64 = 1 << 30;

    fn weighing(state: &ClusterState, sizes: &[(Partition, u64)]) -> Change {
        Change::WeighHomes { replaces: state.homes_since(), sizes: sizes.iter().copied().collect() }
    }

    fn weighed(state: &ClusterState, sizes: &[(Partition, u64)]) -> ClusterState {
        converged(&after(state, [weighing(state, sizes)]))
    }

    fn primaries(state: &ClusterState) -> BTreeSet<NodeId> {
        state.homes().keys().filter_map(|home| state.primary(*home)).collect()
    }

    /// Returns partitions that all have the same row.
    fn of_one_row(state: &ClusterState, count: usize, bytes: u64) -> Vec<(Partition, u64)> {
        let same = state.ring.iter().filter(|(_, row)| *row == state.ring.replicas(0));
        same.take(count).map(|(partition, _)| (partition, bytes)).collect()
    }

    #[test]
    fn new_homes_get_different_primaries_and_each_node_keeps_its_shares() {
        let state = cluster_of(3);
        let placed = weighed(&state, &of_one_row(&state, 3, 0));
        assert_eq!(primaries(&placed).len(), 3);
        let shares = |state: &ClusterState| state.ring.shares(&state.ring_members(), 2);
        assert_eq!(shares(&placed), shares(&state));
    }

    #[test]
    fn large_homes_move_only_with_a_rebalance_which_then_has_nothing_left_to_do() {
        let state = cluster_of(3);
        let recorded = weighed(&state, &of_one_row(&state, 3, GIB));
        assert_eq!(recorded.ring, state.ring);
        let rebalance = [Change::Operate { operations: vec![AdminOperation::Rebalance], basis: None }];
        let mut balanced = converged(&after(&recorded, rebalance.clone()));
        assert_eq!(primaries(&balanced).len(), 3);
        assert!(matches!(balanced.apply(&rebalance)[..], [Verdict::Rejected(_)]));
    }

    #[test]
    fn joins_leave_a_single_home_where_it_is() {
        let two = cluster_of(2);
        for home in [0, 397, 627] {
            let mut state = weighed(&two, &[(home, 100 * GIB)]);
            for number in 3..=5 {
                state = converged(&joined(&state, number));
                assert_eq!(state.ring.replicas(home), two.ring.replicas(home), "node {number} joined");
            }
        }
    }

    #[test]
    fn joins_give_a_large_home_nodes_of_its_own() {
        let sizes = [(1, 100 * GIB), (2, 10 * GIB), (3, 10 * GIB), (4, 10 * GIB), (5, 10 * GIB)];
        let mut state = weighed(&founded(2), &sizes);
        for number in 2..=4 {
            state = converged(&joined(&state, number));
        }
        let large = state.ring.replicas(1);
        // Its second node must lead a small one, because each node gets a primary first.
        let beside =
            (2..=5).filter(|home| state.ring.replicas(*home).iter().any(|node| large.contains(node)));
        assert_eq!((primaries(&state).len(), beside.count()), (4, 1));
    }

    #[test]
    fn weighing_is_void_if_it_is_late_or_cannot_place_a_new_home() {
        let state = cluster_of(3);
        let is_void =
            |mut state: ClusterState, change| matches!(state.apply(&[change])[..], [Verdict::Rejected(_)]);
        let first = weighing(&state, &[(1, 0)]);
        let recorded = after(&state, [first.clone()]);
        assert!(is_void(recorded.clone(), first.clone()));
        assert!(is_void(joined(&state, 4), first.clone()) && is_void(without(&state, 2), first));
        assert!(is_void(state.clone(), weighing(&state, &[(Partition::MAX, 0)])));
        assert!(!is_void(without(&recorded, 2), weighing(&recorded, &[(1, GIB)])));
    }

    #[test]
    fn weighing_is_due_for_another_home_or_a_much_changed_size_under_protocol_4() {
        let mut state = weighed(&cluster_of(3), &[(1, GIB)]);
        let due = |state: &ClusterState, present: &[(Partition, Option<u64>)]| {
            state.weighing_due(&present.iter().copied().collect())
        };
        assert_eq!(due(&state, &[]), None);
        state.protocol_version = 4;
        assert_eq!(due(&state, &[]), Some(weighing(&state, &[])));
        assert_eq!(due(&state, &[(1, Some(GIB + GIB / 5)), (2, None)]), None);
        assert_eq!(due(&state, &[(1, Some(2 * GIB))]), Some(weighing(&state, &[(1, 2 * GIB)])));
        let with_new = [(1, None), (2, Some(0))];
        assert_eq!(due(&state, &with_new), Some(weighing(&state, &[(1, GIB), (2, 0)])));
        assert_eq!(due(&without(&state, 2), &with_new), None);
    }
}
