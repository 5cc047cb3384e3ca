//! The orders that cover several commands of a pipeline without a transaction: the log of a node that holds
//! the only copies, and the runs of one key.
//!
//! Invariant: such a node publishes the writes of all partitions in the order of its log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_engine::slots::partition_of;

use super::store::Driver;
use crate::data::cells::Reply;
use crate::data::execute::Executed;
use crate::data::route::router::{Router, spans_partitions};
use crate::exchange::{AnswerSender, Ticket};
use crate::kv::{Action, Operation, Outcome, is_long};

impl Driver {
    /// Returns whether this store can order the commands of a pipeline.
    pub fn orders_pipelines(&self) -> bool {
        self.router.as_ref().is_some_and(|router| router.shared.view.load().state.uses_protocol_2())
    }

    /// Returns whether strings may be in pages.
    pub fn has_paged_strings(&self) -> bool {
        self.uses_protocol_3()
    }

    /// Returns whether this node holds the only copy of every partition.
    pub fn is_sole(&self) -> bool {
        self.router.as_ref().is_some_and(|router| router.cells.is_sole.load(Ordering::SeqCst))
    }

    /// Returns whether this node holds a lease.
    pub fn has_lease(&self) -> bool {
        self.router.as_ref().is_none_or(|router| router.shared.lease.is_held())
    }

    /// Returns whether the committed state names a live primary for a stored key.
    pub fn is_served(&self, key: &[u8]) -> bool {
        let partition = usize::from(partition_of(key));
        self.router.as_ref().is_none_or(|router| router.shared.view.load().primaries[partition].is_some())
    }

    /// Returns whether transactions of this node have lately had to wait in the partition of a stored key.
    pub fn is_contended(&self, key: &[u8]) -> bool {
        let until_ms =
            |router: &Router| router.contended.0[usize::from(partition_of(key))].load(Ordering::Relaxed);
        self.router.as_ref().is_some_and(|router| router.shared.host.monotonic_ms() < until_ms(router))
    }

    /// Executes an operation on this node, if it ends at once or enters the log of the only copies. Its
    /// ticket is *ordered* if operations on any key may follow it now. Returns `None` if nothing was done.
    /// `is_guarded`: that includes a write whose keys do not have the versions that it names.
    #[inline]
    pub fn try_here(&self, operation: &Operation, is_guarded: bool) -> Option<Ticket> {
        let (router, writes) = (self.router.as_ref()?, operation.action.writes());
        let is_simple = !matches!(&operation.action, Action::Transaction(it) if spans_partitions(it) );
        if !is_simple || writes && (!self.is_sole() || router.gains_by_sharing(operation)) {
            return None;
        }
        let (partition, (sender, answer)) = (partition_of(&operation.key), AnswerSender::new());
        let is_unmet = |outcome: &Outcome| {
            is_guarded && matches!(outcome, Outcome::Transaction(None) | Outcome::Unmet | Outcome::Absent)
        };
        let (mut has_written, mut is_failing) = (false, false);
        let failures = router.cells.failed_appends.load(Ordering::Relaxed);
        let executed =
            router.cells.execute_and_look(partition, operation, Reply::Local(sender), |primary, last| {
                let waiter = primary.writer_after(last);
                has_written = waiter.is_some_and(|waiter| !waiter.result.as_ref().is_ok_and(is_unmet));
                is_failing = primary.repeats_appends();
            });
        match executed {
            Executed::Done(result, Reply::Local(sender)) => {
                sender.give_back(answer);
                (!result.as_ref().is_ok_and(is_unmet) && !is_long(&result)).then_some(Ticket::Ready(result))
            }
            Executed::Ordered => {
                // An overloaded log rejects an append at once, and takes it later, behind others.
                is_failing |= router.cells.failed_appends.load(Ordering::Relaxed) != failures;
                let ordered = self.is_sole() && !is_failing;
                (has_written && writes || ordered && !is_guarded)
                    .then_some(Ticket::Waiting { answer, ordered })
            }
            _ => None,
        }
    }

    /// Waits until the writes in this node's log have ended. Returns `false` after the request time-out.
    pub async fn wait_for_log(&self) -> bool {
        let Some(router) = &self.router else { return true };
        let (sender, appended) = tokio::sync::oneshot::channel();
        router.shared.engine.append(Vec::new(), move |result| drop(sender.send(result)));
        tokio::time::timeout(self.timeout(), appended).await.is_ok()
    }

    /// Reads strings in their order, with one check of the lease, while this node has their values at hand
    /// and `take` accepts them. Returns their number. If that is 0, the values that `take` got may be stale.
    pub fn read_here(&self, keys: &[&[u8]], take: &mut dyn FnMut(Option<&[u8]>) -> bool) -> usize {
        self.router.as_ref().map_or(0, |router| router.cells.read_strings(keys, take))
    }

    /// Starts a transaction whose steps concern only the key of its operation, and whose caller uses no
    /// version. It shares its record with the other writes of that key on this node.
    pub fn submit_in_run(&self, operation: Arc<Operation>) -> Ticket {
        match &self.router {
            Some(router) => router.submit_in_run(operation),
            None => self.store.submit(Arc::unwrap_or_clone(operation)),
        }
    }
}
