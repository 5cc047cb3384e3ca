//! The access of transactions to keys: through this node's router, or through any [`Store`].

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

use super::site::{Bare, Node, Site};
use crate::channels::Message;
use crate::data::route::commit::committer::Committer;
use crate::data::route::commit::counts::TransactionCounts;
use crate::exchange::Ticket;
use crate::host::Heavy;
use crate::kv::{ActionError, Correction, Failure, Functions, Operation, Outcome, PageRequest};
use crate::pool::Pool;

/// Keys and values of pages; `None`: the page is absent.
pub(super) type PageList = Vec<(Bytes, Option<Bytes>)>;

/// The operations that transactions need without locks. The front ends' `Keyspace` documents them.
pub trait Store: Send + Sync {
    /// Starts an operation.
    fn submit(&self, operation: Operation) -> Ticket;
    /// Returns cluster time, in milliseconds since 1970.
    fn cluster_ms(&self) -> u64;
    /// Returns the distance of Unix time from it.
    #[doc(hidden)]
    fn correction(&self) -> Correction {
        Correction::NONE
    }
    /// Sends a message, and returns the number of its receivers.
    fn publish(&self, message: Message) -> BoxFuture<'_, u64>;
    /// Returns the newest state of a page, if this node has it at hand.
    fn page_at_hand(&self, page: &Bytes) -> Option<Option<Bytes>>;
    /// Reads a page of the collection of `owner`, and about `bytes_max` of its neighbours.
    fn pages(
        &self,
        owner: Bytes,
        page: Bytes,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<PageList, Failure>>;
}

impl Store for Node {
    fn submit(&self, operation: Operation) -> Ticket {
        self.0.router.submit(operation)
    }

    fn publish(&self, message: Message) -> BoxFuture<'_, u64> {
        Box::pin(self.0.shared.publish(message))
    }

    fn cluster_ms(&self) -> u64 {
        self.0.shared.time.now_ms()
    }

    fn correction(&self) -> Correction {
        self.0.shared.correction()
    }

    fn page_at_hand(&self, page: &Bytes) -> Option<Option<Bytes>> {
        self.0.router.cells.page_at_hand(page)
    }

    fn pages(
        &self,
        owner: Bytes,
        page: Bytes,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<PageList, Failure>> {
        let ticket = self.0.router.submit(PageRequest::Near { page, bytes_max }.about(owner));
        Box::pin(async move {
            match ticket.wait().await? {
                Outcome::Pages(pages) => Ok(pages),
                _ => Err(ActionError::Impossible.into()),
            }
        })
    }
}

/// A handle by which transactions are executed.
#[derive(Clone)]
pub struct Driver {
    pub(super) store: Arc<dyn Store>,
    pub(in crate::data::route) site: Arc<dyn Site>,
    pub(super) functions: Functions,
    pub(super) value_bytes_max: u64,
    pub(super) pool: Arc<Pool>,
    /// The mark of the group that this handle executes.
    pub(super) heavy: Heavy,
}

impl Driver {
    /// Returns the cluster time for a reply of TIME, in microseconds since 1970.
    #[doc(hidden)]
    pub fn show_time_us(&self) -> u64 {
        self.site.committer().map_or_else(|| self.store.cluster_ms() * 1000, |it| it.shared.time.show_us())
    }

    pub(crate) fn of(committer: &Arc<Committer>) -> Self {
        let (functions, value_bytes_max) =
            (committer.shared.functions(), committer.shared.limits.value_bytes_max);
        let node = Arc::new(Node(Arc::clone(committer)));
        Self {
            store: Arc::<Node>::clone(&node),
            site: node,
            functions,
            value_bytes_max,
            pool: Arc::clone(&committer.shared.pool),
            heavy: Heavy::default(),
        }
    }

    /// Creates a driver that locks nothing: a commit is void if a key has changed since it was read.
    pub fn without_locks(store: Arc<dyn Store>, functions: Functions, value_bytes_max: u64) -> Self {
        Self {
            store,
            site: Arc::new(Bare),
            functions,
            value_bytes_max,
            pool: Arc::default(),
            heavy: Heavy::default(),
        }
    }

    /// Returns whether this store can order the commands of a pipeline.
    pub fn orders_pipelines(&self) -> bool {
        self.site.committer().is_some_and(|committer| committer.shared.view.load().state.uses_protocol_2())
    }

    /// Returns what the transactions of this node have cost so far.
    pub fn counts(&self) -> TransactionCounts {
        self.site.committer().map(|committer| committer.counters.read()).unwrap_or_default()
    }

    /// Returns whether strings may be in pages.
    pub fn has_paged_strings(&self) -> bool {
        self.site.uses_protocol_3()
    }
}
