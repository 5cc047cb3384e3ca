//! Reads without a lease (rule R11): only for connections that allow stale answers, and only from a copy that
//! is in-sync by the last committed state this node received.

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::partition_of;

use super::router::Router;
use crate::data::ask::damaged;
use crate::exchange::Ticket;
use crate::kv::{Action, At, Entry, Failure, Operation, Outcome, Step, Transaction, conclude_with, evaluate};
use crate::partition::{check_size, entry};

impl Router {
    /// Starts an operation like [`Router::submit`], but answers reads from this node's own copy while it has
    /// no lease.
    pub(crate) fn submit_stale(self: &Arc<Self>, operation: Operation) -> Ticket {
        if self.shared.lease.is_held() {
            return self.submit(operation);
        }
        match &operation.action {
            action if action.reads_one_key() => Ticket::Ready(self.read_stale(&operation)),
            Action::Transaction(transaction) if is_reading_call(transaction) => {
                match self.call_stale(transaction) {
                    // The copy may have taken a write between the reads of head and page.
                    Err(Failure::Damaged(_)) => self.submit(operation),
                    result => Ticket::Ready(result),
                }
            }
            _ => self.submit(operation),
        }
    }

    /// Answers a call that only reads. Its removal of expired elements is not written.
    fn call_stale(&self, transaction: &Transaction) -> Result<Outcome, Failure> {
        check_size(transaction)?;
        let at = At { now_ms: self.shared.time.now_ms(), version: 0, value_bytes_max: 0 };
        let read = |key: &Bytes| self.own_entry(key);
        Ok(conclude_with(self.shared.functions(), transaction, &at, read)?.outcome)
    }

    fn read_stale(&self, operation: &Operation) -> Result<Outcome, Failure> {
        let now_ms = self.shared.time.now_ms();
        let is_live = |entry: &Entry| entry.expiry_ms == 0 || entry.expiry_ms > now_ms;
        let live = self.own_entry(&operation.key)?.filter(is_live);
        let at = At { now_ms, version: 0, value_bytes_max: 0 };
        let (_, outcome) = evaluate(&operation.action, live.as_ref(), &at).map_err(Failure::Action)?;
        Ok(outcome)
    }

    /// Returns the record of a key in this node's own copy, expired or not.
    fn own_entry(&self, key: &[u8]) -> Result<Option<Entry>, Failure> {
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
        let found = self.shared.engine.read(key).map_err(|error| damaged(&error))?;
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
