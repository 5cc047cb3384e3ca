//! The steady load of the profile Soak: expiring keys, overwrites, deletions, a queue and a cache.
//!
//! Its live data have a constant size. No client reads an expiring key, so only background work removes it.
//! The clients use the nodes that stay, and each pipeline has the keys of one partition.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join5;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::reply::{Reply, lines};
use super::stage::demand;
use super::wire::{PAUSE, Site, TRIES, Wire};
use crate::together::in_first_database;
use crate::world::World;

/// Pause between two steps of a client.
const STEP_PAUSE: Duration = Duration::from_millis(250);
/// Small keys or jobs of one step.
const BATCH: usize = 10;
const SHORT_TTL: Duration = Duration::from_secs(1);
/// Pipelines of the keys whose expiry is far away, and the keys of each.
const LASTING_BATCHES: usize = 60;
const LASTING_BATCH: usize = 50;
/// Number and length of the values that are overwritten. They fill a data file of each node in a second.
const OVERWRITTEN: usize = 8;
const OVERWRITTEN_BYTES: usize = 24 << 10;
const CACHE_BYTES: usize = 64 << 10;
const CACHED_BYTES: usize = 1500;
/// Steps for which a job waits in the queue.
const QUEUED_STEPS: usize = 4;

/// The clients of one simulation.
pub(crate) struct Load {
    site: Site,
    /// The node that they avoid.
    absent: usize,
    /// A key of each step that may not have been removed yet, with the time of its expiry.
    expiring: Mutex<VecDeque<(String, Instant)>>,
}

/// A connection that is opened again after a failure.
struct Client<'l> {
    load: &'l Load,
    node: usize,
    database: u16,
    wire: Option<Wire>,
    /// Number of its tries that have failed, and may have had an effect.
    doubts: usize,
}

impl Client<'_> {
    /// Repeats commands until none fails, and returns the last reply.
    async fn insist(&mut self, text: &str) -> Result<Reply, String> {
        let commands = lines(text);
        let mut replies = Vec::new();
        for _ in 0..TRIES {
            let mut wire = match self.wire.take() {
                Some(wire) => wire,
                None => {
                    let mut wire = self.load.site.connect_steadily(self.node)?;
                    wire.ask(&format!("SELECT {}", self.database)).await;
                    wire
                }
            };
            replies = wire.exchange(&commands).await;
            let is_done = replies.len() == commands.len() && replies.iter().all(|it| it.code().is_none());
            if let Some(last) = replies.last().filter(|_| is_done) {
                self.wire = Some(wire);
                return Ok(last.clone());
            }
            self.doubts += usize::from(!replies.first().is_some_and(Reply::is_refusal));
            sleep(PAUSE).await;
        }
        Err(format!("{text:.60} still gets {replies:?}"))
    }

    /// Waits for the next step, and returns whether the load continues.
    async fn steps(&self) -> bool {
        sleep(STEP_PAUSE).await;
        !self.load.site.is_stopped()
    }
}

/// Returns a pipeline that sets small keys.
fn sets(keys: &[String], options: &str) -> String {
    Vec::from_iter(keys.iter().map(|key| format!("SET {key} 1 {options}"))).join(";")
}

impl Load {
    pub(crate) fn new(world: &Arc<Mutex<World>>, absent: usize) -> Self {
        Self { site: Site::new(world, Vec::new()), absent, expiring: Mutex::default() }
    }

    /// Lets the clients end, and check their keys.
    pub(crate) fn stop(&self) {
        self.site.stop();
    }

    /// Returns the number of the steps so far.
    pub(crate) fn steps(&self) -> u64 {
        self.site.next_number()
    }

    fn client(&self, number: usize, database: u16) -> Client<'_> {
        Client { load: self, node: (self.absent + 1 + number % 2) % 3, database, wire: None, doubts: 0 }
    }

    /// Returns new keys of one partition.
    fn new_keys(&self, count: usize) -> Vec<String> {
        let tag = self.site.next_number();
        (0..count).map(|number| format!("{{{tag}}}{number}")).collect()
    }

    /// Sets the limit of the cache, and writes the keys that never change.
    pub(crate) async fn prepare(&self) -> Result<(), String> {
        let mut client = self.client(0, 0);
        client.insist(&format!("CASK.DATABASES LIMIT 1 {CACHE_BYTES} allkeys-lru")).await?;
        for _ in 0..LASTING_BATCHES {
            client.insist(&sets(&self.new_keys(LASTING_BATCH), "EX 604800")).await?;
        }
        Ok(())
    }

    /// Runs the clients until they are stopped.
    pub(crate) async fn run(&self) -> Result<(), String> {
        try_join5(self.expire(), self.overwrite(), self.delete(), self.queue(), self.cache()).await.map(drop)
    }

    /// Returns the time since the expiry of the oldest key that the store of an in-sync copy still has.
    pub(crate) fn delay_of_expiry(&self) -> Duration {
        let mut expiring = self.expiring.lock();
        while expiring.pop_front_if(|(key, _)| !self.is_stored(key)).is_some() {}
        expiring.front().map_or(Duration::ZERO, |(_, due)| due.elapsed())
    }

    fn is_stored(&self, key: &str) -> bool {
        let (partition, _) = self.site.copies_of(key);
        let world = self.site.world.lock();
        let state = world.log.state();
        let copies =
            world.nodes.iter().filter(|it| state.partitions[usize::from(partition)].is_in_sync(it.id));
        let stored = in_first_database(key.as_bytes());
        copies.filter_map(|node| node.process.as_ref()).any(|process| process.engine.is_live(&stored))
    }

    async fn expire(&self) -> Result<(), String> {
        let mut client = self.client(0, 0);
        while client.steps().await {
            let keys = self.new_keys(BATCH);
            client.insist(&sets(&keys, &format!("PX {}", SHORT_TTL.as_millis()))).await?;
            self.expiring.lock().push_back((keys[0].clone(), Instant::now() + SHORT_TTL));
        }
        Ok(())
    }

    async fn overwrite(&self) -> Result<(), String> {
        let mut client = self.client(1, 0);
        let mut newest = VecDeque::from_iter((0..OVERWRITTEN).map(|it| (format!("big{it}"), Reply::Nil)));
        while client.steps().await {
            let value = format!("{:x<OVERWRITTEN_BYTES$}", self.site.next_number());
            client.insist(&format!("SET {} {value}", newest[0].0)).await?;
            newest[0].1 = Reply::Text(value);
            newest.rotate_left(1);
        }
        for (key, value) in newest {
            let found = client.insist(&format!("GET {key}")).await?;
            demand(found == value, || format!("{key} has lost its last acknowledged value"))?;
        }
        Ok(())
    }

    /// Deletes each key one step after its write. So a node leaves with keys that are then deleted.
    async fn delete(&self) -> Result<(), String> {
        let mut client = self.client(0, 0);
        let mut batches = Vec::<String>::new();
        while client.steps().await {
            let keys = self.new_keys(BATCH);
            client.insist(&sets(&keys, "")).await?;
            if let Some(former) = batches.last() {
                client.insist(&format!("DEL {former}")).await?;
            }
            batches.push(keys.join(" "));
        }
        for (age, keys) in batches.iter().rev().enumerate() {
            let found = client.insist(&format!("EXISTS {keys}")).await?;
            let expected = Reply::Int(if age == 0 { BATCH as i64 } else { 0 });
            demand(found == expected, || format!("EXISTS {keys} gets {found:?}, not {expected:?}"))?;
        }
        Ok(())
    }

    async fn queue(&self) -> Result<(), String> {
        let mut producer = self.client(0, 0);
        let mut worker = self.client(1, 0);
        let mut waiting = BTreeSet::new();
        while producer.steps().await {
            let jobs = self.new_keys(BATCH);
            producer.insist(&format!("RPUSH jobs {}", jobs.join(" "))).await?;
            waiting.extend(jobs);
            if waiting.len() > QUEUED_STEPS * BATCH {
                let taken = worker.insist(&format!("LPOP jobs {BATCH}")).await?;
                waiting.retain(|job| !taken.texts().contains(&job.as_str()));
            }
        }
        let left = producer.insist("LRANGE jobs 0 -1").await?;
        waiting.retain(|job| !left.texts().contains(&job.as_str()));
        demand(waiting.len() <= worker.doubts * BATCH, || format!("the jobs {waiting:?} are lost"))
    }

    async fn cache(&self) -> Result<(), String> {
        let mut client = self.client(1, 1);
        while client.steps().await {
            let number = self.site.next_number();
            client.insist(&format!("SET cached{number} {number:x<CACHED_BYTES$}")).await?;
        }
        Ok(())
    }
}
