//! Reads the pages of many scattered items level by level, so that a source on another node or on a disk
//! waits once for a batch of pages, not once for each. This changes no result.

use std::collections::BTreeMap;
use std::ops::Range;

use caskade_engine::spaces::page_keys;

use super::Tree;
use super::edit::Place;
use super::map::hashed;
use super::node::{Inner, Node};
use crate::{Stop, sized};

/// Upper bound of the bytes of a batch, unless it has one page.
const BATCH_BYTES_MAX: u64 = 1 << 20;

/// Leaves that a walk through a range names at first. It may stop anywhere, as LPOS does.
const FIRST_LEAVES: usize = 32;
/// Factor by which each further batch of a walk may be larger.
const LEAVES_GROWTH: usize = 4;
/// Upper bound of the leaves of one batch.
const LEAVES_MAX: usize = 512;
/// Parents of later leaves that a batch names.
const PARENTS_AHEAD: usize = 8;

/// The leaves that a walk through a range has named to its source.
#[derive(Debug, Default)]
pub(super) struct Ahead {
    /// The ranks in the last batch.
    ranks: Range<u64>,
    /// The number of leaves that it could have.
    leaves: usize,
}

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

    /// Names the leaf of a rank to the source, with the next ones that the `rest` of a walk needs, and with
    /// the parents of the leaves after those. Keeps no leaf.
    pub(super) fn expect_range(&self, rank: u64, rest: &Range<u64>, is_reverse: bool, ahead: &mut Ahead) {
        if ahead.ranks.contains(&rank) || rest.is_empty() {
            return;
        }
        // The first batch has only one parent, because no batch has named the others.
        let (is_first, leaves) =
            (ahead.leaves == 0, (ahead.leaves * LEAVES_GROWTH).clamp(FIRST_LEAVES, LEAVES_MAX));
        let (mut numbers, mut ranks, mut next) = (Vec::new(), rank..rank + 1, Some(rank));
        let beyond = |ranks: &Range<u64>| {
            if is_reverse { ranks.start.checked_sub(1) } else { Some(ranks.end) }
                .filter(|it| rest.contains(it))
        };
        // Appends the unread children at one height from a rank on, and returns their ranks.
        let name_children = |height: u8, rank: u64, count: usize, numbers: &mut Vec<u64>| {
            let (inner, mut index, first) = self.inner_above(rank, height)?;
            let mut ranks = first..first + inner.slots[index].count;
            for left in (0..count).rev() {
                numbers.extend(inner.slots[index].node.get().is_none().then(|| inner.pointer(index).number));
                index = if is_reverse { index.wrapping_sub(1) } else { index + 1 };
                match inner.slots.get(index).filter(|_| left > 0 && beyond(&ranks).is_some()) {
                    Some(slot) if is_reverse => ranks.start -= slot.count,
                    Some(slot) => ranks.end += slot.count,
                    None => break,
                }
            }
            Some(ranks)
        };
        while let Some(from) = next.filter(|it| numbers.len() < leaves && (!is_first || *it == rank)) {
            // The walk meets any error itself.
            let Some(named) = name_children(1, from, leaves - numbers.len(), &mut numbers) else { break };
            ranks = ranks.start.min(named.start)..ranks.end.max(named.end);
            next = beyond(&ranks);
        }
        next.and_then(|from| name_children(2, from, PARENTS_AHEAD, &mut numbers));
        self.pages.source.expect(page_keys(self.pages.partition, self.pages.id, numbers.into_iter()));
        *ahead = Ahead { ranks, leaves };
    }

    /// Returns the inner node of this height above a rank, the index of its child with that rank, and the
    /// rank of that child's first item.
    fn inner_above(&self, rank: u64, height: u8) -> Option<(&Inner, usize, u64)> {
        let (mut node, mut rest) = (&*self.root, rank);
        loop {
            let Node::Inner(inner) = node else { return None };
            let (index, within) = inner.child_at(rest);
            if inner.height() <= height {
                return (inner.height() == height).then_some((inner, index, rank - within));
            }
            (node, rest) = (self.pages.child(inner, index).ok()?, within);
        }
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
