//! The root of a tree, which a command may have borrowed from a [`Shelf`].
//!
//! Invariant: a root returns to its shelf only with the items that it had there.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;

use super::node::Node;
use super::{Tree, Unused};

/// The place of a root; `None` while it is lent.
type Place = Rc<RefCell<Option<Node>>>;

#[derive(Debug, Default)]
pub(super) struct Root {
    node: Node,
    /// The place to which it returns when it is dropped. Every change clears this.
    pub(super) home: Option<Place>,
}

impl From<Node> for Root {
    fn from(node: Node) -> Self {
        Self { node, home: None }
    }
}

impl Deref for Root {
    type Target = Node;

    #[inline]
    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Root {
    #[inline]
    fn deref_mut(&mut self) -> &mut Node {
        self.home = None;
        &mut self.node
    }
}

impl Drop for Root {
    #[inline]
    fn drop(&mut self) {
        if let Some(home) = &self.home {
            home.borrow_mut().get_or_insert_with(|| std::mem::take(&mut self.node));
        }
    }
}

/// A tree with its unsaved changes, between two commands.
#[derive(Debug, Default)]
pub(crate) struct Shelf {
    /// `None`: the tree is empty.
    root: Option<Place>,
    is_hashed: bool,
    unused: Unused,
}

impl Shelf {
    /// Returns whether its root is neither lent nor lost.
    pub(crate) fn is_whole(&self) -> bool {
        self.root.as_ref().is_none_or(|place| place.borrow().is_some())
    }

    /// Takes the content of a tree, in the place of its own.
    pub(crate) fn put(&mut self, tree: &mut Tree<'_>) {
        self.unused.append(&mut tree.unused);
        if tree.is_empty() {
            self.root = None;
        } else {
            self.root.get_or_insert_default().replace(Some(std::mem::take(&mut *tree.root)));
            self.is_hashed = tree.is_hashed;
        }
    }

    /// Lends its content to an empty tree.
    pub(crate) fn lend(&self, tree: &mut Tree<'_>) {
        if let Some(node) = self.root.as_ref().and_then(|place| place.take()) {
            (tree.root, tree.is_hashed) = (Root { node, home: self.root.clone() }, self.is_hashed);
        }
    }

    /// Gives its content to an empty tree, which is about to be stored.
    pub(crate) fn give(self, tree: &mut Tree<'_>) {
        self.lend(tree);
        tree.unused = self.unused;
    }
}
