//! Compares the commands of one transaction, whose collections stay open, with a commit after each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::spaces::{Space, alarm_key, space_of, tree_of};
use caskade_kv::collection::{Collection, Element, Head, PageCache, Pointer};
use caskade_kv::{
    Action, ActionError, At, Call, Correction, Deadline, Draft, ExpireCondition, Failure, Operation, Outcome,
    Step, Transaction, Tuning, conclude_with, is_head, use_small_sizes,
};
use proptest::prelude::*;

use crate::testing::{Store, call_of};
use crate::{content, function};

/// The commands of each type. The first one adds elements. `#` is a number below 100, and `?` one below 4.
const LINES: [&str; 5] = [
    "hset k f# # f# x f# ?, hsetnx k f# 1, hdel k f# f#, hincrby k f# 1, hincrbyfloat k f# 0.5, hget k f#, \
     hgetall k, hrandfield k ?, hpexpire k # fields 2 f# f#, hpexpire k ? fields 1 f#, hlen k, hkeys k, \
     hpersist k fields 1 f#, hgetdel k fields 1 f#, hsetex k fnx px # fields 2 f# 1 f# 2, hexists k f#, \
     hexpire k ? fields 1 f#, hexpireat k ? fields 1 f#, hpexpireat k # fields 1 f#, hvals k, hmset j f# 1, \
     hexpiretime k fields 1 f#, hpexpiretime k fields 1 f#, httl k fields 1 f#, hpttl k fields 1 f#, \
     hgetex k px ? fields 1 f#, hmget k f# f#, hscan k 0, hstrlen k f#",
    "sadd k m# m# #, sadd k ?, srem k m# #, spop k ?, spop k #, smove k k m#, smove k j m#, smembers k, \
     sinter k j, sinterstore k k, srandmember k, scard k, lpush k 1, sdiff k j, sdiffstore j k j, sscan k 0, \
     sintercard 2 k j, sismember k m#, smismember k m# #, sunion j k k, sunionstore k j k",
    "zadd k # m# ? m# # m#, zadd k ? m?, zadd k gt ch # m#, zincrby k inf m?, zincrby k -inf m?, zrem k m#, \
     zpopmin k ?, zpopmax k #, zremrangebyscore k # #, zrange k 0 -1 withscores, zrank k m#, zunion 2 k j, \
     zcard k, zcount k # #, zdiff 2 k j, zdiffstore j 2 k j, zinter 2 k j, zintercard 2 k j, zscan k 0, \
     zinterstore j 2 k k, zlexcount k - +, zmpop 2 j k min, zmscore k m# m#, zrandmember k, zscore k m#, \
     zrangebylex k - +, zrangebyscore k # #, zrangestore j k 0 #, zremrangebylex k [m# [m#, zrevrank k m#, \
     zremrangebyrank k # #, zrevrange k 0 ?, zrevrangebylex k + -, zrevrangebyscore k # #, geohash k m#, \
     zunionstore k 2 k j, geoadd k # ? m#, geodist k m# m#, geopos k m#, georadius k # ? 900 km store j, \
     georadius_ro k # ? 900 km, georadiusbymember k m# 9 km, georadiusbymember_ro k m# 9 km, \
     geosearch k frommember m# byradius 9 km, geosearchstore j k fromlonlat # ? byradius 900 km",
    "rpush k element# element# ?, lpush k ?, lpushx k #, lpop k ?, rpop k #, lset k # ?, ltrim k ? -?, \
     lrem k -? ?, linsert k before ? #, lmove k k left right, lrange k 0 -1, lpos k ?, lindex k #, llen k, \
     lmpop 2 j k left, rpoplpush k j, rpushx j #",
    "xadd k * f #, xadd k nomkstream maxlen # * f 1, xadd k 1 f 1, xtrim k maxlen ?, xdel k #-? x?, \
     xgroup create k g? 0, xreadgroup group g? c? count ? streams k >, xack k g? #-?, xgroup destroy k g?, \
     xautoclaim k g? c? 0 0 count 2, xpending k g?, xrange k - +, xinfo stream k full, xdel k #-?, xlen k, \
     xackdel k g? ids 1 #-?, xclaim k g? c? 0 #-?, xdelex k ids 1 #-?, xgroup createconsumer k g? c?, \
     xgroup delconsumer k g? c?, xgroup setid k g? #, xinfo consumers k g?, xinfo groups k, xsetid k #-9, \
     xnack k g? fail ids 1 #-?, xread streams k j 0 0, xrevrange k + - count ?",
];
/// The commands on keys of any type.
const COMMON: &str = "dump k, exists k, persist k, record k";
/// Those that can end a collection, and so leave its alarm behind.
const REPLACING: &str = "pexpire k, del j, del k, set j, copy k j, copy j k, rename k j, rename j k";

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

fn step(line: &str, random: u64, tuning: Tuning) -> Step {
    let words = Vec::from_iter(line.split(' ').map(|word| Bytes::from(word.to_owned())));
    let action = match &words[0][..] {
        b"exists" => Action::Inspect,
        b"pexpire" => Action::Expire(Deadline::In(random % 100), ExpireCondition::Always),
        b"persist" => Action::Persist,
        b"record" => Action::ReadRecord,
        b"del" => Action::Delete,
        b"set" => Action::Add(1),
        name @ (b"copy" | b"rename") => {
            let (from, to) = (words[1].clone(), words[2].clone());
            return Step::Give { from, to, remove: name == b"rename", replace: true };
        }
        _ => return Call { seed: random, tuning, ..call(line, random).expect(line) }.into(),
    };
    Step::One(Operation { key: words[1].clone(), action })
}

fn draft_of(store: &mut Store) -> Draft {
    store.calls += 1;
    let at = At { now_ms: store.now_ms, version: 0, value_bytes_max: 1 << 20, correction: Correction::NONE };
    Draft::new(store.calls.into(), function, at)
}

/// Executes a step, whose read with this number fails once. Drops the versions and sizes of records.
fn execute(
    draft: &mut Draft,
    store: &Store,
    step: &Step,
    failing: u64,
) -> Result<Result<Outcome, ActionError>, Failure> {
    let mut reads = 0;
    let mut read = |key: &Bytes| {
        reads += 1;
        if reads == failing { Err(Failure::long()) } else { Ok(store.entries.get(key).cloned()) }
    };
    let mut result = draft.step(step, &mut read);
    if result.as_ref().is_err_and(Failure::is_long) {
        result = draft.step(step, &mut read);
    }
    match &mut result {
        Ok(Ok(Outcome::Meta(Some(meta)))) => (meta.version, meta.value_len) = (0, 0),
        Ok(Ok(Outcome::Entry(Some(entry)))) => {
            let head = is_head(entry.user_flags).then(|| Head::decode(&entry.value).unwrap());
            (entry.version, entry.value) = (0, format!("{:?}", head.map(|it| it.numbers)).into());
        }
        _ => {}
    }
    result
}

/// Checks the pages and the alarm of a key, and returns its expiry and elements. `replaces`: a command may
/// have removed or replaced its collection.
fn checked_elements(store: &Store, key: &'static str, replaces: bool) -> Option<(u64, Vec<Element>)> {
    let key = Bytes::from(key);
    let pages =
        BTreeMap::from_iter(store.entries.iter().map(|(key, entry)| (key.clone(), entry.value.clone())));
    let entry = store.entries.get(&key).filter(|it| is_head(it.user_flags))?.clone();
    let head = Head::decode(&entry.value).unwrap();
    // The alarm of a removed collection stays until it is due.
    if !replaces || head.alarm_ms != 0 {
        assert_eq!(store.entries.get(&alarm_key(&key)[..]).map_or(0, |it| it.expiry_ms), head.alarm_ms);
    }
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
    Some((collection.expiry_ms, content::elements(&collection).map(Result::unwrap).collect()))
}

/// For each step, the number of its line and a random number.
fn draws(count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<(usize, u64)>> {
    prop::collection::vec((0..200_usize, any::<u64>()), count)
}

proptest! {
    /// A transaction has members, and each member has a void run before the one that counts.
    #[test]
    fn commands_of_one_transaction_reply_and_write_as_they_do_one_by_one(
        lines in prop::sample::select(&LINES[..]),
        page_bytes in prop::sample::select(&[64_u32, 200, 2048][..]),
        closes_early: bool,
        replaces: bool,
        cache_bytes in prop::sample::select(&[0, 8 << 10, 1 << 20][..]),
        transactions in prop::collection::vec(prop::collection::vec((draws(0..6), draws(1..20)), 1..5), 10),
    ) {
        let own = Vec::from_iter(lines.split(", "));
        let common = Vec::from_iter(COMMON.split(", ").chain(REPLACING.split(", ").filter(|_| replaces)));
        let draw = |(line, random): (usize, u64)| {
            let line = match line {
                0..12 => common[line % common.len()],
                12..80 => own[0],
                _ => own[line % own.len()],
            };
            (step(line, random, Tuning { page_bytes, ..Tuning::default() }), random >> 61)
        };
        use_small_sizes(closes_early);
        let (mut together, cache) = (Store::default(), Arc::new(PageCache::new(cache_bytes)));
        for members in transactions {
            together.now_ms += 7;
            let (mut draft, mut events) = (draft_of(&mut together), Vec::new());
            let mut apart = together.clone();
            draft.cache = Some(Arc::clone(&cache));
            for (void, kept) in members {
                draft.save();
                for (step, failing) in void.into_iter().map(draw) {
                    drop(execute(&mut draft, &together, &step, failing));
                }
                draft.roll_back();
                for (step, failing) in kept.into_iter().map(draw) {
                    let mut alone = draft_of(&mut apart);
                    let expected = execute(&mut alone, &apart, &step, 0);
                    assert_eq!(execute(&mut draft, &together, &step, failing), expected, "{step:?}");
                    let (effects, noted) = alone.into_effects();
                    apart.commit(effects, &noted);
                    events.append(&mut apart.events);
                }
            }
            let (effects, noted) = draft.into_effects();
            together.commit(effects, &noted);
            assert_eq!(together.events, events);
            for key in ["k", "j"] {
                let [one, other] = [&together, &apart].map(|store| checked_elements(store, key, replaces));
                assert_eq!(one, other);
            }
            assert!(cache.bytes() <= cache_bytes);
        }
    }
}

#[test]
fn that_comparison_has_every_command_on_collections() {
    let lines = LINES.iter().flat_map(|lines| lines.split(", "));
    let names = BTreeSet::from_iter(lines.map(|line| call(line, 0).expect(line).args.remove(0)));
    let groups = ["hash", "set", "sorted-set", "geo", "list", "stream"];
    let rows = Vec::from_iter(crate::all().map(|it| it.spec).filter(|it| groups.contains(&it.group)));
    // A blocking command calls the function of its plain twin.
    let is_lacking = |name: &&str| !names.contains(name.as_bytes()) && !name.starts_with('b');
    assert_eq!(Vec::from_iter(rows.iter().map(|it| it.name).filter(is_lacking)), [""; 0]);
    assert!(groups.iter().all(|group| rows.iter().any(|it| it.group == *group)));
}

/// Returns the number of the records that a command reads.
fn reads_of(store: &mut Store, cache: &Arc<PageCache>, line: &str) -> usize {
    let (mut draft, mut reads) = (draft_of(store), 0);
    draft.cache = Some(Arc::clone(cache));
    let read = |key: &Bytes| {
        reads += 1;
        Ok::<_, Failure>(store.entries.get(key).cloned())
    };
    draft.step(&call(line, 0).unwrap().into(), read).unwrap().unwrap();
    store.commit(draft.into_effects().0, &[]);
    reads
}

#[test]
fn busy_pages_stay_cached_through_writes_and_walks_of_other_keys() {
    let (mut store, cache) = (Store::default(), Arc::new(PageCache::new(64 << 10)));
    for key in ["k", "j"] {
        store.run_calls((0..20_000).map(|it| call(&format!("hset {key} {it} 1"), 0).unwrap()).collect());
    }
    let mut reads = |line| reads_of(&mut store, &cache, line);
    assert_eq!([reads("hget k 7"), reads("hget k 7"), reads("hget k 7")], [3, 2, 1]);
    assert_eq!([reads("hset k 7 2"), reads("hget k 7")], [1, 1]);
    assert!(reads("hgetall j") > 200 && reads("hgetall j") > 200);
    assert!(cache.bytes() < 48 << 10, "{}", cache.bytes());
}

#[test]
fn open_collections_of_a_long_transaction_take_bounded_memory() {
    let mut store = Store::default();
    let value = "v".repeat(1000);
    store.run_calls((0..20_000).map(|it| call(&format!("hset j {it} {value}"), 0).unwrap()).collect());
    let mut draft = draft_of(&mut store);
    draft.limit_memory(2 << 20);
    for it in 0..20_000 {
        execute(&mut draft, &store, &step(&format!("hexists j {it}"), 0, Tuning::default()), 0)
            .unwrap()
            .unwrap();
    }
    draft.limit_memory(256 << 10);
    let mut refused = (0..20_000).map(|it| step(&format!("hexists j {it}"), 0, Tuning::default()));
    assert!(refused.any(|step| execute(&mut draft, &store, &step, 0).is_err()), "open pages do not count");
}

#[test]
fn commands_of_one_transaction_read_each_page_once_also_if_they_change_nothing() {
    let mut store = Store::default();
    let adds = |numbers: std::ops::Range<u64>| numbers.map(|it| call(&format!("sadd k {it}"), 0).unwrap());
    store.run_calls(adds(0..5000).collect()).unwrap();
    let steps = adds(5000..5001).chain(adds(0..500)).map(Into::into).collect();
    let (at, mut seen) =
        (At { now_ms: 0, version: 0, value_bytes_max: 0, correction: Correction::NONE }, BTreeSet::new());
    let read = |key: &Bytes| {
        assert!(seen.insert(key.clone()), "{key:?} is read again");
        Ok::<_, Failure>(store.entries.get(key).cloned())
    };
    conclude_with(function, &Transaction { watched: Vec::new(), steps }, &at, read).unwrap();
    assert!(seen.len() > 30);
}
