//! Tests of tails with a source that lacks records, or fails.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use caskade_engine::slots::partition_of;
use futures::executor::block_on;

use super::*;
use crate::kv::collection::{Collection, Head, Kind, PAGE_BYTES_MIN, Source, Writes, attach, plain};
use crate::kv::staging::Plan;
use crate::kv::{Effect, NewEntry, Stop, use_small_sizes};
use crate::partition::{entry, fit_journal, journal_with_vote, record};

const FIRST: Bytes = Bytes::from_static(b"{tag}first");
const SECOND: Bytes = Bytes::from_static(b"{tag}second");

/// The newest record of each key.
#[derive(Clone, Default)]
struct Disk(BTreeMap<Bytes, Record>);

impl Source for Disk {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        Ok(self.0.get(key).and_then(|record| record.value.clone()))
    }
}

impl Disk {
    fn entry(&self, key: &Bytes) -> Option<NewEntry> {
        let Record { value, user_flags, expiry_ms, .. } = self.0.get(key)?.clone();
        Some(NewEntry { value: value?, user_flags, expiry_ms })
    }

    fn open(&self, key: &Bytes) -> Collection<'_> {
        match self.entry(key) {
            Some(entry) => Collection::open(key, &entry, self, PAGE_BYTES_MIN).unwrap(),
            None => Collection::new(key, Kind::Set, self, PAGE_BYTES_MIN),
        }
    }

    fn highest_version(&self) -> u64 {
        self.0.values().map(|record| record.version).max().unwrap_or(0)
    }

    fn write(&mut self, writes: Writes) {
        for ((key, entry), version) in writes.into_iter().zip(self.highest_version() + 1..) {
            let user_flags = entry.as_ref().map_or(0, |entry| entry.user_flags);
            let value = entry.map(|entry| entry.value);
            self.0.insert(key.clone(), Record { key, version, expiry_ms: 0, user_flags, value });
        }
    }

    fn add(&mut self, key: &Bytes, numbers: Range<u32>) {
        self.write(self.adding(key, numbers));
    }

    /// Writes the steps and the vote of such an addition.
    fn prepare(&mut self, key: &Bytes, numbers: Range<u32>, takes_steps: bool) {
        let mut effects =
            Vec::from_iter(self.adding(key, numbers).into_iter().map(|(key, it)| (key, it.into())));
        let (partition, stored) = (partition_of(key), self.0.get(key).cloned().and_then(entry));
        use_small_sizes(takes_steps);
        let plan = Plan::of(&mut effects, BTreeMap::new(), |_| stored.as_ref(), true);
        use_small_sizes(false);
        assert_eq!(plan.is_empty(), !takes_steps);
        for mut tree in plan.new {
            let pages = std::mem::take(&mut tree.pages).into_iter();
            self.write(
                pages
                    .map(|(number, page)| (page_key(partition, 7, number).into(), Some(plain(page))))
                    .collect(),
            );
            tree.attach(7, &mut effects);
        }
        self.write_records(
            plan.shadows.into_iter().flat_map(|it| it.writes).map(|(key, it)| record(key, it)),
        );
        effects.retain(|(_, effect)| *effect != Effect::Nothing);
        self.write_records([journal_with_vote(partition, effects)]);
    }

    /// Writes the journal again, with its share in a slot.
    fn move_share_to_slot(&mut self) {
        let mut journal = self.0[&journal_key(partition_of(&FIRST))].clone();
        let slots = fit_journal(&mut journal, &[], 0);
        assert_eq!(slots.len(), 1);
        self.write_records(slots.into_iter().chain([journal]));
    }

    fn write_records(&mut self, records: impl IntoIterator<Item = Record>) {
        self.write(records.into_iter().map(|it| (it.key.clone(), entry(it).map(Into::into))).collect());
    }

    /// Returns the number of a collection's elements after an abort of the vote, and after its commit.
    fn outcomes(mut self, key: &Bytes) -> (u64, u64) {
        let (aborted, journal) = (self.len(key), self.0.remove(&journal_key(partition_of(key))));
        let slots = Vec::from_iter(self.0.values().filter(|record| is_slot(&record.key)).cloned());
        let journal = journal.map(|journal| with_slots_inline(journal, &slots));
        self.write_records(journal.into_iter().flat_map(|mut journal| take_paged(&mut journal)));
        (aborted, self.len(key))
    }

    fn adding(&self, key: &Bytes, numbers: Range<u32>) -> Writes {
        let mut collection = self.open(key);
        for number in numbers {
            collection.trees[0].insert(&(number * 37 % 211).to_be_bytes(), b"value").unwrap();
        }
        collection.finish(|| self.highest_version().into())
    }

    /// Returns the number of a collection's elements, after a check of all its pages.
    fn len(&self, key: &Bytes) -> u64 {
        let collection = self.open(key);
        collection.check().unwrap();
        collection.trees[0].len()
    }
}

struct Fake {
    own: RefCell<Disk>,
    newer: Vec<Record>,
    fetches_left: Cell<usize>,
}

impl Copies for Fake {
    type Error = ();

    fn own(&self, key: &[u8]) -> Result<Option<Record>, ()> {
        Ok(self.own.borrow().0.get(key).cloned())
    }

    async fn fetch(&self, (index, _): Place) -> Result<Record, ()> {
        self.fetches_left.set(self.fetches_left.get().checked_sub(1).ok_or(())?);
        Ok(self.newer[index as usize].clone())
    }

    async fn store(&self, records: Vec<Record>) -> Result<(), ()> {
        self.own.borrow_mut().0.extend(records.into_iter().map(|record| (record.key.clone(), record)));
        Ok(())
    }
}

fn newer(own: &Disk, source: &Disk) -> Vec<Record> {
    source.0.values().filter(|record| record.version > own.highest_version()).cloned().collect()
}

/// Returns a store after it has taken these records from a source that fails after so many fetches.
fn taken(own: &Disk, newer: Vec<Record>, fetches: usize) -> (Disk, bool) {
    let fake = Fake { own: RefCell::new(own.clone()), newer, fetches_left: Cell::new(fetches) };
    let mut tail = TailOfCollections::default();
    for (record, index) in fake.newer.iter().zip(0..) {
        if !tail.holds_back(record, (index, record.version)) {
            block_on(fake.store(vec![record.clone()])).unwrap();
        }
    }
    let is_done = block_on(tail.take(&fake, partition_of(&FIRST))).is_ok();
    (fake.own.into_inner(), is_done)
}

#[test]
fn collection_is_taken_whole_or_keeps_its_former_state() {
    for before in [0_u32, 100] {
        let mut own = Disk::default();
        own.add(&FIRST, 0..before);
        let mut source = own.clone();
        source.add(&FIRST, before..130);
        let all = newer(&own, &source);
        assert!(all.len() > 10);
        for lacking in 0..all.len() {
            let mut some = all.clone();
            let key = some.remove(lacking).key;
            let len = taken(&own, some, usize::MAX).0.len(&FIRST);
            // A former anchor serves as well.
            let is_anchor = matches!(tree_of(&key), Some((_, None)));
            assert!(len == u64::from(before) || is_anchor && len == 130, "{key:?}");
        }
        for fetches in 0.. {
            let (disk, is_done) = taken(&own, all.clone(), fetches);
            assert_eq!(disk.len(&FIRST), if is_done { 130 } else { u64::from(before) });
            if is_done {
                assert_eq!(disk.0, source.0);
                break;
            }
        }
    }
}

#[test]
fn prepared_write_is_taken_with_all_its_pages_or_not_at_all() {
    let cases = [(0, 0, true), (100, 100, true), (90, 100, true), (70, 129, false), (0, 129, false)];
    for ((kept, lost, takes_steps), has_slot) in cases.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut own = Disk::default();
        own.add(&FIRST, 0..kept);
        let mut source = own.clone();
        if lost > kept {
            source.add(&FIRST, kept..lost);
        }
        source.prepare(&FIRST, lost..130, takes_steps);
        if has_slot {
            source.move_share_to_slot();
        }
        let all = newer(&own, &source);
        assert_eq!(taken(&own, all.clone(), usize::MAX).0.outcomes(&FIRST), (lost.into(), 130));
        let without = |lacking| ([&all[..lacking], &all[lacking + 1..]].concat(), usize::MAX);
        let failing = (0..3 * all.len()).map(|fetches| (all.clone(), fetches));
        for (some, fetches) in (0..all.len()).map(without).chain(failing) {
            let (aborted, committed) = taken(&own, some, fetches).0.outcomes(&FIRST);
            assert!([kept, lost].map(u64::from).contains(&aborted) && [aborted, 130].contains(&committed));
        }
    }
}

#[test]
fn slot_that_the_journal_names_is_not_replaced() {
    let mut own = Disk::default();
    own.prepare(&FIRST, 0..130, false);
    own.move_share_to_slot();
    let journal = own.0[&journal_key(partition_of(&FIRST))].clone();
    let version = own.highest_version() + 1;
    let removal = Record { version, ..record(slot_keys(&journal).remove(0), Effect::Remove) };
    for newer in [vec![removal.clone()], vec![removal, Record { version: version + 1, ..journal }]] {
        assert_eq!(taken(&own, newer, usize::MAX).0.outcomes(&FIRST), (0, 130));
    }
}

#[test]
fn two_keys_never_share_the_pages_of_a_renamed_collection() {
    let mut own = Disk::default();
    own.add(&SECOND, 0..100);
    let (mut source, entry) = (own.clone(), own.entry(&SECOND).unwrap());
    let head = Head::decode(&entry.value).unwrap();
    let id = head.paging.as_ref().unwrap().id;
    source.write([attach(&FIRST, head, &entry, id), vec![(SECOND, None)]].concat());
    source.add(&SECOND, 0..50);
    let mut all = newer(&own, &source);
    let (disk, _) = taken(&own, all.clone(), usize::MAX);
    assert_eq!((disk.len(&FIRST), disk.len(&SECOND)), (100, 50));
    all.retain(|record| record.key != SECOND);
    let (disk, _) = taken(&own, all, usize::MAX);
    assert_eq!((disk.len(&FIRST), disk.len(&SECOND)), (0, 100));
}
