//! The access of transactions to keys: through this node's router, or through any [`Store`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use futures::future::BoxFuture;

use crate::channels::Message;
use crate::data::route::counts::TransactionCounts;
use crate::data::route::router::Router;
use crate::exchange::Ticket;
use crate::host::Heavy;
use crate::kv::{ActionError, Failure, Functions, Operation, Outcome, PageRequest};

/// Time for which a transaction is repeated on a store that has no request time-out.
const REPEAT_MAX: Duration = Duration::from_secs(5);

/// Keys and values of pages; `None`: the page is absent.
pub(super) type PageList = Vec<(Bytes, Option<Bytes>)>;

/// The operations that transactions need without locks. The front ends' `Keyspace` documents them.
pub trait Store: Send + Sync {
    /// Starts an operation.
    fn submit(&self, operation: Operation) -> Ticket;
    /// Returns cluster time, in milliseconds since 1970.
    fn cluster_ms(&self) -> u64;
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

impl Store for Arc<Router> {
    fn submit(&self, operation: Operation) -> Ticket {
        Router::submit(self, operation)
    }

    fn publish(&self, message: Message) -> BoxFuture<'_, u64> {
        Box::pin(self.shared.publish(message))
    }

    fn cluster_ms(&self) -> u64 {
        self.shared.time.now_ms()
    }

    fn page_at_hand(&self, page: &Bytes) -> Option<Option<Bytes>> {
        self.cells.page_at_hand(page)
    }

    fn pages(
        &self,
        owner: Bytes,
        page: Bytes,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<PageList, Failure>> {
        let ticket = Router::submit(self, PageRequest::Near { page, bytes_max }.about(owner));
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
    /// `None`: the store has neither locks nor copies to guess from.
    pub(in crate::data::route) router: Option<Arc<Router>>,
    pub(super) functions: Functions,
    pub(super) value_bytes_max: u64,
    /// The mark of the group that this handle executes.
    pub(super) heavy: Heavy,
}

impl Driver {
    /// Returns the reply of TIME, in microseconds since 1970.
    #[doc(hidden)]
    pub fn show_time_us(&self) -> u64 {
        self.router.as_ref().map_or_else(|| self.store.cluster_ms() * 1000, |it| it.shared.time.show_us())
    }

    pub(crate) fn of(router: &Arc<Router>) -> Self {
        let (functions, value_bytes_max) = (router.shared.functions(), router.shared.limits.value_bytes_max);
        Self {
            store: Arc::new(Arc::clone(router)),
            router: Some(Arc::clone(router)),
            functions,
            value_bytes_max,
            heavy: Heavy::default(),
        }
    }

    /// Creates a driver that locks nothing: a commit is void if a key has changed since it was read.
    pub fn without_locks(store: Arc<dyn Store>, functions: Functions, value_bytes_max: u64) -> Self {
        Self { store, router: None, functions, value_bytes_max, heavy: Heavy::default() }
    }

    /// Returns whether this store can order the commands of a pipeline.
    pub fn orders_pipelines(&self) -> bool {
        self.router.as_ref().is_some_and(|router| router.shared.view.load().state.uses_protocol_2())
    }

    /// Returns what the transactions of this node have cost so far.
    pub fn counts(&self) -> TransactionCounts {
        self.router.as_ref().map(|router| router.counters.read()).unwrap_or_default()
    }

    /// Returns whether strings may be in pages.
    pub fn has_paged_strings(&self) -> bool {
        self.uses_protocol_3()
    }

    /// Returns whether this node has a lease, and these stored keys have a primary.
    pub(in crate::data::route) fn can_serve<'a>(&self, mut keys: impl Iterator<Item = &'a Bytes>) -> bool {
        let Some(router) = &self.router else { return true };
        router.shared.lease.is_held() && keys.all(|key| router.is_served(partition_of(key)))
    }

    pub(super) fn uses_protocol_3(&self) -> bool {
        self.router.as_ref().is_some_and(|router| router.shared.view.load().state.uses_protocol_3())
    }

    /// Returns whether an evaluation can have a thread to wait on. A simulated one is repeated instead.
    pub(super) fn has_threads(&self) -> bool {
        self.router.as_ref().is_none_or(|router| router.shared.host.simulation().is_none())
    }

    /// Returns the time for which a transaction is repeated because others take its keys.
    pub(in crate::data::route) fn timeout(&self) -> Duration {
        let of_node = |router: &Arc<Router>| Duration::from_millis(router.shared.live.request_timeout_ms());
        self.router.as_ref().map_or(REPEAT_MAX, of_node)
    }
}
