//! Operations that have found a cold record: reader threads load it, and execute the operation again.
//!
//! A reader first asks the disk for the records of a whole batch, so that these requests overlap, and holds
//! no lock while it waits. Invariant: loading only fills the page cache. The new execution reads the newest
//! record and checks role and lease itself, so nothing that has changed meanwhile goes unnoticed.

use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::cold_queue::{Cold, Job};
use super::router::Router;
use crate::data::cells::Reply;
use crate::data::execute::{Executed, Readable};
use crate::exchange;
use crate::id::Partition;
use crate::kv::{At, Failure, Operation, Transaction, conclude_with};
use crate::mutation::{Mutation, planted};
use crate::partition::{READ_BYTES_MAX, entry};

/// Upper bound of the loads of one operation. The next one loads all that it reads, and then it waits for
/// whatever is still cold: a page that the disk cannot read, or that has left the cache again.
const LOADS_MAX: u32 = 4;

impl Router {
    /// Creates the queue of a router, which owns it.
    pub(super) fn cold_queue(router: Weak<Self>) -> Arc<Cold> {
        Cold::new(move || {
            if let Some(router) = router.upgrade() {
                let reader = Arc::clone(&router);
                router.shared.host.spawn_reader(move || reader.read_cold());
            }
        })
    }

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
