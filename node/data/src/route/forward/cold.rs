//! Operations that have found a cold record: [`own_loads`] or a reader loads it, and executes them again.
//!
//! A reader requests the records of a whole batch at once, and holds no lock while it waits. Invariant: the
//! new execution checks role and lease itself, and uses a loaded record only if the keydir still points to
//! it. So nothing that has changed meanwhile goes unnoticed.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use caskade_base::exchange;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::{Grant, Meter, Share};
use caskade_engine::Record;
use caskade_engine::cold::Loaded;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, page_key, space_of, tree_of};
use caskade_kv::collection::{Head, is_leaf_page, pages_near, patch};
use caskade_kv::{Action, At, Draft, Expected, Failure, Operation, PageRequest, SHORT_COST_MAX};
use smallvec::SmallVec;

use super::cold_queue::{Cold, Job, named_keys, needs_no_values};
use super::own_loads;
use super::router::Router;
use crate::cells::Reply;
use crate::cells::cold_bookkeeping::keys_to_load;
use crate::cells::execute::{Executed, Readable};
use crate::partition::{READ_BYTES_MAX, entry, is_journal};
use crate::route::shape::as_transaction;

/// Part of the pool that the records of one operation may take while they are loaded ahead.
const LOADED_PARTS: u64 = 4;
/// Upper bound of the loads of one operation. The next one loads all that it reads, and then it waits for
/// whatever is still cold: a page that the disk cannot read, or that a write has brought into reach.
const LOADS_MAX: u32 = 4;
/// Bytes of records after which the first load of an operation takes no further key.
const AHEAD_BYTES_MAX: u64 = 4 << 20;
/// Upper bound of the keys of one operation that are loaded together.
const KEYS_MAX: usize = 256;
/// Bytes of a load above which the next one is the last: large records may not stay in the page cache.
const REPEATED_BYTES_MAX: u64 = 16 << 10;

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
        if is_journal(&key) {
            let (keys, bytes) = self.planned_load(key);
            return self.load(Job {
                partition,
                operation,
                keys,
                bytes,
                reply,
                loads: 0,
                stale,
                _waiting: waiting,
            });
        }
        let (mut keys, mut bytes) = (SmallVec::new(), 0);
        if needs_no_values(&operation) && self.shared.engine.record_bytes(&key) > REPEATED_BYTES_MAX {
            let loads = LOADS_MAX;
            return self.load(Job {
                partition,
                operation,
                keys,
                bytes,
                reply,
                loads,
                stale,
                _waiting: waiting,
            });
        }
        // The other keys of the operation are likely to be as cold. A receipt says nothing about them, and
        // the operation may not need them.
        let others = named_keys(&operation).filter(|other| **other != key && space_of(&key) != Space::Other);
        for key in std::iter::once(&key).chain(others) {
            bytes += self.shared.engine.record_bytes(key);
            keys.push(key.clone());
            if bytes >= AHEAD_BYTES_MAX || keys.len() > KEYS_MAX {
                break;
            }
        }
        // A read of neighbours leaves out those that are cold, so it gets no second load.
        let loads = if let Action::Pages(_) = operation.action { LOADS_MAX } else { 0 };
        self.load(Job { partition, operation, keys, bytes, reply, loads, stale, _waiting: waiting });
    }

    /// Returns the keys to load for a cold one, and the bytes of their records.
    fn planned_load(&self, cold: Bytes) -> (SmallVec<Bytes, 1>, u64) {
        let keys = keys_to_load(&self.shared.engine, cold);
        let bytes = keys.iter().map(|key| self.shared.engine.record_bytes(key)).sum();
        (keys, bytes)
    }

    fn load(self: &Arc<Self>, job: Job) {
        let left = if job.loads < LOADS_MAX { own_loads::offer(self, job) } else { Some(job) };
        left.into_iter().for_each(|job| self.cold.push(job));
    }

    /// Serves batches until none is left.
    fn read_cold(self: &Arc<Self>) {
        let engine = &self.shared.engine;
        while let Some(jobs) = self.cold.take() {
            let (last, jobs): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|job| job.loads >= LOADS_MAX);
            let mut loaded = Loaded::default();
            let mut memory = self.shared.pool.count(Share::Peers, jobs.iter().map(|job| job.bytes).sum());
            engine.load(jobs.iter().flat_map(|job| &job.keys).map(|key| &key[..]), &mut loaded);
            exchange::batch(|| {
                jobs.into_iter().for_each(|job| self.execute_again(job, Readable::Loaded(&loaded)))
            });
            for job in last {
                loaded = Loaded::default();
                memory.set(job.bytes);
                if needs_no_values(&job.operation) {
                    let keys = named_keys(&job.operation).chain([&job.operation.key]);
                    engine.load_outlines(keys.map(|key| &key[..]), &mut loaded);
                } else {
                    engine.load(job.keys.iter().map(|key| &key[..]), &mut loaded);
                    self.rehearse(&job, &mut loaded, &mut memory);
                }
                self.execute_again(job, Readable::LoadedOrDisk(&loaded));
            }
        }
    }

    pub(super) fn execute_again(self: &Arc<Self>, job: Job, readable: Readable<'_>) {
        let readable = job.stale.as_ref().map_or(readable, Readable::Stale);
        match self.cells.execute_on(job.partition, &job.operation, job.reply, readable) {
            Executed::Cold(key, reply) => {
                let is_last =
                    job.bytes > REPEATED_BYTES_MAX || self.walks_leaves(&job.keys, job.loads, readable);
                let loads = if is_last { LOADS_MAX } else { job.loads + 1 };
                let (keys, bytes) = self.planned_load(key);
                self.load(Job { keys, bytes, reply, loads, ..job });
            }
            executed => self.pass_on(job.partition, job.operation, executed),
        }
    }

    /// Returns whether an operation that needs more has reached a leaf of a large tree by its last load. It
    /// probably needs the next leaves, too.
    fn walks_leaves(&self, keys: &[Bytes], loads: u32, readable: Readable<'_>) -> bool {
        let ([key], Readable::Loaded(loaded)) = (keys, readable) else { return false };
        let page = || self.shared.engine.read_loaded(key, loaded)?.value;
        loads + 2 >= LOADS_MAX && tree_of(key).is_some() && page().is_some_and(|page| is_leaf_page(&page))
    }

    /// Returns the published record of a key; `None` if it has to be loaded.
    fn at_hand(&self, key: &[u8], loaded: &Loaded) -> Option<Option<Record>> {
        let engine = &self.shared.engine;
        engine
            .read_loaded(key, loaded)
            .map(Some)
            .or_else(|| engine.read_cached(key).map(|read| read.ok().flatten()))
    }

    /// Loads a page of the key `owner` and its neighbours, with one wait for the disk for each level of the
    /// tree.
    fn load_near(&self, owner: &[u8], page: &[u8], bytes_max: u64, loaded: &mut Loaded) {
        let Some((id, Some(number))) = tree_of(page) else { return };
        let mut tried = BTreeSet::new();
        loop {
            let mut missed = Vec::new();
            let mut read = |key: &[u8]| {
                let found = self.at_hand(key, loaded);
                missed.extend((found.is_none() && tried.insert(key.to_vec())).then(|| key.to_vec()));
                found??.value
            };
            if let Some((head, page)) = read(owner).as_ref().and_then(Head::decode).zip(read(page)) {
                pages_near(&head, (number, &page), bytes_max, |number| {
                    read(&page_key(partition_of(owner), id, number))
                });
            }
            if missed.is_empty() {
                return;
            }
            self.shared.engine.load(missed.iter().map(Vec::as_slice), loaded);
        }
    }

    /// Loads all that an operation reads. Evaluates it for that on the published records, without any lock.
    fn rehearse(&self, Job { operation, partition, .. }: &Job, loaded: &mut Loaded, memory: &mut Grant) {
        let engine = &self.shared.engine;
        // The execution needs the memory for its own copies, too.
        let room = (READ_BYTES_MAX as u64).min(self.shared.pool.size() / LOADED_PARTS);
        let page = |id, number| Bytes::from(page_key(*partition, id, number));
        let mut named = Vec::from_iter(named_keys(operation).cloned());
        if let Action::Pages(request) = &operation.action
            && let PageRequest::Read { id, numbers } = &**request
        {
            named.extend(numbers.iter().map(|number| page(*id, *number)));
        }
        let mut fits = |key: &[u8]| {
            let bytes = memory.bytes() + engine.record_bytes(key);
            bytes < room && memory.try_set(bytes)
        };
        named.retain(|key| engine.is_cold(key) && fits(key));
        engine.load(named.iter().map(|key| &key[..]), loaded);
        if let Action::Pages(request) = &operation.action
            && let PageRequest::Near { page, bytes_max } = &**request
        {
            self.load_near(&operation.key, page, *bytes_max, loaded);
        }
        let expected = Expected::with_ranges();
        let mut read = |key: &Bytes| {
            self.at_hand(key, loaded)
                .unwrap_or_else(|| {
                    let batch = expected.take_after(key);
                    let cold = std::iter::once(key).chain(batch.iter().filter(|page| engine.is_cold(page)));
                    engine.load(cold.map(|key| &key[..]).filter(|key| fits(key)), loaded);
                    engine.read_loaded(key, loaded)
                })
                .and_then(entry)
        };
        match &operation.action {
            Action::Pages(request) => {
                if let PageRequest::Patch { entry, pages } = &**request
                    && let Some(new) = Head::decode(&entry.value)
                    && let Some(stored) = read(&operation.key).and_then(|found| Head::decode(&found.value))
                    && let Some(id) = stored.paging.as_ref().map(|paging| paging.id)
                {
                    let read = |number| Ok::<_, Failure>(read(&page(id, number)).map(|found| found.value));
                    drop(patch(&stored, new, pages, read));
                }
            }
            Action::TwoPhase(..) => {}
            _ => {
                let (now_ms, value_bytes_max) =
                    (self.shared.time.now_ms(), self.shared.limits.value_bytes_max);
                let mut draft = Draft::new(
                    0,
                    self.shared.functions(),
                    At { now_ms, version: 0, value_bytes_max, correction: self.shared.correction() },
                );
                draft.expected = Some(expected.clone());
                let transaction = as_transaction(operation.clone());
                draft.set_budget(SHORT_COST_MAX);
                draft.set_meter(Meter::new(&self.shared.pool, Share::Peers));
                drop(draft.conclude(&transaction, |key| Ok::<_, Failure>(read(key))));
            }
        }
    }
}
