//! Nodes have names, events say what an operator would say, and a healthy cluster logs no warning.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::short;
use caskade_tests::{Builder, Cluster, wait_for_log, with_prepared};
use redis::cmd;

const LIMIT: Duration = Duration::from_secs(300);
const SOON: Duration = Duration::from_secs(60);
/// Warnings with which the troubles of a slow or crowded machine begin.
const OF_THE_MACHINE: [&str; 20] = [
    "no coordinator is known",
    "its lease expired",
    "was declared down and returns",
    "now served by",
    "no lease",
    "in time",
    "too slowly",
    "did not answer",
    "has answered yet",
    "could not hand over",
    "could not declare",
    "could not register",
    "cannot publish",
    "at the stop",
    "did not stop cleanly",
    "does not know as a member",
    "log lines were dropped",
    "cluster time",
    "the disk of node",
    "open files",
];

/// Runs a test on a cluster of one node with this name.
fn with_founder(name: &str, test: impl AsyncFnOnce(&mut Cluster) -> Result<()>) {
    let prepare = |cluster: &mut Cluster| {
        cluster.node_mut(0)?.set_variable("CASKADE_NAME", Some(name));
        Ok(())
    };
    with_prepared(Builder::new(1), LIMIT, prepare, test);
}

async fn restart_as(cluster: &mut Cluster, index: usize, name: &str) -> Result<()> {
    cluster.node_mut(index)?.set_variable("CASKADE_NAME", Some(name));
    cluster.node_mut(index)?.restart().await?;
    cluster.wait_converged(SOON).await
}

async fn check_events_of_two_joins(cluster: &Cluster, ids: &[String]) -> Result<()> {
    cluster.wait_event(0, "copying is done (node elm joined)", SOON).await?;
    let events = cluster.node(0)?.client().await?.events().await?;
    let second = cluster.node(1)?.addr();
    for expected in [format!("node {second} joined: weight 100"), "node elm joined: clients at".to_owned()] {
        ensure!(events.iter().any(|event| event.message.starts_with(&expected)), "{expected}: {events:#?}");
    }
    ensure!(events.iter().any(|event| event.node == ids[2]), "events keep the id: {events:#?}");
    for event in &events {
        let is_detail =
            ["digest", "copies from", "left to make"].iter().any(|word| event.message.contains(word));
        ensure!(!is_detail && !ids.iter().any(|id| event.message.contains(short(id))), "{event:?}");
    }
    wait_for_log("node elm: all copies from", SOON, || cluster.nodes()[0].log()).await.map(drop)
}

#[test]
fn nodes_are_shown_and_addressed_by_their_names() {
    with_founder("oak", async |cluster| {
        cluster.add_node().await?;
        cluster.wait_converged(SOON).await?;
        cluster.add_node_with(&[("--name", "elm")]).await?;
        cluster.wait_converged(SOON).await?;
        let (ids, second) = (cluster.ids().await?, cluster.node(1)?.addr());
        check_events_of_two_joins(cluster, &ids).await?;
        let mut client = cluster.node(1)?.client().await?;
        let (rows, build) = (client.nodes().await?.nodes, client.status().await?.build);
        for (id, name) in ids.iter().zip(["oak", &second, "elm"]) {
            ensure!(cluster.name_of(id).await? == name, "{id} is not {name}");
            ensure!(
                rows.iter().any(|row| row.id == *id && row.name == name && row.build == build),
                "{rows:#?}"
            );
            let operation = client.preview(&["WEIGHT", name, "50"]).await?.operation;
            ensure!(operation.contains(id), "{name} is not {id}: {operation}");
        }

        // Two nodes of one name.
        restart_as(cluster, 1, "oak").await?;
        cluster.wait_event(0, &format!("changed its name from '{second}' to 'oak'"), SOON).await?;
        let mut client = cluster.node(2)?.client().await?;
        let refusal = client.ask::<String>(cmd("CASK.DRAIN").arg("oak")).await.err().context("drained")?;
        let twin = cluster.name_of(&ids[1]).await?;
        ensure!(
            twin == format!("oak@{}", short(&ids[1])) && refusal.to_string().contains(&twin),
            "{refusal}"
        );
        ensure!(client.preview(&["WEIGHT", &twin, "50"]).await?.operation.contains(&ids[1]));

        // The names outlast a restart, and so does that of a node that stays down.
        cluster.kill9_all()?;
        cluster.node_mut(1)?.set_variable("CASKADE_NAME", Some("ash"));
        cluster.node_mut(0)?.spawn()?;
        cluster.node_mut(1)?.restart().await?;
        cluster.node_mut(0)?.wait_ready().await?;
        cluster.wait_member_state(&ids[2], "down", SOON).await?;
        cluster.wait_event(0, "node elm was declared down", SOON).await?;
        let warnings = cluster.node(0)?.status().await?.warnings;
        ensure!(warnings.iter().any(|warning| warning.contains("elm")), "{warnings:#?}");
        Ok(())
    });
}

/// Checks the logs of processes that met no fault. A slow machine may cause warnings, and these further ones
/// of any sort; so the earliest warning decides.
fn check_quiet(logs: &[String]) -> Result<()> {
    let mut lines: Vec<&str> = logs.iter().flat_map(|log| log.lines()).collect();
    // A line begins with its time.
    lines.sort_unstable();
    for line in &lines {
        ensure!(!line.contains("a setting has changed") && !line.contains("it was admitted"), "{line}");
    }
    if let Some(first) = lines.iter().find(|line| line.contains(" WARN ") || line.contains(" ERROR ")) {
        ensure!(OF_THE_MACHINE.iter().any(|text| first.contains(text)), "{first}");
    }
    logs.iter().try_for_each(|log| check_planned_elections(log))
}

/// Checks that an election is no warning while the coordinator is drained, however slow the machine is.
fn check_planned_elections(log: &str) -> Result<()> {
    let subject = |line: &str, of: &str| Some(line.split_once(of)?.0.rsplit(' ').next()?.to_owned());
    let (mut coordinator, mut drained) = (None, None);
    for line in log.lines() {
        coordinator = subject(line, " is the coordinator").or(coordinator);
        drained = subject(line, " is drained").or(drained);
        drained = drained.filter(|_| !line.contains(" returned") && !line.contains(" restarted"));
        let is_planned = coordinator.is_some() && coordinator == drained;
        ensure!(!(is_planned && line.contains("no coordinator is known; an election")), "{line}\n{log}");
    }
    Ok(())
}

#[test]
fn start_join_and_rolling_restart_log_no_warning_but_a_kill_does() {
    with_founder("", async |cluster| {
        for index in 1..3 {
            let before = cluster.node(0)?.client().await?.status().await?.epoch;
            cluster.add_node().await?;
            cluster.wait_converged(SOON).await?;
            let events = cluster.node(index)?.client().await?.events().await?;
            ensure!(events.iter().all(|it| it.kind != "coordinator" || it.epoch > before), "{events:?}");
        }
        let (ids, mut logs) = (cluster.ids().await?, Vec::new());
        // The coordinator stops twice: without and with a drain.
        for drains in [false, true] {
            let first = cluster.wait_coordinator(SOON).await?;
            for index in [first, (first + 1) % 3] {
                if drains {
                    let mut client = cluster.node(index)?.client().await?;
                    // On a slow machine the answer may be late; the stop drains the node anyway.
                    drop(client.ask::<String>(cmd("CASK.DRAIN").arg(&ids[index])).await);
                }
                cluster.node_mut(index)?.stop().await?;
                logs.push(cluster.node(index)?.log());
                cluster.node_mut(index)?.restart().await?;
                cluster.wait_converged(SOON).await?;
            }
        }
        for node in cluster.nodes() {
            logs.push(node.complete_log().await?);
        }
        check_quiet(&logs)?;

        let victim = cluster.wait_coordinator(SOON).await?;
        let (name, witness) = (cluster.name_of(&ids[victim]).await?, (victim + 1) % 3);
        cluster.node_mut(victim)?.kill9()?;
        let warning = format!("WARN caskade_node::member::events: node {name} was declared down");
        wait_for_log(&warning, SOON, || cluster.nodes()[witness].log()).await.map(drop)
    });
}
