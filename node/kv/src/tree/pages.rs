//! The reading of a tree's pages. A page is used only if it is exactly what its parent names.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caskade_engine::slots::Partition;
use caskade_engine::spaces::{TreeId, page_key};

use super::cache::PageCache;
use super::node::{Child, Inner, Node, checksum};
use crate::Stop;
use crate::budget::page_cost;

/// The records from which trees read their pages.
pub trait Source {
    /// Returns the value of a page's record; `None` if it is absent.
    ///
    /// # Errors
    /// The record is not at hand, or the reader has read too much.
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop>;

    /// Counts work that is about to be done, in the units of a budget.
    ///
    /// # Errors
    /// The work has to be done on another thread.
    fn spend(&self, _cost: u64) -> Result<(), Stop> {
        Ok(())
    }

    /// Counts memory that is about to be allocated, and that stays until the command ends.
    ///
    /// # Errors
    /// The node has no room for it.
    fn reserve_memory(&self, _bytes: u64) -> Result<(), Stop> {
        Ok(())
    }

    /// Returns the cache of its pages.
    fn cache(&self) -> Option<&PageCache> {
        None
    }

    /// Returns whether no change follows a lookup, which therefore need not keep its pages.
    fn only_reads(&self) -> bool {
        false
    }

    /// Returns whether it reads many pages together faster than one by one.
    fn reads_batches(&self) -> bool {
        false
    }

    /// Returns whether a walk through a range should name its next pages.
    fn reads_ranges(&self) -> bool {
        false
    }

    /// Notes the keys of the pages that will be read next.
    fn expect(&self, _pages: Vec<Bytes>) {}
}

impl Source for BTreeMap<Bytes, Bytes> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(self.get(key).cloned())
    }
}

/// A parent's record of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pointer {
    /// Number of the page among those of its collection.
    pub number: u64,
    /// Checksum of its content.
    pub checksum: u64,
    /// Levels below it; 0 for a leaf.
    pub height: u8,
    /// Number of the items in and below it.
    pub count: u64,
    /// Bytes of these items.
    pub bytes: u64,
}

impl Pointer {
    /// Returns whether a page has the content that this pointer names.
    pub fn fits(&self, page: &[u8]) -> bool {
        checksum(page) == self.checksum
    }

    /// Returns the pointers in a page; `None` if the bytes are no page.
    pub fn all_in(page: &Bytes) -> Option<Vec<Self>> {
        Node::decode(page.clone()).as_ref().map(Self::of_children)
    }

    /// Returns the pointers in the page that this one names; `None` if these bytes are not that page.
    pub fn children_in(&self, page: &Bytes) -> Option<Vec<Self>> {
        self.node_of(page.clone()).as_ref().map(Self::of_children)
    }

    pub(super) fn of_children(node: &Node) -> Vec<Self> {
        let Node::Inner(inner) = node else { return Vec::new() };
        (0..inner.slots.len())
            .filter(|index| inner.slots[*index].is_stored)
            .map(|index| inner.pointer(index))
            .collect()
    }

    pub(super) fn node_of(&self, page: Bytes) -> Option<Node> {
        let node = Node::decode(Some(page).filter(|page| self.fits(page))?)?;
        (node.height() == self.height && node.totals() == (self.count, self.bytes)).then_some(node)
    }
}

/// The pages of one collection.
#[derive(Clone, Copy)]
pub(crate) struct Pages<'a> {
    pub(crate) source: &'a dyn Source,
    pub(crate) partition: Partition,
    pub(crate) id: TreeId,
    /// Size up to which new leaves are filled, bytes.
    pub(crate) page_bytes: usize,
}

impl std::fmt::Debug for Pages<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pages").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Pages<'_> {
    /// Returns the node of a child of an inner node, and keeps it.
    pub(super) fn child<'n>(&self, inner: &'n Inner, index: usize) -> Result<&'n Node, Stop> {
        self.kept(&inner.slots[index].node, || Some(inner.pointer(index)))
    }

    /// Returns that node for a change.
    pub(super) fn child_mut<'n>(&self, inner: &'n mut Inner, index: usize) -> Result<&'n mut Node, Stop> {
        self.child(inner, index)?;
        inner.slots[index].is_changed = true;
        inner.slots[index].node.get_mut().map(Arc::make_mut).ok_or(Stop::Damaged)
    }

    /// Returns the node of a page. `is_walk`: it is one of many, which must not displace the cached ones.
    pub(super) fn read(&self, pointer: Option<Pointer>, is_walk: bool) -> Result<Node, Stop> {
        let pointer = pointer.ok_or(Stop::Damaged)?;
        self.cached(&pointer, Node::clone)?.map_or_else(|| self.load(pointer, is_walk), Ok)
    }

    /// Calls `read` with that node, and spares its copy.
    pub(super) fn look<T>(&self, pointer: Pointer, mut read: impl FnMut(&Node) -> T) -> Result<T, Stop> {
        self.cached(&pointer, &mut read)?.map_or_else(|| Ok(read(&self.load(pointer, false)?)), Ok)
    }

    /// A cached page costs the same budget as any other, so that all evaluations of a command agree.
    fn cached<T>(&self, pointer: &Pointer, read: impl FnOnce(&Node) -> T) -> Result<Option<T>, Stop> {
        let look = |cache: &PageCache| cache.look(self.id, pointer, |node| (node.page_len(), read(node)));
        let Some((bytes, found)) = self.source.cache().and_then(look) else { return Ok(None) };
        self.source.spend(page_cost(bytes)).map(|()| Some(found))
    }

    fn load(&self, pointer: Pointer, is_walk: bool) -> Result<Node, Stop> {
        let page = self.source.page(&page_key(self.partition, self.id, pointer.number).into())?;
        let page = page.ok_or(Stop::Damaged)?;
        let wants = |cache: &&PageCache| !is_walk && cache.note_miss(self.id, &pointer, page.len());
        let Some(cache) = self.source.cache().filter(wants) else {
            return pointer.node_of(page).ok_or(Stop::Damaged);
        };
        // A copy, because the page may share the memory of a larger read.
        let node = pointer.node_of(Bytes::copy_from_slice(&page)).ok_or(Stop::Damaged)?;
        cache.insert(self.id, pointer, node.clone());
        Ok(node)
    }

    /// Returns the node of a child, and keeps it.
    pub(super) fn node<'c>(&self, child: &'c Child, height: u8) -> Result<&'c Node, Stop> {
        self.kept(&child.node, || child.pointer(height))
    }

    fn kept<'n>(
        &self,
        place: &'n OnceLock<Arc<Node>>,
        pointer: impl FnOnce() -> Option<Pointer>,
    ) -> Result<&'n Node, Stop> {
        match place.get() {
            Some(node) => Ok(node),
            None => {
                let node = self.read(pointer(), false)?;
                // A change copies the page, and may split it.
                self.source.reserve_memory(node.memory_bytes().min(2 * self.page_bytes) as u64)?;
                Ok(place.get_or_init(|| Arc::new(node)))
            }
        }
    }

    /// Returns the node of a child for a change.
    pub(super) fn node_mut<'c>(&self, child: &'c mut Child, height: u8) -> Result<&'c mut Node, Stop> {
        self.node(child, height)?;
        child.is_changed = true;
        child.node.get_mut().map(Arc::make_mut).ok_or(Stop::Damaged)
    }

    /// Takes the node out of a child.
    pub(super) fn take(&self, child: &mut Child, height: u8) -> Result<Node, Stop> {
        child
            .node
            .take()
            .map_or_else(|| self.read(child.pointer(height), false), |node| Ok(Arc::unwrap_or_clone(node)))
    }
}
