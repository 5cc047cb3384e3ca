//! The tables of one partition: one for each space that has entries.
//!
//! So a walk through a space meets no entry of another, although entries hold no keys. Invariants: a key's
//! entry is in the table of its space; every table except that of database 0 has entries, and figures that
//! match them. The figures of database 0 are those of the partition without the others, so that its writes
//! count only once.

use std::collections::BTreeMap;

use super::table::{Entry, SegmentedTable as Table};
use crate::spaces::Space;
use crate::stats::{PartitionStats, SpaceStats};

/// The space of the table that every partition has.
const FIRST: Space = Space::Keys(0);

/// The entries of one partition by space, each list sorted by position.
#[derive(Debug, Default)]
pub(crate) struct Sorted {
    first: Vec<Entry>,
    others: BTreeMap<Space, Vec<Entry>>,
    /// Position and expiry of the entries that have one.
    expiries: Vec<(u64, u64)>,
}

impl Sorted {
    /// Adds an entry whose position is not below any other of its space. `expiry_ms`: 0 if it is not known.
    pub(crate) fn push(&mut self, space: Space, entry: Entry, expiry_ms: u64) {
        self.expiries.extend(entry.expires().then_some((entry.position, expiry_ms)));
        match space {
            FIRST => self.first.push(entry),
            _ => self.others.entry(space).or_default().push(entry),
        }
    }

    pub(super) fn expiries(&self) -> &[(u64, u64)] {
        &self.expiries
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.first.iter().chain(self.others.values().flatten())
    }
}

/// Takes the entries, which have no expiry, for those of database 0.
impl From<Vec<Entry>> for Sorted {
    fn from(first: Vec<Entry>) -> Self {
        Self { first, ..Self::default() }
    }
}

/// The table of a space other than database 0.
#[derive(Debug)]
struct Other {
    space: Space,
    table: Table,
    stats: SpaceStats,
}

impl Other {
    /// Adds an entry to the figures, or with a `sign` of -1 subtracts it.
    fn count(&mut self, entry: &Entry, sign: i64) {
        if entry.is_tombstone() {
            return;
        }
        let stats = &mut self.stats;
        stats.live_keys = stats.live_keys.wrapping_add_signed(sign);
        stats.expiring_keys = stats.expiring_keys.wrapping_add_signed(sign * i64::from(entry.expires()));
        stats.live_bytes = stats.live_bytes.wrapping_add_signed(sign * i64::from(entry.location().len));
    }
}

/// The entries of one partition.
#[derive(Debug, Default)]
pub(super) struct Tables {
    first: Table,
    /// Sorted by space.
    others: Vec<Other>,
}

impl Tables {
    /// Adds entries whose positions begin with a higher byte than all present ones.
    pub(super) fn append_sorted(&mut self, sorted: &Sorted) {
        self.first.append_sorted(&sorted.first);
        for (space, entries) in &sorted.others {
            let other = self.other_mut(*space);
            other.table.append_sorted(entries);
            entries.iter().for_each(|entry| other.count(entry, 1));
        }
    }

    fn other_mut(&mut self, space: Space) -> &mut Other {
        let index = self.index_of(space).unwrap_or_else(|index| {
            self.others.insert(index, Other { space, table: Table::EMPTY, stats: SpaceStats::default() });
            index
        });
        &mut self.others[index]
    }

    fn index_of(&self, space: Space) -> Result<usize, usize> {
        self.others.binary_search_by_key(&space, |other| other.space)
    }

    /// Returns the table of a space.
    #[inline]
    pub(super) fn of(&self, space: Space) -> &Table {
        if space == FIRST { &self.first } else { self.of_other(space) }
    }

    fn of_other(&self, space: Space) -> &Table {
        static EMPTY: Table = Table::EMPTY;
        self.index_of(space).map_or(&EMPTY, |index| &self.others[index].table)
    }

    fn all(&self) -> impl Iterator<Item = &Table> + Clone {
        [&self.first].into_iter().chain(self.others.iter().map(|other| &other.table))
    }

    /// Returns the tables of these keys. `total`: the figures of the partition.
    pub(super) fn with(&self, keys: Listed, total: &PartitionStats) -> Vec<&Table> {
        match keys {
            Listed::All => self.all().collect(),
            Listed::Of(space) => vec![self.of(space)],
            Listed::Expiring => {
                let expiring = self.figures(total).filter(|(_, stats)| stats.expiring_keys > 0);
                expiring.map(|(space, _)| self.of(space)).collect()
            }
        }
    }

    /// Returns the figures of all spaces, ascending. `total`: those of the partition.
    pub(super) fn figures(&self, total: &PartitionStats) -> impl Iterator<Item = (Space, SpaceStats)> {
        let others = self.others.iter().fold(SpaceStats::default(), |sum, other| sum.plus(other.stats));
        let first = SpaceStats {
            live_keys: total.live_keys - others.live_keys,
            expiring_keys: total.expiring_keys - others.expiring_keys,
            live_bytes: total.live_bytes - others.live_bytes,
        };
        [(FIRST, first)].into_iter().chain(self.others.iter().map(|other| (other.space, other.stats)))
    }

    pub(super) fn len(&self) -> usize {
        self.all().map(Table::len).sum()
    }

    /// Returns the number of slots, empty ones included.
    pub(super) fn slot_count(&self) -> usize {
        self.all().map(Table::slot_count).sum()
    }

    /// Begins to load the slots of this position in database 0 into the processor's cache.
    pub(super) fn prefetch(&self, position: u64) {
        self.first.prefetch(position);
    }

    /// Returns the entries of this position in all spaces.
    pub(super) fn at(&self, position: u64) -> impl Iterator<Item = &Entry> {
        self.first.at(position).chain(self.others.iter().flat_map(move |other| other.table.at(position)))
    }

    /// Returns all entries, in no order.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.all().flat_map(Table::entries)
    }

    /// Calls `show` with the entries in about this many slots from a position on, ascending. Returns the
    /// position after them; `None`: all tables end before.
    pub(super) fn step(&self, from: u64, slots: usize, show: impl FnMut(&Entry)) -> Option<u64> {
        let tables: Vec<&Table> = self.all().collect();
        let end = end_of_step(&tables, from, slots);
        between(&tables, from, end, |_| true).for_each(show);
        end
    }

    #[inline]
    pub(super) fn insert(&mut self, space: Space, entry: Entry) {
        if space == FIRST {
            return self.first.insert(entry);
        }
        let other = self.other_mut(space);
        other.table.insert(entry);
        other.count(&entry, 1);
    }

    /// Replaces `old` by `new`, which has the same position; returns whether `old` was present.
    #[inline]
    pub(super) fn replace(&mut self, space: Space, old: &Entry, new: Entry) -> bool {
        if space == FIRST {
            return self.first.replace(old, new);
        }
        let Ok(index) = self.index_of(space) else { return false };
        let other = &mut self.others[index];
        let is_replaced = other.table.replace(old, new);
        if is_replaced {
            other.count(&new, 1);
            other.count(old, -1);
        }
        is_replaced
    }

    /// Removes this entry from whichever table has it; returns whether one had.
    pub(super) fn remove(&mut self, entry: &Entry) -> bool {
        if self.first.remove(entry) {
            return true;
        }
        let Some(index) = self.others.iter_mut().position(|other| other.table.remove(entry)) else {
            return false;
        };
        self.others[index].count(entry, -1);
        if self.others[index].table.len() == 0 {
            self.others.remove(index);
        }
        true
    }
}

/// The live keys that a page lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    All,
    /// Those with an expiry.
    Expiring,
    /// Those of one space.
    Of(Space),
}

/// Returns a position up to which these tables together have at most about this many slots after `from`;
/// `None`: they end before.
pub(super) fn end_of_step(tables: &[&Table], from: u64, slots: usize) -> Option<u64> {
    // Positions are spread evenly, so each table has its share of the step.
    let total: usize = tables.iter().map(|table| table.slot_count()).sum();
    let share = |table: &Table| (slots as u128 * table.slot_count() as u128 / total.max(1) as u128) as usize;
    tables.iter().filter_map(|table| table.end_of_step(from, share(table).max(1))).min()
}

/// Returns the wanted entries of these tables from a position on and below `end`, ascending.
pub(super) fn between<'a>(
    tables: &[&'a Table],
    from: u64,
    end: Option<u64>,
    is_wanted: impl Fn(&&Entry) -> bool + Copy,
) -> impl Iterator<Item = &'a Entry> {
    let mut runs: Vec<_> =
        tables.iter().map(|table| table.between(from, end).filter(is_wanted).peekable()).collect();
    std::iter::from_fn(move || {
        if let [alone] = &mut runs[..] {
            return alone.next();
        }
        let heads = runs.iter_mut().filter_map(|run| Some((run.peek()?.position, run)));
        heads.min_by_key(|(position, _)| *position)?.1.next()
    })
}
