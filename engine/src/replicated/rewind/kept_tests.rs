//! Compares the states that merges keep with a model.

use std::sync::atomic::{AtomicU64, Ordering};

use super::*;
use crate::options::{Compression, Options};
use crate::slots::partition_of;
use crate::testing::FaultyFileSystem;

type Values = BTreeMap<Bytes, Option<Bytes>>;

struct Trial {
    disk: FaultyFileSystem,
    store: Store,
    /// The digest and the values of each version.
    states: Vec<(u64, Values)>,
}

fn open(disk: &FaultyFileSystem) -> Store {
    open_with(disk, 0)
}

fn open_with(disk: &FaultyFileSystem, reserve_bytes: u64) -> Store {
    let mut options = Options::new("/store");
    options.background = false;
    options.map_files = false;
    options.reserve_bytes = reserve_bytes;
    let store = Store::open_on(Arc::new(disk.clone()), options).unwrap().0;
    store.set_frees_tombstones(true);
    store.await_kept_states();
    store
}

fn partition() -> Partition {
    partition_of(b"{a}")
}

impl Trial {
    fn new() -> Self {
        let disk = FaultyFileSystem::new();
        Self { store: open(&disk), disk, states: vec![(0, Values::new())] }
    }

    fn highest(&self) -> u64 {
        self.states.len() as u64 - 1
    }

    fn write(&mut self, key: u64, has_value: bool) {
        let version = self.highest() + 1;
        let key = Bytes::from(format!("{{a}}{key}"));
        let value = has_value.then(|| Bytes::from(format!("{version:1000}")));
        let mut values = self.states.last().unwrap().1.clone();
        values.insert(key.clone(), value.clone());
        self.store.apply(vec![Record { key, version, expiry_ms: 0, user_flags: 0, value }]).unwrap();
        self.states.push((self.store.partition_stats(partition()).digest, values));
    }

    fn keep(&self, confirmed: u64, earlier: &[u64]) {
        let states = KeptStates { confirmed, earlier: earlier.to_vec(), final_from: u64::MAX };
        self.store.keep_states(move |_| states.clone());
    }

    fn has_state(&self, version: u64) -> bool {
        let (digest, values) = &self.states[version as usize];
        let positions = self.states.last().unwrap().1.keys().map(|key| position_of(key)).collect();
        let found = self.store.records_at(partition(), version, *digest, &positions).unwrap();
        found.is_some_and(|all| all.iter().all(|it| it.value == values.get(&it.key).cloned().flatten()))
    }

    fn stored_values(&self) -> u64 {
        self.store.0.files.all().iter().map(|file| file.len()).sum::<u64>() / 1000
    }
}

#[test]
fn needed_records_of_a_packed_file_are_copied() {
    let mut trial = Trial::new();
    trial.store.allow_compression();
    trial.store.0.merges.set_compression(Compression::On);
    for _ in 0..2 {
        (0..10).for_each(|key| trial.write(key, true));
        trial.keep(10, &[]);
        assert!(trial.store.merge().unwrap().files > 0 && trial.store.stats().saved_bytes > 0);
    }
    trial.store = open(&trial.disk.killed());
    assert!(trial.has_state(10));
}

#[test]
fn kept_states_survive_merges_and_power_losses_and_revive_no_key() {
    let seeds: u64 = if std::env::var_os("CASKADE_ALL_CASES").is_some() { 12 } else { 2 };
    for seed in 0..seeds {
        let mut trial = Trial::new();
        let mut confirmed = 0;
        let mut earlier = Vec::new();
        for step in 0..120_u64 {
            let drawn = position_of(format!("{seed} {step}").as_bytes());
            match drawn % 16 {
                0 => drop(trial.store.merge().unwrap()),
                1 | 2 => {
                    trial.store.write_all_hints().unwrap();
                    trial.store.run_once().unwrap();
                }
                3 => {
                    trial.disk = trial.disk.crashed(drawn);
                    trial.store = open(&trial.disk);
                    assert_eq!(trial.store.merge().unwrap().files, 0);
                }
                4 | 5 if confirmed < trial.highest() => {
                    earlier.extend((drawn % 16 == 4).then_some(confirmed));
                    confirmed += 1 + (drawn >> 8) % (trial.highest() - confirmed);
                }
                6 => {
                    earlier.clear();
                    trial.store.mark_clean(partition(), confirmed);
                }
                _ => trial.write((drawn >> 8) % 5, !(drawn >> 16).is_multiple_of(3)),
            }
            trial.keep(confirmed, &earlier);
            for state in earlier.iter().copied().chain(confirmed..=trial.highest()) {
                assert!(trial.has_state(state), "seed {seed}, step {step}, state {state}");
            }
        }
        trial.keep(trial.highest(), &[]);
        trial.store.merge().unwrap();
        assert!(trial.stored_values() <= 5, "seed {seed}");
    }
}

#[test]
fn hot_key_keeps_one_replaced_record_and_only_until_its_successor_is_confirmed() {
    let mut trial = Trial::new();
    let confirmed = Arc::new(AtomicU64::new(49));
    let shared = confirmed.clone();
    trial.store.keep_states(move |_| KeptStates {
        confirmed: shared.load(Ordering::Relaxed),
        ..KeptStates::PRESENT_ONLY
    });
    (0..50).for_each(|_| trial.write(0, true));
    trial.store.merge().unwrap();
    assert_eq!(trial.stored_values(), 2);
    assert_eq!(trial.store.run_once().unwrap().files, 0);

    trial.write(0, true);
    confirmed.store(50, Ordering::Relaxed);
    trial.store.run_once().unwrap();
    assert_eq!(trial.stored_values(), 2);
    assert!(trial.has_state(50) && !trial.has_state(49));
}

#[test]
fn full_disk_loses_no_kept_state_and_gets_room_from_other_files() {
    let mut trial = Trial::new();
    for (key, count) in [(0, 200), (1, 200), (0, 1), (1, 1)] {
        (0..count).for_each(|_| trial.write(key, true));
        trial.store.write_all_hints().unwrap();
    }
    trial.keep(401, &[]);
    trial.store.0.merges.set_space_low(true);
    trial.disk.leave_free(0);
    trial.store.run_once().unwrap();
    assert!(trial.has_state(401));
    assert_eq!(trial.stored_values(), 3);
}

#[test]
fn merge_on_a_full_disk_copies_kept_records_within_the_reserve_and_leaves_its_gain_free() {
    let disk = FaultyFileSystem::new();
    let store = open_with(&disk, 256 << 10);
    let mut trial = Trial { store, disk, states: vec![(0, Values::new())] };
    trial.keep(u64::MAX, &[]);
    trial.store.run_once().unwrap();
    // Half of each file is live. A quarter is replaced for good, and a quarter by unconfirmed deletions.
    for key in 0..800 {
        trial.write(key, true);
        if key % 40 == 39 {
            trial.store.0.log.seal_active().unwrap();
        }
    }
    (0..800).step_by(4).for_each(|key| trial.write(key, false));
    let confirmed = trial.highest();
    (1..800).step_by(4).for_each(|key| trial.write(key, false));
    trial.keep(confirmed, &[]);
    trial.store.0.merges.set_space_low(true);
    trial.disk.leave_free(0);

    let merged = trial.store.run_once().unwrap();
    assert!(trial.has_state(confirmed));
    assert!(merged.bytes_freed > 150_000, "{merged:?}");
    assert!(trial.store.0.space().unwrap().free_bytes > 400_000, "{merged:?}");
}
