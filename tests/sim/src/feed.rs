//! Readers of the feed of changes: each mirrors one partition through any node, while faults happen.
//!
//! A reader checks that versions ascend. Whenever it has read all changes, its mirror must have the digest
//! that the primary computed at that moment: so it has missed no write and no deletion. At the end the mirror
//! must equal the primary's store. Readers pause for seconds, so that merges collect tombstones before they
//! are read; a node must report that as a gap.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_api::feed::Position;
use caskade_data::{ChangesQuery, NewRecords};
use caskade_engine::slots::Partition;
use caskade_engine::{ReadError, Record};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::world::World;

/// Upper bounds of a reader's pause, of the records of a page, and of the wait for a change; drawn for each
/// request.
const PAUSES_MS: [u64; 8] = [20, 20, 200, 200, 200, 200, 1_000, 10_000];
const COUNTS: [u32; 4] = [1, 3, 100, 100];
const WAITS_MS: [u64; 3] = [0, 30, 800];
/// Time-out of a reader for one request.
const PATIENCE: Duration = Duration::from_secs(2);
/// Requests within which a reader of a healed cluster must reach the newest change.
const FINAL_TRIES: usize = 20;
/// Pause after such a try has met a damaged record. An idle scrubber looks for damage twice a second.
const HEALING_PAUSE: Duration = Duration::from_millis(100);

/// The running readers of one simulation.
pub(crate) struct Readers {
    tasks: Vec<JoinHandle<Result<Mirror, String>>>,
    running: watch::Sender<()>,
}

/// Counts of all readers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Followed {
    /// Records received.
    pub(crate) changes: u64,
    /// Gaps that nodes reported.
    pub(crate) gaps: u64,
}

impl Readers {
    /// Starts a reader for each partition.
    pub(crate) fn start(
        world: &Arc<Mutex<World>>,
        seed: u64,
        partitions: impl Iterator<Item = Partition>,
    ) -> Self {
        let running = watch::Sender::new(());
        let start = |partition| {
            let rng = StdRng::seed_from_u64(seed ^ u64::from(partition));
            let reader = Reader { world: Arc::clone(world), rng, partition, mirror: Mirror::default() };
            tokio::spawn(reader.run(running.subscribe()))
        };
        Self { tasks: partitions.map(start).collect(), running }
    }

    /// Lets the readers read the rest, and ends them. The cluster has healed.
    ///
    /// # Errors
    /// A reader missed a change, or received one out of order.
    pub(crate) async fn finish(self) -> Result<Followed, String> {
        drop(self.running);
        let mut all = Followed::default();
        for task in self.tasks {
            let Followed { changes, gaps } = task.await.map_err(|error| error.to_string())??.followed;
            all = Followed { changes: all.changes + changes, gaps: all.gaps + gaps };
        }
        Ok(all)
    }
}

struct Reader {
    world: Arc<Mutex<World>>,
    rng: StdRng,
    partition: Partition,
    mirror: Mirror,
}

impl Reader {
    async fn run(mut self, mut running: watch::Receiver<()>) -> Result<Mirror, String> {
        loop {
            let longest_ms = self.draw(&PAUSES_MS);
            let pause = Duration::from_millis(self.rng.random_range(1..longest_ms));
            if tokio::time::timeout(pause, running.changed()).await.is_ok() {
                break;
            }
            let (count, wait_ms) = (self.draw(&COUNTS), self.draw(&WAITS_MS));
            self.read(count, wait_ms).await?;
        }
        for _ in 0..FINAL_TRIES {
            self.read(u32::MAX, 0).await?;
            match self.equals_primary() {
                Ok(true) => return Ok(self.mirror),
                Ok(false) => {}
                // The comparison can be the first read of a flipped bit, which the node must then heal.
                Err(_) => tokio::time::sleep(HEALING_PAUSE).await,
            }
        }
        Err(self.explain("ends with other records"))
    }

    fn draw<T: Copy + Default>(&mut self, choices: &[T]) -> T {
        choices.choose(&mut self.rng).copied().unwrap_or_default()
    }

    /// Requests one page from any node, and applies it if it arrives.
    async fn read(&mut self, count: u32, wait_ms: u64) -> Result<(), String> {
        let (partition, after) = (self.partition, Some(self.mirror.position.after));
        let count = NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN);
        let (sender, answer) = oneshot::channel();
        {
            let world = self.world.lock();
            // The side that a takeover gave up has another history: its readers must leave it (R10).
            let mut nodes = world.running_members();
            nodes.retain(|number| world.nodes[*number].log.generation() == world.newest_generation());
            let process =
                nodes.choose(&mut self.rng).and_then(|number| world.nodes[*number].process.as_ref());
            let Some(process) = process else { return Ok(()) };
            let (plane, query) =
                (process.node.plane.clone(), ChangesQuery { partition, after, count, wait_ms });
            process.host.spawn(async move { drop(sender.send(plane.changes(query).await)) });
        }
        let Ok(Ok(Ok(page))) = tokio::time::timeout(PATIENCE, answer).await else { return Ok(()) };
        tracing::info!("reader of partition {partition} after {after:?}: {page:?}");
        self.mirror.apply(page).map_err(|why| self.explain(&why))
    }

    /// Describes a failure, with the keys and versions of the mirror and of each node's store.
    fn explain(&self, why: &str) -> String {
        let describe = |record: &Record| {
            let kind = if record.value.is_some() { "" } else { " (tombstone)" };
            format!("\n\t{:?} {}{kind}", record.key, record.version)
        };
        let mut text =
            format!("the reader of partition {} {why}\n  {:?}", self.partition, self.mirror.position);
        text.extend(self.mirror.records.values().map(describe));
        for (number, node) in self.world.lock().nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            text += &format!("\n  node {number}");
            let (stored, _) = process.engine.readable_changes(self.partition, 0, u64::MAX);
            text.extend(stored.records.iter().map(describe));
        }
        text
    }

    fn equals_primary(&self) -> Result<bool, ReadError> {
        let world = self.world.lock();
        let primary = world.log.state().primary(self.partition);
        let process =
            world.nodes.iter().find(|node| Some(node.id) == primary).and_then(|node| node.process.as_ref());
        let Some(process) = process else { return Ok(false) };
        for record in self.mirror.records.values() {
            if process.engine.read(&record.key)?.as_ref() != Some(record) {
                return Ok(false);
            }
        }
        Ok(process.engine.partition_stats(self.partition).digest == self.mirror.digest())
    }
}

/// The live records of a partition, as a reader has received them.
#[derive(Debug, Default)]
pub(crate) struct Mirror {
    pub(crate) position: Position,
    records: BTreeMap<Bytes, Record>,
    pub(crate) followed: Followed,
}

impl Mirror {
    /// Applies a page, or begins again at a gap. Fails if the page shows a missed change.
    pub(crate) fn apply(&mut self, page: NewRecords) -> Result<(), String> {
        let Some(next) = self.position.after_page(page.up_to, page.horizon) else {
            (self.position, self.records) = Default::default();
            self.followed.gaps += 1;
            return Ok(());
        };
        let mut last = std::mem::replace(&mut self.position, next).after;
        for record in page.records {
            if record.version <= last || record.version > page.up_to {
                return Err(format!(
                    "received {record:?} after version {last}, in a page up to {}",
                    page.up_to
                ));
            }
            last = record.version;
            self.followed.changes += 1;
            match record.value {
                Some(_) => self.records.insert(record.key.clone(), record),
                None => self.records.remove(&record.key),
            };
        }
        match page.digest {
            Some(digest) if digest != self.digest() => Err("has missed a change".to_owned()),
            _ => Ok(()),
        }
    }

    fn digest(&self) -> u64 {
        caskade_engine::replicated::digest_of(self.records.values())
    }
}
