//! Tests of tails with a source that lacks records, or fails.

use std::cell::{Cell, RefCell};
use std::ops::Range;

use caskade_engine::replicated::position_of;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::origin_key;
use caskade_kv::collection::{Collection, Head, Kind, PAGE_BYTES_MIN, Source, Writes, attach, plain};
use caskade_kv::staging::Plan;
use caskade_kv::{Effect, NewEntry, Stop, use_small_sizes};
use futures::executor::block_on;

use super::*;
use crate::partition::{Origin, entry, fit_journal, journal_with_vote, record};
use crate::recovery::RecordVersion;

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
        let plan = Plan::of(&mut effects, BTreeMap::new(), |_| stored.as_ref());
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
    /// The last state that `own` has had whole.
    whole: Disk,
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

impl Past for Fake {
    async fn newest_up_to(&self, _: RecordVersion, positions: BTreeSet<u64>) -> Result<Vec<Record>, ()> {
        let former =
            |key: &Bytes| self.whole.0.get(key).cloned().unwrap_or(record(key.clone(), Effect::Remove));
        Ok(self
            .own
            .borrow()
            .0
            .keys()
            .filter(|key| positions.contains(&position_of(key)))
            .map(former)
            .collect())
    }
}

/// Returns a store that has taken these records after a whole state, and was then promoted by a give-up.
fn promoted(whole: &Disk, newer: Vec<Record>) -> Disk {
    let fake =
        Fake { own: RefCell::new(whole.clone()), newer, fetches_left: Cell::new(0), whole: whole.clone() };
    block_on(fake.store(fake.newer.clone())).unwrap();
    let version = RecordVersion(whole.highest_version());
    let mut changed = ChangedCollections::new(&fake, partition_of(&FIRST), 2, version, BTreeSet::new());
    fake.newer.iter().for_each(|record| changed.note(record));
    block_on(changed.return_broken()).unwrap();
    fake.own.into_inner()
}

/// Returns each list that lacks one of these records.
fn with_one_gap(all: &[Record]) -> impl Iterator<Item = Vec<Record>> {
    (0..all.len()).map(|lacking| [&all[..lacking], &all[lacking + 1..]].concat())
}

fn newer(own: &Disk, source: &Disk) -> Vec<Record> {
    source.0.values().filter(|record| record.version > own.highest_version()).cloned().collect()
}

/// Returns a store after it has taken these records from a source that fails after so many fetches.
fn taken(own: &Disk, newer: Vec<Record>, fetches: usize) -> (Disk, bool) {
    let fake =
        Fake { own: RefCell::new(own.clone()), newer, fetches_left: Cell::new(fetches), whole: own.clone() };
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

#[test]
fn collection_with_a_gap_returns_to_the_whole_state_and_leaves_no_page() {
    for before in [0_u32, 100] {
        let mut whole = Disk::default();
        whole.add(&FIRST, 0..before);
        let mut source = whole.clone();
        source.add(&FIRST, before..130);
        let all = newer(&whole, &source);
        assert_eq!(promoted(&whole, all.clone()).0, source.0);
        let pages = |disk: &Disk| {
            let live = disk.0.values().filter(|it| space_of(&it.key) == Space::Pages && it.value.is_some());
            Vec::from_iter(live.map(|it| (it.key.clone(), it.value.clone())))
        };
        // Without the head of a new collection, its anchor leads the sweeper to its pages.
        let has_head = |some: &Vec<Record>| before > 0 || some.iter().any(|record| record.key == FIRST);
        let mut returned = 0;
        for some in with_one_gap(&all).filter(has_head) {
            let disk = promoted(&whole, some);
            if disk.len(&FIRST) == 130 {
                continue;
            }
            returned += 1;
            assert_eq!((disk.len(&FIRST), pages(&disk)), (before.into(), pages(&whole)));
            let origin = origin_key(partition_of(&FIRST), Some(position_of(&FIRST)));
            let former = whole.0.get(&FIRST).map_or(0, |head| head.version);
            let origin = Origin::decode(disk.0.get(&origin[..]).cloned(), disk.0[&FIRST].version);
            assert_eq!(origin, Some(Origin::Own(former)));
        }
        assert!(returned >= all.len() - 2, "only the lack of an anchor or of a new head breaks nothing");
    }
}

#[test]
fn old_head_gets_back_the_pages_that_were_swept_after_its_lost_deletion() {
    let mut whole = Disk::default();
    whole.add(&FIRST, 0..100);
    let mut source = whole.clone();
    source.write(whole.0.keys().filter(|key| **key != FIRST).map(|key| (key.clone(), None)).collect());
    assert_eq!(promoted(&whole, newer(&whole, &source)).len(&FIRST), 100);
}

#[test]
fn renamed_collection_with_a_gap_has_exactly_one_key() {
    let mut whole = Disk::default();
    whole.add(&SECOND, 0..100);
    let mut source = whole.clone();
    source.add(&SECOND, 100..130);
    let entry = source.entry(&SECOND).unwrap();
    let head = Head::decode(&entry.value).unwrap();
    let id = head.paging.as_ref().unwrap().id;
    source.write([attach(&FIRST, head, &entry, id), vec![(SECOND, None)]].concat());
    let all = newer(&whole, &source);
    for some in with_one_gap(&all).filter(|some| some.iter().any(|record| record.key == FIRST)) {
        let disk = promoted(&whole, some);
        let lengths = (disk.len(&FIRST), disk.len(&SECOND));
        assert!([(130, 0), (0, 100)].contains(&lengths), "{lengths:?}");
    }
}

#[test]
fn prepared_write_that_builds_on_a_gap_is_dropped() {
    let mut whole = Disk::default();
    whole.add(&FIRST, 0..100);
    let mut source = whole.clone();
    source.add(&FIRST, 100..129);
    let followed = source.clone();
    source.prepare(&FIRST, 129..130, false);
    assert_eq!(promoted(&whole, newer(&whole, &source)).outcomes(&FIRST), (129, 130));
    assert_eq!(promoted(&whole, newer(&followed, &source)).outcomes(&FIRST), (100, 100));
}
