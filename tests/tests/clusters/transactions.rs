//! Transactions over several slots, through any node, while a node is killed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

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
