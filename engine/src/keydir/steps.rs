//! Lists the entries of a partition in steps, because one partition may have all keys of a store.
//!
//! Invariant: a step holds the partition's lock for a bounded number of slots. A listing of several steps is
//! not a snapshot: it has each position once, as it was at its step.

use std::ops::Bound;

use parking_lot::MutexGuard;

use super::table::Entry;
use super::tables::{Listed, between, end_of_step};
use super::{Keydir, Slice, position_of};
use crate::data_file::FileSlot;
use crate::record::Version;
use crate::slots::Partition;

/// Upper bound of the slots of a table, or of the ordered keys, that one step examines.
pub(crate) const STEP_SLOTS_MAX: usize = 16 << 10;

impl Slice {
    /// Returns whether a listing takes several steps.
    pub(super) fn is_large(&self) -> bool {
        self.tables.slot_count() > STEP_SLOTS_MAX
    }
}

impl Keydir {
    /// Returns whether a listing of the partition takes several steps.
    pub(crate) fn is_large(&self, partition: Partition) -> bool {
        self.slice(partition).lock().is_large()
    }

    /// Calls `show` with the entries of one step from this position on, ascending, under the partition's
    /// lock: `show` must be short. Returns the position of the next step; `None` after the last one.
    pub(crate) fn step(&self, partition: Partition, from: u64, show: impl FnMut(&Entry)) -> Option<u64> {
        let slice = self.slice(partition).lock();
        let end = slice.tables.step(from, STEP_SLOTS_MAX, show);
        // Otherwise the next step would take the lock again before a waiting thread wakes.
        MutexGuard::unlock_fair(slice);
        end
    }

    /// Calls `show` with every entry, like [`Keydir::step`].
    pub(crate) fn visit(&self, partition: Partition, mut show: impl FnMut(&Entry)) {
        let mut next = Some(0);
        while let Some(from) = next {
            next = self.step(partition, from, &mut show);
        }
    }

    /// Returns all entries, ordered by position.
    pub(crate) fn entries(&self, partition: Partition) -> Vec<Entry> {
        let len = self.slice(partition).lock().tables.len();
        let mut entries = Vec::with_capacity(len);
        self.visit(partition, |entry| entries.push(*entry));
        entries
    }

    /// Returns live entries from this position on, and the position of the next page: a multiple of `step`.
    /// The page has all live entries below that position: at least `limit`, unless the partition ends or a
    /// step finds fewer.
    pub(crate) fn page(
        &self,
        partition: Partition,
        from: u64,
        limit: usize,
        step: u64,
        keys: Listed,
    ) -> (Vec<Entry>, Option<u64>) {
        let slice = self.slice(partition).lock();
        let tables = slice.tables.with(keys, &slice.stats);
        let bound = end_of_step(&tables, from, STEP_SLOTS_MAX.max(limit.saturating_mul(2)));
        let bound = bound.and_then(|bound| bound.checked_next_multiple_of(step));
        let is_wanted =
            |entry: &&Entry| !entry.is_tombstone() && (entry.expires() || keys != Listed::Expiring);
        let mut live = between(&tables, from, bound, is_wanted).peekable();
        let mut page: Vec<Entry> = live.by_ref().take(limit.max(1)).copied().collect();
        let last = page.last().map_or(from, |entry| entry.position);
        let end = (last / step + 1).checked_mul(step);
        while let Some(entry) = live.next_if(|entry| end.is_none_or(|end| entry.position < end)) {
            page.push(*entry);
        }
        let next = if live.peek().is_some() { end } else { bound };
        (page, next)
    }

    /// Returns the live key at this position, if the keys are kept in order. Looks at all keys.
    pub(crate) fn ordered_key_at(&self, partition: Partition, position: u64) -> Option<Vec<u8>> {
        let mut last: Option<Box<[u8]>> = None;
        loop {
            let start = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut run = self.keys_in(partition, start, Bound::Unbounded, STEP_SLOTS_MAX)?;
            let found = run.keys.iter().find(|key| position_of(key) == position);
            if found.is_some() || !run.more {
                return found.map(|key| key.to_vec());
            }
            last = run.keys.pop();
        }
    }

    /// Returns the tombstones whose records are in files for which `is_in` returns true.
    pub(crate) fn tombstones_in(&self, partition: Partition, is_in: impl Fn(FileSlot) -> bool) -> Vec<Entry> {
        let mut found = Vec::new();
        self.visit_tombstones(partition, |entry| {
            found.extend(is_in(entry.location().file).then_some(*entry))
        });
        found
    }

    /// Calls `report` with the file and the bytes of each tombstone up to this version, under the partition's
    /// lock: `report` must be short.
    pub(crate) fn collectable(
        &self,
        partition: Partition,
        up_to: Version,
        mut report: impl FnMut(FileSlot, u32),
    ) {
        self.visit_tombstones(partition, |entry| {
            if entry.version() <= up_to {
                report(entry.location().file, entry.location().len);
            }
        });
    }

    fn visit_tombstones(&self, partition: Partition, mut show: impl FnMut(&Entry)) {
        if self.stats(partition).tombstones == 0 {
            return;
        }
        self.visit(partition, |entry| {
            if entry.is_tombstone() {
                show(entry);
            }
        });
    }
}
