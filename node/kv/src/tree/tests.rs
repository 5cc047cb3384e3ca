//! Tests of trees against models, through saves and reopenings of their collection.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{Space, anchor_key, page_key, space_of, tree_of};
use proptest::prelude::*;

use super::{Item, PageCache, Pointer, Source, Tree};
use crate::collection::{Anchor, Collection, Head, Kind, PageWalk};
use crate::{NewEntry, Stop};

const KEY: Bytes = Bytes::from_static(b"key");

/// Records, with counts of the work on them.
#[derive(Default)]
struct Disk {
    records: BTreeMap<Bytes, NewEntry>,
    page_bytes: u32,
    ids: u128,
    reads: Cell<usize>,
    written_bytes: usize,
    written_records: usize,
    cache: Option<PageCache>,
}

impl Source for Disk {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        self.reads.set(self.reads.get() + 1);
        Ok(self.records.get(key).map(|entry| entry.value.clone()))
    }

    fn cache(&self) -> Option<&PageCache> {
        self.cache.as_ref()
    }

    fn only_reads(&self) -> bool {
        self.cache.is_some()
    }
}

impl Disk {
    fn new(page_bytes: u32) -> Self {
        Self { page_bytes, ..Self::default() }
    }

    fn open(&self) -> Collection<'_> {
        match self.records.get(&KEY) {
            Some(entry) => Collection::open(&KEY, entry, self, self.page_bytes).unwrap(),
            None => Collection::new(&KEY, Kind::Set, self, self.page_bytes),
        }
    }

    /// Changes the second tree, and saves it. Counts the work of this change alone.
    fn change<T>(&mut self, change: impl FnOnce(&mut Tree<'_>) -> T) -> T {
        self.reads.set(0);
        self.ids += 1;
        let mut collection = self.open();
        let result = change(&mut collection.trees[1]);
        let writes = collection.finish(|| self.ids);
        (self.written_bytes, self.written_records) = (0, writes.len());
        for (key, entry) in writes {
            self.written_bytes += key.len() + entry.as_ref().map_or(0, |entry| entry.value.len());
            match entry {
                Some(entry) => self.records.insert(key, entry),
                None => self.records.remove(&key),
            };
        }
        result
    }

    /// Removes the scraps with their pages. Checks that the other pages are exactly those of the head.
    fn sweep_and_check(&mut self) {
        let partition = partition_of(&KEY);
        let is_scrap = |key: &&Bytes| space_of(key) == Space::Roots && tree_of(key).unwrap().1.is_some();
        for scrap in self.records.keys().filter(is_scrap).cloned().collect::<Vec<_>>() {
            let (id, number) = tree_of(&scrap).unwrap();
            let mut numbers = vec![number.unwrap()];
            while let Some(number) = numbers.pop() {
                let page = self.records.remove(&page_key(partition, id, number)[..]).unwrap();
                numbers.extend(Pointer::all_in(&page.value).unwrap().iter().map(|child| child.number));
            }
            self.records.remove(&scrap);
        }
        self.open().check().unwrap();
        let mut reached = BTreeSet::from_iter(self.records.contains_key(&KEY).then_some(KEY));
        let head =
            self.records.get(&KEY).map(|entry| Head::decode(&entry.value).unwrap()).unwrap_or_default();
        if let Some(paging) = &head.paging {
            let key = Bytes::from(anchor_key(partition, paging.id));
            let anchor = Anchor::decode(&self.records[&key].value).unwrap();
            assert_eq!(anchor.owner, KEY);
            reached.insert(key);
            let mut walk = PageWalk::new(&head).unwrap();
            while let Some(number) = { walk.waiting().next().map(|pointer| pointer.number) } {
                let key = Bytes::from(page_key(partition, paging.id, number));
                walk.advance(self.page(&key).unwrap()).unwrap();
                assert!(reached.insert(key) && number < anchor.ceiling);
            }
        }
        assert_eq!(reached, self.records.keys().cloned().collect());
    }
}

/// A kind of change, a place, the length of a value or a range, and a number of repetitions.
type Change = (u8, u16, usize, u16);

fn changes() -> impl Strategy<Value = Vec<Vec<Change>>> {
    let len = prop_oneof![8 => 0..12_usize, 1 => 0..400_usize];
    let change = (0..8_u8, any::<u16>(), len, prop_oneof![3 => Just(1_u16), 1 => 1..60_u16]);
    proptest::collection::vec(proptest::collection::vec(change, 1..4), 1..30)
}

fn page_bytes() -> impl Strategy<Value = u32> {
    prop_oneof![Just(64), Just(200), Just(2048)]
}

fn repeated(changes: Vec<Change>) -> impl Iterator<Item = (u8, usize, Vec<u8>)> {
    changes.into_iter().flat_map(|(what, place, len, times)| {
        (0..times)
            .map(move |n| (what, usize::from(place) + usize::from(n) * 7, vec![place as u8 ^ n as u8; len]))
    })
}

fn pairs(items: impl Iterator<Item = Result<Item, Stop>>) -> Vec<(Vec<u8>, Vec<u8>)> {
    items.map(Result::unwrap).map(|item| (item.key.to_vec(), item.value.to_vec())).collect()
}

fn name(place: usize) -> Vec<u8> {
    format!("{}{}", "prefix".repeat(place % 5), place % 700).into_bytes()
}

#[test]
fn repeated_lookup_reads_no_page_and_sees_overwritten_pages() {
    let mut disk = Disk { cache: Some(PageCache::new(1 << 20)), ..Disk::new(200) };
    disk.change(|tree| (1..3000_u64).for_each(|n| drop(tree.insert(&n.to_be_bytes(), b"value"))));
    let look = |disk: &Disk| {
        disk.reads.set(0);
        (disk.open().trees[1].rank(&40_u64.to_be_bytes()).unwrap(), disk.reads.get())
    };
    assert!(matches!([look(&disk), look(&disk)], [(39, 2..), (39, 1)]));
    assert_eq!(look(&disk), (39, 0));
    let cache = disk.cache.take();
    disk.change(|tree| tree.remove(&1_u64.to_be_bytes()).unwrap());
    disk.cache = cache;
    assert!(matches!(look(&disk), (38, 2..)));
}

#[test]
fn lookups_all_over_a_large_key_do_not_fill_the_cache() {
    const CACHE_BYTES: u64 = 256 << 10;
    let mut disk = Disk::new(2048);
    disk.change(|tree| (0..40_000_u64).for_each(|n| drop(tree.insert(&n.to_be_bytes(), &[0; 500]))));
    disk.cache = Some(PageCache::new(CACHE_BYTES));
    for n in (0..40_000_u64).step_by(400) {
        assert_eq!(disk.open().trees[1].rank(&n.to_be_bytes()).unwrap(), n);
    }
    let bytes = disk.cache.unwrap().bytes();
    assert!((1..CACHE_BYTES / 4 * 3).contains(&bytes), "{bytes}");
}

proptest! {
    #[test]
    fn sequence_behaves_like_a_vector(page_bytes in page_bytes(), writes in changes()) {
        let (mut disk, mut model) = (Disk::new(page_bytes), Vec::<Vec<u8>>::new());
        for changes in writes {
            disk.change(|tree| for (what, place, value) in repeated(changes) {
                let anywhere = place % (model.len() + 1);
                let rank = [0, model.len()].get(usize::from(what)).copied().unwrap_or(anywhere);
                let is_present = rank < model.len();
                match what {
                    0..=4 => {
                        tree.insert_at(rank as u64, &value).unwrap();
                        model.insert(rank, value);
                    }
                    5 => {
                        let removed = tree.remove_at(rank as u64).unwrap().map(|item| item.value.to_vec());
                        assert_eq!(removed, is_present.then(|| model.remove(rank)));
                    }
                    6 => {
                        assert_eq!(tree.set_at(rank as u64, &value).unwrap(), is_present);
                        model.get_mut(rank).into_iter().for_each(|element| element.clone_from(&value));
                    }
                    _ => {
                        tree.remove_range(rank as u64..(rank + value.len()) as u64).unwrap();
                        model.drain(rank..model.len().min(rank + value.len()));
                    }
                }
            });
            disk.sweep_and_check();
            let values = pairs(disk.open().trees[1].iter().rev()).into_iter().rev().map(|(_, value)| value);
            prop_assert_eq!(&values.collect::<Vec<_>>(), &model);
        }
    }

    #[test]
    fn sorted_tree_behaves_like_a_sorted_map(page_bytes in page_bytes(), writes in changes()) {
        let (mut disk, mut model) = (Disk::new(page_bytes), BTreeMap::<Vec<u8>, Vec<u8>>::new());
        disk.cache = (writes.len() % 2 == 0).then(|| PageCache::new(8 << 10));
        for changes in writes {
            disk.change(|tree| for (what, place, value) in repeated(changes) {
                let key = name(place);
                let rank = model.range(..key.clone()).count();
                assert_eq!(tree.rank(&key).unwrap(), rank as u64);
                assert_eq!(tree.get(&key).unwrap().as_deref(), model.get(&key).map(Vec::as_slice));
                match what {
                    0..=4 => {
                        let former = tree.insert(&key, &value).unwrap();
                        assert_eq!(former.map(Vec::from), model.insert(key, value));
                    }
                    5 | 6 => assert_eq!(tree.remove(&key).unwrap().map(Vec::from), model.remove(&key)),
                    _ => {
                        tree.remove_range(rank as u64..(rank + value.len()) as u64).unwrap();
                        let removed: Vec<_> = model.keys().skip(rank).take(value.len()).cloned().collect();
                        removed.iter().for_each(|key| drop(model.remove(key)));
                    }
                }
            });
            disk.sweep_and_check();
            prop_assert_eq!(pairs(disk.open().trees[1].iter()), Vec::from_iter(model.clone()));
        }
    }

    #[test]
    fn scan_of_a_changing_map_returns_each_name_that_stays(page_bytes in page_bytes(), writes in changes()) {
        let (mut disk, mut model) = (Disk::new(page_bytes), BTreeMap::<Vec<u8>, Vec<u8>>::new());
        let (mut cursor, mut unseen) = (0, BTreeSet::new());
        for changes in writes {
            disk.change(|tree| for (what, place, value) in repeated(changes) {
                let key = name(place);
                assert_eq!(tree.map_get(&key).unwrap().as_deref(), model.get(&key).map(Vec::as_slice));
                if what < 5 {
                    let former = tree.map_insert(&key, &value).unwrap();
                    assert_eq!(former.map(Vec::from), model.insert(key, value));
                } else {
                    assert_eq!(tree.map_remove(&key).unwrap().map(Vec::from), model.remove(&key));
                    unseen.remove(&key);
                }
            });
            disk.sweep_and_check();
            let tree = &disk.open().trees[1];
            prop_assert_eq!(&BTreeMap::from_iter(pairs(tree.map_iter())), &model);
            if cursor == 0 {
                unseen = model.keys().cloned().collect();
            }
            let (next, items) = tree.map_scan(cursor, 20).unwrap();
            unseen.retain(|name| items.iter().all(|item| item.key != name[..]));
            cursor = next;
            prop_assert!(cursor != 0 || unseen.is_empty());
        }
    }

    #[test]
    fn changed_head_or_page_never_causes_a_panic(place: usize, byte: u8, len in 0..60_usize) {
        let mut disk = Disk::new(64);
        disk.change(|tree| (0..len).for_each(|n| drop(tree.insert(&name(n), b"value"))));
        let count = disk.records.len().max(1);
        let Some((key, entry)) = disk.records.iter_mut().nth(place % count) else { return Ok(()) };
        let (mut value, is_page) = (entry.value.to_vec(), space_of(key) == Space::Pages);
        let at = place / count % value.len();
        let is_changed = std::mem::replace(&mut value[at], byte) != byte;
        entry.value = value.into();
        if let Ok(mut collection) = Collection::open(&KEY, &disk.records[&KEY], &disk, 64) {
            prop_assert!(collection.check().is_err() || !(is_page && is_changed));
            let tree = &mut collection.trees[1];
            if tree.insert(b"prefix9", b"x").is_ok() && tree.remove_range(3..40).is_ok() {
                collection.finish(|| 9);
            }
        }
    }
}

#[test]
fn absent_page_is_damage_and_no_absent_key() {
    let mut disk = Disk::new(64);
    disk.change(|tree| (0..50).for_each(|n| drop(tree.insert(&name(n), b"value"))));
    disk.records.retain(|key, _| space_of(key) != Space::Pages);
    assert_eq!(disk.open().trees[1].get(&name(1)), Err(Stop::Damaged));
}

#[test]
fn work_of_a_change_is_small_in_a_large_tree() {
    let mut disk = Disk::new(2048);
    disk.change(|tree| (0..300_000_u32).for_each(|n| drop(tree.insert(&n.to_be_bytes(), &[7; 20]))));
    assert!(disk.records.len() < 300_000 * 26 / 2048 * 11 / 10, "appended leaves are full");
    disk.change(|tree| tree.insert(&[0, 1, 2, 3], &[8; 20]).unwrap());
    assert!(disk.reads.get() <= 3 && disk.written_bytes < 5000, "{}", disk.written_bytes);
    disk.change(|tree| tree.remove_range(5..299_990).unwrap());
    assert!(disk.reads.get() <= 20 && disk.written_records < 600, "{}", disk.written_records);
    disk.sweep_and_check();
    assert_eq!(disk.open().trees[1].len(), 15);
}

#[test]
fn large_element_is_not_written_again_with_its_neighbours() {
    let mut disk = Disk::new(2048);
    disk.change(|tree| [&b"a"[..], &[1; 100_000]].map(|value| tree.insert_at(9, value)).map(Result::unwrap));
    for rank in [0, 1, 9, 3, 4] {
        disk.change(|tree| tree.insert_at(rank, b"small").unwrap());
        assert!(disk.written_bytes < 500, "{rank}: {}", disk.written_bytes);
    }
}

#[test]
fn steady_queue_uses_its_page_numbers_again() {
    let mut disk = Disk::new(200);
    for round in 0..5000 {
        disk.change(|tree| {
            tree.insert_at(u64::MAX, &[1; 30]).unwrap();
            tree.remove_range(0..u64::from(round >= 200)).unwrap();
        });
    }
    disk.sweep_and_check();
    let paging = Head::decode(&disk.records[&KEY].value).unwrap().paging.unwrap();
    assert!(paging.next < 2 * disk.records.len() as u64, "{paging:?}");
}

#[test]
fn checksums_are_those_of_the_released_format() {
    let page = Vec::from_iter((0..5000_u32).map(|at| (at * at / 7) as u8));
    // The sums that release 0.2.0 computes: one for each of XXH3's methods, and the total of all lengths.
    for (len, sum) in [
        (0, 0x2d06_8005_38d3_94c2),
        (3, 0xeb5d_658b_b22f_286b),
        (8, 0xda24_b822_9690_ec42),
        (16, 0x8a24_977e_3040_f076),
        (128, 0x1dc6_6100_6603_c736),
        (240, 0xebf8_59d4_9876_1d93),
        (241, 0x6459_ae2d_93de_88be),
        (2048, 0x5966_3588_bde9_dc89),
    ] {
        assert_eq!(super::checksum(&page[..len]), sum, "{len} bytes");
    }
    let total = (0..=page.len()).map(|len| super::checksum(&page[..len])).fold(0, u64::wrapping_add);
    assert_eq!(total, 0x2836_6a5a_2d74_3474);
}

/// A disk whose reader loads a page together with the expected ones that follow it.
struct Cold<'a> {
    disk: &'a Disk,
    expected: crate::Expected,
    loaded: std::cell::RefCell<BTreeSet<Bytes>>,
    waits: Cell<usize>,
}

impl Source for Cold<'_> {
    fn page(&self, key: &Bytes) -> Result<Option<Bytes>, Stop> {
        if self.loaded.borrow_mut().insert(key.clone()) {
            self.waits.set(self.waits.get() + 1);
            self.loaded.borrow_mut().extend(self.expected.take_after(key));
        }
        self.disk.page(key)
    }

    fn reads_ranges(&self) -> bool {
        true
    }

    fn expect(&self, pages: Vec<Bytes>) {
        self.expected.set(pages);
    }
}

#[test]
fn range_waits_for_few_batches_and_loads_little_beyond_its_end() {
    let mut disk = Disk::new(2048);
    disk.change(|tree| (0..20_000).for_each(|number| tree.insert_at(number, &[7; 100]).unwrap()));
    // The ranks, the items that the walk takes, and the bounds of its waits and of its loaded pages.
    for (ranks, taken, waits, pages) in
        [(5000..6500, 1500, 4, 100), (5000..5100, 100, 4, 10), (5000..15_000, 1, 3, 42)]
    {
        for is_reverse in [false, true] {
            let (expected, loaded, counted) = Default::default();
            let cold = Cold { disk: &disk, expected, loaded, waits: counted };
            let collection = Collection::open(&KEY, &disk.records[&KEY], &cold, 2048).unwrap();
            let mut items = collection.trees[1].range(ranks.clone());
            (0..taken).for_each(|_| {
                drop(if is_reverse { items.next_back() } else { items.next() }.unwrap().unwrap())
            });
            let found = (cold.waits.get(), cold.loaded.borrow().len());
            assert!(found.0 <= waits && found.1 <= pages, "{ranks:?}, reverse: {is_reverse}: {found:?}");
        }
    }
}
