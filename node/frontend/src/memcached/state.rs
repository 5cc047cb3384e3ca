//! The state that all memcached connections share.

use std::sync::Arc;

use caskade_base::databases::{Directory, Namespace};
use caskade_data::{Plane, Sequencer};
use caskade_kv::Failure;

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
        }
    }

    /// Returns the stored keys of database 0, which is the only one of these clients.
    pub(super) fn namespace(&self) -> Namespace {
        self.directory.present().namespace(0)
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
