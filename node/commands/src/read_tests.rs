//! Counts the reads of commands on large collections.

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_kv::collection::{Collection, Kind, PAGE_BYTES};
use caskade_kv::{At, Call, Concluded, Draft, Entry, Expected, Failure, Reply, Transaction};

use crate::testing::{Store, call_of};
use crate::{function, sort};

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

/// Returns the result of a call, the records that it has read, and the number of its waits for them.
fn count(store: &Store, call: Call, expected: Option<Expected>) -> (Concluded, BTreeSet<Bytes>, usize) {
    let mut draft = Draft::new(
        0,
        function,
        At { now_ms: 0, version: 0, value_bytes_max: 0, correction: caskade_kv::Correction::NONE },
    );
    draft.expected = expected.clone();
    let (mut fetched, mut waits) = (BTreeSet::new(), 0);
    let read = |key: &Bytes| {
        if fetched.insert(key.clone()) {
            fetched.extend(expected.iter().flat_map(|expected| expected.take_after(key)));
            waits += 1;
        }
        Ok::<_, Failure>(store.entries.get(key).cloned())
    };
    (draft.conclude(&Transaction::of(call.into()), read).unwrap(), fetched, waits)
}

/// Repeats the part of a line after the colon for every `step`-th of 30,000 numbers, which replace `#`.
fn repeated(line: &str, step: usize) -> String {
    let Some((start, part)) = line.split_once(':') else { return line.to_owned() };
    (0..30_000)
        .step_by(step)
        .fold(start.to_owned(), |line, it| line + &part.replace('#', &format!("{it:030}")))
}

#[test]
fn scattered_members_take_few_waits_and_no_further_pages() {
    let mut store = Store::default();
    for line in ["sadd s: #", "zadd z: # #", "hset h: # v", "hsetex e px 9 fields 30000: # v"] {
        store.run(&repeated(line, 1));
    }
    store.run(&repeated("sadd few: #", 100));
    let lines = "smismember s: #, sadd s: n#, srem s: #, srandmember s 300, spop s 300, sinter s few, \
        sdiff few s, hmget h: #, hset h: # w, hdel e: #, hrandfield h 300, hgetdel h fields 300: #, \
        hpexpire e 5 fields 300: #, hsetex e px 5 fields 300: # w, zmscore z: #, zadd z: 1 #, zadd z: # n#, \
        zrem z: #, zpopmin z 300, zrandmember z 300, zinter 2 z few, zdiff 2 few z, geohash z: #";
    for line in lines.split(", ") {
        let call = call_of(words(&repeated(line, 100))).unwrap();
        let (one_by_one, together) =
            (count(&store, call.clone(), None), count(&store, call, Some(Expected::default())));
        assert!((one_by_one.0, one_by_one.1) == (together.0, together.1), "{line}");
        assert!(one_by_one.2 > 200 && together.2 < 40, "{line}: {} and {}", one_by_one.2, together.2);
    }
}

/// Returns a store with the head of a set, but without its pages.
fn head_of_set(members: u32, value: &[u8]) -> Store {
    let (key, no_pages) = (Bytes::from("k"), std::collections::BTreeMap::new());
    let mut set = Collection::new(&key, Kind::Set, &no_pages, PAGE_BYTES);
    set.trees[0].fill((0..members).map(|number| (number.to_be_bytes(), value))).unwrap();
    let head = set.finish(|| 1).pop().unwrap().1.unwrap();
    let entry = Entry { value: head.value, user_flags: head.user_flags, expiry_ms: 0, version: 1 };
    Store { entries: [(key, entry)].into(), ..Store::default() }
}

#[test]
fn dump_and_sort_find_their_limits_without_a_page() {
    let mut store = head_of_set(7000, &[0; 10_000]);
    assert!(store.show("dump k").contains("too large for DUMP"));
    for (line, keys) in [("k by w* limit 0 5", 7000), ("k get w* limit 6998 5", 2), ("absent by w*", 0)] {
        let request = sort::Request::read(words(line), sort::Rights { stores: true, reads_any_key: true });
        assert_eq!(store.run_call(sort::fewest_keys(&request.unwrap())), Some(Reply::Integer(keys)));
    }
}
