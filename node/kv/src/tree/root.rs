//! The root of a tree. All states of a tree share the nodes that none of them has changed.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use super::leaf::Leaf;
use super::node::Node;

static EMPTY: Node = Node::Leaf(Leaf::EMPTY);

/// Most trees of a collection are empty, and need no memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Root(Option<Arc<Node>>);

impl Root {
    /// Returns whether a change has to copy it.
    pub(super) fn is_shared(&self) -> bool {
        self.0.as_ref().is_some_and(|node| Arc::strong_count(node) > 1)
    }

    pub(super) fn take(&mut self) -> Node {
        self.0.take().map(Arc::unwrap_or_clone).unwrap_or_default()
    }

    pub(super) fn freeze(&mut self) {
        self.0.iter_mut().filter_map(Arc::get_mut).for_each(Node::freeze);
    }
}

impl From<Node> for Root {
    fn from(node: Node) -> Self {
        Self((node.totals().0 > 0).then(|| Arc::new(node)))
    }
}

impl Deref for Root {
    type Target = Node;

    #[inline]
    fn deref(&self) -> &Node {
        self.0.as_deref().unwrap_or(&EMPTY)
    }
}

impl DerefMut for Root {
    #[inline]
    fn deref_mut(&mut self) -> &mut Node {
        Arc::make_mut(self.0.get_or_insert_default())
    }
}
