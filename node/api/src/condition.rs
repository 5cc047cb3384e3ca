//! The condition of a node in one word: the same for the node's answers, `caskctl` and the dashboard.
//!
//! The committed state alone can mislead: without a majority of the voters nobody declares a dead node down.
//! So the age of a node's last report counts too. Uses only fields that every release answers.

use crate::{MemberStatus, NodeRow, Nodes, Status};

/// Age in milliseconds above which a report is old. Its node is then `silent`.
const REPORT_AGE_MS_MAX: u64 = 10_000;
/// The same on a node without a lease, which has no other sign of life of its peers: three reports.
const UNLEASED_REPORT_AGE_MS_MAX: u64 = 3000;
/// Milliseconds that each member of a large cluster adds to three pauses between the reports of a node.
const REPORT_AGE_PER_MEMBER_MS: u64 = 60;

/// Condition of one node, as the asked node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeCondition {
    /// It serves its share.
    Up,
    /// It is not a member yet.
    Joining,
    /// It has no data until an operator rebalances.
    Waiting,
    /// It keeps its copies, and hands its partitions to other primaries.
    Drained,
    /// It moves its copies away, and is removed afterwards.
    Leaving,
    /// It is the asked node, and serves no partition because it does not reach the coordinator.
    NoLease,
    /// It is not declared down, but its reports have ended.
    Silent,
    /// It is declared down.
    Down,
}

impl NodeCondition {
    /// Returns the condition of a node by its row and the status, both from the same asked node.
    pub fn of(row: &NodeRow, status: &Status) -> Self {
        // The flags first: they are rare, and cheaper to compare than ids.
        let mut marked = status.members.iter().filter(|one| one.leaving || one.draining || one.waiting);
        Self::judge(&row.id, &row.state, row.report_age_ms, status, marked.find(|one| one.id == row.id))
    }

    /// Returns the condition of a member by the age of its last report; `None`: there was no report.
    pub fn of_member(member: &MemberStatus, report_age_ms: Option<u64>, status: &Status) -> Self {
        Self::judge(&member.id, &member.state, report_age_ms, status, Some(member))
    }

    fn judge(id: &str, state: &str, age_ms: Option<u64>, status: &Status, of: Option<&MemberStatus>) -> Self {
        let (is_asked, lacks_lease) = (id == status.node_id, status.lacks_lease());
        // While leases are granted, a member that is up renews its own, also before its first report.
        let is_silent = !is_asked && age_ms.map_or(lacks_lease, |age_ms| status.is_old(age_ms));
        match (state, of) {
            ("down", _) => Self::Down,
            ("joining", _) => Self::Joining,
            _ if is_silent => Self::Silent,
            _ if is_asked && lacks_lease => Self::NoLease,
            (_, Some(member)) if member.leaving => Self::Leaving,
            (_, Some(member)) if member.draining => Self::Drained,
            (_, Some(member)) if member.waiting => Self::Waiting,
            _ => Self::Up,
        }
    }

    /// Returns its name in answers and tables.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Joining => "joining",
            Self::Waiting => "waiting",
            Self::Drained => "drained",
            Self::Leaving => "leaving",
            Self::NoLease => "no-lease",
            Self::Silent => "silent",
            Self::Down => "down",
        }
    }

    /// Returns whether the node is known to run, so that the load in its last report is the present one.
    pub const fn runs(self) -> bool {
        !matches!(self, Self::Silent | Self::Down)
    }
}

impl Status {
    /// Returns whether the asked node has no lease. Its committed state may be old then.
    pub fn lacks_lease(&self) -> bool {
        self.state == "no-lease"
    }

    /// Returns the number of followers that a value of `min_replicas_to_write` demands.
    pub fn followers_min(&self, value: &str) -> usize {
        value.parse().unwrap_or(self.min_replicas_auto)
    }

    /// Returns the number of followers that a write can have on these members.
    pub fn followers_among<'a>(&self, members: impl Iterator<Item = &'a MemberStatus>) -> usize {
        let (with_data, witnesses): (Vec<&MemberStatus>, Vec<&MemberStatus>) =
            members.partition(|it| it.weight > 0);
        // A witness only gives a write the follower that it needs by default.
        let on_witness: usize = witnesses.len().min(self.min_replicas_auto);
        with_data.len().min(self.replication_factor.into()).saturating_sub(1).max(on_witness)
    }

    /// Returns whether the default of `min_replicas_to_write` refuses writes because only these members run,
    /// and share one of the cluster's machines.
    pub fn lacks_second_machine<'a>(&self, mut members: impl Iterator<Item = &'a MemberStatus>) -> bool {
        let Some(first) = members.next().filter(|it| !it.machine.is_empty()) else { return false };
        self.min_replicas_auto > 0 && members.all(|it| it.machine == first.machine)
    }

    /// Returns whether a report of this age, in milliseconds, no longer describes its node.
    pub fn is_old(&self, report_age_ms: u64) -> bool {
        let least_ms = if self.lacks_lease() { UNLEASED_REPORT_AGE_MS_MAX } else { REPORT_AGE_MS_MAX };
        report_age_ms > least_ms.max(self.members.len() as u64 * REPORT_AGE_PER_MEMBER_MS)
    }
}

impl Nodes {
    /// Sets the condition of each row, and clears the load and the primaries that a node no longer has.
    pub fn judge(&mut self, status: &Status) {
        for row in &mut self.nodes {
            let condition = NodeCondition::of(row, status);
            condition.word().clone_into(&mut row.condition);
            if !condition.runs() || condition == NodeCondition::NoLease {
                row.primaries = 0;
            }
            if !condition.runs() {
                (row.ops_per_s, row.bytes_in_per_s, row.bytes_out_per_s) = (0.0, 0.0, 0.0);
                (row.connections, row.latency_p50_us, row.latency_p99_us) = (0, 0, 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the row of node `b` as node `a` answers it.
    fn judged(asked: &str, members: usize, state: &str, report_age_ms: Option<u64>) -> NodeRow {
        let members = vec![MemberStatus::default(); members];
        let status = Status { node_id: "a".into(), state: asked.into(), members, ..Status::default() };
        let row = NodeRow { id: "b".into(), state: state.into(), report_age_ms, ..NodeRow::default() };
        let mut nodes = Nodes { now_ms: 0, nodes: vec![NodeRow { primaries: 9, ops_per_s: 5.0, ..row }] };
        nodes.judge(&status);
        nodes.nodes.remove(0)
    }

    #[test]
    fn node_without_reports_is_silent_sooner_if_nobody_can_declare_it_down() {
        for (asked, members, age_ms, expected) in [
            ("serving", 3, Some(4000), "up"),
            ("serving", 3, None, "up"),
            ("serving", 3, Some(11_000), "silent"),
            ("serving", 1000, Some(25_000), "up"),
            ("no-lease", 3, Some(900), "up"),
            ("no-lease", 3, Some(4000), "silent"),
            ("no-lease", 3, None, "silent"),
        ] {
            assert_eq!(judged(asked, members, "up", age_ms).condition, expected, "{asked} {age_ms:?}");
        }
    }

    #[test]
    fn only_a_node_that_runs_has_load_and_primaries() {
        let figures = |row: NodeRow| (row.state, row.primaries, row.ops_per_s);
        assert_eq!(figures(judged("serving", 3, "up", Some(1))), ("up".into(), 9, 5.0));
        assert_eq!(figures(judged("serving", 3, "down", Some(1))), ("down".into(), 0, 0.0));
        assert_eq!(figures(judged("no-lease", 3, "up", Some(44_000))), ("up".into(), 0, 0.0));
    }

    #[test]
    fn drained_node_is_drained_until_it_is_down() {
        let member = MemberStatus { id: "b".into(), draining: true, ..MemberStatus::default() };
        let status = Status { members: vec![member], ..Status::default() };
        let of = |state: &str| {
            NodeCondition::of(&NodeRow { id: "b".into(), state: state.into(), ..NodeRow::default() }, &status)
        };
        assert_eq!((of("up"), of("down")), (NodeCondition::Drained, NodeCondition::Down));
    }
}
