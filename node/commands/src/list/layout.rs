//! The elements of a list in its three trees: a buffer at the left end, the body, and a buffer at the right
//! end.
//!
//! The buffers lie in the head and hold a quarter of a page each. Elements move between a buffer and the body
//! in batches, so most pushes and pops of short elements write no page. A list without pages has empty
//! buffers. The order of the elements never depends on these rules.

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Tree};
use caskade_kv::{Event, Stop, View};

pub(crate) const BODY: usize = 1;
/// Bytes that a tree stores with a short element.
const OVERHEAD_BYTES: u64 = 2;

/// An end of a list, as the index of its buffer among the trees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Left = 0,
    Right = 2,
}

impl End {
    fn opposite(self) -> Self {
        if self == Self::Left { Self::Right } else { Self::Left }
    }

    /// Returns the ranks of the `count` outermost of `len` elements.
    pub(super) fn ranks(self, count: u64, len: u64) -> Range<u64> {
        if self == Self::Left { 0..count.min(len) } else { len.saturating_sub(count)..len }
    }

    fn push(self, tree: &mut Tree<'_>, value: &[u8]) -> Result<(), Stop> {
        tree.insert_at(if self == Self::Left { 0 } else { tree.len() }, value)
    }

    fn pop(self, tree: &mut Tree<'_>) -> Result<Option<Bytes>, Stop> {
        Ok(tree.remove_at(self.ranks(1, tree.len()).start)?.map(|item| item.value))
    }

    /// Returns the items of an iterator, beginning at this end.
    pub(super) fn walk<T>(self, mut items: impl DoubleEndedIterator<Item = T>) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || if self == Self::Left { items.next() } else { items.next_back() })
    }
}

/// Divides ranks of a list among its trees.
fn shares(list: &Collection<'_>, ranks: &Range<u64>) -> [Range<u64>; 3] {
    let mut first = 0;
    std::array::from_fn(|index| {
        let len = list.trees[index].len();
        let share = ranks.start.saturating_sub(first).min(len)..ranks.end.saturating_sub(first).min(len);
        first += len;
        share
    })
}

/// Returns the elements of a range of ranks, as far as they exist.
pub(crate) fn range<'c>(
    list: &'c Collection<'_>,
    ranks: Range<u64>,
) -> impl DoubleEndedIterator<Item = Result<Bytes, Stop>> + use<'c> {
    let ([left, body, right, ..], [in_left, in_body, in_right]) = (&list.trees, shares(list, &ranks));
    let items = left.range(in_left).chain(body.range(in_body)).chain(right.range(in_right));
    items.map(|item| item.map(|item| item.value))
}

/// Adds an element at the right end of a list that is being built.
pub(crate) fn append(list: &mut Collection<'_>, value: &[u8]) -> Result<(), Stop> {
    flush(list, End::Right)?;
    End::Right.push(&mut list.trees[BODY], value)
}

/// Moves the elements of a buffer into the body.
fn flush(list: &mut Collection<'_>, end: End) -> Result<(), Stop> {
    while let Some(value) = end.opposite().pop(&mut list.trees[end as usize])? {
        end.push(&mut list.trees[BODY], &value)?;
    }
    Ok(())
}

/// A list with its unsaved changes.
#[derive(Debug)]
pub(super) struct List<'a> {
    pub(super) collection: Collection<'a>,
    /// Upper bound of the stored bytes of a buffer.
    buffer_bytes: u64,
}

/// Returns the number of a list's elements, in its body and its two buffers.
pub(crate) fn len(list: &Collection<'_>) -> u64 {
    let [front, body, back, ..] = &list.trees;
    front.len() + body.len() + back.len()
}

impl<'a> List<'a> {
    pub(super) fn new(collection: Collection<'a>, view: &View<'_>) -> Self {
        Self { collection, buffer_bytes: u64::from(view.tuning().page_bytes / 4) }
    }

    pub(super) fn len(&self) -> u64 {
        len(&self.collection)
    }

    pub(super) fn push(&mut self, end: End, value: &[u8]) -> Result<(), Stop> {
        let (list, bytes) = (&mut self.collection, value.len() as u64 + OVERHEAD_BYTES);
        let is_buffered = bytes <= self.buffer_bytes && !list.trees[BODY].is_inline();
        if !is_buffered || list.trees[end as usize].bytes() + bytes > self.buffer_bytes {
            flush(list, end)?;
        }
        end.push(&mut list.trees[if is_buffered { end as usize } else { BODY }], value)
    }

    pub(super) fn pop(&mut self, end: End) -> Result<Option<Bytes>, Stop> {
        for index in [end as usize, BODY, end.opposite() as usize] {
            if let Some(value) = end.pop(&mut self.collection.trees[index])? {
                if index == BODY {
                    self.refill(end)?;
                }
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Fills an empty buffer from the body, whose outermost page has changed anyway.
    fn refill(&mut self, end: End) -> Result<(), Stop> {
        let Ok([body, buffer]) = self.collection.trees.get_disjoint_mut([BODY, end as usize]) else {
            return Ok(());
        };
        if body.is_inline() {
            return Ok(());
        }
        for item in end.walk(body.iter()) {
            let value = item?.value;
            if buffer.bytes() + value.len() as u64 + OVERHEAD_BYTES > self.buffer_bytes {
                break;
            }
            end.opposite().push(buffer, &value)?;
        }
        body.remove_range(end.ranks(buffer.len(), body.len()))
    }

    /// Returns the tree that has a rank, and the rank in it; for the length, the end of the right buffer.
    fn locate(&mut self, mut rank: u64) -> (&mut Tree<'a>, u64) {
        let mut index = End::Left as usize;
        while index < End::Right as usize && rank >= self.collection.trees[index].len() {
            rank -= self.collection.trees[index].len();
            index += 1;
        }
        (&mut self.collection.trees[index], rank)
    }

    /// Adds an element before that of a rank, or at the right end.
    pub(super) fn insert(&mut self, rank: u64, value: &[u8]) -> Result<(), Stop> {
        let (tree, rank) = self.locate(rank);
        tree.insert_at(rank, value)
    }

    /// Replaces the element of a rank.
    pub(super) fn set(&mut self, rank: u64, value: &[u8]) -> Result<(), Stop> {
        let (tree, rank) = self.locate(rank);
        tree.set_at(rank, value).map(drop)
    }

    /// Removes the elements of a range of ranks, in bounded time.
    pub(super) fn remove(&mut self, ranks: Range<u64>) -> Result<(), Stop> {
        let shares = shares(&self.collection, &ranks);
        self.collection.trees.iter_mut().zip(shares).try_for_each(|(tree, share)| tree.remove_range(share))
    }

    /// Restores the rules of the buffers, and writes the list.
    pub(super) fn save(self, view: &mut View<'_>, events: &[Event]) -> Result<(), Stop> {
        let mut list = self.collection;
        for end in [End::Left, End::Right] {
            if list.trees[BODY].is_inline() || list.trees[end as usize].bytes() > self.buffer_bytes {
                flush(&mut list, end)?;
            }
        }
        view.save(list, events)
    }
}
