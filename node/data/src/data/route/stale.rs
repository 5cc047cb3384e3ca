//! Reads without a lease (rule R11): only for connections that allow stale answers, and only from a copy that
//! is in-sync by the last committed state this node received.

use std::sync::Arc;

use caskade_engine::slots::partition_of;

use super::router::Router;
use crate::data::ask::damaged;
use crate::exchange::Ticket;
use crate::kv::{At, Failure, Operation, Outcome, evaluate};
use crate::partition::entry;

impl Router {
    /// Starts an operation like [`Router::submit`], but answers reads from this node's own copy while it has
    /// no lease.
    pub(crate) fn submit_stale(self: &Arc<Self>, operation: Operation) -> Ticket {
        if self.shared.lease.is_held() || !operation.action.reads_one_key() {
            return self.submit(operation);
        }
        Ticket::Ready(self.read_stale(&operation))
    }

    fn read_stale(&self, operation: &Operation) -> Result<Outcome, Failure> {
        let Operation { key, action } = operation;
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
        let now_ms = self.shared.time.now_ms();
        let live = found.and_then(entry).filter(|entry| entry.expiry_ms == 0 || entry.expiry_ms > now_ms);
        let at = At { now_ms, version: 0, value_bytes_max: 0 };
        let (_, outcome) = evaluate(action, live.as_ref(), &at).map_err(Failure::Action)?;
        Ok(outcome)
    }
}
