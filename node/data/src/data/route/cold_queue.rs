//! The queue of operations that wait for a cold record. It starts a bounded number of reader threads.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::Record;
use parking_lot::Mutex;

use crate::data::cells::Reply;
use crate::data::shared::Waiting;
use crate::exchange::{self, Sleeper};
use crate::id::Partition;
use crate::kv::{Action, Operation, Transaction, TwoPhase};

/// Upper bound of the reader threads.
const READERS_MAX: usize = 4;
/// Upper bound of the operations of one batch. Their answers leave together.
const BATCH_MAX: usize = 32;
/// Upper bound of the keys of one operation that are loaded together.
const KEYS_MAX: usize = 256;

/// An operation that waits for a reader.
pub(super) struct Job {
    pub(super) partition: Partition,
    pub(super) operation: Operation,
    /// The key of the cold record.
    pub(super) key: Bytes,
    pub(super) reply: Reply,
    pub(super) loads: u32,
    /// With the planted bug `ColdReadUnchecked`: the record when it was found cold.
    pub(super) stale: Option<Record>,
    pub(super) _waiting: Waiting,
}

impl Job {
    pub(super) fn transaction(&self) -> Option<&Transaction> {
        match &self.operation.action {
            Action::Transaction(transaction) => Some(transaction),
            Action::Once(once) => once.transaction(),
            _ => None,
        }
    }

    /// Returns the keys to load: at first all that the operation names, which are likely to be as cold.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let locked = match &self.operation.action {
            Action::TwoPhase(_, TwoPhase::Lock { keys, .. }) => &keys[..],
            _ => &[],
        };
        let named = self.transaction().into_iter().flat_map(Transaction::keys).chain(locked);
        let others = named.take(if self.loads == 0 { KEYS_MAX } else { 0 }).filter(|key| **key != self.key);
        std::iter::once(&self.key).chain(others)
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
    readers: usize,
}

impl Cold {
    pub(super) fn new(start_reader: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { start_reader: Box::new(start_reader), queue: Mutex::default() })
    }

    pub(super) fn push(self: &Arc<Self>, job: Job) {
        self.queue.lock().jobs.push_back(job);
        exchange::wake(self);
    }

    /// Takes the next batch. Returns `None` if the queue is empty; the calling reader must then exit.
    pub(super) fn take(&self) -> Option<Vec<Job>> {
        let mut queue = self.queue.lock();
        let count = queue.jobs.len().min(BATCH_MAX);
        queue.readers -= usize::from(count == 0);
        (count > 0).then(|| queue.jobs.drain(..count).collect())
    }
}

impl Sleeper for Cold {
    fn wake(&self) {
        let mut queue = self.queue.lock();
        let more = queue.jobs.len().div_ceil(BATCH_MAX).min(READERS_MAX - queue.readers);
        queue.readers += more;
        drop(queue);
        for _ in 0..more {
            (self.start_reader)();
        }
    }
}
