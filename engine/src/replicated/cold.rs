//! The reads of a [`Store`] that heed the page cache: see [`crate::cold`].

use bytes::Bytes;

use super::Store;
use crate::cold::{Loaded, Loader, Portion, ReadAhead, next_round};
use crate::data_file::Caching;
use crate::error::ReadError;
use crate::keydir::table::Entry;
use crate::keydir::{Found, position_of};
use crate::record::{Record, Version};
use crate::slots::{Partition, partition_of};
use crate::spaces::space_of;

/// Records that are left of a copy, and bytes of its page, from which on it reads in bulk.
const BULK_RECORDS: usize = 256;
const BULK_BYTES: u64 = 512 << 10;

impl Store {
    /// Reads like [`Store::read`], or returns `None` for a cold record. A thread that has long found no cold
    /// one examines only a sample of its reads, so a few of them may wait for the disk.
    #[inline]
    pub fn read_cached(&self, key: &[u8]) -> Option<Result<Option<Record>, ReadError>> {
        self.0.read_cached(key, &|_| true)
    }

    /// Does the same, and also returns `None` if `admits` rejects the length of the record.
    #[doc(hidden)]
    #[inline]
    pub fn read_cached_if(
        &self,
        key: &[u8],
        admits: &dyn Fn(u32) -> bool,
    ) -> Option<Result<Option<Record>, ReadError>> {
        self.0.read_cached(key, admits)
    }

    /// Returns the bytes that a read of this key takes from its file. Reads no disk.
    pub fn record_bytes(&self, key: &[u8]) -> u64 {
        self.found(key).as_slice().iter().map(|entry| u64::from(entry.location().len)).sum()
    }

    /// Returns whether the record of a key is cold, as far as [`Store::read_cached`] would notice.
    pub fn is_cold(&self, key: &[u8]) -> bool {
        self.found(key).as_slice().iter().any(|entry| self.0.files.is_cold(entry.location()))
    }

    /// Returns the same of the records at a position.
    #[doc(hidden)]
    pub fn is_cold_at(&self, partition: Partition, position: u64) -> bool {
        let entries = self.0.keydir.entries_at(partition, position);
        entries.as_slice().iter().any(|entry| self.0.files.is_cold(entry.location()))
    }

    /// Reads the records of these keys at once, and adds them to `loaded`. Blocks.
    pub fn load<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>, loaded: &mut Loaded) {
        self.load_with(keys, loaded, Caching::Client);
    }

    /// Does the same as [`Store::load`], and leaves even large records in the page cache.
    pub fn load_to_cache<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>, loaded: &mut Loaded) {
        self.load_with(keys, loaded, Caching::Always);
    }

    /// Does the same as [`Store::load`], and displaces no record of clients from the page cache.
    #[doc(hidden)]
    pub fn load_in_background<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>, loaded: &mut Loaded) {
        self.load_with(keys, loaded, Caching::Background);
    }

    /// Reads the records at these positions at once, adds them to `loaded`, and returns the keys of the live
    /// ones. Returns `None` if one cannot be read. Blocks.
    #[doc(hidden)]
    pub fn load_positions(
        &self,
        partition: Partition,
        positions: &[u64],
        loaded: &mut Loaded,
    ) -> Option<Vec<Bytes>> {
        let mut ahead =
            ReadAhead::new(&self.0, positions.iter().map(|it| (partition, *it)), Caching::Background);
        let mut keys = Vec::new();
        for &position in positions {
            for stored in ahead.read((partition, position), u64::MAX, |entry| !entry.is_tombstone()).ok()? {
                keys.push(Bytes::copy_from_slice(stored.key()));
                let entries = self.0.keydir.entries_at(partition, position);
                loaded.add(entries.as_slice(), stored);
            }
        }
        Some(keys)
    }

    fn load_with<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>, loaded: &mut Loaded, caching: Caching) {
        let mut entries = Vec::new();
        for key in keys {
            entries.extend(self.found(key).as_slice().iter().filter(|entry| loaded.get(entry).is_none()));
        }
        entries.sort_unstable_by_key(|entry: &Entry| entry.position);
        entries.dedup();
        loaded.load(&self.0, &entries, caching);
    }

    /// Queues the load of a key's record. Returns the tag if that is left to [`Store::load`].
    ///
    /// `is_busy`: most loads bypass the page cache, whose filling doubles their cost.
    #[must_use]
    pub fn queue_load<T>(&self, loader: &mut Loader<T>, key: &[u8], is_busy: bool, tag: T) -> Option<T> {
        match self.found(key).as_slice() {
            [entry] => loader.push(&self.0.files, *entry, is_busy, tag),
            _ => Some(tag),
        }
    }

    /// Returns the loaded record of a key, if it is still the newest published one. Reads no disk.
    pub fn read_loaded(&self, key: &[u8], loaded: &Loaded) -> Option<Record> {
        let found = self.found(key);
        let mut records = found.as_slice().iter().filter_map(|entry| loaded.get(entry));
        records.find(|stored| stored.key() == key).map(|stored| stored.clone().into_record())
    }

    /// Returns the records at the first of these positions as [`Store::read_timed`] does, at least
    /// `bytes_min` bytes of them if there are as many, and the number of their positions.
    ///
    /// # Errors
    /// One damaged record fails the whole call.
    pub fn copy_page(
        &self,
        partition: Partition,
        positions: &[u64],
        bytes_min: u64,
    ) -> Result<(Vec<(Record, u64)>, usize), ReadError> {
        let places = positions.iter().map(|position| (partition, *position));
        let is_bulk = positions.len() >= BULK_RECORDS && bytes_min >= BULK_BYTES;
        let caching = if is_bulk { Caching::Bulk } else { Caching::Background };
        let mut ahead = ReadAhead::new(&self.0, places.clone(), caching);
        let (mut records, mut bytes_left) = (Vec::new(), bytes_min);
        for (index, place) in places.enumerate() {
            for stored in ahead.read(place, bytes_left, |_| true)? {
                let (written_ms, record) = (stored.header.written_ms, stored.into_record());
                bytes_left = bytes_left.saturating_sub(record.stored_bytes());
                records.push((record, written_ms));
            }
            if bytes_left == 0 {
                return Ok((records, index + 1));
            }
        }
        Ok((records, positions.len()))
    }

    /// Returns whether the data files are larger than [`Store::set_cacheable_bytes`] allows.
    #[doc(hidden)]
    pub fn exceeds_cache(&self) -> bool {
        self.0.files.cacheable_bytes_if_exceeded().is_some()
    }

    /// Prepares the next round of a reader of changes that has these partitions up to these versions, and
    /// returns the part of each. Its pages then need few disk requests. Returns `None` if the store fits into
    /// the page cache, so that any order of pages is as good. Blocks.
    #[doc(hidden)]
    pub fn next_round(&self, asked: &[(Partition, Version)]) -> Option<Vec<Portion>> {
        next_round(&self.0, asked)
    }

    /// Sets the size of the data files above which copies, changes and searches for expired keys read cold
    /// records without caching them. The default is unlimited.
    pub fn set_cacheable_bytes(&self, bytes: u64) {
        self.0.files.set_cacheable_bytes(bytes);
    }

    pub(super) fn found(&self, key: &[u8]) -> Found {
        self.0.keydir.entries_in(partition_of(key), space_of(key), position_of(key))
    }
}
