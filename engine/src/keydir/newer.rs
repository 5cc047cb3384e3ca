//! Lists the entries of a partition that are newer than a version, in the order of their versions.
//!
//! The table has the order of positions, so each page of changes would cost a walk over all of it. For a
//! large partition one walk, a *search*, therefore finds the next sixteenth of the entries: a *run*, which
//! serves many pages. From the first search on, the partition also notes its newest publications, so that a
//! reader who keeps up needs no search. A run, and the notes, take about one byte for each key.
//!
//! Invariant: runs and notes have every entry of their versions, and perhaps entries that were replaced
//! since. A publication out of the order of versions drops them all.

use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use super::steps::STEP_SLOTS_MAX;
use super::table::Entry;
use super::{Keydir, Slice};
use crate::record::Version;
use crate::slots::Partition;

/// Entries of a partition for each entry of a run, and for each note.
const ENTRIES_PER_LISTED: usize = 16;
/// Upper bound of the runs of one partition: one for each reader that is far behind. The oldest is dropped.
const RUNS_MAX: usize = 8;

/// Version and position of an entry.
type Listed = (Version, u64);

/// The next entries after a version.
#[derive(Debug, Default)]
pub(crate) struct Following {
    /// The entries, ascending.
    pub(crate) entries: Vec<Listed>,
    /// Version after which further entries follow; `None`: these are all.
    pub(crate) continues_after: Option<Version>,
}

/// The entries with a version above `after` and up to `up_to`, ascending.
#[derive(Debug, Default)]
struct Run {
    after: Version,
    up_to: Version,
    entries: VecDeque<Listed>,
}

impl Run {
    fn has_next(&self, after: Version) -> bool {
        (self.after..self.up_to).contains(&after)
    }

    /// Returns the entries of one step after a version. `highest` is the partition's highest version.
    fn following(&self, after: Version, highest: Version) -> Following {
        let first = self.entries.partition_point(|(version, _)| *version <= after);
        let last_of_step = self.entries.get(first + STEP_SLOTS_MAX - 1);
        let up_to = last_of_step.map_or(self.up_to, |(version, _)| self.up_to.min(*version));
        // Entries of one version stay together.
        let listed = self.entries.range(first..).take_while(|(version, _)| *version <= up_to);
        let entries: Vec<Listed> = listed.copied().collect();
        Following { entries, continues_after: (up_to < highest).then_some(up_to) }
    }
}

/// The runs and notes of a large partition whose changes were read.
#[derive(Debug, Default)]
pub(super) struct Newer {
    /// Identity of these lists: a search that began before they were created may lack an entry.
    stamp: Arc<()>,
    /// The newest publications.
    notes: Run,
    runs: VecDeque<Run>,
}

impl Slice {
    /// Notes an entry that is being published. `is_late`: the partition had a higher version before.
    pub(super) fn note_version(&mut self, entry: &Entry, is_late: bool) {
        let Some(newer) = &mut self.newer else { return };
        if is_late {
            self.newer = None;
            return;
        }
        let notes = &mut newer.notes;
        if notes.entries.len() > self.tables.len() / ENTRIES_PER_LISTED
            && let Some((oldest, _)) = notes.entries.pop_front()
        {
            notes.after = oldest;
        }
        notes.entries.push_back((entry.version(), entry.position));
        notes.up_to = entry.version();
    }
}

/// A search for the next changes of a large partition:
/// [`Store::begin_search`](crate::replicated::Store::begin_search).
#[derive(Debug)]
pub struct ChangesSearch {
    partition: Partition,
    stamp: Arc<()>,
    /// Position of the next step; `None`: the walk has ended.
    from: Option<u64>,
    /// The lowest entries found, at most `wanted`.
    lowest: BinaryHeap<Listed>,
    wanted: usize,
    /// The result; it receives the entries of `lowest` after the walk.
    run: Run,
}

impl ChangesSearch {
    /// Keeps those of these entries that are among the lowest.
    fn keep(&mut self, found: Vec<Listed>) {
        for listed in found {
            if self.lowest.len() < self.wanted {
                self.lowest.push(listed);
                continue;
            }
            let left_out = match self.lowest.peek_mut() {
                Some(mut highest) if listed < *highest => std::mem::replace(&mut *highest, listed),
                _ => listed,
            };
            self.run.up_to = self.run.up_to.min(left_out.0 - 1);
        }
    }
}

impl Keydir {
    /// Returns the next entries after a version, in bounded time; `None`: a search must find them first.
    /// `wanted`: the caller needs only so many.
    pub(crate) fn following(&self, partition: Partition, after: Version, wanted: usize) -> Option<Following> {
        let slice = self.slice(partition).lock();
        let highest = slice.stats.highest_version;
        if highest <= after {
            return Some(Following::default());
        }
        if slice.is_large() {
            let newer = slice.newer.as_ref()?;
            let mut runs = [&newer.notes].into_iter().chain(&newer.runs);
            return runs.find(|run| run.has_next(after)).map(|run| run.following(after, highest));
        }
        let newer = slice.tables.entries().filter(|entry| entry.version() > after);
        let mut entries: Vec<Listed> = newer.map(|entry| (entry.version(), entry.position)).collect();
        drop(slice);
        let mut continues_after = None;
        if (1..entries.len()).contains(&wanted) {
            let all = entries.len();
            let last = entries.select_nth_unstable(wanted - 1).1.0;
            entries.retain(|(version, _)| *version <= last);
            continues_after = (entries.len() < all).then_some(last);
        }
        entries.sort_unstable();
        Some(Following { entries, continues_after })
    }

    /// Returns the next entries after a version; searches for them if necessary.
    pub(crate) fn search_following(&self, partition: Partition, after: Version, wanted: usize) -> Following {
        self.following(partition, after, wanted).unwrap_or_else(|| {
            let mut search = self.begin_search(partition, after);
            while !self.search_step(&mut search) {}
            // From the search itself: a publication out of order may drop the run at any time.
            let following = search.run.following(after, self.stats(partition).highest_version);
            self.end_search(search);
            following
        })
    }

    /// Drops the runs that a reader has read to their end, by its page from `after` up to `up_to`.
    pub(crate) fn drop_read_runs(&self, partition: Partition, after: Version, up_to: Version) {
        if let Some(newer) = &mut self.slice(partition).lock().newer {
            newer.runs.retain(|run| !run.has_next(after) || up_to < run.up_to);
        }
    }

    /// Begins a search for the entries after a version.
    pub(crate) fn begin_search(&self, partition: Partition, after: Version) -> ChangesSearch {
        let mut slice = self.slice(partition).lock();
        let (highest, wanted) = (slice.stats.highest_version, slice.tables.len() / ENTRIES_PER_LISTED);
        let notes = Run { after: highest, up_to: highest, entries: VecDeque::new() };
        let newer = slice.newer.get_or_insert_with(|| Box::new(Newer { notes, ..Newer::default() }));
        ChangesSearch {
            partition,
            stamp: Arc::clone(&newer.stamp),
            from: Some(0),
            lowest: BinaryHeap::new(),
            wanted: wanted.max(STEP_SLOTS_MAX),
            run: Run { after, up_to: highest, entries: VecDeque::new() },
        }
    }

    /// Does one step of a search; returns whether it was the last one.
    pub(crate) fn search_step(&self, search: &mut ChangesSearch) -> bool {
        let Some(from) = search.from else {
            search.run.entries.reserve_exact(search.lowest.len());
            let highest_first = std::iter::from_fn(|| search.lowest.pop()).take(STEP_SLOTS_MAX);
            highest_first.for_each(|listed| search.run.entries.push_front(listed));
            return search.lowest.is_empty();
        };
        let (mut found, Run { after, up_to, .. }) = (Vec::new(), &search.run);
        search.from = self.step(search.partition, from, |entry| {
            if entry.version() > *after && entry.version() <= *up_to {
                found.push((entry.version(), entry.position));
            }
        });
        search.keep(found);
        false
    }

    /// Keeps the run of a search for the following pages, if the search is complete.
    pub(crate) fn end_search(&self, search: ChangesSearch) {
        let mut slice = self.slice(search.partition).lock();
        let is_complete = search.from.is_none() && search.lowest.is_empty();
        if let Some(newer) = &mut slice.newer
            && is_complete
            && Arc::ptr_eq(&newer.stamp, &search.stamp)
        {
            newer.runs.push_front(search.run);
            newer.runs.truncate(RUNS_MAX);
        }
    }
}
