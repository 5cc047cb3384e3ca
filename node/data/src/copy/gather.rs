//! Gathers the copies that lack a large share of their partitions, and chooses their way: one
//! [pass](super::file_pass) over the data files for all of them, or reads by position.
//!
//! Invariants: a copy waits here without a permit. At most two passes run, one of them for the copies that
//! restore redundancy, so that these never wait for a rebalance.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::copier::{Copier, DueCopy};
use super::file_pass::{FilePass, Outcome, Rider};
use super::lacking::{COLD_RECORDS_MIN, LARGE_SHARE_PARTS, Lacking, REQUEST_BYTES};
use super::transfer::{Sent, Transfer};

/// Interval at which a gathering looks for further copies.
const GATHER_PAUSE: Duration = Duration::from_millis(10);
/// Upper bound of the time for which a gathering waits for the next copy. Later copies take the next pass.
const GATHER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Interval at which a gathering checks whether the pass before it has ended.
const TURN_PAUSE: Duration = Duration::from_millis(200);

/// The copies that wait for a pass, or may soon.
#[derive(Default)]
pub(super) struct Gatherings {
    restoring: Mutex<Gathering>,
    rebalancing: Mutex<Gathering>,
    /// Number of the copies that have yet to learn what they lack.
    undecided: AtomicUsize,
}

#[derive(Default)]
struct Gathering {
    /// The copies that its task has not taken yet.
    arrived: Vec<Rider>,
    has_task: bool,
    has_pass: bool,
}

/// Makes the gatherings wait for one copy, until it is dropped.
pub(super) struct Undecided<'a>(&'a AtomicUsize);

impl Drop for Undecided<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Gatherings {
    /// Announces a copy that may join a gathering soon.
    pub(super) fn expect(&self) -> Undecided<'_> {
        self.undecided.fetch_add(1, Ordering::Relaxed);
        Undecided(&self.undecided)
    }

    fn of(&self, restores: bool) -> &Mutex<Gathering> {
        if restores { &self.restoring } else { &self.rebalancing }
    }
}

impl Copier {
    /// Sends the lacking records of a copy in a pass, if one is worth its reads. Returns how that has ended
    /// for the copy, and what the replica has stored.
    pub(super) async fn join_pass(
        self: &Arc<Self>,
        copy: DueCopy,
        transfer: Transfer,
        lacking: Lacking,
    ) -> (Outcome, Sent) {
        let restores = self.reconciler.pace.restores(copy.partition);
        let (waiter, ended) = oneshot::channel();
        let has_task = {
            let mut gathering = self.gatherings.of(restores).lock();
            gathering.arrived.push(Rider::new(copy, transfer, lacking, waiter));
            std::mem::replace(&mut gathering.has_task, true)
        };
        if !has_task {
            self.shared.host.spawn(Arc::clone(self).gather(restores));
        }
        ended.await.unwrap_or_default()
    }

    async fn gather(self: Arc<Self>, restores: bool) {
        let gathering = self.gatherings.of(restores);
        let mut riders = Vec::new();
        let is_worth = loop {
            self.take_arrivals(gathering, &mut riders).await;
            riders.retain(|rider| rider.stays(&self));
            let is_worth = self.is_worth_a_pass(&riders);
            {
                let mut gathering = gathering.lock();
                if gathering.arrived.is_empty() && !(is_worth && gathering.has_pass) {
                    gathering.has_task = false;
                    gathering.has_pass |= is_worth;
                    break is_worth;
                }
            }
            tokio::time::sleep(TURN_PAUSE).await;
        };
        if is_worth {
            tracing::debug!(copies = riders.len(), restores, "a pass over the data files begins");
            FilePass::new(&self, riders).run().await;
            gathering.lock().has_pass = false;
        } else {
            riders.iter().for_each(|rider| rider.leave(Outcome::ByPosition));
        }
    }

    /// Takes the copies that arrive, until no further one is expected.
    async fn take_arrivals(&self, gathering: &Mutex<Gathering>, riders: &mut Vec<Rider>) {
        let mut waited = Duration::ZERO;
        while waited.is_zero()
            || waited < GATHER_WAIT_MAX && self.gatherings.undecided.load(Ordering::Relaxed) > 0
        {
            tokio::time::sleep(GATHER_PAUSE).await;
            let arrived = std::mem::take(&mut gathering.lock().arrived);
            waited = if arrived.is_empty() { waited + GATHER_PAUSE } else { Duration::ZERO };
            riders.extend(arrived);
        }
    }

    /// Returns whether the disk reads all files sooner than the lacking records one by one. In a store that
    /// fits into the page cache, these must also be a large share.
    fn is_worth_a_pass(&self, riders: &[Rider]) -> bool {
        let records: u64 = riders.iter().map(|rider| rider.lacking.records).sum();
        let bytes: u64 = riders.iter().map(|rider| rider.lacking.bytes).sum();
        let store = self.shared.engine.stats();
        let is_cold = records >= COLD_RECORDS_MIN && self.shared.engine.exceeds_cache();
        records > 0
            && (is_cold || bytes * LARGE_SHARE_PARTS >= store.live_bytes)
            && store.disk_bytes <= bytes + records * REQUEST_BYTES
    }
}
