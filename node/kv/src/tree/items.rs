//! The items of a range of ranks, from either end.

use std::borrow::Cow;
use std::ops::Range;

use super::leaf::Leaf;
use super::preload::Ahead;
use super::{Item, Tree};
use crate::{Flaw, Stop};

/// An iterator over items. It keeps one leaf in memory, and ends after an error.
#[derive(Debug)]
pub struct Items<'t> {
    tree: &'t Tree<'t>,
    ranks: Range<u64>,
    /// The leaf of the last item, with the rank of its first one.
    leaf: Option<(u64, Cow<'t, Leaf>)>,
    ahead: Ahead,
}

impl<'t> Items<'t> {
    pub(super) fn new(tree: &'t Tree<'t>, ranks: Range<u64>) -> Self {
        Self { tree, ranks: ranks.start..ranks.end.min(tree.len()), leaf: None, ahead: Ahead::default() }
    }

    fn item(&mut self, rank: u64, is_reverse: bool) -> Result<Item, Stop> {
        let in_leaf = |(first, leaf): &(u64, Cow<'_, Leaf>)| leaf.item(rank.checked_sub(*first)? as usize);
        if let Some(item) = self.leaf.as_ref().and_then(in_leaf) {
            return Ok(item);
        }
        if self.tree.pages.source.reads_ranges() {
            self.tree.expect_range(rank, &self.ranks, is_reverse, &mut self.ahead);
        }
        let leaf = self.tree.leaf_at(rank, self.leaf.is_some()).inspect_err(|_| self.ranks = 0..0)?;
        in_leaf(self.leaf.insert(leaf)).ok_or(Stop::Damaged)
    }
}

impl Iterator for Items<'_> {
    type Item = Result<Item, Stop>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.ranks.next().map(|rank| self.item(rank, false));
        item.filter(|item| !Flaw::LostPageIsEmpty.is_planted() || item.is_ok())
    }

    fn nth(&mut self, skipped: usize) -> Option<Self::Item> {
        self.ranks.nth(skipped).map(|rank| self.item(rank, false))
    }
}

impl DoubleEndedIterator for Items<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.ranks.next_back().map(|rank| self.item(rank, true))
    }

    fn nth_back(&mut self, skipped: usize) -> Option<Self::Item> {
        self.ranks.nth_back(skipped).map(|rank| self.item(rank, true))
    }
}
