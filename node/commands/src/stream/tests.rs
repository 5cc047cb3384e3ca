//! Tests of the commands on streams. `conformance` compares their replies with those of Redis.

use std::collections::{BTreeMap, BTreeSet};

use caskade_kv::collection::{Collection, Element, Kind, Source};
use caskade_kv::{NewEntry, Stop, Tuning};
use proptest::prelude::*;

use crate::content;
use crate::testing::Store;

fn store(page_bytes: u32) -> Store {
    Store { now_ms: 1000, tuning: Tuning { page_bytes, stream_node_entries: 10 }, ..Store::default() }
}

struct Pages<'s>(&'s Store);

impl Source for Pages<'_> {
    fn page(&self, key: &bytes::Bytes) -> Result<Option<bytes::Bytes>, Stop> {
        Ok(self.0.entries.get(key).map(|entry| entry.value.clone()))
    }
}

/// Returns the elements of the stream `s`, after a check that they build an equal one.
fn elements(store: &Store) -> Vec<Element> {
    let (head, pages, key) = (&store.entries[&b"s"[..]], Pages(store), "s".into());
    let head = NewEntry { value: head.value.clone(), user_flags: head.user_flags, expiry_ms: 0 };
    let stream = Collection::open(&key, &head, &pages, 64).unwrap();
    stream.check().unwrap();
    let elements: Vec<Element> = content::elements(&stream).map(Result::unwrap).collect();
    let mut built = Collection::new(&key, Kind::Stream, &pages, 64);
    elements.iter().for_each(|element| content::add(&mut built, element.clone()).unwrap());
    assert_eq!(content::elements(&built).map(Result::unwrap).collect::<Vec<_>>(), elements);
    elements
}

#[test]
fn ids_grow_although_the_clock_goes_back() {
    let mut store = store(2048);
    assert_eq!(store.show("XADD s * a 1"), "1000-0");
    store.now_ms = 900;
    assert_eq!(store.show("XADD s MAXLEN 0 * a 2"), "1000-1");
    assert_eq!(store.events, ["xadd s", "xtrim s"]);
    assert_eq!(store.show("XADD s 1000-* a 3"), "1000-2");
    assert!(store.show("XADD s 999-* a 4").contains("equal or smaller"));
    assert_eq!(store.show("XRANGE s - +"), "[[1000-2 [a 3]]]");
}

#[test]
fn approximate_trim_removes_whole_blocks_within_its_limit() {
    let mut store = store(64);
    (0..100).for_each(|_| drop(store.run("XADD s * a 1")));
    assert_eq!(store.show("XTRIM s MAXLEN ~ 55 LIMIT 35"), "30");
    assert_eq!(store.show("XTRIM s MAXLEN 67"), "3");
    assert_eq!(store.show("XTRIM s MINID ~ 1000-39"), "0");
    assert_eq!(store.show("XTRIM s MINID ~ 1000-55"), "17");
    assert_eq!(store.show("XTRIM s MAXLEN ~ 0"), "50");
}

#[test]
fn approximate_trim_keeps_few_further_entries_if_they_are_large() {
    for (bytes, most) in [(5000, 10), (1000, 13)] {
        let mut store = Store::default();
        let add = format!("XADD s MAXLEN ~ 10 * a {}", "x".repeat(bytes));
        let lengths = (0..150).map(|_| {
            store.run(&add);
            store.show("XLEN s").parse::<u64>().unwrap()
        });
        assert_eq!(lengths.max(), Some(most));
    }
}

#[test]
fn write_to_a_long_stream_with_a_long_backlog_is_small() {
    let mut store = store(2048);
    store.run("XGROUP CREATE s g 0 MKSTREAM");
    (0..5000).for_each(|_| drop(store.run("XADD s * field value")));
    store.run("XREADGROUP GROUP g c COUNT 4000 STREAMS s >");
    for line in
        ["XADD s * a 1", "XREADGROUP GROUP g c COUNT 1 STREAMS s >", "XACK s g 1000-77", "XDEL s 1000-9"]
    {
        assert!(!store.show(line).starts_with('-') && store.written_bytes < 12_000, "{line}");
    }
}

#[test]
fn read_that_would_have_to_wait_is_refused() {
    let mut store = store(2048);
    store.run("XADD s * a 1");
    assert_eq!(store.show("XREAD BLOCK 0 STREAMS s 0"), "{s: [[1000-0 [a 1]]]}");
    assert_eq!(store.show("XREAD BLOCK 0 STREAMS s $"), "nil", "one try never waits");
    assert_eq!(store.show("XREAD STREAMS s $"), "nil");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn each_delivered_entry_is_pending_at_one_consumer_until_it_is_acknowledged(
        steps in proptest::collection::vec((0..9, 0..2_usize, 0..3_u8, 1..60_u64), 1..150),
    ) {
        let (mut store, mut entries, mut added) = (store(64), BTreeSet::new(), 0);
        let mut groups: [(u64, BTreeMap<u64, u8>); 2] = Default::default();
        (0..2).for_each(|group| drop(store.run(&format!("XGROUP CREATE s {group} 0 MKSTREAM"))));
        for (what, group, consumer, id) in steps {
            let (last, pending) = &mut groups[group];
            let line = match what {
                0..3 => {
                    added += 1;
                    entries.insert(added);
                    format!("XADD s {added} a b")
                }
                3 | 4 => {
                    for id in entries.range(*last + 1..).take(3) {
                        pending.insert(*id, consumer);
                        *last = *id;
                    }
                    format!("XREADGROUP GROUP {group} {consumer} COUNT 3 STREAMS s >")
                }
                5 => (pending.remove(&id), format!("XACK s {group} {id}")).1,
                6 => (entries.remove(&id), format!("XDEL s {id}")).1,
                7 => {
                    if pending.remove(&id).is_some() && entries.contains(&id) {
                        pending.insert(id, consumer);
                    }
                    format!("XCLAIM s {group} {consumer} 0 {id}")
                }
                _ => {
                    pending.retain(|_, owner| *owner != consumer);
                    format!("XGROUP DELCONSUMER s {group} {consumer}")
                }
            };
            prop_assert!(!store.show(&line).starts_with('-'), "{}", line);
            let owned = pending.iter().filter(|(_, owner)| **owner == consumer).count();
            let shown = store.show(&format!("XPENDING s {group} - + 999 {consumer}"));
            prop_assert_eq!(shown.matches("-0 ").count(), owned);
        }
        let (mut found_entries, mut found_groups) = (BTreeSet::new(), Vec::new());
        for element in elements(&store) {
            match element {
                Element::Entry((id, _), _) => drop(found_entries.insert(id)),
                Element::Group { last_id: (last, _), .. } => found_groups.push((last, BTreeMap::new())),
                Element::Pending { id: (id, _), consumer, .. } => {
                    found_groups.last_mut().unwrap().1.insert(id, consumer[0] - b'0');
                }
                _ => {}
            }
        }
        prop_assert_eq!((found_entries, found_groups), (entries, groups.to_vec()));
    }
}
