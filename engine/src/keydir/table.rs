//! The hash table of one partition: linear probing in the order of positions.
//!
//! A position's home slot is `position * homes / 2^64`, which grows with the position. Within a run of
//! occupied slots entries are sorted ("ordered hash tables", Amble and Knuth 1974). So the whole table is
//! sorted by position: pages and inventories need no sorting, a miss ends at the first greater position, and
//! the table may grow by any factor. It grows by an eighth when it is nine tenths full: 24 bytes an entry
//! become 27 to 31.
//!
//! Slots are allocated in blocks of one size, and the table grows in place. So growth needs no second copy,
//! and a freed block fits the next allocation: a thousand tables that grow alike do not fragment memory.

mod segmented;
mod stamp;

pub(crate) use self::segmented::SegmentedTable;
pub(crate) use self::stamp::Fingerprint;
use super::length;
use crate::data_file::{FileSlot, Location};
use crate::file_system::prefetch;
use crate::format::{RECORD_HEADER_LEN, TOMBSTONE_VALUE_LEN};
use crate::record::InventoryEntry;

/// The index entry of one key: 24 bytes.
#[derive(Clone, Copy, Debug, Eq)]
#[repr(C)]
pub(crate) struct Entry {
    pub(crate) position: u64,
    /// The version, or a [stamp] that contains it.
    stamp: u64,
    /// Offset of the record, plus [`STAMPED`] if the entry has a stamp.
    offset: u32,
    /// Slot of the file; 0: this table slot is empty.
    file: FileSlot,
    /// Code of the record's length, plus [`EXPIRING`] for a value that expires, or plus [`TOMBSTONE`] for a
    /// tombstone.
    len_and_kind: u16,
}

const _: () = assert!(size_of::<Entry>() == 24);

/// Entries of one record are equal, with a fingerprint or without.
impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        let record = |entry: &Self| (entry.position, entry.offset & !STAMPED, entry.file, entry.len_and_kind);
        record(self) == record(other) && self.version() == other.version()
    }
}

/// A bit that no offset has: every record begins in the first 2 GiB of its file.
const STAMPED: u32 = 1 << 31;
/// Number of length codes.
const CODES: u16 = length::code_of(length::LEN_MAX) + 1;
/// First code of values that expire.
const EXPIRING: u16 = CODES;
/// First code of tombstones. They have fewer codes, since tombstones are short.
const TOMBSTONE: u16 = 2 * CODES;
/// Highest code of a tombstone, counted from the first one.
const TOMBSTONE_CODE_MAX: u16 = u16::MAX - TOMBSTONE;
/// Length of the tombstone of the longest key, in bytes.
const TOMBSTONE_LEN_MAX: u32 = (RECORD_HEADER_LEN + u16::MAX as usize + TOMBSTONE_VALUE_LEN) as u32;
const _: () = assert!(length::code_of(TOMBSTONE_LEN_MAX) <= TOMBSTONE_CODE_MAX);
const EMPTY: Entry = Entry { position: 0, stamp: 0, offset: 0, file: 0, len_and_kind: 0 };

/// Slots in a block: 3 KiB.
const BLOCK_SLOTS: usize = 128;
/// Slots after the last home, for the run that extends beyond it. A longer run, which is rare, adds a block.
const SLOTS_BEYOND: usize = 32;
/// Upper bound of the distance of an entry from its home in a table that has shrunk. Positions that are
/// spread evenly stay far below it. Beyond it, the table keeps its size until half of its entries are gone.
const DISPLACEMENT_MAX: usize = 1024;

impl Entry {
    /// Creates an entry. `at.len` must be at most 2^31, and `at.file` must not be 0.
    pub(crate) fn new(position: u64, version: u64, at: Location, tombstone: bool) -> Self {
        debug_assert!(at.file != 0);
        let code = length::code_of(at.len);
        debug_assert!(!tombstone || code <= TOMBSTONE_CODE_MAX);
        let len_and_kind = if tombstone { TOMBSTONE + code.min(TOMBSTONE_CODE_MAX) } else { code };
        // Only a forged file has such an offset, and a read then finds no matching record.
        let offset = at.offset & !STAMPED;
        Self { position, stamp: version, offset, file: at.file, len_and_kind }
    }

    /// Returns the entry with the fingerprint of its key, if its version leaves room for that.
    pub(crate) fn with_fingerprint(self, fingerprint: Fingerprint) -> Self {
        let stamped = |stamp| Self { stamp, offset: self.offset | STAMPED, ..self };
        stamp::stamp_of(self.version(), fingerprint).map_or(self, stamped)
    }

    pub(crate) fn fingerprint(&self) -> Option<Fingerprint> {
        (self.offset & STAMPED != 0).then(|| Fingerprint::within(self.stamp))
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        if self.offset & STAMPED == 0 { self.stamp } else { stamp::version_in(self.stamp) }
    }

    /// Returns the entry with the given expiry bit; a tombstone stays unchanged.
    pub(crate) fn with_expiry(mut self, expires: bool) -> Self {
        if expires && self.len_and_kind < EXPIRING {
            self.len_and_kind += EXPIRING;
        }
        self
    }

    /// Returns whether the entry is of a value with an expiry, past or not.
    pub(crate) fn expires(&self) -> bool {
        (EXPIRING..TOMBSTONE).contains(&self.len_and_kind)
    }

    fn code(&self) -> u16 {
        match self.len_and_kind {
            tombstone @ TOMBSTONE.. => tombstone - TOMBSTONE,
            expiring @ EXPIRING.. => expiring - EXPIRING,
            code => code,
        }
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.len_and_kind >= TOMBSTONE
    }

    /// Returns the place of the record, with the length to read.
    pub(crate) fn location(&self) -> Location {
        Location { file: self.file, offset: self.offset & !STAMPED, len: length::at_most(self.code()) }
    }

    /// Returns whether the other entry is of a copy of the same record, as far as entries show.
    pub(crate) fn is_copy_of(&self, other: &Self) -> bool {
        // Ignores the expiry bit: only statistics depend on it, and a merge must find the record it copied.
        let record = |entry: &Self| (entry.position, entry.version(), entry.is_tombstone(), entry.code());
        record(self) == record(other)
    }

    fn is_empty(&self) -> bool {
        self.file == 0
    }
}

type Block = [Entry; BLOCK_SLOTS];

/// The entries of one partition, sorted by position.
#[derive(Debug, Default)]
#[expect(clippy::vec_box, reason = "blocks stay where they are when there are more of them")]
pub(crate) struct Table {
    /// `homes` home slots, and more for runs that extend beyond the last one.
    blocks: Vec<Box<Block>>,
    homes: usize,
    len: usize,
    /// Number of entries at which a smaller table was last found crowded; 0: never since it grew.
    crowded_len: usize,
    /// Number of the highest bits that all positions share, because the table is a segment.
    shared_bits: u32,
}

impl Table {
    pub(crate) const EMPTY: Self =
        Self { blocks: Vec::new(), homes: 0, len: 0, crowded_len: 0, shared_bits: 0 };

    /// Creates a table of these entries, which are sorted by position, with some room to grow.
    pub(crate) fn from_sorted(entries: &[Entry]) -> Self {
        Self::segment_from_sorted(entries, 0)
    }

    /// Creates a table for positions that share this many high bits. Its functions take no others.
    fn segment_from_sorted(entries: &[Entry], shared_bits: u32) -> Self {
        debug_assert!(entries.is_sorted_by_key(|entry| entry.position));
        let mut table = Self { shared_bits, ..Self::EMPTY };
        table.set_homes(blocks_for(entries.len()));
        let mut next = 0;
        for entry in entries {
            let at = table.home(entry.position).max(next);
            table.make_slots(at + 1);
            *table.slot_mut(at) = *entry;
            next = at + 1;
        }
        table.len = entries.len();
        table
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the number of slots, empty ones included.
    pub(crate) fn slot_count(&self) -> usize {
        self.blocks.len() * BLOCK_SLOTS
    }

    /// Begins to load the slots of this position into the processor's cache.
    pub(crate) fn prefetch(&self, position: u64) {
        let home = self.home(position);
        if let Some(block) = self.blocks.get(home / BLOCK_SLOTS) {
            prefetch(&raw const block[home % BLOCK_SLOTS]);
        }
    }

    /// Returns the entries of this position.
    pub(crate) fn at(&self, position: u64) -> impl Iterator<Item = &Entry> {
        let first = self.first(position);
        Run { blocks: &self.blocks, block: first / BLOCK_SLOTS, slot: first % BLOCK_SLOTS, position }
    }

    /// Returns the entries from this position on, ascending. Skips empty slots, of which there are few: a
    /// table is 80 % to 90 % full.
    pub(crate) fn from(&self, position: u64) -> impl Iterator<Item = &Entry> {
        self.slots(self.first(position)).filter(|slot| !slot.is_empty())
    }

    /// Returns the entries from a position on and below `end`, ascending. Examines no slot beyond them.
    pub(crate) fn between(&self, position: u64, end: Option<u64>) -> impl Iterator<Item = &Entry> {
        let (first, stop) = (self.first(position), end.map_or(usize::MAX, |end| self.first(end)));
        self.slots(first).take(stop.saturating_sub(first)).filter(|slot| !slot.is_empty())
    }

    /// Returns the position that is about this many slots after `from`; `None`: the table ends before.
    pub(crate) fn end_of_step(&self, from: u64, slots: usize) -> Option<u64> {
        let stop = self.first(from).saturating_add(slots);
        let slot = self.slot(stop)?;
        let end = match slot.is_empty() {
            // The lowest position whose home is this slot.
            true => {
                let own = u64::MAX >> self.shared_bits;
                let low = (stop as u128 * (u128::from(own) + 1)).div_ceil(self.homes as u128);
                from & !own | u64::try_from(low).ok().filter(|low| *low <= own)?
            }
            false => slot.position,
        };
        Some(end.max(from.checked_add(1)?))
    }

    pub(crate) fn insert(&mut self, entry: Entry) {
        if (self.len + 1) * 10 > self.homes * 9 {
            self.grow();
        }
        let goes_before = |slot: &Entry| slot.is_empty() || slot.position > entry.position;
        let at = self.find(self.first(entry.position), goes_before);
        let free = self.find(at, Entry::is_empty);
        self.shift_in(at, free, entry);
        self.len += 1;
    }

    /// Replaces `old` by `new`, which has the same position; returns whether `old` was present.
    pub(crate) fn replace(&mut self, old: &Entry, new: Entry) -> bool {
        debug_assert_eq!(old.position, new.position);
        let Some(at) = self.index_of(old) else { return false };
        *self.slot_mut(at) = new;
        true
    }

    /// Removes this entry; returns whether it was present.
    pub(crate) fn remove(&mut self, entry: &Entry) -> bool {
        let Some(mut at) = self.index_of(entry) else { return false };
        // The entries after it in the run move up, until one is at its home.
        while let Some(follower) = self.slot(at + 1).filter(|slot| !slot.is_empty()) {
            if self.home(follower.position) > at {
                break;
            }
            *self.slot_mut(at) = follower;
            at += 1;
        }
        *self.slot_mut(at) = EMPTY;
        self.len -= 1;
        self.shrink();
        true
    }

    fn home(&self, position: u64) -> usize {
        ((u128::from(position << self.shared_bits) * self.homes as u128) >> 64) as usize
    }

    /// Returns the first slot from the home of a position on that is empty, or has no lower position.
    fn first(&self, position: u64) -> usize {
        let is_before = |slot: &Entry| !slot.is_empty() && slot.position < position;
        let home = self.home(position);
        let Some([slots, rest @ ..]) = self.blocks.get(home / BLOCK_SLOTS..) else { return home };
        if let Some(beyond) = slots[home % BLOCK_SLOTS..].iter().position(|slot| !is_before(slot)) {
            return home + beyond;
        }
        // Keys that arrive in the order of their positions, from a scan for instance, form one long run.
        let skipped = match rest.first() {
            Some(next) if is_before(&next[BLOCK_SLOTS - 1]) => {
                rest.partition_point(|slots| is_before(&slots[BLOCK_SLOTS - 1]))
            }
            _ => 0,
        };
        let start = (home / BLOCK_SLOTS + 1 + skipped) * BLOCK_SLOTS;
        start + self.slots(start).take_while(|slot| is_before(slot)).count()
    }

    fn slots(&self, start: usize) -> impl Iterator<Item = &Entry> {
        let block = start / BLOCK_SLOTS;
        let first = self.blocks.get(block).map_or(&[][..], |slots| &slots[start % BLOCK_SLOTS..]);
        let rest = self.blocks.get(block + 1..).unwrap_or_default();
        first.iter().chain(rest.iter().flat_map(|slots| slots.iter()))
    }

    fn slot(&self, at: usize) -> Option<Entry> {
        self.blocks.get(at / BLOCK_SLOTS).map(|block| block[at % BLOCK_SLOTS])
    }

    /// Returns the slot of this number, which must exist.
    fn slot_mut(&mut self, at: usize) -> &mut Entry {
        &mut self.blocks[at / BLOCK_SLOTS][at % BLOCK_SLOTS]
    }

    fn index_of(&self, entry: &Entry) -> Option<usize> {
        let first = self.first(entry.position);
        let run = self.slots(first).take_while(|slot| !slot.is_empty() && slot.position <= entry.position);
        run.zip(first..).find_map(|(slot, at)| (slot == entry).then_some(at))
    }

    /// Returns the first slot from `start` on for which `holds` returns true; adds an empty one at the end if
    /// there is none.
    fn find(&mut self, start: usize, holds: impl Fn(&Entry) -> bool) -> usize {
        if let Some(beyond) = self.slots(start).position(holds) {
            return start + beyond;
        }
        let end = self.blocks.len() * BLOCK_SLOTS;
        self.make_slots(end + 1);
        end
    }

    /// Moves the slots from `at` up to the empty slot `free` by one, and puts the entry at `at`.
    fn shift_in(&mut self, at: usize, free: usize, entry: Entry) {
        let mut carried = entry;
        let mut from = at % BLOCK_SLOTS;
        for slots in &mut self.blocks[at / BLOCK_SLOTS..free / BLOCK_SLOTS] {
            let last = slots[BLOCK_SLOTS - 1];
            slots.copy_within(from..BLOCK_SLOTS - 1, from + 1);
            slots[from] = carried;
            (carried, from) = (last, 0);
        }
        let slots = &mut self.blocks[free / BLOCK_SLOTS];
        slots.copy_within(from..free % BLOCK_SLOTS, from + 1);
        slots[from] = carried;
    }

    /// Adds blocks until there are at least this many slots.
    fn make_slots(&mut self, slots: usize) {
        let missing = slots.div_ceil(BLOCK_SLOTS).saturating_sub(self.blocks.len());
        self.blocks.reserve_exact(missing);
        self.blocks.extend((0..missing).map(|_| Box::new([EMPTY; BLOCK_SLOTS])));
    }

    fn set_homes(&mut self, blocks: usize) {
        self.make_slots(blocks * BLOCK_SLOTS);
        self.homes = homes_of(blocks);
    }

    /// Adds slots and moves all entries to their new places.
    fn grow(&mut self) {
        let used = self.blocks.len();
        self.crowded_len = 0;
        self.set_homes(used + (used / 8).max(1));
        let place = |next: usize, slot: &Entry| self.home(slot.position).max(next) + 1;
        let end = self.slots(0).filter(|slot| !slot.is_empty()).fold(0, place);
        self.make_slots(end);
        // First all entries move to the end. Then each moves down or stays, and meets only slots that are
        // free already.
        let slots = self.blocks.len() * BLOCK_SLOTS;
        let mut first = slots;
        for from in (0..used * BLOCK_SLOTS).rev() {
            let entry = std::mem::replace(self.slot_mut(from), EMPTY);
            if !entry.is_empty() {
                first -= 1;
                *self.slot_mut(first) = entry;
            }
        }
        let mut next = 0;
        for from in first..slots {
            let entry = std::mem::replace(self.slot_mut(from), EMPTY);
            let at = self.home(entry.position).max(next);
            *self.slot_mut(at) = entry;
            next = at + 1;
        }
    }

    /// Rebuilds the table if it is less than 40 % full, unless its entries would crowd a part of the smaller
    /// one. That is so while a merge removes tombstones in the order of their positions, and each further
    /// removal would move all of them. The next attempt then waits until half of the entries are gone.
    fn shrink(&mut self) {
        let is_sparse = self.len * 10 < self.homes * 4 && homes_of(blocks_for(self.len)) < self.homes;
        if !is_sparse || self.crowded_len > 0 && self.len > self.crowded_len / 2 {
            return;
        }
        let entries: Vec<Entry> = self.from(0).copied().collect();
        let smaller = Self::segment_from_sorted(&entries, self.shared_bits);
        if smaller.displacement() > DISPLACEMENT_MAX {
            self.crowded_len = self.len;
        } else {
            *self = smaller;
        }
    }

    /// Returns the longest distance of an entry from its home, in slots.
    fn displacement(&self) -> usize {
        let used = self.slots(0).enumerate().filter(|(_, slot)| !slot.is_empty());
        used.map(|(at, slot)| at - self.home(slot.position)).max().unwrap_or(0)
    }

    /// Returns the bytes allocated for the table.
    #[cfg(test)]
    fn allocated_bytes(&self) -> usize {
        self.blocks.len() * size_of::<Block>() + self.blocks.capacity() * size_of::<Box<Block>>()
    }
}

/// Iterator over the entries of one position, from its first slot on. Every read uses it, hence no chain of
/// adapters.
struct Run<'a> {
    blocks: &'a [Box<Block>],
    block: usize,
    slot: usize,
    position: u64,
}

impl<'a> Iterator for Run<'a> {
    type Item = &'a Entry;

    fn next(&mut self) -> Option<&'a Entry> {
        loop {
            let Some(entry) = self.blocks.get(self.block)?.get(self.slot) else {
                (self.block, self.slot) = (self.block + 1, 0);
                continue;
            };
            if entry.is_empty() || entry.position > self.position {
                return None;
            }
            self.slot += 1;
            if entry.position == self.position {
                return Some(entry);
            }
        }
    }
}

/// Returns the number of home slots in a table of this many blocks.
fn homes_of(blocks: usize) -> usize {
    (blocks * BLOCK_SLOTS).saturating_sub(SLOTS_BEYOND)
}

/// Returns the number of blocks of a new table: it is at most 85 % full.
fn blocks_for(entries: usize) -> usize {
    if entries == 0 { 0 } else { ((entries * 20).div_ceil(17) + SLOTS_BEYOND).div_ceil(BLOCK_SLOTS) }
}

impl From<&Entry> for InventoryEntry {
    fn from(entry: &Entry) -> Self {
        Self { position: entry.position, version: entry.version(), tombstone: entry.is_tombstone() }
    }
}

#[cfg(test)]
mod crowded_tests;
#[cfg(test)]
mod tests;
