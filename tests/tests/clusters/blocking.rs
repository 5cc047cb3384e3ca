//! Blocking commands through any node, and pops that take effect once while nodes die.

mod gone;
mod outage;
mod rights;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::{Builder, eventually, with_cluster};
use tokio::task::{block_in_place, spawn_blocking};

use super::calls::{ask, shown, talk};

const LIMIT: Duration = Duration::from_secs(240);

/// Sends a command without reading its reply.
fn send(wire: &mut Wire, line: &str) -> Result<()> {
    wire.send(&encoded(&line.split(' ').map(|word| word.as_bytes().to_vec()).collect()))
}

/// A client that waits in a command.
struct Waiting {
    wire: Wire,
    id: String,
}

impl Waiting {
    /// Returns when the node lists the client as blocked.
    async fn on(addr: &str, line: &str) -> Result<Self> {
        let (mut wire, mut other) = (Wire::connect(addr)?, Wire::connect(addr)?);
        let id = ask(&mut wire, "CLIENT ID")?;
        send(&mut wire, line)?;
        let is_blocked = async || {
            let listed = ask(&mut other, &format!("CLIENT LIST ID {id}"))?;
            ensure!(listed.contains(" flags=b "), "{listed}");
            Ok(())
        };
        eventually(line, LIMIT, is_blocked).await?;
        Ok(Self { wire, id })
    }

    fn gets(&mut self, expected: &str) -> Result<()> {
        let reply = shown(&block_in_place(|| self.wire.read())?);
        ensure!(reply == expected, "{reply}, not {expected}");
        Ok(())
    }
}

pub(crate) async fn until_reply(wire: &mut Wire, line: &str, part: &str) -> Result<()> {
    let has_it = async || {
        let reply = ask(wire, line)?;
        ensure!(reply.contains(part), "{reply}");
        Ok(())
    };
    eventually(line, LIMIT, has_it).await
}

#[test]
fn each_command_waits_through_any_node_for_keys_of_any_partition() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        let mut other = Wire::connect(&addrs[0])?;
        talk(&mut other, &[("XGROUP CREATE events workers $ MKSTREAM", "OK")])?;
        for (round, addr) in (1..).zip(&addrs) {
            let (add, entry) = (format!("XADD events {round}-1 f v"), format!("events {round}-1 f v"));
            let (add_later, later) = (format!("XADD events {round}-2 f v"), format!("events {round}-2 f v"));
            for (waits, push, expected) in [
                ("BLPOP a b c 0", "RPUSH c x", "c x"),
                ("BRPOP {t}a {t}b 0", "RPUSH {t}b x", "{t}b x"),
                ("BLMPOP 0 2 a b RIGHT COUNT 5", "RPUSH b x y", "b y x"),
                ("BLMOVE a target LEFT RIGHT 0", "RPUSH a x", "x"),
                ("BRPOPLPUSH a target 0", "EVAL return(redis.call('RPUSH','a','y')) 0", "y"),
                ("BZPOPMIN a b 0", "ZADD b 1.5 m", "b m 1.5"),
                ("BZPOPMAX a 0", "ZADD a 2 m", "a m 2"),
                ("BZMPOP 0 2 a b MIN COUNT 2", "ZADD a 1 m 2 n", "a m 1 n 2"),
                ("XREADGROUP GROUP workers w BLOCK 0 STREAMS events >", &add, &entry),
                ("XREAD BLOCK 0 STREAMS a events $ $", &add_later, &later),
            ] {
                let mut waiting = Waiting::on(addr, waits).await?;
                ask(&mut other, push)?;
                waiting.gets(expected)?;
            }
            talk(&mut other, &[("EXISTS a b c", "0"), ("XGROUP SETID events workers $", "OK")])?;
        }
        talk(&mut other, &[("LRANGE target 0 -1", "y y y x x x"), ("BLPOP a b 0.01", "null")])?;
        talk(&mut other, &[("MULTI", "OK"), ("BLPOP a 0", "QUEUED"), ("EXEC", "null")])?;
        talk(&mut other, &[("BLPOP a events 0", "WRONGTYPE*"), ("BLPOP a -1", "ERR timeout is negative")])?;

        // On one node the order is that of their arrival, whichever node is the primary.
        for addr in &addrs {
            let mut line = Vec::new();
            for _ in 0..4 {
                line.push(Waiting::on(addr, "BLPOP jobs 0").await?);
            }
            talk(&mut other, &[("RPUSH jobs 0 1 2 3", "4")])?;
            line.iter_mut().enumerate().try_for_each(|(place, it)| it.gets(&format!("jobs {place}")))?;
        }
        Ok(())
    });
}

#[test]
fn wait_ends_with_its_client_by_unblock_and_follows_its_database() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut other = Wire::connect(&addr)?;
        for (how, reply) in [("TIMEOUT", "null"), ("ERROR", "UNBLOCKED client unblocked via CLIENT UNBLOCK")]
        {
            let mut waiting = Waiting::on(&addr, "BLPOP jobs 0").await?;
            until_reply(&mut other, "INFO clients", "blocked_clients:1").await?;
            send(&mut waiting.wire, "ECHO next")?;
            talk(&mut other, &[(&format!("CLIENT UNBLOCK {} {how}", waiting.id), "1")])?;
            waiting.gets(reply)?;
            waiting.gets("next")?;
            talk(&mut other, &[(&format!("CLIENT UNBLOCK {}", waiting.id), "0")])?;
        }

        // The node must notice the end of a client, although a further command of it waits.
        let mut gone = Waiting::on(&addr, "BLPOP jobs 0").await?;
        send(&mut gone.wire, "PING")?;
        drop(gone);
        until_reply(&mut other, "INFO clients", "blocked_clients:0").await?;
        talk(&mut other, &[("RPUSH jobs kept", "1"), ("LPOP jobs", "kept")])?;

        let mut waiting = Waiting::on(&addr, "BLPOP jobs 0").await?;
        talk(&mut other, &[("SET jobs text", "OK"), ("SELECT 1", "OK"), ("RPUSH jobs swapped", "1")])?;
        talk(&mut other, &[("SWAPDB 0 1", "OK")])?;
        waiting.gets("jobs swapped")?;

        let mut waiting = Waiting::on(&addr, "BLPOP jobs 0").await?;
        cluster.node_mut(0)?.stop().await?;
        ensure!(waiting.wire.read_to_end()?.is_empty(), "a stop closes the connection without a reply");
        Ok(())
    });
}

/// Jobs that pass through node 0, while other nodes fail.
#[derive(Default)]
struct Jobs {
    is_stopped: AtomicBool,
    /// Number of each job's deliveries; a job is listed once it is acknowledged or delivered.
    delivered: Mutex<BTreeMap<String, u32>>,
    count: AtomicU64,
}

#[test]
fn pop_takes_from_its_first_key_when_one_transaction_fills_all() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let [mut worker, mut producer] =
            [0, 1].map(|node| Wire::connect(&cluster.nodes()[node].addr()).unwrap());
        for round in 0..100 {
            send(&mut producer, "MULTI")?;
            send(&mut producer, &format!("RPUSH high{round} job"))?;
            send(&mut producer, &format!("RPUSH low{round} job"))?;
            send(&mut producer, "EXEC")?;
            talk(&mut worker, &[(&format!("BLPOP high{round} low{round} 0"), "high*")])?;
            (0..4).try_for_each(|_| producer.read().map(drop))?;
        }
        Ok(())
    });
}

/// Number of the queues, and of their workers: enough that each node is the primary of some.
const QUEUES: usize = 12;

/// The loop of a client, with the address of its node and the number of its queue.
type Work = fn(&Jobs, &str, usize) -> Result<()>;

impl Jobs {
    fn produce(&self, addr: &str, queue: usize) -> Result<()> {
        let mut wire = Wire::connect(addr)?;
        for job in (0..).take_while(|_| !self.is_stopped.load(Ordering::SeqCst)) {
            let reply = ask(&mut wire, &format!("RPUSH queue{queue} {queue}-{job}"))?;
            ensure!(reply.parse::<u64>().is_ok(), "RPUSH: {reply}");
            self.delivered
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .entry(format!("{queue}-{job}"))
                .or_default();
        }
        ask(&mut wire, &format!("RPUSH queue{queue} end")).map(drop)
    }

    fn consume(&self, addr: &str, queue: usize) -> Result<()> {
        let (mut wire, key) = (Wire::connect(addr)?, format!("queue{queue}"));
        let script = format!("EVAL return(redis.call('LPOP',ARGV[1])) 0 {key}");
        for line in [format!("BLPOP {key} 0"), format!("LPOP {key}"), script].iter().cycle() {
            match ask(&mut wire, line)?.trim_start_matches(&format!("{key} ")) {
                "null" => {}
                "end" => break,
                job => {
                    ensure!(job.starts_with(&format!("{queue}-")), "{line}: {job}");
                    *self
                        .delivered
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .entry(job.to_owned())
                        .or_default() += 1;
                    self.count.fetch_add(1, Ordering::SeqCst);
                }
            }
        }
        Ok(())
    }

    async fn wait_for_more(&self) -> Result<()> {
        let wanted = self.count.load(Ordering::SeqCst) + 300;
        let has_them = async || {
            ensure!(self.count.load(Ordering::SeqCst) >= wanted);
            Ok(())
        };
        eventually("jobs are delivered", LIMIT / 4, has_them).await
    }
}

#[test]
fn each_job_is_pushed_and_popped_once_without_an_error_while_nodes_die_and_join() {
    let builder = Builder::new(3).sync("always").arg("--request-timeout-ms", "25000");
    with_cluster(builder, LIMIT, async |cluster| {
        let (jobs, addr) = (Arc::new(Jobs::default()), cluster.node(0)?.addr());
        let start = |(queue, work): (usize, Work)| {
            let (jobs, addr) = (Arc::clone(&jobs), addr.clone());
            spawn_blocking(move || work(&jobs, &addr, queue))
        };
        let clients =
            (0..QUEUES).flat_map(|queue| [start((queue, Jobs::produce)), start((queue, Jobs::consume))]);
        let clients: Vec<_> = clients.collect();
        let mut idle = Waiting::on(&addr, "BLPOP i0 i1 i2 i3 i4 i5 i6 i7 0").await?;
        let faults = async {
            for node in [1, 2] {
                jobs.wait_for_more().await?;
                cluster.node_mut(node)?.kill9()?;
                jobs.wait_for_more().await?;
                cluster.node_mut(node)?.restart().await?;
                cluster.wait_converged(LIMIT).await?;
            }
            cluster.add_node().await?;
            cluster.wait_converged(LIMIT).await
        };
        let faults = faults.await;
        jobs.is_stopped.store(true, Ordering::SeqCst);
        for client in clients {
            client.await??;
        }
        faults?;
        let wrong = Vec::from_iter(
            jobs.delivered
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone()
                .into_iter()
                .filter(|(_, it)| *it != 1),
        );
        ensure!(wrong.is_empty(), "jobs and their deliveries: {wrong:?}");
        talk(&mut Wire::connect(&cluster.node(3)?.addr())?, &[("RPUSH i5 late", "1")])?;
        idle.gets("i5 late")
    });
}

#[test]
fn reader_of_new_entries_gets_those_that_arrive_during_a_failover() {
    let builder = Builder::new(3).sync("always").arg("--request-timeout-ms", "25000");
    with_cluster(builder, LIMIT, async |cluster| {
        let (addr, mut readers) = (cluster.node(0)?.addr(), Vec::new());
        let mut other = Wire::connect(&addr)?;
        for queue in 0..QUEUES {
            talk(&mut other, &[(&format!("XADD s{queue} 1-1 f old"), "1-1")])?;
            readers.push(Waiting::on(&addr, &format!("XREAD BLOCK 0 STREAMS s{queue} $")).await?);
        }
        cluster.node_mut(1)?.kill9()?;
        // All at once, so that they reach the next primary before the lines of the readers do.
        (0..QUEUES).try_for_each(|queue| send(&mut other, &format!("XADD s{queue} 2-1 f new")))?;
        readers.iter_mut().enumerate().try_for_each(|(queue, it)| it.gets(&format!("s{queue} 2-1 f new")))
    });
}
