//! Builds a tree from sorted items, leaf after leaf, without a search for each.

use super::Tree;
use super::edit::Edit;
use super::leaf::Leaf;
use super::node::{Child, Growth, Inner, Node, Separator, shortest_above};
use crate::Stop;
use crate::budget::EDIT_COST;

impl Tree<'_> {
    /// Gives an empty tree these keys and values. The keys must ascend, or all be empty.
    pub fn fill(
        &mut self,
        items: impl Iterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Result<(), Stop> {
        let (page, mut leaves) = (self.pages.page_bytes, Vec::new());
        let (mut leaf, mut separator) = (Leaf::default(), Separator::new());
        for (key, value) in items {
            let (key, value) = (key.as_ref(), value.as_ref());
            self.pages.source.spend(EDIT_COST / 2)?;
            self.keep_item(key, value)?;
            // With some room, so that the first additions do not split every leaf.
            if leaf.len() > 0 && leaf.size() + key.len() + value.len() > page / 8 * 7 {
                let next = shortest_above(leaf.key(leaf.len() - 1), key);
                leaves.push((std::mem::replace(&mut separator, next), std::mem::take(&mut leaf)));
            }
            leaf.splice(leaf.len()..leaf.len(), Some((key, value)));
        }
        leaves.push((separator, leaf));
        let bytes: usize = leaves.iter().map(|(_, leaf)| leaf.size()).sum();
        *self.root = if leaves.len() == 1 || bytes <= Edit::root_weight(page, 0) {
            let mut all = Leaf::default();
            leaves.iter().for_each(|(_, leaf)| all.append(leaf));
            Node::Leaf(all)
        } else {
            let children = leaves.into_iter().map(|(separator, leaf)| Child::of(separator, Node::Leaf(leaf)));
            Node::Inner(Inner::of(1, children.collect()))
        };
        Edit { pages: self.pages, unused: &mut self.unused }.fit_root(&mut self.root, Growth::Anywhere)
    }
}
