//! Followers that were too slow, and the conditions under which their copies count again (rule R8).
//!
//! Each trial of a follower that is still slow stops writes for the replica time-out. So the follower stays
//! out for a pause that grows with each relapse, and then until it has answered [`PROOFS`] probes in a row
//! in time. Pure: no I/O, no clock. A new incarnation of a node begins without a record.

use std::collections::{BTreeMap, BTreeSet};

use caskade_base::id::{Incarnation, NodeId};
use caskade_cluster::state::ClusterState;

use super::disk_waits::RELAPSE_MS;
use crate::partition::DataBug;

/// Time that a follower stays out after its first time-out.
pub(crate) const RESUME_PAUSE_MS: u64 = 5_000;
/// Factor by which that time grows with each relapse.
const PAUSE_GROWTH: u64 = 4;
/// Upper bound of that time.
const RESUME_PAUSE_MS_MAX: u64 = 300_000;
/// Number of successive probes that a follower must answer in time.
const PROOFS: u32 = 3;
/// Time before the end of the pause from which on answers to probes count.
const PROVING_MS: u64 = 2_000;

/// The past time-outs and probes of one follower's node.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    incarnation: Incarnation,
    /// End of the present pause; `None` while the node is not on probation.
    out_until_ms: Option<u64>,
    /// Length of the present or the last pause.
    pause_ms: u64,
    /// Time at which the last probation ended.
    passed_ms: Option<u64>,
    /// Number of successive probes that were answered in time.
    proofs: u32,
    /// Whether the last probe failed.
    failed: bool,
    /// Whether a probe is in flight.
    probing: bool,
}

/// The records of the members that were slow, and the members that report an overdue disk.
#[derive(Debug, Default)]
pub(crate) struct Probations {
    records: BTreeMap<NodeId, Record>,
    overdue: BTreeSet<NodeId>,
    /// The incarnation of this node that has made the records.
    own: Incarnation,
}

/// Result of a round.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Due {
    /// Nodes to probe now. The caller reports each result by [`Probations::probed`].
    pub(crate) probes: Vec<NodeId>,
    /// Nodes whose probation begins, each with its pause in milliseconds.
    pub(crate) begun: Vec<(NodeId, u64)>,
}

impl Probations {
    /// Drops all records if this node has been declared down since it made them. It was frozen or cut off, so
    /// they say nothing about the others.
    pub(crate) fn follow_own(&mut self, incarnation: Incarnation) {
        if std::mem::replace(&mut self.own, incarnation) != incarnation
            && !DataBug::BlamesFollowersForOwnAbsence.is_planted()
        {
            self.records.clear();
        }
    }

    /// Takes the followers that delay a write (`lagging`), and those of them that have timed out. Begins and
    /// ends probations.
    pub(crate) fn round(
        &mut self,
        state: &ClusterState,
        (lagging, timed_out): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        now_ms: u64,
    ) -> Due {
        let incarnation_of = |node: NodeId| Some(state.member(node)?.announcement.incarnation);
        self.records.retain(|node, record| incarnation_of(*node) == Some(record.incarnation));
        self.overdue.retain(|node| state.member(*node).is_some());
        for (node, incarnation) in lagging.iter().filter_map(|node| Some((*node, incarnation_of(*node)?))) {
            self.records.entry(node).or_insert(Record { incarnation, ..Record::default() });
        }
        let mut due = Due::default();
        for (node, record) in &mut self.records {
            if timed_out.contains(node) && record.out_until_ms.is_none() {
                let relapses = record.passed_ms.is_some_and(|passed_ms| now_ms < passed_ms + RELAPSE_MS);
                let grown_ms = (record.pause_ms * PAUSE_GROWTH).min(RESUME_PAUSE_MS_MAX);
                record.pause_ms = if relapses { grown_ms } else { RESUME_PAUSE_MS };
                (record.out_until_ms, record.proofs) = (Some(now_ms + record.pause_ms), 0);
                due.begun.push((*node, record.pause_ms));
            }
            let is_proven = record.proofs >= PROOFS;
            if is_proven && record.out_until_ms.is_some_and(|until_ms| now_ms >= until_ms) {
                (record.out_until_ms, record.passed_ms) = (None, Some(now_ms));
            }
            let proves = record.out_until_ms.is_some_and(|until_ms| now_ms + PROVING_MS >= until_ms);
            if !proves {
                record.proofs = 0;
            }
            if !record.probing && state.is_up(*node) && (proves || lagging.contains(node)) {
                record.probing = true;
                due.probes.push(*node);
            }
        }
        due
    }

    /// Takes the growth of a node's pause back, because writes are refused without its copies. The pause then
    /// saves no client a wait.
    pub(crate) fn shorten(&mut self, node: NodeId) {
        if let Some(record) = self.records.get_mut(&node)
            && let Some(until_ms) = &mut record.out_until_ms
        {
            *until_ms -= std::mem::replace(&mut record.pause_ms, RESUME_PAUSE_MS) - RESUME_PAUSE_MS;
        }
    }

    /// Notes whether a node answered a probe in time.
    pub(crate) fn probed(&mut self, node: NodeId, in_time: bool) {
        if let Some(record) = self.records.get_mut(&node) {
            record.proofs = if in_time { record.proofs + 1 } else { 0 };
            (record.failed, record.probing) = (!in_time, false);
        }
    }

    /// Notes whether a member reports an overdue disk. Returns whether that has changed.
    pub(crate) fn note_overdue(&mut self, node: NodeId, is_overdue: bool) -> bool {
        if is_overdue { self.overdue.insert(node) } else { self.overdue.remove(&node) }
    }

    /// Returns whether a member reports an overdue disk.
    pub(crate) fn is_overdue(&self, node: NodeId) -> bool {
        self.overdue.contains(&node)
    }

    /// Returns the nodes that are slow as a whole. They are taken out of all partitions at once: otherwise
    /// the next write of each partition would wait for the replica time-out.
    pub(crate) fn slow_nodes(&self, state: &ClusterState) -> BTreeSet<NodeId> {
        let slow = self.records.iter().filter(|(node, record)| {
            let is_present =
                state.member(**node).is_some_and(|it| it.announcement.incarnation == record.incarnation);
            is_present && record.failed && record.out_until_ms.is_some()
        });
        slow.map(|(node, _)| *node).chain(self.overdue.iter().copied()).collect()
    }

    /// Returns whether the suspended replicas of a node must stay away.
    pub(crate) fn keeps_out(&self, node: NodeId) -> bool {
        self.is_overdue(node) || self.records.get(&node).is_some_and(|record| record.out_until_ms.is_some())
    }
}

#[cfg(test)]
mod tests {
    use caskade_base::id::ClusterId;
    use caskade_cluster::state::samples::{announcement, node};
    use caskade_cluster::state::{Announcement, Change};

    use super::*;

    const TIMEOUT_MS: u64 = 3_500;
    const ROUND_MS: u64 = 500;

    fn cluster(protocol_version: u16) -> ClusterState {
        let mut state = ClusterState::default();
        let (cluster_id, founder) = (ClusterId::default(), announcement(1, 1));
        let found =
            Change::Found { cluster_id, replication_factor: 2, lease_ms: 2000, rebuild_delay_ms: 0, founder };
        state.apply(&[found, Change::Register(announcement(2, 1))]);
        ClusterState { protocol_version, ..state }
    }

    /// Returns the percent of `length_ms` in which writes wait for a follower that never acknowledges.
    fn stalled_percent(state: &ClusterState, answers_probes: bool, length_ms: u64) -> u64 {
        let (mut probations, mut waiting_ms, mut stalled_ms) = (Probations::default(), 0, 0);
        for now_ms in (0..length_ms).step_by(ROUND_MS as usize) {
            waiting_ms = if probations.keeps_out(node(2)) { 0 } else { waiting_ms + ROUND_MS };
            stalled_ms += waiting_ms.min(ROUND_MS);
            let after = |limit_ms| BTreeSet::from_iter((waiting_ms >= limit_ms).then_some(node(2)));
            for probed in probations.round(state, (&after(1_000), &after(TIMEOUT_MS)), now_ms).probes {
                probations.probed(probed, answers_probes);
            }
        }
        stalled_ms * 100 / length_ms
    }

    #[test]
    fn follower_that_stays_slow_stops_writes_for_less_than_5_percent_of_the_time() {
        assert!(stalled_percent(&cluster(2), false, 100_000) < 5, "it fails its probes");
        assert!(stalled_percent(&cluster(2), true, 600_000) < 5, "it is quick only in its probes");
        assert!(stalled_percent(&cluster(1), false, 600_000) < 5, "nobody can probe it");
    }

    #[test]
    fn follower_returns_after_its_pause_and_three_proofs_or_with_a_new_incarnation() {
        let (mut state, mut probations) = (cluster(2), Probations::default());
        let (slow, none) = (BTreeSet::from([node(2)]), BTreeSet::new());
        assert_eq!(probations.round(&state, (&slow, &slow), 0).begun, [(node(2), RESUME_PAUSE_MS)]);
        for in_time in [false, true, true, false, true, true, true] {
            assert!(probations.keeps_out(node(2)));
            probations.probed(node(2), in_time);
            assert_eq!(probations.slow_nodes(&state).is_empty(), in_time);
            probations.round(&state, (&none, &none), RESUME_PAUSE_MS);
        }
        assert!(!probations.keeps_out(node(2)));

        assert_eq!(probations.round(&state, (&slow, &slow), 9_000).begun, [(node(2), 20_000)]);
        probations.probed(node(2), false);
        state.apply(&[Change::Register(Announcement { protocol: 2, ..announcement(2, 2) })]);
        assert!(probations.slow_nodes(&state).is_empty(), "the new process has failed no probe");
        probations.round(&state, (&none, &none), 9_500);
        assert!(!probations.keeps_out(node(2)));
    }
}
