//! The playground's key F: runs FLUSHALL, undoes it with `caskctl restore`, and compares every key.
//!
//! The keys that are read before the flush serve only the comparison: they return from the nodes' history.
//! Rejects a flush that this history could not undo, and one that would drop another client's writes.

use std::collections::BTreeMap;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use caskade_api::{Nodes, read_size};
use caskade_client::units::date_and_time;
use caskade_tui::playground::Verdict;
use caskade_tui::theme::Level;
use redis::{Pipeline, Value, cmd};

use super::ask::{CHECK_EVERY, caskctl, connect};
use crate::client::Client;
use crate::client::scan::Walk;
use crate::output::count;

/// Live data of one node up to which the playground flushes; it holds all values in memory to compare them.
const LIVE_BYTES: u64 = 16 << 20;
/// Size of the history, as a multiple of the live data, that leaves room for the deletions and the restore.
const HISTORY_FACTOR: u64 = 4;
/// Time that the history must cover, so that a user can repeat a restore that has failed.
const HISTORY_KEEP_S: u64 = 600;
/// Time for which the cluster stays empty, so that the dashboard shows it: a report, and a round of requests.
const EMPTY_FOR: Duration = Duration::from_millis(2500);
/// Time between the moment to restore and the flush: the nodes' estimates of cluster time differ by less.
const MARGIN_MS: u64 = 200;
/// Keys that are listed and read at once.
const PAGE_KEYS: usize = 500;

/// A key's value in the format of DUMP, and the time of its expiry in milliseconds since 1970; -1: none.
type Content = (Vec<u8>, i64);
/// All keys, by database and name.
type Keys = BTreeMap<(u64, Vec<u8>), Content>;

/// Flushes the cluster of these nodes and restores it. Shows each step, and returns the verdict.
pub(super) async fn flush_and_undo(addrs: &[String], show: impl Fn(String)) -> Verdict {
    show("checking the history, and reading all keys before FLUSHALL".to_owned());
    let (mut client, before, moment): (Client, Keys, String) = match prepare(addrs).await {
        Ok(prepared) => prepared,
        Err(error) => return Verdict { level: Level::Warning, text: format!("nothing flushed: {error:#}") },
    };
    // A flush that fails may have deleted some keys, so the restore follows in any case.
    let left: anyhow::Result<u64> = flush(&mut client).await;
    if let Ok(left) = left {
        show(format!("FLUSHALL: {left} of {} keys are left; restoring them", count(before.len() as u64)));
        tokio::time::sleep(EMPTY_FOR).await;
    }
    let began: Instant = Instant::now();
    if let Err(error) = restore(addrs, &moment, true).await {
        let text: String =
            format!("not undone; run: caskctl restore --prefix '' --at {moment} --yes ({error:#})");
        return Verdict { level: Level::Bad, text };
    }
    let took: Duration = began.elapsed();
    match (left, read_all(&mut client).await) {
        (Ok(_), Ok((after, now_ms))) => compare(&before, &after, now_ms, took),
        (Err(error), _) | (_, Err(error)) => {
            Verdict { level: Level::Warning, text: format!("restored, but not compared: {error:#}") }
        }
    }
}

/// Checks that a flush can be undone. Returns a connection, all keys, and the moment to restore.
async fn prepare(addrs: &[String]) -> anyhow::Result<(Client, Keys, String)> {
    let mut client: Client = connect(addrs.first().context("no node runs")?).await?;
    let answer: String = client.question(&cmd("CASK.NODES")).await?;
    let nodes: Nodes = client.read(&answer)?;
    let live_bytes: u64 = nodes.nodes.iter().map(|node| node.live_bytes).max().unwrap_or(0);
    ensure!(live_bytes <= LIVE_BYTES, "a node has over {} MiB, too much for this test", LIVE_BYTES >> 20);
    for addr in addrs {
        check_history(addr, live_bytes).await?;
    }
    // The plan fails if the history of a partition is incomplete.
    restore(addrs, "1ms", false).await?;
    let (keys, now_ms): (Keys, u64) = read_all(&mut client).await?;
    // Whole seconds are moments of the whole cluster.
    let moment_ms: u64 = (now_ms + MARGIN_MS).next_multiple_of(1000);
    while client.time_ms().await? < moment_ms + MARGIN_MS {
        tokio::time::sleep(CHECK_EVERY).await;
    }
    let (later, now_ms): (Keys, u64) = read_all(&mut client).await?;
    ensure!(is_unchanged(&keys, &later, now_ms), "another client is writing; stop it, and press F again");
    Ok((client, keys, format!("{}Z", date_and_time(moment_ms).replace(' ', "T"))))
}

async fn check_history(addr: &str, live_bytes: u64) -> anyhow::Result<()> {
    let settings: BTreeMap<String, String> =
        connect(addr).await?.ask(cmd("CONFIG").arg("GET").arg("history_*")).await?;
    for (name, least) in [("history_keep_s", HISTORY_KEEP_S), ("history_bytes", HISTORY_FACTOR * live_bytes)]
    {
        let value: Option<u64> = settings.get(name).and_then(|value| read_size(value));
        ensure!(value >= Some(least), "the undo needs {name} of at least {least}");
    }
    Ok(())
}

/// Runs FLUSHALL, and returns the number of keys that are left.
async fn flush(client: &mut Client) -> anyhow::Result<u64> {
    client.ask::<()>(&cmd("FLUSHALL")).await?;
    Ok(client.info().await?.sizes().values().map(|size| size.keys).sum())
}

/// Runs `caskctl restore` for all keys; it only plans unless `executes`.
async fn restore(addrs: &[String], moment: &str, executes: bool) -> anyhow::Result<()> {
    let output: Output = caskctl(addrs)?
        .args(["restore", "--prefix=", "--at", moment])
        .args(executes.then_some("--yes"))
        .stdin(Stdio::null())
        .output()
        .await
        .context("cannot start caskctl restore")?;
    // Exit code 1 leaves keys that a client has written meanwhile. The comparison counts them.
    let is_done: bool = output.status.success() || (executes && output.status.code() == Some(1));
    let printed: String = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(is_done, "{}", printed.lines().next_back().unwrap_or("caskctl restore was killed"));
    Ok(())
}

/// Returns the keys of all databases, and the cluster's time after the last read.
async fn read_all(client: &mut Client) -> anyhow::Result<(Keys, u64)> {
    let mut keys: Keys = Keys::new();
    for database in client.info().await?.sizes().into_keys() {
        let mut client: Client = Client::connect(&client.addr().in_database(database.try_into()?)).await?;
        let mut walk: Walk = Walk::new(PAGE_KEYS, true);
        while let Some(names) = walk.next(&mut client, b"").await? {
            let mut questions: Pipeline = Pipeline::new();
            for name in &names {
                questions.cmd("DUMP").arg(name).cmd("PEXPIRETIME").arg(name);
            }
            if questions.is_empty() {
                continue;
            }
            let answers: Vec<Value> = client.ask_all(&questions).await?;
            let contents: Vec<(Option<Vec<u8>>, i64)> =
                redis::from_redis_value(Value::Array(answers).extract_error()?)?;
            for (name, (dump, expiry_ms)) in names.into_iter().zip(contents) {
                keys.extend(dump.map(|dump| ((database, name), (dump, expiry_ms))));
            }
        }
    }
    Ok((keys, client.time_ms().await?))
}

fn unexpired(keys: &Keys, now_ms: u64) -> impl Iterator<Item = (&(u64, Vec<u8>), &Content)> {
    keys.iter().filter(move |(_, (_, expiry_ms))| !u64::try_from(*expiry_ms).is_ok_and(|at| at <= now_ms))
}

fn is_unchanged(before: &Keys, after: &Keys, now_ms: u64) -> bool {
    unexpired(before, now_ms).eq(unexpired(after, now_ms))
}

/// Counts the keys that have their former value and expiry again. Keys that have expired by now do not count.
fn compare(before: &Keys, after: &Keys, now_ms: u64, took: Duration) -> Verdict {
    let all: u64 = unexpired(before, now_ms).count() as u64;
    let back: u64 = unexpired(before, now_ms).filter(|&(key, it)| after.get(key) == Some(it)).count() as u64;
    Verdict {
        level: if back == all { Level::Good } else { Level::Bad },
        text: format!(
            "FLUSHALL undone in {:.1} s, {} of {} keys are back",
            took.as_secs_f64(),
            count(back),
            count(all)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(all: &[(&str, &str, i64)]) -> Keys {
        all.iter().map(|&(name, value, expiry_ms)| ((0, name.into()), (value.into(), expiry_ms))).collect()
    }

    #[test]
    fn every_write_counts_as_a_change_and_an_expiry_does_not() {
        let before = keys(&[("a", "1", -1), ("b", "1", 500)]);
        assert!(is_unchanged(&before, &keys(&[("a", "1", -1)]), 500));
        for after in [&[("a", "2", -1)][..], &[("a", "1", 900)], &[], &[("a", "1", -1), ("c", "1", -1)]] {
            assert!(!is_unchanged(&before, &keys(after), 500), "{after:?}");
        }
    }

    #[test]
    fn key_is_back_only_with_its_value_and_its_expiry() {
        let before = keys(&[
            ("same", "1", -1),
            ("value", "1", -1),
            ("ttl", "1", 900),
            ("gone", "1", -1),
            ("expired", "1", 500),
        ]);
        let after = keys(&[("same", "1", -1), ("value", "2", -1), ("ttl", "1", -1), ("new", "1", -1)]);
        let verdict = compare(&before, &after, 500, Duration::from_millis(1200));
        assert_eq!(
            (verdict.level, verdict.text.as_str()),
            (Level::Bad, "FLUSHALL undone in 1.2 s, 1 of 4 keys are back")
        );
        assert_eq!(compare(&before, &before, 0, Duration::ZERO).level, Level::Good);
    }
}
