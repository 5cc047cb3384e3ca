//! The feed of changes: `CASK.CHANGES` and `caskctl watch`. The simulator has the readers under all faults.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, Program, binary, eventually, run_for, with_cluster};
use redis::{InfoDict, cmd};
use rustix::process::Signal;

const LIMIT: Duration = Duration::from_secs(240);
/// Time limit for a change to be printed, and for a tombstone to be collected.
const SOON: Duration = Duration::from_secs(20);
/// Partition of the keys with the hash tag `{a}`.
const PARTITION: u16 = 968;

/// Version, digest, horizon, and records of key, value, version, expiry and flags.
type Page = (u64, Option<String>, u64, Vec<(String, Option<String>, u64, u64, u64)>);

async fn page(client: &mut Client, after: u64, options: &[&str]) -> Result<Page> {
    Ok(client.ask(cmd("CASK.CHANGES").arg(PARTITION).arg("FROM").arg(after).arg(options)).await?)
}

/// Starts `caskctl watch` for the keys that begin with `w`, with its state and output in a folder.
fn watch(addr: &str, folder: &Path, name: &str) -> Result<Program> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr, "watch", "--all", "--prefix", "w", "--state"]).arg(folder.join("state"));
    Program::start(command, &folder.join(name))
}

async fn merge(addr: &str) -> Result<()> {
    let mut command = Command::new(binary("caskctl")?);
    command.args(["--addr", addr, "node", "merge", addr, "--now", "--wait"]);
    run_for(command, LIMIT).await?.success().map(drop)
}

/// Applies the lines of `caskctl watch`; returns the keys that are left.
fn applied(lines: &str) -> Result<BTreeMap<String, String>> {
    let mut left = BTreeMap::new();
    for line in lines.lines() {
        let change: serde_json::Value = serde_json::from_str(line)?;
        let key = change["key"].as_str().context("a key")?.to_owned();
        match change["value"].as_str() {
            Some(value) => drop(left.insert(key, value.to_owned())),
            None => drop(left.remove(&key)),
        }
    }
    Ok(left)
}

/// Writes a key, again if the kill of a node left the outcome unknown (rule R7).
async fn set_surely(client: &mut Client, key: &str, value: &str) -> Result<()> {
    match client.set(key, value).await {
        Err(error) if format!("{error:#}").contains("UNKNOWN") => client.set(key, value).await,
        done => done,
    }
}

#[test]
fn changes_are_printed_through_a_failover_a_join_and_an_interruption() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let watch = |name| watch(&addr, folder.path(), name);
        let mut client = Client::connect(&addr).await?;
        let mut expected = BTreeMap::new();
        let mut first = watch("first")?;
        for number in 0..500 {
            let (key, value) = (format!("w{}", number % 200), number.to_string());
            set_surely(&mut client, &key, &value).await?;
            expected.insert(key, value);
            set_surely(&mut client, "other", "x").await?;
            if number == 250 {
                cluster.node_mut(2)?.kill9()?;
            }
        }
        cluster.node_mut(2)?.restart().await?;
        cluster.add_node().await?;
        cluster.wait_converged(LIMIT).await?;
        for (key, value) in &mut expected {
            value.push('+');
            client.set(key, value).await?;
        }
        client.ask::<()>(cmd("DEL").arg("w7")).await?;
        expected.remove("w7");
        client.set("w-end", "1").await?;
        expected.insert("w-end".to_owned(), "1".to_owned());
        eventually("all changes are printed", Duration::from_secs(20), async || {
            let found = applied(&first.stdout())?;
            ensure!(found == expected, "{} keys of {}", found.len(), expected.len());
            Ok(())
        })
        .await?;
        // The state is written after the lines of a round, and before those of the next. The first of these
        // changes may still be printed in the same round.
        for value in ["2", "3"] {
            client.set("w-end", value).await?;
            eventually("a later change is printed", Duration::from_secs(20), async || {
                ensure!(applied(&first.stdout())?.get("w-end").is_some_and(|found| found == value));
                Ok(())
            })
            .await?;
        }
        first.kill9()?;
        client.set("w1", "later").await?;
        client.ask::<()>(cmd("DEL").arg("w2")).await?;
        let second = watch("second")?;
        eventually("the changes since are printed", Duration::from_secs(20), async || {
            let lines = second.stdout();
            let changes = ["w1", "w2"].map(|key| lines.contains(&format!("\"{key}\"")));
            ensure!(changes == [true; 2] && lines.lines().count() < 20, "{lines}");
            Ok(())
        })
        .await
    });
}

/// Overwrites 1000 keys with 4 MB in all. Returns them, and the node's memory afterwards in bytes.
async fn overwrite(client: &mut Client, round: u32) -> Result<(BTreeMap<String, String>, u64)> {
    let keys: Vec<_> = (0..1000).map(|key| (format!("w{key}"), format!("{round:04}").repeat(1000))).collect();
    client.set_all(&keys).await?;
    let info: InfoDict = client.ask(cmd("INFO").arg("memory")).await?;
    Ok((keys.into_iter().collect(), info.get("used_memory").context("no used_memory")?))
}

#[test]
#[expect(clippy::print_stdout, reason = "the test prints its figures")]
fn stopped_reader_costs_no_memory_and_catches_up() {
    const ROUNDS: u32 = 75;
    /// A fifth of the bytes that change while the reader is stopped.
    const GROWTH_BYTES_MAX: u64 = 60_000_000;
    let pause = Duration::from_secs(caskade_tests::size("CASKADE_FEED_PAUSE_SECONDS", 0));
    with_cluster(Builder::new(1), LIMIT + pause, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let (mut client, mut reader) =
            (Client::connect(&addr).await?, watch(&addr, folder.path(), "reader")?);
        client.set("w-gone", "x").await?;
        reader.wait_for_line(SOON, |line| line.contains("w-gone")).await?;
        let (mut expected, before) = overwrite(&mut client, 0).await?;
        reader.signal(Signal::STOP)?;
        client.ask::<()>(cmd("DEL").arg("w-gone")).await?;
        let mut after = 0;
        for round in 1..=ROUNDS {
            tokio::time::sleep(pause / ROUNDS).await;
            (expected, after) = overwrite(&mut client, round).await?;
        }
        println!("memory of the node: {} MiB before the pause, {} MiB at its end", before >> 20, after >> 20);
        ensure!(after <= before + GROWTH_BYTES_MAX, "{before} bytes became {after}");
        reader.signal(Signal::CONT)?;
        eventually("the reader has caught up", SOON, async || {
            ensure!(applied(&reader.stdout())? == expected, "its keys differ");
            Ok(())
        })
        .await
    });
}

#[test]
fn reader_waits_for_a_change_through_any_node_and_receives_at_most_its_count() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        // At the primary: a transaction that is forwarded also writes a receipt.
        let (ring, ids) = (cluster.ring(0).await?, cluster.ids().await?);
        let primary = &ring.shares[ring.partitions[usize::from(PARTITION)].replicas[0].0].id;
        let primary = ids.iter().position(|id| id == primary).context("no primary")?;
        let (mut writer, mut after) = (cluster.node(primary)?.client().await?, 0);
        for node in cluster.nodes() {
            let (mut reader, began) = (node.client().await?, Instant::now());
            let (.., records) = page(&mut reader, after, &["BLOCK", "100"]).await?;
            ensure!(records.is_empty() && began.elapsed() >= Duration::from_millis(100), "{records:?}");
            let write = async {
                tokio::time::sleep(Duration::from_millis(700)).await;
                writer.pipeline::<()>(redis::pipe().atomic().set("{a}1", 1).set("{a}2", 2)).await
            };
            let (first, ()) =
                tokio::try_join!(page(&mut reader, after, &["COUNT", "1", "BLOCK", "0"]), write)?;
            ensure!(first.1.is_none() && first.3.len() == 1 && first.3[0].0 == "{a}1", "{first:?}");
            let second = page(&mut reader, first.0, &[]).await?;
            ensure!(second.1.is_some() && second.3.len() == 1 && second.3[0].0 == "{a}2", "{second:?}");
            after = second.0;
        }
        Ok(())
    });
}

#[test]
fn deletion_outlasts_a_merge_and_reaches_a_new_copy_with_an_equal_digest() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        client.set("{a}", "x").await?;
        let (after, ..) = page(&mut client, 0, &[]).await?;
        client.ask::<()>(cmd("DEL").arg("{a}")).await?;
        // Longer than the interval of the clean marks.
        tokio::time::sleep(Duration::from_millis(2500)).await;
        merge(&cluster.node(0)?.addr()).await?;
        cluster.add_node().await?;
        cluster.wait_converged(LIMIT).await?;
        let mut of_copy = cluster.node(1)?.client().await?;
        of_copy.ask::<()>(&cmd("READONLY")).await?;
        let (_, _, horizon, records) = page(&mut of_copy, after, &[]).await?;
        ensure!(horizon == 0 && matches!(records[..], [(_, None, ..)]), "{horizon}: {records:?}");
        Ok(())
    });
}

#[test]
fn collected_deletion_is_printed_as_a_gap_also_after_a_restart() {
    with_cluster(Builder::new(1).arg("--tombstone-keep-s", "0"), LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let mut client = Client::connect(&addr).await?;
        client.set_all(&[("w{a}gone", "x"), ("w{a}kept", "y")]).await?;
        let mut first = watch(&addr, folder.path(), "first")?;
        eventually("the state is written", SOON, async || Ok(folder.path().join("state").metadata()?))
            .await?;
        first.kill9()?;
        client.ask::<()>(cmd("DEL").arg("w{a}gone")).await?;
        eventually("the tombstone is collected", SOON, async || {
            merge(&addr).await?;
            ensure!(page(&mut client, 0, &[]).await?.3.len() == 1);
            Ok(())
        })
        .await?;
        cluster.kill9_all()?;
        cluster.restart_all().await?;
        let mut second = watch(&addr, folder.path(), "second")?;
        second.wait_for_line(SOON, |line| line.contains("kept")).await?;
        let gap = format!("{{\"gap\":true,\"partition\":{PARTITION}}}");
        ensure!(
            second.stdout().starts_with(&gap) && second.stdout().lines().count() == 2,
            "{}",
            second.stdout()
        );
        Ok(())
    });
}
