//! The state that all memcached connections share.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::data::Monitors;
use crate::databases::{Directory, Namespace};
use crate::frontend::context::FrontEndContext;
use crate::frontend::databases::{Selected, directory_of};
use crate::frontend::flush::flush_database;
use crate::frontend::keyspace::Keyspace;
use crate::kv::Failure;

/// State that all memcached connections share.
pub(super) struct ServerState {
    pub(super) keyspace: Arc<dyn Keyspace>,
    pub(super) front_end: FrontEndContext,
    pub(super) monitors: Option<Arc<Monitors>>,
    pub(super) directory: Arc<Directory>,
    /// The delayed flush_all, if one is pending. As in memcached, a later one replaces it.
    flush: Mutex<Option<AbortHandle>>,
}

impl ServerState {
    pub(super) fn new(keyspace: Arc<dyn Keyspace>, front_end: FrontEndContext) -> Self {
        let (monitors, directory) = (keyspace.monitors().cloned(), directory_of(keyspace.as_ref()));
        Self { monitors, directory, keyspace, front_end, flush: Mutex::default() }
    }

    /// Returns the stored keys of database 0, which is the only one of these clients.
    pub(super) fn namespace(&self) -> Namespace {
        self.directory.present().namespace(0)
    }

    /// Schedules the removal of all keys in `delay_s` seconds, in place of a pending one. It is lost if the
    /// node stops before that.
    pub(super) fn flush_later(&self, delay_s: u64) {
        let (keyspace, directory) = (Arc::clone(&self.keyspace), Arc::clone(&self.directory));
        let task = tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(delay_s)).await;
            match flush(keyspace.as_ref(), &directory).await {
                Ok(keys) => tracing::info!(keys, "a delayed flush_all removed all keys"),
                Err(failure) => {
                    tracing::warn!(
                        %failure,
                        "a delayed flush_all removed only a part of the keys; send it again"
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

/// Removes the keys of database 0. A change of the databases waits for that.
///
/// # Errors
/// Only a part of the keys is removed.
pub(super) async fn flush(keyspace: &dyn Keyspace, directory: &Arc<Directory>) -> Result<u64, Failure> {
    let (mut database, mut user) = Selected::new(directory);
    while !database.enter(&user) {
        database.renew(&mut user).await?;
    }
    flush_database(keyspace, database.namespace().stored, &HashSet::new()).await
}
