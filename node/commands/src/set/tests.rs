//! Tests the commands on sets.

use std::collections::BTreeSet;

use caskade_kv::{Stop, Tuning};
use proptest::prelude::*;

use crate::testing::Store;

fn store(page_bytes: u32) -> Store {
    Store { tuning: Tuning { page_bytes, ..Tuning::default() }, ..Store::default() }
}

fn numbers(reply: &str) -> Vec<u16> {
    reply.trim_matches(['[', ']']).split_whitespace().map(|number| number.parse().unwrap()).collect()
}

fn words<'a>(numbers: impl IntoIterator<Item = &'a u16>) -> String {
    numbers.into_iter().map(|number| format!(" {number}")).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn sets_combine_and_shrink_as_their_models(
        page_bytes in prop::sample::select(vec![64, 2048]),
        [a, b] in prop::array::uniform2(prop::collection::btree_set(0..300u16, 1..200)),
        count in 1..150usize,
    ) {
        let mut store = store(page_bytes);
        for (key, model) in [("a", &a), ("b", &b)] {
            prop_assert_eq!(store.show(&format!("SADD {key}{}", words(model))), model.len().to_string());
        }
        for (command, result) in [("SINTER", &a & &b), ("SUNION", &a | &b), ("SDIFF", &a - &b)] {
            let ascending = Vec::from_iter(result);
            prop_assert_eq!(&numbers(&store.show(&format!("{command} a b"))), &ascending);
            prop_assert_eq!(store.show(&format!("{command}STORE c a b")), ascending.len().to_string());
            prop_assert_eq!(numbers(&store.show("SMEMBERS c")), ascending);
        }
        let limited = store.show(&format!("SINTERCARD 2 a b LIMIT {count}"));
        prop_assert_eq!(limited, (&a & &b).len().min(count).to_string());
        let repeated = numbers(&store.show(&format!("SRANDMEMBER a -{count}")));
        prop_assert!(repeated.len() == count && repeated.iter().all(|member| a.contains(member)));
        let popped = BTreeSet::from_iter(numbers(&store.show(&format!("SPOP a {count}"))));
        prop_assert!(popped.len() == count.min(a.len()) && popped.is_subset(&a));
        let rest = &a - &popped;
        prop_assert_eq!(store.show(&format!("SREM a{}", words(&b))), (&rest & &b).len().to_string());
        prop_assert_eq!(numbers(&store.show("SMEMBERS a")), Vec::from_iter(&rest - &b));
    }
}

#[test]
fn every_member_is_picked_about_equally_often() {
    let (mut store, mut picks) = (store(64), [0; 40]);
    store.run(&format!("SADD k{}", words(&Vec::from_iter(0..40))));
    for _ in 0..400 {
        numbers(&store.show("SRANDMEMBER k 10"))
            .into_iter()
            .for_each(|member| picks[usize::from(member)] += 1);
    }
    assert!(picks.iter().all(|count| (60..140).contains(count)), "{picks:?}");
}

#[test]
fn set_commands_have_the_replies_and_events_of_redis() {
    let (mut store, too_large) = (Store::default(), format!("-{}", Stop::too_large()));
    for (line, reply, events) in [
        ("SRANDMEMBER k -9223372036854775807", "[]", ""),
        ("SADD k 10 -3 2 2", "3", "new k, sadd k"),
        ("SSCAN k 0 COUNT 1", "[0 [-3 2 10]]", ""),
        ("SRANDMEMBER k -9223372036854775807", &too_large, ""),
        ("SADD k 2", "0", ""),
        ("SMOVE k k 2", "1", ""),
        ("SMOVE k other 2", "1", "srem k, new other, sadd other"),
        ("SMISMEMBER k 2 10", "[0 1]", ""),
        ("SINTERSTORE other k other", "0", "del other"),
        ("SINTERSTORE other k none", "0", ""),
        ("SUNIONSTORE k k none", "2", "sunionstore k"),
        ("SPOP k 5", "[-3 10]", "spop k, del k"),
    ] {
        assert_eq!((store.show(line), store.events.join(", ")), (reply.into(), events.into()), "{line}");
    }
}
