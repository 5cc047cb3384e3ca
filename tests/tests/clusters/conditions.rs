//! `caskctl` and `casktop` show the true conditions of real nodes, by their names, and give remedies that
//! work.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_api::{Nodes, Status};
use caskade_tests::{
    Builder, Cluster, Finished, Program, binary, eventually, run, wait_for_log, with_cluster,
};
use serde_json::Value;

use super::doctor::start_foreigner;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);
const NAMES: [&str; 3] = ["oak", "elm", "ash.shop.example"];

/// Returns a command of a program that asks the first node.
fn command(program: &str, cluster: &Cluster, args: &[&str]) -> Result<Command> {
    let mut command = Command::new(binary(program)?);
    command.args(["--addr", &cluster.node(0)?.addr()]).args(args);
    Ok(command)
}

async fn ctl(cluster: &Cluster, args: &[&str]) -> Result<Finished> {
    run(command("caskctl", cluster, args)?).await
}

async fn overview(cluster: &Cluster) -> Result<String> {
    run(command("casktop", cluster, &["--once", "--size", "80x24"])?).await?.success()
}

/// Returns the cells of a node's row in a table of `caskctl`, after its name.
async fn row(cluster: &Cluster, table: &str, name: &str) -> Result<Vec<String>> {
    let text = ctl(cluster, &[table]).await?.success()?;
    let row =
        text.lines().find(|line| line.starts_with(name)).with_context(|| format!("no {name}:\n{text}"))?;
    Ok(row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).skip(1).map(str::to_owned).collect())
}

/// Waits until all tables and the dashboard show a node in a condition, and JSON has it beside the state.
async fn wait_shown(cluster: &Cluster, node: usize, state: &str, condition: &str) -> Result<()> {
    let (name, addr) = (NAMES[node], cluster.node(node)?.addr());
    eventually("the tools show the condition", SOON, async || {
        for table in ["status", "nodes", "ring"] {
            let row = row(cluster, table, name).await?;
            ensure!(row[0] == condition, "{table}: {row:?}");
        }
        // Only a wide screen has room for the address.
        for (size, parts) in [("80x24", &[name, condition][..]), ("200x24", &[name, condition, &addr])] {
            let screen = run(command("casktop", cluster, &["--once", "--size", size])?).await?.success()?;
            let is_it = |line: &str| parts.iter().all(|part| line.contains(part));
            ensure!(screen.lines().any(is_it), "{screen}");
        }
        let status: Status = serde_json::from_str(&ctl(cluster, &["--json", "status"]).await?.success()?)?;
        let member = status.members.iter().find(|member| member.name == name).context("no such member")?;
        ensure!(member.state == state && member.condition == condition, "{member:?}");
        Ok(())
    })
    .await
}

/// Checks that neither JSON nor the table has a load or primaries for a dead node.
async fn ensure_idle(cluster: &Cluster, name: &str) -> Result<()> {
    let nodes: Nodes = serde_json::from_str(&ctl(cluster, &["--json", "nodes"]).await?.success()?)?;
    let dead = nodes.nodes.iter().find(|row| row.name == name).context("no such row")?;
    ensure!(dead.primaries == 0 && dead.ops_per_s == 0.0 && dead.connections == 0, "{dead:?}");
    let cells = row(cluster, "nodes", name).await?;
    let (primaries, operations) = (cells[3].as_str(), cells[8].as_str());
    ensure!(["0", "-"].contains(&primaries) && operations == "-", "{cells:?}");
    Ok(())
}

#[test]
fn node_is_shown_as_drained_as_down_and_without_a_majority_as_silent() {
    let named = |builder: Builder, (at, name)| builder.node_variable(at, "CASKADE_NAME", name);
    with_cluster(NAMES.into_iter().enumerate().fold(Builder::new(3), named), LIMIT, async |cluster| {
        ctl(cluster, &["node", "drain", "elm", "--wait"]).await?.success()?;
        wait_shown(cluster, 1, "up", "drained").await?;
        ctl(cluster, &["node", "undrain", "elm"]).await?.success()?;
        ctl(cluster, &["wait", "healthy"]).await?.success()?;
        ctl(cluster, &["logs", "elm"]).await?.success()?;

        let folder = tempfile::tempdir()?;
        let file = folder.path().join("facts.json");
        ctl(cluster, &["debug", "collect", file.to_str().context("a path")?, "--redact"]).await?.success()?;
        ensure!(!std::fs::read_to_string(&file)?.contains("shop.example"), "a name is in the redacted file");

        cluster.node_mut(2)?.kill9()?;
        ctl(cluster, &["wait", "node", NAMES[2], "down"]).await?.success()?;
        wait_shown(cluster, 2, "down", "down").await?;
        ensure_idle(cluster, NAMES[2]).await?;
        eventually("the doctor names the command that makes the copies", SOON, async || {
            let found = ctl(cluster, &["doctor", "--all-remedies"]).await?.stdout;
            let command =
                format!("`caskctl --addr {} node rebuild ash.shop.example`", cluster.node(0)?.addr());
            ensure!(found.contains(&command), "{found}");
            ensure!(!found.contains("wait for the copies"), "{found}");
            Ok(())
        })
        .await?;

        cluster.node_mut(1)?.kill9()?;
        wait_shown(cluster, 1, "up", "silent").await?;
        ensure_idle(cluster, "elm").await?;
        eventually("the dashboard shows the lost majority", SOON, async || {
            let screen = overview(cluster).await?;
            ensure!(screen.contains("nodes 1/3 up") && screen.contains("no majority"), "{screen}");
            Ok(())
        })
        .await
    });
}

#[test]
fn single_node_ends_hopeless_waits_and_forgets_what_is_over() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let folder = tempfile::tempdir()?;
        let log = folder.path().join("wait");
        let mut patient =
            Program::start(command("caskctl", cluster, &["wait", "healthy", "--timeout", "4m"])?, &log)?;

        let backup = folder.path().join("backup");
        let backup = backup.to_str().context("a path")?;
        // The last report may be lost under load: one backup of several must leave no task behind.
        eventually("a finished backup is no task", SOON, async || {
            ctl(cluster, &["backup", "create", backup]).await?.success()?;
            let tasks = ctl(cluster, &["tasks"]).await?.success()?;
            ensure!(!tasks.contains("backup"), "{tasks}");
            Ok(())
        })
        .await?;
        wrong_secret_is_forgotten(cluster, folder.path()).await?;

        let alone = ctl(cluster, &["wait", "healthy"]).await?;
        ensure!(alone.code == Some(1) && alone.stdout.contains("only 1 copy of every key"), "{alone:?}");
        ensure!(
            alone.stdout.contains("--bootstrap") && alone.stdout.contains("plan replicas 1"),
            "{alone:?}"
        );

        // With a time limit, a script that is still starting its nodes keeps waiting.
        wait_for_log("too few nodes", SOON, || patient.output()).await?;
        cluster.add_node().await?;
        ensure!(patient.wait(LIMIT).await?.success(), "{}", patient.output());
        ensure!(patient.output().contains("healthy: 2 copies of every key"), "{}", patient.output());
        Ok(())
    });
}

/// Checks that the doctor finds a peer with a wrong secret, and no longer does when a minute has passed.
async fn wrong_secret_is_forgotten(cluster: &Cluster, folder: &std::path::Path) -> Result<()> {
    const COUNTER: &str = "caskade_peer_refused_secret";
    let foreigner = start_foreigner(cluster, folder)?;
    eventually("the doctor finds the peer", SOON, async || {
        let found = ctl(cluster, &["doctor"]).await?.stdout;
        ensure!(
            found.lines().any(|line| line.contains("foreign-peers") && line.contains("s ago")),
            "{found}"
        );
        Ok(())
    })
    .await?;
    drop(foreigner);
    eventually("the age of the last attempt grows", SOON, async || {
        let ages_s = cluster.node(0)?.status().await?.counter_ages_s;
        ensure!(ages_s.get(COUNTER).is_some_and(|age_s| *age_s >= 2), "{ages_s:?}");
        Ok(())
    })
    .await?;

    // The rest of the minute passes in the collected answers.
    let file = folder.join("facts.json");
    let path = file.to_str().context("a path")?;
    ctl(cluster, &["debug", "collect", path]).await?.success()?;
    let mut facts: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    facts["nodes"][0]["answers"]["CASK.STATUS"]["counter_ages_s"][COUNTER] = 61.into();
    std::fs::write(&file, facts.to_string())?;
    let mut doctor = Command::new(binary("caskctl")?);
    doctor.args(["--from", path, "doctor"]);
    let found = run(doctor).await?.stdout;
    ensure!(found.contains("too-few-nodes") && !found.contains("foreign-peers"), "{found}");
    Ok(())
}
