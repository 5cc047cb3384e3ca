//! Moments: a backup and an undo hold each transaction whole or not at all. A backup also holds, with each
//! write, all that were acknowledged before it began (rule R18).
//!
//! Writers move amounts between accounts of several partitions, whose sum is therefore 0. A relay writes
//! numbered keys, each after the former one was acknowledged. A reader takes moments through any node, and
//! reads them some time later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_data::Plane;
use caskade_engine::Record;
use caskade_engine::replicated::digest_of;
use caskade_engine::slots::{Partition, is_reserved, partition_of};
use caskade_kv::{Action, Failure, Operation, Step, Transaction};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use crate::machine::virtual_us;
use crate::past::values_at;
use crate::walks::ask;
use crate::world::World;

/// Hash tags of the keys, each of another partition.
const TAGS: [&str; 5] = ["red", "green", "blue", "black", "white"];
/// Number of writers that move amounts.
const WRITERS: u64 = 2;
/// Upper bounds of the pauses between two transfers of a writer, between two steps of the relay, between two
/// moments, and between a moment and its reading, in milliseconds.
const TRANSFER_PAUSE_MS: u64 = 80;
const RELAY_PAUSE_MS: u64 = 20;
const MOMENT_PAUSE_MS: u64 = 400;
const READ_PAUSE_MS: u64 = 400;
/// Attempts within which a moment of a healed cluster must succeed.
const FINAL_TRIES: usize = 20;
/// Number of times that are looked back at.
const TIMES: usize = 24;

/// The writers and the reader of one simulation.
pub(crate) struct Moments {
    shared: Arc<Shared>,
    reader: JoinHandle<Result<(), String>>,
}

struct Shared {
    world: Arc<Mutex<World>>,
    /// Number of the relay's acknowledged keys.
    relayed: AtomicUsize,
    writes: AtomicBool,
    reads: AtomicBool,
}

impl Moments {
    /// Starts the writers and the reader.
    pub(crate) fn start(world: &Arc<Mutex<World>>, seed: u64) -> Self {
        let (writes, reads) = (AtomicBool::new(true), AtomicBool::new(true));
        let shared = Arc::new(Shared { world: world.clone(), relayed: AtomicUsize::new(0), writes, reads });
        let rng = |task: u64| StdRng::seed_from_u64(seed ^ task);
        for writer in 0..WRITERS {
            tokio::spawn(shared.clone().transfer(rng(writer)));
        }
        tokio::spawn(shared.clone().relay(rng(WRITERS)));
        Self { reader: tokio::spawn(shared.clone().read(rng(WRITERS + 1))), shared }
    }

    /// Stops the writers; the reader continues.
    pub(crate) fn stop_writing(&self) {
        self.shared.writes.store(false, Ordering::SeqCst);
    }

    /// Reads one more moment, ends the reader, and looks back. The cluster has healed.
    ///
    /// # Errors
    /// A moment, or the history of a time, breaks the rule.
    pub(crate) async fn finish(self, rng: &mut StdRng) -> Result<(), String> {
        self.shared.reads.store(false, Ordering::SeqCst);
        self.reader.await.map_err(|error| error.to_string())??;
        // An undo reads the keys first, so that no share is open.
        for key in TAGS.map(account) {
            let read = Operation { key, action: Action::Read };
            if !self.shared.submit(rng, read).await {
                return Ok(());
            }
        }
        look_back(rng, &self.shared.world.lock())
    }
}

impl Shared {
    /// Returns whether an operation through any node was acknowledged.
    async fn submit(&self, rng: &mut StdRng, operation: Operation) -> bool {
        ask(&self.world, rng, |plane| async move { plane.submit(operation).wait().await }).await.is_some()
    }

    async fn transfer(self: Arc<Self>, mut rng: StdRng) {
        while self.writes.load(Ordering::SeqCst) {
            let amount = rng.random_range(1..1_000_000);
            let keys = TAGS.sample(&mut rng, 2).map(|tag| account(tag)).collect::<Vec<_>>();
            let step = |(key, amount): (&Bytes, i64)| {
                Step::One(Operation { key: key.clone(), action: Action::Add(amount) })
            };
            let steps = keys.iter().zip([amount, -amount]).map(step).collect();
            let action = Action::Transaction(Transaction { watched: Vec::new(), steps });
            self.submit(&mut rng, Operation { key: keys[0].clone(), action }).await;
            pause(&mut rng, TRANSFER_PAUSE_MS).await;
        }
    }

    async fn relay(self: Arc<Self>, mut rng: StdRng) {
        while self.writes.load(Ordering::SeqCst) {
            let key = relay_key(self.relayed.load(Ordering::SeqCst));
            if self.submit(&mut rng, Operation { key, action: Action::Add(1) }).await {
                self.relayed.fetch_add(1, Ordering::SeqCst);
            }
            pause(&mut rng, RELAY_PAUSE_MS).await;
        }
    }

    async fn read(self: Arc<Self>, mut rng: StdRng) -> Result<(), String> {
        while self.reads.load(Ordering::SeqCst) {
            self.read_once(&mut rng).await?;
        }
        for _ in 0..FINAL_TRIES {
            if self.read_once(&mut rng).await? {
                return Ok(());
            }
        }
        Err("no moment can be taken, though everything has healed".to_owned())
    }

    /// Takes and checks a moment. Returns whether there was one.
    async fn read_once(&self, rng: &mut StdRng) -> Result<bool, String> {
        pause(rng, MOMENT_PAUSE_MS).await;
        let (before, began_us) = (self.relayed.load(Ordering::SeqCst), virtual_us());
        let delay = Duration::from_millis(rng.random_range(0..READ_PAUSE_MS));
        let Some(values) = ask(&self.world, rng, |plane| {
            read_moment(plane, TAGS.map(|tag| partition_of(tag.as_bytes())).into(), delay)
        })
        .await
        else {
            return Ok(false);
        };
        let wrong = |why: String| format!("the moment that was asked for at {began_us} us {why}");
        let values = values.map_err(wrong)?;
        check_sum(&values).map_err(wrong)?;
        let relayed = values.keys().filter(|key| key.ends_with(b"-relayed")).count();
        match (0..relayed.max(before)).map(relay_key).find(|key| !values.contains_key(key)) {
            Some(key) => Err(wrong(format!("has {relayed} keys of the relay, and lacks {key:?}"))),
            None => Ok(true),
        }
    }
}

async fn pause(rng: &mut StdRng, ms_max: u64) {
    tokio::time::sleep(Duration::from_millis(rng.random_range(1..ms_max))).await;
}

fn account(tag: &str) -> Bytes {
    format!("{{{tag}}}account").into()
}

fn relay_key(number: usize) -> Bytes {
    format!("{{{}}}{number}-relayed", TAGS[number % TAGS.len()]).into()
}

/// Returns the values of a new moment, which is read after `delay`; within it, why its pages are wrong.
pub(crate) async fn read_moment(
    plane: Arc<Plane>,
    partitions: Vec<Partition>,
    delay: Duration,
) -> Result<Result<BTreeMap<Bytes, Bytes>, String>, Failure> {
    let moment = plane.moments().take(virtual_us()).await?;
    tokio::time::sleep(delay).await;
    let mut values = BTreeMap::new();
    let read = async {
        for partition in partitions {
            let records = read_partition(&plane, moment.id, partition).await?;
            let live = || records.iter().filter(|record| record.value.is_some());
            if digest_of(live()) != moment.digests[usize::from(partition)] {
                return Ok(Err(format!("has other records of partition {partition} than its digest")));
            }
            values.extend(live().filter_map(value_of));
        }
        values.extend(moment.completions.iter().filter_map(value_of));
        Ok(Ok(values))
    };
    let read = read.await;
    plane.moments().end(moment.id);
    read
}

fn value_of(record: &Record) -> Option<(Bytes, Bytes)> {
    Some((record.key.clone(), record.value.clone().filter(|_| !is_reserved(&record.key))?))
}

async fn read_partition(plane: &Plane, id: u64, partition: Partition) -> Result<Vec<Record>, Failure> {
    let (mut records, mut next) = (Vec::new(), Some(0));
    while let Some(after) = next {
        let page = plane.moments().read(id, partition, after).await?;
        records.extend(page.records);
        next = page.next;
    }
    Ok(records)
}

fn check_sum(values: &BTreeMap<Bytes, Bytes>) -> Result<(), String> {
    let balance = |tag| str::from_utf8(values.get(&account(tag))?).ok()?.parse::<i64>().ok();
    let balances = TAGS.map(|tag| balance(tag).unwrap_or(0));
    match balances.iter().sum::<i64>() {
        0 => Ok(()),
        _ => Err(format!("has a part of a transaction: the balances are {balances:?}")),
    }
}

/// Checks the accounts at some times, each by the history of any copy that knows it.
fn look_back(rng: &mut StdRng, world: &World) -> Result<(), String> {
    let processes: Vec<_> = world.nodes.iter().filter_map(|node| node.process.as_ref()).collect();
    'times: for (_, time_ms) in world.moments.sample(rng, TIMES).copied().collect::<Vec<_>>() {
        let mut values = BTreeMap::new();
        for key in TAGS.map(account) {
            let known = processes.iter().filter_map(|process| {
                values_at(process, partition_of(&key), [&key].into_iter(), time_ms).ok().flatten()
            });
            let known: Vec<_> = known.collect();
            let Some(of_one_copy) = known.choose(rng) else { continue 'times };
            values.extend(of_one_copy.get(&key).map(|value| (key, value.clone())));
        }
        check_sum(&values).map_err(|why| format!("the history of the time {time_ms} {why}"))?;
    }
    Ok(())
}
