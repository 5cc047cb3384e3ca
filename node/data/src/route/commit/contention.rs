//! The state by which this node's transactions keep out of each other's way: their queues, their permits,
//! their patience, and the partitions in which they have had to wait.
//!
//! Invariant (rule R26): overload is a queue in front of the first lock.

use std::any::Any;
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_base::host::Host;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::all_partitions;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::crowd::Crowd;

/// Time for which a partition keeps a mark.
const MARKED_MS: u64 = 1_000;
/// Shortest time for which a transaction waits while it holds locks.
const PATIENCE_MIN: Duration = Duration::from_millis(200);
/// Number of the usual rounds of votes for which it waits, if those take longer.
const PATIENT_ROUNDS: u32 = 4;
/// Partitions that the narrow transactions of a node use at one time for each of its processors, and so do
/// the wide ones.
const PERMITS: usize = 512;
/// Upper bound of the processors that add permits. A partition takes 64 transactions of all nodes.
const PROCESSORS_MAX: usize = 8;
/// Upper bound of the partitions of a narrow transaction.
const NARROW_MAX: usize = 32;

/// All that the transactions of a node share.
pub(crate) struct Contention {
    pub(crate) queues: Mutex<Queues>,
    /// The partitions in which a transaction has lately met the lock of another one.
    pub(super) contended: Marks,
    /// The partitions for which a transaction has lately waited in vain.
    pub(crate) stalled: Marks,
    /// The gates whose primaries have lately not executed a delegated piece.
    pub(crate) declined: Marks,
    /// Narrow transactions have their own permits, so that they never queue behind bulk loads.
    narrow: Arc<Semaphore>,
    wide: Arc<Semaphore>,
    /// Moving average of the time of a round of votes, in microseconds.
    round_us: AtomicU64,
}

impl Contention {
    pub(crate) fn new(host: &Host) -> Self {
        let processors = match host.simulation() {
            None => std::thread::available_parallelism().map_or(1, usize::from),
            Some(_) => 1,
        };
        // One transaction may have all partitions.
        let permits = (PERMITS * processors.min(PROCESSORS_MAX)).max(all_partitions().count());
        Self {
            queues: Mutex::default(),
            contended: Marks::new(host),
            stalled: Marks::new(host),
            declined: Marks::new(host),
            narrow: Arc::new(Semaphore::new(permits)),
            wide: Arc::new(Semaphore::new(permits)),
            round_us: AtomicU64::new(0),
        }
    }

    /// Waits until a transaction on so many partitions may ask for locks, in the order of arrival. One
    /// partition costs no more than a single write, and needs no permit.
    pub(crate) async fn permits(&self, partitions: usize) -> Option<OwnedSemaphorePermit> {
        if partitions <= 1 || planted(Mutation::NoPermits) {
            return None;
        }
        let permits = if partitions <= NARROW_MAX { &self.narrow } else { &self.wide };
        Arc::clone(permits).acquire_many_owned(partitions as u32).await.ok()
    }

    /// Returns the time for which a transaction waits while others may be waiting for it.
    pub(crate) fn patience(&self) -> Duration {
        PATIENCE_MIN.max(PATIENT_ROUNDS * Duration::from_micros(self.round_us.load(Ordering::Relaxed)))
    }

    /// Notes the time of a complete round of votes. A single slow one changes the patience only a little.
    pub(super) fn note_round(&self, took: Duration) {
        let took_us = took.min(self.patience()).as_micros() as u64;
        self.round_us.store((3 * self.round_us.load(Ordering::Relaxed) + took_us) / 4, Ordering::Relaxed);
    }
}

/// The queues from which groups take their members.
#[derive(Default)]
pub(crate) struct Queues {
    pub(crate) by_number: HashMap<u64, Queue>,
    /// By the hash of a key: its queue, and the number of its uses there.
    pub(crate) keys: HashMap<u64, (u64, usize)>,
    pub(crate) numbers: u64,
    pub(crate) crowd: Crowd,
}

impl Queues {
    /// Returns the number of the members that wait in a queue.
    pub(crate) fn waiting(&self, number: u64) -> usize {
        self.by_number.get(&number).map_or(0, |queue| queue.members.len())
    }

    /// Ends uses of keys.
    pub(crate) fn release(&mut self, hashes: &[u64]) {
        for hash in hashes {
            match self.keys.entry(*hash) {
                Entry::Occupied(mut entry) if entry.get().1 > 1 => entry.get_mut().1 -= 1,
                Entry::Occupied(entry) => drop(entry.remove()),
                Entry::Vacant(_) => {}
            }
        }
    }

    /// Counts uses of keys in a queue. Keeps only the hashes of those that no other queue has.
    pub(crate) fn claim(&mut self, number: u64, hashes: &mut Vec<u64>) {
        hashes.retain(|hash| {
            let (queue, uses) = self.keys.entry(*hash).or_insert((number, 0));
            *uses += usize::from(*queue == number);
            *queue == number
        });
    }
}

/// The work that waits for one task.
#[derive(Default)]
pub(crate) struct Queue {
    /// Their type is that of the driver, which is above the committer.
    pub(crate) members: VecDeque<Box<dyn Any + Send>>,
    /// Number of the groups that the task has begun.
    pub(crate) turns: u64,
    /// Notified when it gets a member.
    pub(crate) arrivals: Arc<tokio::sync::Notify>,
}

/// A set of partitions, each of which leaves it after [`MARKED_MS`].
pub(crate) struct Marks {
    host: Host,
    /// For each partition, the monotonic time at which its mark ends; 0: it has ended.
    until_ms: Box<[AtomicU64]>,
}

impl Marks {
    fn new(host: &Host) -> Self {
        Self { host: host.clone(), until_ms: all_partitions().map(|_| AtomicU64::new(0)).collect() }
    }

    pub(crate) fn mark(&self, partition: Partition) {
        self.until_ms[usize::from(partition)].store(self.host.monotonic_ms() + MARKED_MS, Ordering::Relaxed);
    }

    pub(crate) fn has(&self, partition: Partition) -> bool {
        let mark = &self.until_ms[usize::from(partition)];
        let until_ms = mark.load(Ordering::Relaxed);
        if until_ms == 0 || self.host.monotonic_ms() < until_ms {
            return until_ms > 0;
        }
        // This spares later calls the clock. It fails if the partition was just marked again.
        mark.compare_exchange(until_ms, 0, Ordering::Relaxed, Ordering::Relaxed).is_err()
    }
}
