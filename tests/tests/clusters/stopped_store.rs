//! `export --store` has what the clients of a stopped node would see, or does not exit with 0.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_engine::replicated::Store;
use caskade_engine::{Engine, Options};
use caskade_tests::{Builder, Client, Finished, Node, binary, eventually, run_for, with_cluster};
use redis::Cmd;
use serde_json::Value;
use tokio::task::JoinSet;

const LIMIT: Duration = Duration::from_secs(240);
const CLIENTS: usize = 40;

async fn caskctl(args: &[&str]) -> Result<Finished> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(args);
    run_for(command, LIMIT).await
}

async fn export(directory: &Path, flags: &[&str]) -> Result<Finished> {
    caskctl(&[&["export", "--store", directory.to_str().context("a path")?], flags].concat()).await
}

fn sorted(lines: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(lines.lines());
    lines.sort_unstable();
    lines
}

/// Writes a rising number into three keys at a time, until the node fails. Some shares are large enough for
/// a slot, and some have pages.
async fn transact(mut client: Client, id: usize, acknowledged: Arc<Vec<AtomicU64>>) {
    for number in 1_u64.. {
        let (mut transaction, width) = (redis::pipe(), if id.is_multiple_of(2) { 1 } else { 2000 });
        transaction.atomic().set(format!("a{id}"), number).set(format!("b{id}"), format!("{number:0width$}"));
        transaction.rpush(format!("list{id}"), format!("{number:0width$}"));
        if client.pipeline::<redis::Value>(&transaction).await.is_err() {
            return;
        }
        acknowledged[id].store(number, Ordering::SeqCst);
    }
}

/// Kills a node under transactions. Returns the last acknowledged number of each client.
async fn kill_under_load(node: &mut Node) -> Result<Vec<u64>> {
    let acknowledged = Arc::new(Vec::from_iter((0..CLIENTS).map(|_| AtomicU64::new(0))));
    let numbers = || Vec::from_iter(acknowledged.iter().map(|number| number.load(Ordering::SeqCst)));
    let mut clients = JoinSet::new();
    for id in 0..CLIENTS {
        clients.spawn(transact(node.client().await?, id, Arc::clone(&acknowledged)));
    }
    eventually("all clients write", LIMIT, async || {
        ensure!(numbers().iter().all(|number| *number >= 10));
        Ok(())
    })
    .await?;
    node.kill9()?;
    clients.join_all().await;
    Ok(numbers())
}

/// Checks that the lines of an export have each acknowledged transaction.
fn check_acknowledged(lines: &str, acknowledged: &[u64]) -> Result<()> {
    let mut numbers = BTreeMap::new();
    for line in lines.lines() {
        let line: Value = serde_json::from_str(line)?;
        let last = line["value"].as_array().and_then(|list| list.last()).unwrap_or(&line["value"]);
        let number: u64 = last.as_str().context("a text")?.parse()?;
        numbers.insert(line["key"].as_str().context("a key")?.to_owned(), number);
    }
    for (id, acknowledged) in acknowledged.iter().enumerate() {
        let [a, b, list] = ["a", "b", "list"].map(|name| numbers.get(&format!("{name}{id}")));
        ensure!(
            a >= Some(acknowledged) && a == b && a == list,
            "{id}: {a:?} {b:?} {list:?} of {acknowledged}"
        );
    }
    Ok(())
}

#[test]
fn export_of_a_killed_node_has_every_acknowledged_transaction_and_equals_its_next_start() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node_mut(0)?;
        let acknowledged = kill_under_load(node).await?;
        let rescued = export(&node.data_dir(), &[]).await?.success()?;
        check_acknowledged(&rescued, &acknowledged)?;
        node.restart().await?;
        let served = caskctl(&["--addr", &node.addr(), "export"]).await?.success()?;
        ensure!(sorted(&rescued) == sorted(&served), "the node has decided otherwise");
        Ok(())
    });
}

#[test]
fn export_exits_with_0_only_if_the_node_had_all_partitions() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        cluster.wait_converged(LIMIT).await?;
        let acknowledged = kill_under_load(cluster.node_mut(1)?).await?;
        check_acknowledged(&export(&cluster.node(1)?.data_dir(), &[]).await?.success()?, &acknowledged)?;
        cluster.node_mut(1)?.restart().await?;
        cluster.add_node().await?;
        cluster.wait_converged(LIMIT).await?;
        cluster.kill9_all()?;
        let part = export(&cluster.node(1)?.data_dir(), &[]).await?;
        ensure!(part.code == Some(1) && part.stderr.contains("of the 1024 partitions"), "{}", part.stderr);
        ensure!(!part.stdout.is_empty());
        Ok(())
    });
}

#[test]
fn export_has_the_functions_and_the_databases_after_a_swap_and_a_move() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node_mut(0)?;
        let (addr, mut client) = (node.addr(), node.client().await?);
        for line in ["SET was0 v", "SELECT 1", "SET was1 v", "SELECT 2", "SET was2 v", "SWAPDB 0 1"] {
            client.ask::<()>(Cmd::new().arg(Vec::from_iter(line.split(' ')))).await?;
        }
        let library = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)";
        client.ask::<()>(redis::cmd("FUNCTION").arg("LOAD").arg(library)).await?;
        caskctl(&["--addr", &addr, "database", "together", "2", "--move"]).await?.success()?;
        let served = caskctl(&["--addr", &addr, "export"]).await?.success()?;
        node.kill9()?;
        let (data, elsewhere) = (node.data_dir(), node.data_dir().join("elsewhere"));
        for directory in [&data, &data.join("store")] {
            let rescued = export(directory, &[]).await?.success()?;
            ensure!(sorted(&rescued) == sorted(&served) && served.lines().count() == 3, "{rescued}");
        }
        ensure!(export(&data, &["--db", "2"]).await?.success()?.contains("was2"));
        ensure!(export(&data, &["--format", "resp"]).await?.success()?.contains(library));
        std::fs::rename(data.join("topology"), elsewhere)?;
        let bare = export(&data, &[]).await?;
        ensure!(bare.code == Some(1) && bare.stderr.contains("before any SWAPDB"), "{bare:?}");
        ensure!(bare.stdout.lines().count() == 3, "{bare:?}");
        Ok(())
    });
}

#[test]
fn restored_snapshot_has_every_acknowledged_transaction_or_names_its_keys() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let acknowledged = kill_under_load(cluster.node_mut(0)?).await?;
        let data = cluster.node(0)?.data_dir();
        let [snapshot, restored] = ["snapshot", "restored"].map(|name| data.join(name).display().to_string());
        Store::open(Options::new(data.join("store")))?.0.snapshot(snapshot.as_ref())?;
        let done = caskctl(&["store", "restore", &snapshot, &restored]).await?;
        let (engine, _) = Engine::open(Options::new(&restored))?;
        for (id, acknowledged) in acknowledged.into_iter().enumerate() {
            let value = engine.get(format!("a{id}").as_bytes())?.context("a key is missing")?;
            let is_applied = std::str::from_utf8(&value)?.parse::<u64>()? >= acknowledged;
            ensure!(is_applied || done.code == Some(1) && done.stderr.contains("only as votes"), "{done:?}");
        }
        Ok(())
    });
}
