//! The keydir: an index of the newest record of each key, by partition, with one lock each.
//!
//! Keys are not held in memory: an entry has the key's 64-bit position (a hash), and a fingerprint. Where
//! these do not decide, the keydir compares the key with the one in the record on disk. It does so outside
//! the lock and then rechecks under the lock, so that no lock is held across a disk access. Invariants: a key
//! has at most one entry, that of the highest version published; whenever a partition's lock is free, its
//! statistics, the byte counts of its files, its timers and its ordered keys match its entries.

mod due;
pub(crate) mod file_stats;
pub(crate) mod length;
mod newer;
pub(crate) mod ordered;
mod steps;
pub(crate) mod table;
mod tables;
mod timers;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicI64, AtomicU32, Ordering};

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::file_stats::FileStats;
pub use self::newer::ChangesSearch;
pub(crate) use self::newer::Following;
use self::newer::Newer;
use self::ordered::{KeyRun, OrderedKeys};
use self::table::Entry;
use self::tables::Tables;
pub(crate) use self::tables::{Listed, Sorted};
pub use self::timers::DueCursor;
use self::timers::Timers;
use crate::data_file::{FileSlot, FileTable, Location};
use crate::format::Era;
use crate::options::Index;
use crate::record::Version;
use crate::slots::{PARTITIONS, Partition};
use crate::spaces::{Space, is_part_of_collection, space_of};
use crate::stats::{PartitionStats, SpaceStats};

/// Number of keys to prefetch together: a processor can wait for about so many cache misses at once.
pub const PREFETCH_GROUP: usize = 16;

/// Length above which a record counts as large.
const LARGE_RECORD_BYTES: u32 = 1 << 20;

/// Seed of [`position_of`]; changing it would change the order in which all nodes list keys.
const POSITION_SEED: u64 = 0x6361_736b_6164_6531;

/// Returns the position of a key in its partition: equal on every node.
pub(crate) fn position_of(key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, POSITION_SEED)
}

/// Returns the term that one record adds to its partition's digest.
pub(crate) fn digest_of(position: u64, version: u64) -> u64 {
    let mut bytes = [0; 16];
    let (left, right) = bytes.split_at_mut(8);
    left.copy_from_slice(&position.to_le_bytes());
    right.copy_from_slice(&version.to_le_bytes());
    xxh3_64(&bytes)
}

/// A record to be published: its key and its future entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) partition: Partition,
    pub(crate) era: Era,
    pub(crate) key: &'a [u8],
    pub(crate) entry: Entry,
    /// Expiry of the record, in milliseconds since 1970, if its entry has one.
    pub(crate) expiry_ms: u64,
}

/// Result of publishing a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Published {
    /// Nothing changed: the candidate has another era, or was published before.
    Void,
    /// The key had no entry.
    New,
    /// The candidate replaced this entry.
    Replaced(Entry),
    /// Nothing changed: this entry is as new or newer.
    Overtaken(Entry),
}

/// Relation of an entry to a key with the same position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Relation {
    /// The entry is of this key.
    Same,
    /// The entry's record is damaged, so the entry is treated as being of this key.
    Damaged,
    /// The entry is of another key.
    Other,
}

#[derive(Debug, Default)]
struct Slice {
    tables: Tables,
    stats: PartitionStats,
    /// The live keys, if the index is ordered.
    keys: Option<OrderedKeys>,
    /// Entries in the order of their versions, if the partition is large and its changes are read.
    newer: Option<Box<Newer>>,
    timers: Timers,
    /// The number of the live records of each length above [`LARGE_RECORD_BYTES`].
    large: BTreeMap<u32, i64>,
}

impl Slice {
    fn empty(index: Index) -> Self {
        let keys = (index == Index::Ordered).then(OrderedKeys::default);
        Self { keys, ..Self::default() }
    }

    /// Updates the timers for an entry that was inserted. `had_expiry`: the entry that it replaces had one.
    #[inline]
    fn note_expiry(&mut self, had_expiry: bool, new: &Entry, expiry_ms: u64) {
        if had_expiry || new.expires() {
            self.timers.change(new.position, had_expiry, new.expires().then_some(expiry_ms));
        }
    }

    /// Adds an entry to the statistics, or with a `sign` of -1 subtracts it. Both use the bytes of its coded
    /// length.
    fn count(&mut self, entry: &Entry, sign: i64) {
        let stats = &mut self.stats;
        if entry.is_tombstone() {
            stats.tombstones = stats.tombstones.wrapping_add_signed(sign);
            return;
        }
        stats.live_keys = stats.live_keys.wrapping_add_signed(sign);
        stats.expiring_keys = stats.expiring_keys.wrapping_add_signed(sign * i64::from(entry.expires()));
        stats.live_bytes = stats.live_bytes.wrapping_add_signed(sign * i64::from(entry.location().len));
        let digest = digest_of(entry.position, entry.version());
        stats.digest =
            if sign > 0 { stats.digest.wrapping_add(digest) } else { stats.digest.wrapping_sub(digest) };
        if entry.location().len > LARGE_RECORD_BYTES {
            self.count_large(entry.location().len, sign);
        }
    }

    #[cold]
    fn count_large(&mut self, len: u32, sign: i64) {
        *self.large.entry(len).or_default() += sign;
        self.large.retain(|_, count| *count != 0);
    }
}

/// The entries of all partitions.
#[derive(Debug)]
pub(crate) struct Keydir {
    index: Index,
    /// Whether the store may have collections, whose pages the ordered index leaves out.
    has_collections: bool,
    slices: Vec<Mutex<Slice>>,
    /// The era of each partition. It changes under the lock of its slice; an append reads it without.
    eras: Vec<AtomicU32>,
    figures: FileStats,
    /// The milliseconds by which Unix time is ahead of the clock of the owner, who sets them.
    unix_ahead_ms: AtomicI64,
}

impl Keydir {
    pub(crate) fn new(eras: &[Era], index: Index) -> Self {
        debug_assert_eq!(eras.len(), usize::from(PARTITIONS));
        let slices = eras.iter().map(|_| Mutex::new(Slice::empty(index))).collect();
        Self {
            index,
            has_collections: false,
            slices,
            eras: eras.iter().copied().map(AtomicU32::new).collect(),
            figures: FileStats::new(),
            unix_ahead_ms: AtomicI64::new(0),
        }
    }

    pub(crate) fn with_collections(self, has_collections: bool) -> Self {
        Self { has_collections, ..self }
    }

    pub(crate) fn index(&self) -> Index {
        self.index
    }

    /// Returns whether the ordered index holds this key while it is live.
    pub(crate) fn orders(&self, key: &[u8]) -> bool {
        self.index == Index::Ordered && !(self.has_collections && is_part_of_collection(key))
    }

    /// Updates the ordered keys for an entry that was inserted.
    fn note_key(&self, slice: &mut Slice, candidate: &Candidate<'_>) {
        match &mut slice.keys {
            Some(keys) if candidate.entry.is_tombstone() => keys.remove(candidate.key),
            Some(keys) if self.orders(candidate.key) => keys.insert(candidate.key),
            _ => {}
        }
    }

    /// Returns the slice of a partition.
    ///
    /// # Panics
    /// Panics if the partition does not exist: `partition_of` never returns such a number, so an owner that
    /// passes one has a bug.
    fn slice(&self, partition: Partition) -> &Mutex<Slice> {
        assert!(partition < PARTITIONS, "partition {partition} does not exist: there are {PARTITIONS}");
        &self.slices[usize::from(partition)]
    }

    pub(crate) fn era(&self, partition: Partition) -> Era {
        self.eras[usize::from(partition)].load(Ordering::Acquire)
    }

    /// Returns the partition's era and the highest version published in it.
    pub(crate) fn era_and_highest(&self, partition: Partition) -> (Era, Version) {
        let slice = self.slice(partition).lock();
        (self.era(partition), slice.stats.highest_version)
    }

    pub(crate) fn stats(&self, partition: Partition) -> PartitionStats {
        self.slice(partition).lock().stats
    }

    /// Returns the spaces of a partition that have live keys, ascending, with their figures.
    pub(crate) fn spaces(&self, partition: Partition) -> Vec<(Space, SpaceStats)> {
        let slice = self.slice(partition).lock();
        slice.tables.figures(&slice.stats).filter(|(_, stats)| stats.live_keys > 0).collect()
    }

    /// Returns the sum of the figures of those spaces of a partition for which `counts` returns true.
    pub(crate) fn sum_of_spaces(&self, partition: Partition, counts: impl Fn(Space) -> bool) -> SpaceStats {
        let slice = self.slice(partition).lock();
        let counted = slice.tables.figures(&slice.stats).filter(|(space, _)| counts(*space));
        counted.fold(SpaceStats::default(), |sum, (_, stats)| sum.plus(stats))
    }

    /// Returns the sums of all partitions' figures; the highest version is their maximum.
    pub(crate) fn totals(&self) -> PartitionStats {
        let mut totals = PartitionStats::default();
        for slice in &self.slices {
            let stats = slice.lock().stats;
            totals.live_keys += stats.live_keys;
            totals.expiring_keys += stats.expiring_keys;
            totals.tombstones += stats.tombstones;
            totals.live_bytes += stats.live_bytes;
            totals.highest_version = totals.highest_version.max(stats.highest_version);
            totals.digest = totals.digest.wrapping_add(stats.digest);
        }
        totals
    }

    /// Returns the length of the largest live record; 0 if none is large.
    pub(crate) fn largest_record_bytes(&self) -> u32 {
        self.slices.iter().filter_map(|slice| slice.lock().large.keys().last().copied()).max().unwrap_or(0)
    }

    /// Begins to load the entries of these positions into the processor's cache.
    pub(crate) fn prefetch_entries(&self, places: impl Iterator<Item = (Partition, u64)>) {
        places.for_each(|(partition, position)| self.slice(partition).lock().tables.prefetch(position));
    }

    /// Begins to load the entries of these positions into the processor's cache, and then their records.
    pub(crate) fn prefetch(&self, files: &FileTable, places: impl Iterator<Item = (Partition, u64)> + Clone) {
        self.prefetch_entries(places.clone());
        // Collected first: the locks between two prefetches would keep their page walks from overlapping.
        let entry = |(partition, position)| self.slice(partition).lock().tables.at(position).next().copied();
        let mut locations: SmallVec<_, PREFETCH_GROUP> =
            places.filter_map(entry).map(|entry| entry.location()).collect();
        files.prefetch(&mut locations);
    }

    /// Returns the entries of this position: at most one, unless several keys share it.
    pub(crate) fn entries_at(&self, partition: Partition, position: u64) -> Found {
        Found::of(self.slice(partition).lock().tables.at(position))
    }

    /// Returns the entries of this position in one space.
    pub(crate) fn entries_in(&self, partition: Partition, space: Space, position: u64) -> Found {
        Found::of(self.slice(partition).lock().tables.of(space).at(position))
    }

    /// Returns the partition's highest version, and its entry of this position and version, if it exists.
    pub(crate) fn version_at(
        &self,
        partition: Partition,
        position: u64,
        version: Version,
    ) -> (Version, Option<Entry>) {
        let slice = self.slice(partition).lock();
        let highest = slice.stats.highest_version;
        if version > highest {
            // The usual case, which must not wait for the table's memory.
            return (highest, None);
        }
        (highest, slice.tables.at(position).find(|entry| entry.version() == version).copied())
    }

    /// Empties a partition and sets its new era.
    pub(crate) fn clear(&self, partition: Partition, era: Era) {
        self.exchange(partition, Slice::empty(self.index), Some(era));
    }

    /// Replaces the content of a partition, in its present era, by these entries, one for each
    /// key. `highest_version` may be above theirs. `keys` are the live keys, in any order; only an ordered
    /// index needs them.
    pub(crate) fn load(
        &self,
        partition: Partition,
        entries: &Sorted,
        highest_version: Version,
        keys: Vec<Box<[u8]>>,
    ) {
        self.exchange(partition, Slice::empty(self.index), None);
        self.load_more(partition, entries, highest_version, keys);
    }

    /// Continues [`Self::load`] with entries whose positions begin with a higher byte.
    pub(crate) fn load_more(
        &self,
        partition: Partition,
        entries: &Sorted,
        highest_version: Version,
        keys: Vec<Box<[u8]>>,
    ) {
        let mut loaded = self.slice(partition).lock();
        loaded.tables.append_sorted(entries);
        for entry in entries.entries() {
            loaded.count(entry, 1);
            self.figures.add(entry);
            loaded.stats.highest_version = loaded.stats.highest_version.max(entry.version());
        }
        loaded.stats.highest_version = loaded.stats.highest_version.max(highest_version);
        for &(position, expiry_ms) in entries.expiries() {
            loaded.timers.change(position, false, Some(expiry_ms));
        }
        if let Some(ordered) = &mut loaded.keys {
            ordered.append(keys.into_iter().collect());
        }
    }

    /// Replaces a partition's slice and, if one is given, its era. Frees the former slice after the lock is
    /// released.
    fn exchange(&self, partition: Partition, new: Slice, era: Option<Era>) {
        let mut slice = self.slice(partition).lock();
        if let Some(era) = era {
            self.eras[usize::from(partition)].store(era, Ordering::Release);
        }
        let old = std::mem::replace(&mut *slice, new);
        drop(slice);
        old.tables.entries().for_each(|entry| self.figures.subtract(entry));
    }

    /// Returns the first live keys in this range, in order; `None` if the index is not ordered.
    pub(crate) fn keys_in(
        &self,
        partition: Partition,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        keys_max: usize,
    ) -> Option<KeyRun> {
        self.slice(partition).lock().keys.as_ref().map(|keys| keys.run(start, end, keys_max))
    }

    /// Inserts the candidate if it has the partition's era and the key's highest version.
    pub(crate) fn publish(&self, files: &FileTable, candidate: &Candidate<'_>) -> Published {
        settle(files, candidate, |known| {
            self.try_publish(&mut self.slice(candidate.partition).lock(), candidate, known)
        })
    }

    /// Publishes several candidates at once, under the locks of all their partitions: a reader that sees one
    /// of them sees all. Calls `report` with each result after the locks are released.
    pub(crate) fn publish_all(
        &self,
        files: &FileTable,
        candidates: &[Candidate<'_>],
        mut report: impl FnMut(&Candidate<'_>, Published),
    ) {
        if let [alone] = candidates {
            return report(alone, self.publish(files, alone));
        }
        let mut partitions: Vec<Partition> = candidates.iter().map(|candidate| candidate.partition).collect();
        partitions.sort_unstable();
        partitions.dedup();
        let mut known: Vec<Vec<(Entry, Relation)>> = vec![Vec::new(); candidates.len()];
        let published = loop {
            // Locked in ascending order, like everywhere else where several are held.
            let mut slices: Vec<_> =
                partitions.iter().map(|&partition| self.slice(partition).lock()).collect();
            let place = |candidate: &Candidate<'_>| partitions.binary_search(&candidate.partition).ok();
            let mut unknown = Vec::new();
            for (index, (candidate, known)) in candidates.iter().zip(&known).enumerate() {
                let Some(slice) = place(candidate).and_then(|at| slices.get(at)) else { continue };
                let in_the_way = slice.tables.of(space_of(candidate.key)).at(candidate.entry.position);
                let is_unknown = |old: &&Entry| known_relation(old, &candidate.entry, known).is_none();
                unknown.extend(in_the_way.filter(is_unknown).map(|old| (index, *old)));
            }
            if unknown.is_empty() {
                break self.publish_under(&mut slices, place, candidates, &mut known);
            }
            drop(slices);
            for (index, old) in unknown {
                if let (Some(known), Some(candidate)) = (known.get_mut(index), candidates.get(index)) {
                    known.push((old, relate(files, &old, candidate)));
                }
            }
        };
        candidates.iter().zip(published).for_each(|(candidate, published)| report(candidate, published));
    }

    /// Publishes candidates whose relation to all present entries is known. Relations among the candidates
    /// follow from their keys.
    fn publish_under(
        &self,
        slices: &mut [MutexGuard<'_, Slice>],
        place: impl Fn(&Candidate<'_>) -> Option<usize>,
        candidates: &[Candidate<'_>],
        known: &mut [Vec<(Entry, Relation)>],
    ) -> Vec<Published> {
        let mut by_position = Vec::from_iter(candidates.iter().map(|it| it.entry.position).zip(0_usize..));
        by_position.sort_unstable();
        for same in by_position.chunk_by(|a, b| a.0 == b.0).filter(|same| same.len() > 1) {
            for (count, &(_, index)) in same.iter().enumerate() {
                let (candidate, before) =
                    (&candidates[index], same[..count].iter().map(|it| &candidates[it.1]));
                for other in before.filter(|other| other.partition == candidate.partition) {
                    let relation = if other.key == candidate.key { Relation::Same } else { Relation::Other };
                    known[index].push((other.entry, relation));
                }
            }
        }
        let mut published = Vec::with_capacity(candidates.len());
        for (candidate, known) in candidates.iter().zip(known) {
            let slice = place(candidate).and_then(|at| slices.get_mut(at));
            let done = slice.and_then(|slice| self.try_publish(slice, candidate, known).ok());
            debug_assert!(done.is_some(), "the relation to every entry of the position is known");
            published.push(done.unwrap_or(Published::Void));
        }
        published
    }

    /// Publishes, or returns an entry whose relation to the candidate's key must be determined first.
    fn try_publish(
        &self,
        slice: &mut Slice,
        candidate: &Candidate<'_>,
        known: &[(Entry, Relation)],
    ) -> Result<Published, Entry> {
        let (space, new) = (space_of(candidate.key), candidate.entry);
        if self.era(candidate.partition) != candidate.era {
            return Ok(Published::Void);
        }
        let mut same = None;
        for old in slice.tables.of(space).at(new.position) {
            if old.location() == new.location() {
                return Ok(Published::Void);
            }
            match known_relation(old, &new, known) {
                None => return Err(*old),
                Some(Relation::Other) => {}
                Some(relation) => same = Some((*old, relation)),
            }
        }
        if same.is_none_or(|(old, _)| old.version() < new.version()) {
            slice.note_version(&new, new.version() <= slice.stats.highest_version);
        }
        slice.stats.highest_version = slice.stats.highest_version.max(new.version());
        Ok(match same {
            // A copy of the same record replaces the present one only if that is damaged.
            Some((old, relation)) if old.version() == new.version() && relation != Relation::Damaged => {
                Published::Overtaken(old)
            }
            Some((old, _)) if old.version() > new.version() => Published::Overtaken(old),
            Some((old, _)) => {
                self.replace(slice, space, &old, new, candidate.expiry_ms);
                self.note_key(slice, candidate);
                Published::Replaced(old)
            }
            None => {
                slice.tables.insert(space, new);
                slice.count(&new, 1);
                self.figures.add(&new);
                slice.note_expiry(false, &new, candidate.expiry_ms);
                self.note_key(slice, candidate);
                Published::New
            }
        })
    }

    fn replace(&self, slice: &mut Slice, space: Space, old: &Entry, new: Entry, expiry_ms: u64) {
        if slice.tables.replace(space, old, new) {
            slice.count(&new, 1);
            slice.count(old, -1);
            self.figures.add(&new);
            self.figures.subtract(old);
            slice.note_expiry(old.expires(), &new, expiry_ms);
        }
    }
}

/// Functions for merges.
impl Keydir {
    /// Returns the live bytes of each file.
    pub(crate) fn figures(&self) -> &FileStats {
        &self.figures
    }

    /// Points the entry of the copy's key and version to the copy; returns whether it did. Conditions: the
    /// partition's era is the copy's, and `may_move` returns true for the entry's file. `may_move` runs under
    /// a lock: it must be short.
    ///
    /// If several keys share the position, the key on disk decides, as in publishing. A single entry is taken
    /// for the copy's if position, version and length match. For it to be another key's, the copy's key would
    /// have no entry, although a record of it that nothing replaced is still being copied.
    pub(crate) fn relocate(
        &self,
        files: &FileTable,
        copy: &Candidate<'_>,
        may_move: impl Fn(FileSlot) -> bool,
    ) -> bool {
        settle(files, copy, |known| self.try_relocate(copy, &may_move, known))
    }

    /// Relocates, or returns an entry whose relation to the copy's key must be determined first.
    fn try_relocate(
        &self,
        copy: &Candidate<'_>,
        may_move: &impl Fn(FileSlot) -> bool,
        known: &[(Entry, Relation)],
    ) -> Result<bool, Entry> {
        let mut slice = self.slice(copy.partition).lock();
        if self.era(copy.partition) != copy.era {
            return Ok(false);
        }
        let space = space_of(copy.key);
        let is_alone = slice.tables.of(space).at(copy.entry.position).count() == 1;
        let moves = |old: &&Entry| old.is_copy_of(&copy.entry) && may_move(old.location().file);
        let mut moved = None;
        for old in slice.tables.of(space).at(copy.entry.position).filter(moves) {
            match known.iter().find(|(entry, _)| entry == old) {
                Some((_, Relation::Same)) => moved = Some(*old),
                _ if is_alone => moved = Some(*old),
                None => return Err(*old),
                Some(_) => {}
            }
        }
        let Some(old) = moved else { return Ok(false) };
        let new = old.fingerprint().map_or(copy.entry, |of_key| copy.entry.with_fingerprint(of_key));
        self.replace(&mut slice, space, &old, new, copy.expiry_ms);
        Ok(true)
    }

    /// Returns `None` if the keydir points to the record at exactly this place. Otherwise returns the highest
    /// version at its position, or 0.
    pub(crate) fn newest_unless_at(
        &self,
        partition: Partition,
        era: Era,
        position: u64,
        place: (FileSlot, u32),
    ) -> Option<Version> {
        let slice = self.slice(partition).lock();
        if self.era(partition) != era {
            return Some(0);
        }
        slice.tables.at(position).try_fold(0, |newest, entry| {
            ((entry.location().file, entry.location().offset) != place).then(|| entry.version().max(newest))
        })
    }

    /// Removes a tombstone if it is still exactly this entry; returns whether it did.
    pub(crate) fn remove_tombstone(&self, partition: Partition, tombstone: &Entry) -> bool {
        let mut slice = self.slice(partition).lock();
        if !tombstone.is_tombstone() || !slice.tables.remove(tombstone) {
            return false;
        }
        slice.count(tombstone, -1);
        self.figures.subtract(tombstone);
        true
    }

    /// Forgets a record, if its entry is still exactly this one; returns whether it did.
    pub(crate) fn forget(&self, partition: Partition, entry: &Entry) -> bool {
        let key = self.ordered_key_at(partition, entry.position);
        let mut slice = self.slice(partition).lock();
        if !slice.tables.remove(entry) {
            return false;
        }
        if let (Some(keys), Some(key)) = (&mut slice.keys, key) {
            keys.remove(&key);
        }
        if entry.expires() {
            slice.timers.change(entry.position, true, None);
        }
        slice.count(entry, -1);
        self.figures.subtract(entry);
        true
    }
}

/// Retries until the relation of all present entries to the candidate's key is known. Keys are compared on
/// disk between two attempts, while the lock is free. An entry that changed meanwhile counts as another
/// entry.
fn settle<T>(
    files: &FileTable,
    candidate: &Candidate<'_>,
    mut attempt: impl FnMut(&[(Entry, Relation)]) -> Result<T, Entry>,
) -> T {
    let related = |entry: Entry| (entry, relate(files, &entry, candidate));
    // A position nearly always has one entry, for which no list is allocated.
    let first = match attempt(&[]) {
        Ok(done) => return done,
        Err(unknown) => [related(unknown)],
    };
    let mut known = Cow::Borrowed(&first[..]);
    loop {
        match attempt(&known) {
            Ok(done) => return done,
            Err(unknown) => known.to_mut().push(related(unknown)),
        }
    }
}

/// Result of [`Keydir::entries_at`].
#[derive(Debug)]
pub(crate) enum Found {
    None,
    One(Entry),
    Several(Vec<Entry>),
}

impl Found {
    #[inline]
    fn of<'a>(mut found: impl Iterator<Item = &'a Entry>) -> Self {
        match (found.next(), found.next()) {
            (None, _) => Self::None,
            (Some(entry), None) => Self::One(*entry),
            (Some(first), Some(second)) => {
                Self::Several([*first, *second].into_iter().chain(found.copied()).collect())
            }
        }
    }

    pub(crate) fn as_slice(&self) -> &[Entry] {
        match self {
            Self::None => &[],
            Self::One(entry) => std::slice::from_ref(entry),
            Self::Several(entries) => entries,
        }
    }
}

/// Returns the relation of an entry to the key of `new`, if that needs no read. Equal versions need one,
/// because a copy replaces a damaged record.
fn known_relation(old: &Entry, new: &Entry, known: &[(Entry, Relation)]) -> Option<Relation> {
    if let Some((_, relation)) = known.iter().find(|(entry, _)| entry == old) {
        return Some(*relation);
    }
    if old.fingerprint()? != new.fingerprint()? {
        return Some(Relation::Other);
    }
    (old.version() != new.version()).then_some(Relation::Same)
}

/// Compares the key on disk. A record whose key cannot be read is treated as this key's: 64-bit positions are
/// equal by chance with a probability of 2^-44 or less, and overwriting a key must be able to heal it.
fn relate(files: &FileTable, old: &Entry, candidate: &Candidate<'_>) -> Relation {
    let at: Location = old.location();
    if old.version() != candidate.entry.version()
        && files.read_key_unverified(at).is_ok_and(|key| key == candidate.key)
    {
        return Relation::Same;
    }
    match files.read(at) {
        Ok(stored) if stored.header.version != old.version() => Relation::Damaged,
        Ok(stored) if stored.key() == candidate.key => Relation::Same,
        Ok(stored) if position_of(stored.key()) != old.position => Relation::Damaged,
        Ok(_) => Relation::Other,
        Err(_) => Relation::Damaged,
    }
}

#[cfg(test)]
mod large_tests;
#[cfg(test)]
mod tests;
