//! Programs that cache keys, with `CLIENT TRACKING ON REDIRECT` behind a load balancer.
//!
//! Each has a listener and a reader on random nodes. It empties its cache only if the listener is told so or
//! is closed, and replaces a lost reader without that. No listener may stay connected with a stale key.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, sleep_until, timeout};

use super::reply::{Reply, lines};
use super::stage::demand;
use super::wire::{PAUSE, Site, Wire, dawdle};
use crate::world::World;

const PROGRAMS: usize = 4;
/// So many that a key whose change was missed seldom changes again.
const KEYS: usize = 24;
/// Longest pause between two writes, and between two reads of a program; in milliseconds.
const PAUSE_MS_MAX: u64 = 200;
/// Time after the faults within which each stale key must be gone.
const TOLD_WITHIN: Duration = Duration::from_secs(6);

/// The values by their keys; `None` while a read is in flight.
type Cache = Mutex<BTreeMap<String, Option<Reply>>>;

/// The programs, and a client that changes their keys.
pub(crate) struct Caches {
    site: Site,
    seed: u64,
    caches: [Cache; PROGRAMS],
}

fn key(rng: &mut StdRng) -> String {
    format!("cached{}", rng.random_range(0..KEYS))
}

impl Caches {
    pub(crate) fn new(world: &Arc<Mutex<World>>, seed: u64) -> Self {
        Self { site: Site::new(world, Vec::new()), seed, caches: Default::default() }
    }

    pub(crate) fn stop_writes(&self) {
        self.site.stop();
    }

    pub(crate) async fn run(&self) -> ! {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let mut own_rng = || StdRng::seed_from_u64(rng.random());
        let programs = join_all(self.caches.iter().map(|cache| self.program(cache, own_rng())));
        join(programs, self.write(own_rng())).await;
        pending().await
    }

    async fn write(&self, mut rng: StdRng) {
        while !self.site.is_stopped() {
            let mut writer = self.site.connect(&mut rng).await;
            writer.send(&lines(&format!("INCR {}", key(&mut rng))));
            let _ = timeout(PAUSE, writer.read()).await;
            dawdle(&mut rng, PAUSE_MS_MAX).await;
        }
    }

    async fn program(&self, cache: &Cache, mut rng: StdRng) {
        loop {
            let mut listener = self.site.connect(&mut rng).await;
            if let [Reply::Int(id), Reply::List(_)] =
                listener.exchange(&lines("CLIENT ID; SUBSCRIBE __redis__:invalidate")).await[..]
            {
                tokio::select! {
                    biased;
                    () = listen(&mut listener, cache) => {}
                    () = self.read(id, cache, &mut rng) => {}
                }
            }
            cache.lock().clear();
            sleep(PAUSE).await;
        }
    }

    /// Fills the cache through one reader after the other.
    async fn read(&self, listener: i64, cache: &Cache, rng: &mut StdRng) {
        loop {
            let mut reader = self.site.connect(rng).await;
            let mode = if rng.random_ratio(1, 4) { "BCAST" } else { "" };
            let reply = reader.ask(&format!("CLIENT TRACKING ON REDIRECT {listener} {mode}")).await;
            while reply == Some(Reply::text("OK")) && fetch(&mut reader, cache, key(rng)).await.is_some() {
                dawdle(rng, PAUSE_MS_MAX).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// Compares the caches with the healed cluster, and returns the number of the cached keys.
    ///
    /// # Errors
    /// A key is stale, or no program could cache one.
    pub(crate) async fn check(&self, rng: &mut StdRng) -> Result<u64, String> {
        let quick_from = self.site.world.lock().network.quick_from();
        sleep_until(quick_from + TOLD_WITHIN).await;
        let mut cached = 0;
        for (program, cache) in self.caches.iter().enumerate() {
            let entries = cache.lock().clone();
            for (key, value) in entries.into_iter().filter_map(|(key, value)| Some((key, value?))) {
                let stored = self.site.insist(rng, &lines(&format!("GET {key}"))).await?;
                demand(stored == value, || {
                    format!("program {program} has {value:?} for {key}, not {stored:?}")
                })?;
                cached += 1;
            }
        }
        demand(cached > 0, || "no program can cache a key".to_owned()).map(|()| cached)
    }
}

async fn listen(listener: &mut Wire, cache: &Cache) {
    while let Some(message) = listener.read().await {
        match message.texts().get(2..).unwrap_or_default() {
            [] => cache.lock().clear(),
            keys => cache.lock().retain(|key, _| !keys.contains(&key.as_str())),
        }
    }
}

/// Reads a key unless it is cached. Its invalidation may overtake its value. `None`: the reader is closed.
async fn fetch(reader: &mut Wire, cache: &Cache, key: String) -> Option<()> {
    if cache.lock().get(&key).is_some_and(Option::is_some) {
        reader.send(&lines("PING"));
        return reader.read().await.map(drop);
    }
    cache.lock().insert(key.clone(), None);
    reader.send(&lines(&format!("GET {key}")));
    let value = reader.read().await?;
    cache.lock().entry(key).and_modify(|entry| *entry = value.code().is_none().then_some(value));
    Some(())
}
