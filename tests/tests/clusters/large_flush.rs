//! Flushes of so many keys that whole partitions are dropped (R22).

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_engine::slots::partition_of;
use caskade_tests::{Builder, Client, binary, eventually, run_for, with_cluster};
use redis::{Value, cmd};

const LIMIT: Duration = Duration::from_secs(240);
const KEYS: usize = 50_000;
const TAGS: usize = 50;

async fn fill(client: &mut Client) -> Result<()> {
    for tag in 0..TAGS {
        let pairs: Vec<_> = (0..KEYS / TAGS).map(|number| (format!("{{{tag}}}{number}"), "old")).collect();
        client.ask::<()>(cmd("MSET").arg(&pairs)).await?;
    }
    Ok(())
}

async fn keys(client: &mut Client) -> Result<Vec<String>> {
    Ok(client.ask(cmd("KEYS").arg("*")).await?)
}

/// Returns whether the feed of this tag's partition has tombstones, which a dropped partition lacks.
async fn has_tombstones(client: &mut Client, tag: &str) -> Result<bool> {
    let changes =
        cmd("CASK.CHANGES").arg(partition_of(tag.as_bytes())).arg("FROM").arg(0).arg("TYPES").clone();
    let page: Vec<Value> = client.ask(&changes).await?;
    let changes = page[3].as_sequence().context("changes")?;
    Ok(changes.iter().filter_map(Value::as_sequence).any(|change| change[1] == Value::Nil))
}

async fn caskctl(addr: &str, args: &[&str]) -> Result<String> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr]).args(args);
    run_for(command, LIMIT).await?.success()
}

#[test]
fn no_key_returns_with_a_node_that_was_down_after_a_crash_or_from_the_next_backup() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let (mut client, addr) = (cluster.node(0)?.client().await?, cluster.node(0)?.addr());
        let folder = tempfile::tempdir()?;
        let backup = folder.path().to_str().context("a path")?;
        fill(&mut client).await?;
        client.ask::<()>(cmd("RPUSH").arg("list").arg(vec!["element"; 5000])).await?;
        caskctl(&addr, &["backup", "create", backup]).await?;
        cluster.node_mut(2)?.stop().await?;
        eventually("a flush", LIMIT, async || Ok(client.ask::<()>(&cmd("FLUSHALL")).await?)).await?;
        client.set("{1}1", "new").await?;

        (0..2).try_for_each(|node| cluster.node_mut(node)?.kill9())?;
        cluster.restart_all().await?;
        cluster.wait_converged(LIMIT).await?;
        cluster.assert_copies_equal(2).await?;
        let mut client = cluster.node(2)?.client().await?;
        ensure!(keys(&mut client).await? == ["{1}1"] && client.get("{1}1").await?.as_deref() == Some("new"));
        caskctl(&addr, &["backup", "create", backup]).await?;
        client.ask::<()>(&cmd("FLUSHALL")).await?;
        caskctl(&addr, &["backup", "restore", backup]).await?;
        ensure!(keys(&mut client).await? == ["{1}1"]);
        Ok(())
    });
}

#[test]
fn flushdb_drops_only_partitions_without_keys_of_other_databases_and_ends_a_watch() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (mut client, mut other) = (cluster.node(0)?.client().await?, cluster.node(0)?.client().await?);
        fill(&mut client).await?;
        other.ask::<()>(cmd("WATCH").arg("{2}2")).await?;
        other.ask::<()>(cmd("SELECT").arg(1)).await?;
        other.set("{1}kept", "v").await?;
        client.ask::<()>(&cmd("FLUSHDB")).await?;
        ensure!(other.pipeline::<Value>(redis::pipe().atomic().set("late", "v")).await? == Value::Nil);
        ensure!(keys(&mut client).await?.is_empty() && keys(&mut other).await? == ["{1}kept"]);
        ensure!(has_tombstones(&mut client, "1").await? && !has_tombstones(&mut client, "2").await?);
        Ok(())
    });
}

#[test]
fn with_a_history_a_large_flush_records_each_deletion() {
    with_cluster(Builder::new(1).arg("--history-keep-s", "3600"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        fill(&mut client).await?;
        client.ask::<()>(&cmd("FLUSHALL")).await?;
        ensure!(keys(&mut client).await?.is_empty() && has_tombstones(&mut client, "2").await?);
        Ok(())
    });
}

#[test]
fn flush_waits_for_a_failover() {
    with_cluster(Builder::new(3).arg("--request-timeout-ms", "60000"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        client.set("key", "old").await?;
        cluster.node_mut(2)?.kill9()?;
        client.ask::<()>(&cmd("FLUSHDB")).await?;
        ensure!(client.get("key").await?.is_none());
        Ok(())
    });
}
