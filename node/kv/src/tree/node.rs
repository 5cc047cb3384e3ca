//! The nodes of a tree, and their bytes in a page or a head.
//!
//! ```text
//! inner node:  | height | child | child | ...
//! child:       | page number | items | bytes | checksum 8 | separator length | separator |
//! ```
//!
//! Numbers but the checksum are varints. A child holds no version and no tree id, so equal contents have
//! equal bytes on every copy and under every key. Nodes are searched and edited in these bytes. Only a change
//! of the tree's shape takes an inner node apart.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::buffer::{Buffer, Sought};
use super::leaf::Leaf;
use super::pages::Pointer;
use crate::varint;

/// Upper bound of the levels above the leaves. It bounds the recursion on foreign bytes. More count as
/// damage.
const HEIGHT_MAX: u8 = 48;
/// Upper bound of the items, and of the bytes, that a stored node may claim: their sums must not overflow.
/// More count as damage.
const TOTAL_MAX: u64 = 1 << 56;
/// Fewest children of an inner node that is split. Long separators must not make a tree a chain.
const SPLIT_CHILDREN: usize = 4;

/// Returns the checksum by which a parent knows the content of a page.
pub(crate) fn checksum(page: &[u8]) -> u64 {
    xxh3_64(page)
}

/// A copy of a key's prefix. A slice of the page would cost two atomic operations for each child.
pub(super) type Separator = SmallVec<u8, 24>;

/// A node of a tree.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

/// A node with children.
#[derive(Clone, Debug)]
pub(super) struct Inner {
    bytes: Buffer,
    pub(super) slots: Vec<Slot>,
    /// Number of the items below it, and their bytes.
    totals: (u64, u64),
}

/// The place of a child in the bytes of its parent, and its state in memory.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    /// The child's bytes end with its separator, and begin where those of the child before it end.
    separator: Range<u32>,
    /// These four are as in a [`Child`]. The parent's bytes get new totals only when the child is stored.
    pub(super) count: u64,
    pub(super) bytes: u64,
    pub(super) node: OnceLock<Arc<Node>>,
    pub(super) is_changed: bool,
    /// Whether its number and checksum are those of a page.
    pub(super) is_stored: bool,
}

/// A subtree that is taken out of its parent.
#[derive(Debug)]
pub(super) struct Child {
    /// No key of the subtree is lower, and all keys of the children before it are. Void in a first child.
    pub(super) separator: Separator,
    /// Number of its items, at least 1.
    pub(super) count: u64,
    /// Bytes of its items.
    pub(super) bytes: u64,
    /// Number and checksum of its page; `None` for a node that was never stored.
    pub(super) page: Option<(u64, u64)>,
    /// Its node, once read. Always set if the child is changed.
    pub(super) node: OnceLock<Arc<Node>>,
    /// Whether its node may differ from its page.
    pub(super) is_changed: bool,
}

/// The end of a tree at which it grows. A split leaves the node before that end full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Growth {
    Front,
    Back,
    Anywhere,
}

impl Child {
    pub(super) fn of(separator: Separator, node: Node) -> Self {
        let (count, bytes) = node.totals();
        Self { separator, count, bytes, page: None, node: Arc::new(node).into(), is_changed: true }
    }

    /// Returns the pointer to its page. `height`: that of its parent.
    pub(super) fn pointer(&self, height: u8) -> Option<Pointer> {
        let (number, checksum) = self.page?;
        Some(Pointer { number, checksum, height: height - 1, count: self.count, bytes: self.bytes })
    }
}

/// Returns the bytes of a child before its separator, and their length.
fn encode_child(pointer: &Pointer, separator_len: usize) -> ([u8; 48], usize) {
    let (mut out, mut at) = ([0; 48], 0);
    [pointer.number, pointer.count, pointer.bytes]
        .into_iter()
        .for_each(|it| varint::put_at(&mut out, &mut at, it));
    out[at..at + size_of::<u64>()].copy_from_slice(&pointer.checksum.to_le_bytes());
    at += size_of::<u64>();
    varint::put_at(&mut out, &mut at, separator_len as u64);
    (out, at)
}

/// Returns the items, bytes and separator length of the child at `*at`, and moves to its separator.
#[inline(always)]
fn take_child(page: &[u8], at: &mut usize) -> Option<(u64, u64, u64)> {
    varint::take(page, at).filter(|number| *number < TOTAL_MAX)?;
    let (count, bytes) = (varint::take(page, at)?, varint::take(page, at)?);
    *at += size_of::<u64>();
    Some((count, bytes, varint::take(page, at)?))
}

/// Does the same for the usual pointer to a leaf, without a branch on the length of its number.
#[inline(always)]
fn take_short_child(page: &[u8], at: &mut usize) -> Option<(u64, u64, u64)> {
    let child: &[u8; 16] = page.get(*at..)?.first_chunk()?;
    let number_len =
        (!u32::from_le_bytes(*child.first_chunk()?) & 0x0080_8080).trailing_zeros() as usize / 8 + 1;
    let [count @ ..0x80, low @ 0x80..=0xff, high @ ..0x80, .., separator_len @ ..0x80] =
        *child.get(number_len..)?.first_chunk::<12>()?
    else {
        return None;
    };
    *at += number_len + 12;
    Some((count.into(), u64::from(low & 0x7f) | u64::from(high) << 7, separator_len.into()))
}

impl Inner {
    pub(super) fn of(height: u8, children: Vec<Child>) -> Self {
        let (mut out, mut totals) = (Vec::with_capacity(1 + 24 * children.len()), (0, 0));
        out.push(height);
        let slot = |Child { separator, count, bytes, page, node, is_changed }| {
            let (number, checksum) = page.unwrap_or_default();
            let separator = if out.len() == 1 { &[][..] } else { &separator };
            let (numbers, len) =
                encode_child(&Pointer { number, checksum, height, count, bytes }, separator.len());
            out.extend_from_slice(&numbers[..len]);
            out.extend_from_slice(separator);
            totals = (totals.0 + count, totals.1 + bytes);
            let separator = (out.len() - separator.len()) as u32..out.len() as u32;
            Slot { separator, count, bytes, node, is_changed, is_stored: page.is_some() }
        };
        let slots = children.into_iter().map(slot).collect();
        Self { bytes: Buffer::Own(out), slots, totals }
    }

    fn decode(page: Bytes) -> Option<Self> {
        let (mut slots, mut totals, mut at) =
            (Vec::with_capacity((page.len() / 13).min(256)), (0_u64, 0_u64), 1);
        let (all, len) = (&page[..], u32::try_from(page.len()).ok()?);
        while slots.is_empty() || at < all.len() {
            let (count, bytes, separator_len) =
                take_short_child(all, &mut at).or_else(|| take_child(all, &mut at))?;
            let end = separator_len.saturating_add(at as u64);
            if count == 0 || end > len.into() {
                return None;
            }
            let separator = std::mem::replace(&mut at, end as usize) as u32..end as u32;
            totals = (totals.0.saturating_add(count), totals.1.saturating_add(bytes));
            slots.push(Slot {
                separator,
                count,
                bytes,
                node: OnceLock::new(),
                is_changed: false,
                is_stored: true,
            });
        }
        (totals.0.saturating_add(totals.1) <= TOTAL_MAX).then_some(Self {
            bytes: Buffer::Shared(page),
            slots,
            totals,
        })
    }

    pub(super) fn height(&self) -> u8 {
        self.bytes[0]
    }

    fn start(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(1, |before| self.slots[before].separator.end as usize)
    }

    fn separator(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.separator.start as usize..slot.separator.end as usize]
    }

    /// Returns the pointer to a child. Its number and checksum are void unless the child is stored.
    pub(super) fn pointer(&self, index: usize) -> Pointer {
        let (all, mut at) = (&self.bytes[..], self.start(index));
        let [number, _, _] = std::array::from_fn(|_| varint::take(all, &mut at).unwrap_or_default());
        let Slot { count, bytes, .. } = self.slots[index];
        let checksum = all[at..].first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Pointer { number, checksum, height: self.height() - 1, count, bytes }
    }

    /// Notes the items and bytes of a changed child.
    pub(super) fn set_totals(&mut self, index: usize, count: u64, bytes: u64) {
        let slot = &mut self.slots[index];
        self.totals = (self.totals.0 - slot.count + count, self.totals.1 - slot.bytes + bytes);
        (slot.count, slot.bytes) = (count, bytes);
    }

    /// Writes the pointer to a child, whose totals it has already.
    pub(super) fn repoint(&mut self, index: usize, new: &Pointer) {
        let range = self.start(index)..self.slots[index].separator.start as usize;
        let (numbers, len) = encode_child(new, self.slots[index].separator.len());
        let shift = len.wrapping_sub(range.len()) as u32;
        self.bytes.splice(range, &[&numbers[..len]]);
        if shift != 0 {
            for Slot { separator, .. } in &mut self.slots[index..] {
                *separator = separator.start.wrapping_add(shift)..separator.end.wrapping_add(shift);
            }
        }
    }

    /// Takes its children. It must be replaced afterwards.
    pub(super) fn take_children(&mut self) -> Vec<Child> {
        let len = self.slots.len();
        let child = |index: usize| {
            let (Pointer { number, checksum, count, bytes, .. }, separator) =
                (self.pointer(index), self.separator(&self.slots[index]).into());
            let Slot { node, is_changed, is_stored, .. } = &mut self.slots[index];
            let page = is_stored.then_some((number, checksum));
            Child { separator, count, bytes, page, node: std::mem::take(node), is_changed: *is_changed }
        };
        (0..len).map(child).collect()
    }

    /// Adds, removes or replaces children.
    pub(super) fn reshape<T>(&mut self, change: impl FnOnce(&mut Vec<Child>, u8) -> T) -> T {
        let (height, mut children) = (self.height(), self.take_children());
        let result = change(&mut children, height);
        *self = Self::of(height, children);
        result
    }

    /// Returns the index of the child that has the item of this rank, and the item's rank in that child. A
    /// rank at the end is in the last child.
    pub(super) fn child_at(&self, mut rank: u64) -> (usize, u64) {
        let last = self.slots.len() - 1;
        if let Some(within) = rank.checked_sub(self.totals.0 - self.slots[last].count) {
            return (last, within);
        }
        let mut index = 0;
        while rank >= self.slots[index].count {
            rank -= self.slots[index].count;
            index += 1;
        }
        (index, rank)
    }

    /// Returns the index of the child that may have this key.
    pub(super) fn child_for(&self, key: &[u8]) -> usize {
        let (page, sought) = (&self.bytes[..], Sought::of(key));
        let is_below = |Slot { separator, .. }: &Slot| {
            sought.order_of(page, separator.start as usize..separator.end as usize).is_le()
        };
        self.slots.get(1..).map_or(0, |others| others.partition_point(is_below))
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl Node {
    /// Reads a node; `None` if the bytes are none.
    pub(super) fn decode(bytes: Bytes) -> Option<Self> {
        let height = *bytes.first().filter(|height| **height <= HEIGHT_MAX)?;
        if height == 0 { Leaf::decode(bytes).map(Self::Leaf) } else { Inner::decode(bytes).map(Self::Inner) }
    }

    /// Returns its bytes. All its children must be stored.
    pub(super) fn page(&mut self) -> Bytes {
        match self {
            Self::Leaf(leaf) => leaf.freeze(),
            Self::Inner(inner) => inner.bytes.freeze(),
        }
    }

    /// Returns the length of these bytes.
    pub(super) fn page_len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => 1 + leaf.size(),
            Self::Inner(inner) => inner.bytes.len(),
        }
    }

    /// Returns its memory without that of its children.
    pub(super) fn memory_bytes(&self) -> usize {
        self.page_len()
            + match self {
                Self::Leaf(leaf) => leaf.index_bytes(),
                Self::Inner(inner) => size_of::<Slot>() * inner.slots.capacity(),
            }
    }

    /// Ends the changes of one command. Otherwise later ones would copy each value that they read.
    pub(super) fn freeze(&mut self) {
        match self {
            Self::Leaf(leaf) => drop(leaf.freeze()),
            Self::Inner(inner) => {
                let changed = inner.slots.iter_mut().filter(|slot| slot.is_changed);
                changed.filter_map(|slot| Arc::get_mut(slot.node.get_mut()?)).for_each(Self::freeze);
            }
        }
    }

    pub(super) fn height(&self) -> u8 {
        if let Self::Inner(inner) = self { inner.height() } else { 0 }
    }

    /// Returns the number of the items below it, and their bytes.
    pub(super) fn totals(&self) -> (u64, u64) {
        match self {
            Self::Leaf(leaf) => (leaf.len() as u64, leaf.size() as u64),
            Self::Inner(inner) => inner.totals,
        }
    }

    /// Returns its share of a page: bytes of a leaf, twice the bytes of an inner node. So inner pages are
    /// half as large, which spares bytes in every write.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.size(),
            Self::Inner(inner) => 2 * (inner.bytes.len() - 1),
        }
    }

    /// Returns whether it weighs more than this, and has enough parts to be split.
    pub(super) fn exceeds(&self, weight: usize) -> bool {
        let is_divisible = match self {
            Self::Leaf(leaf) => leaf.len() > 1,
            Self::Inner(inner) => inner.slots.len() >= SPLIT_CHILDREN,
        };
        is_divisible && self.weight() > weight
    }

    /// Divides a node into children that fit into pages, and adds them to `pieces`. An item that is larger
    /// than a page gets a leaf of its own.
    pub(super) fn split(
        mut self,
        separator: Separator,
        page: usize,
        growth: Growth,
        pieces: &mut Vec<Child>,
    ) {
        if !self.exceeds(page) {
            return pieces.push(Child::of(separator, self));
        }
        let cut = |len: usize, middle: usize| match growth {
            Growth::Front => 1,
            Growth::Back => len - 1,
            Growth::Anywhere => middle,
        };
        let (between, right) = match &mut self {
            Self::Leaf(leaf) => {
                let right = leaf.split_off(cut(leaf.len(), leaf.middle()));
                (shortest_above(leaf.key(leaf.len() - 1), right.key(0)), Self::Leaf(right))
            }
            Self::Inner(inner) => inner.reshape(|children, height| {
                let mut right = children.split_off(cut(children.len(), children.len() / 2));
                (std::mem::take(&mut right[0].separator), Self::Inner(Inner::of(height, right)))
            }),
        };
        self.split(separator, page, Growth::Anywhere, pieces);
        right.split(between, page, Growth::Anywhere, pieces);
    }

    /// Adds the items of its right neighbour, whose separator is given.
    pub(super) fn append(&mut self, separator: Separator, right: Self) {
        match (self, right) {
            (Self::Leaf(leaf), Self::Leaf(right)) => leaf.append(&right),
            (Self::Inner(inner), Self::Inner(mut right)) => {
                let mut right = right.take_children();
                if let Some(first) = right.first_mut() {
                    first.separator = separator;
                }
                inner.reshape(|children, _| children.append(&mut right));
            }
            // Neighbours have one height: a page of another one is rejected when it is read.
            _ => {}
        }
    }
}

/// Returns the shortest prefix of `upper` that is above `lower`.
pub(super) fn shortest_above(lower: &[u8], upper: &[u8]) -> Separator {
    let common = lower.iter().zip(upper).take_while(|(a, b)| a == b).count();
    Separator::from(upper.get(..=common).unwrap_or(upper))
}

/// Returns whether a stored page is a leaf.
pub fn is_leaf_page(page: &[u8]) -> bool {
    page.first() == Some(&0)
}
