//! Operations that have found a cold record: reader threads load it, and execute the operation again.
//!
//! A reader first asks the disk for the records of a whole batch, so that these requests overlap, and holds
//! no lock while it waits. Invariant: loading only fills the page cache. The new execution reads the newest
//! record and checks role and lease itself, so nothing that has changed meanwhile goes unnoticed.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use caskade_engine::Record;
use parking_lot::Mutex;

use super::router::Router;
use crate::data::cells::Reply;
use crate::data::execute::{Executed, Readable};
use crate::data::shared::Waiting;
use crate::exchange::{self, Sleeper};
use crate::id::Partition;
use crate::kv::{Action, At, Failure, Operation, Transaction, TwoPhase, conclude_with};
use crate::mutation::{Mutation, planted};
use crate::partition::{READ_BYTES_MAX, entry};

/// Upper bound of the reader threads.
const READERS_MAX: usize = 4;
/// Upper bound of the operations of one batch. Their answers leave together.
const BATCH_MAX: usize = 32;
/// Upper bound of the keys of one operation that are loaded together.
const KEYS_MAX: usize = 256;
/// Upper bound of the loads of one operation. The next one loads all that it reads, and then it waits for
/// whatever is still cold: a page that the disk cannot read, or that has left the cache again.
const LOADS_MAX: u32 = 4;

/// An operation that waits for a reader.
struct Job {
    partition: Partition,
    operation: Operation,
    /// The key of the cold record.
    key: Bytes,
    reply: Reply,
    loads: u32,
    /// With [`Mutation::ColdReadUnchecked`]: the record when it was found cold.
    stale: Option<Record>,
    _waiting: Waiting,
}

impl Job {
    fn transaction(&self) -> Option<&Transaction> {
        match &self.operation.action {
            Action::Transaction(transaction) => Some(transaction),
            Action::Once(once) => once.transaction(),
            _ => None,
        }
    }

    /// Returns the keys to load: at first all that the operation names, which are likely to be as cold.
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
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
    /// Not a strong reference: the router owns this.
    router: Weak<Router>,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    readers: usize,
}

impl Cold {
    pub(super) fn new(router: Weak<Router>) -> Arc<Self> {
        Arc::new(Self { router, queue: Mutex::default() })
    }

    fn push(self: &Arc<Self>, job: Job) {
        self.queue.lock().jobs.push_back(job);
        exchange::wake(self);
    }

    /// Takes the next batch. `None`: there is none, and the caller is no reader any more.
    fn take(&self) -> Option<Vec<Job>> {
        let mut queue = self.queue.lock();
        let count = queue.jobs.len().min(BATCH_MAX);
        queue.readers -= usize::from(count == 0);
        (count > 0).then(|| queue.jobs.drain(..count).collect())
    }
}

impl Sleeper for Cold {
    fn wake(&self) {
        let Some(router) = self.router.upgrade() else { return };
        let mut queue = self.queue.lock();
        let more = queue.jobs.len().div_ceil(BATCH_MAX).min(READERS_MAX - queue.readers);
        queue.readers += more;
        drop(queue);
        for reader in std::iter::repeat_n(&router, more).cloned() {
            router.shared.host.spawn_reader(move || reader.read_cold());
        }
    }
}

impl Router {
    /// Executes an operation again once the cold record of `key` is loaded.
    pub(super) fn execute_loaded(
        self: &Arc<Self>,
        partition: Partition,
        operation: Operation,
        key: Bytes,
        reply: Reply,
    ) {
        let Some(waiting) = self.begin_waiting(&operation) else {
            // Waiting here slows the clients that cause the load, and refuses none.
            let executed = self.cells.execute_on(partition, &operation, reply, Readable::Disk);
            return self.pass_on(partition, operation, executed);
        };
        let read = || self.shared.engine.read(&key).ok().flatten();
        let stale = planted(Mutation::ColdReadUnchecked).then(read).flatten();
        self.cold.push(Job { partition, operation, key, reply, loads: 0, stale, _waiting: waiting });
    }

    /// Serves batches until none is left.
    fn read_cold(self: &Arc<Self>) {
        let engine = &self.shared.engine;
        while let Some(jobs) = self.cold.take() {
            jobs.iter().flat_map(Job::keys).for_each(|key| engine.begin_load(key));
            let (last, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|job| job.loads >= LOADS_MAX);
            jobs.iter().flat_map(Job::keys).for_each(|key| engine.finish_load(key));
            exchange::batch(|| jobs.into_iter().for_each(|job| self.execute_again(job, Readable::Cache)));
            for job in last {
                engine.finish_load(&job.key);
                job.transaction().into_iter().for_each(|transaction| self.rehearse(transaction));
                self.execute_again(job, Readable::Disk);
            }
        }
    }

    fn execute_again(self: &Arc<Self>, job: Job, readable: Readable<'_>) {
        let readable = job.stale.as_ref().map_or(readable, Readable::Stale);
        match self.cells.execute_on(job.partition, &job.operation, job.reply, readable) {
            Executed::Cold(key, reply) => self.cold.push(Job { key, reply, loads: job.loads + 1, ..job }),
            executed => self.pass_on(job.partition, job.operation, executed),
        }
    }

    /// Evaluates a transaction on the published records without any lock, only to load the pages it reads.
    fn rehearse(&self, transaction: &Transaction) {
        let (now_ms, value_bytes_max) = (self.shared.time.now_ms(), self.shared.limits.value_bytes_max);
        let mut room = READ_BYTES_MAX;
        let read = |key: &Bytes| {
            self.shared.engine.begin_load(key);
            let found = self.shared.engine.read(key).ok().flatten().and_then(entry);
            let bytes = found.as_ref().map_or(0, |entry| entry.value.len());
            room = room.checked_sub(bytes).ok_or_else(|| Failure::Refused(String::new()))?;
            Ok::<_, Failure>(found)
        };
        let at = At { now_ms, version: 0, value_bytes_max };
        drop(conclude_with(self.shared.functions(), transaction, &at, read));
    }
}
