//! Reads without a lease (rule R11): only for connections that allow stale answers, and only from a copy that
//! is in-sync by the last committed state this node received.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_base::pool::{Meter, Part, Share};
use caskade_engine::cold::Loaded;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::is_internal;
use caskade_engine::{ReadError, Record};
use caskade_kv::{
    Action, At, Draft, Entry, Failure, Operation, Outcome, SHORT_COST_MAX, Step, Transaction, is_long,
};
use tokio::sync::oneshot;

use super::reader::Reader;
use crate::partition::{check_size, entry, only_outcome};
use crate::peers::ask::damaged;
use crate::route::shape::as_transaction;

type Read<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Record>, ReadError>;

impl Reader {
    /// Returns whether all connections allow stale answers now.
    #[inline]
    pub(crate) fn reads_stale(&self) -> bool {
        self.is_stale_in_pair.load(Ordering::Relaxed) && self.is_alone_in_pair()
    }

    fn is_alone_in_pair(&self) -> bool {
        !self.shared.lease.is_held() && self.shared.view.load().state.data_members() <= 2
    }

    /// Starts an operation of a client that has not asked for stale answers.
    #[inline]
    pub(crate) fn submit(self: &Arc<Self>, operation: Operation) -> Ticket {
        if self.reads_stale() { self.submit_stale(operation) } else { self.router.submit(operation) }
    }

    /// Starts an operation as the router does, but answers reads from this node's own copy while it has
    /// no lease.
    pub(crate) fn submit_stale(self: &Arc<Self>, operation: Operation) -> Ticket {
        if self.shared.lease.is_held() {
            return self.router.submit(operation);
        }
        let is_call = matches!(&operation.action, Action::Transaction(it) if is_reading_call(it));
        if !is_call && !operation.action.reads_one_key() {
            return self.router.submit(operation);
        }
        let met_cold = Cell::new(false);
        let answer = self.answer_stale(&operation, SHORT_COST_MAX, &|key| {
            self.shared.engine.read_cached(key).unwrap_or_else(|| {
                met_cold.set(true);
                Ok(None)
            })
        });
        if met_cold.get() || answer.as_ref().is_some_and(is_long) {
            return self.submit_cold_stale(operation);
        }
        answer.map_or_else(|| self.router.submit(operation), Ticket::Ready)
    }

    fn submit_cold_stale(self: &Arc<Self>, operation: Operation) -> Ticket {
        let Some(waiting) = self.router.begin_waiting(&operation) else {
            // Waiting here slows the clients that cause the load, and refuses none.
            let answer = self.answer_stale(&operation, u64::MAX, &|key| self.read_from_disk(key));
            return answer.map_or_else(|| self.router.submit(operation), Ticket::Ready);
        };
        let reader = Arc::clone(self);
        let (sender, answer) = oneshot::channel();
        self.shared.host.spawn(async move {
            let router = Arc::clone(&reader.router);
            let read = move || {
                (reader.answer_stale(&operation, u64::MAX, &|key| reader.read_from_disk(key)), operation)
            };
            let answer = match router.shared.readers.run(read).await {
                (Some(answer), _) => answer,
                (None, operation) => router.submit(operation).wait().await,
            };
            drop((sender.send(answer), waiting));
        });
        Ticket::Waiting { answer, ordered: false }
    }

    fn read_from_disk(&self, key: &[u8]) -> Result<Option<Record>, ReadError> {
        let (engine, mut loaded) = (&self.shared.engine, Loaded::default());
        if let Some(cached) = engine.read_cached(key) {
            return cached;
        }
        engine.load([key], &mut loaded);
        engine.read_loaded(key, &loaded).map_or_else(|| engine.read(key), |record| Ok(Some(record)))
    }

    /// Returns the answer of this node's own copy; `None` if only the primary can give one. The removal of
    /// expired keys and elements is not written.
    fn answer_stale(
        &self,
        operation: &Operation,
        budget: u64,
        read: Read<'_>,
    ) -> Option<Result<Outcome, Failure>> {
        let at = At {
            now_ms: self.shared.time.now_ms(),
            version: 0,
            value_bytes_max: 0,
            correction: self.shared.correction(),
        };
        let (transaction, mut draft) =
            (as_transaction(operation.clone()), Draft::new(0, self.shared.functions(), at));
        draft.set_budget(budget);
        let meter = Meter::new(&self.shared.pool, Share::Work);
        draft.set_meter(Arc::<Meter>::clone(&meter));
        let entry = |key: &Bytes| {
            let bytes = if is_internal(key) { 0 } else { self.shared.engine.record_bytes(key) };
            if meter.add(Part::Inputs, bytes) { self.own_entry(key, read) } else { Err(Failure::long()) }
        };
        let concluded = check_size(&transaction).and_then(|()| draft.conclude(&transaction, entry));
        let mut answer = concluded.map(|concluded| concluded.outcome);
        answer.iter_mut().for_each(|outcome| self.shared.pool.keep(outcome));
        match answer {
            // Only work with locks queues for memory.
            _ if meter.lacking().is_some() => Some(Err(Failure::short_of_memory())),
            // The copy may have taken a write between the reads of head and page.
            Err(Failure::Damaged(_)) if self.own_entry(&operation.key, read).is_ok() => None,
            Ok(outcome) if operation.action.is_of_one_key() => Some(only_outcome(outcome)),
            answer => Some(answer),
        }
    }

    /// Returns the record of a key in this node's own copy, expired or not.
    fn own_entry(&self, key: &[u8], read: Read<'_>) -> Result<Option<Entry>, Failure> {
        let partition = partition_of(key);
        if !self.shared.state().partition(partition).is_some_and(|entry| entry.is_in_sync(self.shared.node)) {
            return Err(Failure::Refused(format!(
                "node {} has no lease, and had no complete copy of partition {partition} when it last \
                 received a committed state, so it cannot answer even a stale read; nothing was changed; ask \
                 another node{}",
                self.shared.name_of(self.shared.node),
                self.shared.lease.missing_reason()
            )));
        }
        let found = read(key).map_err(|error| damaged(&error))?;
        if !self.shared.damage.proves(partition, found.as_ref().map(|record| record.version)) {
            return Err(self.shared.damage.lost(&self.shared.state(), partition));
        }
        Ok(found.and_then(entry))
    }
}

fn is_reading_call(transaction: &Transaction) -> bool {
    matches!(&transaction.steps[..], [step] if Step::is_call(step))
        && transaction.watched.is_empty()
        && !transaction.writes()
}
