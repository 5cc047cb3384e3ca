//! Tests of a partition that takes several steps: they count pages and searches.

use std::collections::BTreeMap;

use super::steps::STEP_SLOTS_MAX;
use crate::history::HistoryLimits;
use crate::past::{ChangedKeys, ChangedWalk};
use crate::replicated::Store;
use crate::slots::{Partition, partition_of};
use crate::{Options, Record, SyncPolicy, Version};

const KEYS: u64 = 4 * STEP_SLOTS_MAX as u64;
/// Version of key 0; the others follow. Lower versions are free for late publications.
const FIRST: Version = 10;

fn record(key: u64, version: Version, is_live: bool) -> Record {
    let value = is_live.then(|| "value".into());
    Record { key: format!("{{one}}{key}").into(), version, expiry_ms: 0, user_flags: 0, value }
}

fn filled(is_live: impl Fn(u64) -> bool) -> (Store, Partition, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { sync: SyncPolicy::Never, background: false, ..Options::new(directory.path()) };
    let (store, _) = Store::open(options).unwrap();
    store.set_history(HistoryLimits { keep_ms: 3_600_000, ..HistoryLimits::default() }).unwrap();
    for first in (0..KEYS).step_by(1024) {
        store
            .apply((first..first + 1024).map(|key| record(key, FIRST + key, is_live(key))).collect())
            .unwrap();
    }
    (store, partition_of(b"{one}"), directory)
}

/// A reader of changes that counts its searches.
#[derive(Default)]
struct Reader {
    after: Version,
    versions: BTreeMap<bytes::Bytes, Version>,
    searches: usize,
}

impl Reader {
    /// Reads one page; returns whether more follow.
    fn read(&mut self, store: &Store, partition: Partition) -> bool {
        let Some(page) = store.found_changes(partition, self.after, u64::MAX, 1000).unwrap() else {
            self.searches += 1;
            let mut search = Some(store.begin_search(partition, self.after));
            while let Some(unfinished) = search {
                search = store.continue_search(unfinished);
            }
            return true;
        };
        assert!(page.records.is_sorted_by_key(|record| record.version));
        assert!(page.records.iter().all(|record| record.version > self.after));
        self.versions.extend(page.records.into_iter().map(|record| (record.key, record.version)));
        self.after = page.up_to;
        page.more
    }

    fn assert_equal(&self, store: &Store, partition: Partition) {
        let mut stored: Vec<Version> = store.inventory(partition).iter().map(|entry| entry.version).collect();
        let mut read: Vec<Version> = self.versions.values().copied().collect();
        stored.sort_unstable();
        read.sort_unstable();
        assert!(stored == read, "{} versions are stored, {} were read", stored.len(), read.len());
    }
}

#[test]
fn one_search_serves_many_pages_and_a_reader_that_keeps_up_needs_none() {
    let (store, partition, _directory) = filled(|_| true);
    let (mut behind, mut abreast) =
        (Reader::default(), Reader { after: FIRST + KEYS - 2, ..Reader::default() });
    let mut version = FIRST + KEYS;
    loop {
        // Overwrites keys before and behind the reader.
        store.apply(vec![record(version * 7919 % KEYS, version, version.is_multiple_of(2))]).unwrap();
        while abreast.read(&store, partition) {}
        assert_eq!(abreast.after, version);
        version += 1;
        if !behind.read(&store, partition) {
            break;
        }
    }
    behind.assert_equal(&store, partition);
    assert_eq!((behind.searches, abreast.searches), (4, 1));
    assert!(store.0.keydir.following(partition, FIRST + KEYS - 100, 1).is_none(), "a read run is dropped");
}

#[test]
fn reader_that_begins_after_a_late_publication_receives_it() {
    let (store, partition, _directory) = filled(|_| true);
    let mut search = store.begin_search(partition, 0);
    for _ in 0..5 {
        search = store.continue_search(search).unwrap();
    }
    store.apply(vec![record(KEYS, 1, true)]).unwrap();
    drop(store.begin_search(partition, 0));
    while let Some(unfinished) = store.continue_search(search) {
        search = unfinished;
    }
    assert_eq!(store.changes(partition, 0, 1).unwrap().records, [record(KEYS, 1, true)]);
    store.apply(vec![record(KEYS + 1, 2, true)]).unwrap();
    let all = store.changes(partition, 0, u64::MAX).unwrap();
    assert_eq!((all.records.len() as u64, all.records[1].version, all.more), (KEYS + 2, 2, false));
}

#[test]
fn pages_of_the_inventory_and_of_few_keys_among_tombstones_are_bounded_and_complete() {
    let (store, partition, _directory) = filled(|key| key < 3);
    let (mut entries, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let page = store.inventory_page(partition, from);
        assert!(page.0.len() <= STEP_SLOTS_MAX);
        entries.extend(page.0);
        next = page.1;
    }
    assert!(entries.len() as u64 == KEYS && entries.is_sorted_by(|a, b| a.position < b.position));
    let (mut keys, mut pages, mut next) = (0, 0, Some(0));
    while let Some(from) = next {
        let page = store.keys_page(partition, from, 10).unwrap();
        (keys, pages, next) = (keys + page.keys.len(), pages + 1, page.next);
    }
    assert!(keys == 3 && pages > 4, "{keys} keys in {pages} pages");
    assert!(store.find_conflict(&[record(5, FIRST + 5, true)]).is_some());
}

#[test]
fn walk_over_changed_keys_has_the_pages_of_single_questions() {
    let (store, partition, _directory) = filled(|_| true);
    let (mut walk, mut keys, mut next) = (ChangedWalk::default(), 0, Some(0));
    while let Some(from) = next {
        let question = ChangedKeys { after_ms: 1, until_ms: u64::MAX, prefix: "{one}".into(), from };
        assert_eq!(walk.continues_with(partition, &question), from > 0);
        let page = store.walk_changed_keys(partition, &question, &mut walk).unwrap();
        assert!(page == store.changed_keys(partition, &question).unwrap());
        (keys, next) = (keys + page.keys.len() as u64, page.next);
    }
    assert_eq!(keys, KEYS);
}

#[test]
fn records_of_one_version_are_all_listed_wherever_a_page_a_step_or_a_run_ends() {
    let (store, partition, _directory) = filled(|_| true);
    // No limit of a page or a run is a multiple of seven.
    let shared = (KEYS..3 * KEYS).map(|key| record(key, FIRST + KEYS + key / 7, true));
    shared.collect::<Vec<_>>().chunks(1024).for_each(|records| store.apply(records.to_vec()).unwrap());
    let mut reader = Reader::default();
    while reader.read(&store, partition) {}
    assert_eq!(reader.versions.len() as u64, 3 * KEYS);
}
