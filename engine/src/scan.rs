//! Scans in key order, over the ordered index.
//!
//! A hash spreads keys over the partitions, so a range has keys in all of them: the scan merges their sorted
//! runs. It takes a few keys of a partition at a time, under its lock, and reads records while it holds no
//! lock. A scan is not a snapshot: a key that exists throughout is returned exactly once, in its place. A key
//! that is written or deleted meanwhile is returned with its newest record, or not at all. Scans fail without
//! the ordered index.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::clock::now_ms;
use crate::cold::{ReadAhead, Upcoming};
use crate::core::Core;
use crate::data_file::{Caching, Stored};
use crate::error::{ReadError, ScanError};
use crate::keydir::ordered::KeyRun;
use crate::keydir::table::Entry;
use crate::keydir::{Listed, position_of};
use crate::open::OpenStore;
use crate::options::Index;
use crate::record::{Record, Version};
use crate::slots::{
    PARTITIONS, Partition, RESERVED, all_partitions, is_reserved, partition_of, partition_of_prefix,
};
use crate::spaces::{Database, Placement, database_prefix, space_of, stored_key};

/// Number of keys taken from a partition at once: few at first, since a scan may be short; then it doubles.
const STEP_MIN: usize = 4;
/// Upper bound of the keys that a scan takes from a partition at once.
const STEP_MAX: usize = 64;

/// Limit of the keys in a page, whatever the caller requests.
const PAGE_KEYS_MAX: usize = 10_000;
/// Bytes that a page of a partition has for each key that was asked for. Longer keys end it early.
pub const PAGE_BYTES_PER_KEY: usize = 256;

/// Entries that the plan of a walk takes from a partition under one lock.
const FOLLOWING_PER_STEP: usize = 1024;

/// Granularity of page boundaries in a partition: [`KeysPage::next`] is a multiple of it, so all keys between
/// two multiples are in the same page. A page number within its partition takes 43 bits. This leaves 10 bits
/// for the partition in an integer that a double represents exactly.
pub const POSITION_STEP: u64 = 1 << 21;
/// Further low bits of a page number that are zero, so that a cursor can carry a mark in them.
#[doc(hidden)]
pub const FREE_BITS: u32 = 6;

/// A live key, without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyInfo {
    /// The key.
    pub key: Bytes,
    /// Time at which the key expires, in milliseconds since 1970; 0: never.
    pub expiry_ms: u64,
    /// Version of the key's record.
    pub version: Version,
}

/// A page of a partition's keys, in the order of their positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeysPage {
    /// The keys: every live one from the requested position up to `next`.
    pub keys: Vec<KeyInfo>,
    /// Position at which the next page begins, a multiple of [`POSITION_STEP`]; `None` after the last page.
    pub next: Option<u64>,
}

/// Live keys in key order: [`Store::range_page`](crate::replicated::Store::range_page).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangePage {
    /// The keys, expired ones included.
    pub keys: Vec<KeyInfo>,
    /// Key after which the next page begins (`Bound::Excluded`); `None` after the last page.
    pub next: Option<Bytes>,
}

/// The parts of its records that a walk needs beside key, version and expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needed {
    Nothing,
    Flags,
    Values,
}

/// Returns about `most` entries that a walk by position meets next, also in the partitions after this one.
pub(crate) fn following(
    core: &Core,
    (first, from): (Partition, u64),
    listed: Listed,
    most: usize,
) -> Vec<(Partition, Entry)> {
    let mut found = Vec::new();
    for partition in first..PARTITIONS {
        let mut next = Some(if partition == first { from } else { 0 });
        while let Some(from) = next.filter(|_| found.len() < most) {
            let (entries, after) =
                core.keydir.page(partition, from, FOLLOWING_PER_STEP, POSITION_STEP, listed);
            found.extend(entries.into_iter().map(|entry| (partition, entry)));
            next = after;
        }
    }
    found
}

/// Returns a page of about `limit` live keys of a partition from this position on, without those for
/// whose records `keep` returns false.
pub(crate) fn keys_page(
    core: &Core,
    partition: Partition,
    from: u64,
    limit: usize,
    (listed, needed): (Listed, Needed),
    mut keep: impl FnMut(&Record) -> bool,
) -> Result<KeysPage, ReadError> {
    let (entries, next) = core.keydir.page(partition, from, limit, POSITION_STEP << FREE_BITS, listed);
    let mut keys = Vec::with_capacity(entries.len());
    let is_listed = |record: &Record| match listed {
        Listed::Of(space) => space_of(&record.key) == space,
        Listed::All | Listed::Expiring => true,
    };
    // Keys that share a position are read together.
    let places = entries.chunk_by(|a, b| a.position == b.position).map(|same| (partition, same[0].position));
    let caching = if listed == Listed::Expiring { Caching::Background } else { Caching::Client };
    let list = |most| following(core, (partition, from), listed, most);
    let upcoming = Upcoming { list: &list, is_certain: false, needs_flags: needed == Needed::Flags };
    let ahead = ReadAhead::new(core, places.clone(), caching);
    let mut ahead = if needed == Needed::Values { ahead } else { ahead.of_names(upcoming) };
    let mut bytes = 0;
    let mut last_begin = from;
    for place in places {
        let begin = place.1 - place.1 % (POSITION_STEP << FREE_BITS);
        if bytes > limit.saturating_mul(PAGE_BYTES_PER_KEY) && begin > last_begin {
            return Ok(KeysPage { keys, next: Some(begin) });
        }
        last_begin = begin;
        let records = ahead.read(place, u64::MAX, |_| true)?.into_iter().map(Stored::into_record);
        let live = records.filter(|record| record.value.is_some() && is_listed(record));
        for record in live.filter(&mut keep) {
            // Copied, so that a listed key does not keep its value in memory.
            let key = Bytes::copy_from_slice(&record.key);
            bytes += key.len();
            keys.push(KeyInfo { key, expiry_ms: record.expiry_ms, version: record.version });
        }
    }
    Ok(KeysPage { keys, next })
}

/// The keys among which a scan runs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    /// All keys, as they are stored.
    All,
    /// The keys of one database, as its clients name them.
    Of(Database, Placement),
}

/// The bounds of a scan.
type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

impl Scope {
    /// Returns the first keys of a partition between these bounds.
    fn run(self, core: &Core, partition: Partition, (start, end): Bounds<'_>, keys_max: usize) -> KeyRun {
        let run = |start: Bound<&[u8]>, end: Bound<&[u8]>| {
            core.keydir.keys_in(partition, start, end, keys_max).unwrap_or_default()
        };
        match self {
            Self::All => run(start, end),
            // The reserved keys lie between those of database 0.
            Self::Of(0, _) => {
                let mut found = run(start, end);
                match (found.keys.iter().position(|key| is_reserved(key)), after_prefix(RESERVED)) {
                    (Some(0), Some(after)) => found = run(Bound::Included(&after), end),
                    (Some(first), _) => {
                        found.keys.truncate(first);
                        found.more = true;
                    }
                    (None, _) => {}
                }
                found
            }
            Self::Of(database, placement) => {
                let prefix = database_prefix(database, placement, partition);
                let stored = |bound: Bound<&[u8]>| bound.map(|name| [&prefix[..], name].concat());
                let start = stored(if start == Bound::Unbounded { Bound::Included(&[]) } else { start });
                let end = match end {
                    Bound::Unbounded => after_prefix(&prefix).map_or(Bound::Unbounded, Bound::Excluded),
                    end => stored(end),
                };
                let mut found = run(start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
                for key in &mut found.keys {
                    *key = key.get(prefix.len()..).unwrap_or_default().into();
                }
                found
            }
        }
    }
}

/// Returns the first keys between these bounds, of the given partitions or of all, in key order.
pub(crate) fn range_page(
    core: &Core,
    partitions: Option<&[Partition]>,
    scope: Scope,
    bounds: Bounds<'_>,
    limit: usize,
) -> Result<RangePage, ScanError> {
    let mut chosen = partitions.map_or_else(|| all_partitions().collect(), <[Partition]>::to_vec);
    chosen.sort_unstable();
    chosen.dedup();
    let limit = limit.clamp(1, PAGE_KEYS_MAX);
    let step = (limit / chosen.len().max(1) + STEP_MIN).min(STEP_MAX);
    let mut merged = MergedKeys::begin(core, chosen, scope, bounds, step)?;
    let keys: Vec<Bytes> = std::iter::from_fn(|| merged.next(core)).take(limit).map(Bytes::from).collect();
    let stored = |key: &Bytes| match scope {
        Scope::All => key.clone(),
        Scope::Of(database, placement) => stored_key(database, placement, key).into(),
    };
    let mut page = RangePage { keys: Vec::new(), next: keys.last().filter(|_| !merged.is_empty()).cloned() };
    for key in keys {
        let found = version_and_expiry(core, &stored(&key))?;
        page.keys.extend(found.map(|(version, expiry_ms)| KeyInfo { key, expiry_ms, version }));
    }
    Ok(page)
}

/// Returns these parts of the record of a key that the ordered index has just listed; `None` if it is gone.
/// Reads the record only if its position has several keys, or its expiry is not in memory yet.
fn version_and_expiry(core: &Core, key: &[u8]) -> Result<Option<(Version, u64)>, ReadError> {
    let (partition, position) = (partition_of(key), position_of(key));
    if let Some(known) = core.keydir.only_live_key(partition, position) {
        return Ok(Some(known));
    }
    let mut ahead =
        ReadAhead::new(core, [(partition, position)].into_iter(), Caching::Client).with_values(false);
    let live = ahead.read((partition, position), u64::MAX, |entry| !entry.is_tombstone())?;
    Ok(live.iter().find(|record| record.key() == key).map(|it| (it.header.version, it.header.expiry_ms)))
}

/// Returns the first key after all keys with this prefix, if it exists.
#[must_use]
pub fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|&byte| byte < u8::MAX)?;
    let mut after = prefix.get(..=kept)?.to_vec();
    *after.last_mut()? += 1;
    Some(after)
}

/// Iterator over a range in key order: [`Engine::range`](crate::Engine::range) and
/// [`Engine::prefix`](crate::Engine::prefix).
#[derive(Debug)]
#[must_use = "a scan does nothing until it is iterated"]
pub struct Scan {
    store: Arc<OpenStore>,
    keys: MergedKeys,
}

impl Scan {
    /// Begins a scan between these bounds.
    pub(crate) fn range(
        store: Arc<OpenStore>,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Self, ScanError> {
        let keys = MergedKeys::begin(&store, all_partitions(), Scope::All, (start, end), STEP_MIN)?;
        Ok(Self { store, keys })
    }

    /// Begins a scan of the keys with this prefix.
    pub(crate) fn prefix(store: Arc<OpenStore>, prefix: &[u8]) -> Result<Self, ScanError> {
        let partitions = match partition_of_prefix(prefix) {
            Some(partition) => partition..partition + 1,
            None => all_partitions(),
        };
        let after = after_prefix(prefix);
        let end = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let keys =
            MergedKeys::begin(&store, partitions, Scope::All, (Bound::Included(prefix), end), STEP_MIN)?;
        Ok(Self { store, keys })
    }
}

impl Iterator for Scan {
    type Item = Result<Record, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let key = self.keys.next(&self.store)?;
            match self.store.read(&key) {
                Ok(Some(record)) if record.is_present(now_ms()) => {
                    return Some(Ok(record.with_plain_expiry()));
                }
                Ok(_) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// The keys of several partitions, merged into one sequence.
#[derive(Debug)]
struct MergedKeys {
    end: Bound<Vec<u8>>,
    partitions: Vec<Cursor>,
    /// The next key of each partition that has one, with the partition's index; the lowest is on top.
    heads: BinaryHeap<Reverse<(Box<[u8]>, usize)>>,
}

/// Position of a scan in one partition.
#[derive(Debug)]
struct Cursor {
    partition: Partition,
    scope: Scope,
    /// Keys taken from the partition and not returned yet.
    ready: std::vec::IntoIter<Box<[u8]>>,
    /// Whether the partition had more keys than these.
    more: bool,
    /// Number of keys to take next.
    step: usize,
}

impl MergedKeys {
    fn begin(
        core: &Core,
        partitions: impl IntoIterator<Item = Partition>,
        scope: Scope,
        (start, end): Bounds<'_>,
        step: usize,
    ) -> Result<Self, ScanError> {
        if core.keydir.index() != Index::Ordered {
            return Err(ScanError::NoOrderedIndex);
        }
        let mut merged =
            Self { end: end.map(<[u8]>::to_vec), partitions: Vec::new(), heads: BinaryHeap::new() };
        for (index, partition) in partitions.into_iter().enumerate() {
            let mut cursor = Cursor { partition, scope, ready: Vec::new().into_iter(), more: true, step };
            if let Some(head) = cursor.next(core, start, merged.end.as_ref().map(Vec::as_slice)) {
                merged.heads.push(Reverse((head, index)));
            }
            merged.partitions.push(cursor);
        }
        Ok(merged)
    }

    fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    fn next(&mut self, core: &Core) -> Option<Box<[u8]>> {
        let Reverse((key, index)) = self.heads.pop()?;
        let end = self.end.as_ref().map(Vec::as_slice);
        let cursor = self.partitions.get_mut(index)?;
        if let Some(head) = cursor.next(core, Bound::Excluded(&key), end) {
            self.heads.push(Reverse((head, index)));
        }
        Some(key)
    }
}

impl Cursor {
    /// Returns the partition's next key; takes more keys from `start` on if none is ready.
    fn next(&mut self, core: &Core, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Option<Box<[u8]>> {
        if self.ready.as_slice().is_empty() && self.more {
            let run = self.scope.run(core, self.partition, (start, end), self.step);
            self.ready = run.keys.into_iter();
            self.more = run.more;
            self.step = (self.step * 2).min(STEP_MAX);
        }
        self.ready.next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_before_the_next_one() {
        assert_eq!(after_prefix(b"ab").as_deref(), Some(&b"ac"[..]));
        assert_eq!(after_prefix(b"a\xff\xff").as_deref(), Some(&b"b"[..]));
        assert_eq!(after_prefix(b"\xff"), None);
        assert_eq!(after_prefix(b""), None);
    }
}
