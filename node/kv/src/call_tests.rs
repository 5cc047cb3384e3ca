//! Tests of calls as steps of transactions.

use bytes::Bytes;

use super::{
    Action, At, Call, Concluded, Effect, Entry, Event, Failure, Function, NewEntry, Operation, Outcome,
    Reply, Step, Stop, Transaction, View, conclude, conclude_with,
};

const AT: At = At { now_ms: 1000, version: 50, value_bytes_max: 8, correction: crate::Correction::NONE };

/// `stamp key ...` writes the time to each key, and returns the number of those that were present.
fn stamp(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let mut present = 0;
    for key in &args[1..] {
        present += i64::from(view.get(key)?.is_some());
        view.put(key, NewEntry { value: view.now_ms().to_string().into(), user_flags: 0, expiry_ms: 0 })?;
        view.notify(key, Event::Set);
    }
    Ok(Reply::Integer(present))
}

fn functions(name: &[u8]) -> Option<Function> {
    (name == b"stamp").then_some(stamp)
}

fn call(keys: &[&'static str]) -> Call {
    let keys: Vec<Bytes> = keys.iter().map(|key| Bytes::from(*key)).collect();
    let key_places = (1..=keys.len() as u32).collect();
    Call { args: [&["stamp".into()], &keys[..]].concat(), key_places, writes: true, ..Call::default() }
}

/// Returns the record of a key: `old` is present, `gone` has expired, and all others are absent.
fn read(key: &Bytes) -> Result<Option<Entry>, Failure> {
    let entry = |expiry_ms| Entry { value: "7".into(), user_flags: 0, expiry_ms, version: 3 };
    Ok([("old", 0), ("gone", AT.now_ms)].iter().find(|(name, _)| key == name).map(|(_, ms)| entry(*ms)))
}

fn run(steps: Vec<Step>) -> Concluded {
    conclude_with(functions, &Transaction { watched: Vec::new(), steps }, &AT, read).unwrap()
}

fn written(key: &'static str, value: &'static str) -> (Bytes, Effect) {
    (key.into(), Effect::Write { value: value.into(), user_flags: 0, expiry_ms: 0 })
}

#[test]
fn call_sees_its_own_writes_and_later_steps_see_them() {
    let add = Step::One(Operation { key: "new".into(), action: Action::Add(1) });
    let done = run(vec![call(&["new", "old", "new", "gone"]).into(), add]);
    let outcomes = vec![Ok(Outcome::Reply(Reply::Integer(2))), Ok(Outcome::Integer(1001))];
    assert_eq!(done.outcome, Outcome::Transaction(Some(outcomes)));
    assert_eq!(done.effects, [written("gone", "1000"), written("new", "1001"), written("old", "1000")]);
    let of_gone = done.events.iter().filter(|(key, _)| key == "gone").map(|(_, event)| *event);
    assert_eq!(of_gone.collect::<Vec<_>>(), [Event::Expired, Event::New, Event::Set]);
}

#[test]
fn call_that_stops_has_no_effect_and_no_event() {
    let undeclared = Call { key_places: vec![1], ..call(&["a", "b"]) };
    let only_reads = Call { writes: false, ..call(&["a"]) };
    let too_long = Call { now_ms: Some(u64::MAX), ..call(&["a"]) };
    for call in [undeclared, only_reads, too_long] {
        let Concluded { effects, outcome, events } = run(vec![call.into()]);
        assert!(effects.is_empty() && events.is_empty(), "{effects:?} {events:?}");
        let Outcome::Transaction(Some(outcomes)) = outcome else { panic!("{outcome:?}") };
        assert!(matches!(outcomes[..], [Ok(Outcome::Reply(Reply::Error(_)))]), "{outcomes:?}");
    }
}

#[test]
fn call_sees_the_time_that_it_names() {
    let step = Step::from(Call { now_ms: Some(900), ..call(&["a"]) });
    assert_eq!(run(vec![step]).effects, [written("a", "900")]);
}

#[test]
fn transaction_with_an_unknown_command_is_refused_whole() {
    let transaction = Transaction::of(call(&["a"]).into());
    assert!(transaction.has_calls());
    assert!(matches!(conclude(&transaction, &AT, read), Err(Failure::Refused(_))));
}
