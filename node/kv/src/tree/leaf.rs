//! The items of one leaf, in the bytes in which they are stored.
//!
//! ```text
//! leaf:  | height 0 | item | item | ...
//! item:  | key length | value length | key | value |      lengths are varints
//! ```

use std::ops::Range;

use bytes::Bytes;

use super::buffer::{Buffer, Sought};
use crate::varint;

/// An entry of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Its key; empty in a sequence.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
}

/// Bytes before the first item.
const HEADER: [u8; 1] = [0];

/// A sequence of items.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    bytes: Buffer,
    /// Offset of each item in `bytes`.
    starts: Vec<u32>,
}

impl Default for Leaf {
    fn default() -> Self {
        Self::EMPTY
    }
}

/// Returns the places of key and value of the item at this offset.
#[inline(always)]
fn parts_at(bytes: &[u8], mut at: usize) -> Option<(Range<usize>, Range<usize>)> {
    let key_len = usize::try_from(varint::take(bytes, &mut at)?).ok()?;
    let value_len = usize::try_from(varint::take(bytes, &mut at)?).ok()?;
    let value_at = at.checked_add(key_len)?;
    let end = value_at.checked_add(value_len).filter(|end| *end <= bytes.len())?;
    Some((at..value_at, value_at..end))
}

impl Leaf {
    pub(super) const EMPTY: Self =
        Self { bytes: Buffer::Shared(Bytes::from_static(&HEADER)), starts: Vec::new() };

    /// Reads a leaf; `None` if the bytes are none.
    pub(super) fn decode(bytes: Bytes) -> Option<Self> {
        let (mut starts, mut at) = (Vec::with_capacity((bytes.len() / 16).min(256)), HEADER.len());
        let (all, _) = (&bytes[..], u32::try_from(bytes.len()).ok()?);
        // Items often have equal lengths. The processor can then check many at once.
        if let [_, key_len @ ..0x80, value_len @ ..0x80, ..] = *all {
            let size = 2 + usize::from(key_len + value_len);
            let count =
                all[at..].chunks_exact(size).take_while(|item| item[..2] == [key_len, value_len]).count();
            starts.extend(
                (0..count as u32)
                    .map(|index| index.wrapping_mul(size as u32).wrapping_add(HEADER.len() as u32)),
            );
            at += count * size;
        }
        while at < all.len() {
            starts.push(at as u32);
            at = match all[at..] {
                [key_len @ ..0x80, value_len @ ..0x80, ..] => at + 2 + usize::from(key_len + value_len),
                _ => parts_at(all, at)?.1.end,
            };
        }
        (at == all.len() && all.starts_with(&HEADER)).then_some(Self { bytes: Buffer::Shared(bytes), starts })
    }

    pub(super) fn freeze(&mut self) -> Bytes {
        self.bytes.freeze()
    }

    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    /// Returns the memory beside its page.
    pub(super) fn index_bytes(&self) -> usize {
        size_of::<u32>() * self.starts.capacity()
    }

    /// Returns the bytes of its items.
    pub(super) fn size(&self) -> usize {
        self.bytes.len() - HEADER.len()
    }

    /// Returns the offset of an item, or the end if there is no such item.
    fn start(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.bytes.len(), |start| *start as usize)
    }

    /// Returns the key of an item; empty if there is no such item.
    pub(super) fn key(&self, index: usize) -> &[u8] {
        self.key_at(self.start(index))
    }

    #[inline]
    fn key_at(&self, start: usize) -> &[u8] {
        parts_at(&self.bytes, start).and_then(|(key, _)| self.bytes.get(key)).unwrap_or_default()
    }

    pub(super) fn item(&self, index: usize) -> Option<Item> {
        let (key, value) = parts_at(&self.bytes, self.start(index))?;
        Some(Item { key: self.bytes.slice(key), value: self.bytes.slice(value) })
    }

    pub(super) fn value(&self, index: usize) -> Option<Bytes> {
        parts_at(&self.bytes, self.start(index)).map(|(_, value)| self.bytes.slice(value))
    }

    /// Returns the value of an item that is about to change.
    pub(super) fn former_value(&self, index: usize) -> Option<Bytes> {
        parts_at(&self.bytes, self.start(index)).map(|(_, value)| self.bytes.detached(value))
    }

    /// Removes an item, and returns it.
    pub(super) fn remove(&mut self, index: usize) -> Option<Item> {
        let (key, value) = parts_at(&self.bytes, self.start(index))?;
        let item = Item { key: self.bytes.detached(key), value: self.bytes.detached(value) };
        self.splice(index..index + 1, None);
        Some(item)
    }

    /// Searches items that are sorted by key, as `slice::binary_search` does.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (page, sought) = (&self.bytes[..], Sought::of(key));
        self.starts.binary_search_by(|start| {
            sought.order_of(page, parts_at(page, *start as usize).unwrap_or_default().0)
        })
    }

    /// Searches items in any order.
    pub(super) fn find(&self, key: &[u8]) -> Option<usize> {
        let page: &[u8] = &self.bytes;
        self.starts.iter().position(|start| match page[*start as usize..] {
            // Names mostly differ in their length or last byte, which is known without decoding the item.
            [len @ 1..0x80, ..0x80, ref rest @ ..] => {
                usize::from(len) == key.len()
                    && rest.get(key.len() - 1) == key.last()
                    && rest.starts_with(key)
            }
            _ => self.key_at(*start as usize) == key,
        })
    }

    /// Replaces the items of a range by one or none.
    pub(super) fn splice(&mut self, range: Range<usize>, item: Option<(&[u8], &[u8])>) {
        let (from, to) = (self.start(range.start), self.start(range.end));
        let ((key, value), mut lengths, mut used) = (item.unwrap_or_default(), [0; 20], 0);
        if item.is_some() {
            [key, value].iter().for_each(|part| varint::put_at(&mut lengths, &mut used, part.len() as u64));
        }
        let moved_to = from + self.bytes.splice(from..to, &[&lengths[..used], key, value]);
        let shift = moved_to.wrapping_sub(to) as u32;
        self.starts[range.end..].iter_mut().for_each(|start| *start = start.wrapping_add(shift));
        self.starts.drain(range.clone());
        if item.is_some() {
            self.starts.insert(range.start, from as u32);
        }
    }

    /// Returns the index that divides the bytes most evenly. Both parts have an item, if the leaf has two.
    pub(super) fn middle(&self) -> usize {
        let half = self.bytes.len() / 2;
        (1..self.len()).min_by_key(|index| self.start(*index).abs_diff(half)).unwrap_or(0)
    }

    /// Removes the items from this index on, and returns them.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let from = self.start(index);
        let starts = self.starts.drain(index..).map(|start| start - (from - HEADER.len()) as u32).collect();
        let bytes = Buffer::Own([&HEADER, &self.bytes[from..]].concat());
        self.bytes.splice(from..self.bytes.len(), &[]);
        Self { bytes, starts }
    }

    /// Adds the items of another leaf at the end.
    pub(super) fn append(&mut self, other: &Self) {
        let size = self.size() as u32;
        self.starts.extend(other.starts.iter().map(|start| start + size));
        self.bytes.splice(self.bytes.len()..self.bytes.len(), &[&other.bytes[HEADER.len()..]]);
    }
}
