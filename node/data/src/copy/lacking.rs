//! Describes the records that a replica lacks, in far less memory than their list: pure.
//!
//! Invariant: the description covers each lacking record that was published before the lists were taken. It
//! covers no record that is newer, and about one in 200 of those that the replica has.

use std::ops::RangeInclusive;

use caskade_engine::Version;
use caskade_engine::replicated::InventoryEntry;
use caskade_engine::stats::PartitionStats;

use super::differences::Differences;

/// A share is large from one part in so many on.
pub(super) const LARGE_SHARE_PARTS: u64 = 8;
/// Bytes that a disk reads in order in the time of one request. A small cloud volume allows 3,000 requests
/// or 125 MB a second.
pub(super) const REQUEST_BYTES: u64 = 32 << 10;
/// Number of records below which their requests take less time than waiting for a pass.
pub(super) const COLD_RECORDS_MIN: u64 = 128;
/// Records of a partition for each word of its filter.
const RECORDS_PER_WORD: u64 = 4;
/// Upper bound of the words of a filter. A larger partition gets more records that it has already.
const FILTER_WORDS_MAX: u64 = 4 << 20;

/// The records of a partition that a replica lacks.
#[derive(Debug)]
pub(crate) struct Lacking {
    /// Their number.
    pub(super) records: u64,
    /// Estimate of their bytes.
    pub(super) bytes: u64,
    versions: RangeInclusive<Version>,
    /// Their positions; `None`: the replica has no record of these versions.
    positions: Option<Filter>,
}

impl Lacking {
    /// Returns whether the replica is to get this record.
    pub(super) fn covers(&self, position: u64, version: Version) -> bool {
        self.versions.contains(&version) && self.positions.as_ref().is_none_or(|filter| filter.has(position))
    }
}

/// A Bloom filter whose four bits of a position are in one word (Putze et al. 2007, "blocked").
#[derive(Debug)]
struct Filter(Vec<u64>);

impl Filter {
    /// Returns the index of a position's word, and its bits. A position is a hash already.
    fn place(&self, position: u64) -> (usize, u64) {
        let index = ((position >> 32) * self.0.len() as u64) >> 32;
        (index as usize, (0..4).fold(0, |bits, part| bits | (1 << ((position >> (6 * part)) % 64))))
    }

    fn insert(&mut self, position: u64) {
        let (index, bits) = self.place(position);
        self.0[index] |= bits;
    }

    fn has(&self, position: u64) -> bool {
        let (index, bits) = self.place(position);
        self.0[index] & bits == bits
    }
}

/// Sum of the comparisons of a partition's stretches.
pub(super) struct Tally {
    /// Version up to which writes were published before the first list. The replica receives newer ones.
    settled: Version,
    live_bytes: u64,
    own_records: u64,
    lacking_records: u64,
    oldest_lacking: Version,
    newest_lacking: Version,
    oldest_held: Version,
    positions: Filter,
}

impl Tally {
    /// Creates the sum of no stretch, for a partition with these figures.
    pub(super) fn new(stats: &PartitionStats, settled: Version) -> Self {
        let words = ((stats.live_keys + stats.tombstones) / RECORDS_PER_WORD + 1).min(FILTER_WORDS_MAX);
        Self {
            settled,
            live_bytes: stats.live_bytes,
            own_records: 0,
            lacking_records: 0,
            oldest_lacking: Version::MAX,
            newest_lacking: 0,
            oldest_held: Version::MAX,
            positions: Filter(vec![0; words as usize]),
        }
    }

    /// Adds the primary's list of a stretch, and the differences in it.
    pub(super) fn add(&mut self, mine: &[InventoryEntry], differences: &Differences) {
        let mut values = differences.send.iter().peekable();
        let mut tombstones = differences.tombstones.iter().peekable();
        for entry in mine {
            let is_here = |position: &&u64| **position == entry.position;
            let is_lacking = values.next_if(is_here).or_else(|| tombstones.next_if(is_here)).is_some();
            if entry.version > self.settled {
                continue;
            }
            self.own_records += 1;
            if is_lacking {
                self.lacking_records += 1;
                self.oldest_lacking = self.oldest_lacking.min(entry.version);
                self.newest_lacking = self.newest_lacking.max(entry.version);
                self.positions.insert(entry.position);
            } else {
                self.oldest_held = self.oldest_held.min(entry.version);
            }
        }
    }

    /// Returns the lacking records if they are a large share of the partition. `is_cold`: the store exceeds
    /// the page cache, so a share is also large if its requests take longer than reading all bytes.
    pub(super) fn large_share(self, is_cold: bool) -> Option<Lacking> {
        let records = self.lacking_records;
        let is_costly = is_cold && records >= COLD_RECORDS_MIN && records * REQUEST_BYTES >= self.live_bytes;
        (is_costly || records > 0 && records * LARGE_SHARE_PARTS >= self.own_records).then(|| Lacking {
            records,
            bytes: self.live_bytes / self.own_records * records,
            versions: self.oldest_lacking..=self.newest_lacking,
            positions: (self.oldest_held <= self.newest_lacking).then_some(self.positions),
        })
    }
}

/// Numbers of the records that were sent to a replica, in 16 equal parts of the positions.
#[derive(Debug, Default)]
pub(super) struct Spread {
    counts: [u64; 16],
    total: u64,
}

impl Spread {
    /// Records by which one part may exceed twice the mean.
    const SLACK_RECORDS: u64 = 4096;

    /// Counts a record. Returns whether its part is crowded, as after a client has rewritten a large
    /// partition in the order of SCAN. The replica would then store slowly: see
    /// [`scattered`](super::listing::scattered).
    pub(super) fn is_crowded_by(&mut self, position: u64) -> bool {
        let count = &mut self.counts[(position >> 60) as usize];
        *count += 1;
        self.total += 1;
        *count > self.total / 8 + Self::SLACK_RECORDS
    }
}

#[cfg(test)]
mod tests {
    use caskade_engine::replicated::position_of;

    use super::super::differences::compare;
    use super::*;

    const RECORDS: u64 = 100_000;

    /// Returns records with the versions from 1 on, in the order of their positions.
    fn records() -> Vec<InventoryEntry> {
        let entry = |version: u64| InventoryEntry {
            position: position_of(&version.to_le_bytes()),
            version,
            tombstone: version.is_multiple_of(7),
        };
        let mut entries = Vec::from_iter((1..=RECORDS).map(entry));
        entries.sort_unstable_by_key(|entry| entry.position);
        entries
    }

    /// Returns the numbers of the lacking and of the held records that are covered.
    fn covered(settled: Version, is_held: fn(Version) -> bool) -> Option<(usize, usize)> {
        let mine = records();
        let mut tally =
            Tally::new(&PartitionStats { live_keys: RECORDS, ..PartitionStats::default() }, settled);
        for stretch in mine.chunks(30_000) {
            let held = stretch.iter().filter(|entry| is_held(entry.version));
            let theirs = Vec::from_iter(held.map(|entry| (entry.position, entry.version, entry.tombstone)));
            tally.add(stretch, &compare(stretch, &theirs, settled));
        }
        let lacking = tally.large_share(false)?;
        let covered = mine.iter().filter(|entry| lacking.covers(entry.position, entry.version));
        let held = covered.clone().filter(|entry| is_held(entry.version)).count();
        Some((covered.count() - held, held))
    }

    #[test]
    fn new_replica_gets_the_older_records_and_none_of_the_writes_that_it_receives_anyway() {
        assert_eq!(covered(95_000, |version| (90_001..=95_000).contains(&version)), Some((90_000, 0)));
    }

    #[test]
    fn interrupted_copy_gets_all_that_it_lacks_and_little_else() {
        assert_eq!(covered(RECORDS, |version| version <= 40_000), Some((60_000, 0)));
        let (lacking, held) = covered(RECORDS, |version| version.is_multiple_of(2)).unwrap();
        assert!(lacking == 50_000 && held < 250, "{lacking}, {held}");
    }

    #[test]
    fn small_share_is_left_to_the_reads_by_position() {
        assert_eq!(covered(RECORDS, |version| version <= 90_000), None);
        assert_eq!(covered(RECORDS, |_| true), None);
    }

    #[test]
    fn only_records_in_the_order_of_their_positions_crowd_a_replica() {
        let crowds = |entries: &[InventoryEntry]| {
            let mut spread = Spread::default();
            entries.iter().any(|entry| spread.is_crowded_by(entry.position))
        };
        let mut entries = records();
        assert!(crowds(&entries));
        entries.sort_unstable_by_key(|entry| entry.version);
        assert!(!crowds(&entries));
    }
}
