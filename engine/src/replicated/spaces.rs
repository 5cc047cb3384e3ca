//! The operations of a [`Store`] on one space of a partition.

use std::ops::Bound;

use bytes::Bytes;

use super::Store;
use crate::cold::{ReadAhead, Upcoming};
use crate::data_file::Caching;
use crate::error::{ReadError, ScanError};
use crate::keydir::table::Entry;
use crate::keydir::{Listed, position_of};
use crate::record::{Record, Version};
use crate::scan::{self, KeyInfo, KeysPage, Needed, RangePage, Scope};
use crate::slots::{Partition, all_partitions, partition_of};
use crate::spaces::{Database, Placement, Space, space_of};
use crate::stats::SpaceStats;

/// A live key as the keydir has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveEntry {
    /// Hash of the key: its place in the partition.
    pub position: u64,
    /// Version of its record.
    pub version: Version,
    /// Bytes of that record, as [`SpaceStats::live_bytes`] counts them.
    pub bytes: u64,
    /// Whether it has an expiry.
    pub expires: bool,
}

impl LiveEntry {
    pub(super) fn of(entry: &Entry) -> Self {
        let bytes = entry.location().len.into();
        Self { position: entry.position, version: entry.version(), bytes, expires: entry.expires() }
    }
}

impl Store {
    /// Returns the figures of one space of a partition, in constant time.
    pub fn space_stats(&self, partition: Partition, space: Space) -> SpaceStats {
        self.0.keydir.sum_of_spaces(partition, |other| other == space)
    }

    /// Returns the figures of a partition's keys in all databases, without the records of the nodes.
    pub fn client_stats(&self, partition: Partition) -> SpaceStats {
        self.0.keydir.sum_of_spaces(partition, |space| matches!(space, Space::Keys(_)))
    }

    /// Returns the number of live keys in all databases and partitions.
    pub fn client_keys(&self) -> u64 {
        all_partitions().map(|partition| self.client_stats(partition).live_keys).sum()
    }

    /// Returns the spaces of a partition that have live keys, ascending, with their figures.
    pub fn spaces(&self, partition: Partition) -> Vec<(Space, SpaceStats)> {
        self.0.keydir.spaces(partition)
    }

    /// Returns a page like [`Store::keys_page`] of one space, and reads no record of another. The page has
    /// the stored keys of those live records for which `keep` returns true; the others count for `limit` too.
    ///
    /// # Errors
    /// One damaged record fails the whole call.
    pub fn space_page(
        &self,
        partition: Partition,
        space: Space,
        from: u64,
        limit: usize,
        keep: impl FnMut(&Record) -> bool,
    ) -> Result<KeysPage, ReadError> {
        scan::keys_page(&self.0, partition, from, limit, (Listed::Of(space), Needed::Values), keep)
    }

    /// Does the same, but `keep` gets only the flags of a record. So no large value is in memory, and the
    /// keys of cold records may come from hints.
    #[doc(hidden)]
    pub fn space_page_by_flags(
        &self,
        partition: Partition,
        space: Space,
        from: u64,
        limit: usize,
        keep: Option<&dyn Fn(u64) -> bool>,
    ) -> Result<KeysPage, ReadError> {
        let listed = (Listed::Of(space), keep.map_or(Needed::Nothing, |_| Needed::Flags));
        scan::keys_page(&self.0, partition, from, limit, listed, |it| {
            keep.is_none_or(|keep| keep(it.user_flags))
        })
    }

    /// Returns up to about `limit` live keys of one space from a position on, and the position of the next
    /// ones; `None` after the last. Reads no disk.
    pub fn live_entries(
        &self,
        partition: Partition,
        space: Space,
        from: u64,
        limit: usize,
    ) -> (Vec<LiveEntry>, Option<u64>) {
        let (entries, next) =
            self.0.keydir.page(partition, from, limit, scan::POSITION_STEP, Listed::Of(space));
        (entries.iter().map(LiveEntry::of).collect(), next)
    }

    /// Returns the keys of those of these entries that are neither damaged nor replaced. They are of a walk
    /// through [`Store::live_entries`] of this space, so cold keys may come from hints. Blocks.
    #[doc(hidden)]
    pub fn keys_of(&self, partition: Partition, space: Space, entries: &[LiveEntry]) -> Vec<Option<KeyInfo>> {
        let from = entries.first().map_or(0, |entry| entry.position);
        let list = |most| scan::following(&self.0, (partition, from), Listed::Of(space), most);
        let upcoming = Upcoming { list: &list, is_certain: false, needs_flags: false };
        let places = entries.iter().map(|entry| (partition, entry.position));
        let mut ahead = ReadAhead::new(&self.0, places, Caching::Background).of_names(upcoming);
        let key_of = |live: &LiveEntry| {
            let is_meant = |entry: &Entry| entry.version() == live.version && !entry.is_tombstone();
            let stored = ahead.read((partition, live.position), u64::MAX, is_meant).ok()?.pop()?;
            let key = Bytes::copy_from_slice(stored.key());
            Some(KeyInfo { key, expiry_ms: stored.header.expiry_ms, version: live.version })
        };
        entries.iter().map(key_of).collect()
    }

    /// Returns whether the newest published record of a key is a value, damaged or not. Reads no disk, so
    /// another key of the same space and position counts too.
    pub fn is_live(&self, key: &[u8]) -> bool {
        let found = self.0.keydir.entries_in(partition_of(key), space_of(key), position_of(key));
        found.as_slice().iter().any(|entry| !entry.is_tombstone())
    }

    /// Returns the live entry at the position of a key, if no other record is there. Reads no disk, so it may
    /// be that of another key if this one has no record.
    #[doc(hidden)]
    pub fn sole_entry(&self, key: &[u8]) -> Option<LiveEntry> {
        match self.found(key).as_slice() {
            [entry] if !entry.is_tombstone() => Some(LiveEntry::of(entry)),
            _ => None,
        }
    }

    /// Returns a page like [`Store::range_page`] of one database. The bounds and the keys of the page are
    /// those of the client, without the database's prefix.
    ///
    /// # Errors
    /// The index is not ordered, or a record is damaged.
    pub fn database_range_page(
        &self,
        database: Database,
        placement: Placement,
        partitions: &[Partition],
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        limit: usize,
    ) -> Result<RangePage, ScanError> {
        scan::range_page(&self.0, Some(partitions), Scope::Of(database, placement), (start, end), limit)
    }
}
