//! Sorted sets against a model, and Redis's errors and events.

use std::collections::BTreeMap;

use caskade_kv::{Reply, Tuning};
use proptest::prelude::*;

use crate::testing::{Store, shown};

fn store_with_pages(page_bytes: u32) -> Store {
    Store { tuning: Tuning { page_bytes, ..Tuning::default() }, ..Store::default() }
}

fn check(store: &mut Store, script: &[&str]) {
    for line in script {
        let (command, expected) = line.split_once(" => ").unwrap();
        assert_eq!(store.show(command), expected, "{command}");
    }
}

/// Returns the members of all pages of a scan, sorted.
fn scanned(store: &mut Store) -> Vec<String> {
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let Some(Reply::Array(reply)) = store.run(&format!("zscan z {cursor} count 7")) else { panic!() };
        let [next, Reply::Array(texts)] = &reply[..] else { panic!() };
        found.extend(texts.chunks(2).map(|pair| format!("{}: {}", shown(&pair[0]), shown(&pair[1]))));
        cursor = shown(next);
        if cursor == "0" {
            found.sort();
            return found;
        }
    }
}

fn in_order(model: &BTreeMap<String, i64>) -> Vec<(i64, String)> {
    let mut order: Vec<_> = model.iter().map(|(member, score)| (*score, member.clone())).collect();
    order.sort();
    order
}

fn pairs<'a>(members: impl IntoIterator<Item = &'a (i64, String)>) -> String {
    let pairs: Vec<_> = members.into_iter().map(|(score, member)| format!("{member}: {score}")).collect();
    format!("{{{}}}", pairs.join(", "))
}

/// Returns a command, and the reply of the model, which it changes.
fn step(model: &mut BTreeMap<String, i64>, (kind, a, b): (u8, i64, i64)) -> (String, String) {
    let (order, member, count) = (in_order(model), format!("m{a}"), b.unsigned_abs() as usize);
    let within = || order.iter().filter(|(score, _)| a < *score && *score <= b);
    let mut remove =
        |gone: Vec<&(i64, String)>| gone.iter().filter_map(|(_, name)| model.remove(name)).count();
    match kind {
        0 => (format!("zremrangebyscore z ({a} {b}"), remove(within().collect()).to_string()),
        1 => {
            remove(order.iter().rev().take(count / 4).collect());
            (format!("zpopmax z {}", count / 4), pairs(order.iter().rev().take(count / 4)))
        }
        2 => {
            let ranks = order.iter().skip(2).take(count + 1).collect();
            (format!("zremrangebyrank z 2 {}", count + 2), remove(ranks).to_string())
        }
        3 => (format!("zrem z {member}"), u8::from(model.remove(&member).is_some()).to_string()),
        4 => (format!("zcount z ({a} {b}"), within().count().to_string()),
        5 => (
            format!("zrange z {b} ({a} byscore rev limit 2 5 withscores"),
            pairs(within().rev().skip(2).take(5)),
        ),
        6 => {
            let rank = order.iter().rev().position(|(_, name)| *name == member);
            (format!("zrevrank z {member}"), rank.map_or("nil".to_owned(), |rank| rank.to_string()))
        }
        7 => {
            let score = model.entry(member.clone()).and_modify(|score| *score += b).or_insert(b);
            (format!("zincrby z {b} {member}"), score.to_string())
        }
        _ => {
            let members: Vec<_> = (a..a + 25).map(|n| (n * b % 40, format!("m{n}"))).collect();
            let words: Vec<_> = members.iter().map(|(score, name)| format!("{score} {name}")).collect();
            let added =
                members.into_iter().filter(|(score, name)| model.insert(name.clone(), *score).is_none());
            (format!("zadd z {}", words.join(" ")), added.count().to_string())
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn a_sorted_set_equals_its_model_with_pages_of_any_size(
        page_bytes in prop::sample::select(vec![64, 256, 2048]),
        steps in prop::collection::vec((0..11u8, -60..60i64, -60..60i64), 1..80),
    ) {
        let (mut store, mut model) = (store_with_pages(page_bytes), BTreeMap::new());
        for drawn in steps {
            let (command, expected) = step(&mut model, drawn);
            prop_assert_eq!(store.show(&command), expected, "{}", command);
            prop_assert_eq!(store.show("zrange z 0 -1 withscores"), pairs(&in_order(&model)));
            let mut indexed: Vec<_> =
                model.iter().map(|(member, score)| format!("{member}: {score}")).collect();
            indexed.sort();
            prop_assert_eq!(scanned(&mut store), indexed);
            prop_assert_eq!(store.get("z").is_none(), model.is_empty());
        }
    }
}

#[test]
fn options_of_zadd_select_members_and_errors_change_nothing() {
    let mut store = Store::default();
    let script = [
        "zadd z xx 1 a => 0",
        "zadd z 1 a inf b -0 c => 3",
        "zadd z gt ch 0 a 5 c 1 d => 2",
        "zadd z nx incr 1 a => nil",
        "zadd z lt incr -0.5 a => 0.5",
        "zincrby z -inf b => -ERR resulting score is not a number (NaN)",
        "zadd z 7 a x b => -ERR value is not a valid float",
        "zadd z nx gt 1 a => -ERR GT, LT, and/or NX options at the same time are not compatible",
        "zadd z 1 a 2 => -ERR syntax error",
        "zrange z 0 -1 withscores => {a: 0.5, d: 1, c: 5, b: inf}",
        "zrank z c withscore => [2 5]",
        "zmscore z a x => [0.5 nil]",
        "zrandmember z 9 => [b c d a]",
        "zmpop 2 y z min count 2 => [z [[a 0.5] [d 1]]]",
        "zpopmax z => [b inf]",
        "zpopmin z 5 => {c: 5}",
    ];
    check(&mut store, &script);
    assert_eq!(store.events, ["zpopmin z", "del z"]);
}

#[test]
fn ranges_of_names_and_combinations_work_with_and_without_pages() {
    for page_bytes in [64, 2048] {
        let mut store = store_with_pages(page_bytes);
        for letter in 'a'..='z' {
            store.run(&format!("zadd z 2 {letter}"));
        }
        let script = [
            "zrangebylex z (a [c => [b c]",
            "zrevrangebylex z + [w limit 1 2 => [y x]",
            "zlexcount z + - => 0",
            "zrangebylex z a b => -ERR min or max not valid string range item",
            "zadd rising 1 a 2 b 2 c 4 d 5 e => 5",
            "zrange rising [b (e bylex => [b c d]",
            "zrangebyscore z -inf inf limit -1 5 => []",
            "zrangestore y z [x + bylex => 3",
            "zadd y inf 0 => 1",
            "zinter 2 z y weights 2 0.5 withscores => {x: 5, y: 5, z: 5}",
            "zintercard 2 z y limit 2 => 2",
            "zdiff 3 y z none withscores => {0: inf}",
            "zunion 2 y y weights 1 -1 withscores => {0: 0, x: 0, y: 0, z: 0}",
            "zinter 2 z y weights 2 5 aggregate count withscores => {x: 7, y: 7, z: 7}",
            "zunion 2 y y aggregate count withscores => {0: 2, x: 2, y: 2, z: 2}",
            "zunionstore z 2 z y aggregate max => 27",
            "zremrangebyrank z -1 -1 => 1",
            "zremrangebylex z [b (z => 24",
            "zrandmember none -3 => []",
            "zrange z 0 -1 withscores => {a: 2, z: 2}",
            "zinterstore z 2 z none => 0",
        ];
        check(&mut store, &script);
        assert_eq!(store.events, ["del z"]);
    }
}

#[test]
fn a_change_of_a_large_set_writes_few_pages() {
    let mut store = Store::default();
    for batch in 0..20 {
        let words: Vec<_> = (batch * 1000..(batch + 1) * 1000).map(|n| format!("{n} member:{n}")).collect();
        store.run(&format!("zadd z {}", words.join(" ")));
    }
    for command in ["zadd z 5.5 member:19000", "zpopmin z", "zremrangebyrank z 3 -1"] {
        store.run(command);
        assert!((1..32 << 10).contains(&store.written_bytes), "{command}: {}", store.written_bytes);
    }
    assert_eq!(store.show("zrange z 0 -1"), "[member:1 member:2 member:3]");
    assert!(store.show("zrandmember z -20000000").contains("too many elements"));
}
