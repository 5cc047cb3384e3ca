//! `upgrade check`: whether the nodes can be restarted one after the other now, and in which order.

use std::collections::BTreeMap;

use caskade_api::doctor::{Finding, Severity};
use caskade_api::sorting::IndexSort;
use caskade_api::{
    Condition, Health, MemberStatus, NodeRow, Nodes, PROTOCOL_MAX, PROTOCOL_MIN, RingView, Status,
};
use redis::cmd;
use serde_json::json;

use crate::client::{Addr, Client};
use crate::command::{doctor, health};
use crate::exit::Exit;
use crate::output::{Output, count, table};

/// Version of this program, which is that of the nodes after the upgrade.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs `caskctl upgrade check`.
pub(crate) async fn check(addr: &Addr, out: &mut Output) -> anyhow::Result<Exit> {
    let (status, nodes) = match health::ask(addr).await {
        Ok(answers) => answers,
        Err(error) if error.is_silence() => {
            out.either(&error.to_string(), &json!({ "ready": false, "error": error.to_string() }))?;
            return Ok(Exit::NoAnswer);
        }
        Err(error) => return Err(error.into()),
    };
    let mut client = Client::connect(addr).await?;
    let ring = client.question(&cmd("CASK.RING")).await?;
    let found = obstacles(&status, &nodes, &client.read(&ring)?);
    let order = order(&status, &nodes);
    if out.json {
        let order: Vec<_> = order
            .iter()
            .map(|row| json!({ "node": row.id, "client_addr": row.client_addr, "build": row.build }))
            .collect();
        let ready = found.is_empty();
        let (protocol, can_go_back) = (status.protocol, can_go_back(&status));
        let answer = json!({
            "ready": ready, "found": found, "version": VERSION, "order": order,
            "protocol": protocol, "can_go_back": can_go_back,
        });
        out.line(&answer.to_string())?;
    } else {
        out.report(&format!("{}\n\n{}", text(&found, &order).trim_end(), way_back(&status)))?;
    }
    out.flush()?;
    Ok(doctor::exit_of(&found))
}

fn text(found: &[Finding], order: &[&NodeRow]) -> String {
    let rows = order.iter().zip(1..).map(|(row, place): (_, u32)| {
        vec![place.to_string(), row.label().to_owned(), row.client_addr.clone(), row.build.clone()]
    });
    let order = table(&[">", "NODE", "CLIENTS", "BUILD"], rows);
    if found.is_empty() {
        return format!(
            "yes: restart one node after the other, in this order. After each, run `caskctl wait \
             healthy`\n\n{order}"
        );
    }
    format!("no: do not restart a node now\n{}", doctor::list(found).trim_end())
}

/// Returns whether the version in use is that of the last release, so that its nodes can join.
fn can_go_back(status: &Status) -> bool {
    (PROTOCOL_MIN..PROTOCOL_MAX).contains(&status.protocol)
}

/// Returns a sentence about the return to the release before.
fn way_back(status: &Status) -> String {
    let used = status.protocol;
    if used < PROTOCOL_MIN {
        return format!("there is no way back once version {VERSION} has started; make a backup first");
    }
    if !can_go_back(status) {
        return format!("the way back is closed: version {used} of the peer protocol is in use");
    }
    let holding = status.members.iter().filter(|member| member.protocol_max <= used);
    let holding: Vec<&str> = holding.map(MemberStatus::label).collect();
    if holding.is_empty() {
        return format!("the way back closes now: all nodes announce a version above {used}");
    }
    format!(
        "the way back is open, to the release before {VERSION} only: version {used} of the peer protocol is \
         in use while {} announce{} no higher one. To keep it open, start the new build with \
         --protocol-max {used}",
        holding.join(", "),
        if holding.len() == 1 { "s" } else { "" }
    )
}

/// Returns the reasons against a restart, the most urgent first.
fn obstacles(status: &Status, nodes: &Nodes, ring: &RingView) -> Vec<Finding> {
    let health = Health::of(status, nodes);
    let finding =
        |check, severity, cause, remedy: &str| Finding { check, severity, cause, remedy: remedy.to_owned() };
    let mut found = Vec::new();
    for (node, partitions) in last_copies(status, ring) {
        let cause = format!(
            "node {} has the only complete copy of {} partitions: nobody serves them while it restarts",
            status.name_of(&node),
            count(partitions)
        );
        let remedy = "wait until the others are complete (`caskctl wait healthy`); a cluster needs two nodes \
                      with data, and two copies (`caskctl plan replicas 2`)";
        found.push(finding("last-copy", Severity::Error, cause, remedy));
    }
    let is_up = |id: &&String| status.members.iter().any(|member| member.id == **id && member.state == "up");
    let (voters, voters_up) = (status.voters.len(), status.voters.iter().filter(is_up).count());
    // The only voter of a small cluster hands its vote over before it stops.
    if voters > 1 && voters_up <= voters / 2 + 1 {
        let cause = format!("{voters_up} of {voters} voters are up: without one more, no majority is left");
        found.push(finding("voters", Severity::Error, cause, "start the nodes that are down"));
    }
    if !(PROTOCOL_MIN..=PROTOCOL_MAX).contains(&status.protocol) {
        let cause = format!(
            "the nodes use version {} of the peer protocol; nodes of version {VERSION} know {PROTOCOL_MIN} \
             to {PROTOCOL_MAX}",
            status.protocol
        );
        found.push(finding(
            "protocol",
            Severity::Error,
            cause,
            "stop all nodes for this upgrade, or first upgrade to the release before",
        ));
    }
    match health.condition {
        Condition::Whole => {}
        Condition::Unavailable => {
            found.push(finding("health", Severity::Error, health.text, "run `caskctl doctor`"));
        }
        Condition::Moving => {
            found.push(finding("health", Severity::Warning, health.text, "run `caskctl wait plan`"));
        }
        Condition::Starting | Condition::Degraded => {
            found.push(finding("health", Severity::Warning, health.text, "run `caskctl doctor`"));
        }
    }
    found.index_sort_by_key(|finding| finding.severity);
    found
}

/// Returns the nodes that have the only complete copy of partitions, with the number of these.
fn last_copies(status: &Status, ring: &RingView) -> BTreeMap<String, u64> {
    let up = |share: &usize| {
        let id = &ring.shares.get(*share)?.id;
        status.members.iter().any(|member| member.id == *id && member.state == "up").then(|| id.clone())
    };
    let mut last = BTreeMap::new();
    for partition in &ring.partitions {
        let in_sync = partition.replicas.iter().filter(|(_, role)| role == "in-sync");
        let mut complete = in_sync.filter_map(|(share, _)| up(share));
        if let (Some(node), None) = (complete.next(), complete.next()) {
            *last.entry(node).or_default() += 1;
        }
    }
    last
}

/// Returns the nodes to restart: those whose version is not that of this program. If all have that version,
/// returns all of them. The coordinator is the last one, so that its duties move once.
fn order<'a>(status: &Status, nodes: &'a Nodes) -> Vec<&'a NodeRow> {
    let up = || nodes.nodes.iter().filter(|row| row.state == "up");
    // An older node shows the name of a newer one as metadata of its version: `0.1.0+name.oak`.
    let is_other = |row: &&NodeRow| row.build.split('+').next() != Some(VERSION);
    let mut order: Vec<&NodeRow> = up().filter(is_other).collect();
    if order.is_empty() {
        order = up().collect();
    }
    order.index_sort_by_key(|row| (row.coordinator, status.voters.contains(&row.id), &row.zone, &row.id));
    order
}

#[cfg(test)]
mod tests {
    use caskade_api::{PartitionView, RingShare};

    use super::*;

    /// Returns the answers of a healthy cluster of three voters; `a` is the coordinator.
    fn cluster() -> (Status, Nodes, RingView) {
        let ids = ["a", "b", "c"].map(str::to_owned);
        let member =
            |id: &String| MemberStatus { id: id.clone(), state: "up".into(), ..MemberStatus::default() };
        let row = |id: &String| NodeRow {
            id: id.clone(),
            state: "up".into(),
            build: VERSION.into(),
            coordinator: id == "a",
            ..NodeRow::default()
        };
        let share = |id: &String| RingShare { id: id.clone(), ..RingShare::default() };
        let replicas = vec![(0, "in-sync".to_owned()), (1, "in-sync".to_owned())];
        let status = Status {
            cluster_id: "1".into(),
            coordinator: Some("a".into()),
            replication_factor: 2,
            copies_now: 2,
            members: ids.iter().map(member).collect(),
            voters: ids.to_vec(),
            protocol: PROTOCOL_MAX,
            ..Status::default()
        };
        let ring = RingView {
            shares: ids.iter().map(share).collect(),
            partitions: vec![PartitionView { replicas, ..PartitionView::default() }],
            ..RingView::default()
        };
        (status, Nodes { now_ms: 0, nodes: ids.iter().map(row).collect() }, ring)
    }

    fn found(status: &Status, nodes: &Nodes, ring: &RingView) -> Vec<&'static str> {
        obstacles(status, nodes, ring).iter().map(|finding| finding.check).collect()
    }

    #[test]
    fn a_healthy_cluster_is_restarted_with_the_coordinator_last() {
        let (status, mut nodes, ring) = cluster();
        assert!(found(&status, &nodes, &ring).is_empty());
        let ids = |nodes: &Nodes| order(&status, nodes).iter().map(|row| row.id.clone()).collect::<String>();
        assert_eq!(ids(&nodes), "bca");
        nodes.nodes[1].build = format!("{VERSION}+name.oak");
        nodes.nodes[2].build = "0.0.1".into();
        assert_eq!(ids(&nodes), "c", "the others have the new version already");
    }

    #[test]
    fn a_last_copy_a_missing_voter_and_an_unknown_protocol_forbid_a_restart() {
        let (status, nodes, mut ring) = cluster();
        ring.partitions[0].replicas[1].1 = "syncing".into();
        assert_eq!(found(&status, &nodes, &ring), ["last-copy"]);
        let (mut status, nodes, ring) = cluster();
        status.members[2].state = "down".into();
        assert_eq!(found(&status, &nodes, &ring), ["voters", "health"]);
        let (mut status, nodes, ring) = cluster();
        status.protocol = PROTOCOL_MAX + 1;
        assert_eq!(found(&status, &nodes, &ring), ["protocol"]);
        status.protocol = PROTOCOL_MAX;
        status.partitions_moving = 7;
        assert_eq!(found(&status, &nodes, &ring), ["health"]);
    }

    #[test]
    fn way_back_is_offered_only_with_a_setting_that_a_node_accepts() {
        let (mut status, ..) = cluster();
        for protocol in 1..=PROTOCOL_MAX {
            status.protocol = protocol;
            let is_open = (PROTOCOL_MIN..PROTOCOL_MAX).contains(&protocol);
            assert_eq!(way_back(&status).contains("--protocol-max"), is_open, "{protocol}");
        }
    }
}
