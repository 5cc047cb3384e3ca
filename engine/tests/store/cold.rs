//! Records outside the page cache: who reads them, and what that leaves in the cache.

use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caskade_engine::cold::{Loaded, Loader, if_cached};
use caskade_engine::options::Index;
use caskade_engine::replicated::{DueCursor, Store, position_of};
use caskade_engine::scan::KeyInfo;
use caskade_engine::slots::{all_partitions, partition_of};
use caskade_engine::spaces::Space;
use caskade_engine::testing::{Fault, FaultyFileSystem, FileCall};
use caskade_engine::{Options, Record};

/// Returns records of one partition, whose values have these lengths.
fn records(round: u64, lengths: impl IntoIterator<Item = usize>) -> Vec<Record> {
    let record = |(number, len): (u64, usize)| Record {
        key: format!("{{tag}}{number}").into(),
        version: round * 1_000_000 + number,
        expiry_ms: 0,
        user_flags: 0,
        value: Some((0..len as u64).map(|at| (at * 31 + number + round) as u8).collect()),
    };
    (0..).zip(lengths).map(record).collect()
}

fn options(path: impl AsRef<Path>) -> Options {
    let mut options = Options::new(path.as_ref());
    options.background = false;
    options
}

fn open(disk: &FaultyFileSystem) -> Store {
    Store::open_on(Arc::new(disk.clone()), options("/store")).unwrap().0
}

/// Opens a store on real files, which are outside the page cache unless their file system is in memory.
fn reopen_cold(store: Store, folder: &Path) -> Store {
    store.close().unwrap();
    let store = Store::open(options(folder)).unwrap().0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let file = std::fs::File::open(entry.unwrap().path()).unwrap();
        file.sync_all().unwrap();
        #[cfg(target_os = "linux")]
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }
    store
}

fn copy(store: &Store, all: &[Record]) -> Vec<Record> {
    let positions: Vec<u64> = all.iter().map(|record| position_of(&record.key)).collect();
    let (copied, _) = store.copy_page(partition_of(b"tag"), &positions, u64::MAX).unwrap();
    copied.into_iter().map(|(record, _)| record).collect()
}

#[test]
fn overwrite_reads_nothing_also_after_a_start_a_crash_and_a_merge() {
    let overwrite = |disk: &FaultyFileSystem, store: &Store, round| {
        disk.inject(Fault::io_error(FileCall::Read, 0).lasting());
        let (batch, singles) = (records(round, [10; 50]), records(round + 1, [10; 50]));
        store.apply(batch).unwrap();
        singles.iter().for_each(|record| store.apply(vec![record.clone()]).unwrap());
        assert_eq!(disk.clear_faults(), 0, "round {round} has read");
        assert_eq!(store.partition_stats(partition_of(b"tag")).live_keys, 50);
        assert_eq!(copy(store, &singles), singles);
    };
    let disk = FaultyFileSystem::new();
    let store = open(&disk);
    overwrite(&disk, &store, 1);
    store.merge().unwrap();
    overwrite(&disk, &store, 3);
    let killed = disk.killed();
    overwrite(&killed, &open(&killed), 5);
    store.close().unwrap();
    overwrite(&disk, &open(&disk), 7);
}

#[test]
fn loaded_record_counts_only_while_it_is_the_newest() {
    let disk = FaultyFileSystem::new();
    let (store, all, mut loaded) = (open(&disk), records(1, [10; 3]), Loaded::default());
    store.apply(all.clone()).unwrap();
    assert_eq!(store.read_cached(&all[0].key).unwrap().unwrap().as_ref(), Some(&all[0]));
    disk.evict();
    assert_eq!(store.read_cached(b"absent").unwrap().unwrap(), None);
    assert!(store.read_cached(&all[0].key).is_none());
    store.load(all[..2].iter().map(|record| &record.key[..]), &mut loaded);
    let found = || Vec::from_iter(all.iter().filter_map(|record| store.read_loaded(&record.key, &loaded)));
    assert_eq!(found(), all[..2]);
    store.apply(records(2, [10])).unwrap();
    assert_eq!(found(), all[1..2]);
    store.drop_partitions(&[partition_of(b"tag")]).unwrap();
    assert_eq!(found(), []);
}

#[test]
fn walks_that_must_not_wait_read_no_cold_record() {
    let (disk, partition) = (FaultyFileSystem::new(), partition_of(b"tag"));
    let store = open(&disk);
    store.apply(records(1, [10; 200])).unwrap();
    let keys = || store.keys_page(partition, 0, 1000).ok().map(|page| page.keys.len());
    let changes = || store.changes(partition, 0, u64::MAX).ok().map(|page| page.records.len());
    for walk in [&keys as &dyn Fn() -> Option<usize>, &changes] {
        disk.evict();
        disk.inject(Fault::io_error(FileCall::Read, 0).lasting());
        assert_eq!(if_cached(walk), None);
        assert_eq!(disk.clear_faults(), 0);
        assert_eq!(walk(), Some(200));
        assert_eq!(if_cached(walk), Some(Some(200)));
    }
    assert_eq!(store.damaged_files(), [0; 0]);
}

#[test]
fn records_of_any_length_and_alignment_are_read_together_from_real_files() {
    let folder = tempfile::tempdir().unwrap();
    let all = records(1, (0..300).map(|number| [0, 1, 4000, 4096, 32 << 10, 70_001][number % 6] + number));
    let store = Store::open(options(&folder)).unwrap().0;
    store.apply(all.clone()).unwrap();
    let (store, mut loaded) = (reopen_cold(store, folder.path()), Loaded::default());
    store.load(all.iter().map(|record| &record.key[..]), &mut loaded);
    assert!(all.iter().all(|record| store.read_loaded(&record.key, &loaded).as_ref() == Some(record)));
    let store = reopen_cold(store, folder.path());
    store.set_cacheable_bytes(0);
    assert!(copy(&store, &all) == all);
}

#[test]
#[cfg(all(target_os = "linux", not(caskade_portable)))]
fn scrubs_copies_and_merges_leave_cold_records_outside_the_page_cache() {
    let folder = tempfile::tempdir().unwrap();
    let (store, all) = (Store::open(options(&folder)).unwrap().0, records(2, [16 << 10; 400]));
    let fill = |all: &[Record]| all.iter().for_each(|record| store.apply(vec![record.clone()]).unwrap());
    fill(&records(1, [16 << 10; 100]));
    fill(&all);
    let store = reopen_cold(store, folder.path());
    store.set_cacheable_bytes(0);
    let cold = || all.iter().filter(|record| store.is_cold(&record.key)).count();
    // The kernel may keep some pages, such as those around the header of a file.
    let cold_min = cold() / 2;
    assert!(copy(&store, &all) == all);
    assert!(cold() >= cold_min, "a copy has filled the cache");
    store.merge().unwrap();
    assert!(cold() >= cold_min, "a merge has filled the cache");
    let scrubbed: u64 = store.sealed_files().iter().map(|file| store.scrub(*file, 0, u64::MAX).bytes).sum();
    assert!((400 << 14..500 << 14).contains(&scrubbed), "{scrubbed}");
    assert!(cold() >= cold_min, "a scrub has filled the cache");
}

/// Returns a store with these records in one real file, and that file; `None` without io_uring.
#[expect(clippy::print_stderr, reason = "a skipped test says so")]
fn store_for_loader(folder: &Path, all: &[Record]) -> Option<(Store, PathBuf)> {
    assert_eq!(Loader::<()>::new().is_ok(), caskade_engine::uring::check().is_ok());
    caskade_engine::uring::check().inspect_err(|_| eprintln!("skipped: io_uring is unavailable")).ok()?;
    let store = Store::open(options(folder)).unwrap().0;
    store.apply(all.to_vec()).unwrap();
    let store = reopen_cold(store, folder);
    // The probe opens the file, as it does before each load of a node.
    store.is_cold(&all[0].key);
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let data = paths.filter(|path| path.extension().is_some_and(|extension| extension == "data"));
    Some((store, data.max_by_key(|path| path.metadata().unwrap().len()).unwrap()))
}

/// Starts as many loads as a loader takes, runs `meanwhile`, and returns each record with its loaded one.
fn load_beside<'a>(
    store: &Store,
    all: &'a [Record],
    is_busy: bool,
    meanwhile: impl FnOnce(),
) -> Vec<(&'a Record, Option<Record>)> {
    let mut loader = Loader::new().unwrap();
    let started =
        all.iter().filter(|it| store.queue_load(&mut loader, &it.key, is_busy, *it).is_none()).count();
    meanwhile();
    let mut ended = Vec::new();
    while ended.len() < started {
        let _ = loader.submit();
        std::thread::yield_now();
        ended.extend(loader.pop().map(|(record, loaded)| (record, store.read_loaded(&record.key, &loaded))));
    }
    assert!(loader.pop().is_none() && !loader.is_full());
    ended
}

#[test]
fn loader_reads_any_length_and_alignment_up_to_the_end_of_the_file_and_returns_the_excess() {
    let folder = tempfile::tempdir().unwrap();
    let mut all = records(1, (0..300).map(|number| [70_001, 0, 400, 4000, 32 << 10, 1][number % 6] + number));
    let Some((store, _)) = store_for_loader(folder.path(), &all) else { return };
    for is_busy in [true, true, false, false] {
        let ended = load_beside(&store, &all, is_busy, || ());
        assert_eq!(ended.len(), 128);
        assert!(ended.iter().all(|(record, loaded)| loaded.as_ref() == Some(record)));
        all.reverse();
    }
    assert_eq!(store.queue_load(&mut Loader::new().unwrap(), b"absent", true, 7), Some(7));
}

#[test]
fn load_yields_nothing_of_a_record_that_is_replaced_moved_damaged_or_cut_meanwhile() {
    let open = |path: &Path| std::fs::OpenOptions::new().write(true).open(path).unwrap();
    for (fault, is_busy) in (0..4).flat_map(|fault| [(fault, true), (fault, false)]) {
        let (folder, all) = (tempfile::tempdir().unwrap(), records(1, [10_000; 20]));
        let Some((store, path)) = store_for_loader(folder.path(), &all) else { return };
        let ended = load_beside(&store, &all, is_busy, || match fault {
            0 => store.apply(records(2, [10_000; 5])).unwrap(),
            1 => {
                store.apply(records(2, [10_000; 15])).unwrap();
                store.merge().unwrap();
            }
            2 => open(&path).write_all_at(b"damage", 5000).unwrap(),
            _ => open(&path).set_len(35_000).unwrap(),
        });
        assert!(ended.iter().all(|(record, loaded)| loaded.iter().all(|loaded| loaded == *record)));
        let whole = ended.iter().filter(|(_, loaded)| loaded.is_some()).count();
        assert_eq!((ended.len(), whole), (20, [15, 0, 19, 3][fault]), "fault {fault}");
    }
}

#[test]
fn loads_of_a_busy_thread_bring_only_some_records_into_the_page_cache() {
    let (folder, all) = (tempfile::tempdir().unwrap(), records(1, [10_000; 128]));
    let Some((store, _)) = store_for_loader(folder.path(), &all) else { return };
    let cold = || all.iter().filter(|record| store.is_cold(&record.key)).count();
    // The kernel may keep or drop some pages by itself.
    let half = cold() / 2;
    load_beside(&store, &all, true, || ());
    assert!((half..all.len()).contains(&cold()));
    load_beside(&store, &all, false, || ());
    assert!(cold() <= half);
}

/// Returns a cold store with 6,000 expiring keys and some replaced records, spread or in one partition.
fn with_scattered_keys(
    tag: &str,
    has_hints: bool,
    value_bytes: usize,
) -> (FaultyFileSystem, Store, Vec<Record>) {
    let disk = FaultyFileSystem::new();
    let store = open(&disk);
    let round = |round: u64| {
        let named = |(number, record): (u64, Record)| Record {
            key: format!("{tag}{number}").into(),
            expiry_ms: round * 10_000 + number,
            user_flags: number % 2,
            ..record
        };
        Vec::from_iter((0..).zip(records(round, [value_bytes; 6000])).map(named))
    };
    for record in round(1).into_iter().take(500).chain(round(2)) {
        store.apply(vec![record]).unwrap();
    }
    if has_hints {
        store.write_all_hints().unwrap();
    }
    disk.evict();
    (disk, store, round(2))
}

/// Returns the keys that a walk lists, and calls `between` after each page.
fn walk(store: &Store, kind: &str, mut between: impl FnMut()) -> Vec<KeyInfo> {
    let mut found = Vec::new();
    let is_odd: Option<&dyn Fn(u64) -> bool> = (kind == "typed").then_some(&|flags| flags == 1);
    for partition in all_partitions() {
        let (mut position, mut due) = (Some(0), Some(DueCursor::default()));
        while let Some((from, due_from)) = position.zip(due) {
            if kind == "due" {
                let page = store.due_page(partition, u64::MAX, due_from, 100);
                found.extend(page.keys);
                due = page.next;
            } else {
                let page = store.space_page_by_flags(partition, Space::Keys(0), from, 100, is_odd).unwrap();
                found.extend(page.keys);
                position = page.next;
            }
            between();
        }
    }
    found.sort_by_key(|key| key.version);
    found
}

fn names_of(records: &[Record], kind: &str) -> Vec<KeyInfo> {
    let listed = records.iter().filter(|it| kind != "typed" || it.user_flags == 1);
    listed.map(|it| KeyInfo { key: it.key.clone(), expiry_ms: it.expiry_ms, version: it.version }).collect()
}

#[test]
fn walks_need_one_call_for_many_cold_keys_with_hints_and_without() {
    for (tag, has_hints) in [("", true), ("", false), ("{tag}", true), ("{tag}", false)] {
        for kind in ["scan", "typed", "due"] {
            let (disk, store, all) = with_scattered_keys(tag, has_hints, 200);
            let before = disk.calls();
            assert_eq!(walk(&store, kind, || ()), names_of(&all, kind), "{kind}");
            let calls = disk.calls() - before;
            assert!((1..=300).contains(&calls), "{kind} of '{tag}', hints: {has_hints}: {calls} calls");
        }
    }
}

#[test]
fn walk_by_flags_needs_one_call_for_many_large_values() {
    let disk = FaultyFileSystem::new();
    let store = open(&disk);
    let flagged = |record: Record| Record { user_flags: record.version % 2, ..record };
    let all = Vec::from_iter(records(1, [40_000; 400]).into_iter().map(flagged));
    all.iter().for_each(|record| store.apply(vec![record.clone()]).unwrap());
    store.write_all_hints().unwrap();
    disk.evict();
    let before = disk.calls();
    assert_eq!(walk(&store, "typed", || ()), names_of(&all, "typed"));
    assert!(disk.calls() - before <= 20, "{} calls", disk.calls() - before);
}

#[test]
fn walks_through_a_huge_partition_read_its_hints_for_a_window_that_grows_with_the_store() {
    // The hints are too long for a usual window.
    const KEYS: u64 = 100_000;
    let disk = FaultyFileSystem::new();
    let store = open(&disk);
    let record = |number: u64| Record {
        key: format!("{{tag}}{number:020}").into(),
        version: number + 1,
        expiry_ms: 1 + number * 7919 % KEYS,
        user_flags: 0,
        value: Some(vec![0; 200].into()),
    };
    let all = Vec::from_iter((0..KEYS).map(record));
    all.chunks(100).for_each(|batch| store.apply(batch.to_vec()).unwrap());
    store.write_all_hints().unwrap();
    for kind in ["scan", "due"] {
        disk.evict();
        let before = disk.calls();
        assert!(walk(&store, kind, || ()) == names_of(&all, kind), "{kind}");
        let calls = disk.calls() - before;
        assert!(calls < KEYS / 20, "{kind}: {calls} calls");
    }
}

#[test]
fn range_of_keys_reads_no_record() {
    let disk = FaultyFileSystem::new();
    let mut options = options("/store");
    options.index = Index::Ordered;
    let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
    let mut all = records(1, [10; 10]);
    (0..).zip(&mut all).for_each(|(number, record)| record.expiry_ms = number % 3 * 1000);
    store.apply(all.clone()).unwrap();
    disk.evict();
    let before = disk.calls();
    let page = store.range_page(None, Bound::Unbounded, Bound::Unbounded, 100).unwrap();
    assert_eq!((page.keys, disk.calls()), (names_of(&all, "range"), before));
}

#[test]
fn names_that_were_read_ahead_count_only_for_their_records() {
    for kind in ["scan", "due"] {
        let (disk, store, mut all) = with_scattered_keys("", true, 10);
        let mut pages = 0;
        let found = walk(&store, kind, || {
            pages += 1;
            if pages == 100 {
                for record in all.iter_mut().filter(|it| partition_of(&it.key) > 900) {
                    (record.version, record.expiry_ms) = (record.version + 1_000_000, record.expiry_ms + 7);
                    store.apply(vec![record.clone()]).unwrap();
                }
            } else if pages == 500 {
                store.merge().unwrap();
            }
            disk.evict();
        });
        all.sort_by_key(|record| record.version);
        assert_eq!(found, names_of(&all, kind), "{kind}");
    }
}

#[test]
fn damaged_or_unreadable_hint_changes_no_walk() {
    let (disk, store, all) = with_scattered_keys("", true, 200);
    let hint = disk.files().into_iter().find(|path| path.to_string_lossy().ends_with("hint")).unwrap();
    let mut bytes = disk.read_file(&hint).unwrap();
    bytes.iter_mut().skip(50_000).step_by(1001).for_each(|byte| *byte ^= 1);
    disk.write_file(&hint, &bytes).unwrap();
    assert_eq!(walk(&store, "scan", || ()), names_of(&all, "scan"));
    disk.evict();
    disk.inject(Fault::io_error(FileCall::Read, 0).on("hint").lasting());
    assert_eq!(walk(&store, "due", || ()), names_of(&all, "due"));
    assert!(disk.clear_faults() > 0, "no hint was read");
}
