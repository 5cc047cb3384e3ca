//! A counted B+tree whose root lies in the head of a collection, and whose other nodes are pages: records of
//! the same partition. Pure.
//!
//! One tree serves all types: as a sequence (by rank, with empty keys), as a sorted map (by the bytes of its
//! keys), or as a [map](Tree::map_get) with a cursor. Each operation reads and changes a number of pages that
//! grows with the logarithm of the size. Changes stay in memory until the collection is saved.
//!
//! Invariants: each pointer has the count, the bytes and the checksum of what is below it. A page that is
//! absent or differs is an error, never an empty one (R4). Every method fails as the [`Source`] does, or
//! with [`Stop::Damaged`]; a tree must be dropped after that.

mod buffer;
mod cache;
mod edit;
mod fill;
mod items;
mod leaf;
mod map;
mod node;
mod outline;
mod pages;
mod preload;
mod root;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Range;

use bytes::Bytes;

pub use self::cache::InnerPages;
pub(crate) use self::edit::Unused;
use self::edit::{Edit, Place};
pub use self::items::Items;
pub use self::leaf::Item;
use self::leaf::Leaf;
pub use self::node::is_leaf_page;
use self::node::{Node, checksum};
pub(crate) use self::outline::relink;
pub(crate) use self::pages::Pages;
pub use self::pages::{Pointer, Source};
use self::root::Root;
pub(crate) use self::root::Shelf;
use crate::Stop;
use crate::budget::{EDIT_COST, ITEM_COST, page_cost};

/// A tree with its unsaved changes.
#[derive(Debug)]
pub struct Tree<'a> {
    pages: Pages<'a>,
    root: Root,
    /// Of a map: whether its keys begin with a hash.
    is_hashed: bool,
    unused: Unused,
    /// Whether a key was looked up. Further lookups keep their pages in the tree.
    was_searched: Cell<bool>,
}

impl<'a> Tree<'a> {
    pub(crate) fn empty(pages: Pages<'a>) -> Self {
        Self {
            pages,
            root: Root::default(),
            is_hashed: false,
            unused: Unused::default(),
            was_searched: Cell::new(false),
        }
    }

    /// Opens a tree by what [`Tree::store`] returned; `None` if the bytes are no node.
    pub(crate) fn open(pages: Pages<'a>, (is_hashed, root): (bool, Bytes)) -> Option<Self> {
        Some(Self {
            pages,
            root: Node::decode(root)?.into(),
            is_hashed,
            unused: Unused::default(),
            was_searched: Cell::new(false),
        })
    }

    /// Returns the number of its items.
    pub fn len(&self) -> u64 {
        self.root.totals().0
    }

    /// Returns whether it has no item.
    pub fn is_empty(&self) -> bool {
        matches!(&*self.root, Node::Leaf(leaf) if leaf.len() == 0)
    }

    /// Returns the stored bytes of its items: their keys and values, and about 2 more for each.
    pub fn bytes(&self) -> u64 {
        self.root.totals().1
    }

    /// Returns whether all its items are in the head, so that a search through them reads no page.
    pub fn is_inline(&self) -> bool {
        self.root.height() == 0
    }

    /// Returns the pointers of its root.
    pub fn pointers(&self) -> Vec<Pointer> {
        Pointer::of_children(&self.root)
    }

    /// Returns the keys of a tree that is in its head; none of any other.
    pub fn inline_keys(&self) -> impl Iterator<Item = &[u8]> {
        let leaf = if let Node::Leaf(leaf) = &*self.root { Some(leaf) } else { None };
        leaf.into_iter().flat_map(|leaf| (0..leaf.len()).map(|index| leaf.key(index)))
    }

    /// Announces that a command will return so many items, or do as much work.
    pub fn announce(&self, items: u64) -> Result<(), Stop> {
        self.pages.source.spend(items.saturating_mul(ITEM_COST))?;
        self.pages.source.reserve_memory(items.saturating_mul(crate::footprint::ELEMENT_BYTES))
    }

    /// Counts the memory of an item that it is about to get. Leaves are not full, and grow in steps.
    fn keep_item(&self, key: &[u8], value: &[u8]) -> Result<(), Stop> {
        self.pages.source.reserve_memory(2 * (key.len() + value.len()) as u64 + 8)
    }

    /// Returns the leaf that may have a key. `passed` gets the children before those on the way.
    fn leaf_for(&self, key: &[u8], mut passed: impl FnMut(&[node::Slot])) -> Result<Cow<'_, Leaf>, Stop> {
        self.pages.source.spend(EDIT_COST / 2)?;
        let mut child_in = |inner: &node::Inner| {
            let index = inner.child_for(key);
            passed(&inner.slots[..index]);
            index
        };
        let mut node = &*self.root;
        loop {
            let inner = match node {
                Node::Leaf(leaf) => return Ok(Cow::Borrowed(leaf)),
                Node::Inner(inner) => inner,
            };
            let index = child_in(inner);
            // A child in memory may have unsaved changes.
            if inner.height() > 1
                && inner.slots[index].node.get().is_none()
                && !self.was_searched.replace(true)
                && let Some(cache) = self.pages.source.inner_pages()
            {
                let mut pointer = inner.pointer(index);
                while pointer.height > 0 {
                    pointer = cache.search(&self.pages, pointer, |inner| inner.pointer(child_in(inner)))?;
                }
                let Node::Leaf(leaf) = self.pages.read(Some(pointer))? else { return Err(Stop::Damaged) };
                return Ok(Cow::Owned(leaf));
            }
            node = self.pages.child(inner, index)?;
        }
    }

    /// Returns the leaf of a rank, and the rank of its first item. Does not keep the leaf: a walk through all
    /// items must not hold them all.
    fn leaf_at(&self, rank: u64) -> Result<(u64, Cow<'_, Leaf>), Stop> {
        let (mut node, mut rest) = (&*self.root, rank);
        loop {
            let inner = match node {
                Node::Leaf(leaf) => return Ok((rank - rest, Cow::Borrowed(leaf))),
                Node::Inner(inner) => inner,
            };
            let (index, within) = inner.child_at(rest);
            if inner.height() == 1 && inner.slots[index].node.get().is_none() {
                let Node::Leaf(leaf) = self.pages.read(Some(inner.pointer(index)))? else {
                    return Err(Stop::Damaged);
                };
                return Ok((rank - within, Cow::Owned(leaf)));
            }
            (node, rest) = (self.pages.child(inner, index)?, within);
            if let Node::Leaf(leaf) = node {
                // A walk through changed leaves is work, although it reads no page.
                self.pages.source.spend(page_cost(leaf.size()))?;
            }
        }
    }

    /// Returns the item of a rank, counted from 0.
    pub fn at(&self, rank: u64) -> Result<Option<Item>, Stop> {
        self.range(rank..rank.saturating_add(1)).next().transpose()
    }

    /// Returns the items of a range of ranks, as far as they exist.
    pub fn range(&self, ranks: Range<u64>) -> Items<'_> {
        Items::new(self, ranks)
    }

    /// Returns all items.
    pub fn iter(&self) -> Items<'_> {
        self.range(0..u64::MAX)
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Stop> {
        let leaf = self.leaf_for(key, |_| {})?;
        Ok(leaf.search(key).ok().and_then(|index| leaf.value(index)))
    }

    /// Returns the number of the items whose keys are lower than this one.
    pub fn rank(&self, key: &[u8]) -> Result<u64, Stop> {
        let mut first = 0;
        let leaf = self.leaf_for(key, |before| first += before.iter().map(|slot| slot.count).sum::<u64>())?;
        Ok(first + leaf.search(key).unwrap_or_else(|index| index) as u64)
    }

    fn edit(
        &mut self,
        place: Place<'_>,
        mut change: impl FnMut(&mut Leaf, Result<usize, usize>) -> Option<usize>,
    ) -> Result<(), Stop> {
        self.pages.source.spend(EDIT_COST)?;
        Edit { pages: self.pages, unused: &mut self.unused }.at(&mut self.root, place, &mut change)
    }

    /// Sets the value of a key, and returns the former one.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<Option<Bytes>, Stop> {
        self.keep_item(key, value)?;
        let (mut former, home) = (None, self.root.home.take());
        self.edit(Place::Key(key), |leaf, found| {
            former = found.ok().and_then(|index| leaf.former_value(index));
            if former.as_deref() != Some(value) {
                leaf.splice(
                    found.map_or_else(|index| index..index, |index| index..index + 1),
                    Some((key, value)),
                );
            }
            found.err()
        })?;
        self.root.home = home.filter(|_| former.as_deref() == Some(value) && self.unused.is_empty());
        Ok(former)
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &[u8]) -> Result<Option<Bytes>, Stop> {
        Ok(self.take(Place::Key(key))?.map(|item| item.value))
    }

    /// Removes the item of a rank, and returns it.
    pub fn remove_at(&mut self, rank: u64) -> Result<Option<Item>, Stop> {
        self.take(Place::Rank(rank))
    }

    fn take(&mut self, place: Place<'_>) -> Result<Option<Item>, Stop> {
        let (mut taken, home) = (None, self.root.home.take());
        self.edit(place, |leaf, found| {
            taken = found.ok().and_then(|index| leaf.remove(index));
            None
        })?;
        self.root.home = home.filter(|_| taken.is_none() && self.unused.is_empty());
        Ok(taken)
    }

    /// Adds a value to a sequence, before the item of this rank, or at the end if there is none.
    pub fn insert_at(&mut self, rank: u64, value: &[u8]) -> Result<(), Stop> {
        self.keep_item(&[], value)?;
        self.edit(Place::Rank(rank), |leaf, found| {
            let index = found.unwrap_or_else(|end| end);
            leaf.splice(index..index, Some((&[], value)));
            Some(index)
        })
    }

    /// Replaces the value of the item of a rank. Returns whether there is one.
    pub fn set_at(&mut self, rank: u64, value: &[u8]) -> Result<bool, Stop> {
        self.keep_item(&[], value)?;
        let mut is_present = false;
        self.edit(Place::Rank(rank), |leaf, found| {
            if let Some((index, item)) = found.ok().and_then(|index| Some((index, leaf.item(index)?))) {
                leaf.splice(index..index + 1, Some((&item.key, value)));
                is_present = true;
            }
            None
        })?;
        Ok(is_present)
    }

    /// Removes the items of a range of ranks, as far as they exist. Reads no leaf but the first and the last,
    /// and takes bounded time whatever the range.
    pub fn remove_range(&mut self, ranks: Range<u64>) -> Result<(), Stop> {
        let ranks = ranks.start..ranks.end.min(self.len());
        if ranks.is_empty() {
            return Ok(());
        }
        self.pages.source.spend(EDIT_COST)?;
        Edit { pages: self.pages, unused: &mut self.unused }.remove(&mut self.root, ranks)
    }

    /// Returns the pages that it has stopped using since the last call.
    pub(crate) fn take_unused(&mut self) -> Unused {
        std::mem::take(&mut self.unused)
    }

    /// Adds the pages that have changed to `written`, by number, and returns what the head keeps of the tree.
    /// `allocate` returns the number for a new page. The tree is empty afterwards.
    pub(crate) fn store(
        &mut self,
        allocate: &mut dyn FnMut() -> u64,
        written: &mut Vec<(u64, Bytes)>,
    ) -> (bool, Bytes) {
        (self.is_hashed && !self.is_empty(), store(std::mem::take(&mut *self.root), allocate, written))
    }

    /// Reads all pages, and checks that the keys are in order and are found.
    pub(crate) fn check(&self) -> Result<(), Stop> {
        let mut last: Option<Bytes> = None;
        for (rank, item) in (0..).zip(self.iter()) {
            let key = item?.key;
            // Sequences have no keys, and maps in their heads no order.
            let is_sorted = !key.is_empty() && (self.is_hashed || !self.is_inline());
            if is_sorted && (last.is_some_and(|last| last >= key) || self.rank(&key)? != rank) {
                return Err(Stop::Damaged);
            }
            last = Some(key);
        }
        Ok(())
    }
}

/// Stores the changed nodes below a node, and returns its bytes.
fn store(mut node: Node, allocate: &mut dyn FnMut() -> u64, written: &mut Vec<(u64, Bytes)>) -> Bytes {
    if let Node::Inner(inner) = &mut node {
        for index in 0..inner.slots.len() {
            let slot = &mut inner.slots[index];
            let Some(child) = slot.is_changed.then(|| slot.node.take()).flatten() else { continue };
            let (page, is_stored, old) =
                (store(*child, allocate, written), slot.is_stored, inner.pointer(index));
            let new = Pointer {
                number: if is_stored { old.number } else { allocate() },
                checksum: checksum(&page),
                ..old
            };
            inner.repoint(index, &new);
            if !is_stored || new != old {
                written.push((new.number, page));
            }
        }
    }
    node.into_bytes()
}
