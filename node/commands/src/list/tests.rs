//! Tests the commands on lists.

use std::collections::VecDeque;

use caskade_kv::Tuning;
use proptest::prelude::*;

use crate::testing::Store;

fn store(page_bytes: u32) -> Store {
    Store { tuning: Tuning { page_bytes, ..Tuning::default() }, ..Store::default() }
}

fn listed<'a>(values: impl IntoIterator<Item = &'a String>) -> String {
    format!("[{}]", values.into_iter().map(String::as_str).collect::<Vec<_>>().join(" "))
}

/// Applies a change to the model. Returns its command, and the reply that is due.
fn step(model: &mut VecDeque<String>, (choice, place, value): (u8, usize, String)) -> (String, String) {
    let (len, nil) = (model.len(), || "nil".to_owned());
    let (rank, count) = (place % len.max(1), place % 7 + 1);
    match choice {
        _ if len == 0 || choice < 4 => {
            model.extend(vec![value.clone(); count]);
            (format!("RPUSH k{}", format!(" {value}").repeat(count)), model.len().to_string())
        }
        4..8 => {
            model.push_front(value.clone());
            (format!("LPUSH k {value}"), model.len().to_string())
        }
        8 | 9 => ("LPOP k".into(), model.pop_front().unwrap_or_else(nil)),
        10 | 11 => ("RPOP k".into(), model.pop_back().unwrap_or_else(nil)),
        12 => {
            let taken = model.split_off(len.saturating_sub(count));
            (format!("RPOP k {count}"), listed(taken.iter().rev()))
        }
        13 => {
            model[rank].clone_from(&value);
            (format!("LSET k {rank} {value}"), "OK".into())
        }
        14 => {
            let pivot = model[rank].clone();
            let first = model.iter().position(|other| *other == pivot).unwrap();
            model.insert(first + 1, value.clone());
            (format!("LINSERT k AFTER {pivot} {value}"), (len + 1).to_string())
        }
        15 => {
            let wanted = model[rank].clone();
            let found: Vec<usize> =
                (0..len).rev().filter(|rank| model[*rank] == wanted).take(count).collect();
            found.iter().for_each(|rank| drop(model.remove(*rank)));
            (format!("LREM k -{count} {wanted}"), found.len().to_string())
        }
        16 => {
            *model = model.iter().take(len - 1).skip(count).cloned().collect();
            (format!("LTRIM k {count} -2"), "OK".into())
        }
        17 => {
            model.rotate_right(1);
            ("RPOPLPUSH k k".into(), model[0].clone())
        }
        _ => (format!("LINDEX k -{}", len - rank), model[rank].clone()),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn list_behaves_as_a_deque(
        page_bytes in prop::sample::select(vec![64, 256, 2048]),
        steps in prop::collection::vec((0..19u8, any::<usize>(), "[ab]{1,3}|[a-z]{10,20}|x{90,600}"), 1..250),
    ) {
        let (mut store, mut model) = (store(page_bytes), VecDeque::new());
        for choice in steps {
            let (line, reply) = step(&mut model, choice);
            prop_assert_eq!(store.show(&line), reply, "{}", line);
            prop_assert_eq!(store.show("LRANGE k 0 -1"), listed(&model), "{}", line);
        }
        store.run("LTRIM k 1 0");
        prop_assert_eq!(store.get("k"), None);
    }
}

#[test]
fn most_pushes_and_pops_of_a_long_queue_write_only_the_head() {
    let (mut store, value) = (Store::default(), "v".repeat(30));
    store.run(&format!("RPUSH k{}", format!(" {value}").repeat(5000)));
    let mut with_pages = 0;
    for line in [format!("LPUSH k {value}"), "RPOP k".to_owned()].iter().cycle().take(400) {
        store.run(line);
        assert!(store.written_bytes < 10_000, "{line}: {}", store.written_bytes);
        with_pages += usize::from(store.written_bytes > "k".len() + store.get("k").unwrap().0.len());
    }
    assert!(with_pages <= 40, "{with_pages}");
}

#[test]
fn list_commands_have_the_replies_and_events_of_redis() {
    let mut store = Store::default();
    for (line, reply, events) in [
        ("LPUSHX k a", "0", ""),
        ("RPUSH k a b a c a", "5", "new k, rpush k"),
        ("LPOS k a RANK -2 COUNT 0", "[2 0]", ""),
        ("LPOS k c MAXLEN 3", "nil", ""),
        ("LPOP k 0", "[]", ""),
        ("LPOP k -1", "-ERR value is out of range, must be positive", ""),
        ("LSET k 5 x", "-ERR index out of range", ""),
        ("LMOVE k other LEFT RIGHT", "a", "new other, rpush other, lpop k"),
        ("LMOVE other other LEFT RIGHT", "a", "rpush other, lpop other"),
        ("SADD set a", "1", "new set, sadd set"),
        ("RPOPLPUSH k set", "-WRONGTYPE Operation against a key holding the wrong kind of value", ""),
        ("LMPOP 3 none k set RIGHT COUNT 9", "[k [a c a b]]", "rpop k, del k"),
    ] {
        assert_eq!((store.show(line), store.events.join(", ")), (reply.into(), events.into()), "{line}");
    }
}
