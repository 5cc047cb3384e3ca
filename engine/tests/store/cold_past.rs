//! An undo or an inheritance whose records are outside the page cache: it reads long stretches, and has the
//! results of a walk that reads each record, whatever happens to its temporary file.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_engine::history::HistoryLimits;
use caskade_engine::inheritance::{Extent, FormerRecord, Missing, MissingStep, Start};
use caskade_engine::options::{Budget, Compression};
use caskade_engine::past::{ChangedKey, ChangedKeys, ChangedWalk, Spools};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::spaces::{TreeId, page_key};
use caskade_engine::testing::{Fault, FaultyFileSystem, FileCall};
use caskade_engine::{HEAD, Options, ReadError, Record};

const KEYS: u64 = 6_000;
const VALUE_BYTES: usize = 300;

/// The heads of these tests are their tree ids.
fn tree_in(record: &Record) -> Option<TreeId> {
    let value = record.value.as_deref().filter(|_| record.user_flags & HEAD != 0)?;
    Some(TreeId::from_be_bytes(value.try_into().ok()?))
}

struct Harmed {
    disk: FaultyFileSystem,
    store: Store,
    partitions: Vec<Partition>,
    spools: Arc<Spools>,
    now_ms: Arc<AtomicU64>,
    tags: u64,
}

impl Harmed {
    /// After the time 2,000, keys in so many partitions were deleted, changed, written again as they were,
    /// or created.
    fn new(tags: u64) -> Self {
        Self::with(tags, Options { max_file_size: 1 << 20, ..Options::new("/store") })
    }

    fn with(tags: u64, options: Options) -> Self {
        let disk = FaultyFileSystem::new();
        let options = Options { background: false, ..options };
        let compresses = options.compression == Compression::On;
        let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
        let now_ms = Arc::new(AtomicU64::new(1_000));
        let clock = Arc::clone(&now_ms);
        store.set_clock(move || Some(clock.load(Ordering::Relaxed)));
        store.set_history(HistoryLimits { keep_ms: u64::MAX, bytes_max: u64::MAX }).unwrap();
        let record = |number: u64, version, content: Option<u64>| Record {
            key: format!("{{{}}}{number}", number % tags).into(),
            version,
            expiry_ms: 0,
            user_flags: number % 3,
            value: content.map(|content| format!("{content:0VALUE_BYTES$}").into()),
        };
        (0..KEYS).for_each(|it| store.apply(vec![record(it, 1 + it, Some(it))]).unwrap());
        if compresses {
            store.allow_compression();
            store.merge().unwrap();
        }
        now_ms.store(3_000, Ordering::Relaxed);
        for number in 0..KEYS {
            let version = 1 + KEYS + number;
            let harm = match number / tags % 4 {
                0 => Record { user_flags: 0, ..record(number, version, None) },
                1 => record(number, version, Some(number + 1)),
                2 => record(number, version, Some(number)),
                _ => record(KEYS * tags + number, version, Some(0)),
            };
            store.apply(vec![harm]).unwrap();
        }
        store.write_all_hints().unwrap();
        let mut partitions =
            Vec::from_iter((0..tags).map(|tag| partition_of(format!("{{{tag}}}").as_bytes())));
        partitions.sort_unstable();
        partitions.dedup();
        Self { disk, store, partitions, spools: Arc::new(Spools::new(tree_in)), now_ms, tags }
    }

    /// Writes a value of 64 KiB that no walk asks for.
    fn write_other(&self, number: u64) {
        let (key, value) = (format!("other{number}").into(), Some(vec![1; 64 << 10].into()));
        let record = Record { key, version: 3 * KEYS + number, expiry_ms: 0, user_flags: 0, value };
        self.store.apply(vec![record]).unwrap();
    }

    fn calls_of_a_walk(&self) -> u64 {
        let before = self.disk.calls();
        self.walk(false, || ());
        self.disk.calls() - before
    }

    /// Returns the changed keys, and calls `between` after each page.
    fn walk(&self, reads_ahead: bool, mut between: impl FnMut()) -> Vec<ChangedKey> {
        let mut found = Vec::new();
        for &partition in &self.partitions {
            let (mut walk, mut next) = (ChangedWalk::default(), Some(0));
            while let Some(from) = next {
                walk.expect(if reads_ahead { self.partitions.clone() } else { Vec::new() }, &self.spools);
                let question = ChangedKeys { after_ms: 2_000, until_ms: 4_000, prefix: "".into(), from };
                let page = self.store.walk_changed_keys(partition, &question, &mut walk).unwrap();
                found.extend(page.keys);
                next = page.next;
                between();
            }
        }
        found
    }

    /// Returns the former records of these partitions, and calls `between` after each step.
    fn bequeath(
        &self,
        partitions: &[Partition],
        reads_ahead: bool,
        mut between: impl FnMut(),
    ) -> Vec<FormerRecord> {
        let expected = if reads_ahead { &self.partitions[..] } else { &[] };
        let extent = Extent { since_ms: 2_000, up_to: u64::MAX };
        let mut found = Vec::new();
        for &partition in partitions {
            let mut next = Some(Start::default());
            while let Some(start) = next {
                let offered = self.store.offer_history(partition, extent, start, 4_000).unwrap();
                let is_former = |index: &u32| offered.offer.versions[*index as usize].1 < 2_000;
                let indices = (0..offered.offer.versions.len() as u32).filter(is_former);
                let is_replaced =
                    |index: &u32| (offered.offer.versions[*index as usize].0 - 1) / self.tags % 4 < 3;
                let indices = Vec::from_iter(indices.filter(is_replaced));
                let mut missing = Missing::new(partition, &offered, &indices).unwrap();
                loop {
                    match missing.step((&self.store, &self.spools), (expected, 1 << 20), 8 << 10) {
                        Ok(MissingStep::Records(records)) if records.is_empty() => break next = offered.next,
                        Ok(MissingStep::Records(records)) => found.extend(records),
                        Ok(MissingStep::Sorted(_)) => {}
                        // A merge has removed a file.
                        Err(ReadError::Io(_)) => break,
                        other => panic!("{other:?}"),
                    }
                    between();
                }
            }
        }
        found.sort_by_key(|former| former.record.version);
        found.dedup();
        found
    }

    fn reads_of(&self, work: impl FnOnce()) -> u64 {
        let reads = Arc::new(AtomicU64::new(0));
        let count = Arc::clone(&reads);
        self.disk.evict();
        self.disk.watch_reads(move || _ = count.fetch_add(1, Ordering::Relaxed));
        work();
        reads.load(Ordering::Relaxed)
    }
}

#[test]
fn changed_keys_need_one_read_for_many_cold_records_also_in_several_spools() {
    for (tags, free_bytes) in [(1, None), (5, None), (1, Some(8 << 20)), (5, Some(8 << 20))] {
        let harmed = Harmed::new(tags);
        let mut expected = Vec::new();
        assert!(harmed.reads_of(|| expected = harmed.walk(false, || ())) > KEYS);
        assert_eq!(expected.len() as u64, KEYS / 4 * 3);
        harmed.disk.set_free_bytes(free_bytes);
        let files = harmed.disk.files();
        let reads = harmed.reads_of(|| assert!(harmed.walk(true, || ()) == expected));
        assert!(reads <= KEYS / 20, "{reads} reads in {tags} partitions with {free_bytes:?} free bytes");
        assert_eq!(harmed.disk.files(), files);
    }
}

#[test]
fn spools_have_the_former_records_of_packed_files() {
    let harmed = Harmed::with(5, Options { compression: Compression::On, ..Options::new("/store") });
    assert!(harmed.store.stats().saved_bytes > 0);
    let plain = Harmed::new(5);
    let changed = plain.walk(true, || ());
    let former = plain.bequeath(&plain.partitions, true, || ());
    assert!(harmed.reads_of(|| assert!(harmed.walk(true, || ()) == changed)) <= KEYS / 20);
    let reads = harmed.reads_of(|| assert!(harmed.bequeath(&plain.partitions, true, || ()) == former));
    assert!(reads <= KEYS / 20, "{reads}");
}

#[test]
fn merges_and_a_full_disk_change_no_page() {
    for page in 0..8 {
        for fills_disk in [false, true] {
            let harmed = Harmed::new(100);
            let expected = harmed.walk(false, || ());
            harmed.disk.evict();
            let mut pages = 0;
            let found = harmed.walk(true, || {
                match (pages == page, fills_disk) {
                    (true, true) => harmed.disk.inject(Fault::disk_full(FileCall::Write, 0).lasting()),
                    (true, false) => drop(harmed.store.merge().unwrap()),
                    (false, _) => {}
                }
                pages += 1;
            });
            assert!(found == expected, "after page {page}; the disk is full: {fills_disk}");
        }
    }
}

#[test]
fn inheritance_needs_one_read_for_many_cold_records_in_any_order_of_partitions() {
    for (tags, free_bytes) in [(1, None), (5, None), (1, Some(4 << 20)), (5, Some(4 << 20))] {
        for is_reversed in [false, true] {
            let harmed = Harmed::new(tags);
            let mut order = harmed.partitions.clone();
            order.sort_by_key(|partition| if is_reversed { !partition } else { *partition });
            let mut expected = Vec::new();
            assert!(harmed.reads_of(|| expected = harmed.bequeath(&order, false, || ())) > KEYS / 2);
            assert_eq!(expected.len() as u64, KEYS / 4 * 3);
            harmed.disk.set_free_bytes(free_bytes);
            let reads = harmed.reads_of(|| assert!(harmed.bequeath(&order, true, || ()) == expected));
            assert!(reads <= KEYS / 20, "{reads} reads in {order:?} with {free_bytes:?} free bytes");
        }
    }
}

#[test]
fn spool_of_an_earlier_inheritance_does_not_divide_the_next_one() {
    let mut harmed = Harmed::new(40);
    let all = harmed.partitions.clone();
    let alone = harmed.reads_of(|| drop(harmed.bequeath(&all, true, || ())));
    harmed.spools = Arc::default();
    harmed.partitions = all.iter().copied().step_by(4).collect();
    harmed.bequeath(&harmed.partitions, true, || ());
    harmed.partitions = all.clone();
    let after = harmed.reads_of(|| drop(harmed.bequeath(&all, true, || ())));
    assert!(after <= alone * 5 / 4, "{after} reads after another inheritance, and {alone} without it");
}

#[test]
fn merges_and_a_full_disk_change_no_inheritance() {
    for step in 0..6 {
        for fills_disk in [false, true] {
            let harmed = Harmed::new(5);
            let expected = harmed.bequeath(&harmed.partitions, false, || ());
            harmed.disk.evict();
            let mut steps = 0;
            let found = harmed.bequeath(&harmed.partitions, true, || {
                match (steps == step, fills_disk) {
                    (true, true) => harmed.disk.inject(Fault::disk_full(FileCall::Write, 0).lasting()),
                    (true, false) => drop(harmed.store.merge().unwrap()),
                    (false, _) => {}
                }
                steps += 1;
            });
            assert!(found == expected, "after step {step}; the disk is full: {fills_disk}");
        }
    }
}

#[test]
fn former_pages_need_one_read_for_many_collections_also_in_several_spools() {
    const TREES: u64 = 1_000;
    const PAGES: u64 = 3;
    let content = |tree: u64, number: u64| Bytes::from(format!("{:01000}", tree * PAGES + number));
    for (tags, free_bytes) in [(1, None), (5, None), (1, Some(12 << 20)), (5, Some(12 << 20))] {
        let harmed = Harmed::new(tags);
        let mut version = 3 * KEYS;
        let mut write = |key: Vec<u8>, user_flags, value| {
            version += 1;
            harmed
                .store
                .apply(vec![Record { key: key.into(), version, expiry_ms: 0, user_flags, value }])
                .unwrap();
        };
        // They are written, get another first page, and are deleted.
        for (time_ms, numbers) in [(5_000, 0..PAGES), (7_000, 0..1), (7_000, 0..0)] {
            harmed.now_ms.store(time_ms, Ordering::Relaxed);
            for tree in 0..TREES {
                let key = format!("{{{}}}tree{tree}", tree % tags).into_bytes();
                let partition = partition_of(&key);
                let head =
                    (!numbers.is_empty()).then(|| Bytes::from(TreeId::from(tree).to_be_bytes().to_vec()));
                write(key, if head.is_some() { HEAD } else { 0 }, head);
                for number in numbers.clone() {
                    let page = content(tree, number + time_ms - 5_000);
                    write(page_key(partition, tree.into(), number), 0, Some(page));
                }
            }
        }
        harmed.store.write_all_hints().unwrap();
        harmed.disk.set_free_bytes(free_bytes);
        let mut trees = 0;
        let mut set_back = |partition, head: Record| {
            let tree = tree_in(&head).unwrap();
            let keys =
                Vec::from_iter((0..PAGES).map(|number| Bytes::from(page_key(partition, tree, number))));
            let is_it = |index: usize, page: &[u8]| content(tree as u64, index as u64) == page;
            let pages =
                harmed.store.read_near_in(&harmed.spools, (partition, &keys), head.version, 1 << 20, is_it);
            assert_eq!(pages.unwrap().into_iter().flatten().count() as u64, PAGES);
            let present = harmed.store.read_cached(&head.key).expect("the deletion is cold");
            assert_eq!(present.unwrap().unwrap().value, None);
            trees += 1;
        };
        let reads = harmed.reads_of(|| {
            for &partition in &harmed.partitions {
                let (mut walk, mut next) = (ChangedWalk::default(), Some(0));
                while let Some(from) = next {
                    walk.expect(harmed.partitions.clone(), &harmed.spools);
                    let question = ChangedKeys { after_ms: 6_000, until_ms: 8_000, prefix: "".into(), from };
                    let page = harmed.store.walk_changed_keys(partition, &question, &mut walk).unwrap();
                    page.keys.into_iter().for_each(|changed| set_back(partition, changed.then.unwrap()));
                    next = page.next;
                }
            }
        });
        assert_eq!(trees, TREES);
        assert!(reads <= TREES / 4, "{reads} reads in {tags} partitions with {free_bytes:?} free bytes");
    }
}

#[test]
fn unused_spool_gives_its_space_back() {
    let harmed = Harmed::new(5);
    harmed.disk.evict();
    let before = harmed.disk.used_bytes();
    harmed.walk(true, || ());
    assert!(harmed.disk.used_bytes() > before + KEYS * VALUE_BYTES as u64);
    (0..=60).for_each(|_| harmed.spools.age(false));
    assert_eq!(harmed.disk.used_bytes(), before);
}

#[test]
fn what_is_written_during_a_walk_is_not_read_again_for_each_partition() {
    let harmed = Harmed::with(100, Options::new("/store"));
    harmed.now_ms.store(5_000, Ordering::Relaxed);
    harmed.write_other(0);
    let few = harmed.calls_of_a_walk();
    (1..200).for_each(|number| harmed.write_other(number));
    let many = harmed.calls_of_a_walk();
    assert!(many < few + 100, "{many} calls after many writes, and {few} after one");
}

#[test]
fn slow_merge_writes_the_hints_that_a_walk_needs() {
    let budget = Budget::new(1);
    let harmed =
        Harmed::with(5, Options { budget: budget.clone(), max_file_size: 1 << 20, ..Options::new("/store") });
    let count = |ending: &str| {
        harmed.disk.files().iter().filter(|it| it.extension() == Some(ending.as_ref())).count()
    };
    std::thread::scope(|scope| {
        let merging = scope.spawn(|| harmed.store.merge());
        while budget.taken() == 0 {
            std::thread::yield_now();
        }
        // These complete one file.
        (0..20).for_each(|number| harmed.write_other(number));
        let (before, began) = (count("hint"), Instant::now());
        harmed.walk(false, || ());
        while count("hint") == before && began.elapsed() < Duration::from_secs(60) {
            std::thread::sleep(Duration::from_millis(10));
        }
        let (after, was_merging) = (count("hint"), !merging.is_finished());
        budget.set_bytes_per_s(0);
        budget.release_waiters();
        assert!(merging.join().unwrap().unwrap().files > 0);
        assert!(after > before && was_merging, "{before} hints, then {after}");
        assert_eq!(count("hint") + 1, count("data"));
    });
}
