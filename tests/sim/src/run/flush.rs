//! The simulation of [`Profile::Flush`]: clients write each key once, and one flushes again and again (R22).
//!
//! A key that was acknowledged before a successful flush began is never listed again. One that was written
//! after the last flush is always listed. The page caches are emptied before each walk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::{self, Ticket};
use caskade_data::{Listing, Plane};
use caskade_engine::SyncPolicy;
use caskade_kv::{Action, Condition, ExpiryPolicy, Failure, Operation, Step, Transaction};
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::{FINAL_TRIES, FORM_MAX, Failed, HEAL_MAX, Report, apply_faults, wait_equal, wait_healed};
use crate::clients::partitions;
use crate::faults::{Attack, Profile};
use crate::feed::{Followed, Readers};
use crate::schedule::draw;
use crate::walks::ask;
use crate::world::{Shape, World};
use crate::{invariants, together};

/// Time after its failure in which a flush may still remove keys.
const LATE: Duration = Duration::from_secs(30);
const WRITERS: u64 = 3;
const TAGS: u64 = 6;

/// The clients of one simulation.
struct Flushes {
    world: Arc<Mutex<World>>,
    is_running: AtomicBool,
    /// The acknowledged keys, each with the begin and the end of its write.
    written: Mutex<BTreeMap<Bytes, (Instant, Instant)>>,
    /// Begin of the last successful flush, and the time after which no flush removes a key.
    flushed: Mutex<(Instant, Instant)>,
}

/// Runs one seed.
pub(super) async fn simulate(mut rng: StdRng) -> Result<Report, Failed> {
    let (sync_pause, sync, takeovers, is_old) = (Shape::SYNC_PAUSE, SyncPolicy::Always, false, false);
    let (nodes, rebuild_delay_ms) = (rng.random_range(3..=4), if rng.random() { 1_500 } else { 300_000 });
    let shape =
        Shape { nodes, replicas: 2, formed: true, rebuild_delay_ms, sync_pause, sync, takeovers, is_old };
    let mut world = World::new(rng.random(), &shape);
    world.keep_no_history();
    let (trace, world) = (world.trace(), Arc::new(Mutex::new(world)));
    let flushed = Mutex::new((Instant::now(), Instant::now()));
    let flushes = Flushes { world, is_running: true.into(), written: Mutex::default(), flushed };
    flushes.phases(&mut rng, nodes).await.map_err(|why| Failed { why, trace: trace.lines() })
}

impl Flushes {
    async fn phases(&self, rng: &mut StdRng, nodes: usize) -> Result<Report, String> {
        let (world, mut watched) = (&self.world, invariants::watched());
        wait_healed(world, &mut watched, FORM_MAX).await?;
        let readers = Readers::start(world, rng.random(), partitions());
        let profile =
            [Profile::Mixed, Profile::Mixed, Profile::Membership, Profile::Disk][rng.random_range(0..4)];
        let (length_ms, seed) = (rng.random_range(4_000..16_000), rng.random());
        let schedule = draw(rng, Attack { profile, scene: None }, nodes, length_ms);
        let attack = async {
            let attacked = apply_faults(world, &mut watched, &schedule, length_ms).await;
            self.is_running.store(false, Ordering::SeqCst);
            world.lock().heal();
            attacked.and(wait_healed(world, &mut watched, HEAL_MAX).await)
        };
        let writers = join_all((0..WRITERS).map(|writer| self.write(writer, seed)));
        let (attacked, flushed, _) = futures::join!(attack, self.flush_repeatedly(seed), writers);
        attacked.and(flushed)?;
        if rng.random() {
            world.lock().restart_everything();
        }
        wait_healed(world, &mut watched, HEAL_MAX).await?;
        let mut tries = 0..FINAL_TRIES;
        while !self.check(rng).await? {
            tries.next().ok_or("the healed cluster does not list its keys")?;
        }
        wait_equal(world).await?;
        let Followed { changes, gaps } = readers.finish().await?;
        let (acknowledged, faults) = (self.written.lock().len() as u64, schedule.len() as u64);
        Ok(Report { operations: acknowledged, acknowledged, faults, changes, gaps, ..Report::default() })
    }

    /// Writes keys in batches, which share calls, and in transactions, which have receipts or locks.
    async fn write(&self, writer: u64, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed ^ (writer + 1));
        for number in (0_u64..).take_while(|_| self.is_running.load(Ordering::SeqCst)) {
            let (count, began) = (rng.random_range(1..5), Instant::now());
            let key = |place| {
                let name = format!("{{{}}}{writer}-{number}-{place}", rng.random_range(0..TAGS));
                together::key(together::STRINGS[0], name.as_bytes())
            };
            let keys: Vec<Bytes> = (0..count).map(key).collect();
            let mut operations: Vec<Operation> = keys.iter().map(set).collect();
            if rng.random_ratio(1, 4) {
                let transaction =
                    Transaction { watched: Vec::new(), steps: operations.drain(..).map(Step::One).collect() };
                operations.push(Operation { key: keys[0].clone(), action: Action::Transaction(transaction) });
            }
            if ask(&self.world, &mut rng, |plane| execute_all(plane, operations)).await.is_some() {
                self.written.lock().extend(keys.into_iter().map(|key| (key, (began, Instant::now()))));
            }
            sleep(Duration::from_millis(rng.random_range(1..150))).await;
        }
    }

    async fn flush_repeatedly(&self, seed: u64) -> Result<(), String> {
        let mut rng = StdRng::seed_from_u64(seed);
        loop {
            sleep(Duration::from_millis(rng.random_range(100..2_000))).await;
            self.check(&mut rng).await?;
            if !self.is_running.load(Ordering::SeqCst) {
                return Ok(());
            }
            let began = Instant::now();
            let is_done = ask(&self.world, &mut rng, flush).await.is_some();
            self.world.lock().note(if is_done { "a flush has succeeded" } else { "a flush has failed" });
            let (last_began, until) = &mut *self.flushed.lock();
            *until = (*until).max(Instant::now() + if is_done { Duration::ZERO } else { LATE });
            *last_began = if is_done { began } else { *last_began };
        }
    }

    /// Compares the listed keys with the writes and flushes. Returns whether a node has listed them.
    async fn check(&self, rng: &mut StdRng) -> Result<bool, String> {
        self.world.lock().nodes.iter().for_each(|node| node.disk.evict());
        let (written, (flush_began, flush_ended)) = (self.written.lock().clone(), *self.flushed.lock());
        let Some(listed) = ask(&self.world, rng, list).await else { return Ok(false) };
        for (key, (began, ended)) in written {
            match listed.contains(&key) {
                true if ended < flush_began => return Err(format!("{key:?} has outlived a flush")),
                false if began > flush_ended => return Err(format!("{key:?} is lost, without a flush")),
                _ => {}
            }
        }
        Ok(true)
    }
}

fn set(key: &Bytes) -> Operation {
    let (value, expiry, condition) = (key.clone(), ExpiryPolicy::Clear, Condition::Always);
    Operation {
        key: key.clone(),
        action: Action::Set { value, user_flags: 0, expiry, condition, return_old: false },
    }
}

async fn execute_all(plane: Arc<Plane>, operations: Vec<Operation>) -> Result<(), Failure> {
    let tickets = exchange::batch(|| Vec::from_iter(operations.into_iter().map(|it| plane.submit(it))));
    try_join_all(tickets.into_iter().map(Ticket::wait)).await.map(drop)
}

async fn list(plane: Arc<Plane>) -> Result<BTreeSet<Bytes>, Failure> {
    let (mut keys, mut cursor) = (BTreeSet::new(), 0);
    let mut listing = Listing::default();
    if together::is_on() {
        listing.namespace.stored = together::STRINGS[0];
        listing.namespace.is_together = true;
    }
    loop {
        let page = plane.walker().scan_of(listing, cursor, 10_000).await?;
        keys.extend(page.keys);
        cursor = page.next;
        if cursor == 0 {
            return Ok(keys);
        }
    }
}

/// Flushes as a front end does with many keys.
pub(super) async fn flush(plane: Arc<Plane>) -> Result<(), Failure> {
    plane.walker().empty_partitions(None, plane.cluster_ms() + 3_000).await?;
    let left = list(Arc::clone(&plane)).await?;
    execute_all(plane, left.into_iter().map(|key| Operation { key, action: Action::Delete }).collect()).await
}
