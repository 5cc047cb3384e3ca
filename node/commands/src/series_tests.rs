//! Compares the commands of one transaction, which share an open collection, with the same ones one by one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_engine::spaces::{Space, alarm_key, space_of, tree_of};
use caskade_kv::collection::{Collection, Element, Head, Pointer};
use caskade_kv::{At, Call, Failure, Transaction, Tuning, conclude_with};
use proptest::prelude::*;

use crate::testing::{Store, call_of};
use crate::{content, function};

/// The commands of each type. The first one adds elements. `#` is a number below 100, and `?` one below 4.
const LINES: [&str; 5] = [
    "hset k f# # f# x f# ?, hsetnx k f# 1, hdel k f# f#, hincrby k f# 1, hincrbyfloat k f# 0.5, hget k f#, \
     hgetall k, hrandfield k ?, hpexpire k # fields 2 f# f#, hpexpire k ? fields 1 f#, hlen k, \
     hpersist k fields 1 f#, hgetdel k fields 1 f#, hsetex k fnx px # fields 2 f# 1 f# 2, dump k",
    "sadd k m# m# #, sadd k ?, srem k m# #, spop k ?, spop k #, smove k k m#, smembers k, sinter k, \
     sinterstore k k, srandmember k, scard k, lpush k 1",
    "zadd k # m# ? m# # m#, zadd k ? m?, zadd k gt ch # m#, zincrby k inf m?, zincrby k -inf m?, zrem k m#, \
     zpopmin k ?, zpopmax k #, zremrangebyscore k # #, zrange k 0 -1 withscores, zrank k m#, zunion 1 k",
    "rpush k element# element# ?, lpush k ?, lpushx k #, lpop k ?, rpop k #, lset k # ?, ltrim k ? -?, \
     lrem k -? ?, linsert k before ? #, lmove k k left right, lrange k 0 -1, lpos k ?, lindex k #",
    "xadd k * f #, xadd k nomkstream maxlen # * f 1, xadd k 1 f 1, xtrim k maxlen ?, xdel k #-?, \
     xgroup create k g? 0, xreadgroup group g? c? count ? streams k >, xack k g? #-?, xgroup destroy k g?, \
     xautoclaim k g? c? 0 0 count 2, xpending k g?, xrange k - +, xinfo stream k full",
];

fn call(line: &str, mut random: u64) -> Option<Call> {
    let mut below = |bound: u64| {
        let drawn = random % bound;
        random /= bound;
        drawn.to_string()
    };
    let filled = String::from_iter(line.chars().map(|letter| match letter {
        '#' => below(100),
        '?' => below(4),
        _ => letter.to_string(),
    }));
    call_of(filled.split(' ').map(|word| word.to_owned().into()).collect())
}

/// Checks the pages and the alarm of the key, and returns its elements.
fn checked_elements(store: &Store) -> Option<Vec<Element>> {
    let (key, records) = (Bytes::from("k"), store.entries.iter());
    let pages = BTreeMap::from_iter(records.map(|(key, entry)| (key.clone(), entry.value.clone())));
    let entry = store.entries.get(&key)?.clone();
    let head = Head::decode(&entry.value).unwrap();
    assert_eq!(store.entries.get(&alarm_key(&key)[..]).map_or(0, |alarm| alarm.expiry_ms), head.alarm_ms);
    let own = BTreeMap::from_iter(pages.iter().filter_map(|(key, page)| {
        let (id, number) = tree_of(key).filter(|_| space_of(key) == Space::Pages)?;
        (id == head.paging.as_ref()?.id).then_some((number?, page))
    }));
    let (mut waiting, mut reached) = (head.pointers().unwrap(), BTreeSet::new());
    while let Some(Pointer { number, .. }) = waiting.pop() {
        assert!(reached.insert(number));
        waiting.extend(Pointer::all_in(own[&number]).unwrap());
    }
    assert_eq!(reached.len(), own.len(), "pages are left over");
    let collection = Collection::open(&key, &entry.into(), &pages, 0).unwrap();
    collection.check().unwrap();
    Some(content::elements(&collection).map(Result::unwrap).collect())
}

proptest! {
    #[test]
    fn commands_of_one_transaction_reply_and_write_as_they_do_one_by_one(
        lines in prop::sample::select(&LINES[..]),
        page_bytes in prop::sample::select(&[64_u32, 200, 2048][..]),
        transactions in prop::collection::vec(prop::collection::vec((0..24_usize, any::<u64>()), 2..40), 12),
    ) {
        let (lines, tuning) = (Vec::from_iter(lines.split(", ")), Tuning { page_bytes, ..Tuning::default() });
        let mut together = Store { tuning, ..Store::default() };
        for draws in transactions {
            together.now_ms += 7;
            let draw = |(line, random): (usize, u64)| call(lines.get(line).unwrap_or(&lines[0]), random);
            let (calls, mut apart) = (Vec::from_iter(draws.into_iter().filter_map(draw)), together.clone());
            let mut events = Vec::new();
            for (call, reply) in calls.iter().zip(together.run_calls(calls.clone()).unwrap()) {
                assert_eq!(Some(reply), apart.run_call(call.clone()), "{:?}", call.args);
                events.append(&mut apart.events);
            }
            assert_eq!(together.events, events);
            assert_eq!(checked_elements(&together), checked_elements(&apart));
        }
    }
}

#[test]
fn commands_of_one_transaction_read_each_page_once_also_if_they_change_nothing() {
    let mut store = Store::default();
    let adds = |numbers: std::ops::Range<u64>| numbers.map(|it| call(&format!("sadd k {it}"), 0).unwrap());
    store.run_calls(adds(0..5000).collect()).unwrap();
    let steps = adds(5000..5001).chain(adds(0..500)).map(Into::into).collect();
    let (at, mut seen) = (
        At { now_ms: 0, version: 0, value_bytes_max: 0, correction: caskade_kv::Correction::NONE },
        BTreeSet::new(),
    );
    let read = |key: &Bytes| {
        assert!(seen.insert(key.clone()), "{key:?} is read again");
        Ok::<_, Failure>(store.entries.get(key).cloned())
    };
    conclude_with(function, &Transaction { watched: Vec::new(), steps }, &at, read).unwrap();
    assert!(seen.len() > 30);
}
