//! The state of the transactions that enter through this node: [`Committer`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caskade_engine::slots::all_partitions;
use caskade_kv::TransactionId;

use super::contention::Contention;
use super::counts::Counters;
use super::forgets::Forgets;
use super::permits::Permits;
use super::recent::RecentWrites;
use crate::partition::transaction_id;
use crate::route::forward::router::Router;
use crate::route::read::reader::Reader;
use crate::shared::Shared;

/// Locks keys in any partitions, and commits their writes.
pub(crate) struct Committer {
    pub(in crate::route) shared: Arc<Shared>,
    pub(crate) router: Arc<Router>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) contention: Contention,
    pub(crate) counters: Counters,
    pub(super) forgets: Forgets,
    pub(super) recent: RecentWrites,
    /// By partition.
    pub(super) permits: Box<[Permits]>,
    attempts: AtomicU64,
}

impl Committer {
    pub(crate) fn new(router: Arc<Router>) -> Self {
        Self {
            shared: Arc::clone(&router.shared),
            reader: Reader::new(&router),
            contention: Contention::new(&router.shared.host),
            counters: Counters::default(),
            forgets: Forgets::default(),
            recent: RecentWrites::default(),
            permits: all_partitions().map(|_| Permits::new()).collect(),
            attempts: AtomicU64::new(0),
            router,
        }
    }

    /// Returns an id that no other attempt has; `None` while the incarnation is unknown.
    pub(crate) fn next_transaction(&self) -> Option<TransactionId> {
        let (process, incarnation) = self.router.receipts.identity()?;
        let number = self.attempts.fetch_add(1, Ordering::Relaxed);
        Some(transaction_id(process, self.shared.view.losses(), incarnation, number))
    }
}
