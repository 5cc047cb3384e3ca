//! A write between its ordering and its publication, as its primary holds it.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use caskade_engine::Record;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::action::Writes;

/// The records of one write. Nearly all writes have one, which needs no allocation.
pub(super) type Records = SmallVec<Record, 1>;

/// Upper bound of the records of a write that are searched one by one. More are indexed.
const SEARCHED_MAX: usize = 16;

/// Number of the pending writes of a partition from which on it has a [`KeyFilter`].
pub(super) const FILTERED_WRITES: usize = 8;
/// Number of the buckets of a [`KeyFilter`].
const FILTER_BUCKETS: usize = 2048;

/// Spares most searches in a long queue of pending writes, as a database that is kept together has it. Each
/// bucket has the last sequence of the newest write with a key of that hash, so publications change nothing.
#[derive(Debug)]
pub(super) struct KeyFilter {
    /// The hash of each bucket's newest key, and that sequence.
    buckets: Box<[(u64, u64)]>,
    /// The same for the pending keys that others have displaced from their buckets.
    displaced: BTreeMap<u64, u64>,
    /// Number of these at which the published ones are removed.
    pruned_at: usize,
}

impl KeyFilter {
    /// Creates the filter of these writes, oldest first.
    pub(super) fn of<'a, A: 'a, W: 'a>(writes: impl Iterator<Item = &'a Pending<A, W>>) -> Self {
        let mut filter =
            Self { buckets: vec![(0, 0); FILTER_BUCKETS].into(), displaced: BTreeMap::new(), pruned_at: 0 };
        writes.for_each(|write| filter.add(write, 0));
        filter
    }

    /// Adds the newest write. `published`: the sequence of the newest published record.
    pub(super) fn add<A, W>(&mut self, write: &Pending<A, W>, published: u64) {
        for hash in write.records.iter().map(|record| xxh3_64(&record.key)) {
            let (other, last) =
                std::mem::replace(&mut self.buckets[hash as usize % FILTER_BUCKETS], (hash, write.last));
            if other != hash && last > published {
                self.displaced.insert(other, last);
            }
        }
        if self.displaced.len() > self.pruned_at {
            self.displaced.retain(|_, last| *last > published);
            self.pruned_at = 2 * self.displaced.len() + SEARCHED_MAX;
        }
    }

    /// Returns a sequence after which no pending write has this key.
    pub(super) fn bound(&self, key: &[u8]) -> u64 {
        let hash = xxh3_64(key);
        match self.buckets[hash as usize % FILTER_BUCKETS] {
            (newest, last) if newest == hash => last,
            _ => self.displaced.get(&hash).copied().unwrap_or(0),
        }
    }
}

/// A write that is ordered but not published.
#[derive(Debug)]
pub(super) struct Pending<A, W> {
    /// The records, at least one, with consecutive versions.
    pub(super) records: Records,
    /// Hashes of the keys in their order, and the places of the records, once a large write was searched.
    /// The keys of pages have long common prefixes.
    pub(super) by_key: OnceCell<Box<[(u64, usize)]>>,
    /// Bytes of the keys and values.
    pub(super) bytes: u64,
    /// Sequence of the last record; identifies the write.
    pub(super) last: u64,
    /// Time of the ordering, for the replica time-out; milliseconds of the monotonic clock.
    pub(super) ordered_ms: u64,
    /// Cluster time of the write in the history of every copy; `None`: each copy takes its own time.
    pub(super) time_ms: Option<u64>,
    /// The local append, once durable.
    pub(super) appended: Option<A>,
    /// Time since when the local append finds no disk space; milliseconds of the monotonic clock.
    pub(super) failed_ms: Option<u64>,
    /// Whether a local append is in flight.
    pub(super) appending: bool,
    /// Whether the write was sent to another node, which may hold it.
    pub(super) sent: bool,
    /// Waiters for the publication: the writer, and operations that saw the write (rule R6).
    pub(super) waiters: SmallVec<W, 1>,
}

impl<A, W> Pending<A, W> {
    /// Returns the sequences of its records.
    pub(super) fn writes(&self) -> Writes {
        Writes { first: self.last + 1 - self.records.len() as u64, last: self.last }
    }

    /// Returns its record of a key.
    #[inline]
    pub(super) fn record_of(&self, key: &[u8]) -> Option<&Record> {
        let records = &self.records[..];
        if records.len() <= SEARCHED_MAX {
            return records.iter().rev().find(|record| record.key == key);
        }
        let by_key = self.by_key.get_or_init(|| {
            let mut places: Box<[_]> = records.iter().map(|record| xxh3_64(&record.key)).zip(0..).collect();
            places.sort_unstable_by_key(|(hash, place)| (*hash, &records[*place].key));
            places
        });
        let hash = xxh3_64(key);
        // Most searches find nothing, which this one does without a branch.
        by_key.binary_search_by_key(&hash, |(hash, _)| *hash).ok()?;
        let order =
            |(other, place): &(u64, usize)| other.cmp(&hash).then_with(|| records[*place].key[..].cmp(key));
        records.get(by_key[by_key.binary_search_by(order).ok()?].1)
    }
}

/// Returns the bytes of keys and values that records count for in the limit of bytes in flight.
pub(crate) fn records_bytes(records: &[Record]) -> u64 {
    records.iter().map(|record| (record.key.len() + record.value.as_ref().map_or(0, Bytes::len)) as u64).sum()
}
