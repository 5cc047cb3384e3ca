//! The view of a page for a reader that meets pages in any order, and keeps none.

use bytes::Bytes;

use super::node::{Node, checksum};
use super::pages::Pointer;

impl Pointer {
    /// Returns the pointer by which a parent names this page, and the pointers in it; `None` if the bytes are
    /// no page.
    pub fn around(number: u64, page: &Bytes) -> Option<(Self, Vec<Self>)> {
        let node = Node::decode(page.clone())?;
        let (count, bytes) = node.totals();
        let own = Self { number, checksum: checksum(page), height: node.height(), count, bytes };
        Some((own, Self::of_children(&node)))
    }

    /// Returns whether a page has the content of this checksum.
    pub fn has_checksum(page: &[u8], expected: u64) -> bool {
        checksum(page) == expected
    }
}

/// Returns a node in which `moved` has given some children another number and content.
pub(crate) fn relink(node: Bytes, mut moved: impl FnMut(u64) -> Option<(u64, Bytes)>) -> Bytes {
    let decoded = Some(node.clone()).filter(|node| !node.starts_with(&[0])).and_then(Node::decode);
    let Some(Node::Inner(mut inner)) = decoded else { return node };
    for index in 0..inner.slots.len() {
        let old = inner.pointer(index);
        if let Some((number, page)) = moved(old.number) {
            inner.repoint(index, &Pointer { number, checksum: checksum(&page), ..old });
        }
    }
    Node::Inner(inner).page()
}
