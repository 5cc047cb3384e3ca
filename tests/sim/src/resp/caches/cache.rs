//! Database 1 with its limit, and its true size by the stores of the primaries.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, stored_key};
use caskade_kv::collection::bytes_in_pages;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::resp::reply::{Reply, lines};
use crate::resp::wire::{PAUSE, Site, TRIES};
use crate::together;
use crate::world::World;

pub(super) const LIMIT: u64 = 128 << 10;
/// The keys `list0` and following are the only ones with pages.
pub(super) const LISTS: usize = 64;
/// Pause between two measurements.
const MEASURE_PAUSE: Duration = Duration::from_millis(50);

/// The limited database of one simulation.
pub(crate) struct Cache {
    pub(super) site: Site,
    seeds: Mutex<StdRng>,
    /// The limit by which its size is judged.
    judged_by: AtomicU64,
}

impl Cache {
    pub(crate) fn new(world: &Arc<Mutex<World>>, seed: u64) -> Self {
        let seeds = Mutex::new(StdRng::seed_from_u64(seed));
        Self { site: Site::new(world, Vec::new()), seeds, judged_by: LIMIT.into() }
    }

    /// Notes the end of the faults.
    pub(crate) fn stop(&self) {
        self.site.stop();
    }

    /// Returns the number of the values so far.
    pub(crate) fn values(&self) -> u64 {
        self.site.next_number()
    }

    pub(super) fn rng(&self) -> StdRng {
        StdRng::seed_from_u64(self.seeds.lock().random())
    }

    /// Returns a value of this length that no other write has.
    pub(super) fn value(&self, len: usize) -> String {
        format!("{:x<len$}", self.site.next_number())
    }

    /// Sends commands to the database through any node. Returns the last reply, if it arrives.
    pub(super) async fn ask(&self, text: &str) -> Option<Reply> {
        let commands = lines(&format!("SELECT 1; {text}"));
        self.site.connect(&mut self.rng()).await.exchange(&commands).await.get(commands.len() - 1).cloned()
    }

    /// Repeats commands until none fails, and returns the last reply.
    pub(super) async fn insist(&self, text: &str) -> Result<Reply, String> {
        self.site.insist(&mut self.rng(), &lines(&format!("SELECT 1; {text}"))).await
    }

    /// Does the same, and compares the reply.
    pub(super) async fn expect(&self, text: &str, expected: Reply) -> Result<(), String> {
        let reply = self.insist(text).await?;
        if reply == expected { Ok(()) } else { Err(format!("{text:.80} gets {reply:?}, not {expected:?}")) }
    }

    pub(super) async fn limit(&self, bytes: u64, policy: &str) -> Result<(), String> {
        self.expect(&format!("CASK.DATABASES LIMIT 1 {bytes} {policy}"), Reply::text("OK")).await
    }

    /// Returns so many SETs of new keys, of about a hundredth of the limit each.
    pub(super) fn new_keys(&self, count: usize) -> String {
        let set = |_| format!("SET new{} {}", self.site.next_number(), self.value(1200));
        Vec::from_iter((0..count).map(set)).join(";")
    }

    /// Returns the bytes of the database, without the partitions that have no running in-sync copy.
    pub(super) fn bytes(&self) -> u64 {
        let world = self.site.world.lock();
        let state = world.log.state();
        let store = |partition| {
            let process = |id| world.nodes.iter().find(|node| node.id == id)?.process.as_ref();
            state.partition(partition)?.in_sync().find_map(|copy| Some(&process(copy.node)?.engine))
        };
        let of_keys =
            |(partition, _)| Some(store(partition)?.space_stats(partition, Space::Keys(1)).live_bytes);
        let of_pages = |number| {
            let key = stored_key(1, together::placement(), format!("list{number}").as_bytes());
            Some(bytes_in_pages(&store(partition_of(&key))?.read(&key).ok()??.value?))
        };
        state.partitions().filter_map(of_keys).chain((0..LISTS).filter_map(of_pages)).sum()
    }

    /// Returns the first node from this one on that has a copy of the database. Only the absence of a copy
    /// holds tombstones back.
    pub(super) fn holder_from(&self, node: usize) -> usize {
        let world = self.site.world.lock();
        let state = world.log.state();
        let home = partition_of(&stored_key(1, together::placement(), b""));
        let has_copy = |node: &usize| {
            let mut held = state.replicas_on(world.nodes[*node].id);
            held.any(|(partition, _)| partition == home || !together::is_on())
        };
        (node..).take(world.nodes.len()).map(|it| it % world.nodes.len()).find(has_copy).unwrap_or(node)
    }

    /// Judges the size by another limit from now on.
    pub(super) fn judge_by(&self, limit: u64) {
        self.judged_by.store(limit, Ordering::Relaxed);
    }

    /// Checks that the database is within 110 % of its limit.
    pub(super) fn check_size(&self) -> Result<(), String> {
        let limit = self.judged_by.load(Ordering::Relaxed);
        match self.bytes() {
            bytes if bytes * 10 <= limit * 11 => Ok(()),
            bytes => Err(format!("the database has {bytes} bytes, and a limit of {limit}")),
        }
    }

    /// Repeats that check until it fails.
    pub(crate) async fn overflow(&self) -> String {
        loop {
            if let Err(why) = self.check_size() {
                return why;
            }
            sleep(MEASURE_PAUSE).await;
        }
    }

    /// Checks that an idle cache comes to lie just below its limit, and that the nodes know its exact size.
    pub(crate) async fn check_at_rest(&self) -> Result<(), String> {
        let mut why = String::new();
        for _ in 0..TRIES {
            let (shown, bytes) = (self.insist("CASK.DATABASES LIMITS").await?.texts().concat(), self.bytes());
            if shown.contains(&format!("\"used_bytes\":{bytes},"))
                && (LIMIT * 9 / 10..=LIMIT).contains(&bytes)
            {
                return Ok(());
            }
            why = format!("at rest the cache has {bytes} bytes, and a node shows {shown}");
            sleep(PAUSE).await;
        }
        Err(why)
    }
}
