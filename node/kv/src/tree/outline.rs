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
