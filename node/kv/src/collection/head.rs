//! The bytes of a collection's head and of its anchor.
//!
//! ```text
//! head:    | layout 1 | alarm | n | n numbers | paged 1 | paging, if paged | tree | tree | ...
//! paging:  | tree id 16 | next number | ceiling | n | n times: first free number, count |
//! tree:    | hashed 1 | length | root node |                trees after the last one are empty
//! anchor:  | layout 1 | ceiling | key of the owner |
//! stage:   | layout 2 | end | pages | sealed 1 | ceiling | key of the owner |
//! ```
//!
//! Numbers are varints. The flags of a head's record have [`HEAD`] and the [`Kind`].

use std::ops::Range;

use bytes::Bytes;
use caskade_engine::HEAD;
use caskade_engine::spaces::TreeId;

use super::{NUMBERS, TREES};
use crate::varint::{self, Reader};

/// Version of these layouts, and of those of the pages.
const LAYOUT: u8 = 1;
/// First byte of the anchor of a stage.
const STAGE_LAYOUT: u8 = 2;
/// Upper bound of the ranges of free page numbers in a head. Further free numbers are not used again.
const FREE_RANGES_MAX: usize = 16;
/// Page numbers by which a ceiling grows at least.
const CEILING_STEP: u64 = 16;
/// Upper bound of the free numbers that a staged head keeps: each one is looked up. The others are not used
/// again.
const ADOPTED_NUMBERS_MAX: u64 = 1 << 16;
/// Upper bound of a stored page number or ceiling. A higher one counts as damage.
const NUMBER_MAX: u64 = 1 << 56;

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A list.
    List = 1,
    /// A set.
    Set = 2,
    /// A sorted set, or a geospatial index.
    SortedSet = 3,
    /// A hash.
    Hash = 4,
    /// A stream.
    Stream = 5,
}

impl Kind {
    /// All types.
    pub const ALL: [Self; 5] = [Self::List, Self::Set, Self::SortedSet, Self::Hash, Self::Stream];

    /// Returns the type of a record with these flags; `None` for a string.
    #[inline]
    pub fn of(user_flags: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.flags() == user_flags)
    }

    /// Returns the flags of a head of this type.
    #[inline]
    pub fn flags(self) -> u64 {
        HEAD | self as u64
    }

    /// Returns its name as TYPE replies it.
    pub fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Hash => "hash",
            Self::Stream => "stream",
        }
    }
}

/// The page numbers of a collection that has pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paging {
    /// The name of its pages.
    pub id: TreeId,
    /// Lowest number that no page has had.
    pub next: u64,
    /// The ceiling in its anchor.
    pub ceiling: u64,
    /// Numbers below `next` that no page has, in ascending order.
    free: Vec<Range<u64>>,
}

impl Paging {
    pub(super) fn new(id: TreeId) -> Self {
        Self { id, ..Self::default() }
    }

    /// Returns the paging of a stage's pages. No number below its ceiling is used again.
    pub fn of_stage(id: TreeId, stage: &Stage) -> Self {
        Self { next: stage.anchor.ceiling, ceiling: stage.anchor.ceiling, ..Self::new(id) }
    }

    /// Adds those free numbers of the paging of a staged head that no page has. The sender's collection will
    /// use them again, and only then can a [patch](super::patch()) write them.
    #[must_use]
    pub fn with_free_of(mut self, foreign: &Self, mut has_page: impl FnMut(u64) -> bool) -> Self {
        let mut room = ADOPTED_NUMBERS_MAX;
        for range in united(foreign.free.iter().take(FREE_RANGES_MAX).cloned()) {
            let range = range.start..range.end.min(self.next).min(range.start + room);
            room -= range.end.saturating_sub(range.start);
            if !range.is_empty() && !range.clone().any(&mut has_page) {
                self.free.push(range);
            }
        }
        self
    }

    /// Returns the paging after a patch that gives up the pages `dropped`, and writes the pages `written`,
    /// which are in ascending order. It keeps the free numbers that `foreign` has, too.
    ///
    /// Returns `None` if a written number is neither dropped nor free.
    pub(super) fn patched(&self, dropped: &[u64], written: &[u64], foreign: &Self) -> Option<Self> {
        let dropped = dropped.iter().map(|number| *number..number + 1);
        let available = united(self.free.iter().cloned().chain(dropped).chain(all_from(self.next)));
        let highest_next = written.last().map_or(self.next, |last| self.next.max(last + 1));
        let wanted = foreign.free.iter().take(FREE_RANGES_MAX).cloned();
        let wanted = united(wanted.chain(all_from(foreign.next.min(highest_next))));
        let mut written = written.iter().copied().peekable();
        let mut unused = Vec::new();
        for mut range in available {
            while let Some(number) = written.next_if(|number| *number < range.end) {
                unused.push(range.contains(&number).then_some(range.start..number)?);
                range.start = number + 1;
            }
            unused.push(range);
        }
        let common = |a: &Range<u64>, b: &Range<u64>| a.start.max(b.start)..a.end.min(b.end);
        let mut free = united(unused.iter().flat_map(|a| wanted.iter().map(move |b| common(a, b))));
        let mut paging = Self { next: free.pop()?.start, free, ..*self };
        paging.settle();
        Some(paging)
    }

    /// Returns the paging in which all numbers below this one are used up.
    pub(crate) fn continued_at(&self, next: u64) -> Self {
        let mut paging = Self { next, free: Vec::new(), ..*self };
        paging.settle();
        paging
    }

    /// Returns the lowest free number. So a steady queue overwrites the tombstones of its own pages.
    pub(super) fn allocate(&mut self) -> u64 {
        let Some(number) = self.free.first_mut().and_then(Iterator::next) else {
            self.next += 1;
            return self.next - 1;
        };
        self.free.retain(|range| !range.is_empty());
        number
    }

    pub(super) fn release(&mut self, numbers: &[u64]) {
        self.free = united(self.free.drain(..).chain(numbers.iter().map(|number| *number..number + 1)));
    }

    /// Keeps the longest ranges of free numbers, and raises the ceiling above all numbers. Returns whether
    /// the ceiling has changed.
    pub(super) fn settle(&mut self) -> bool {
        if self.free.len() > FREE_RANGES_MAX {
            self.free.sort_by_key(|range| std::cmp::Reverse(range.end - range.start));
            self.free.truncate(FREE_RANGES_MAX);
            self.free.sort_unstable_by_key(|range| range.start);
        }
        let is_low = self.ceiling < self.next;
        if is_low {
            self.ceiling = self.next + CEILING_STEP.max(self.next / 8);
        }
        is_low
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let id = TreeId::from_be_bytes(reader.array()?);
        let mut number = || reader.number().filter(|number| *number <= NUMBER_MAX);
        let (next, ceiling, ranges) = (number()?, number()?, number()?);
        let mut range = || Some((number()?, number()?)).map(|(first, count)| first..first + count);
        let free = (0..ranges).map(|_| range()).collect::<Option<_>>()?;
        Some(Self { id, next, ceiling, free })
    }
}

fn all_from(first: u64) -> impl Iterator<Item = Range<u64>> {
    std::iter::once(first..u64::MAX)
}

/// Returns the numbers of these ranges as ranges that do not touch each other, in ascending order.
fn united(ranges: impl Iterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut ranges = Vec::from_iter(ranges.filter(|range| !range.is_empty()));
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, range| {
        let touches = next.start <= range.end;
        range.end = if touches { range.end.max(next.end) } else { range.end };
        touches
    });
    ranges
}

/// The value of a collection's key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// Time at which its first element expires, in milliseconds since 1970; 0: none does.
    pub alarm_ms: u64,
    /// Numbers whose meaning depends on the type.
    pub numbers: [u64; NUMBERS],
    /// `None` if all elements are in the head.
    pub paging: Option<Paging>,
    /// For each tree, whether it is hashed, and its root.
    pub(crate) trees: Vec<(bool, Bytes)>,
}

impl Head {
    /// Reads a head; `None` if the bytes are none, or are of a later layout.
    pub fn decode(value: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(value);
        let [LAYOUT] = reader.array()? else { return None };
        let mut head = Self { alarm_ms: reader.number()?, ..Self::default() };
        for index in 0..reader.number()? {
            *head.numbers.get_mut(usize::try_from(index).ok()?)? = reader.number()?;
        }
        if reader.array()? != [0] {
            head.paging = Some(Paging::decode(&mut reader)?);
        }
        while !reader.is_at_end() && head.trees.len() < TREES {
            head.trees.push((reader.array()? != [0], reader.counted()?));
        }
        reader.is_at_end().then_some(head)
    }

    /// Returns its bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(64 + self.trees.iter().map(|(_, root)| root.len()).sum::<usize>());
        out.push(LAYOUT);
        varint::put(&mut out, self.alarm_ms);
        let used = self.numbers.iter().rposition(|number| *number != 0).map_or(0, |last| last + 1);
        varint::put(&mut out, used as u64);
        self.numbers[..used].iter().for_each(|number| varint::put(&mut out, *number));
        out.push(self.paging.is_some().into());
        if let Some(Paging { id, next, ceiling, free }) = &self.paging {
            out.extend_from_slice(&id.to_be_bytes());
            let ranges = free.iter().flat_map(|range| [range.start, range.end - range.start]);
            let numbers = [*next, *ceiling, free.len() as u64].into_iter().chain(ranges);
            numbers.for_each(|number| varint::put(&mut out, number));
        }
        for (is_hashed, root) in &self.trees {
            out.push((*is_hashed).into());
            varint::put(&mut out, root.len() as u64);
            out.extend_from_slice(root);
        }
        out.into()
    }

    /// Returns the pointers of all roots; `None` if one is no node.
    pub fn pointers(&self) -> Option<Vec<super::Pointer>> {
        let of_trees = self.trees.iter().map(|(_, root)| super::Pointer::all_in(root));
        of_trees.collect::<Option<Vec<_>>>().map(|pointers| pointers.concat())
    }
}

/// The record that leads from pages to their key. Pages whose owner has another tree id, or none, are
/// garbage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// All pages have lower numbers.
    pub ceiling: u64,
    /// The stored key of the collection.
    pub owner: Bytes,
}

impl Anchor {
    /// Reads an anchor, also that of a stage; `None` if the bytes are none, or are of a later layout.
    pub fn decode(value: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(value);
        match reader.array()? {
            [LAYOUT] => Self::read(reader),
            _ => Stage::decode(value).map(|stage| stage.anchor),
        }
    }

    fn read(mut reader: Reader<'_>) -> Option<Self> {
        let ceiling = reader.number().filter(|ceiling| *ceiling <= NUMBER_MAX)?;
        Some(Self { ceiling, owner: reader.rest() })
    }

    /// Returns its bytes.
    pub fn encode(&self) -> Bytes {
        self.after(vec![LAYOUT])
    }

    fn after(&self, mut out: Vec<u8>) -> Bytes {
        varint::put(&mut out, self.ceiling);
        out.extend_from_slice(&self.owner);
        out.into()
    }
}

/// The anchor of pages that their owner does not have yet. The sweeper spares them until the stage ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    /// The future owner, and the ceiling.
    pub anchor: Anchor,
    /// Cluster time at which it ends unless it is renewed, in milliseconds since 1970.
    pub until_ms: u64,
    /// Number of its pages.
    pub pages: u64,
    /// Whether it takes no further page.
    pub is_sealed: bool,
}

impl Stage {
    /// Reads a stage; `None` if the bytes are none, for instance those of another anchor.
    pub fn decode(value: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(value);
        let [STAGE_LAYOUT] = reader.array()? else { return None };
        let (until_ms, pages, is_sealed) = (reader.number()?, reader.number()?, reader.array()? != [0]);
        Some(Self { anchor: Anchor::read(reader)?, until_ms, pages, is_sealed })
    }

    /// Returns its bytes.
    pub fn encode(&self) -> Bytes {
        let mut out = vec![STAGE_LAYOUT];
        varint::put(&mut out, self.until_ms);
        varint::put(&mut out, self.pages);
        out.push(self.is_sealed.into());
        self.anchor.after(out)
    }
}
