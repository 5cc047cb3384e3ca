//! An heir has the state of its source at every time that it claims, whatever it missed, had alone, merged
//! and removed; and nothing inherited becomes a present record, not after a crash either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use caskade_engine::history::HistoryLimits;
use caskade_engine::inheritance::{Extent, Start};
use caskade_engine::past::ChangedKeys;
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, partition_of};
use caskade_engine::testing::FaultyFileSystem;
use caskade_engine::{AppendError, Options, Record, SyncPolicy};

use crate::support::{Draw, Model, describe, fill, quiet, tombstone, value};

const CASES: u64 = 12;
const OPERATIONS: usize = 150;
const KEYS: u64 = 12;
const BEGIN_MS: u64 = 1_000_000;
const FOR_EVER: u64 = u64::MAX;

fn key(number: u64) -> Bytes {
    format!("{{a}}{number}").into()
}

fn partition() -> Partition {
    partition_of(b"a")
}

/// Runs an append, and waits for its result.
fn wait<T: Send + 'static>(append: impl FnOnce(Box<dyn FnOnce(Result<T, AppendError>) + Send>)) -> T {
    let (sender, result) = mpsc::channel();
    append(Box::new(move |appended| sender.send(appended).unwrap()));
    result.recv().unwrap().unwrap()
}

/// One copy of the partition.
struct Copy {
    disk: FaultyFileSystem,
    store: Store,
}

impl Copy {
    fn open(disk: FaultyFileSystem, now_ms: &Arc<AtomicU64>, keep_ms: u64) -> Self {
        let options = Options { max_file_size: 64 << 10, ..quiet(SyncPolicy::Always) };
        let (store, _) = Store::open_on(Arc::new(disk.clone()), options).unwrap();
        let now_ms = Arc::clone(now_ms);
        store.set_clock(move || Some(now_ms.load(Ordering::Relaxed)));
        store.set_history(HistoryLimits { keep_ms, bytes_max: u64::MAX }).unwrap();
        Self { disk, store }
    }

    fn since_ms(&self) -> u64 {
        self.store.history().complete_since_ms.unwrap()
    }

    fn present(&self) -> Model {
        let records = (0..KEYS).filter_map(|number| self.store.read(&key(number)).unwrap());
        records.filter(|record| record.value.is_some()).map(|record| (record.key.clone(), record)).collect()
    }

    /// Returns the values at an earlier time.
    fn values_at(&self, after_ms: u64) -> BTreeMap<Bytes, Option<Bytes>> {
        let mut state = self.present();
        let question = ChangedKeys { after_ms, until_ms: u64::MAX, prefix: Bytes::new(), from: 0 };
        for changed in self.store.changed_keys(partition(), &question).unwrap().keys {
            match changed.then {
                Some(record) => drop(state.insert(changed.key, record)),
                None => drop(state.remove(&changed.key)),
            }
        }
        values(&state)
    }
}

fn values(state: &Model) -> BTreeMap<Bytes, Option<Bytes>> {
    state.iter().map(|(key, record)| (key.clone(), record.value.clone())).collect()
}

/// Passes a history on. Returns the time from which on the heir has it, and the number of sent records.
fn bequeath(source: &Store, heir: &Store, extent: Extent, count_max: usize) -> (u64, usize) {
    let (mut next, mut since_ms, mut sent) = (Some(Start::default()), extent.since_ms, 0);
    while let Some(start) = next {
        let offered = source.offer_history(partition(), extent, start, count_max).unwrap();
        let read = |index: &u32| source.read_offered(&offered, *index as usize).unwrap().unwrap();
        let equal_since_ms = (0..4).find_map(|_| {
            let compared = heir.compare_history(partition(), &offered.offer, false).unwrap();
            if compared.missing.is_empty() && compared.strays.is_empty() {
                return Some(compared.equal_since_ms);
            }
            for indices in compared.missing.chunks(3) {
                wait(|done| heir.inherit(indices.iter().map(read).collect(), done));
            }
            wait(|done| heir.void(&compared.strays, done));
            sent += compared.missing.len();
            None
        });
        (next, since_ms) = (offered.next, since_ms.max(equal_since_ms.expect("four comparisons suffice")));
    }
    (since_ms, sent)
}

struct Case {
    seed: u64,
    draw: Draw,
    now_ms: Arc<AtomicU64>,
    version: u64,
    /// The primary, and the other copy.
    copies: [Copy; 2],
    /// For each copy: the time that it has inherited, and that of its store then.
    inherited: [(u64, u64); 2],
    is_away: bool,
    past: BTreeMap<u64, Model>,
}

impl Case {
    fn new(seed: u64) -> Self {
        let (mut draw, now_ms) = (Draw(seed), Arc::new(AtomicU64::new(BEGIN_MS)));
        let mut copy =
            || Copy::open(FaultyFileSystem::new(), &now_ms, [FOR_EVER, 15, 40][draw.below(3) as usize]);
        let (copies, past) = ([copy(), copy()], BTreeMap::from([(BEGIN_MS, Model::new())]));
        Self { seed, draw, now_ms, version: 0, copies, inherited: [(0, 0); 2], is_away: false, past }
    }

    fn tick(&self) -> u64 {
        self.now_ms.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn run(mut self) {
        for _ in 0..OPERATIONS {
            let (copy, is_away) = (self.draw.below(2) as usize, self.is_away);
            match self.draw.below(100) {
                0..55 => {
                    let record = self.record();
                    self.write(record);
                }
                55..75 => self.merge(copy),
                75..80 => self.crash(copy),
                80..90 if is_away => self.catch_up(),
                80..86 => self.fail_over(),
                _ => self.check(),
            }
        }
        self.catch_up();
        self.check();
    }

    fn record(&mut self) -> Record {
        let key = key(self.draw.below(KEYS));
        self.version += 1;
        match self.draw.below(3) {
            0 => tombstone(&key, self.version),
            _ => value(&key, self.version, &fill(self.version, 8 + self.draw.below(6000) as usize)),
        }
    }

    fn write(&mut self, record: Record) {
        let now_ms = self.tick();
        for copy in self.copies.iter().take(if self.is_away { 1 } else { 2 }) {
            copy.store.apply(vec![record.clone()]).unwrap();
        }
        self.past.insert(now_ms, self.copies[0].present());
    }

    /// Lets the primary fail with writes that only it has.
    fn fail_over(&mut self) {
        for _ in 0..self.draw.below(4) {
            let record = self.record();
            self.tick();
            self.copies[0].store.apply(vec![record]).unwrap();
        }
        self.copies.reverse();
        self.inherited.reverse();
        self.is_away = true;
    }

    fn merge(&mut self, copy: usize) {
        self.tick();
        let store = &self.copies[copy].store;
        // The primary also drops tombstones that the other copy lacks, as it does after a stand-in.
        if copy == 0 || !self.is_away {
            store.mark_clean(partition(), self.version);
        }
        if self.draw.below(3) == 0 { store.merge() } else { store.run_once() }.unwrap();
    }

    fn crash(&mut self, copy: usize) {
        let Copy { disk, store } = &self.copies[copy];
        let (present, keep_ms) = (self.copies[copy].present(), store.history().limits.keep_ms);
        self.copies[copy] = Copy::open(disk.crashed(self.seed), &self.now_ms, keep_ms);
        let found = self.copies[copy].present();
        assert!(found == present, "seed {}: {} is not {}", self.seed, describe(&found), describe(&present));
    }

    /// Makes the present records equal as a primary does, and passes the history on.
    fn catch_up(&mut self) {
        self.is_away = false;
        if self.draw.below(4) == 0 {
            self.copies[1].store.drop_partitions(&[partition()]).unwrap();
        }
        for key in (0..KEYS).map(key) {
            let [mine, theirs] = self.copies.each_ref().map(|copy| copy.store.read(&key).unwrap());
            let version = |record: &Option<Record>| record.as_ref().map(|record| record.version);
            if version(&mine) > version(&theirs) {
                let [source, heir] = self.copies.each_ref().map(|copy| &copy.store);
                let timed = source.read_timed(partition(), source.entries_of(&key)[0].position).unwrap();
                heir.publish(wait(|done| heir.append_timed(timed, done)));
            } else if mine != theirs
                && (mine.is_some() || theirs.is_some_and(|theirs| theirs.value.is_some()))
            {
                self.version += 1;
                self.write(Record { version: self.version, ..mine.unwrap_or_else(|| tombstone(&key, 0)) });
            }
        }
        let extent = Extent { since_ms: self.since_ms(0), up_to: self.version };
        let ([source, heir], count_max) = (&self.copies, [1, 7, 1000][self.draw.below(3) as usize]);
        let (since_ms, _) = bequeath(&source.store, &heir.store, extent, count_max);
        assert_eq!(since_ms, extent.since_ms, "seed {}: every version has one time", self.seed);
        assert_eq!(bequeath(&source.store, &heir.store, extent, 1000).1, 0, "nothing is sent twice");
        assert!(heir.present() == source.present(), "seed {}", self.seed);
        self.inherited[1] = (since_ms, heir.since_ms());
    }

    /// Returns the time that a copy claims.
    fn since_ms(&self, copy: usize) -> u64 {
        let ((since_ms, then_ms), store_ms) = (self.inherited[copy], self.copies[copy].since_ms());
        if store_ms == then_ms { since_ms } else { since_ms.max(store_ms) }
    }

    fn check(&self) {
        for copy in 0..if self.is_away { 1 } else { 2 } {
            let since_ms = self.since_ms(copy);
            let later = self.past.range(since_ms..).map(|(time_ms, _)| *time_ms);
            for time_ms in later.step_by(7).chain([since_ms]).collect::<BTreeSet<_>>() {
                let (_, expected) = self.past.range(..=time_ms).next_back().unwrap();
                let is_equal = self.copies[copy].values_at(time_ms) == values(expected);
                assert!(is_equal, "seed {}: copy {copy} at {time_ms}, since {since_ms}", self.seed);
            }
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn heir_has_the_state_of_the_model_at_every_time_that_it_claims() {
    let cases = std::env::var("CASKADE_MODEL_CASES").map_or(CASES, |cases| cases.parse().unwrap());
    (0..cases).for_each(|seed| Case::new(seed).run());
}

/// Returns a source with two versions of a key, written 10 and 20 ms after the begin, and an empty heir.
fn two_versions(now_ms: &Arc<AtomicU64>) -> (Copy, Copy, Extent) {
    let [source, heir] = [(); 2].map(|()| Copy::open(FaultyFileSystem::new(), now_ms, FOR_EVER));
    for (version, text) in [(1, b"old"), (2, b"new")] {
        now_ms.fetch_add(10, Ordering::Relaxed);
        source.store.apply(vec![value(&key(0), version, text)]).unwrap();
    }
    (source, heir, Extent { since_ms: BEGIN_MS, up_to: 2 })
}

#[test]
fn heir_with_another_time_for_a_version_claims_only_the_time_after_both() {
    for (own_ms, expected_ms) in [(0, BEGIN_MS + 20), (BEGIN_MS + 50, BEGIN_MS + 50)] {
        let (source, heir, extent) = two_versions(&Arc::new(AtomicU64::new(BEGIN_MS)));
        let copied = vec![(value(&key(0), 2, b"new"), own_ms)];
        heir.store.publish(wait(|done| heir.store.append_timed(copied, done)));
        assert_eq!(bequeath(&source.store, &heir.store, extent, 10), (expected_ms, 1));
    }
}

#[test]
fn inherited_value_ends_without_its_successor_and_with_its_partition() {
    let now_ms = Arc::new(AtomicU64::new(BEGIN_MS));
    let (source, heir, extent) = two_versions(&now_ms);
    now_ms.fetch_add(10, Ordering::Relaxed);
    source.store.apply(vec![tombstone(&key(0), 3)]).unwrap();
    // The second value is left out, as if the store had removed it.
    let offered =
        source.store.offer_history(partition(), Extent { up_to: 3, ..extent }, Start::default(), 10);
    let offered = offered.unwrap();
    let former = [0, 2].map(|index| source.store.read_offered(&offered, index).unwrap().unwrap());
    wait(|done| heir.store.inherit(former.into(), done));
    heir.store.merge().unwrap();
    let heir = Copy::open(heir.disk.crashed(1), &now_ms, FOR_EVER);
    assert_eq!((heir.store.stats().live_keys, heir.store.stats().tombstones), (0, 0));
    assert_eq!([5, 15, 25].map(|ms| heir.values_at(BEGIN_MS + ms).len()), [0, 1, 0]);
    heir.store.drop_partitions(&[partition()]).unwrap();
    assert_eq!(heir.store.versions_of(&key(0)).unwrap(), []);
}

#[test]
fn version_that_an_unacknowledged_write_replaced_outlasts_its_history_file() {
    let now_ms = Arc::new(AtomicU64::new(BEGIN_MS));
    let [source, heir] = [FOR_EVER, 100].map(|keep_ms| Copy::open(FaultyFileSystem::new(), &now_ms, keep_ms));
    let write = |copies: &[&Copy], version, text: &[u8]| {
        now_ms.fetch_add(10, Ordering::Relaxed);
        copies.iter().for_each(|copy| copy.store.apply(vec![value(&key(0), version, text)]).unwrap());
    };
    write(&[&source, &heir], 1, b"acknowledged");
    write(&[&heir], 2, b"never acknowledged");
    heir.store.merge().unwrap();
    write(&[&source, &heir], 3, b"later");
    bequeath(&source.store, &heir.store, Extent { since_ms: BEGIN_MS, up_to: 3 }, 10);
    now_ms.store(BEGIN_MS + 120, Ordering::Relaxed);
    heir.store.run_once().unwrap();
    assert_eq!(heir.since_ms(), BEGIN_MS + 20, "the file with the first version is removed");
    assert_eq!(heir.values_at(BEGIN_MS + 25), source.values_at(BEGIN_MS + 25));
}

#[test]
fn key_that_is_written_within_the_time_and_after_it_is_named() {
    let (source, ..) = two_versions(&Arc::new(AtomicU64::new(BEGIN_MS)));
    for (after_ms, later) in [(5, vec![key(0)]), (12, Vec::new())] {
        let (after_ms, until_ms) = (BEGIN_MS + after_ms, BEGIN_MS + 15);
        let question = ChangedKeys { after_ms, until_ms, prefix: Bytes::new(), from: 0 };
        let mut walk = caskade_engine::past::ChangedWalk::default();
        let page = source.store.walk_changed_keys(partition(), &question, &mut walk).unwrap();
        assert_eq!((page.keys.len(), walk.take_later()), (0, later));
    }
}
