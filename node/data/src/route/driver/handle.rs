//! The [`Driver`], and what an evaluation needs to know of its node: limits, time, and guesses at pages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::host::Heavy;
use caskade_engine::slots::partition_of;
use caskade_kv::{ActionError, Failure, Functions, Outcome, PageRequest};
use futures::future::BoxFuture;

use crate::route::commit::committer::Committer;
use crate::route::commit::counts::TransactionCounts;
use crate::route::way::Placement as _;
use crate::shared::Shared;

/// Keys and values of pages; `None`: the page is absent.
pub(super) type PageList = Vec<(Bytes, Option<Bytes>)>;

/// A handle by which transactions are executed.
#[derive(Clone)]
pub struct Driver {
    pub(in crate::route) committer: Arc<Committer>,
    pub(super) functions: Functions,
    /// The mark of the group that this handle executes.
    pub(super) heavy: Heavy,
}

impl Driver {
    pub(crate) fn of(committer: &Arc<Committer>) -> Self {
        Self {
            committer: Arc::clone(committer),
            functions: committer.shared.functions(),
            heavy: Heavy::default(),
        }
    }

    pub(in crate::route) fn shared(&self) -> &Arc<Shared> {
        &self.committer.shared
    }

    /// Returns the cluster time for a reply of TIME, in microseconds since 1970.
    pub fn show_time_us(&self) -> u64 {
        self.shared().time.show_us()
    }

    /// Returns what the transactions of this node have cost so far.
    pub fn counts(&self) -> TransactionCounts {
        self.committer.counters.read()
    }

    /// Returns whether the node has a lease, and these stored keys have a primary.
    pub(in crate::route) fn can_serve<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> bool {
        self.committer.has_lease() && keys.into_iter().all(|key| self.committer.is_served(partition_of(key)))
    }

    /// Returns whether an evaluation can have a thread to wait on. A simulated one is repeated instead.
    pub(super) fn has_threads(&self) -> bool {
        self.shared().host.simulation().is_none()
    }

    /// Returns the time for which a transaction is repeated because others take its keys.
    pub(in crate::route) fn timeout(&self) -> Duration {
        Duration::from_millis(self.shared().live.request_timeout_ms())
    }

    /// Returns the content that a page probably has.
    pub(super) fn guess_page(&self, key: &[u8]) -> Option<Bytes> {
        Some(self.committer.in_copy(key).unwrap_or_else(|| self.committer.recently_written(key))?.value)
    }

    /// Reads a page of the collection of `owner`, and about `bytes_max` of its neighbours. Takes no lock, so
    /// the caller checks them by their checksums.
    pub(super) fn read_pages(
        &self,
        owner: Bytes,
        page: Bytes,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<PageList, Failure>> {
        let ticket = self.committer.router.submit(PageRequest::Near { page, bytes_max }.about(owner));
        Box::pin(async move {
            match ticket.wait().await? {
                Outcome::Pages(pages) => Ok(pages),
                _ => Err(ActionError::Impossible.into()),
            }
        })
    }
}
