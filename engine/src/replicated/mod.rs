//! [`Store`]: an open store for an owner that replicates it.
//!
//! The owner assigns the versions, judges expiry, publishes what it appended, declares up to which versions
//! partitions are clean, and heals damage from another copy. The store creates no record by itself.

#[doc(hidden)]
pub mod backlog;
mod chained;
pub(crate) mod changes;
mod cold;
pub(crate) mod conflict;
mod damage;
mod due;
pub mod file_order;
mod file_walk;
pub mod listed;
mod merges;
mod newest;
mod outline;
mod rewind;
pub(crate) mod scrub;
mod spaces;

use std::fmt;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

pub use self::changes::Changes;
use self::changes::{changes, found_changes, readable_changes};
pub use self::conflict::Conflict;
use self::conflict::find_conflict;
pub use self::due::{Due, DueCursor, DuePage};
#[doc(hidden)]
pub use self::file_walk::FileWalk;
#[doc(hidden)]
pub use self::outline::Outline;
pub use self::scrub::{DamagedStretch, Scrubbed};
pub use self::spaces::LiveEntry;
use crate::directory::metadata;
#[doc(hidden)]
pub use crate::directory::metadata::metadata_file_name;
use crate::error::{AppendError, IoError, MergeError, OpenError, ReadError, ScanError, SnapshotError};
pub use crate::file_system::prefetch_to_write;
use crate::file_system::{FileSystem, RealFileSystem, Space};
use crate::history::{HistoryLimits, HistoryStatus};
use crate::keydir::{self, Listed};
pub use crate::keydir::{ChangesSearch, PREFETCH_GROUP};
pub use crate::log::record::Appended;
use crate::log::record::Stamp;
pub use crate::log::{TakenGroup, Urgency};
use crate::merge;
use crate::open::{self, OpenStore};
use crate::options::{Budget, Options, SyncPolicy};
use crate::past::{self, ChangedKeys, ChangedPage, ChangedWalk, KeyVersion};
pub use crate::record::InventoryEntry;
use crate::record::{Record, Version};
use crate::recovery::Recovery;
use crate::scan::{self, KeysPage, RangePage, Scope};
use crate::slots::{Partition, partition_of};
use crate::snapshot::{self, Snapshot};
use crate::stats::{DataFileStats, Durations, EngineStats, PartitionStats};
use crate::task::{Merged, TaskStatus};

/// Returns the digest of a partition whose live records are these, as [`Store::partition_stats`] reports it.
pub fn digest_of<'a>(live: impl IntoIterator<Item = &'a Record>) -> u64 {
    let terms = live.into_iter().map(|record| keydir::digest_of(position_of(&record.key), record.version));
    terms.fold(0, u64::wrapping_add)
}

/// Returns the position of a key in its partition, as inventories have it.
pub fn position_of(key: &[u8]) -> u64 {
    keydir::position_of(key)
}

/// An open store whose versions its owner assigns. Clones share it; dropping the last clone closes it.
#[derive(Clone)]
pub struct Store(pub(crate) Arc<OpenStore>);

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("directory", &self.0.directory).finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the store in `options.path`, or creates it. The returned [`Recovery`] reports what recovery
    /// found: a damaged store opens too.
    pub fn open(options: Options) -> Result<(Self, Recovery), OpenError> {
        Self::open_on(Arc::new(RealFileSystem), options)
    }

    /// Opens the store in `options.path` of this file system.
    pub fn open_on(
        file_system: Arc<dyn FileSystem>,
        options: Options,
    ) -> Result<(Self, Recovery), OpenError> {
        let (store, recovery) = open::open(file_system, options, true)?;
        Ok((Self(store), recovery))
    }

    /// Returns the newest published record of the key, which may be a tombstone. `None`: the key has no
    /// record.
    pub fn read(&self, key: &[u8]) -> Result<Option<Record>, ReadError> {
        self.0.read(key)
    }

    /// Queues records for the log, makes it begin, and returns at once. Several records are one atomic batch.
    ///
    /// The engine calls `done` exactly once. After the records are durable under the sync policy, `done`
    /// receives [`Appended`], to pass to [`Store::publish`]; on failure it receives the error. Under `sync =
    /// always` the log's thread calls it, in the order of the appends. Under weaker policies the appending
    /// thread calls it, in the same order, possibly before this function returns. **A refusal** (too large,
    /// overloaded, closed, poisoned) is reported before this function returns, so the caller must not hold a
    /// lock that `done` takes.
    ///
    /// No other append completes while `done` runs: it should be short, and must not wait for an append.
    pub fn append<F>(&self, records: Vec<Record>, done: F)
    where
        F: FnOnce(Result<Appended, AppendError>) + Send + 'static,
    {
        self.0.append(records, Box::new(done));
    }

    /// Queues records like [`Store::append`], but the log's thread leaves them until somebody calls
    /// [`Store::begin_commit`], which the caller must. So appends that follow each other closely share a
    /// sync, and wake the thread once.
    pub fn enqueue<F>(&self, records: &[Record], done: F)
    where
        F: FnOnce(Result<Appended, AppendError>) + Send + 'static,
    {
        self.enqueue_at(records, None, done);
    }

    /// Appends records like [`Store::append`], each with the time that another copy has for it; 0: before the
    /// history began.
    pub fn append_timed<F>(&self, timed: Vec<(Record, u64)>, done: F)
    where
        F: FnOnce(Result<Appended, AppendError>) + Send + 'static,
    {
        let stamped = timed.into_iter().map(|(record, written_ms)| (record, Stamp { written_ms, era: None }));
        let (records, stamps): (Vec<_>, Vec<_>) = stamped.unzip();
        self.0.log.enqueue_stamped(&records, Some(0), &stamps, Box::new(done));
        self.0.log.begin_commit();
    }

    /// Makes the log begin to write what is queued, if it does not write already.
    pub fn begin_commit(&self) {
        self.0.log.begin_commit();
    }

    /// Makes appended records visible. Of several records of a key the highest version stays, in whatever
    /// order and however often they are published. Ignores records of a partition that was dropped after
    /// their append.
    ///
    /// Reads the disk only if the keydir already holds the key with this version, or without a fingerprint.
    /// If the record there is damaged, the new record replaces it.
    pub fn publish(&self, appended: Appended) {
        self.0.publish_appended(&appended);
    }

    /// Appends, waits until the records are durable under the sync policy, and publishes them. Waits for room
    /// if the append buffer is full. Must not be called from a callback of [`Store::append`].
    pub fn apply(&self, records: Vec<Record>) -> Result<(), AppendError> {
        self.0.apply(records)
    }

    /// Returns the first of these records that contradicts a published one: the same version with another
    /// key, value, expiry or flags. The identical record is no conflict; a record that is damaged here
    /// contradicts nothing.
    ///
    /// Reads the disk only if the keydir holds a record's exact version. Records with an unknown version that
    /// is not above all versions of their partition cost one walk over its entries, for all of them together.
    /// A large partition has no such walk, because a copy of it would take quadratic time. There, a version
    /// that two copies hold under different keys shows in their digests.
    pub fn find_conflict(&self, records: &[Record]) -> Option<Conflict> {
        let is_small = |record: &Record| !self.0.keydir.is_large(partition_of(&record.key));
        if records.iter().all(is_small) {
            return find_conflict(&self.0, records);
        }
        let is_held = |record: &Record| {
            self.has_version(partition_of(&record.key), position_of(&record.key), record.version)
        };
        let checked = records.iter().filter(|record| is_held(record) || is_small(record));
        find_conflict(&self.0, &checked.cloned().collect::<Vec<_>>())
    }

    /// Begins to load the entries and records of these keys into the processor's cache, so that the cache
    /// misses of the following reads overlap ("group prefetching", Chen et al. 2004). Reads no disk. Skips
    /// the keys of partitions for which `will_read` returns `false`.
    pub fn prefetch(&self, keys: &[&[u8]], will_read: impl Fn(Partition) -> bool) {
        let place = |key: &&[u8]| {
            let partition = partition_of(key);
            will_read(partition).then(|| (partition, position_of(key)))
        };
        let places: SmallVec<_, PREFETCH_GROUP> = keys.iter().filter_map(place).collect();
        self.0.keydir.prefetch(&self.0.files, places.iter().copied());
    }

    /// Returns an entry for every published record of a partition, tombstones included, ordered by position.
    /// The list of a large partition is not of one moment: publications continue between its pages.
    pub fn inventory(&self, partition: Partition) -> Vec<InventoryEntry> {
        self.0.inventory(partition)
    }

    /// Returns a page of [`Store::inventory`] from this position on, of bounded length, and the position of
    /// the next page; `None` after the last one.
    pub fn inventory_page(&self, partition: Partition, from: u64) -> (Vec<InventoryEntry>, Option<u64>) {
        let mut entries = Vec::new();
        let next = self.0.keydir.step(partition, from, |entry| entries.push(entry.into()));
        (entries, next)
    }

    /// Returns the records at these positions, tombstones included. A position may have no record, or
    /// several.
    ///
    /// # Errors
    /// One damaged record fails the whole call; the other records can still be read one position at a time.
    pub fn read_positions(&self, partition: Partition, positions: &[u64]) -> Result<Vec<Record>, ReadError> {
        self.0.read_positions(partition, positions)
    }

    /// Returns the records at a position, each with its time in the history; 0: it has none.
    ///
    /// # Errors
    /// A record is damaged.
    pub fn read_timed(&self, partition: Partition, position: u64) -> Result<Vec<(Record, u64)>, ReadError> {
        self.0.read_timed(partition, position)
    }

    /// Returns the records of a partition that were published after the one of version `after`, tombstones
    /// included, in the order of their versions: at least `bytes_min` bytes of them, if there are as many.
    /// Begin the next page after [`Changes::up_to`].
    ///
    /// # Errors
    /// One damaged record fails the whole call.
    pub fn changes(
        &self,
        partition: Partition,
        after: Version,
        bytes_min: u64,
    ) -> Result<Changes, ReadError> {
        changes(&self.0, partition, after, bytes_min)
    }

    /// Returns a page like [`Store::changes`] of at most `count_max` records, in bounded time: it may have
    /// fewer bytes. `None`: the partition is large, and a search must find its next changes first
    /// ([`Store::begin_search`]).
    ///
    /// # Errors
    /// One damaged record fails the whole call.
    pub fn found_changes(
        &self,
        partition: Partition,
        after: Version,
        bytes_min: u64,
        count_max: usize,
    ) -> Result<Option<Changes>, ReadError> {
        found_changes(&self.0, partition, after, bytes_min, count_max)
    }

    /// Begins a search for the changes of a partition after a version. One search serves many pages.
    pub fn begin_search(&self, partition: Partition, after: Version) -> ChangesSearch {
        self.0.keydir.begin_search(partition, after)
    }

    /// Does one step of a search, in bounded time. Returns the search unless it has ended.
    pub fn continue_search(&self, mut search: ChangesSearch) -> Option<ChangesSearch> {
        if !self.0.keydir.search_step(&mut search) {
            return Some(search);
        }
        self.0.keydir.end_search(search);
        None
    }

    /// Returns a page like [`Store::changes`] without the records that cannot be read, and their number. For
    /// the rescue of a damaged store.
    pub fn readable_changes(&self, partition: Partition, after: Version, bytes_min: u64) -> (Changes, u64) {
        readable_changes(&self.0, partition, after, bytes_min)
    }

    /// Returns a page of about `limit` live keys from this position on, expired ones included. The page is
    /// complete: it has every live key with `from <= position < next`. Among many tombstones a page may be
    /// empty without being the last.
    pub fn keys_page(&self, partition: Partition, from: u64, limit: usize) -> Result<KeysPage, ReadError> {
        scan::keys_page(&self.0, partition, from, limit, (Listed::All, scan::Needed::Nothing), |_| true)
    }

    /// Returns the first keys between these bounds, of the given partitions or of all, in key order. Examines
    /// `limit` keys (1 to 10,000). A page may have fewer keys, if some were deleted meanwhile, without being
    /// the last.
    ///
    /// For an owner that merges the pages of several stores. Needs
    /// [`Index::Ordered`](crate::options::Index::Ordered).
    ///
    /// # Panics
    /// Panics if a partition does not exist.
    pub fn range_page(
        &self,
        partitions: Option<&[Partition]>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        limit: usize,
    ) -> Result<RangePage, ScanError> {
        scan::range_page(&self.0, partitions, Scope::All, (start, end), limit)
    }

    /// Does the work of the log's thread (see [`Options::log_thread`]) in the calling thread: commits the
    /// waiting appends, and runs their callbacks. Returns `false` if none waits.
    pub fn commit_appends(&self) -> bool {
        self.0.log.commit_waiting()
    }

    /// Does the first half of [`Store::commit_appends`], like a log's thread whose disk is slow: takes the
    /// waiting appends. Appends made before [`TakenGroup::commit`] wait for the next group. Returns `None` if
    /// none waits.
    pub fn take_appends(&self) -> Option<TakenGroup> {
        self.0.log.take_waiting()
    }

    /// Declares that no other copy will send a record of this partition that is older than a tombstone up to
    /// this version. Merges may then drop such tombstones, if the store itself holds no older record either.
    /// Dropping the partition revokes the declaration.
    pub fn mark_clean(&self, partition: Partition, up_to: Version) {
        self.0.merges.mark_clean(partition, up_to);
    }

    /// Returns the version of the newest tombstone of a partition that a merge has dropped; 0: none.
    /// [`Store::changes`] after this version or a newer one has every deletion. The version survives a
    /// restart; dropping the partition resets it.
    pub fn collected(&self, partition: Partition) -> Version {
        self.0.merges.collected(partition)
    }

    /// Returns the bytes of appends that wait for the disk.
    pub fn waiting_bytes(&self) -> usize {
        self.0.log.waiting_bytes()
    }

    /// Returns the bytes that the log has written since the store was opened. Takes no lock.
    pub fn appended_bytes(&self) -> u64 {
        self.0.log.counters().bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns the ids of the complete data files, ascending.
    pub fn sealed_files(&self) -> Vec<u64> {
        scrub::sealed_files(&self.0)
    }

    /// Returns the ids of the complete data files in which any reader found damage since the store was
    /// opened.
    pub fn damaged_files(&self) -> Vec<u64> {
        scrub::damaged_files(&self.0)
    }

    /// Verifies about `bytes_max` bytes of records of a complete data file, from `from` on: 0, or the `next`
    /// of a former step. A removed file has nothing to verify. Where the disk fails to read, the rest of the
    /// file counts as damaged. Without a free file descriptor, the step reads nothing and `next` is `from`.
    pub fn scrub(&self, file_id: u64, from: u64, bytes_max: u64) -> Scrubbed {
        scrub::scrub(&self.0, file_id, from, bytes_max)
    }

    /// Returns the keydir's records in `bytes` bytes of a data file from `offset` on, by partition.
    pub fn records_within(&self, file_id: u64, offset: u64, bytes: u64) -> Vec<(Partition, InventoryEntry)> {
        let file = self.0.sealed_file(file_id);
        file.map_or_else(Vec::new, |file| self.0.records_within(&file, offset, bytes))
    }

    /// Returns the record of this position and version; `None` if the key has another version now, or no
    /// record.
    ///
    /// # Errors
    /// The record is damaged, or the disk failed to read it.
    pub fn read_version(
        &self,
        partition: Partition,
        position: u64,
        version: Version,
    ) -> Result<Option<Record>, ReadError> {
        scrub::read_version(&self.0, partition, position, version)
    }

    /// Returns whether the keydir has a record of this version there, damaged or not.
    pub fn has_version(&self, partition: Partition, position: u64, version: Version) -> bool {
        self.0.keydir.version_at(partition, position, version).1.is_some()
    }

    /// Returns the key of a record that need not be whole: as it is in the damaged record, in the data file's
    /// hint, or in the ordered index. `None` if none of these has it, or the keydir has another version
    /// there.
    pub fn key_of_damaged(&self, partition: Partition, position: u64, version: Version) -> Option<Bytes> {
        scrub::key_of_damaged(&self.0, partition, position, version)
    }

    /// Returns the tombstone of this position and version, which may be damaged on disk: a tombstone has no
    /// content but its key. `None` if [`Store::key_of_damaged`] does not know the key, or if the keydir has
    /// no tombstone of that version there.
    pub fn tombstone_of_damaged(
        &self,
        partition: Partition,
        position: u64,
        version: Version,
    ) -> Option<Record> {
        scrub::tombstone_of_damaged(&self.0, partition, position, version)
    }

    /// Forgets a record that is damaged and whose key is not known; returns whether it did. A start before
    /// the file is gone finds the record again.
    pub fn forget_damaged(&self, partition: Partition, position: u64, version: Version) -> bool {
        scrub::forget_damaged(&self.0, partition, position, version)
    }

    /// Returns the published entries at the position of a key: of this key, or of another one that shares its
    /// position.
    pub fn entries_of(&self, key: &[u8]) -> Vec<InventoryEntry> {
        let found = self.0.keydir.entries_at(partition_of(key), position_of(key));
        found.as_slice().iter().map(InventoryEntry::from).collect()
    }

    /// Appends a record again and points the keydir to the copy, if the keydir still has the record's
    /// version. For a record that is damaged on disk, or is inside a damaged stretch. `done` is called once,
    /// like that of [`Store::append`], with whether the keydir points to the new place.
    pub fn restore<F>(&self, record: Record, done: F)
    where
        F: FnOnce(Result<bool, AppendError>) + Send + 'static,
    {
        scrub::restore(&self.0.core, record, done);
    }

    /// Declares that all current records of a damaged file were restored: the next merge removes the file.
    /// Returns whether it may be removed: not if it was damaged when the store was opened, or if the keydir
    /// still points into one of these stretches.
    pub fn retire(&self, file_id: u64, stretches: &[DamagedStretch]) -> bool {
        scrub::retire(&self.0, file_id, stretches)
    }

    /// Returns the ids of the files that were damaged or missing when the store was opened, and were not
    /// given up.
    pub fn lost_files(&self) -> Vec<u64> {
        scrub::lost_files(&self.0)
    }

    /// Gives up the files of [`Store::lost_files`]: their records are here again, or not needed. Removes
    /// those that cannot be read at all. The next merge copies the live records out of the others and removes
    /// them. The next opening then finds no damage. Completes the active file if it is one of them.
    ///
    /// # Errors
    /// The disk failed. Files that were given up stay given up; the call may be repeated.
    pub fn give_up_lost(&self) -> Result<(), MergeError> {
        scrub::give_up_lost(&self.0)
    }

    /// Stores these bytes durably under this name, replacing the former ones. Meant for a few KiB; the name
    /// consists of letters, digits and dashes. Snapshots do not include it. On a full disk it draws on
    /// [`Options::reserve_bytes`].
    ///
    /// [`Options::reserve_bytes`]: crate::Options::reserve_bytes
    ///
    /// # Errors
    /// The file system failed: either the former bytes or these are stored.
    pub fn write_metadata(&self, name: &str, bytes: &[u8]) -> Result<(), IoError> {
        metadata::write(&self.0.directory, name, bytes)
    }

    /// Removes the bytes under this name durably, if there are any. Needs no free space.
    ///
    /// # Errors
    /// The file system failed: they may still be stored.
    pub fn remove_metadata(&self, name: &str) -> Result<(), IoError> {
        metadata::remove(&self.0.directory, name)
    }

    /// Returns the bytes last stored under this name.
    ///
    /// # Errors
    /// The file system could not read them.
    pub fn read_metadata(&self, name: &str) -> Result<Option<Vec<u8>>, IoError> {
        metadata::read(&self.0.directory, name)
    }

    /// Returns whether the bytes under this name exist and are in the page cache. It does not load them.
    #[doc(hidden)]
    pub fn is_metadata_cached(&self, name: &str) -> bool {
        metadata::is_cached(&self.0.directory, name)
    }

    /// Sets the clock that the times of the history follow; it returns `None` while it does not know the
    /// time. Without it, that is the machine's. Only the first call has an effect; make it before the first
    /// append.
    pub fn set_clock(&self, now_ms: impl Fn() -> Option<u64> + Send + Sync + 'static) {
        self.0.history.set_clock(Arc::new(now_ms));
    }

    /// Changes for how long, and in how much space, overwritten and deleted records are kept. The limits are
    /// kept on disk: the next opening continues with them, unless the history ended on a full disk.
    ///
    /// # Errors
    /// They could not be written to disk; they hold until the store is closed.
    pub fn set_history(&self, limits: HistoryLimits) -> Result<(), IoError> {
        self.0.history.set_limits(limits)
    }

    /// Returns whether the store keeps a history. Takes no lock.
    pub fn keeps_history(&self) -> bool {
        self.0.history.is_kept()
    }

    /// Returns the time up to which history was removed. An inherited one, which may reach back beyond
    /// [`HistoryStatus::complete_since_ms`], is complete only from then on.
    pub fn history_removed_ms(&self) -> u64 {
        self.0.history.removed_ms()
    }

    /// Returns the limits and the extent of the history.
    pub fn history(&self) -> HistoryStatus {
        let status = self.0.history.status();
        // Read after the status: damage counts as healed only after the history has restarted.
        let complete_since_ms = status.complete_since_ms.filter(|_| !scrub::has_damage(&self.0));
        HistoryStatus { complete_since_ms, ..status }
    }

    /// Returns the present and former versions of a key that this store still has, the newest first, at most
    /// [`VERSIONS_MAX`](past::VERSIONS_MAX). Reads a part of every hint file, and the whole active file.
    ///
    /// # Errors
    /// A file could not be read.
    pub fn versions_of(&self, key: &[u8]) -> Result<Vec<KeyVersion>, ReadError> {
        past::versions_of(&self.0, key)
    }

    /// Returns a present or former version of a key; `None` if this store does not have it.
    ///
    /// # Errors
    /// The record is damaged, or a file could not be read.
    pub fn read_past(&self, key: &[u8], version: Version) -> Result<Option<Record>, ReadError> {
        past::read_past(&self.0, key, version)
    }

    /// Returns for each key of a partition a present or former value that `accepts` takes, given the key's
    /// index. Tries the present value, and a few whose versions are nearest to `version`. A damaged one is
    /// passed over. The result ends early once it has `bytes_min` bytes.
    ///
    /// # Errors
    /// A file could not be read.
    pub fn read_near(
        &self,
        keys: (Partition, &[Bytes]),
        version: Version,
        bytes_min: usize,
        accepts: impl Fn(usize, &[u8]) -> bool,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        self.read_near_in(&past::Spools::default(), keys, version, bytes_min, accepts)
    }

    /// Does the same, and first tries the pages that were sorted ahead for an undo.
    #[doc(hidden)]
    pub fn read_near_in(
        &self,
        spools: &past::Spools,
        keys: (Partition, &[Bytes]),
        version: Version,
        bytes_min: usize,
        accepts: impl Fn(usize, &[u8]) -> bool,
    ) -> Result<Vec<Option<Bytes>>, ReadError> {
        past::near::read_near((&self.0, spools), keys, version, bytes_min, accepts)
    }

    /// Returns keys of a partition whose value, expiry or flags have changed since an earlier time, with the
    /// record of that time. The answer is complete if the history is ([`HistoryStatus::complete_since_ms`]).
    ///
    /// # Errors
    /// A record is damaged, or a file could not be read.
    pub fn changed_keys(
        &self,
        partition: Partition,
        question: &ChangedKeys,
    ) -> Result<ChangedPage, ReadError> {
        past::changed_keys(&self.0, partition, question, &mut ChangedWalk::default())
    }

    /// Returns a page like [`Store::changed_keys`]. If the question continues `walk`, the keys come from
    /// there: so all pages of a large partition together take linear time.
    ///
    /// # Errors
    /// As [`Store::changed_keys`].
    pub fn walk_changed_keys(
        &self,
        partition: Partition,
        question: &ChangedKeys,
        walk: &mut ChangedWalk,
    ) -> Result<ChangedPage, ReadError> {
        past::changed_keys(&self.0, partition, question, walk)
    }

    /// Returns the figures of a partition, in constant time.
    ///
    /// # Panics
    /// Panics if the partition does not exist, like every function that takes a partition.
    pub fn partition_stats(&self, partition: Partition) -> PartitionStats {
        self.0.keydir.stats(partition)
    }

    /// Empties partitions, durably. Also drops records that were appended before this call and are not
    /// published yet. Records appended after it are kept.
    pub fn drop_partitions(&self, partitions: &[Partition]) -> Result<(), AppendError> {
        self.0.drop_partitions(partitions)
    }

    /// Returns the figures of the store.
    pub fn stats(&self) -> EngineStats {
        self.0.stats()
    }

    /// Returns the bytes of the largest live record; 0 if none exceeds 1 MiB. Locks each partition in turn.
    pub fn largest_record_bytes(&self) -> u64 {
        self.0.keydir.largest_record_bytes().into()
    }

    /// Returns the figures of all data files, the oldest first.
    pub fn data_files(&self) -> Vec<DataFileStats> {
        self.0.data_files()
    }

    /// Returns when appends count as durable.
    pub fn sync_policy(&self) -> SyncPolicy {
        self.0.options.sync
    }

    /// Returns the times of the syncs that appends waited for since the store was opened.
    pub fn sync_times(&self) -> Durations {
        *self.0.log.counters().sync_times.lock()
    }

    /// Returns the present size and free space of the store's file system, as the operating system reports
    /// them.
    ///
    /// # Errors
    /// The operating system did not report them.
    pub fn space(&self) -> Result<Space, IoError> {
        self.0.space()
    }

    /// Sets whether space is low; [`Options::low_free_bytes`] describes what merges do then. For owners that
    /// watch the free space themselves, with their own marks and hysteresis: they set that option to 0. It
    /// takes effect at the engine's next look, or at the next [`Store::run_once`]. A merge that waits for
    /// its budget continues at once.
    pub fn set_space_low(&self, low: bool) {
        self.0.merges.set_space_low(low);
    }

    /// Returns whether merges treat space as low: the last value passed to [`Store::set_space_low`] or, if
    /// the engine checks by itself, its own finding.
    pub fn is_space_low(&self) -> bool {
        self.0.merges.is_space_low()
    }

    /// Flushes, syncs and closes the log: all clones refuse further appends but still read. Dropping the last
    /// clone frees the directory for another engine. It also closes the log; in a callback, this happens when
    /// the callback returns.
    pub fn close(self) -> Result<(), AppendError> {
        self.0.close()
    }

    /// Makes every append made before this call durable, whatever the sync policy.
    pub fn sync(&self) -> Result<(), AppendError> {
        self.0.log.sync()
    }

    /// Does the work of the engine's thread (see [`Options::background`]) in the calling thread: writes
    /// missing hint files and runs due merges, at any time of the day. Waits for such work if another thread
    /// does it already.
    pub fn run_once(&self) -> Result<Merged, MergeError> {
        merge::look_at_space(&self.0)?;
        merge::run_once(&self.0, &|| true)
    }

    /// Completes the active file and merges every data file that has dead bytes, regardless of the triggers
    /// and the window. Reads and writes continue meanwhile.
    pub fn merge(&self) -> Result<Merged, MergeError> {
        merge::merge_all(&self.0)
    }

    /// Makes a snapshot in a directory that is empty or does not exist, on the same file system. The snapshot
    /// holds everything published before this call, and nothing appended after it. It shares the data files
    /// by hard links, so it takes almost no space until they are merged. Reads and writes continue; writes
    /// wait for at most one sync. [`restore`](crate::restore) makes a store of it.
    pub fn snapshot(&self, to: &Path) -> Result<Snapshot, SnapshotError> {
        snapshot::take(&self.0, to)
    }
}
