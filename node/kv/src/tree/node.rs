//! The nodes of a tree, and their bytes in a page or a head.
//!
//! ```text
//! inner node:  | height | child | child | ...
//! child:       | page number | items | bytes | checksum 8 | separator length | separator |
//! ```
//!
//! Numbers but the checksum are varints. A child holds no version and no tree id, so equal contents have
//! equal bytes on every copy and under every key.

use std::cell::OnceCell;

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::leaf::Leaf;
use super::pages::Pointer;
use crate::varint::{self, Reader};

/// Upper bound of the levels above the leaves. It bounds the recursion on foreign bytes.
const HEIGHT_MAX: u8 = 48;
/// Upper bound of the items, and of the bytes, that a stored node may claim: their sums must not overflow.
const TOTAL_MAX: u64 = 1 << 56;
/// Fewest children of an inner node that is split. Long separators must not make a tree a chain.
const SPLIT_CHILDREN: usize = 4;

/// Returns the checksum by which a parent knows the content of a page.
pub(crate) fn checksum(page: &[u8]) -> u64 {
    xxh3_64(page)
}

/// A copy of a key's prefix. A slice of the page would cost two atomic operations for each child.
pub(super) type Separator = SmallVec<[u8; 24]>;

/// A leaf, or the children of an inner node with its height.
#[derive(Debug)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(u8, Vec<Child>),
}

/// A subtree, as its parent knows it.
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
    pub(super) node: OnceCell<Box<Node>>,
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
        Self { separator, count, bytes, page: None, node: OnceCell::from(Box::new(node)), is_changed: true }
    }

    /// Returns the pointer to its page. `height`: that of its parent.
    pub(super) fn pointer(&self, height: u8) -> Option<Pointer> {
        let (number, checksum) = self.page?;
        Some(Pointer { number, checksum, height: height - 1, count: self.count, bytes: self.bytes })
    }

    fn size(&self) -> usize {
        let (number, separator) = (self.page.map_or(0, |(number, _)| number), self.separator.len());
        let numbers = [number, self.count, self.bytes, separator as u64];
        numbers.into_iter().map(varint::len).sum::<usize>() + size_of::<u64>() + separator
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (number, count, bytes) = (reader.number()?, reader.number()?, reader.number()?);
        let page = Some((number, u64::from_le_bytes(reader.array()?)));
        let separator = Separator::from_slice(reader.counted_slice()?);
        let is_valid = count > 0 && number < TOTAL_MAX;
        is_valid.then(|| Self { separator, count, bytes, page, node: OnceCell::new(), is_changed: false })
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
        if height == 0 {
            return Leaf::decode(bytes).map(Self::Leaf);
        }
        let (mut reader, mut total) = (Reader::new(&bytes), 0_u64);
        let mut children = Vec::with_capacity((bytes.len() / 16).min(256));
        reader.array::<1>()?;
        while children.is_empty() || !reader.is_at_end() {
            let child = Child::decode(&mut reader)?;
            total = total.saturating_add(child.count).saturating_add(child.bytes);
            children.push(child);
        }
        (total <= TOTAL_MAX).then_some(Self::Inner(height, children))
    }

    /// Returns its bytes. All its children must be stored.
    pub(super) fn encode(&self) -> Bytes {
        let (height, children) = match self {
            Self::Leaf(leaf) => return leaf.encoded().clone(),
            Self::Inner(height, children) => (*height, children),
        };
        let mut out = Vec::with_capacity(1 + 24 * children.len());
        out.push(height);
        for (index, child) in children.iter().enumerate() {
            let (number, checksum) = child.page.unwrap_or_default();
            let separator = if index == 0 { &[][..] } else { &child.separator };
            [number, child.count, child.bytes].into_iter().for_each(|number| varint::put(&mut out, number));
            out.extend_from_slice(&checksum.to_le_bytes());
            varint::put(&mut out, separator.len() as u64);
            out.extend_from_slice(separator);
        }
        out.into()
    }

    pub(super) fn height(&self) -> u8 {
        if let Self::Inner(height, _) = self { *height } else { 0 }
    }

    /// Returns the number of the items below it, and their bytes.
    pub(super) fn totals(&self) -> (u64, u64) {
        match self {
            Self::Leaf(leaf) => (leaf.len() as u64, leaf.size() as u64),
            Self::Inner(_, children) => children
                .iter()
                .fold((0, 0), |(count, bytes), child| (count + child.count, bytes + child.bytes)),
        }
    }

    /// Returns its share of a page: bytes of a leaf, twice the bytes of an inner node. So inner pages are
    /// half as large, which spares bytes in every write.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.size(),
            Self::Inner(_, children) => 2 * children.iter().map(Child::size).sum::<usize>(),
        }
    }

    /// Returns whether it weighs more than this, and has enough parts to be split.
    pub(super) fn exceeds(&self, weight: usize) -> bool {
        let is_divisible = match self {
            Self::Leaf(leaf) => leaf.len() > 1,
            Self::Inner(_, children) => children.len() >= SPLIT_CHILDREN,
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
            Self::Inner(height, children) => {
                let mut right = children.split_off(cut(children.len(), children.len() / 2));
                (std::mem::take(&mut right[0].separator), Self::Inner(*height, right))
            }
        };
        self.split(separator, page, Growth::Anywhere, pieces);
        right.split(between, page, Growth::Anywhere, pieces);
    }

    /// Adds the items of its right neighbour, whose separator is given.
    pub(super) fn append(&mut self, separator: Separator, right: Self) {
        match (self, right) {
            (Self::Leaf(leaf), Self::Leaf(right)) => leaf.append(&right),
            (Self::Inner(_, children), Self::Inner(_, mut right)) => {
                if let Some(first) = right.first_mut() {
                    first.separator = separator;
                }
                children.append(&mut right);
            }
            // Neighbours have one height: a page of another one is rejected when it is read.
            _ => {}
        }
    }
}

/// Returns the shortest prefix of `upper` that is above `lower`.
fn shortest_above(lower: &[u8], upper: &[u8]) -> Separator {
    let common = lower.iter().zip(upper).take_while(|(a, b)| a == b).count();
    Separator::from_slice(upper.get(..=common).unwrap_or(upper))
}

/// Returns the index of the child that has the item of this rank, and the item's rank in that child. A rank
/// at the end is in the last child.
pub(super) fn child_at(children: &[Child], mut rank: u64) -> (usize, u64) {
    let mut index = 0;
    while index + 1 < children.len() && rank >= children[index].count {
        rank -= children[index].count;
        index += 1;
    }
    (index, rank)
}

/// Returns the index of the child that may have this key.
pub(super) fn child_for(children: &[Child], key: &[u8]) -> usize {
    children.get(1..).map_or(0, |others| others.partition_point(|child| &child.separator[..] <= key))
}
