//! Walks: a scan and a read of the feed each see every transaction that was acknowledged before they began.
//!
//! Writers set two new keys of two partitions in each transaction, and no key is deleted. A walker lists one
//! partition after the other through any running node, so also right after a failover or a restart.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_data::{ChangesQuery, Plane};
use caskade_engine::slots::{Partition, partition_of};
use caskade_kv::{Action, Failure, Operation, Outcome, Step, Transaction};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::world::World;

/// Hash tags of the keys, each of another partition.
const TAGS: [&str; 3] = ["north", "south", "west"];
/// Number of writers.
const WRITERS: u64 = 2;
/// Upper bounds of the pauses between two transactions of a writer and between two walks, in milliseconds.
const WRITE_PAUSE_MS: u64 = 80;
const WALK_PAUSE_MS: u64 = 250;
/// Time-out of a transaction and of a walk.
const PATIENCE: Duration = Duration::from_secs(2);
/// Attempts within which a walk of a healed cluster must succeed.
const FINAL_TRIES: usize = 20;

/// The writers and the walker of one simulation.
pub(crate) struct Walks {
    shared: Arc<Shared>,
    walker: JoinHandle<Result<(), String>>,
}

struct Shared {
    world: Arc<Mutex<World>>,
    /// The keys of the acknowledged transactions.
    acknowledged: Mutex<Vec<Bytes>>,
    writes: AtomicBool,
    walks: AtomicBool,
}

impl Walks {
    /// Starts the writers and the walker.
    pub(crate) fn start(world: &Arc<Mutex<World>>, seed: u64) -> Self {
        let (writes, walks) = (AtomicBool::new(true), AtomicBool::new(true));
        let shared = Arc::new(Shared { world: world.clone(), acknowledged: Mutex::default(), writes, walks });
        for writer in 1..=WRITERS {
            tokio::spawn(shared.clone().write(writer, StdRng::seed_from_u64(seed ^ writer)));
        }
        Self { walker: tokio::spawn(shared.clone().walk(StdRng::seed_from_u64(seed))), shared }
    }

    /// Stops the writers; the walker continues.
    pub(crate) fn stop_writing(&self) {
        self.shared.writes.store(false, Ordering::SeqCst);
    }

    /// Walks every partition once more, and ends the walker. The cluster has healed.
    ///
    /// # Errors
    /// A walk missed a key.
    pub(crate) async fn finish(self) -> Result<(), String> {
        self.shared.walks.store(false, Ordering::SeqCst);
        self.walker.await.map_err(|error| error.to_string())?
    }
}

/// Runs a request on any running member. Returns `None` if it fails or takes too long.
pub(crate) async fn ask<T: Send + 'static, F: Future<Output = Result<T, Failure>> + Send + 'static>(
    world: &Mutex<World>,
    rng: &mut StdRng,
    request: impl FnOnce(Arc<Plane>) -> F,
) -> Option<T> {
    let (sender, answer) = oneshot::channel();
    {
        let world = world.lock();
        let process = world.nodes[*world.running_members().choose(rng)?].process.as_ref()?;
        let request = request(process.node.plane.clone());
        process.host.spawn(async move { drop(sender.send(request.await)) });
    }
    tokio::time::timeout(PATIENCE, answer).await.ok()?.ok()?.ok()
}

impl Shared {
    async fn write(self: Arc<Self>, writer: u64, mut rng: StdRng) {
        for number in (0_u64..).take_while(|_| self.writes.load(Ordering::SeqCst)) {
            let keys = TAGS.sample(&mut rng, 2).map(|tag| Bytes::from(format!("{{{tag}}}{writer}-{number}")));
            let keys: Vec<Bytes> = keys.collect();
            let step = |key: &Bytes| Step::One(Operation { key: key.clone(), action: Action::Add(1) });
            let transaction = Transaction { watched: Vec::new(), steps: keys.iter().map(step).collect() };
            let operation = Operation { key: keys[0].clone(), action: Action::Transaction(transaction) };
            let outcome =
                ask(&self.world, &mut rng, |plane| async move { plane.submit(operation).wait().await });
            if let Some(Outcome::Transaction(Some(_))) = outcome.await {
                self.acknowledged.lock().extend(keys);
            }
            tokio::time::sleep(Duration::from_millis(rng.random_range(1..WRITE_PAUSE_MS))).await;
        }
    }

    async fn walk(self: Arc<Self>, mut rng: StdRng) -> Result<(), String> {
        let partitions = TAGS.map(|tag| partition_of(tag.as_bytes()));
        for partition in partitions.into_iter().cycle().take_while(|_| self.walks.load(Ordering::SeqCst)) {
            tokio::time::sleep(Duration::from_millis(rng.random_range(1..WALK_PAUSE_MS))).await;
            self.walk_once(&mut rng, partition).await?;
        }
        'partitions: for partition in partitions {
            for _ in 0..FINAL_TRIES {
                if self.walk_once(&mut rng, partition).await? {
                    continue 'partitions;
                }
            }
            return Err(format!("partition {partition} cannot be walked, though everything has healed"));
        }
        Ok(())
    }

    /// Lists a partition by a scan or by its feed. Returns whether a node answered.
    async fn walk_once(&self, rng: &mut StdRng, partition: Partition) -> Result<bool, String> {
        let (before, began_us) = (self.acknowledged.lock().len(), crate::machine::virtual_us());
        let (kind, listed) = match rng.random() {
            true => ("scan", ask(&self.world, rng, |plane| scan(plane, partition)).await),
            false => ("feed", ask(&self.world, rng, |plane| read_feed(plane, partition)).await),
        };
        let Some(listed) = listed else { return Ok(false) };
        let acknowledged = self.acknowledged.lock();
        let mut due = acknowledged[..before].iter().filter(|key| partition_of(key) == partition);
        match due.find(|key| !listed.contains(*key)) {
            Some(key) => {
                Err(format!("the {kind} that began at {began_us} us lacks the acknowledged {key:?}"))
            }
            None => Ok(true),
        }
    }
}

async fn scan(plane: Arc<Plane>, partition: Partition) -> Result<BTreeSet<Bytes>, Failure> {
    let ((mut cursor, end), mut keys) = (Plane::cursors_of(partition), BTreeSet::new());
    loop {
        let page = plane.scan(cursor, 50).await?;
        keys.extend(page.keys);
        if page.next == 0 || page.next >= end {
            return Ok(keys);
        }
        cursor = page.next;
    }
}

async fn read_feed(plane: Arc<Plane>, partition: Partition) -> Result<BTreeSet<Bytes>, Failure> {
    let (mut after, mut keys) = (0, BTreeSet::new());
    loop {
        let query = ChangesQuery { partition, after: Some(after), count: NonZeroU32::MAX, wait_ms: 0 };
        let page = plane.changes(query).await?;
        keys.extend(page.records.into_iter().map(|record| record.key));
        // Only a page that reaches the newest change has a digest.
        if page.digest.is_some() {
            return Ok(keys);
        }
        after = page.up_to;
    }
}
