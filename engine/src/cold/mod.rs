//! Reads that leave the waiting for the disk to another thread.
//!
//! A record is *cold* if the page cache lacks a part of it. Invariant: a [`Loaded`] record is used only while
//! the keydir has exactly the entry by which it was read. Loading fails silently: the read that follows meets
//! any error again.

mod loader;
mod rounds;
mod windows;

use std::cell::Cell;
use std::io;

use smallvec::SmallVec;

pub use self::loader::{Loader, suits_loader};
#[doc(hidden)]
pub use self::rounds::Portion;
pub(crate) use self::rounds::{bytes_ahead, next_round};
pub(crate) use self::windows::Upcoming;
use crate::core::Core;
use crate::data_file::{Caching, Stored};
use crate::error::{IoError, ReadError};
use crate::keydir::table::Entry;
use crate::slots::Partition;
use crate::stretches::{self, is_meant};

/// Upper bound of the records that a walk reads ahead.
const AHEAD_RECORDS_MAX: usize = 64;
/// Bytes of records after which a walk reads no further ahead.
const AHEAD_BYTES_MAX: u64 = 1 << 20;

thread_local! {
    /// Within [`if_cached`]: whether the walk has met a cold record.
    static MET_COLD: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `walk`, in which the pages of keys, changes and copies fail instead of waiting for the disk. Returns
/// `None` if one has failed for that reason, so `walk` must have no other effect than its result.
pub fn if_cached<T>(walk: impl FnOnce() -> T) -> Option<T> {
    /// Restores the state of an outer call, also after a panic.
    struct Outer(Option<bool>);

    impl Drop for Outer {
        fn drop(&mut self) {
            MET_COLD.set(self.0);
        }
    }

    let _outer = Outer(MET_COLD.replace(Some(false)));
    let walked = walk();
    (MET_COLD.get() == Some(false)).then_some(walked)
}

/// Records that were read from disk ahead of their use.
#[derive(Debug, Default)]
pub struct Loaded(SmallVec<(Entry, Stored), 1>);

impl Loaded {
    /// Reads the records of these entries at once, and adds them.
    pub(crate) fn load(&mut self, core: &Core, entries: &[Entry], caching: Caching) {
        let records = core.files.read_all(&Vec::from_iter(entries.iter().map(Entry::location)), caching);
        let found = entries.iter().zip(records).filter_map(|(entry, stored)| Some((*entry, stored?)));
        self.0.extend(found.filter(|(entry, stored)| is_meant(entry, stored)));
        self.0.sort_by_key(|(entry, _)| entry.position);
    }

    /// Adds a record, if one of these entries means it.
    pub(crate) fn add(&mut self, entries: &[Entry], stored: Stored) {
        if let Some(entry) = entries.iter().find(|entry| is_meant(entry, &stored)) {
            let place = self.0.partition_point(|(other, _)| other.position < entry.position);
            self.0.insert(place, (*entry, stored));
        }
    }

    pub(crate) fn get(&self, entry: &Entry) -> Option<&Stored> {
        let first = self.0.partition_point(|(other, _)| other.position < entry.position);
        let mut same = self.0[first..].iter().take_while(|(other, _)| other.position == entry.position);
        same.find(|(other, _)| other == entry).map(|(_, stored)| stored)
    }
}

/// Reads the records of a walk, and the cold ones of its next positions together.
pub(crate) struct ReadAhead<'a, I> {
    core: &'a Core,
    /// `None`: that of a walk through changes, which depends on its length.
    caching: Option<Caching>,
    upcoming: Option<Upcoming<'a>>,
    /// The places of the walk that were not examined yet.
    places: I,
    /// Number of the places that were examined and not read.
    examined: usize,
    loaded: Loaded,
    needs_values: bool,
}

impl<'a, I: Iterator<Item = (Partition, u64)> + Clone> ReadAhead<'a, I> {
    /// Creates the reader of a walk that reads these places, in this order.
    pub(crate) fn new(core: &'a Core, places: I, caching: Caching) -> Self {
        Self { caching: Some(caching), ..Self::of_changes(core, places) }
    }

    /// Creates such a reader for a page of changes.
    pub(crate) fn of_changes(core: &'a Core, places: I) -> Self {
        let loaded = Loaded::default();
        Self { core, caching: None, upcoming: None, places, examined: 0, loaded, needs_values: true }
    }

    /// Leaves the values of cold records empty if their [names](crate::read_ahead::names) are cheaper to
    /// read.
    pub(crate) fn of_names(self, upcoming: Upcoming<'a>) -> Self {
        Self { upcoming: Some(upcoming), needs_values: false, ..self }
    }

    /// Without them, it leaves large values empty, so that they are never in memory.
    pub(crate) fn with_values(self, needs_values: bool) -> Self {
        Self { needs_values, ..self }
    }

    /// Returns the wanted records at the next place. `bytes_left`: the walk ends after about so many bytes.
    pub(crate) fn read(
        &mut self,
        (partition, position): (Partition, u64),
        bytes_left: u64,
        is_wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Vec<Stored>, ReadError> {
        if self.examined == 0 {
            self.examine(bytes_left.min(AHEAD_BYTES_MAX))?;
        }
        self.examined = self.examined.saturating_sub(1);
        let from_file = if self.needs_values { Core::read_entry } else { Core::read_key_of };
        let read =
            |entry: &Entry| self.loaded.get(entry).cloned().map_or_else(|| from_file(self.core, entry), Ok);
        self.core
            .read_at(partition, position, |all| all.iter().filter(|it| is_wanted(it)).map(read).collect())
    }

    fn examine(&mut self, bytes_max: u64) -> Result<(), ReadError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        self.core.keydir.prefetch_entries(self.places.clone().take(AHEAD_RECORDS_MAX));
        for (partition, position) in self.places.by_ref().take(AHEAD_RECORDS_MAX) {
            self.examined += 1;
            for entry in self.core.keydir.entries_at(partition, position).as_slice() {
                bytes += u64::from(entry.location().len);
                entries.push(*entry);
            }
            if bytes >= bytes_max {
                break;
            }
        }
        self.core.files.prefetch(&mut Vec::from_iter(entries.iter().map(Entry::location)));
        self.loaded = Loaded::default();
        let mut cold = entries;
        cold.retain(|entry| self.core.files.is_cold(entry.location()));
        self.take_known(&mut cold);
        if cold.is_empty() {
            return Ok(());
        }
        if MET_COLD.get().is_some() {
            MET_COLD.set(Some(true));
            return Err(
                IoError::new("read", self.core.directory.path(), io::ErrorKind::WouldBlock.into()).into()
            );
        }
        if let Some(upcoming) = &self.upcoming {
            windows::read_ahead(self.core, cold.len(), upcoming);
            self.take_known(&mut cold);
        }
        cold.retain(|it| self.needs_values || it.location().len <= crate::data_file::PIECE_BYTES);
        let caching = self.caching.unwrap_or_else(|| self.core.files.caching_of_changes(cold.len()));
        if self.caching.is_none() && self.core.files.cacheable_bytes_if_exceeded().is_some() {
            // The changes of a partition lie side by side after a restore, and if a database is together.
            cold.sort_unstable_by_key(stretches::place_of);
            self.loaded.0.extend(stretches::read_dense(&self.core.files, &cold, || true));
            self.loaded.0.sort_by_key(|(entry, _)| entry.position);
            cold.retain(|entry| self.loaded.get(entry).is_none());
        }
        self.loaded.load(self.core, &cold, caching);
        Ok(())
    }

    /// Takes the entries that were read ahead out of `cold`.
    fn take_known(&mut self, cold: &mut Vec<Entry>) {
        let known = match (&self.upcoming, self.caching) {
            _ if cold.is_empty() => return,
            (Some(upcoming), _) => self.core.names.take_known(cold, upcoming.needs_flags),
            (None, None) => self.core.rounds.take_known(cold),
            (None, Some(_)) => return,
        };
        self.loaded.0.extend(known);
        self.loaded.0.sort_by_key(|(entry, _)| entry.position);
    }
}
