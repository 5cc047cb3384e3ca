//! The queue of operations that wait for a cold record. It starts a bounded number of reader threads.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::{self, Sleeper};
use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_kv::{Action, Operation, Transaction, TwoPhase};
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::cells::Reply;
use crate::shared::Waiting;

/// Upper bound of the reader threads.
const READERS_MAX: usize = 4;
/// Upper bound of the operations of one batch. Their answers leave together.
const BATCH_MAX: usize = 32;
/// Bytes of records after which a batch ends. Its answers delay the other clients of their threads.
const BATCH_BYTES_MAX: u64 = 256 << 10;
/// Readers that start for less than a full batch: one works while the other waits for the disk.
const EAGER_READERS: usize = 2;

/// An operation that waits for a reader.
pub(super) struct Job {
    pub(super) partition: Partition,
    pub(super) operation: Operation,
    /// The keys to load, and the bytes of their records.
    pub(super) keys: SmallVec<Bytes, 1>,
    pub(super) bytes: u64,
    pub(super) reply: Reply,
    pub(super) loads: u32,
    /// With the planted bug `ColdReadUnchecked`: the record when it was found cold.
    pub(super) stale: Option<Record>,
    pub(super) _waiting: Waiting,
}

pub(super) fn transaction_of(operation: &Operation) -> Option<&Transaction> {
    match &operation.action {
        Action::Transaction(transaction) => Some(transaction),
        Action::Once(once) => once.transaction(),
        _ => None,
    }
}

/// Returns the keys that an operation on several names.
pub(super) fn named_keys(operation: &Operation) -> impl Iterator<Item = &Bytes> {
    let locked = match &operation.action {
        Action::TwoPhase(_, TwoPhase::Acquire { keys, .. } | TwoPhase::Hide { keys, .. }) => &keys[..],
        _ => &[],
    };
    transaction_of(operation).into_iter().flat_map(Transaction::keys).chain(locked)
}

/// Returns whether an operation needs no value of the keys that it names.
pub(super) fn needs_no_values(operation: &Operation) -> bool {
    match &operation.action {
        Action::Delete | Action::DeleteUntil(_) => true,
        Action::TwoPhase(_, TwoPhase::Acquire { keys, blind, .. } | TwoPhase::Hide { keys, blind, .. }) => {
            blind.len() == keys.len() && blind.last().is_some_and(|place| *place >= TwoPhase::DELETED)
        }
        _ => transaction_of(operation).is_some_and(crate::partition::only_deletes),
    }
}

/// The operations that wait for a reader. The limit of waiting requests bounds them.
pub(super) struct Cold {
    /// Starts a thread that takes batches until none is left.
    start_reader: Box<dyn Fn() + Send + Sync>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Bytes of the records of these jobs.
    bytes: u64,
    readers: usize,
}

impl Queue {
    /// Returns the number of readers that may run. With records of several batches' length, the eager ones
    /// keep the disk busy, and more would only deliver their answers in longer bursts.
    fn readers_allowed(&self) -> usize {
        let is_long = self.jobs.front().is_some_and(|job| job.bytes > 2 * BATCH_BYTES_MAX);
        if is_long { EAGER_READERS } else { READERS_MAX }
    }
}

impl Cold {
    pub(super) fn new(start_reader: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { start_reader: Box::new(start_reader), queue: Mutex::default() })
    }

    pub(super) fn push(self: &Arc<Self>, job: Job) {
        let mut queue = self.queue.lock();
        queue.bytes += job.bytes;
        queue.jobs.push_back(job);
        drop(queue);
        exchange::wake(self);
    }

    /// Takes the next batch. Returns `None` if the calling reader is not needed; it must then exit.
    pub(super) fn take(&self) -> Option<Vec<Job>> {
        let mut queue = self.queue.lock();
        if queue.jobs.is_empty() || queue.readers > queue.readers_allowed() {
            queue.readers -= 1;
            return None;
        }
        let (mut count, mut bytes) = (0, 0);
        while let Some(job) = queue.jobs.get(count).filter(|_| count < BATCH_MAX && bytes < BATCH_BYTES_MAX) {
            (count, bytes) = (count + 1, bytes + job.bytes);
        }
        queue.bytes -= bytes;
        Some(queue.jobs.drain(..count).collect())
    }
}

impl Sleeper for Cold {
    fn wake(&self) {
        let mut queue = self.queue.lock();
        let full = (queue.jobs.len() / BATCH_MAX).max((queue.bytes / BATCH_BYTES_MAX) as usize);
        let is_eager = !queue.jobs.is_empty() && queue.readers < EAGER_READERS;
        let more = full.max(is_eager.into()).min(queue.readers_allowed().saturating_sub(queue.readers));
        queue.readers += more;
        drop(queue);
        for _ in 0..more {
            (self.start_reader)();
        }
    }
}
