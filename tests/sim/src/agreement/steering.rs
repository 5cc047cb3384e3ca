//! Lets a scene act at the commit of a state, and keep states from a node.

use caskade_base::id::NodeId;
use caskade_cluster::state::ClusterState;

use super::ModelLog;

impl ModelLog {
    /// Keeps newer committed states from a node that is not the leader, or lets them pass again.
    pub(crate) fn hold_states(&self, id: NodeId, is_held: bool) {
        let held = &mut self.log.lock().held;
        if is_held {
            held.insert(id);
        } else {
            held.remove(&id);
        }
    }

    /// Waits until the newest committed state fits. No virtual time passes after its commit.
    pub(crate) async fn wait_for(&self, fits: impl Fn(&ClusterState) -> bool) {
        let mut grown = self.grown.subscribe();
        while !fits(&self.state()) && grown.changed().await.is_ok() {}
    }
}
