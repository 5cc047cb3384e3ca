//! The pages of collections in the data plane: transactions over partitions read them, large copies are
//! staged, busy keys are written in runs, and the space of pages that no key needs returns.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, space_of, tree_of};
use caskade_tests::{Builder, Client, eventually, with_cluster};
use redis::{Cmd, FromRedisValue, Value};

const LIMIT: Duration = Duration::from_secs(240);
/// Elements of 1,000 bytes that are too many for a copy in one write.
const LARGE: usize = 4500;

/// Key, value, version, expiry and flags.
type Record = (Vec<u8>, Option<Vec<u8>>, u64, u64, u64);

fn line(text: &str) -> Cmd {
    let mut command = Cmd::new();
    command.arg(text.split(' ').collect::<Vec<_>>());
    command
}

async fn ask<T: FromRedisValue>(client: &mut Client, text: &str) -> Result<T> {
    client.ask(&line(text)).await.with_context(|| text.to_owned())
}

async fn refused(client: &mut Client, command: &Cmd, words: &str) -> Result<()> {
    let answer = client.ask::<Value>(command).await;
    let fits = |error: &redis::RedisError| error.code() == Some("ERR") && error.to_string().contains(words);
    ensure!(answer.as_ref().is_err_and(fits), "{answer:?}, not ERR with '{words}'");
    Ok(())
}

fn elements(count: usize, bytes: usize) -> Vec<String> {
    (0..count).map(|number| format!("{number:0bytes$}")).collect()
}

/// Adds elements by a command such as `RPUSH key`, once the node takes collections.
async fn fill(client: &mut Client, command: &str, elements: &[String]) -> Result<()> {
    eventually("protocol 2 is in use", LIMIT, async || ask::<u64>(client, "LLEN absent").await).await?;
    for some in elements.chunks(500) {
        client.ask::<u64>(line(command).arg(some)).await?;
    }
    Ok(())
}

/// Returns the live records in the partition of a key.
async fn records(client: &mut Client, key: &str) -> Result<BTreeMap<Vec<u8>, Record>> {
    let (partition, mut after, mut all) = (partition_of(key.as_bytes()), 0, BTreeMap::new());
    loop {
        let (up_to, digest, _, page): (u64, Option<String>, u64, Vec<Record>) =
            ask(client, &format!("CASK.CHANGES {partition} FROM {after} TYPES")).await?;
        all.extend(page.into_iter().map(|record| (record.0.clone(), record)));
        if digest.is_some() {
            all.retain(|_, record| record.1.is_some());
            return Ok(all);
        }
        after = up_to;
    }
}

/// Waits until the partition of a key has at most this many pages, anchors and scraps.
async fn space_returns(client: &mut Client, key: &str, most: usize) -> Result<()> {
    eventually("the sweeper frees the pages", LIMIT, async || {
        let all = records(client, key).await?;
        let left = all.keys().filter(|key| matches!(space_of(key), Space::Pages | Space::Roots)).count();
        ensure!(left <= most, "{key}: {left} records are left");
        Ok(())
    })
    .await
}

#[test]
fn space_returns_stages_load_and_runs_keep_their_order() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let client = &mut cluster.node(0)?.client().await?;
        let ends = [("DEL a", 0), ("SET b string", 0), ("PEXPIRE c 1", 0), ("LTRIM d 0 99", 12)];
        let key = |end: &'static str| end.split(' ').nth(1).unwrap_or_default();
        for (end, _) in ends {
            fill(client, &format!("RPUSH {}", key(end)), &elements(12_000, 100)).await?;
            ensure!(records(client, key(end)).await?.len() > 550);
            ask::<Value>(client, end).await?;
        }
        for (end, most) in ends {
            space_returns(client, key(end), most).await?;
        }
        ensure!(ask::<Vec<String>>(client, "LRANGE d 0 -1").await? == elements(100, 100));
        stages_load_whole_collections_only(client).await?;
        pipelined_writes_share_records(client).await?;
        large_copies_are_staged(client).await
    });
}

async fn stages_load_whole_collections_only(client: &mut Client) -> Result<()> {
    let mut all = records(client, "d").await?;
    let (_, head, _, _, flags) = all.remove(&b"d"[..]).context("the head")?;
    let page = |(key, value, ..): Record| Some((tree_of(&key)?.1?, value?));
    let pages: Vec<(u64, Vec<u8>)> = all.into_values().filter_map(page).collect();
    let stage = async |client: &mut Client, key: &str, pages: &[(u64, Vec<u8>)]| -> Result<Cmd> {
        let id: Vec<u8> = ask(client, &format!("CASK.STAGE BEGIN {key}")).await?;
        client.ask::<()>(line("CASK.STAGE PAGES").arg(key).arg(&id).arg(pages)).await?;
        Ok(line("CASK.STAGE ATTACH").arg(key).arg(id).arg("KEEP").arg(0).arg(flags).arg(&head).clone())
    };
    let attach = stage(client, "e", &pages).await?;
    ensure!(client.ask::<u64>(&attach).await? == 1 && client.ask::<u64>(&attach).await? == 1);
    ensure!(ask::<Vec<String>>(client, "LRANGE e 0 -1").await? == elements(100, 100));
    let extra = [&pages[..], &[(99_999, pages[0].1.clone())]].concat();
    for wrong in [&pages[1..], &extra] {
        let attach = stage(client, "f", wrong).await?;
        refused(client, &attach, "exactly the pages").await?;
    }
    refused(client, line("CASK.LOAD KEEP f 0").arg(flags).arg(&head), "has pages").await?;
    refused(client, line("CASK.LOAD KEEP f 0").arg(flags).arg("text"), "not the head").await?;
    // A stage lasts for a multiple of this time-out.
    ask::<()>(client, "CONFIG SET request_timeout_ms 100").await?;
    let abandon = async || stage(client, "f", &pages).await;
    let attach = eventually("a stage is begun", LIMIT, abandon).await?;
    ask::<()>(client, "CONFIG SET request_timeout_ms 5000").await?;
    space_returns(client, "f", 0).await?;
    refused(client, &attach, "no open stage").await
}

async fn pipelined_writes_share_records(client: &mut Client) -> Result<()> {
    let (all, mut pipeline) = (elements(1000, 3), redis::pipe());
    for element in &all {
        pipeline.cmd("RPUSH").arg("g").arg(element);
    }
    let lengths: Vec<usize> = client.pipeline(&pipeline).await?;
    ensure!(lengths == Vec::from_iter(1..=1000) && ask::<Vec<String>>(client, "LRANGE g 0 -1").await? == all);
    let versions = records(client, "g").await?.get(&b"g"[..]).context("the head")?.2 & 0xff_ffff_ffff;
    ensure!(versions < 1000, "{versions} records were written");
    Ok(())
}

async fn large_copies_are_staged(client: &mut Client) -> Result<()> {
    let all = elements(LARGE, 1000);
    fill(client, "RPUSH {h}a", &all).await?;
    ask::<()>(client, "EXPIREAT {h}a 9999999999").await?;
    ensure!(ask::<u64>(client, "COPY {h}a {h}b").await? == 1);
    ask::<()>(client, "RENAME {h}b i").await?;
    ensure!(ask::<Vec<String>>(client, "LRANGE i 0 -1").await? == all);
    ensure!(ask::<u64>(client, "EXPIRETIME i").await? == 9_999_999_999);
    ensure!(ask::<u64>(client, "COPY {h}a i").await? == 0);
    for text in ["MULTI", "COPY i j", "DEL i"] {
        ask::<()>(client, text).await?;
    }
    ensure!(ask::<Vec<u64>>(client, "EXEC").await? == [1, 1]);
    ensure!(ask::<Vec<String>>(client, "LRANGE j 0 -1").await? == all);
    ensure!(ask::<u64>(client, "DEL {h}a i j").await? == 2);
    space_returns(client, "{h}", 0).await?;
    space_returns(client, "i", 0).await
}

/// Sends a command during faults. Returns `None` if it may be repeated, or its outcome is unknown.
async fn attempt(client: &mut Client, text: &str) -> Result<Option<Value>> {
    match client.ask(&line(text)).await {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.code(), Some("TRYAGAIN" | "UNKNOWN")) || error.is_timeout() => Ok(None),
        Err(error) if error.to_string().contains("no such key") => Ok(None),
        Err(error) => bail!("{text}: {error}"),
    }
}

/// Repeats commands in turn, with the number of their round for `#`, until the test ends. Counts their
/// replies.
async fn repeat(
    addr: &str,
    lines: &[&str],
    (replies, ends): (&Cell<usize>, &Cell<bool>),
) -> Result<Vec<Value>> {
    let (mut client, mut all) = (Client::connect(addr).await?, Vec::new());
    for (round, text) in lines.iter().cycle().enumerate().take_while(|_| !ends.get()) {
        let text = text.replace('#', &format!("{:0100}", round / lines.len() % 300));
        all.push(attempt(&mut client, &text).await?.unwrap_or(Value::Nil));
        replies.set(replies.get() + usize::from(all.last() != Some(&Value::Nil)));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(all)
}

#[test]
fn moves_unions_and_renames_over_partitions_lose_nothing_under_writers_and_a_kill() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let (addrs, client) = (cluster.addrs(), &mut cluster.node(0)?.client().await?);
        let (small, large) = (elements(300, 100), elements(LARGE, 1000));
        for (command, all) in [("RPUSH l0", &small), ("SADD s0", &small), ("RPUSH r0", &large)] {
            fill(client, command, all).await?;
        }
        let (replies, ends): ([Cell<usize>; 6], _) = (Default::default(), Cell::new(false));
        let work = [
            &["LMOVE l0 l1 LEFT RIGHT", "LMOVE l0 l1 RIGHT LEFT", "LMOVE l1 l0 RIGHT LEFT"][..],
            &["LMOVE l1 l0 LEFT RIGHT", "LMOVE l0 l0 LEFT RIGHT", "LMOVE l0 l1 LEFT LEFT"],
            &["SMOVE s0 s1 #"],
            &["SUNIONSTORE union s0 s1"],
            &["RPUSHX r0 x", "RPUSHX r1 x"],
            &["RENAME r0 r1", "RENAME r1 r0"],
        ];
        let clients = (0..6).map(|n| repeat(&addrs[n % 2], work[n], (&replies[n], &ends)));
        let faults = async {
            for kills in [true, false] {
                let before = replies.each_ref().map(Cell::get);
                let grew = async || {
                    ensure!(
                        replies.iter().zip(before).all(|(now, then)| now.get() >= then + 2),
                        "{replies:?}"
                    );
                    Ok(())
                };
                eventually("every client has replies", LIMIT, grew).await?;
                if kills {
                    cluster.node_mut(2)?.kill9()?;
                }
            }
            ends.set(true);
            Ok(())
        };
        let (answers, ()) = tokio::try_join!(futures::future::try_join_all(clients), faults)?;
        ensure!(answers[3].iter().all(|len| matches!(len, Value::Nil | Value::Int(300))), "{:?}", answers[3]);
        let mut both = async |command: &str| {
            let [first, second] = ["0", "1"].map(|key| line(&command.replace('#', key)));
            let reads = redis::pipe().atomic().add_command(first).add_command(second).clone();
            let read = async || client.pipeline::<Vec<Vec<String>>>(&reads).await;
            anyhow::Ok(eventually("both keys are read", LIMIT, read).await?.concat())
        };
        for mut found in [both("LRANGE l# 0 -1").await?, both("SMEMBERS s#").await?] {
            found.sort();
            ensure!(found == small, "{} distinct of {}", BTreeSet::from_iter(&found).len(), found.len());
        }
        let renamed = both("LRANGE r# 0 -1").await?;
        let count = |fits: fn(&Value) -> bool| answers[4].iter().filter(|answer| fits(answer)).count();
        let (pushed, unknown) =
            (count(|len| matches!(len, Value::Int(1..))), count(|len| *len == Value::Nil));
        ensure!(renamed.starts_with(&large), "the renamed list has changed");
        ensure!((pushed..=pushed + unknown).contains(&(renamed.len() - LARGE)), "{pushed} pushes");
        Ok(())
    });
}
