//! Reads chosen records in the order of their files, for a job to which that order is all the same.

use super::{LiveEntry, Store};
use crate::data_file::Stored;
use crate::keydir::table::Entry;
use crate::keydir::{DueCursor, Listed};
use crate::record::Record;
use crate::scan::POSITION_STEP;
use crate::slots::Partition;
use crate::spaces::Space;
use crate::stretches::{self, STRETCH_BYTES_MAX, has_cold, is_dense, place_of, stretches};

/// Entries that are listed under one lock of the keydir.
const LISTED_PER_STEP: usize = 1024;
/// Records of which it examines whether they are cold: of the whole walk, and of one stretch.
const SAMPLES: (usize, usize) = (64, 4);
/// Upper bound of the records of one step.
const STEP_RECORDS_MAX: usize = 4096;

/// The records that are left to read, each with a note of the job.
#[derive(Debug)]
#[doc(hidden)]
pub struct FileWalk<T> {
    wanted: Vec<(Entry, T)>,
    /// Number of those that were read or passed over. They are sorted once it is not 0.
    done: usize,
}

impl<T> Default for FileWalk<T> {
    fn default() -> Self {
        Self { wanted: Vec::new(), done: 0 }
    }
}

impl<T: Copy> FileWalk<T> {
    /// Adds the live records of a space that get a note. Reads no disk.
    pub fn add_space(
        &mut self,
        store: &Store,
        (partition, space): (Partition, Space),
        note: impl Fn(&LiveEntry) -> Option<T>,
    ) {
        let mut next = Some(0);
        while let Some(from) = next {
            let entries;
            (entries, next) =
                store.0.keydir.page(partition, from, LISTED_PER_STEP, POSITION_STEP, Listed::Of(space));
            self.wanted.extend(entries.into_iter().filter_map(|it| Some((it, note(&LiveEntry::of(&it))?))));
        }
    }

    /// Adds the records of a space that expire up to `until_ms`, among the first `limit` due ones of their
    /// partition. Returns the number of those that it has examined. Reads no disk.
    pub fn add_due(
        &mut self,
        store: &Store,
        (partition, space): (Partition, Space),
        (until_ms, limit): (u64, usize),
        note: T,
    ) -> usize {
        let keydir = &store.0.keydir;
        let mut next = Some(DueCursor::default());
        let mut positions: Vec<u64> = Vec::new();
        while let Some(from) = next.filter(|_| positions.len() < limit) {
            next =
                keydir.due_step(partition, until_ms, from, LISTED_PER_STEP, |it| positions.push(it.position));
        }
        for position in &positions {
            let found = keydir.entries_in(partition, space, *position);
            self.wanted.extend(found.as_slice().iter().filter(|it| it.expires()).map(|it| (*it, note)));
        }
        positions.len()
    }

    /// Adds the record of a key, and those of others at its position. Returns their number. Reads no disk.
    pub fn add_key(&mut self, store: &Store, key: &[u8], note: T) -> usize {
        let found = store.found(key);
        self.wanted.extend(found.as_slice().iter().map(|it| (*it, note)));
        found.as_slice().len()
    }

    /// Returns the number of the records that it has yet to read or pass over.
    pub fn left(&self) -> usize {
        self.wanted.len() - self.done
    }

    /// Returns whether a sample of its records has a cold one.
    pub fn has_cold(&self, store: &Store) -> bool {
        let mut samples = self.wanted.iter().step_by(self.wanted.len().div_ceil(SAMPLES.0).max(1));
        samples.any(|(entry, _)| store.0.files.is_cold(entry.location()))
    }

    /// Reads the next stretch of a file; `None` after the last. A record may have been replaced meanwhile.
    /// Leaves out those that are damaged or were moved, and cold ones that lie too far apart. Blocks.
    pub fn step(&mut self, store: &Store) -> Option<Vec<(Record, T)>> {
        let first = self.done;
        let mut found = self.read_stretch(store)?;
        while found.is_empty() && self.left() > 0 && self.done - first < STEP_RECORDS_MAX {
            found = self.read_stretch(store)?;
        }
        Some(found)
    }

    fn read_stretch(&mut self, store: &Store) -> Option<Vec<(Record, T)>> {
        if self.done == 0 {
            self.wanted.sort_unstable_by_key(|(entry, _)| place_of(entry));
        }
        let left = &self.wanted[self.done..];
        let files = &store.0.files;
        let file = left.first()?.0.location().file;
        let of_file = left.iter().map(|(entry, _)| *entry).take_while(|it| it.location().file == file);
        let end = u64::from(left[0].0.location().offset) + u64::from(STRETCH_BYTES_MAX);
        let near = of_file.take_while(|it| u64::from(it.location().offset) < end);
        let entries = Vec::from_iter(near.take(STEP_RECORDS_MAX));
        let stretch = stretches(&entries).next()?;
        self.done += stretch.len();
        let found: Vec<(&Entry, Stored)> = if !has_cold(files, stretch, SAMPLES.1) {
            let read = |entry| Some((entry, files.read(Entry::location(entry)).ok()?));
            stretch.iter().filter_map(read).filter(|(entry, it)| stretches::is_meant(entry, it)).collect()
        } else if is_dense(stretch) {
            stretches::read(files, stretch).collect()
        } else {
            Vec::new()
        };
        let mut notes = left.iter();
        let with_note = |(entry, stored): (&Entry, Stored)| {
            Some((stored.into_record(), notes.find(|(other, _)| other == entry)?.1))
        };
        Some(found.into_iter().filter_map(with_note).collect())
    }
}
