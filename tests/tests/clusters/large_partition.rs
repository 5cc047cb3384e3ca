//! A partition with very many keys under one hash tag heals, is copied, backed up, restored and flushed.
//!
//! The usual number of keys takes several steps of every listing. `CASKADE_LARGE_KEYS=5000000` makes the
//! list of the records exceed a frame.

use std::ops::Range;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, Cluster, binary, eventually, run_for, with_cluster};
use redis::cmd;
use serde_json::Value;

static KEYS: LazyLock<usize> = LazyLock::new(|| caskade_tests::size("CASKADE_LARGE_KEYS", 50_000));
/// Keys of one command.
const BATCH: usize = 500;

/// Returns the time limit of one stage of a test.
fn stage_max() -> Duration {
    Duration::from_secs(120 + *KEYS as u64 / 10_000)
}

fn builder(nodes: usize) -> Builder {
    Builder::new(nodes).sync("never").arg("--migration-bytes-per-s", "1073741824")
}

fn key(number: usize) -> String {
    format!("{{one}}{number}")
}

/// Writes the keys, or deletes them. Each command can be repeated.
async fn change(cluster: &Cluster, node: usize, numbers: Range<usize>, value: Option<&str>) -> Result<()> {
    let mut client = cluster.node(node)?.client().await?;
    for first in numbers.clone().step_by(BATCH) {
        let mut command = cmd(if value.is_some() { "MSET" } else { "DEL" });
        for number in first..numbers.end.min(first + BATCH) {
            command.arg(key(number)).arg(value);
        }
        eventually("a write", stage_max(), async || Ok(client.ask::<()>(&command).await?)).await?;
    }
    Ok(())
}

/// Runs a command of `caskctl` without its limit of the rate, and returns its answer.
async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--json", "--addr", &cluster.node(0)?.addr()]).args(args).args(["--rate", "full"]);
    let text = run_for(command, stage_max()).await?.success()?;
    serde_json::from_str(&text).with_context(|| format!("{args:?}: {text}"))
}

/// Walks over all keys, and deletes them if asked; returns their number.
async fn scan(client: &mut Client, deletes: bool) -> Result<usize> {
    let (mut cursor, mut count) = (0_u64, 0);
    loop {
        let keys: Vec<String>;
        (cursor, keys) = client.ask(cmd("SCAN").arg(cursor).arg("COUNT").arg(BATCH)).await?;
        count += keys.len();
        if deletes && !keys.is_empty() {
            client.ask::<()>(cmd("DEL").arg(keys)).await?;
        }
        if cursor == 0 {
            return Ok(count);
        }
    }
}

#[test]
fn replica_of_a_large_partition_heals_after_a_restart_and_a_new_node_receives_it() {
    with_cluster(builder(3).replicas(4), 4 * stage_max(), async |cluster| {
        change(cluster, 0, 0..*KEYS, Some("first")).await?;
        cluster.node_mut(2)?.stop().await?;
        change(cluster, 0, 0..1000, None).await?;
        change(cluster, 0, *KEYS - 1000..*KEYS + 1000, Some("second")).await?;
        cluster.restart_all().await?;
        cluster.wait_converged(stage_max()).await.context("after the restart")?;
        ensure!(cluster.assert_copies_equal(3).await? == *KEYS as u64, "keys are missing");
        cluster.add_node().await?;
        cluster.wait_converged(stage_max()).await.context("after the join")?;
        ensure!(cluster.assert_copies_equal(4).await? == *KEYS as u64, "keys are missing");
        Ok(())
    });
}

#[test]
fn large_partition_is_backed_up_emptied_and_set_back() {
    with_cluster(builder(1).arg("--history-keep-s", "86400"), 6 * stage_max(), async |cluster| {
        let folder = tempfile::tempdir()?;
        let directory = folder.path().to_str().context("a path")?;
        let mut client = cluster.node(0)?.client().await?;
        let (seconds, _): (i64, i64) = client.ask(&cmd("TIME")).await?;
        let empty_at = jiff::Timestamp::from_second(seconds + 1)?.to_string();
        // The first write is later than that second.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        change(cluster, 0, 0..*KEYS, Some("first")).await?;
        let first = caskctl(cluster, &["backup", "create", directory]).await?;
        ensure!(first["keys"] == *KEYS && first["copied_records"] == *KEYS, "{first}");
        let plan = caskctl(cluster, &["restore", "--prefix", "{one}", "--at", &empty_at]).await?;
        ensure!(plan["deleted"] == *KEYS, "{plan}");

        // The tombstones have the order of the positions, as after FLUSHALL.
        ensure!(scan(&mut client, true).await? == *KEYS, "a scan has missed keys");
        change(cluster, 0, 0..3, Some("second")).await?;
        ensure!(scan(&mut client, false).await? == 3, "a scan among tombstones has missed keys");
        let second = caskctl(cluster, &["backup", "create", directory]).await?;
        ensure!(second["keys"] == 3, "{second}");

        let restored = caskctl(cluster, &["backup", "restore", directory, "1", "--replace"]).await?;
        ensure!(restored["different"] == 0 && restored["absent"] == 0, "{restored}");
        ensure!(client.ask::<usize>(&cmd("DBSIZE")).await? == *KEYS, "the restore has missed keys");
        Ok(())
    });
}
