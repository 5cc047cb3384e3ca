//! `health` and `wait`: the condition of a cluster, for people and scripts.

use std::io::{self, Write as _};
use std::time::Duration;

use caskade_api::{Condition, Health, MemberStatus, NodeCondition, NodeRow, Nodes, Status};
use redis::cmd;
use serde_json::json;

use crate::args::{Awaited, WaitCommand};
use crate::client::{Addr, Client, ClientError};
use crate::exit::Exit;
use crate::output::{Output, count};
use crate::waiting::{self, Present};

/// Time limit of `wait` without `--timeout`.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Seconds after the start of a node in which a script may still be starting the next one.
const STARTING_S: u64 = 3;

/// Runs `caskctl health`.
pub(crate) async fn health(addr: &Addr, out: &mut Output) -> anyhow::Result<Exit> {
    let (health, answered) = match ask(addr).await {
        Ok((status, nodes)) => (Health::of(&status, &nodes), true),
        Err(error) if error.is_silence() => {
            (Health { condition: Condition::Unavailable, text: error.to_string() }, false)
        }
        Err(error) => return Err(error.into()),
    };
    match out.json {
        true => out.line(&serde_json::to_string(&health)?)?,
        false => out.report(&format!("{}: {}", health.condition.word(), health.text))?,
    }
    out.flush()?;
    Ok(match health.condition {
        _ if !answered => Exit::NoAnswer,
        Condition::Whole | Condition::Moving => Exit::Done,
        Condition::Starting | Condition::Degraded => Exit::No,
        Condition::Unavailable => Exit::Unavailable,
    })
}

/// Returns the cluster and its nodes as the node at `addr` sees them.
pub(crate) async fn ask(addr: &Addr) -> Result<(Status, Nodes), ClientError> {
    let mut client = Client::connect(addr).await?;
    let status = client.question(&cmd("CASK.STATUS")).await?;
    let nodes = client.question(&cmd("CASK.NODES")).await?;
    Ok((client.read(&status)?, client.read(&nodes)?))
}

/// Runs `caskctl wait`. Prints each new condition until the awaited one holds. With a time limit of the user
/// it also waits for what only an operator can do, such as the start of further nodes.
pub(crate) async fn wait(
    addr: &Addr,
    command: &WaitCommand,
    limit: Option<Duration>,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let show = |Present { holds, text, .. }: &Present| {
        out.either(text, &json!({ "holds": holds, "text": text }))?;
        out.flush()
    };
    let mut is_patient = limit.is_some();
    let ask = async || {
        let present = present(addr, command).await?;
        // An operator who pauses the awaited work is there to resume it.
        is_patient |= present.left > 0 && !present.is_stuck;
        Ok(Present { is_stuck: present.is_stuck && !is_patient, ..present })
    };
    let last = waiting::until(Some(limit.unwrap_or(WAIT_MAX)), ask, show).await?;
    if last.is_stuck {
        let _ = writeln!(io::stderr(), "caskctl: this does not change by itself; --timeout waits regardless");
    }
    Ok(Exit::yes(last.holds))
}

/// Waits until no plan is running, also through a pause; shows the progress on standard error.
pub(crate) async fn wait_for_plan(addr: &Addr) -> anyhow::Result<()> {
    let ask = async || Ok(Present { is_stuck: false, ..present(addr, &WaitCommand::Plan).await? });
    waiting::with_progress(ask).await
}

async fn present(addr: &Addr, command: &WaitCommand) -> Result<Present, ClientError> {
    let (status, nodes) = ask(addr).await?;
    Ok(judge(command, &status, &nodes))
}

/// Returns whether the awaited condition holds, and the present one as a sentence.
fn judge(command: &WaitCommand, status: &Status, nodes: &Nodes) -> Present {
    match command {
        WaitCommand::Healthy => healthy(status, nodes),
        WaitCommand::Plan => plan_ended(status),
        WaitCommand::Node { node, state } => node_in_state(node, *state, status, nodes),
    }
}

const RESUME: &str = "the plan is paused: continue it with `caskctl plan resume`";
const REGAIN_MAJORITY: &str = "start the voters that are down, and check the network between the nodes; if a \
                               majority is lost for good, see docs/loss-of-majority.md";
const FREE_SPACE: &str = "delete keys, enlarge the file system, or add a node";

fn healthy(status: &Status, nodes: &Nodes) -> Present {
    let health = Health::of(status, nodes);
    let left = u64::from(status.partitions_under_replicated + status.partitions_moving);
    let text = format!("{}: {}", health.condition.word(), health.text);
    let present = Present { holds: health.condition == Condition::Whole, text, left, is_stuck: false };
    let (remedy, is_stuck) = match remedy_for_too_few_nodes(status) {
        _ if present.holds => return present,
        // A restart of all nodes passes through this condition.
        _ if status.lacks_lease() => (REGAIN_MAJORITY.to_owned(), false),
        _ if nodes.nodes.iter().any(lacks_space) => (FREE_SPACE.to_owned(), true),
        Some(remedy) => (remedy, nodes.nodes.iter().all(|row| row.state != "joining" && !is_starting(row))),
        None if left > 0 && status.plan.as_ref().is_some_and(|plan| plan.paused) => (RESUME.to_owned(), true),
        None => return present,
    };
    Present { text: format!("{}; {remedy}", present.text), is_stuck, ..present }
}

fn lacks_space(row: &NodeRow) -> bool {
    row.state == "up" && ["minimum", "full"].contains(&row.disk_state.as_str())
}

fn is_starting(row: &NodeRow) -> bool {
    row.state == "up" && row.uptime_s < STARTING_S
}

/// Returns the remedy if fewer members take data than each key should have copies.
fn remedy_for_too_few_nodes(status: &Status) -> Option<String> {
    let takes_data = |member: &&MemberStatus| member.weight > 0 && !member.waiting;
    let nodes = status.members.iter().filter(takes_data).count();
    if nodes == 0 || nodes >= usize::from(status.replication_factor) {
        return None;
    }
    if status.members.iter().any(|member| member.waiting) {
        return Some("give the new nodes their data with `caskctl plan rebalance --commit`".to_owned());
    }
    Some(format!(
        "start another node with --bootstrap and a peer address of this one, or accept that with `caskctl \
         plan replicas {nodes} --commit`"
    ))
}

fn plan_ended(status: &Status) -> Present {
    match &status.plan {
        Some(plan) => {
            let (made, total) = (u64::from(plan.copies_made), u64::from(plan.copies_total));
            let text = format!("plan {} has made {} of {} copies", plan.id, count(made), count(total));
            let text = if plan.paused { format!("{text}; {RESUME}") } else { text };
            Present { holds: false, text, left: total.saturating_sub(made), is_stuck: plan.paused }
        }
        None if status.partitions_moving > 0 => {
            let left = u64::from(status.partitions_moving);
            let text = format!("no plan is running, but {} partitions are on the move", count(left));
            Present { text, left, ..Present::default() }
        }
        None => Present { holds: true, text: "no plan is running".to_owned(), ..Present::default() },
    }
}

fn node_in_state(node: &str, awaited: Awaited, status: &Status, nodes: &Nodes) -> Present {
    let (holds, text) = match status.member_named(node) {
        Ok(Some(member)) => {
            let age_ms = nodes.nodes.iter().find(|row| row.id == member.id).and_then(|row| row.report_age_ms);
            let state = match NodeCondition::of_member(member, age_ms, status) {
                silent @ NodeCondition::Silent => silent.word(),
                _ => member.state.as_str(),
            };
            (state == awaited.word(), format!("node {node} is {state}"))
        }
        Ok(None) => (matches!(awaited, Awaited::Gone), format!("node {node} is not a member")),
        Err(text) => return Present { text, is_stuck: true, ..Present::default() },
    };
    Present { holds, text, ..Present::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status() -> Status {
        let member = |id: &str, state: &str| MemberStatus {
            id: id.into(),
            state: state.into(),
            client_addr: format!("db-{}:7900", &id[4..]),
            ..Default::default()
        };
        Status {
            members: vec![member("12D3aaQ7vTnm", "up"), member("12D3bbQ7vTnm", "down")],
            ..Status::default()
        }
    }

    #[test]
    fn single_node_is_stuck_unless_it_has_just_started_or_another_one_joins() {
        let mut status = Status {
            cluster_id: "c0".into(),
            coordinator: Some("a".into()),
            replication_factor: 2,
            copies_now: 1,
            members: vec![MemberStatus { weight: 100, ..MemberStatus::default() }],
            ..Status::default()
        };
        let with = |status: &Status, rows: &[(&str, u64)]| {
            let row = |(state, uptime_s): &(&str, u64)| NodeRow {
                state: (*state).into(),
                uptime_s: *uptime_s,
                ..NodeRow::default()
            };
            healthy(status, &Nodes { now_ms: 0, nodes: rows.iter().map(row).collect() })
        };
        let alone = with(&status, &[("up", 60)]);
        assert!(alone.is_stuck && alone.text.contains("plan replicas 1"), "{alone:?}");
        assert!(!with(&status, &[("up", 1)]).is_stuck);
        assert!(!with(&status, &[("up", 60), ("joining", 60)]).is_stuck);
        status.members.push(MemberStatus { weight: 100, waiting: true, ..MemberStatus::default() });
        assert!(with(&status, &[("up", 60)]).text.contains("plan rebalance"));
    }

    #[test]
    fn full_disk_is_stuck_and_a_lost_majority_only_gets_its_remedy() {
        let row = NodeRow { state: "up".into(), disk_state: "minimum".into(), ..NodeRow::default() };
        let nodes = Nodes { now_ms: 0, nodes: vec![row] };
        let status = Status { cluster_id: "c0".into(), ..status() };
        let full = healthy(&status, &nodes);
        assert!(full.is_stuck && full.text.ends_with(FREE_SPACE), "{full:?}");
        let lost = healthy(&Status { state: "no-lease".into(), ..status }, &nodes);
        assert!(!lost.is_stuck && !lost.holds && lost.text.ends_with(REGAIN_MAJORITY), "{lost:?}");
    }

    #[test]
    fn paused_plan_is_stuck() {
        for paused in [false, true] {
            let plan = caskade_api::PlanStatus { paused, ..Default::default() };
            let status = Status { plan: Some(plan), partitions_moving: 1, ..Status::default() };
            for present in [plan_ended(&status), healthy(&status, &Nodes::default())] {
                assert_eq!((present.is_stuck, present.text.contains("plan resume")), (paused, paused));
            }
        }
    }

    #[test]
    fn waits_for_a_node_by_the_end_of_its_id_or_its_address() {
        let holds = |node: &str, state| {
            let command = WaitCommand::Node { node: node.to_owned(), state };
            judge(&command, &status(), &Nodes::default()).holds
        };
        assert!(holds("aaQ7vTnm", Awaited::Up) && !holds("aaQ7vTnm", Awaited::Down));
        assert!(holds("db-aaQ7vTnm:7900", Awaited::Up) && holds("db-aaQ7vTnm:7901", Awaited::Gone));
        assert!(holds("bbQ7vTnm", Awaited::Down) && !holds("Q7vTnm", Awaited::Up), "two ids end so");
        assert!(holds("other1", Awaited::Gone) && !holds("aaQ7vTnm", Awaited::Gone));
    }
}
