//! Chooses the broker of a state, and holds what a node remembers as a broker and of other brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_cluster::state::ClusterState;
use parking_lot::Mutex;

/// This node as the broker, and as a receiver of brokers.
#[derive(Debug, Default)]
pub(crate) struct Broker {
    /// Whether this node relays nothing more. Locked while a batch leaves, so that all links have one order.
    pub(super) is_closed: Mutex<bool>,
    /// Each relay holds a clone.
    pub(super) relays: Arc<()>,
    /// The nodes that have not confirmed the last batch.
    pub(super) silent: Mutex<BTreeSet<NodeId>>,
    /// The epoch of the last greeting that each node has confirmed.
    pub(super) greeted: Mutex<BTreeMap<NodeId, Epoch>>,
    pub(super) received: Mutex<Received>,
}

#[derive(Debug, Default)]
pub(super) struct Received {
    /// The highest epoch of a batch.
    pub(super) newest: Epoch,
    /// The highest epoch that each broker has named.
    pub(super) epochs: BTreeMap<NodeId, Epoch>,
    /// The id of the newest batch of each entry node.
    pub(super) batches: BTreeMap<NodeId, (u64, u64)>,
    /// The highest term that has sent keyspace events of each partition.
    pub(super) terms: BTreeMap<Partition, Term>,
}

/// Returns the broker of a state: the member that has been up for the longest time, if possible no witness.
pub(crate) fn broker_of(state: &ClusterState) -> Option<NodeId> {
    let up = state.members.iter().filter(|(node, _)| state.is_up(**node));
    up.min_by_key(|(_, member)| (state.weight_of(member) == 0, member.since)).map(|(node, _)| *node)
}

/// Returns whether a node has gone down, started again or left since an epoch. It ends its subscribers then.
pub(super) fn has_ended_since(state: &ClusterState, node: NodeId, epoch: Epoch) -> bool {
    state.epoch >= epoch && state.member(node).is_none_or(|member| member.since > epoch)
}

impl Broker {
    /// Notes that a broker has the state of an epoch, and has reported the gaps from before it.
    pub(super) fn note_greeting(&self, broker: NodeId, epoch: Epoch) {
        let mut received = self.received.lock();
        let known = received.epochs.entry(broker).or_default();
        *known = epoch.max(*known);
    }

    /// Returns whether a broker has greeted this node with this epoch or a later one.
    pub(super) fn has_greeted(&self, broker: NodeId, epoch: Epoch) -> bool {
        self.received.lock().epochs.get(&broker).is_some_and(|known| *known >= epoch)
    }

    /// Forgets the nodes that are no members.
    pub(super) fn retain_members(&self, state: &ClusterState) {
        let is_member = |node: &NodeId| state.member(*node).is_some();
        self.greeted.lock().retain(|node, _| is_member(node));
        let mut received = self.received.lock();
        received.epochs.retain(|node, _| is_member(node));
        received.batches.retain(|node, _| is_member(node));
    }
}
