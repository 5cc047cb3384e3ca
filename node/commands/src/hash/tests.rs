//! Tests the commands on hashes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_kv::answer_alarm;
use caskade_kv::{At, Correction, Effect, Entry, Failure, NewEntry, Reply, Tuning, conclude_with};
use proptest::prelude::*;

use crate::content::{UnixTimes, with_stored_times};
use crate::testing::{Store, shown};

/// Values and deadlines by name.
type Model = BTreeMap<String, (i64, Option<u64>)>;

fn store(page_bytes: u32) -> Store {
    Store { now_ms: 1000, tuning: Tuning { page_bytes, ..Tuning::default() }, ..Store::default() }
}

/// Returns the key and the time of the only record that expires.
fn alarm(store: &Store) -> Option<(Bytes, u64)> {
    let mut expiring = store.entries.iter().filter(|(_, entry)| entry.expiry_ms != 0);
    expiring.next().map(|(key, entry)| (key.clone(), entry.expiry_ms))
}

/// Answers the alarm as a primary does, if it is due. Returns the bytes that this wrote.
fn answer(store: &mut Store) -> Option<usize> {
    let (alarm, _) = alarm(store).filter(|(_, at_ms)| store.correction.has_expired(*at_ms, store.now_ms))?;
    let transaction = answer_alarm(alarm.clone(), store.entries[&alarm].value.clone(), store.tuning);
    store.calls += 1;
    let at = At {
        now_ms: store.now_ms,
        version: store.calls,
        value_bytes_max: 1 << 20,
        correction: store.correction,
    };
    let read = |key: &Bytes| Ok::<_, Failure>(store.entries.get(key).cloned());
    let mut written = 0;
    for (key, effect) in conclude_with(crate::function, &transaction, &at, read).unwrap().effects {
        if let Effect::Write { value, user_flags, expiry_ms } = effect {
            written += value.len();
            store.entries.insert(key, Entry { value, user_flags, expiry_ms, version: 1 });
        } else {
            store.entries.remove(&key);
        }
    }
    Some(written)
}

/// Applies a change of a run of fields to the model. Returns its command, and the reply that is due.
fn step(model: &mut Model, now_ms: u64, (choice, first, count): (u8, u64, u64)) -> (String, String) {
    let names: Vec<String> = (first..first + count).map(|number| format!("f{number}")).collect();
    let (listed, at_ms) = (names.join(" "), now_ms + first % 5);
    let each = |reply: &mut dyn FnMut(&String) -> i64| names.iter().map(reply).collect::<Vec<_>>();
    let array = |replies: Vec<i64>| shown(&Reply::Array(replies.into_iter().map(Reply::Integer).collect()));
    let sum = |replies: Vec<i64>| replies.iter().sum::<i64>().to_string();
    match choice {
        0..3 => {
            let added = each(&mut |name| model.insert(name.clone(), (7, None)).is_none().into());
            (format!("HSET k {} 7", names.join(" 7 ")), sum(added))
        }
        3..6 => {
            let replies = each(&mut |name| match model.get_mut(name) {
                None => -2,
                Some(field) => {
                    field.1 = Some(at_ms);
                    1 + i64::from(at_ms == now_ms)
                }
            });
            (format!("HPEXPIREAT k {at_ms} FIELDS {count} {listed}"), array(replies))
        }
        6 => (format!("HDEL k {listed}"), sum(each(&mut |name| model.remove(name).is_some().into()))),
        7 => {
            let persist = |field: &mut (i64, Option<u64>)| field.1.take().map_or(-1, |_| 1);
            let replies = each(&mut |name| model.get_mut(name).map_or(-2, persist));
            (format!("HPERSIST k FIELDS {count} {listed}"), array(replies))
        }
        8 => {
            let field = model.entry(names[0].clone()).or_default();
            field.0 += 1;
            (format!("HINCRBY k {} 1", names[0]), field.0.to_string())
        }
        _ => {
            let left =
                |field: &(i64, Option<u64>)| field.1.map_or(-1, |at_ms| (at_ms - now_ms).cast_signed());
            let replies = each(&mut |name| model.get(name).map_or(-2, left));
            (format!("HPTTL k FIELDS {count} {listed}"), array(replies))
        }
    }
}

fn ahead(ahead_ms: i64) -> Correction {
    Correction { ahead_ms, stores_absolute: true }
}

/// Shifts all times, as a backup of a cluster with a correction does.
fn move_to_other_clock(store: &mut Store, model: &mut Model, by: Correction) {
    store.now_ms = by.to_unix_ms(store.now_ms);
    for entry in store.entries.values_mut() {
        entry.value = UnixTimes::new(by, false).of_value(&entry.value, entry.user_flags);
        entry.expiry_ms = by.to_unix_ms(entry.expiry_ms);
    }
    model.values_mut().filter_map(|field| field.1.as_mut()).for_each(|ms| *ms = by.to_unix_ms(*ms));
}

fn pairs(reply: Option<Reply>) -> BTreeSet<(String, String)> {
    let Some(Reply::Map(pairs) | Reply::Pairs(pairs)) = reply else { panic!("{reply:?}") };
    pairs.iter().map(|(name, value)| (shown(name), shown(value))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn hash_with_expiring_fields_behaves_as_a_map(
        page_bytes in prop::sample::select(vec![64, 2048]),
        steps in prop::collection::vec(((0..10u8, 0..80u64, 1..60u64), 0..3u64, 0..6u8), 1..60),
    ) {
        let (mut store, mut model) = (store(page_bytes), Model::new());
        for (choice, waited_ms, alarms) in steps {
            store.now_ms += waited_ms;
            if let 1 | 2 = alarms {
                move_to_other_clock(&mut store, &mut model, ahead(if alarms == 1 { 9 } else { -7 }));
            }
            let now_ms = store.now_ms;
            let is_live = |_: &String, field: &mut (i64, Option<u64>)|
                field.1.is_none_or(|at_ms| at_ms > now_ms);
            model.retain(is_live);
            if alarms == 0 {
                answer(&mut store);
            }
            let (line, reply) = step(&mut model, now_ms, choice);
            prop_assert_eq!(store.show(&line), reply, "{}", line);
            model.retain(is_live);
            let all: BTreeSet<_> =
                model.iter().map(|(name, field)| (name.clone(), field.0.to_string())).collect();
            prop_assert_eq!(&pairs(store.run("HGETALL k")), &all);
            let some = pairs(store.run("HRANDFIELD k 5 WITHVALUES"));
            prop_assert!(some.len() == all.len().min(5) && some.is_subset(&all));
            prop_assert_eq!(store.show("HLEN k"), model.len().to_string());
            prop_assert_eq!(store.get("k").is_some(), !model.is_empty());
            if let Some(first_ms) = model.values().filter_map(|field| field.1).min() {
                prop_assert!(alarm(&store).is_some_and(|(_, at_ms)| at_ms <= first_ms));
            }
        }
    }
}

/// Returns a store with the field `kept`, and 3000 fields that expire at second 2.
fn with_many_fields() -> Store {
    let (mut store, fields) =
        (store(256), (0..3000).map(|number| format!(" f{number} v")).collect::<String>());
    assert_eq!(store.show(&format!("HSETEX k PXAT 2000 FIELDS 3000{fields}")), "1");
    assert_eq!(store.show("HSET k kept v"), "1");
    store
}

#[test]
fn one_small_write_expires_many_fields_for_every_later_clock() {
    let mut store = with_many_fields();
    store.now_ms = 2000;
    assert_eq!((store.show("HGET k f9"), store.events.join(", ")), ("nil".into(), "hexpired k".into()));
    assert!((1..30_000).contains(&store.written_bytes), "{}", store.written_bytes);
    store.now_ms = 1500;
    for (line, reply) in [("HLEN k", "1"), ("HKEYS k", "[kept]"), ("HRANDFIELD k -2", "[kept kept]")] {
        assert_eq!((store.show(line), store.written_bytes), (reply.into(), 0), "{line}");
    }
    assert_eq!(store.show("HSCAN k 0 COUNT 9000"), "[0 [kept v]]");
    assert_eq!(store.show("HSETNX k f2999 new"), "1");
    assert_eq!(store.show("HTTL k FIELDS 2 f2999 f2998"), "[-1 -2]");
}

#[test]
fn alarms_remove_expired_fields_in_steps_and_then_end() {
    let (mut store, mut steps) = (with_many_fields(), 0);
    store.now_ms = 2000;
    while answer(&mut store).is_some() {
        (store.now_ms, steps) = (store.now_ms + 1, steps + 1);
    }
    assert_eq!((steps, alarm(&store), store.show("HGETALL k")), (12, None, "{kept: v}".into()));
    assert_eq!(store.entries.len(), 1, "no page is left");
}

#[test]
fn alarm_ends_a_hash_whose_fields_have_all_expired_and_spares_another_key() {
    let mut store = with_many_fields();
    store.run("HDEL k kept");
    let mut replaced = store.clone();
    replaced.run("MSETEX 1 k text");
    for (store, value) in [(&mut store, None), (&mut replaced, Some((&b"text"[..], 0)))] {
        store.now_ms = 2000;
        assert!(answer(store).is_some());
        assert_eq!((store.get("k"), alarm(store)), (value, None));
    }
}

#[test]
fn hash_commands_have_the_replies_and_events_of_redis() {
    let mut store = store(2048);
    for (line, reply, events) in [
        ("HSET k b 1 a 2 b 3", "2", "new k, hset k"),
        ("HGETALL k", "{b: 3, a: 2}", ""),
        ("HMSET k a 1 b", "-ERR wrong number of arguments for 'hmset' command", ""),
        ("HINCRBYFLOAT k a 0.5", "2.5", "hincrbyfloat k"),
        ("HINCRBY k a 1", "-ERR hash value is not an integer", ""),
        ("HINCRBYFLOAT k a inf", "-ERR value is NaN or Infinity", ""),
        ("HPEXPIRE k 1500 GT FIELDS 2 a c", "[0 -2]", ""),
        ("HPEXPIRE k 1500 FIELDS 1 a LT", "[1]", "hexpire k"),
        ("HTTL k FIELDS 3 a b c", "[2 -1 -2]", ""),
        ("HSETEX k FXX KEEPTTL FIELDS 1 a x", "1", "hset k"),
        ("HGETEX k PERSIST FIELDS 2 a c", "[x nil]", "hpersist k"),
        ("HEXPIRE k 0 FIELDS 2 a a", "[2 -2]", "hdel k"),
        ("HGETDEL k FIELDS 1 b", "[3]", "hdel k, del k"),
    ] {
        assert_eq!((store.show(line), store.events.join(", ")), (reply.into(), events.into()), "{line}");
    }
    assert!(store.entries.is_empty());
}

#[test]
fn absolute_deadlines_keep_their_time_at_a_correction_and_relative_ones_their_length() {
    let mut store = Store { correction: ahead(1000), ..store(64) };
    for key in ["relative", "absolute", "mixed"] {
        store.run(&format!("HSET {key} a 1 b 2 kept 3"));
    }
    store.run("HPEXPIRE relative 5000 FIELDS 2 a b");
    store.run("HPEXPIREAT absolute 7000 FIELDS 2 a b");
    store.run("HPEXPIRE mixed 4000 FIELDS 1 a");
    store.run("HPEXPIREAT mixed 7000 FIELDS 1 b");
    assert_eq!(store.show("HPEXPIRE mixed 4500 GT FIELDS 2 a b"), "[1 0]");
    assert_eq!(store.show("HPEXPIREAT relative 7001 LT FIELDS 1 a"), "[0]");

    store.correction = ahead(3000);
    assert_eq!(store.show("HPTTL relative FIELDS 2 a b"), "[5000 5000]");
    assert_eq!(store.show("HPEXPIRETIME absolute FIELDS 2 a b"), "[7000 7000]");
    assert_eq!(store.show("HPEXPIRETIME mixed FIELDS 2 a b"), "[8500 7000]");

    store.run("HPERSIST mixed FIELDS 2 a b");
    store.run("HPEXPIRE mixed 4000 FIELDS 1 a");
    store.correction = ahead(6000);
    assert_eq!(store.show("HPTTL mixed FIELDS 1 a"), "[4000]");
    let alarms = store.entries.values().filter(|it| store.correction.has_expired(it.expiry_ms, store.now_ms));
    assert_eq!(Vec::from_iter(alarms.map(|alarm| &alarm.value[..])), [b"absolute"]);
    assert_eq!(store.show("HKEYS absolute"), "[kept]");
    assert_eq!(store.show("HLEN relative"), "3");
}

#[test]
fn fields_that_died_before_the_clocks_were_set_back_stay_dead_and_kill_no_other() {
    let mut store = Store { correction: ahead(0), ..store(256) };
    let fields = String::from_iter((0..3000).map(|number| format!(" f{number} v")));
    store.run(&format!("HSETEX k PXAT 2000 FIELDS 3000{fields}"));
    store.run("HSET k kept v");
    store.now_ms = 9000;
    assert_eq!(store.show("HLEN k"), "1");
    store.correction = ahead(-8000);
    assert_eq!(store.show("HPEXPIRE k 500 FIELDS 1 kept"), "[1]");
    assert_eq!(store.show("HGETALL k"), "{kept: v}");
    assert_eq!(store.show("HPTTL k FIELDS 1 kept"), "[500]");
}

/// Passes all records through the form that `CASK.*` gives them, and checks that they would get it again.
fn copy_by_records(store: &mut Store, marks_relative: bool) {
    let times = UnixTimes::new(store.correction, marks_relative);
    for entry in store.entries.values_mut().filter(|entry| entry.user_flags != 0) {
        let value = times.of_value(&entry.value, entry.user_flags);
        let outside = NewEntry { value, user_flags: entry.user_flags, expiry_ms: 0 };
        entry.value = with_stored_times(&outside, store.correction).unwrap().value;
        assert_eq!(times.of_value(&entry.value, entry.user_flags), outside.value);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// The model has the cluster time of a relative deadline, and the Unix time of an absolute one.
    #[test]
    fn each_field_keeps_the_kind_of_its_deadline_through_corrections(
        steps in prop::collection::vec((0..8u8, 0..80u64, 1..40u64, 1..9u64), 1..60),
    ) {
        let mut store = Store { correction: ahead(0), ..store(64) };
        let mut model = BTreeMap::<String, (bool, u64)>::new();
        for (choice, first, count, length_ms) in steps {
            let names = Vec::from_iter((first..first + count).map(|number| format!("f{number}")));
            let (pairs, unix_ms) = (names.join(" v "), store.correction.to_unix_ms(store.now_ms));
            match choice {
                0..4 => {
                    let is_absolute = choice < 2;
                    let end_ms = length_ms + if is_absolute { unix_ms } else { store.now_ms };
                    let (option, time) = if is_absolute { ("PXAT", end_ms) } else { ("PX", length_ms) };
                    store.run(&format!("HSETEX k {option} {time} FIELDS {count} {pairs} v"));
                    model.extend(names.into_iter().map(|name| (name, (is_absolute, end_ms))));
                }
                4 => {
                    // A deadline among those of dead fields would become relative.
                    while answer(&mut store).is_some() {}
                    store.correction = ahead(store.correction.ahead_ms + length_ms.cast_signed() - 5);
                }
                5 => copy_by_records(&mut store, true),
                6 => {
                    store.run(&format!("HDEL k {}", names.join(" ")));
                    model.retain(|name, _| !names.contains(name));
                }
                _ => store.now_ms += length_ms / 2,
            }
            let unix_ms = store.correction.to_unix_ms(store.now_ms);
            let now_ms = |is_absolute| if is_absolute { unix_ms } else { store.now_ms };
            model.retain(|_, (is_absolute, end_ms)| *end_ms > now_ms(*is_absolute));
            let left = model.iter().map(|(name, (kind, end_ms))| (name, end_ms - now_ms(*kind)));
            for (name, left_ms) in Vec::from_iter(left) {
                prop_assert_eq!(store.show(&format!("HPTTL k FIELDS 1 {name}")), format!("[{left_ms}]"));
            }
            prop_assert_eq!(store.show("HLEN k"), model.len().to_string());
        }
        store.now_ms += 1000;
        while answer(&mut store).is_some() {}
        prop_assert!(store.get("k").is_none());
    }
}

#[test]
fn unmarked_record_makes_deadlines_absolute_unless_the_hash_has_both_kinds() {
    let mut store = Store { correction: ahead(1000), ..store(64) };
    store.run("HSETEX relative PX 5000 FIELDS 1 a 1");
    store.run("HSETEX mixed PX 5000 FIELDS 1 a 1");
    store.run("HSETEX mixed PXAT 8000 FIELDS 1 b 1");
    copy_by_records(&mut store, false);
    store.correction = ahead(3000);
    assert_eq!(store.show("HPTTL relative FIELDS 1 a"), "[3000]");
    assert_eq!(store.show("HPTTL mixed FIELDS 2 a b"), "[5000 4000]");

    let Entry { value, user_flags, .. } = store.entries[&b"mixed"[..]].clone();
    let refusal = with_stored_times(&NewEntry { value, user_flags, expiry_ms: 0 }, Correction::NONE);
    assert!(refusal.is_err_and(|text| text.contains("needs peer protocol 7")));
}
