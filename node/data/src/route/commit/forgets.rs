//! The last messages of transactions, which wait for a later call to their nodes. Nobody needs their answers.
//!
//! Invariant: while any waits, a task is due to send it.

use caskade_base::id::NodeId;
use caskade_kv::Operation;
use parking_lot::Mutex;

/// The waiting messages. The permits of transactions, and their short wait, bound them.
#[derive(Default)]
pub(super) struct Forgets(Mutex<State>);

#[derive(Default)]
struct State {
    by_node: Vec<(NodeId, Vec<Operation>)>,
    is_due: bool,
}

impl Forgets {
    /// Adds messages. Returns whether the caller has to call [`Self::take_all`] soon.
    pub(super) fn add(&self, messages: impl Iterator<Item = (NodeId, Operation)>) -> bool {
        let mut state = self.0.lock();
        for (node, operation) in messages {
            match state.by_node.iter_mut().find(|(other, _)| *other == node) {
                Some((_, operations)) => operations.push(operation),
                None => state.by_node.push((node, vec![operation])),
            }
        }
        !state.by_node.is_empty() && !std::mem::replace(&mut state.is_due, true)
    }

    /// Removes the messages to one node.
    pub(super) fn take(&self, node: NodeId) -> Vec<Operation> {
        let mut state = self.0.lock();
        let place = state.by_node.iter().position(|(other, _)| *other == node);
        place.map(|place| state.by_node.swap_remove(place).1).unwrap_or_default()
    }

    /// Removes all messages.
    pub(super) fn take_all(&self) -> Vec<(NodeId, Vec<Operation>)> {
        std::mem::take(&mut *self.0.lock()).by_node
    }
}
