//! The syncs that a store with a weak `sync` makes on demand: for clients, and before its records replace
//! durable ones (rule R5).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use caskade_engine::options::SyncPolicy;
use tokio::sync::{Mutex, oneshot};

use super::Shared;

/// The counts of these syncs.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// Number of those that have begun.
    begun: AtomicU64,
    /// Number of the last one that has succeeded. Locked during a sync, so that waiting callers share one.
    succeeded: Mutex<u64>,
}

impl Shared {
    /// Returns whether this node acknowledges appends before they are durable.
    pub(crate) fn syncs_late(&self) -> bool {
        self.engine.sync_policy() != SyncPolicy::Always
    }

    /// Makes the ended appends of this node durable. Returns whether they are.
    pub(crate) async fn sync_store(self: &Arc<Self>) -> bool {
        if !self.syncs_late() {
            return true;
        }
        let shared = Arc::clone(self);
        let earlier = self.syncs.begun.load(Ordering::SeqCst);
        let (sender, synced) = oneshot::channel();
        // A caller that times out must not release the lock while the disk still works.
        self.host.spawn(async move {
            let mut succeeded = shared.syncs.succeeded.lock().await;
            if *succeeded <= earlier {
                let number = shared.syncs.begun.fetch_add(1, Ordering::SeqCst) + 1;
                let engine = shared.engine.clone();
                if matches!(shared.host.compute(move || engine.sync()).await, Ok(Ok(()))) {
                    *succeeded = number;
                }
            }
            let _ = sender.send(*succeeded > earlier);
        });
        synced.await.unwrap_or(false)
    }
}
