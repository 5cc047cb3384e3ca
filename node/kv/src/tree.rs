//! A counted B+tree whose root lies in the head of a collection, and whose other nodes are pages: records of
//! the same partition. Pure.
//!
//! One tree serves all types: as a sequence (by rank, with empty keys), as a sorted map (by the bytes of its
//! keys), or as a [map](Tree::map_get) with a cursor. Each operation reads and changes a number of pages that
//! grows with the logarithm of the size. Changes stay in memory until the collection is stored.
//! They copy the nodes on their path that another state of the tree has, too.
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
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

pub use self::cache::PageCache;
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
use crate::Stop;
use crate::budget::{EDIT_COST, ITEM_COST, page_cost};

/// A tree with its unsaved changes.
#[derive(Debug)]
pub struct Tree<'a> {
    pages: Pages<'a>,
    root: Root,
    /// Of a map: whether its keys begin with a hash.
    is_hashed: bool,
    unused: Option<Arc<Unused>>,
    /// Whether a key was looked up. Further lookups keep their pages in the tree.
    was_searched: Cell<bool>,
}

/// A state of a tree between two commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Content {
    root: Root,
    is_hashed: bool,
    unused: Option<Arc<Unused>>,
}

impl Content {
    /// Reads what [`Tree::store`] returned; `None` if the bytes are no node.
    pub(crate) fn decode((is_hashed, root): (bool, Bytes)) -> Option<Self> {
        Some(Self { root: Node::decode(root)?.into(), is_hashed, unused: None })
    }

    /// Returns the stored bytes of its items.
    pub(crate) fn bytes(&self) -> u64 {
        self.root.totals().1
    }
}

impl<'a> Tree<'a> {
    #[inline]
    pub(crate) fn of(pages: Pages<'a>, Content { root, is_hashed, unused }: Content) -> Self {
        Self { pages, root, is_hashed, unused, was_searched: Cell::new(false) }
    }

    /// Returns its state for further commands.
    #[inline]
    pub(crate) fn into_content(mut self) -> Content {
        self.root.freeze();
        // An emptied map starts in the order of insertion again, as it does when it is stored.
        let is_hashed = self.is_hashed && !self.is_empty();
        Content { root: self.root, is_hashed, unused: self.unused }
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

    /// Calls `read` with the leaf that may have a key. `passed` gets the children before those on the way.
    fn search<T>(
        &self,
        key: &[u8],
        mut passed: impl FnMut(&[node::Slot]),
        read: impl Fn(&Leaf) -> T,
    ) -> Result<T, Stop> {
        let source = self.pages.source;
        source.spend(EDIT_COST / 2)?;
        let mut child_in = |inner: &node::Inner| {
            let index = inner.child_for(key);
            passed(&inner.slots[..index]);
            index
        };
        let mut node = &*self.root;
        let mut pointer = loop {
            let inner = match node {
                Node::Leaf(leaf) => return Ok(read(leaf)),
                Node::Inner(inner) => inner,
            };
            let index = child_in(inner);
            // A child in memory may have unsaved changes.
            if inner.slots[index].node.get().is_none()
                && !self.was_searched.replace(true)
                && source.only_reads()
                && source.cache().is_some()
            {
                break inner.pointer(index);
            }
            node = self.pages.child(inner, index)?;
        };
        loop {
            let below = self.pages.look(pointer, |node| match node {
                Node::Leaf(leaf) => ControlFlow::Break(read(leaf)),
                Node::Inner(inner) => ControlFlow::Continue(inner.pointer(child_in(inner))),
            });
            pointer = match below? {
                ControlFlow::Break(found) => return Ok(found),
                ControlFlow::Continue(below) => below,
            };
        }
    }

    /// Returns the leaf of a rank, and the rank of its first item. Does not keep the leaf: a walk through all
    /// items must not hold them all.
    fn leaf_at(&self, rank: u64, is_walk: bool) -> Result<(u64, Cow<'_, Leaf>), Stop> {
        let (mut node, mut rest) = (&*self.root, rank);
        loop {
            let inner = match node {
                Node::Leaf(leaf) => return Ok((rank - rest, Cow::Borrowed(leaf))),
                Node::Inner(inner) => inner,
            };
            let (index, within) = inner.child_at(rest);
            if inner.height() == 1 && inner.slots[index].node.get().is_none() {
                let Node::Leaf(leaf) = self.pages.read(Some(inner.pointer(index)), is_walk)? else {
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
        self.search(key, |_| {}, |leaf| leaf.search(key).ok().and_then(|index| leaf.value(index)))
    }

    /// Returns the number of the items whose keys are lower than this one.
    pub fn rank(&self, key: &[u8]) -> Result<u64, Stop> {
        let mut first = 0;
        let passed = |before: &[node::Slot]| first += before.iter().map(|slot| slot.count).sum::<u64>();
        let within = self.search(key, passed, |leaf| leaf.search(key).unwrap_or_else(|index| index))?;
        Ok(first + within as u64)
    }

    fn edit(
        &mut self,
        place: Place<'_>,
        mut change: impl FnMut(&mut Leaf, Result<usize, usize>) -> Option<usize>,
    ) -> Result<(), Stop> {
        self.pages.source.spend(EDIT_COST)?;
        if let Place::Key(key) = place
            && self.root.is_shared()
        {
            // Later commands then find these pages, also if this one changes nothing and is not saved.
            let mut node = &*self.root;
            while let Node::Inner(inner) = node {
                node = self.pages.child(inner, inner.child_for(key))?;
            }
        }
        Edit { pages: self.pages, unused: &mut self.unused }.at(&mut self.root, place, &mut change)
    }

    /// Sets the value of a key, and returns the former one.
    pub fn insert(&mut self, key: &[u8], value: &[u8]) -> Result<Option<Bytes>, Stop> {
        self.keep_item(key, value)?;
        let mut former = None;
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
        if self.is_empty() {
            return Ok(None);
        }
        let mut taken = None;
        self.edit(place, |leaf, found| {
            taken = found.ok().and_then(|index| leaf.remove(index));
            None
        })?;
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
    pub(crate) fn take_unused(&mut self) -> Option<Unused> {
        self.unused.take().map(Arc::unwrap_or_clone)
    }

    /// Adds the pages that have changed to `written`, by number, and returns what the head keeps of the tree.
    /// `allocate` returns the number for a new page. The tree is empty afterwards.
    pub(crate) fn store(
        &mut self,
        allocate: &mut dyn FnMut() -> u64,
        written: &mut Vec<(u64, Bytes)>,
    ) -> (bool, Bytes) {
        (self.is_hashed && !self.is_empty(), store(&self.pages, &mut self.root.take(), allocate, written))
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

/// Stores the changed nodes below a node, and returns its bytes. It is then as if it were read from these.
fn store(
    pages: &Pages<'_>,
    node: &mut Node,
    allocate: &mut dyn FnMut() -> u64,
    written: &mut Vec<(u64, Bytes)>,
) -> Bytes {
    if let Node::Inner(inner) = node {
        for index in 0..inner.slots.len() {
            let slot = &mut inner.slots[index];
            let Some(child) = slot.node.take().filter(|_| slot.is_changed) else { continue };
            let (mut child, was_stored) = (Arc::unwrap_or_clone(child), slot.is_stored);
            (slot.is_changed, slot.is_stored) = (false, true);
            let (page, old) = (store(pages, &mut child, allocate, written), inner.pointer(index));
            let number = if was_stored { old.number } else { allocate() };
            let new = Pointer { number, checksum: checksum(&page), ..old };
            inner.repoint(index, &new);
            if !was_stored || new != old {
                written.push((number, page));
                if let Some(cache) = pages.source.cache() {
                    cache.update(pages.id, new, child);
                }
            }
        }
    }
    node.page()
}
