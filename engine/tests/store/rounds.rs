//! Readers that take the changes of all partitions in rounds, from stores that exceed the page cache.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_engine::replicated::{Store, position_of};
use caskade_engine::slots::{Partition, all_partitions, partition_of};
use caskade_engine::testing::FaultyFileSystem;
use caskade_engine::{Options, Record, SyncPolicy, Version};

const KEYS: u64 = 40_000;

/// A store, and a model of its records.
struct Filled {
    disk: FaultyFileSystem,
    store: Store,
    model: BTreeMap<Bytes, Record>,
    version: Version,
}

impl Filled {
    fn new() -> Self {
        let disk = FaultyFileSystem::new();
        let mut options = Options::new("/store");
        (options.background, options.max_file_size, options.max_value_bytes) = (false, 2 << 20, 1 << 16);
        options.sync = SyncPolicy::Never;
        let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
        store.set_cacheable_bytes(2 << 20);
        Self { disk, store, model: BTreeMap::new(), version: 0 }
    }

    fn write(&mut self, keys: impl IntoIterator<Item = String>) {
        for key in keys {
            self.version += 1;
            let value = Some(format!("{:0300}", self.version).into());
            let record =
                Record { key: key.into(), version: self.version, expiry_ms: 0, user_flags: 0, value };
            self.store.apply(vec![record.clone()]).unwrap();
            self.model.insert(record.key.clone(), record);
        }
    }

    /// Reads all changes as `caskctl` does, and compares them. Returns the reads of the disk.
    fn read_in_rounds(&mut self, mut between: impl FnMut(&mut Self)) -> u64 {
        let reads = Arc::new(AtomicU64::new(0));
        let counted = reads.clone();
        self.disk.watch_reads(move || _ = counted.fetch_add(1, Ordering::Relaxed));
        let mut asked: Vec<(Partition, Version)> = all_partitions().map(|it| (it, 0)).collect();
        let mut found = BTreeMap::new();
        for round in 0.. {
            assert!(round < 200, "the rounds do not end");
            self.disk.evict();
            let portions = self.store.next_round(&asked).unwrap();
            between(self);
            for ((partition, after), portion) in asked.iter_mut().zip(portions).filter(|it| it.1.changes > 0)
            {
                let page = self.store.found_changes(*partition, *after, u64::MAX, portion.changes as usize);
                let Some(page) = page.unwrap() else { continue };
                assert!(page.records.is_sorted_by_key(|record| record.version));
                found.extend(page.records.into_iter().map(|record| (record.key.clone(), record)));
                *after = page.up_to;
            }
            if asked.iter().all(|(it, after)| *after >= self.store.partition_stats(*it).highest_version) {
                break;
            }
        }
        assert!(found == self.model, "{} of {} keys, or other values", found.len(), self.model.len());
        reads.load(Ordering::Relaxed)
    }
}

fn in_order() -> impl Iterator<Item = String> {
    (0..KEYS).map(|key| format!("key{key}"))
}

fn at_random(seed: u64, count: u64) -> impl Iterator<Item = String> {
    (0..count).map(move |number| format!("key{}", position_of(format!("{seed} {number}").as_bytes()) % KEYS))
}

fn by_partition() -> Vec<String> {
    let mut keys = Vec::from_iter(in_order());
    keys.sort_by_key(|key| partition_of(key.as_bytes()));
    keys
}

#[test]
fn rounds_need_one_read_for_many_records_however_the_files_came_about() {
    type Fill = fn(&mut Filled);
    let layouts: [(&str, Fill); 6] = [
        ("written once", |it| it.write(in_order())),
        ("overwritten and merged", |it| {
            for seed in 0..4 {
                it.write(at_random(seed, KEYS / 2));
                it.store.run_once().unwrap();
            }
        }),
        ("restored", |it| it.write(by_partition())),
        ("restored and overwritten", |it| it.write(by_partition().into_iter().chain(at_random(1, KEYS / 2)))),
        ("together", |it| it.write(in_order().map(|key| format!("{{home}}{key}")))),
        ("one busy partition", |it| {
            it.write(in_order().flat_map(|key| [format!("{{home}}{key}"), key]).take(50_000))
        }),
    ];
    for (layout, fill) in layouts {
        let mut filled = Filled::new();
        fill(&mut filled);
        let reads = filled.read_in_rounds(|_| {});
        let keys = filled.model.len() as u64;
        assert!((1..keys / 20).contains(&reads), "{layout}: {reads} reads for {keys} keys");
    }
}

#[test]
fn records_of_a_round_count_only_while_they_are_present() {
    let mut filled = Filled::new();
    filled.write(in_order().take(20_000));
    let mut round = 0;
    filled.read_in_rounds(|filled| {
        round += 1;
        if round < 4 {
            filled.write(at_random(round, 3_000));
            filled.store.merge().unwrap();
        }
    });
}

#[test]
fn store_that_fits_into_the_page_cache_advises_no_rounds() {
    let mut filled = Filled::new();
    filled.write(in_order().take(100));
    assert_eq!(filled.store.next_round(&[(0, 0)]), None);
}
