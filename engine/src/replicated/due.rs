//! The operations of a [`Store`] that find records by their expiries.
//!
//! The keydir has a timer for each record with an expiry, so a search reads only the records that are due.
//! Invariant: a timer only proposes a record; the expiry in a page is that of the verified record, or
//! of its verified hint.

use bytes::Bytes;

use super::Store;
use crate::cold::{ReadAhead, Upcoming};
use crate::data_file::Caching;
use crate::error::ReadError;
pub use crate::keydir::DueCursor;
use crate::keydir::Listed;
use crate::keydir::table::Entry;
use crate::scan::{self, KeyInfo, KeysPage};
use crate::slots::{PARTITIONS, Partition};

/// Timers that one step of a count takes under the partition's lock.
const COUNTED_PER_STEP: usize = 4096;
/// Times for which the names of records may be read before they are due, in milliseconds.
const SOON_MS: [u64; 9] = [2_000, 4_000, 8_000, 15_000, 30_000, 60_000, 120_000, 300_000, 600_000];

/// The records of a partition that are due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// Their number.
    pub records: u64,
    /// The earliest of their expiries, in milliseconds since 1970.
    pub since_ms: u64,
}

/// A page of the records that are due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DuePage {
    /// Their keys, the earliest first.
    pub keys: Vec<KeyInfo>,
    /// The place of the next page; `None` after the last one.
    pub next: Option<DueCursor>,
}

impl Store {
    /// Sets the milliseconds by which Unix time is ahead of the owner's clock, which dates the
    /// [absolute](crate::expiry) expiries. It is 0 after an opening.
    pub fn set_unix_ahead_ms(&self, ahead_ms: i64) {
        self.0.keydir.set_unix_ahead_ms(ahead_ms);
    }

    /// Returns the figures of the live records that expire up to `until_ms`; `None` if there are none. The
    /// count ends soon after `counted_max`. Reads no disk.
    pub fn due(&self, partition: Partition, until_ms: u64, counted_max: u64) -> Option<Due> {
        let mut due = Due { records: 0, since_ms: u64::MAX };
        let mut next = Some(DueCursor::default());
        let limit = counted_max.min(COUNTED_PER_STEP as u64) as usize;
        while let Some(from) = next.filter(|_| due.records < counted_max.max(1)) {
            next = self.0.keydir.due_step(partition, until_ms, from, limit, |timer| {
                due = Due { records: due.records + 1, since_ms: due.since_ms.min(timer.due_ms) };
            });
        }
        (due.records > 0).then_some(due)
    }

    /// Returns a page of about `limit` live records that expire up to `until_ms`, and reads no others. A
    /// page may be empty without being the last. A search may miss records while the partition is written;
    /// the next one finds them. A record that cannot be read is left out, and its damage is noted.
    pub fn due_page(&self, partition: Partition, until_ms: u64, from: DueCursor, limit: usize) -> DuePage {
        let keydir = &self.0.keydir;
        let mut positions = Vec::new();
        let next = keydir.due_step(partition, until_ms, from, limit, |timer| positions.push(timer.position));
        let places = positions.iter().map(|position| (partition, *position));
        let list = |wanted| self.due_soon(partition, until_ms, from, (limit, wanted));
        let upcoming = Upcoming { list: &list, is_certain: true, needs_flags: false };
        let mut ahead = ReadAhead::new(&self.0, places.clone(), Caching::Background).of_names(upcoming);
        let mut keys = Vec::with_capacity(positions.len());
        for place in places {
            let Ok(records) = ahead.read(place, u64::MAX, Entry::expires) else { continue };
            let before = keys.len();
            for stored in
                records.iter().filter(|stored| keydir.has_expired(stored.header.expiry_ms, until_ms))
            {
                // Copied, so that a listed key does not keep its value in memory.
                let key = Bytes::copy_from_slice(stored.key());
                keys.push(KeyInfo {
                    key,
                    expiry_ms: stored.header.expiry_ms,
                    version: stored.header.version,
                });
            }
            if keys.len() == before {
                // The timer was too early. Without a correction, each search would read the record again.
                let read = records.iter().map(|stored| (stored.header.version, stored.header.expiry_ms));
                keydir.date(partition, place.1, &Vec::from_iter(read));
            }
        }
        keys.sort_by_cached_key(|key| (keydir.due_ms(key.expiry_ms), key.version));
        DuePage { keys, next }
    }

    /// Returns about `wanted` entries that the next pages of all partitions are likely to list.
    fn due_soon(
        &self,
        first: Partition,
        until_ms: u64,
        from: DueCursor,
        (limit, wanted): (usize, usize),
    ) -> Vec<(Partition, Entry)> {
        let keydir = &self.0.keydir;
        let mut found = Vec::new();
        let expiring =
            (first..PARTITIONS).chain(0..first).filter(|it| self.partition_stats(*it).expiring_keys > 0);
        let partitions = Vec::from_iter(expiring);
        let share = wanted / partitions.len().max(1);
        // Timers come in the order of their positions, so only a time at which all fit gives the earliest.
        let fits = |soon_ms: &u64| {
            let counts = partitions.iter().filter_map(|it| self.due(*it, *soon_ms, 2 * share as u64));
            counts.map(|due| due.records).sum::<u64>() <= wanted as u64
        };
        let times = SOON_MS.iter().map(|ms| until_ms.saturating_add(*ms));
        let soon_ms = times.take_while(fits).last().unwrap_or(until_ms.saturating_add(SOON_MS[0]));
        for partition in partitions {
            let mut next = Some(if partition == first { from } else { DueCursor::default() });
            let mut positions = Vec::new();
            // The searches of the partitions take turns, page by page.
            let most = share.max(limit);
            while let Some(from) = next.filter(|_| positions.len() < most) {
                let before = positions.len();
                let step = (most - before).min(COUNTED_PER_STEP);
                next = keydir.due_step(partition, soon_ms, from, step, |timer| {
                    if timer.due_ms <= until_ms || positions.len() < share {
                        positions.push(timer.position);
                    }
                });
                next = next.filter(|_| positions.len() > before);
            }
            for position in positions {
                let entries = keydir.entries_at(partition, position);
                found.extend(
                    entries.as_slice().iter().filter(|it| it.expires()).map(|entry| (partition, *entry)),
                );
            }
            if found.len() >= wanted {
                break;
            }
        }
        found
    }

    /// Returns the number of a partition's records whose expiries are not in memory, because a release wrote
    /// their hints. They do not count as due until [`Store::learn_expiries`] has read them.
    pub fn unknown_expiries(&self, partition: Partition) -> u64 {
        self.0.keydir.undated(partition) as u64
    }

    /// Reads the headers of about `limit` records with unknown expiries, or of fewer. Returns their number.
    pub fn learn_expiries(&self, partition: Partition, limit: usize) -> usize {
        let keydir = &self.0.keydir;
        let positions = keydir.next_undated(partition, limit);
        let read = |entry: &Entry| {
            let header = self.0.files.read_header_unverified(entry.location()).ok();
            // Without its header, a record counts as due: the search then reads it whole.
            let header = header.filter(|header| header.version == entry.version());
            (entry.version(), header.map_or(0, |header| header.expiry_ms))
        };
        for &position in &positions {
            let found = keydir.entries_at(partition, position);
            let expiring = found.as_slice().iter().filter(|entry| entry.expires());
            keydir.date(partition, position, &Vec::from_iter(expiring.map(read)));
        }
        positions.len()
    }

    /// Returns a page like [`Store::keys_page`], of the keys that have an expiry.
    pub fn expiring_page(
        &self,
        partition: Partition,
        from: u64,
        limit: usize,
    ) -> Result<KeysPage, ReadError> {
        scan::keys_page(&self.0, partition, from, limit, (Listed::Expiring, scan::Needed::Nothing), |_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_file::file_scan::Bounds;
    use crate::data_file::open_to_read;
    use crate::error::IoError;
    use crate::format::hint::HintEntry;
    use crate::hints::hint_file::{Sections, Visited, entry_of, scanner_of, visit};
    use crate::inspect::{HintState, InspectOptions, inspect};
    use crate::options::Options;
    use crate::record::Record;
    use crate::slots::partition_of;

    /// Seals the active file, and gives it a hint as the releases write it.
    fn write_hint_without_expiries(store: &Store) {
        store.0.log.seal_active().unwrap();
        let file = store.0.files.all().remove(0);
        let handle = open_to_read(&**store.0.directory.file_system(), &file.path).unwrap();
        let mut sections = Sections::new();
        let mut scanner = scanner_of(&handle, &file.path, &file.header(), file.len());
        let visited = visit(&mut scanner, Bounds::Sealed, |visited| {
            if let Visited::Record(offset, record) = visited {
                sections.push(&HintEntry { expiry_ms: 0, ..entry_of(file.id, offset, record) });
            }
            Ok::<_, IoError>(())
        });
        assert!(visited.unwrap().ends_marked);
        sections.write(&store.0.directory, &file.header(), file.len()).unwrap();
    }

    #[test]
    fn hint_without_expiries_is_used_and_they_are_learned_from_the_records() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { background: false, ..Options::new(directory.path()) };
        let partition = partition_of(b"{a}");
        let record = |version: u64| {
            let key = Bytes::from(format!("{{a}}{version}"));
            Record { key, version, expiry_ms: version - 1, user_flags: 0, value: Some(Bytes::new()) }
        };
        let (store, _) = Store::open(options.clone()).unwrap();
        store.apply((1..=301).map(record).collect()).unwrap();
        write_hint_without_expiries(&store);
        drop(store);
        let verifying = InspectOptions { verify: true, ..InspectOptions::default() };
        assert_eq!(inspect(directory.path(), &verifying).unwrap().files[0].hint, HintState::Good);

        let (store, recovery) = Store::open(options).unwrap();
        assert_eq!((recovery.scanned_files, store.unknown_expiries(partition)), (1, 300));
        assert_eq!(store.due(partition, u64::MAX, u64::MAX), None);
        let learned = std::iter::repeat_with(|| store.learn_expiries(partition, 10));
        assert_eq!(learned.take(20).sum::<usize>(), 300);
        assert_eq!(store.due(partition, 100, u64::MAX), Some(Due { records: 100, since_ms: 1 }));
    }

    #[test]
    fn absolute_expiries_fall_due_by_unix_time_and_the_others_by_the_clock_of_the_owner() {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(Options::new(directory.path())).unwrap();
        let record = |version: u64| {
            let expiry_ms = if version > 300 { crate::expiry::absolute(5_000).unwrap() } else { 5_000 };
            let key = Bytes::from(format!("{{a}}{version}"));
            Record { key, version, expiry_ms, user_flags: 0, value: Some(Bytes::new()) }
        };
        store.apply((1..=500).map(record).collect()).unwrap();
        for (ahead_ms, until_ms, due) in
            [(0, 4_999, 0), (0, 5_000, 500), (2_000, 3_000, 200), (2_000, 2_999, 0), (-2_000, 6_999, 300)]
        {
            store.set_unix_ahead_ms(ahead_ms);
            let page = store.due_page(partition_of(b"{a}"), until_ms, DueCursor::default(), 1000);
            assert_eq!(page.keys.len(), due, "at {until_ms} with {ahead_ms}");
        }
    }

    #[test]
    fn timer_that_is_too_early_lists_no_key_and_is_corrected() {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(Options::new(directory.path())).unwrap();
        let key = Bytes::from("key");
        let partition = partition_of(&key);
        let position = crate::keydir::position_of(&key);
        let record = Record { key, version: 1, expiry_ms: 500, user_flags: 0, value: Some(Bytes::new()) };
        store.apply(vec![record]).unwrap();
        store.0.keydir.date(partition, position, &[(1, 7)]);
        assert_eq!(store.due(partition, 499, 10), Some(Due { records: 1, since_ms: 7 }));
        assert_eq!(store.due_page(partition, 499, DueCursor::default(), 10), DuePage::default());
        assert_eq!(store.due(partition, 500, 10), Some(Due { records: 1, since_ms: 500 }));
    }
}
