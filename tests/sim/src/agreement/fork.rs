//! The model of the topology log when a voter starts from an older copy of its directory.

use std::collections::BTreeMap;
use std::sync::Arc;

use caskade_base::id::NodeId;
use caskade_cluster::state::ClusterState;
use rand::RngExt;

use super::ModelLog;

impl ModelLog {
    /// Makes a node that does not run forget the states on its disk.
    pub(crate) fn forget(&self, id: NodeId) {
        self.log.lock().applied.remove(&id);
    }

    /// Returns another branch, on which these voters continue from an older state. No node may run. This log
    /// keeps its other nodes, and never reaches these voters again.
    pub(crate) fn fork(&self, voters: &[NodeId], state: Arc<ClusterState>) -> Self {
        let mut log = self.log.lock();
        let branch = Self::new(log.streams.of("next log").random(), self.network.clone());
        {
            let mut forked = branch.log.lock();
            (forked.voters, forked.learners) = (log.voters.clone(), log.learners.clone());
            forked.states = BTreeMap::from([(1, state)]);
            forked.applied = voters.iter().map(|id| (*id, 1)).collect();
        }
        for (id, number) in voters.iter().zip(0..) {
            log.voters.remove(id);
            log.voters.insert(NodeId::from_bytes([number; 32]));
        }
        log.leader = None;
        // The model cannot move a node that restarts with a state from before the fork to the other branch.
        log.states = BTreeMap::from([log.newest()]);
        tokio::spawn(branch.clone().reach_out());
        branch
    }
}
