//! The shared state that is in effect on this node, and the newest change that its grants have named.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use caskade_base::id::Epoch;
use caskade_cluster::state::ClusterState;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Puts the shared state into effect in a front end.
pub(super) type Follower = Box<dyn Fn() + Send + Sync>;

/// This node's progress with the shared state.
#[derive(Default)]
pub(super) struct Applied {
    /// The last state that is in effect in all parts of the node. Each grant wakes its receivers, too.
    pub(super) state: watch::Sender<Arc<ClusterState>>,
    /// The newest change that a grant of the lease has named. Locked while `is_complete` is decided.
    pub(super) named: Mutex<Epoch>,
    /// Whether `state` has that change, and the registration of this incarnation.
    pub(super) is_complete: AtomicBool,
    pub(super) followers: Mutex<Vec<Follower>>,
    /// Number of the last finished inquiry among the voters, and its result. Locked while one runs.
    pub(super) inquiry: tokio::sync::Mutex<(u64, Option<Epoch>)>,
    /// Number of the inquiries that have begun.
    pub(super) inquiries: AtomicU64,
    /// Whether the last inquiry found no current voter, and no lease was granted since.
    pub(super) is_isolated: AtomicBool,
}
