//! Databases that are kept together from the founding on: their placement, faults, backups, expiry and
//! eviction. `CASKADE_TOGETHER_KEYS` sets the number of the keys of database 0.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, Cluster, Workload, binary, eventually, run_for, with_cluster};
use redis::cmd;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;

/// By default so many that every listing of the partition takes several steps.
static KEYS: LazyLock<usize> = LazyLock::new(|| caskade_tests::size("CASKADE_TOGETHER_KEYS", 20_000));
const BATCH: usize = 500;
const STAGE_MAX: Duration = Duration::from_secs(120);
/// The partitions of databases 0 to 2.
const HOMES: [usize; 3] = [627, 397, 794];
/// Limit of the cache, in bytes.
const CACHE_BYTES: u64 = 256 << 10;

#[test]
fn database_that_is_kept_together_fails_over_moves_is_restored_expires_and_evicts() {
    with_cluster(Builder::new(3).arg("--together", "0,1,2"), 5 * STAGE_MAX, async |cluster| {
        wait_for_own_primaries(cluster, 3).await?;
        fill(cluster).await?;
        survives_failover_return_and_join(cluster).await?;
        caskctl(cluster, &["database", "together", "3"]).await?;
        wait_for_own_primaries(cluster, 4).await?;
        is_restored(cluster).await?;
        expires(cluster).await?;
        evicts(cluster).await
    });
}

async fn caskctl(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    let text = printed(cluster, &[&["--json"], args].concat()).await?;
    serde_json::from_str(&text).with_context(|| format!("{args:?}: {text}"))
}

async fn printed(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", &cluster.node(0)?.addr()]).args(args);
    run_for(command, STAGE_MAX).await?.success()
}

async fn in_database(cluster: &Cluster, number: u16) -> Result<Client> {
    let mut client = cluster.node(0)?.client().await?;
    client.ask::<()>(cmd("SELECT").arg(number)).await?;
    Ok(client)
}

/// Waits until so many databases are kept together, each with another primary.
async fn wait_for_own_primaries(cluster: &Cluster, count: usize) -> Result<()> {
    eventually("each database has a primary of its own", STAGE_MAX, async || {
        cluster.wait_converged(STAGE_MAX).await?;
        let together = cluster.node(0)?.status().await?.together;
        let primaries: BTreeSet<_> = together.iter().filter_map(|kept| kept.primary.as_ref()).collect();
        ensure!(together.len() == count && primaries.len() == count, "{together:?}");
        Ok(())
    })
    .await
}

/// Writes keys with such a value, and repeats each command until it succeeds.
async fn write(client: &mut Client, keys: usize, value: &str) -> Result<()> {
    for first in (0..keys).step_by(BATCH) {
        let mut command = cmd("MSET");
        for number in first..keys.min(first + BATCH) {
            command.arg(format!("filled:{number}")).arg(value);
        }
        eventually("a write", STAGE_MAX, async || Ok(client.ask::<()>(&command).await?)).await?;
    }
    Ok(())
}

/// Fills database 0, and waits until all nodes and `caskctl` show its size.
async fn fill(cluster: &Cluster) -> Result<()> {
    let value = "a value of 20 bytes.";
    write(&mut in_database(cluster, 0).await?, *KEYS, value).await?;
    eventually("all nodes know the size", STAGE_MAX, async || {
        let listed = caskctl(cluster, &["database", "list"]).await?;
        for node in cluster.nodes() {
            let status = node.status().await?;
            let kept = status.together.first().context("no database is kept together")?;
            ensure!(kept.keys == Some(*KEYS as u64), "{kept:?}");
            ensure!(kept.bytes > Some((*KEYS * value.len()) as u64), "{kept:?}");
            ensure!(listed[0]["primary"].as_str() == kept.primary.as_deref(), "{listed} and {kept:?}");
            ensure!(listed[0]["bytes"].as_u64() == kept.bytes, "{listed} and {kept:?}");
        }
        let name = listed[0]["primary_name"].as_str().context("the primary has no name")?;
        let table = printed(cluster, &["database", "list"]).await?;
        ensure!(table.lines().nth(1).is_some_and(|row| row.contains(name)), "{table}");
        Ok(())
    })
    .await
}

async fn survives_failover_return_and_join(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.node(0)?.status().await?.together.remove(0).primary.context("no primary")?;
    let victim = cluster.ids().await?.iter().position(|id| *id == primary).context("an unknown primary")?;
    let load = Workload::new(cluster.addrs(), 4).start();
    load.wait_for(50, STAGE_MAX).await?;
    cluster.node_mut(victim)?.kill9()?;
    load.slowly(cluster.wait_member_state(&primary, "down", STAGE_MAX)).await?;
    load.wait_for(50, STAGE_MAX).await.context("after the failover")?;
    load.slowly(cluster.node_mut(victim)?.restart()).await?;
    load.slowly(cluster.wait_converged(STAGE_MAX)).await.context("after the return")?;
    load.slowly(cluster.add_node()).await?;
    load.slowly(wait_for_own_primaries(cluster, 3)).await.context("after the join")?;
    load.wait_for(50, STAGE_MAX).await?;
    let history = load.stop().await?;
    history.check(&mut cluster.node(victim)?.client().await?).await?;
    // With two copies of each of the three databases, every node holds one of them.
    let ring = cluster.ring(0).await?;
    let holders = HOMES.iter().flat_map(|home| &ring.partitions[*home].target);
    ensure!(holders.collect::<BTreeSet<_>>().len() == 4, "the new node has received no database");
    ensure!(cluster.assert_copies_equal(2).await? >= *KEYS as u64, "keys are missing");
    Ok(())
}

async fn is_restored(cluster: &Cluster) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let directory = folder.path().to_str().context("a path")?;
    let mut client = in_database(cluster, 0).await?;
    let keys: usize = client.ask(&cmd("DBSIZE")).await?;
    let made = caskctl(cluster, &["backup", "create", directory, "--rate", "full"]).await?;
    ensure!(keys >= *KEYS && made["keys"] == keys, "{keys} keys, and {made}");
    client.ask::<()>(&cmd("FLUSHDB")).await?;
    let restored = caskctl(cluster, &["backup", "restore", directory, "1", "--rate", "full"]).await?;
    ensure!(restored["different"] == 0 && restored["absent"] == 0, "{restored}");
    ensure!(client.ask::<usize>(&cmd("DBSIZE")).await? == keys, "the restore has missed keys");
    Ok(())
}

/// Checks that the primary removes expired keys that no client reads.
async fn expires(cluster: &Cluster) -> Result<()> {
    let mut client = in_database(cluster, 1).await?;
    let mut writes = redis::pipe();
    writes.set("lasting", 1);
    for number in 0..BATCH {
        writes.pset_ex(number, 1, 200);
    }
    client.pipeline::<()>(&writes).await?;
    eventually("the keys expire", STAGE_MAX, async || {
        let keys: usize = client.ask(&cmd("DBSIZE")).await?;
        ensure!(keys == 1, "{keys} keys are left");
        Ok(())
    })
    .await
}

async fn evicts(cluster: &Cluster) -> Result<()> {
    let others: usize = in_database(cluster, 0).await?.ask(&cmd("DBSIZE")).await?;
    write(&mut in_database(cluster, 2).await?, 2 * BATCH, &"x".repeat(1000)).await?;
    caskctl(cluster, &["database", "limit", "2", &CACHE_BYTES.to_string(), "--policy", "allkeys-lru"])
        .await?;
    eventually("the cache keeps its limit", STAGE_MAX, async || {
        let listed = caskctl(cluster, &["database", "list"]).await?;
        let bytes = listed[2]["bytes"].as_u64().unwrap_or(0);
        let has_evicted = listed[2]["limit"]["evicted_keys"].as_u64() > Some(0);
        ensure!(has_evicted && (CACHE_BYTES / 2..=CACHE_BYTES).contains(&bytes), "{listed}");
        ensure!(listed[0]["keys"] == others && listed[1]["keys"] == 1, "{listed}");
        Ok(())
    })
    .await
}

#[test]
fn database_with_an_undelivered_job_is_not_empty() {
    with_cluster(Builder::new(1), STAGE_MAX, async |cluster| {
        let mut client = in_database(cluster, 1).await?;
        // The reply fits into no socket's buffer.
        client.ask::<()>(cmd("RPUSH").arg("jobs").arg(vec![b'j'; 7 << 20])).await?;
        let socket = tokio::net::TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(4096)?;
        let mut worker = socket.connect(cluster.node(0)?.addr().parse()?).await?;
        worker.write_all(b"SELECT 1\r\nBLPOP jobs 0\r\n").await?;
        let mut has_jobs = async |count: u64| {
            eventually("the queue has its length", STAGE_MAX / 4, async || {
                ensure!(client.ask::<u64>(cmd("LLEN").arg("jobs")).await? == count);
                Ok(())
            })
            .await
        };
        has_jobs(0).await?;
        let mut other = in_database(cluster, 2).await?;
        ensure!(other.ask::<()>(cmd("CASK.DATABASES").arg("TOGETHER").arg(1)).await.is_err());
        drop(worker);
        has_jobs(1).await
    });
}

#[test]
fn watch_notices_a_write_between_three_swaps() {
    with_cluster(Builder::new(1), STAGE_MAX, async |cluster| {
        let mut watcher = in_database(cluster, 1).await?;
        watcher.ask::<()>(cmd("WATCH").arg("key")).await?;
        let mut writer = in_database(cluster, 1).await?;
        for [name, first, second] in
            [["SWAPDB", "1", "2"], ["SET", "key", "1"], ["SWAPDB", "1", "3"], ["SWAPDB", "1", "2"]]
        {
            writer.ask::<()>(cmd(name).arg(first).arg(second)).await?;
        }
        ensure!(
            watcher.pipeline::<redis::Value>(redis::pipe().atomic().set("key", 2)).await?
                == redis::Value::Nil
        );
        Ok(())
    });
}
