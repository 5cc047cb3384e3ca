//! The state that all memcached connections share.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::databases::{Directory, Namespace};
use caskade_data::{Plane, Sequencer};
use caskade_kv::Failure;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use super::last_reads::LastReads;
use crate::context::FrontEndContext;
use crate::databases::Selected;
use crate::node::Node;

/// State that all memcached connections share.
pub(super) struct ServerState {
    pub(super) plane: Arc<Plane>,
    pub(super) node: Arc<dyn Node>,
    pub(super) front_end: FrontEndContext,
    pub(super) directory: Arc<Directory>,
    pub(super) sequencer: Arc<Sequencer>,
    pub(super) last_reads: LastReads,
    /// The delayed flush_all, if one is pending. As in memcached, a later one replaces it.
    flush: Mutex<Option<AbortHandle>>,
}

impl ServerState {
    pub(super) fn new(node: Arc<dyn Node>, front_end: FrontEndContext) -> Self {
        let plane = Arc::clone(node.plane());
        Self {
            directory: Arc::clone(plane.directory()),
            sequencer: Sequencer::new(plane.driver(), front_end.threads.host()),
            last_reads: LastReads::default(),
            plane,
            node,
            front_end,
            flush: Mutex::default(),
        }
    }

    /// Returns the stored keys of database 0, which is the only one of these clients.
    pub(super) fn namespace(&self) -> Namespace {
        self.directory.present().namespace(0)
    }

    /// Schedules the removal of all keys in `delay_s` seconds, in place of a pending one. It is lost if the
    /// node stops before that.
    pub(super) fn flush_later(&self, delay_s: u64) {
        let node = Arc::clone(&self.node);
        let task = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(delay_s)).await;
            match flush(node.as_ref()).await {
                Ok(keys) => tracing::info!(keys, "a delayed flush_all removed all keys"),
                Err(failure) => {
                    tracing::warn!(
                        %failure,
                        "a delayed flush_all has left keys; send it again"
                    );
                }
            }
        });
        self.set_flush(Some(task.abort_handle()));
    }

    /// Sets the pending flush_all, and cancels the one before it.
    pub(super) fn set_flush(&self, flush: Option<AbortHandle>) {
        if let Some(before) = std::mem::replace(&mut *self.flush.lock(), flush) {
            before.abort();
        }
    }
}

/// Removes the keys of database 0. Waits for the end of a pause, and a change of the databases waits for it.
///
/// # Errors
/// No key was removed, unless the failure is [`Failure::Unknown`].
pub(super) async fn flush(node: &dyn Node) -> Result<u64, Failure> {
    let (mut database, mut user) = Selected::new(node.plane().directory());
    database.enter_unpaused(&mut user, node.plane(), true).await?;
    crate::databases::flush::flush(node, Some(database.namespace().stored)).await
}
