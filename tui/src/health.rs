//! Summarizes the state of the cluster in one sentence.

use caskade_api::Condition;
pub use caskade_client::ring::is_in_place;

use crate::model::Model;
use crate::theme::Level;
use crate::units;

/// State of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// Severity.
    pub level: Level,
    /// The state as a sentence without a full stop.
    pub text: String,
}

/// Returns the state of the cluster by the last answer. Reports only the worst problem, and its cause if
/// known.
pub fn health(model: &Model) -> Health {
    let (level, text) = match &model.snapshot {
        None if model.failures.is_empty() => (Level::Busy, "reading the state of the cluster ...".to_owned()),
        None => (Level::Bad, format!("no node answers: {}", failures(model))),
        Some(_) if !model.failures.is_empty() => {
            let age = units::seconds(model.now_ms.saturating_sub(model.answered_ms) / 1000);
            (Level::Bad, format!("no node answers, values are {age} old: {}", failures(model)))
        }
        Some(snapshot) => {
            let health = caskade_api::Health::of(&snapshot.status, &snapshot.nodes);
            (level(health.condition), health.text)
        }
    };
    Health { level, text }
}

fn level(condition: Condition) -> Level {
    match condition {
        Condition::Whole => Level::Good,
        Condition::Starting | Condition::Moving => Level::Busy,
        Condition::Degraded => Level::Warning,
        Condition::Unavailable => Level::Bad,
    }
}

fn failures(model: &Model) -> String {
    let each: Vec<String> =
        model.failures.iter().map(|failure| format!("{} ({})", failure.addr, failure.error)).collect();
    each.join(", ")
}

/// Returns the number of keys in the cluster, and whether it is an estimate.
///
/// Each node counts the keys of which it is the primary.
pub fn keys(model: &Model) -> Option<(u64, bool)> {
    let snapshot = model.snapshot.as_ref()?;
    let live = || snapshot.nodes.nodes.iter().filter(|row| row.state != "down" && model.has_figures(row));
    let keys = live().map(|row| row.keys).sum::<Option<u64>>()?;
    let counted: usize = live().map(|row| row.primaries as usize).sum();
    Some((keys, counted != model.ring.partitions.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Failure, Snapshot};
    use caskade_api::{MemberStatus, NodeRow, Nodes, Status};

    fn cluster(change: impl FnOnce(&mut Status)) -> Model {
        let mut status = Status {
            cluster_id: "c0".into(),
            coordinator: Some("a".into()),
            replication_factor: 2,
            copies_now: 2,
            ..Status::default()
        };
        change(&mut status);
        Model { snapshot: Some(Snapshot { status, ..Snapshot::default() }), ..Model::default() }
    }

    fn down(ids: &[&str]) -> Vec<MemberStatus> {
        ids.iter()
            .map(|id| MemberStatus { id: (*id).into(), state: "down".into(), ..MemberStatus::default() })
            .collect()
    }

    fn text_of(model: &Model) -> String {
        health(model).text
    }

    #[test]
    fn healthy_cluster_shows_the_number_of_copies() {
        let model = cluster(|_| {});
        assert_eq!(health(&model), Health { level: Level::Good, text: "2 copies of every key".into() });
    }

    #[test]
    fn worst_problem_is_shown_with_its_cause() {
        let model = cluster(|status| {
            status.members = down(&["12D3KooWaaaaaa"]);
            status.partitions_under_replicated = 37;
        });
        assert_eq!(text_of(&model), "37 partitions under-replicated: node aaaaaa is down");
        let model = cluster(|status| {
            status.members = down(&["x", "y"]);
            status.partitions_under_replicated = 37;
            status.partitions_unavailable = 1;
        });
        assert_eq!(text_of(&model), "1 partition unavailable, requests to them wait: nodes x and y are down");
    }

    #[test]
    fn disks_that_are_low_or_full_are_shown() {
        let with = |state: &str| {
            let mut model = cluster(|_| {});
            if let Some(snapshot) = &mut model.snapshot {
                let row = NodeRow {
                    id: "a".into(),
                    state: "up".into(),
                    disk_state: state.into(),
                    ..NodeRow::default()
                };
                snapshot.nodes = Nodes { nodes: vec![row], ..Nodes::default() };
            }
            health(&model)
        };
        assert_eq!(with("ok").level, Level::Good);
        assert_eq!(with("low").text, "2 copies of every key, but node a is low on disk space");
        let full = with("minimum");
        assert_eq!(
            full.text,
            "node a is at the minimum of free disk space: writes that add data are rejected"
        );
        assert_eq!((full.level, with("full")), (Level::Bad, full));
    }

    #[test]
    fn one_node_alone_is_a_warning() {
        let model = cluster(|status| status.copies_now = 1);
        assert_eq!(health(&model).level, Level::Warning);
        assert_eq!(text_of(&model), "only 1 copy of every key instead of 2: the cluster has too few nodes");
    }

    #[test]
    fn unreachable_cluster_shows_the_age_of_the_values() {
        let mut model = cluster(|_| {});
        model.now_ms = 12_000;
        model.failures = vec![Failure { addr: "127.0.0.1:1".into(), error: "connection refused".into() }];
        assert_eq!(text_of(&model), "no node answers, values are 12 s old: 127.0.0.1:1 (connection refused)");
    }

    #[test]
    fn node_whose_clock_is_wrong_is_named() {
        let mut model = cluster(|_| {});
        let row =
            |id: &str, offset_ms| NodeRow { id: id.into(), clock_offset_ms: offset_ms, ..NodeRow::default() };
        let mut with = |rows: Vec<NodeRow>| {
            if let Some(snapshot) = &mut model.snapshot {
                snapshot.nodes = Nodes { nodes: rows, ..Nodes::default() };
            }
            (health(&model).level, text_of(&model))
        };
        assert_eq!(with(vec![row("aaaaaa", Some(499)), row("bbbbbb", None)]).0, Level::Good);
        let (level, text) = with(vec![row("aaaaaa", Some(-3_000)), row("bbbbbb", Some(2))]);
        assert_eq!(
            (level, text.as_str()),
            (Level::Warning, "2 copies of every key, but the clock of node aaaaaa is 3 s slow")
        );
        let (_, text) = with(vec![row("aaaaaa", Some(-3_000)), row("bbbbbb", Some(900))]);
        assert_eq!(text, "2 copies of every key, but the clocks of 2 nodes are wrong");
    }

    #[test]
    fn keys_are_an_estimate_while_a_primary_does_not_report() {
        let mut model = cluster(|_| {});
        let row = NodeRow { keys: Some(300), primaries: 1, report_age_ms: Some(1), ..NodeRow::default() };
        model.snapshot.as_mut().unwrap().nodes.nodes = vec![row; 2];
        for (partitions, is_estimate) in [(2, false), (3, true)] {
            model.ring.partitions = vec![Default::default(); partitions];
            assert_eq!(keys(&model), Some((600, is_estimate)));
        }
    }

    #[test]
    fn pages_and_other_records_of_the_nodes_are_no_keys() {
        let mut model = cluster(|_| {});
        let row = NodeRow { records_live: 944, keys: Some(1), report_age_ms: Some(1), ..NodeRow::default() };
        model.snapshot.as_mut().unwrap().nodes.nodes = vec![row];
        assert_eq!(keys(&model), Some((1, false)));
    }
}
