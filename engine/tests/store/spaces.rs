//! Heads, the spaces of a partition, and the format version that they need.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::history::HistoryLimits;
use caskade_engine::options::Index;
use caskade_engine::replicated::{Store, digest_of};
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::snapshot::restore_on;
use caskade_engine::spaces::{Placement, Space, alarm_key, anchor_key, page_key, space_of, stored_key};
use caskade_engine::stats::SpaceStats;
use caskade_engine::testing::{FaultyFileSystem, FileSystem};
use caskade_engine::{HEAD, Options, Record, SyncPolicy, USER_FLAGS_MAX};

use crate::support::{Draw, Model, STORE, open_store_on, quiet, tombstone, value};

fn head(key: &[u8], version: u64) -> Record {
    Record { user_flags: HEAD | 3, ..value(key, version, b"a head") }
}

fn open(disk: &FaultyFileSystem, options: &Options) -> Store {
    let (store, recovery) = open_store_on(disk, options).unwrap();
    assert!(!recovery.is_damaged(), "{recovery:?}");
    store
}

/// Returns the format version in the eras file of a directory.
fn format_of(disk: &FaultyFileSystem, directory: &str) -> u8 {
    disk.read_file(Path::new(directory).join("eras")).unwrap()[8]
}

#[test]
fn head_keeps_its_flags_in_merges_the_history_snapshots_and_starts() {
    let (disk, options) = (FaultyFileSystem::new(), quiet(SyncPolicy::Always));
    let store = open(&disk, &options);
    store.set_history(HistoryLimits { keep_ms: 3_600_000, ..HistoryLimits::default() }).unwrap();
    let newest = Record { user_flags: HEAD | USER_FLAGS_MAX, expiry_ms: 7, ..head(b"a", 3) };
    let string = Record { user_flags: USER_FLAGS_MAX, ..value(b"b", 2, b"a string") };
    store.apply(vec![head(b"a", 1), string.clone()]).unwrap();
    store.apply(vec![newest.clone()]).unwrap();
    store.merge().unwrap();
    assert_eq!(store.read_past(b"a", 1).unwrap(), Some(head(b"a", 1)));
    assert!(store.find_conflict(std::slice::from_ref(&newest)).is_none());
    assert!(store.find_conflict(&[Record { user_flags: USER_FLAGS_MAX, ..newest.clone() }]).is_some());
    store.snapshot(Path::new("/snapshot")).unwrap();
    drop(store);
    let files: Arc<dyn FileSystem> = Arc::new(disk.clone());
    restore_on(&files, Path::new("/snapshot"), Path::new("/restored")).unwrap();
    for path in [STORE, "/restored"] {
        let store = open(&disk, &Options { path: path.into(), ..options.clone() });
        assert_eq!(store.read(b"a").unwrap().as_ref(), Some(&newest));
        assert_eq!(store.read(b"b").unwrap().as_ref(), Some(&string));
        store.drop_partitions(&[partition_of(b"a")]).unwrap();
        assert_eq!(format_of(&disk, path), 2, "{path}");
    }
}

/// Returns a disk with a store of the first format, which has the key `old`.
fn store_of_first_format(options: &Options) -> FaultyFileSystem {
    let disk = FaultyFileSystem::new();
    let path = Path::new(STORE).join("eras");
    open(&disk, options).apply(vec![value(b"old", 1, b"")]).unwrap();
    let mut eras = disk.read_file(&path).unwrap();
    eras[8] = 1;
    let (body, crc) = eras.split_last_chunk_mut().unwrap();
    *crc = crc32fast::hash(body).to_le_bytes();
    disk.write_file(&path, &eras).unwrap();
    disk
}

#[test]
fn no_crash_leaves_a_head_in_a_store_of_the_first_format() {
    for sync in [SyncPolicy::Always, SyncPolicy::Never] {
        let options = quiet(sync);
        let disk = store_of_first_format(&options);
        disk.remember();
        let store = open(&disk, &options);
        store.apply(vec![head(b"a", 9)]).unwrap();
        store.close().unwrap();
        let states = disk.moments().into_iter().map(|moment| moment.before).chain([disk.killed()]);
        let mut outcomes = BTreeMap::new();
        for image in states.flat_map(|state| [state.killed(), state.crashed(1), state.crashed(2)]) {
            let format = format_of(&image, STORE);
            let store = open(&image, &options);
            assert!(store.read(b"old").unwrap().is_some());
            *outcomes.entry((format, store.read(b"a").unwrap().is_some())).or_insert(0) += 1;
        }
        assert!(outcomes.keys().eq(&[(1, false), (2, false), (2, true)]), "{outcomes:?}");
    }
}

const SPACES: [Space; 6] =
    [Space::Keys(0), Space::Keys(1), Space::Keys(9), Space::Pages, Space::Roots, Space::Other];

fn key_in(space: Space, number: u64) -> Vec<u8> {
    let (partition, name) = (partition_of(b"{one}"), format!("{{one}}{number}"));
    match space {
        Space::Keys(database) => stored_key(database, Placement::Spread, name.as_bytes()),
        Space::Pages => page_key(partition, 5, number),
        Space::Roots => anchor_key(partition, number.into()),
        Space::Other => alarm_key(name.as_bytes()),
    }
}

/// Returns the keys of all pages that `page` returns, sorted.
fn listed(page: impl Fn(u64) -> caskade_engine::scan::KeysPage) -> Vec<Bytes> {
    let (mut keys, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let page = page(from);
        keys.extend(page.keys.into_iter().map(|info| info.key));
        next = page.next;
    }
    keys.sort();
    keys
}

fn check_spaces(store: &Store, partition: Partition, model: &Model) {
    let mut clients = SpaceStats::default();
    for space in SPACES {
        let own = || model.values().filter(|record| space_of(&record.key) == space);
        let stats = SpaceStats {
            live_keys: own().count() as u64,
            expiring_keys: own().filter(|record| record.expiry_ms != 0).count() as u64,
            live_bytes: own().map(Record::stored_bytes).sum(),
        };
        assert_eq!(store.space_stats(partition, space), stats, "{space:?}");
        assert_eq!(store.spaces(partition).contains(&(space, stats)), stats.live_keys > 0);
        clients = if matches!(space, Space::Keys(_)) { clients.plus(stats) } else { clients };
        let keys = listed(|from| store.space_page(partition, space, from, 7, |_| true).unwrap());
        assert!(keys.iter().eq(own().map(|record| &record.key)), "{space:?}");
    }
    assert_eq!((store.client_stats(partition), store.client_keys()), (clients, clients.live_keys));
    assert!(listed(|from| store.keys_page(partition, from, 7).unwrap()).iter().eq(model.keys()));
    let expiring = model.values().filter(|record| record.expiry_ms != 0).map(|record| &record.key);
    assert!(listed(|from| store.expiring_page(partition, from, 7).unwrap()).iter().eq(expiring));
    assert!(model.keys().all(|key| store.is_live(key)));
    let inventory = store.inventory(partition);
    assert!(inventory.is_sorted_by(|a, b| a.position < b.position));
    assert_eq!(inventory.iter().filter(|entry| !entry.tombstone).count(), model.len());
    assert_eq!(store.partition_stats(partition).digest, digest_of(model.values()));
}

#[test]
fn figures_and_walks_of_each_space_are_those_of_a_model_also_after_merges_and_starts() {
    let (disk, options) = (FaultyFileSystem::new(), quiet(SyncPolicy::Never));
    let (mut draw, mut model, partition) = (Draw(1), Model::new(), partition_of(b"{one}"));
    for round in 0..6 {
        let store = open(&disk, &options);
        check_spaces(&store, partition, &model);
        for version in round * 1000 + 1..round * 1000 + 800 {
            let key = key_in(SPACES[draw.below(6) as usize], draw.below(150));
            let live = value(&key, version, &vec![1; draw.below(300) as usize]);
            let live = Record { expiry_ms: draw.below(2), ..live };
            if draw.below(3) == 0 {
                store.apply(vec![tombstone(&key, version)]).unwrap();
                assert!(!store.is_live(&key));
                model.remove(&live.key);
            } else {
                store.apply(vec![live.clone()]).unwrap();
                model.insert(live.key.clone(), live);
            }
        }
        if round % 2 == 1 {
            store.mark_clean(partition, u64::MAX);
            store.merge().unwrap();
        }
        store.run_once().unwrap();
        check_spaces(&store, partition, &model);
    }
}

#[test]
fn one_batch_has_many_pages_and_a_walk_of_keys_meets_none() {
    const PAGES: u64 = 40_000;
    let (disk, partition) = (FaultyFileSystem::new(), partition_of(b"{one}"));
    let options = Options { max_file_size: 64 << 20, ..quiet(SyncPolicy::Always) };
    let pages = (0..PAGES).map(|number| value(&key_in(Space::Pages, number), number + 1, b"page"));
    open(&disk, &options).apply(pages.chain([head(b"{one}", PAGES + 1)]).collect()).unwrap();
    let store = open(&disk, &options);
    let page = store.space_page(partition, Space::Keys(0), 0, 10, |_| true).unwrap();
    assert_eq!((page.keys.len(), page.next), (1, None));
    let (mut entries, mut next) = (Vec::new(), Some(0));
    while let Some(from) = next {
        let page;
        (page, next) = store.inventory_page(partition, from);
        assert!(page.len() as u64 <= PAGES / 2);
        entries.extend(page);
    }
    assert!(entries.len() as u64 == PAGES + 1 && entries.is_sorted_by(|a, b| a.position < b.position));
}

#[test]
fn keys_with_large_values_of_any_length_are_listed() {
    let (disk, partition) = (FaultyFileSystem::new(), partition_of(b"{one}"));
    let store = open(&disk, &Options { max_file_size: 64 << 20, ..quiet(SyncPolicy::Always) });
    let lengths = (0..8).map(|step| (512 << 10) - 60 + 10 * step).chain([1 << 20, 1_234_567]);
    for (len, version) in lengths.zip(1..) {
        store.apply(vec![value(format!("{{one}}{len}").as_bytes(), version, &vec![7; len])]).unwrap();
        let page = store.space_page_by_flags(partition, Space::Keys(0), 0, 100, None).unwrap();
        assert_eq!(page, store.space_page(partition, Space::Keys(0), 0, 100, |_| true).unwrap());
        assert_eq!(page.keys.len() as u64, version);
    }
}

#[test]
fn range_of_a_database_has_its_keys_only_in_the_order_of_their_names() {
    let disk = FaultyFileSystem::new();
    let options = Options { index: Index::Ordered, ..quiet(SyncPolicy::Never) };
    let mut names: Vec<Vec<u8>> = (0..40).map(|number| format!("{{one}}{number}").into_bytes()).collect();
    names.extend([&b""[..], b"\0a{one}", b"\0z{one}", b"b", b"c", b"\xff"].map(<[u8]>::to_vec));
    names.sort();
    let databases = [(0, Placement::Spread), (0x1ff, Placement::Spread), (0x200, Placement::Together)];
    let stored = |(database, placement)| names.iter().map(move |name| stored_key(database, placement, name));
    let internal = [Space::Pages, Space::Roots, Space::Other].map(|space| key_in(space, 1));
    let records = databases.into_iter().flat_map(stored).chain(internal).map(|key| value(&key, 1, b""));
    let (mut store, all) = (open(&disk, &options), all_partitions().collect::<Vec<_>>());
    store.apply(records.collect()).unwrap();
    for _ in 0..2 {
        for (database, placement) in databases {
            for (end, count) in [(Bound::Unbounded, names.len()), (Bound::Excluded(&b"c"[..]), 4)] {
                let (mut found, mut start) = (Vec::new(), Some(Bound::Unbounded::<Bytes>));
                while let Some(from) = start {
                    let from = from.as_ref().map(|key| &key[..]);
                    let page = store.database_range_page(database, placement, &all, from, end, 7).unwrap();
                    found.extend(page.keys.into_iter().map(|info| info.key));
                    start = page.next.map(Bound::Excluded);
                }
                assert_eq!(found, names[..count], "database {database}");
            }
        }
        let whole = store.range_page(None, Bound::Unbounded, Bound::Unbounded, 1000).unwrap();
        assert_eq!(whole.keys.len(), databases.len() * names.len());
        drop(store);
        store = open(&disk, &options);
    }
}
