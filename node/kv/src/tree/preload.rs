//! Reads the pages of many scattered items level by level, so that a source on another node or on a disk
//! waits once for a batch of pages, not once for each. This changes no result.

use std::collections::BTreeMap;

use caskade_engine::spaces::page_keys;

use super::Tree;
use super::edit::Place;
use super::map::hashed;
use super::node::{Inner, Node};
use crate::{Stop, sized};

/// Upper bound of the bytes of a batch, unless it has one page.
const BATCH_BYTES_MAX: u64 = 1 << 20;

#[doc(hidden)]
impl Tree<'_> {
    /// Returns whether preloading has any effect.
    #[inline]
    pub fn preloads(&self) -> bool {
        self.pages.source.reads_batches() && !self.is_inline()
    }

    /// Reads the pages that may have these keys.
    pub fn preload(&self, keys: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<(), Stop> {
        if !self.preloads() {
            return Ok(());
        }
        self.preload_places(&mut Vec::from_iter(keys).iter().map(|key| Place::Key(key.as_ref())))
    }

    /// Reads the pages that may have these names of a map.
    pub fn map_preload(&self, names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Result<(), Stop> {
        self.preload(names.into_iter().map(|name| hashed(name.as_ref())))
    }

    /// Reads the pages of these ranks.
    pub fn preload_ranks(&self, ranks: &[u64]) -> Result<(), Stop> {
        if !self.preloads() {
            return Ok(());
        }
        self.preload_places(&mut ranks.iter().copied().map(Place::Rank))
    }

    fn preload_places(&self, places: &mut dyn Iterator<Item = Place<'_>>) -> Result<(), Stop> {
        let mut level = Vec::from_iter(places.filter_map(|place| step(&self.root, place)));
        while level.len() > 1 {
            let unread = level.iter().filter(|(inner, index, _)| inner.slots[*index].node.get().is_none());
            let mut by_number = BTreeMap::new();
            by_number
                .extend(unread.map(|(inner, index, _)| (inner.pointer(*index).number, (*inner, *index))));
            self.read_in_batches(by_number)?;
            level.retain_mut(|at| {
                at.0.slots[at.1].node.get().and_then(|node| step(node, at.2)).map(|next| *at = next).is_some()
            });
        }
        Ok(())
    }

    fn read_in_batches(&self, children: BTreeMap<u64, (&Inner, usize)>) -> Result<(), Stop> {
        let mut children = children.into_iter().peekable();
        while children.peek().is_some() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(child) = children.next_if(|(_, (inner, index))| {
                bytes += (self.pages.page_bytes as u64).max(if inner.height() == 1 {
                    inner.slots[*index].bytes
                } else {
                    0
                });
                batch.is_empty() || bytes <= sized(BATCH_BYTES_MAX, 400)
            }) {
                batch.push(child);
            }
            self.pages.source.expect(page_keys(
                self.pages.partition,
                self.pages.id,
                batch.iter().map(|(number, _)| *number),
            ));
            batch.into_iter().try_for_each(|(_, (inner, index))| self.pages.child(inner, index).map(drop))?;
        }
        Ok(())
    }
}

/// Returns the child of an inner node that has a place, and the place within it.
fn step<'n, 'k>(node: &'n Node, place: Place<'k>) -> Option<(&'n Inner, usize, Place<'k>)> {
    let Node::Inner(inner) = node else { return None };
    let (index, place) = place.below(inner);
    Some((inner, index, place))
}
