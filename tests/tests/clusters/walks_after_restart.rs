//! Walks, feeds and exports see every acknowledged transaction: also right after a restart of all nodes, when
//! its shares are only prepared, and under a steady load of transactions.
//!
//! A kill meets a prepared share only by chance. So the tests write the state that such a kill leaves into
//! the stores of the stopped nodes.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, partition_of, reserved_key};
use caskade_engine::{Options, Record};
use caskade_tests::memcached::Line;
use caskade_tests::{Builder, Client, Cluster, binary, eventually, run_for, with_cluster};
use futures::future::try_join_all;
use redis::{Cmd, FromRedisValue, Value, cmd};

const LIMIT: Duration = Duration::from_secs(240);
const SERVED_MAX: Duration = Duration::from_secs(90);
/// Committed transactions of one round: enough that every node is the primary of a participant.
const COMMITTED: usize = 12;

/// A transaction that writes two keys; the partition of the first one decides it.
struct Transaction {
    keys: [String; 2],
    is_committed: bool,
}

/// Returns the transactions of a round; the last one is not committed. Each key has a partition of its own.
fn transactions(round: usize) -> Vec<Transaction> {
    let mut used = BTreeSet::new();
    let keys = (0..).map(|number| format!("key-{number}"));
    let keys = keys.filter(|key| used.insert(partition_of(key.as_bytes())));
    let keys: Vec<String> = keys.skip(round * 2 * (COMMITTED + 1)).take(2 * (COMMITTED + 1)).collect();
    let transaction = |(index, keys): (usize, &[String; 2])| Transaction {
        keys: keys.clone(),
        is_committed: index < COMMITTED,
    };
    keys.as_chunks().0.iter().enumerate().map(transaction).collect()
}

/// Returns a partition's number as bincode encodes it.
fn encoded(partition: Partition) -> Vec<u8> {
    match u8::try_from(partition) {
        Ok(small @ ..251) => vec![small],
        _ => [&[251][..], &partition.to_le_bytes()].concat(),
    }
}

/// Returns the records of a transaction after its decision and before its participant has applied its share.
/// The journals have layout 1 of `node/data/src/partition/locks.rs`.
fn records(id: u8, Transaction { keys: [first, second], is_committed }: &Transaction) -> Vec<Record> {
    let record = |key: Vec<u8>, version, value: Vec<u8>| Record {
        key: key.into(),
        version,
        expiry_ms: 0,
        user_flags: 0,
        value: Some(value.into()),
    };
    let journal = |partition, version, held: &[&[u8]]| {
        let value = [&[1, 1, id][..], &held.concat()].concat();
        record(reserved_key(partition, "transactions"), version, value)
    };
    let one_key = |key: &str| [&[1, key.len() as u8], key.as_bytes()].concat();
    let (decider, participant) = (partition_of(first.as_bytes()), partition_of(second.as_bytes()));
    // One write of the value "v" without flags and expiry, and no events.
    let share = [&one_key(second)[..], &[1, 1, b'v', 0, 0, 0]].concat();
    let prepared: [&[u8]; 5] = [&one_key(second), &[0], &encoded(decider), &one_key(first), &share];
    let mut records = vec![journal(participant, 1, &prepared)];
    if *is_committed {
        records.push(record(first.clone().into_bytes(), 1, b"v".to_vec()));
        records.push(journal(decider, 2, &[&[0, 1, 1], &encoded(participant), &[1]]));
    }
    records
}

/// Kills all nodes, and starts them with the prepared shares of a round. Returns the keys of the committed
/// transactions.
async fn restart_with_shares(cluster: &mut Cluster, round: usize) -> Result<BTreeSet<String>> {
    cluster.wait_converged(SERVED_MAX).await?;
    cluster.kill9_all()?;
    let transactions = transactions(round);
    for node in cluster.nodes() {
        let (store, _) = Store::open(Options::new(node.data_dir().join("store")))?;
        store.apply((1..).zip(&transactions).flat_map(|(id, one)| records(id, one)).collect())?;
        store.close()?;
    }
    cluster.restart_all().await?;
    Ok(transactions.into_iter().filter(|one| one.is_committed).flat_map(|one| one.keys).collect())
}

/// Returns the first reply that is no error.
async fn first_reply<T: FromRedisValue>(addr: &str, command: &Cmd) -> Result<T> {
    eventually("a reply", SERVED_MAX, async || Ok(Client::connect(addr).await?.ask(command).await?)).await
}

/// Returns the first answer of the memcached port that ends as expected.
async fn first_answer(addr: String, command: &'static str, end: &str) -> Result<String> {
    eventually(command, SERVED_MAX, async || {
        let (addr, line) = (addr.clone(), format!("{command}\r\n").into_bytes());
        let answers = tokio::task::spawn_blocking(move || Line::connect(&addr)?.ask(&[line])).await??;
        let answer = String::from_utf8(answers.concat())?;
        ensure!(answer.trim_end().ends_with(end), "{answer}");
        Ok(answer)
    })
    .await
}

/// Returns the output of the first run of `caskctl` that succeeds.
async fn first_output(addr: &str, args: &[&str]) -> Result<String> {
    eventually("caskctl succeeds", SERVED_MAX, async || {
        let mut command = Command::new(binary("caskctl")?);
        command.args(["--json", "--addr", addr]).args(args);
        run_for(command, SERVED_MAX).await?.success()
    })
    .await
}

/// Returns how many keys of clients `CASK.CHANGES` lists in the partitions of these keys.
async fn changed_keys(addr: &str, keys: &BTreeSet<String>) -> Result<usize> {
    type Change = (Vec<u8>, Value, u64, u64, u64);
    let is_listed = async |key: &String| {
        let command = cmd("CASK.CHANGES").arg(partition_of(key.as_bytes())).arg("FROM").arg(0).clone();
        let (.., changes): (Value, Value, Value, Vec<Change>) = first_reply(addr, &command).await?;
        anyhow::Ok(changes.iter().any(|(changed, ..)| changed == key.as_bytes()))
    };
    Ok(try_join_all(keys.iter().map(is_listed)).await?.into_iter().filter(|listed| *listed).count())
}

/// Returns how many keys each kind of walk finds; all begin at the same time. At `empty_at` there was no key.
async fn found_by_walks(
    cluster: &Cluster,
    keys: &BTreeSet<String>,
    empty_at: &str,
) -> Result<Vec<(&'static str, usize)>> {
    let (addr, folder) = (&cluster.node(0)?.addr(), tempfile::tempdir()?);
    let directory = folder.path().to_str().context("a path")?;
    let field = |text: String, name: &str| {
        let json: serde_json::Value = serde_json::from_str(&text)?;
        json[name].as_u64().map(|number| number as usize).with_context(|| format!("no {name} in {text}"))
    };
    let (all, size) = (cmd("KEYS").arg("*").clone(), cmd("DBSIZE"));
    let prefix = cmd("CASK.PREFIX").arg("key-").clone();
    let backup = ["backup", "create", directory];
    let undo = ["restore", "--prefix", "key-", "--at", empty_at];
    let (all, size, (_, in_order), changed, listing, _, export, undo) = tokio::try_join!(
        first_reply::<Vec<String>>(addr, &all),
        first_reply::<usize>(addr, &size),
        first_reply::<(Value, Vec<String>)>(addr, &prefix),
        changed_keys(addr, keys),
        first_answer(cluster.node(1)?.memcached_addr(), "lru_crawler metadump all", "END"),
        first_output(addr, &backup),
        first_output(addr, &["export", "--format", "jsonl"]),
        first_output(addr, &undo),
    )?;
    let records = format!("{directory}/records");
    let mut command = Command::new(binary("caskctl")?);
    command.args(["export", "--format", "jsonl", "--store", &records]);
    let backup = run_for(command, SERVED_MAX).await?;
    ensure!(backup.code == Some(1) && backup.stderr.contains("lacks the state"), "{}", backup.stderr);
    Ok(vec![
        ("KEYS", all.len()),
        ("DBSIZE", size),
        ("CASK.PREFIX", in_order.len()),
        ("CASK.CHANGES", changed),
        ("metadump", listing.matches("key=").count()),
        ("backup", backup.stdout.lines().count()),
        ("export", export.lines().count()),
        ("restore", field(undo, "deleted")?),
    ])
}

fn three_copies() -> Builder {
    Builder::new(3).replicas(3).arg("--index", "ordered").arg("--history-keep-s", "86400")
}

#[test]
fn every_walk_right_after_a_restart_sees_the_prepared_shares_of_committed_transactions() {
    with_cluster(three_copies(), LIMIT, async |cluster| {
        let (seconds, _): (i64, i64) = cluster.node(0)?.client().await?.ask(&cmd("TIME")).await?;
        let empty_at = jiff::Timestamp::from_second(seconds + 1)?.to_string();
        // The first write is later than that second.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        let keys = restart_with_shares(cluster, 0).await?;
        let found = found_by_walks(cluster, &keys, &empty_at).await?;
        ensure!(found.iter().all(|(_, count)| *count == keys.len()), "of {} keys: {found:?}", keys.len());
        Ok(())
    });
}

#[test]
fn no_key_of_a_committed_transaction_survives_a_flush_right_after_a_restart() {
    with_cluster(three_copies(), LIMIT, async |cluster| {
        for (round, flush) in ["FLUSHALL", "flush_all"].into_iter().enumerate() {
            let keys = restart_with_shares(cluster, round).await?;
            let node = cluster.node(round)?;
            match flush {
                "FLUSHALL" => first_reply::<()>(&node.addr(), &cmd(flush)).await?,
                _ => drop(first_answer(node.memcached_addr(), flush, "OK").await?),
            }
            let left: u64 = first_reply(&node.addr(), cmd("EXISTS").arg(&keys)).await?;
            ensure!(left == 0, "{left} keys have survived {flush}");
        }
        Ok(())
    });
}

#[test]
fn walks_end_while_transactions_keep_their_partitions_busy() {
    const WRITERS: u64 = 16;
    const WALKS: usize = 3;
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        let (addrs, acknowledged, ends) = (cluster.addrs(), AtomicU64::new(0), AtomicBool::new(false));
        let write = async |writer: u64| {
            let mut client = Client::connect(&addrs[0]).await?;
            for number in (0_u64..).take_while(|_| !ends.load(Ordering::SeqCst)) {
                let pairs = ["a", "b"].map(|tag| (format!("{{{tag}}}{writer}-{number}"), "v"));
                if client.ask(cmd("MSETNX").arg(&pairs)).await == Ok(1) {
                    acknowledged.fetch_add(2, Ordering::SeqCst);
                }
            }
            anyhow::Ok(())
        };
        let walk = async {
            let is_busy =
                async || (acknowledged.load(Ordering::SeqCst) > 2 * WRITERS).then_some(()).context("idle");
            eventually("transactions are acknowledged", SERVED_MAX, is_busy).await?;
            for addr in addrs.iter().cycle().take(2 * WALKS) {
                let before = acknowledged.load(Ordering::SeqCst);
                let size: u64 = first_reply(addr, &cmd("DBSIZE")).await?;
                let listed = first_reply::<Vec<String>>(addr, cmd("KEYS").arg("*")).await?.len() as u64;
                ensure!(size.min(listed) >= before, "DBSIZE {size} and KEYS {listed} of {before} keys");
            }
            ends.store(true, Ordering::SeqCst);
            Ok(())
        };
        tokio::try_join!(try_join_all((0..WRITERS).map(write)), walk).map(drop)
    });
}
