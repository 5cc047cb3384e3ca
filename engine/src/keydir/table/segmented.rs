//! A table that splits into segments when it is large, because growing moves all entries under a lock.
//!
//! The highest bits of a position select its segment, so the segments together are sorted as one table is.
//! Each grows and shrinks by itself: no change moves more than about [`WHOLE_ENTRIES_MAX`] entries, until
//! every segment has as many.

use super::{Entry, Table};

/// Upper bound of the entries of a table that is not split. Moving them takes about a millisecond. A larger
/// table splits into segments.
const WHOLE_ENTRIES_MAX: usize = 128 << 10;
/// Bits of a position that select its segment.
const SEGMENT_BITS: u32 = 8;
const SEGMENTS: usize = 1 << SEGMENT_BITS;

/// The segments of a large table, with their sums.
#[derive(Debug)]
struct Segments {
    tables: [Table; SEGMENTS],
    len: usize,
    slot_count: usize,
}

impl Segments {
    fn from_sorted(mut entries: &[Entry]) -> Box<Self> {
        let len = entries.len();
        let tables: [Table; SEGMENTS] = std::array::from_fn(|segment| {
            let own;
            (own, entries) =
                entries.split_at(entries.partition_point(|at| segment_of(at.position) <= segment));
            Table::segment_from_sorted(own, SEGMENT_BITS)
        });
        let slot_count = tables.iter().map(Table::slot_count).sum();
        Box::new(Self { tables, len, slot_count })
    }

    /// Changes the segment of a position, and updates the sums.
    fn change<T>(&mut self, position: u64, change: impl FnOnce(&mut Table) -> T) -> T {
        let table = &mut self.tables[segment_of(position)];
        let (len, slot_count) = (self.len - table.len(), self.slot_count - table.slot_count());
        let result = change(table);
        (self.len, self.slot_count) = (len + table.len(), slot_count + table.slot_count());
        result
    }
}

fn segment_of(position: u64) -> usize {
    (position >> (u64::BITS - SEGMENT_BITS)) as usize
}

fn start_of(segment: usize) -> u64 {
    (segment as u64) << (u64::BITS - SEGMENT_BITS)
}

/// Entries sorted by position. The functions are those of [`Table`].
#[derive(Debug, Default)]
pub(crate) struct SegmentedTable {
    /// The entries, unless there are segments.
    whole: Table,
    segments: Option<Box<Segments>>,
}

impl SegmentedTable {
    pub(crate) const EMPTY: Self = Self { whole: Table::EMPTY, segments: None };

    pub(crate) fn from_sorted(entries: &[Entry]) -> Self {
        if entries.len() <= WHOLE_ENTRIES_MAX {
            Self { whole: Table::from_sorted(entries), segments: None }
        } else {
            Self { whole: Table::EMPTY, segments: Some(Segments::from_sorted(entries)) }
        }
    }

    /// Adds sorted entries whose segments follow those of all present ones.
    pub(crate) fn append_sorted(&mut self, entries: &[Entry]) {
        let Some(segments) = &mut self.segments else {
            let all = Vec::from_iter(self.entries().chain(entries).copied());
            *self = Self::from_sorted(&all);
            return;
        };
        for own in entries.chunk_by(|a, b| segment_of(a.position) == segment_of(b.position)) {
            segments.change(own[0].position, |table| *table = Table::segment_from_sorted(own, SEGMENT_BITS));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.segments.as_ref().map_or(self.whole.len(), |segments| segments.len)
    }

    pub(crate) fn slot_count(&self) -> usize {
        self.segments.as_ref().map_or(self.whole.slot_count(), |segments| segments.slot_count)
    }

    #[inline]
    fn table_of(&self, position: u64) -> &Table {
        self.segments.as_ref().map_or(&self.whole, |segments| &segments.tables[segment_of(position)])
    }

    /// Returns the tables from that of a position on, each with its first position that is not below it.
    fn tables_from(&self, from: u64) -> impl Iterator<Item = (&Table, u64)> {
        let (tables, first) = match &self.segments {
            Some(segments) => (&segments.tables[..], segment_of(from)),
            None => (std::slice::from_ref(&self.whole), 0),
        };
        tables
            .iter()
            .enumerate()
            .skip(first)
            .map(move |(segment, table)| (table, start_of(segment).max(from)))
    }

    pub(crate) fn prefetch(&self, position: u64) {
        self.table_of(position).prefetch(position);
    }

    #[inline]
    pub(crate) fn at(&self, position: u64) -> impl Iterator<Item = &Entry> {
        self.table_of(position).at(position)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.tables_from(0).flat_map(|(table, from)| table.from(from))
    }

    pub(crate) fn between(&self, from: u64, end: Option<u64>) -> impl Iterator<Item = &Entry> {
        let tables = self.tables_from(from).take_while(move |(_, from)| end.is_none_or(|end| *from < end));
        tables.flat_map(move |(table, from)| {
            table.between(from, end.filter(|end| std::ptr::eq(self.table_of(*end), table)))
        })
    }

    pub(crate) fn end_of_step(&self, from: u64, mut slots: usize) -> Option<u64> {
        for (table, start) in self.tables_from(from) {
            if slots == 0 && start > from {
                return Some(start);
            }
            if let Some(end) = table.end_of_step(start, slots) {
                return Some(end);
            }
            slots = slots.saturating_sub(table.slot_count().saturating_sub(table.first(start)));
        }
        None
    }

    #[inline]
    pub(crate) fn insert(&mut self, entry: Entry) {
        if self.whole.len() >= WHOLE_ENTRIES_MAX {
            self.split();
        }
        match &mut self.segments {
            None => self.whole.insert(entry),
            Some(segments) => segments.change(entry.position, |table| table.insert(entry)),
        }
    }

    #[cold]
    fn split(&mut self) {
        let entries: Vec<Entry> = std::mem::take(&mut self.whole).from(0).copied().collect();
        self.segments = Some(Segments::from_sorted(&entries));
    }

    #[inline]
    pub(crate) fn replace(&mut self, old: &Entry, new: Entry) -> bool {
        match &mut self.segments {
            None => self.whole.replace(old, new),
            Some(segments) => segments.tables[segment_of(new.position)].replace(old, new),
        }
    }

    pub(crate) fn remove(&mut self, entry: &Entry) -> bool {
        let Some(segments) = &mut self.segments else { return self.whole.remove(entry) };
        let is_removed = segments.change(entry.position, |table| table.remove(entry));
        if segments.len == 0 {
            self.segments = None;
        }
        is_removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_file::Location;

    const STEP_SLOTS: usize = 1000;

    fn entry(position: u64, version: u64) -> Entry {
        Entry::new(position, version, Location { file: 1, offset: 0, len: 40 }, false)
    }

    /// Checks lookups, sums and steps against the entries.
    fn check(table: &SegmentedTable, mut model: Vec<Entry>) {
        model.sort_by_key(|entry| entry.position);
        assert!(table.len() == model.len() && table.entries().eq(&model));
        assert_eq!(table.slot_count(), table.tables_from(0).map(|(table, _)| table.slot_count()).sum());
        assert!(model.iter().all(|entry| table.at(entry.position).eq([entry])));
        let (mut listed, mut steps, mut next) = (Vec::<Entry>::new(), 0, Some(0));
        while let Some(from) = next {
            next = table.end_of_step(from, STEP_SLOTS);
            let before = listed.len();
            listed.extend(table.between(from, next));
            assert!(listed.len() - before <= STEP_SLOTS && next.is_none_or(|next| next > from));
            steps += 1;
        }
        assert!(listed == model && steps <= 2 * table.slot_count() / STEP_SLOTS + 1, "{steps} steps");
    }

    #[test]
    fn large_table_grows_in_segments_and_is_listed_as_one() {
        let spread = |number: u64| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
        let edges = [0, start_of(1) - 1, start_of(1), start_of(SEGMENTS - 1), u64::MAX];
        let positions = edges.into_iter().chain((0..WHOLE_ENTRIES_MAX as u64 * 3 / 2).map(spread));
        let mut model: Vec<Entry> = positions.map(|position| entry(position, 1)).collect();
        let mut table = SegmentedTable::default();
        model.iter().for_each(|entry| table.insert(*entry));
        let largest = table.tables_from(0).map(|(table, _)| table.len()).max().unwrap();
        assert!(largest < 2 * model.len() / SEGMENTS, "one growth moves {largest} entries");
        assert!(table.slot_count() * size_of::<Entry>() < 36 * model.len());
        for old in model.iter_mut().step_by(3) {
            let new = entry(old.position, 2);
            assert!(table.replace(&std::mem::replace(old, new), new));
        }
        check(&table, model.clone());
        model.sort_by_key(|entry| entry.position);
        check(&SegmentedTable::from_sorted(&model), model.clone());
        let mut loaded = SegmentedTable::default();
        model
            .chunk_by(|a, b| a.position >> 60 == b.position >> 60)
            .for_each(|pass| loaded.append_sorted(pass));
        check(&loaded, model.clone());

        let middle: Vec<Entry> = model.drain(1000..model.len() - 1000).collect();
        assert!(middle.iter().all(|entry| table.remove(entry) && !table.remove(entry)));
        check(&table, model.clone());
        assert!(model.iter().all(|entry| table.remove(entry)));
        assert!(table.segments.is_none() && table.slot_count() == 0);
    }
}
