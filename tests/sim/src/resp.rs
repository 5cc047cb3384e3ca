//! Redis clients of the nodes' real front ends, under faults: [`transactions`], a [`queue`], [`messages`], a
//! [`sweep`], and dialogues at [`rest`]. They see only the bytes of their connections.
//!
//! Seeds shrink limits and time-outs, so that small requests meet them. Where the faults may lose writes,
//! only transactions run, and must succeed again afterwards. [`pipelines`], [`strangers`], [`votes`] and
//! [`counts`] have seeds of their own.

pub(crate) mod abandoned_pops;
pub(crate) mod at_once;
pub(crate) mod bursts;
pub(crate) mod caches;
pub(crate) mod cold_walks;
pub(crate) mod counts;
pub(crate) mod deliveries;
mod draw;
mod early_reads;
pub(crate) mod former_bugs;
pub(crate) mod full;
pub(crate) mod hashes;
mod messages;
mod model;
pub(crate) mod moves;
pub(crate) mod neighbours;
pub(crate) mod paces;
pub(crate) mod pipelines;
mod queue;
mod reply;
mod request;
mod rest;
pub(crate) mod restored_votes;
pub(crate) mod sentinels;
mod serial;
pub(crate) mod sharing;
pub(crate) mod soak;
mod stage;
pub(crate) mod standby;
pub(crate) mod steps;
pub(crate) mod strangers;
mod sweep;
mod tools;
pub(crate) mod tracking;
mod transactions;
pub(crate) mod votes;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use caskade_config::Settings;
use caskade_kv::{shrink_limits, use_small_sizes};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;

use self::messages::{Listener, Messages};
use self::queue::Queues;
use self::transactions::Transactions;
use self::wire::{Site, any};
use crate::pace::{self, Pace};
use crate::world::World;

/// Divisors of the limits of commands. They leave all, 32 and 16 elements.
const DIVISORS: [u64; 3] = [1, 1 << 19, 1 << 20];
/// Pause between two evictions from the page caches, in the seeds that have cold records.
const EVICTION_PAUSE: Duration = Duration::from_millis(290);

/// Draws the settings that concern the front ends.
pub(crate) fn draw_settings(rng: &mut StdRng, settings: &mut Settings) {
    settings.page_bytes = any(rng, &[64, 64, 128, settings.page_bytes]);
    (settings.atomic_keys, settings.return_elements) = (rng.random_ratio(15, 16), rng.random_ratio(15, 16));
    (settings.ordered_pipelines, settings.repeat_writes) = (rng.random_ratio(3, 4), rng.random_ratio(3, 4));
    settings.max_pipeline = any(rng, &[2, settings.max_pipeline, settings.max_pipeline]);
    settings.request_timeout_ms =
        any(rng, &[300, 1_500, settings.request_timeout_ms, settings.request_timeout_ms]);
    if rng.random_ratio(1, 4) {
        settings.notify_keyspace_events = messages::events_of_strings();
    }
}

/// The Redis clients of one simulation.
pub(crate) struct RespClients {
    site: Arc<Site>,
    transactions: Arc<Transactions>,
    /// `None`: the faults may lose acknowledged writes.
    others: Option<(Arc<Queues>, Arc<Messages>)>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

impl RespClients {
    /// Starts them, on keys with these hash tags.
    pub(crate) fn start(world: &Arc<Mutex<World>>, seed: u64, tags: Vec<String>, may_lose: bool) -> Self {
        let mut seeds = StdRng::seed_from_u64(seed);
        let mut rng = || StdRng::seed_from_u64(seeds.random());
        pace::seed(rng().random());
        shrink_limits(any(&mut rng(), &DIVISORS));
        use_small_sizes(seed.is_multiple_of(3));
        let site = Arc::new(Site::new(world, tags));
        let transactions = Transactions::new(&site);
        let work = |only_reads| tokio::spawn(transactions.clone().work(rng(), only_reads));
        let mut tasks = Vec::from([true, false, false, false].map(work));
        if rng().random_ratio(1, 3) {
            tokio::spawn(evict(site.clone()));
        }
        let others = (!may_lose).then(|| (Queues::new(&site, &mut rng()), Messages::new(&site)));
        if let Some((queues, messages)) = &others {
            tasks.push(tokio::spawn(queues.clone().produce(rng())));
            tasks.push(tokio::spawn(queues.clone().come_and_go(rng())));
            tasks.extend([(); 2].map(|()| tokio::spawn(messages.clone().publish(rng()))));
            tasks.push(tokio::spawn(sweep::run(site.clone(), rng())));
            for is_second in [false, true] {
                tokio::spawn(queues.clone().wait(rng(), is_second));
            }
            let of_events = messages.has_events().then_some(Listener::OfEvents);
            for listener in
                [Listener::Plain, Listener::Plain, Listener::Verifying].into_iter().chain(of_events)
            {
                tokio::spawn(messages.clone().listen(rng(), listener));
            }
            if rng().random_ratio(1, 3) {
                tokio::spawn(queues.clone().stall(rng()));
            }
        }
        Self { site, transactions, others, tasks }
    }

    /// Stops the clients, and waits until their requests have ended. The cluster has healed.
    ///
    /// # Errors
    /// A client has had a wrong reply.
    pub(crate) async fn stop(&mut self) -> Result<(), String> {
        self.site.stop();
        shrink_limits(1);
        use_small_sizes(false);
        #[cfg(debug_assertions)]
        caskade_engine::mutation::stage_copies_above(u64::MAX);
        pace::set(Pace::Fast);
        for task in self.tasks.drain(..) {
            task.await.map_err(|error| error.to_string())??;
        }
        match &self.others {
            Some((_, messages)) => messages.finish().await,
            None => Ok(()),
        }
    }

    /// Checks all replies, and the final state. Returns the number of the requests and jobs.
    ///
    /// # Errors
    /// The violation.
    pub(crate) async fn finish(&self, rng: &mut StdRng) -> Result<u64, String> {
        let mut count = self.transactions.finish(rng, self.others.is_some()).await?;
        if let Some((queues, _)) = &self.others {
            count += queues.finish(rng).await?;
        }
        rest::check(&self.site, rng).await?;
        Ok(count)
    }
}

/// Empties the page caches of all nodes again and again. Their reads are then slow.
async fn evict(site: Arc<Site>) {
    while !site.is_stopped() {
        site.world.lock().nodes.iter().for_each(|node| node.disk.evict());
        tokio::time::sleep(EVICTION_PAUSE).await;
    }
}
