//! Changes of a tree, and the splits and merges that keep its pages between a quarter and all of their size.
//!
//! Invariants: all leaves have one depth, and no node but the root is empty. A change reads and changes the
//! nodes on its path, and their neighbours at most.

use std::ops::Range;
use std::sync::Arc;

use super::leaf::Leaf;
use super::node::{Child, Growth, Inner, Node, Separator};
use super::pages::{Pages, Pointer};
use crate::Stop;

/// Pages that one command frees itself, beyond the children of one node. The sweeper gets the others.
const FREED_MAX: usize = 256;

/// The place of a change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place<'k> {
    Rank(u64),
    Key(&'k [u8]),
}

impl Place<'_> {
    /// Returns the index of the child that has it, and the place within that child.
    #[inline]
    pub(super) fn below(self, inner: &Inner) -> (usize, Self) {
        match self {
            Self::Key(key) => (inner.child_for(key), self),
            Self::Rank(rank) => {
                let (index, rank) = inner.child_at(rank);
                (index, Self::Rank(rank))
            }
        }
    }
}

/// Changes a leaf, given the result of a search in it. Returns where it has added an item, if it did.
type Change<'c> = dyn FnMut(&mut Leaf, Result<usize, usize>) -> Option<usize> + 'c;

/// The pages that a tree no longer uses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unused {
    /// Numbers of single pages.
    pub(crate) pages: Vec<u64>,
    /// Pages that are unused with all below them.
    pub(crate) subtrees: Vec<Pointer>,
}

/// One change of a tree.
pub(super) struct Edit<'e, 'a> {
    pub(super) pages: Pages<'a>,
    pub(super) unused: &'e mut Option<Arc<Unused>>,
}

impl Edit<'_, '_> {
    /// Changes the leaf of a place.
    pub(super) fn at(
        &mut self,
        root: &mut Node,
        place: Place<'_>,
        change: &mut Change<'_>,
    ) -> Result<(), Stop> {
        let growth = self.descend(root, place, (true, true), change)?;
        self.fit_root(root, growth)
    }

    /// `ends`: whether the node is the first, and the last, of its level.
    fn descend(
        &mut self,
        node: &mut Node,
        place: Place<'_>,
        (is_first, is_last): (bool, bool),
        change: &mut Change<'_>,
    ) -> Result<Growth, Stop> {
        let inner = match node {
            Node::Inner(inner) => inner,
            Node::Leaf(leaf) => {
                let found = match place {
                    Place::Key(key) => leaf.search(key),
                    Place::Rank(rank) if rank < leaf.len() as u64 => Ok(rank as usize),
                    Place::Rank(_) => Err(leaf.len()),
                };
                return Ok(match change(leaf, found) {
                    Some(index) if is_last && index + 1 == leaf.len() => Growth::Back,
                    Some(0) if is_first => Growth::Front,
                    _ => Growth::Anywhere,
                });
            }
        };
        let (index, place) = place.below(inner);
        let ends = (is_first && index == 0, is_last && index + 1 == inner.slots.len());
        let growth = self.descend(self.pages.child_mut(inner, index)?, place, ends, change)?;
        self.recount(inner, index, growth)?;
        Ok(growth)
    }

    /// Removes the items of a range of ranks, which must exist.
    pub(super) fn remove(&mut self, root: &mut Node, ranks: Range<u64>) -> Result<(), Stop> {
        self.cut(root, ranks)?;
        self.fit_root(root, Growth::Anywhere)
    }

    fn cut(&mut self, node: &mut Node, ranks: Range<u64>) -> Result<(), Stop> {
        let inner = match node {
            Node::Inner(inner) => inner,
            Node::Leaf(leaf) => {
                leaf.splice(ranks.start as usize..ranks.end as usize, None);
                return Ok(());
            }
        };
        let (index, start) = inner.child_at(ranks.start);
        let (within, count) = (start..start + (ranks.end - ranks.start), inner.slots[index].count);
        if within.end > count || within == (0..count) {
            return inner.reshape(|children, height| self.cut_children(children, height, ranks));
        }
        self.cut(self.pages.child_mut(inner, index)?, within)?;
        self.recount(inner, index, Growth::Anywhere)
    }

    fn cut_children(&mut self, children: &mut Vec<Child>, height: u8, ranks: Range<u64>) -> Result<(), Stop> {
        let (mut first, mut index, mut shortened) = (0, 0, Vec::new());
        while first < ranks.end
            && let Some(child) = children.get_mut(index)
        {
            let (start, end) = (ranks.start.saturating_sub(first), (ranks.end - first).min(child.count));
            first += child.count;
            if (start, end) == (0, child.count) {
                self.discard(children.remove(index), height)?;
                continue;
            }
            if start < end {
                self.cut(self.pages.node_mut(child, height)?, start..end)?;
                shortened.push(index);
            }
            index += 1;
        }
        // From the right: a merge moves only the children after it.
        for index in shortened.into_iter().rev() {
            self.fit_child(children, height, index, Growth::Anywhere)?;
        }
        Ok(())
    }

    /// Gives up a subtree.
    fn discard(&mut self, mut child: Child, height: u8) -> Result<(), Stop> {
        if height > 1 {
            if !child.is_changed && self.unused().pages.len() >= FREED_MAX {
                self.unused().subtrees.extend(child.pointer(height));
                return Ok(());
            }
            if let Node::Inner(mut inner) = self.pages.take(&mut child, height)? {
                inner.take_children().into_iter().try_for_each(|child| self.discard(child, height - 1))?;
            }
        }
        self.free(&child);
        Ok(())
    }

    fn free(&mut self, child: &Child) {
        if let Some((number, _)) = child.page {
            self.unused().pages.push(number);
        }
    }

    fn unused(&mut self) -> &mut Unused {
        Arc::make_mut(self.unused.get_or_insert_default())
    }

    /// Counts a changed child again. Its parent is taken apart only if the child does not fit its page.
    fn recount(&mut self, inner: &mut Inner, index: usize, growth: Growth) -> Result<(), Stop> {
        let node = self.pages.child(inner, index)?;
        let (count, bytes) = node.totals();
        if count == 0
            || node.exceeds(self.pages.page_bytes)
            || self.has_become_small(node, inner.slots[index].bytes)
        {
            return inner.reshape(|children, height| self.fit_child(children, height, index, growth));
        }
        inner.set_totals(index, count, bytes);
        Ok(())
    }

    fn has_become_small(&self, node: &Node, former_bytes: u64) -> bool {
        node.totals().1 < former_bytes && node.weight() < self.pages.page_bytes / 4
    }

    /// Counts a changed child again, and removes, splits or merges it as its size demands.
    fn fit_child(
        &mut self,
        children: &mut Vec<Child>,
        height: u8,
        index: usize,
        growth: Growth,
    ) -> Result<(), Stop> {
        let (page, child) = (self.pages.page_bytes, &mut children[index]);
        let node = self.pages.node(child, height)?;
        let ((count, bytes), is_large) = (node.totals(), node.exceeds(page));
        let is_small = self.has_become_small(node, child.bytes);
        (child.count, child.bytes) = (count, bytes);
        if count == 0 {
            self.free(&children.remove(index));
        } else if is_large {
            let mut pieces = Vec::new();
            self.pages.take(child, height)?.split(child.separator.clone(), page, growth, &mut pieces);
            // The largest piece is often the former content, whose page then needs no write.
            if let Some(largest) = pieces.iter_mut().max_by_key(|piece| piece.bytes) {
                largest.page = child.page;
            }
            children.splice(index..=index, pieces);
        } else if is_small && !self.merge(children, height, index)? && index > 0 {
            self.merge(children, height, index - 1)?;
        }
        Ok(())
    }

    /// Merges a child with the next one if they fill three quarters of a page at most, so that the next
    /// items do not split it again. Returns whether it did.
    fn merge(&mut self, children: &mut Vec<Child>, height: u8, index: usize) -> Result<bool, Stop> {
        let Some([left, right]) = children.get(index..index + 2) else { return Ok(false) };
        let weight = match height {
            1 => usize::try_from(left.bytes + right.bytes).unwrap_or(usize::MAX),
            _ => self.pages.node(left, height)?.weight() + self.pages.node(right, height)?.weight(),
        };
        if weight > self.pages.page_bytes / 4 * 3 {
            return Ok(false);
        }
        let mut right = children.remove(index + 1);
        self.free(&right);
        let (node, left) = (self.pages.take(&mut right, height)?, &mut children[index]);
        let merged = self.pages.node_mut(left, height)?;
        merged.append(right.separator, node);
        (left.count, left.bytes) = merged.totals();
        Ok(true)
    }

    /// Returns the weight up to which a root stays in the head. Every change writes the head, so it holds
    /// only a few pointers.
    pub(super) fn root_weight(page_bytes: usize, height: u8) -> usize {
        if height == 0 { 2 * page_bytes } else { page_bytes / 4 }
    }

    /// Adds a level above a root that is too large for the head, or removes the levels that are not needed.
    pub(super) fn fit_root(&mut self, root: &mut Node, growth: Growth) -> Result<(), Stop> {
        let page = self.pages.page_bytes;
        if root.exceeds(Self::root_weight(page, root.height())) {
            while root.exceeds(Self::root_weight(page, root.height())) {
                let (height, mut pieces) = (root.height(), Vec::new());
                std::mem::take(root).split(Separator::new(), page, growth, &mut pieces);
                *root = Node::Inner(Inner::of(height + 1, pieces));
            }
            return Ok(());
        }
        while let Node::Inner(inner) = root
            && inner.slots.len() <= 1
        {
            let height = inner.height();
            if inner.slots.len() == 1
                && self.pages.child(inner, 0)?.exceeds(Self::root_weight(page, height - 1) / 2)
            {
                break;
            }
            let only = inner.take_children().pop().inspect(|only| self.free(only));
            *root = only.map(|mut only| self.pages.take(&mut only, height)).transpose()?.unwrap_or_default();
        }
        Ok(())
    }
}
