//! Transactions over several slots, through any node: while a node is killed, and what they write to disk.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::redis_clients::kill_one;

const LIMIT: Duration = Duration::from_secs(120);
/// Keys without a common hash tag: nearly all are in partitions of their own.
const ACCOUNTS: usize = 12;
const BALANCE: i64 = 1_000;
/// Minimum time of the load: it covers the kill and the return of the node.
const LOAD: Duration = Duration::from_secs(10);
/// Each client needs more answered transfers, and more answered reads, than this. On a slow machine the load
/// lasts until it has them, up to [`LOAD_MAX`].
const ANSWERS: u64 = 50;
const LOAD_MAX: Duration = Duration::from_secs(60);
const CLIENTS: u64 = 4;
/// Clients whose votes are open in one partition at one time.
const VOTERS: usize = 48;
/// Upper bound of the times that each copy writes a byte of their values.
const WRITES_OF_A_BYTE: usize = 8;

fn account(number: usize) -> String {
    format!("account-{number}")
}

/// Executes these commands as one transaction. Returns their replies, or `None` if the outcome is unknown or
/// nothing was done.
fn execute(wire: &mut Wire, commands: &[Vec<String>]) -> Result<Option<Vec<Reply>>> {
    wire.ask(&["MULTI"])?;
    for command in commands {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        ensure!(wire.ask(&words)? == Reply::Status(b"QUEUED".to_vec()), "{command:?} was not queued");
    }
    let reply = wire.ask(&["EXEC"])?;
    Ok(reply.elements().map(<[Reply]>::to_vec))
}

/// Reads all accounts at one moment.
fn sum(wire: &mut Wire) -> Result<Option<i64>> {
    let read = |number| vec!["GET".to_owned(), account(number)];
    let Some(replies) = execute(wire, &(0..ACCOUNTS).map(read).collect::<Vec<_>>())? else { return Ok(None) };
    let number = |reply: &Reply| match reply {
        Reply::Bulk(text) => String::from_utf8_lossy(text).parse::<i64>().context("a balance"),
        other => bail!("a balance is {other:?}"),
    };
    replies.iter().map(number).sum::<Result<i64>>().map(Some)
}

/// Moves an amount as a script.
const TRANSFER: &str = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])";

/// Moves amounts between accounts, and reads their sum, through random nodes. Returns how many transfers and
/// reads were answered.
fn transfer(addrs: &[String], seed: u64) -> Result<(u64, u64)> {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut transfers, mut reads) = (0, 0);
    let began = Instant::now();
    while began.elapsed() < LOAD || transfers.min(reads) <= ANSWERS && began.elapsed() < LOAD_MAX {
        let addr = addrs.choose(&mut rng).context("a node")?;
        // The node may be down.
        let Ok(mut wire) = Wire::connect(addr) else { continue };
        for _ in 0..20 {
            let amount = rng.random_range(1..100_i64).to_string();
            let (from, to) = (rng.random_range(0..ACCOUNTS), rng.random_range(0..ACCOUNTS));
            let change = |name: &str, number| vec![name.to_owned(), account(number), amount.clone()];
            let done = if rng.random() {
                let reply = wire.ask(&["EVAL", TRANSFER, "2", &account(from), &account(to), &amount]);
                reply.map(|reply| matches!(reply, Reply::Integer(_)))
            } else {
                let changes = [change("DECRBY", from), change("INCRBY", to)];
                execute(&mut wire, &changes).map(|done| done.is_some())
            };
            let Ok(done) = done else { break };
            transfers += u64::from(done);
            let Ok(sum) = sum(&mut wire) else { break };
            if let Some(sum) = sum {
                ensure!(sum == ACCOUNTS as i64 * BALANCE, "through {addr} the accounts have {sum} together");
                reads += 1;
            }
        }
    }
    Ok((transfers, reads))
}

#[test]
fn transfers_between_slots_are_whole_through_any_node_while_one_is_killed() {
    with_cluster(Builder::new(3).sync("interval:20"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        let mut wire = Wire::connect(&cluster.node(0)?.addr())?;
        let balance = BALANCE.to_string();
        let pairs = (0..ACCOUNTS).flat_map(|number| [account(number), balance.clone()]);
        let all: Vec<String> = std::iter::once("MSETNX".to_owned()).chain(pairs).collect();
        let words: Vec<&str> = all.iter().map(String::as_str).collect();
        ensure!(wire.ask(&words)? == Reply::Integer(1), "the accounts were not opened");
        ensure!(wire.ask(&words)? == Reply::Integer(0), "the accounts were opened twice");
        ensure!(wire.ask(&["DBSIZE"])? == Reply::Integer(ACCOUNTS as i64), "other keys are counted");

        let clients = (0..CLIENTS).map(|seed| {
            let addrs = addrs.clone();
            tokio::task::spawn_blocking(move || transfer(&addrs, seed))
        });
        let clients: Vec<_> = clients.collect();
        kill_one(cluster).await?;
        for client in clients {
            let (transfers, reads) = client.await??;
            ensure!(
                transfers > ANSWERS && reads > ANSWERS,
                "only {transfers} transfers and {reads} reads were answered"
            );
        }
        // Nothing of the transactions is left: no lock, and no note of a node.
        let mut wire = Wire::connect(&cluster.node(2)?.addr())?;
        eventually("all accounts can be changed", Duration::from_secs(10), async || {
            ensure!(sum(&mut wire)? == Some(ACCOUNTS as i64 * BALANCE), "the sum has changed");
            ensure!(wire.ask(&["DBSIZE"])? == Reply::Integer(ACCOUNTS as i64), "other keys are counted");
            for number in 0..ACCOUNTS {
                let reply = wire.ask(&["INCRBY", &account(number), "0"])?;
                ensure!(matches!(reply, Reply::Integer(_)), "{reply:?}");
            }
            Ok(())
        })
        .await
    });
}

/// Returns the bytes of the data files of all nodes.
async fn disk_bytes(cluster: &Cluster) -> Result<usize> {
    let mut sum = 0;
    for node in cluster.nodes() {
        let info: String = node.client().await?.ask(&redis::cmd("INFO")).await?;
        let bytes = info.lines().find_map(|line| line.strip_prefix("caskade_disk_bytes:"));
        sum += bytes.context("INFO lacks the bytes of the data files")?.parse::<usize>()?;
    }
    Ok(sum)
}

/// Lets each client of the first `nodes` nodes write its value under one hash tag, and a counter outside it.
async fn vote_together(cluster: &Cluster, nodes: usize, value_bytes: usize, rounds: usize) -> Result<()> {
    let mut clients = Vec::new();
    for number in 0..VOTERS {
        clients.push(cluster.node(number % nodes)?.client().await?);
    }
    let mut voters = JoinSet::new();
    for (number, mut client) in clients.into_iter().enumerate() {
        let mut transaction = redis::pipe();
        transaction.atomic().set(format!("{{tag}}{number}"), vec![b'v'; value_bytes]).ignore();
        transaction.incr(format!("counter-{nodes}-{value_bytes}-{number}"), 1);
        voters.spawn(async move {
            for round in 1..=rounds {
                let (count,): (usize,) = client.pipeline(&transaction).await?;
                ensure!(count == round, "the counter is {count} in round {round}");
            }
            Ok(())
        });
    }
    voters.join_all().await.into_iter().collect()
}

#[test]
fn vote_costs_by_its_own_size_however_many_are_open() {
    // No merge removes a file while the bytes are counted.
    let builder = Builder::new(3).arg("--merge-trigger", "100").arg("--merge-small-file", "0");
    with_cluster(builder, LIMIT, async |cluster| {
        for (nodes, value_bytes, rounds) in [(1, 20_000, 4), (3, 20_000, 4), (3, 600_000, 1)] {
            let before = disk_bytes(cluster).await?;
            vote_together(cluster, nodes, value_bytes, rounds).await?;
            // A walk waits until all shares are applied.
            cluster.node(0)?.client().await?.ask::<usize>(&redis::cmd("DBSIZE")).await?;
            let written = disk_bytes(cluster).await?.saturating_sub(before);
            let of_copies = 2 * VOTERS * value_bytes * rounds;
            ensure!(
                (of_copies..=WRITES_OF_A_BYTE * of_copies).contains(&written),
                "clients of {nodes} nodes with values of {value_bytes} bytes: {written} bytes for {of_copies}"
            );
        }
        Ok(())
    });
}
