//! Merges compress: when they do, what that saves, and that no reader notices.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_engine::cold::{Loaded, Loader};
use caskade_engine::history::HistoryLimits;
use caskade_engine::inspect::{Dumped, InspectOptions, dump_on, inspect_on};
use caskade_engine::options::Compression;
use caskade_engine::replicated::{FileWalk, Outline, Store, position_of};
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::snapshot::restore_on;
use caskade_engine::spaces::Space;
use caskade_engine::testing::{FaultyFileSystem, FileSystem};
use caskade_engine::{HEAD, Options, ReadError, Record, SyncPolicy};

use crate::corruption::damage_by_steps;
use crate::support::{Draw, STORE, open_on, open_store, open_store_on, quiet, tombstone, value};

/// Enough for a dictionary.
const KEYS: u64 = 400;
/// More than a file needs to count as quiet.
const ROUNDS: usize = 33;
/// Offset of a byte in the first copy of a dictionary, and its distance from the end in the second.
const IN_DICTIONARY: usize = 100;

fn options(compression: Compression) -> Options {
    Options { compression, max_file_size: 1 << 20, merge_small_file: 0, ..quiet(SyncPolicy::Never) }
}

fn key(number: u64) -> Vec<u8> {
    format!("{{tag}}{number}").into_bytes()
}

fn partition() -> Partition {
    partition_of(b"tag")
}

/// Returns a record whose value shrinks only with a dictionary. Some are heads, or expire.
fn session(number: u64) -> Record {
    let text = format!(
        r#"{{"user":{},"agent":"Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/140.0",{}:{number}}}"#,
        Draw(number).below(1 << 40),
        r#""roles":["reader","writer"],"locale":"en-GB","theme":"dark","last_page":"/shop/basket","visit""#
    );
    let user_flags = if number % 5 == 1 { HEAD | 3 } else { number % 2 };
    Record { user_flags, expiry_ms: (number % 3) << 50, ..value(&key(number), number + 1, text.as_bytes()) }
}

fn noise(number: u64) -> Record {
    let mut draw = Draw(number << 32);
    value(&key(number), number + 1, &Vec::from_iter((0..300).map(|_| draw.below(256) as u8)))
}

fn sessions(numbers: Range<u64>) -> Vec<Record> {
    numbers.map(session).collect()
}

fn open(disk: &FaultyFileSystem, compression: Compression) -> Store {
    let (store, recovery) = open_store_on(disk, &options(compression)).unwrap();
    assert!(!recovery.is_damaged(), "{recovery:?}");
    store
}

/// Returns a store with these records in one complete file that is not packed.
fn filled(records: &[Record], compression: Compression) -> (FaultyFileSystem, Store) {
    let disk = FaultyFileSystem::new();
    let store = open(&disk, compression);
    store.set_history(HistoryLimits { keep_ms: u64::MAX, bytes_max: u64::MAX }).unwrap();
    store.apply(records.to_vec()).unwrap();
    store.complete_active_file().unwrap();
    (disk, store)
}

fn packed(records: &[Record]) -> (FaultyFileSystem, Store) {
    let (disk, store) = filled(records, Compression::On);
    store.merge().unwrap();
    assert!(store.stats().saved_bytes > 0);
    (disk, store)
}

fn only_file(store: &Store) -> (u64, PathBuf) {
    let [id] = store.sealed_files()[..] else { panic!("{:?}", store.data_files()) };
    (id, Path::new(STORE).join(format!("{id:010}.data")))
}

fn has_all(store: &Store, records: &[Record]) -> bool {
    records.iter().all(|record| store.read(&record.key).unwrap().as_ref() == Some(record))
}

/// Returns the number of the files that so many rounds of the background thread have merged.
fn rounds(store: &Store, count: usize) -> u64 {
    (0..count).map(|_| store.run_once().unwrap().files).sum()
}

#[test]
fn complete_merge_packs_and_unpacks_and_changes_no_figure_of_the_users_bytes() {
    let all = sessions(0..KEYS);
    let (disk, store) = filled(&all, Compression::On);
    let figures = |store: &Store| {
        (store.partition_stats(partition()), store.client_stats(partition()), store.record_bytes(&key(7)))
    };
    let before = figures(&store);
    let plain_bytes = store.stats().disk_bytes;
    assert_eq!(store.merge().unwrap().files, 1);
    let stats = store.stats();
    assert!(stats.disk_bytes < plain_bytes / 2, "{stats:?}");
    assert!((100..125).contains(&stats.disk_per_live_percent()), "{stats:?}");
    assert_eq!((figures(&store), store.merge().unwrap().files), (before, 0));
    let hint = only_file(&store).1.with_extension("hint");
    store.close().unwrap();
    for has_hint in [true, false] {
        let image = disk.killed();
        if !has_hint {
            image.remove(&hint).unwrap();
        }
        let store = open(&image, Compression::Off);
        assert_eq!((figures(&store), store.stats().saved_bytes), (before, stats.saved_bytes));
        assert_eq!(rounds(&store, ROUNDS), 0, "only a complete merge unpacks");
        assert_eq!((store.merge().unwrap().files, store.stats().saved_bytes), (1, 0));
        assert!(has_all(&store, &all) && figures(&store) == before);
    }
}

#[test]
fn quiet_file_is_rewritten_once_and_one_that_is_overwritten_or_does_not_shrink_is_not() {
    let (_, store) = filled(&sessions(0..KEYS), Compression::On);
    for round in 0..3 {
        assert_eq!(rounds(&store, ROUNDS / 2), 0);
        let newer = |record: Record| Record { version: record.version + KEYS, ..record };
        store.apply(sessions(round * 20..round * 20 + 20).into_iter().map(newer).collect()).unwrap();
    }
    assert_eq!((rounds(&store, ROUNDS), rounds(&store, 2 * ROUNDS)), (1, 0));
    assert!(store.stats().saved_bytes > 0);

    let (disk, store) = filled(&Vec::from_iter((0..KEYS).map(noise)), Compression::On);
    assert_eq!(rounds(&store, ROUNDS), 0);
    let reads = count_reads(&disk);
    assert_eq!((rounds(&store, ROUNDS), reads.load(Ordering::Relaxed)), (0, 0), "it is sampled once");
}

fn count_reads(disk: &FaultyFileSystem) -> Arc<AtomicU64> {
    let reads = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&reads);
    disk.evict();
    disk.watch_reads(move || _ = count.fetch_add(1, Ordering::Relaxed));
    reads
}

#[test]
fn record_that_hardly_shrinks_or_is_large_stays_as_it_is() {
    let large = |number: u64, len: usize| value(&key(number), number + 1, &vec![b'x'; len]);
    // Too few for a dictionary, which could hold the noise itself.
    let all = [noise(0), large(1, (128 << 10) + 1), large(2, 128 << 10)];
    let (disk, store) = packed(&all);
    assert!(has_all(&store, &all));
    let (id, _) = only_file(&store);
    store.close().unwrap();
    let plain = dumped(&disk, id).into_iter().filter(|(record, bytes)| record.stored_bytes() <= *bytes);
    assert!(plain.map(|(record, _)| record).eq(all[..2].iter().cloned()));
}

/// Returns the records of a file of a closed store, each with its bytes there.
fn dumped(disk: &FaultyFileSystem, id: u64) -> Vec<(Record, u64)> {
    let mut records = Vec::new();
    let mut note = |item: Dumped| {
        let Dumped::Record(it) = item else { panic!("{item:?}") };
        records.push((it.record, it.bytes));
        ControlFlow::Continue(())
    };
    dump_on(&shared(disk), Path::new(STORE), id, &mut note).unwrap();
    records
}

fn shared(disk: &FaultyFileSystem) -> Arc<dyn FileSystem> {
    Arc::new(disk.clone())
}

#[test]
fn replicated_store_packs_only_with_consent_and_by_default_only_beyond_its_cache() {
    let disk = FaultyFileSystem::new();
    let store = Store::open_on(shared(&disk), options(Compression::On)).unwrap().0;
    store.apply(sessions(0..KEYS)).unwrap();
    let saves = || store.merge().map(|_| store.stats().saved_bytes > 0).unwrap();
    assert!(!saves());
    store.set_merge_options(&options(Compression::Auto)).unwrap();
    store.allow_compression();
    store.set_cacheable_bytes(store.stats().live_bytes);
    assert!(!saves());
    store.set_cacheable_bytes(store.stats().live_bytes - 1);
    assert!(saves());
}

#[test]
fn embedded_engine_changes_the_option_while_it_is_open() {
    let engine = open_on(&FaultyFileSystem::new(), &options(Compression::Auto)).unwrap().0;
    engine.put(b"key", &[7; 5000]).unwrap();
    for compression in [Compression::Auto, Compression::On, Compression::Off] {
        engine.set_compression(compression.to_string().parse().unwrap());
        engine.merge().unwrap();
        assert_eq!(engine.stats().saved_bytes > 4000, compression == Compression::On);
        assert_eq!(engine.get(b"key").unwrap().unwrap(), [7; 5000][..]);
    }
}

#[test]
fn nothing_is_unpacked_while_space_is_low_or_without_room() {
    let (disk, store) = packed(&sessions(0..KEYS));
    store.set_merge_options(&options(Compression::Off)).unwrap();
    disk.set_free_bytes(Some(store.stats().live_bytes));
    assert_eq!(store.merge().unwrap().files, 0);
    disk.set_free_bytes(None);
    store.set_space_low(true);
    store.apply(vec![tombstone(&key(0), 2 * KEYS)]).unwrap();
    assert!(store.merge().unwrap().files > 0 && store.stats().saved_bytes > 0);
}

type Reader = fn(&Store, &[Record]) -> Vec<Record>;

fn positions(all: &[Record]) -> Vec<u64> {
    all.iter().map(|record| position_of(&record.key)).collect()
}

/// One call for each way from a file to a value.
const READERS: [(&str, Reader); 9] = [
    ("by key", |store, all| all.iter().filter_map(|it| store.read(&it.key).unwrap()).collect()),
    ("by position", |store, all| store.read_positions(partition(), &positions(all)).unwrap()),
    ("load", |store, all| {
        let mut loaded = Loaded::default();
        store.load(all.iter().map(|it| &it.key[..]), &mut loaded);
        all.iter().filter_map(|it| store.read_loaded(&it.key, &loaded)).collect()
    }),
    ("page of a copy", |store, all| {
        let (page, _) = store.copy_page(partition(), &positions(all), u64::MAX).unwrap();
        page.into_iter().map(|(record, _)| record).collect()
    }),
    ("pass of a copy", |store, _| {
        let mut walk = store.walk_files();
        let steps = std::iter::from_fn(|| store.continue_walk(&mut walk, 5_000, |_| true));
        let steps = steps.map(|step| Vec::from_iter(step.records.into_iter().map(|(_, record, _)| record)));
        let is_short = |step: &Vec<Record>| step.iter().map(Record::stored_bytes).sum::<u64>() < 5_500;
        steps.inspect(|step| assert!(is_short(step))).flatten().collect()
    }),
    ("chosen records in the order of the files", |store, _| {
        let mut walk = FileWalk::default();
        walk.add_space(store, (partition(), Space::Keys(0)), |_| Some(()));
        std::iter::from_fn(|| walk.step(store)).flatten().map(|(record, ())| record).collect()
    }),
    ("changes in rounds", |store, _| {
        store.set_cacheable_bytes(1 << 10);
        store.next_round(&[(partition(), 0)]).unwrap();
        store.changes(partition(), 0, u64::MAX).unwrap().records
    }),
    ("past", |store, all| {
        all.iter().filter_map(|it| store.read_past(&it.key, it.version).unwrap()).collect()
    }),
    ("rewind", |store, all| {
        store.newest_up_to(partition(), u64::MAX, &BTreeSet::from_iter(positions(all))).unwrap()
    }),
];

#[test]
fn every_reader_returns_the_written_records_from_the_cache_and_from_the_disk() {
    let all = sessions(0..KEYS);
    let (disk, store) = packed(&all);
    for (name, read) in READERS {
        for is_cold in [true, false] {
            if is_cold {
                disk.evict();
            }
            let mut found = read(&store, &all);
            found.sort_by_key(|record| record.version);
            assert!(found == all, "{name}: {} records; cold: {is_cold}", found.len());
        }
    }
    disk.evict();
    let heads = store.space_page_by_flags(partition(), Space::Keys(0), 0, 1000, Some(&|it| it & HEAD != 0));
    assert_eq!(heads.unwrap().keys.len() as u64, KEYS / 5);
    assert_eq!(store.versions_of(&key(3)).unwrap()[0].bytes, store.record_bytes(&key(3)));

    store.snapshot(Path::new("/snapshot")).unwrap();
    restore_on(&shared(&disk), Path::new("/snapshot"), Path::new("/restored")).unwrap();
    let restored = Options { path: "/restored".into(), ..options(Compression::Auto) };
    assert!(has_all(&open_store_on(&disk, &restored).unwrap().0, &all));
    let (id, _) = only_file(&store);
    store.close().unwrap();
    assert!(dumped(&disk, id).into_iter().map(|(record, _)| record).eq(all));
    let found = inspect_on(&shared(&disk), Path::new(STORE), &InspectOptions::default()).unwrap();
    assert!(!found.is_damaged(), "{found:?}");
}

#[test]
fn history_keeps_the_replaced_records_of_a_packed_file() {
    let all = sessions(0..KEYS);
    // Half of a file is copied into the history; a dead file is linked.
    for replaced in [KEYS / 2, KEYS] {
        let (_, store) = packed(&all);
        store
            .apply((0..replaced).map(|number| tombstone(&key(number), KEYS + 1 + number)).collect())
            .unwrap();
        store.merge().unwrap();
        assert!(store.stats().history_bytes > 0);
        assert!(all.iter().all(|it| store.read_past(&it.key, it.version).unwrap().as_ref() == Some(it)));
    }
}

#[test]
fn cold_read_waits_once_and_memory_is_asked_for_the_unpacked_length() {
    let long = value(&key(KEYS), KEYS + 1, &[b'x'; 50_000]);
    let (disk, store) = packed(&[sessions(0..KEYS), vec![long.clone()]].concat());
    assert_eq!(store.read(&long.key).unwrap().as_ref(), Some(&long));
    assert!(store.read_cached_if(&long.key, &|len| len < 50_000).is_none());
    let Outline::Found(outline) = store.read_outline(&long.key, true) else { panic!("it is read whole") };
    assert_eq!(outline, Record { value: Some(Bytes::new()), ..long });
    let reads = count_reads(&disk);
    assert!(store.read_cached(&key(200)).is_none());
    let mut loaded = Loaded::default();
    store.load([&key(200)[..]], &mut loaded);
    assert_eq!(
        (store.read_loaded(&key(200), &loaded), reads.load(Ordering::Relaxed)),
        (Some(session(200)), 1)
    );
}

#[test]
fn real_files_are_read_through_mappings_and_loaders_with_one_open_file() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options {
        path: directory.path().into(),
        max_file_size: 64 << 10,
        max_open_files: 1,
        ..options(Compression::On)
    };
    let all = sessions(0..4 * KEYS);
    let store = open_store(&options);
    all.chunks(100).for_each(|records| store.apply(records.to_vec()).unwrap());
    assert!(store.merge().unwrap().outputs > 1 && store.stats().saved_bytes > 0);
    assert!(has_all(&store, &all));
    let mut loaded = Loaded::default();
    store.load(all.iter().map(|it| &it.key[..]), &mut loaded);
    assert!(all.iter().all(|it| store.read_loaded(&it.key, &loaded).as_ref() == Some(it)));
    store.close().unwrap();
    let store = open_store(&options);
    assert_eq!(store.read_cached(&key(0)).unwrap().unwrap().as_ref(), Some(&all[0]));
    // Not every system has io_uring.
    let Ok(mut loader) = Loader::new() else { return };
    assert!(store.queue_load(&mut loader, &key(0), false, ()).is_none() && loader.submit());
    let ((), loaded) = std::iter::repeat_with(|| loader.pop()).flatten().next().unwrap();
    assert_eq!(store.read_loaded(&key(0), &loaded).as_ref(), Some(&all[0]));
}

#[test]
fn one_whole_dictionary_serves_all_records_and_without_any_they_heal_from_another_copy() {
    let all = sessions(0..KEYS);
    let (sound, store) = packed(&all);
    let (id, path) = only_file(&store);
    store.close().unwrap();
    for (first, second) in [(true, false), (false, true), (true, true)] {
        let disk = sound.killed();
        let mut bytes = sound.read_file(&path).unwrap();
        let end = bytes.len();
        bytes[IN_DICTIONARY] ^= u8::from(first);
        bytes[end - IN_DICTIONARY] ^= u8::from(second);
        disk.write_file(&path, &bytes).unwrap();
        let store = open(&disk, Compression::On);
        let is_lost = matches!(store.read(&key(0)), Err(ReadError::Damaged { .. }));
        assert!(is_lost == (first && second) && (is_lost || has_all(&store, &all)));
        let damaged = store.scrub(id, 0, u64::MAX).damaged;
        let [stretch] = &damaged[..] else { panic!("{damaged:?}") };
        let missed = store.records_within(id, stretch.offset, stretch.bytes);
        assert_eq!(missed.len() as u64, if is_lost { KEYS } else { 0 });
        for (_, entry) in missed {
            let (sender, receiver) = std::sync::mpsc::channel();
            store.restore(session(entry.version - 1), move |done| sender.send(done).unwrap());
            assert!(receiver.recv().unwrap().unwrap());
        }
        assert!(store.retire(id, &damaged));
        store.merge().unwrap();
        assert!(!disk.files().contains(&path) && has_all(&store, &all));
    }
}

#[test]
fn any_damage_to_a_packed_file_is_found_and_yields_no_false_record() {
    let all = Vec::from_iter((0..3).map(|number| value(&key(number), number + 1, &[number as u8; 200])));
    let (sound, store) = packed(&all);
    let (id, path) = only_file(&store);
    store.close().unwrap();
    damage_by_steps(&sound, path.to_str().unwrap(), 3, |image, what| {
        let (store, recovery) = open_store_on(image, &options(Compression::Off)).unwrap();
        assert!(recovery.is_damaged() || !store.scrub(id, 0, u64::MAX).damaged.is_empty(), "{what}");
        // It may fail, but must not remove the last copy of a record.
        let _ = store.merge();
        for record in &all {
            match store.read(&record.key) {
                Ok(None) => assert!(recovery.is_damaged(), "{what}"),
                Ok(Some(found)) => assert_eq!(found, *record, "{what}"),
                Err(error) => assert!(matches!(error, ReadError::Damaged { .. }), "{what}"),
            }
        }
    });
}
