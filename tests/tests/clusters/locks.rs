//! Clients fight over locks while nodes die, stop and have wrong clocks: no two hold a lock at one time, and
//! fencing tokens only grow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, Faketime, with_cluster};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const CLIENTS: u64 = 20;
const LOCKS: usize = 5;
/// Duration of the fight; `CASKADE_LOCKS_SECONDS` sets another one.
const SECONDS: u64 = 20;
/// On a busy machine the fight continues, for at most [`LONGER_MAX`], until each lock was taken more often.
const TAKEN: u64 = 100;
const LONGER_MAX: Duration = Duration::from_secs(90);
/// Time to live of a lock.
const LEASE_MS: u64 = 1_500;
/// Part of it that a client does not use: cluster time may be wrong by less.
const MARGIN_MS: u64 = 300;
/// Interval between the tries of a client that finds locks taken.
const TICK_US: u32 = 10_000;
/// Seconds by which the nodes' wall clocks are ahead.
const AHEAD_S: [i64; 3] = [0, 3, -3];

/// Another system, which the locks protect. It knows only the fencing tokens.
#[derive(Default)]
struct Guarded {
    /// Owner, and until when it may believe that it holds the lock.
    holder: Option<(String, Instant)>,
    newest: i64,
    taken: u64,
    late: u64,
}

impl Guarded {
    fn enter(&mut self, token: i64, owner: &str, until: Instant) -> Result<()> {
        if let Some((other, valid)) = &self.holder {
            ensure!(*valid <= Instant::now(), "{owner} has the lock while {other} holds it");
        }
        ensure!(token > self.newest, "token {token} is not above {}", self.newest);
        (self.newest, self.holder) = (token, Some((owner.to_owned(), until)));
        self.taken += 1;
        Ok(())
    }

    /// Writes with a token: a late holder is rejected.
    fn write(&mut self, token: i64) -> bool {
        self.late += u64::from(token < self.newest);
        token == self.newest
    }

    fn leave(&mut self, owner: &str) {
        self.holder.take_if(|(holder, _)| holder == owner);
    }
}

type Resources = BTreeMap<String, Mutex<Guarded>>;

fn fight(addrs: &[String], resources: &Resources, number: u64, stopped: &AtomicBool) -> Result<()> {
    let (mut rng, mut tries) = (StdRng::seed_from_u64(number), 0);
    while !stopped.load(Ordering::Relaxed) {
        // The node may be down, or stop.
        let Ok(mut wire) = Wire::connect(addrs.choose(&mut rng).context("a node")?) else { continue };
        for _ in 0..rng.random_range(5..50) {
            tries += 1;
            let names: Vec<&String> = resources.keys().collect();
            let name = *names.choose(&mut rng).context("a lock")?;
            if take(&mut wire, name, &format!("{number}-{tries}"), resources, &mut rng)?.is_none() {
                break;
            }
        }
    }
    Ok(())
}

/// Sleeps until the next tick. All clients wake together, so that their requests for a free lock collide.
fn wait_for_tick() -> Result<()> {
    let past_us = SystemTime::now().duration_since(UNIX_EPOCH)?.subsec_micros() % TICK_US;
    std::thread::sleep(Duration::from_micros((TICK_US - past_us).into()));
    Ok(())
}

/// Takes a lock if it is free, works, and releases it. Returns `None` if the node did not answer.
fn take(
    wire: &mut Wire,
    name: &str,
    owner: &str,
    resources: &Resources,
    rng: &mut StdRng,
) -> Result<Option<()>> {
    let guarded =
        || resources.get(name).and_then(|guarded| guarded.lock().ok()).context("a guarded resource");
    let (asked, lease) = (Instant::now(), LEASE_MS.to_string());
    let Ok(reply) = wire.ask(&["CASK.CAS", name, "0", owner, "PX", &lease]) else { return Ok(None) };
    let token = match reply {
        Reply::Integer(token) => token,
        reply if reply.is_null() => {
            wait_for_tick()?;
            return Ok(Some(()));
        }
        // Nothing was done, or the outcome is unknown: the lock may be taken until it expires.
        Reply::Error(_) => return Ok(None),
        other => bail!("{other:?}"),
    };
    let until = asked + Duration::from_millis(LEASE_MS - MARGIN_MS);
    if Instant::now() < until {
        guarded()?.enter(token, owner, until)?;
    }
    // Some clients stop for longer than their lease, and write nevertheless.
    let is_slow = rng.random_ratio(1, 50);
    std::thread::sleep(Duration::from_millis(if is_slow { 2 * LEASE_MS } else { rng.random_range(0..5) }));
    let wrote = guarded()?.write(token);
    ensure!(wrote || Instant::now() >= until, "{owner} holds {name}, and its write was rejected");
    guarded()?.leave(owner);
    Ok(wire.ask(&["DELIFEQ", name, owner]).ok().map(|_| ()))
}

/// Kills or stops one node after the other.
async fn disturb(cluster: &mut Cluster, resources: &Resources, end: Instant) -> Result<()> {
    let is_rare = |guarded: &Mutex<Guarded>| guarded.lock().is_ok_and(|guarded| guarded.taken <= TAKEN);
    for round in 0.. {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let longer = if resources.values().any(is_rare) { LONGER_MAX } else { Duration::ZERO };
        if Instant::now() >= end + longer {
            break;
        }
        let node = cluster.node_mut(round % AHEAD_S.len())?;
        if round % 2 == 0 {
            node.kill9()?;
            tokio::time::sleep(Duration::from_secs(1)).await;
            node.restart().await?;
        } else {
            node.pause()?;
            tokio::time::sleep(Duration::from_secs(3)).await;
            node.resume()?;
        }
        cluster.wait_converged(Duration::from_secs(60)).await?;
    }
    Ok(())
}

#[test]
fn no_two_clients_hold_a_lock_while_nodes_die_and_stop_with_wrong_clocks() {
    let seconds = std::env::var("CASKADE_LOCKS_SECONDS").ok().and_then(|text| text.parse().ok());
    let length = Duration::from_secs(seconds.unwrap_or(SECONDS));
    let mut builder = Builder::new(AHEAD_S.len()).sync("interval:20");
    if let Some(faketime) = Faketime::find().unwrap_or_else(|error| panic!("{error:#}")) {
        for (node, ahead_s) in AHEAD_S.into_iter().enumerate() {
            for (name, value) in faketime.variables(ahead_s) {
                builder = builder.node_variable(node, name, &value);
            }
        }
    }
    with_cluster(builder, length + LONGER_MAX + Duration::from_secs(150), async |cluster| {
        let names = (0..LOCKS).map(|number| (format!("lock-{number}"), Mutex::default()));
        let (resources, stopped): (Arc<Resources>, _) =
            (Arc::new(names.collect()), Arc::new(AtomicBool::new(false)));
        let clients = (0..CLIENTS).map(|number| {
            let (addrs, resources, stopped) = (cluster.addrs(), Arc::clone(&resources), Arc::clone(&stopped));
            tokio::task::spawn_blocking(move || fight(&addrs, &resources, number, &stopped))
        });
        let clients: Vec<_> = clients.collect();
        let disturbed = disturb(cluster, &resources, Instant::now() + length).await;
        stopped.store(true, Ordering::Relaxed);
        for client in clients {
            client.await??;
        }
        disturbed?;
        for (name, guarded) in &*resources {
            let Guarded { taken, late, .. } =
                &*guarded.lock().map_err(|_| anyhow::anyhow!("a client panicked"))?;
            ensure!(*taken > TAKEN, "{name} was taken {taken} times, with {late} late writes");
        }
        Ok(())
    });
}
