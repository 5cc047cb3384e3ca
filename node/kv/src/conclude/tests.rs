//! Tests of the evaluation of transactions.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::{ActionError, Condition, Deadline, ExpireCondition, ExpiryPolicy};

const AT: At =
    At { now_ms: 1000, version: 50, value_bytes_max: 1 << 20, correction: crate::Correction::NONE };

type Store = BTreeMap<Bytes, Entry>;

fn key(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

fn entry(value: &'static str, expiry_ms: u64, version: u64) -> Entry {
    Entry { value: key(value), user_flags: 3, expiry_ms, version }
}

fn set(name: &'static str, value: &'static str) -> Step {
    one(
        name,
        Action::Set {
            value: key(value),
            user_flags: 0,
            expiry: ExpiryPolicy::Clear,
            condition: Condition::Always,
            return_old: false,
        },
    )
}

fn one(name: &'static str, action: Action) -> Step {
    Step::One(Operation { key: key(name), action })
}

#[test]
fn evaluation_ends_when_small_steps_have_created_too_much() {
    let evaluate_on = |keys: usize| {
        let action = Action::SetBit(8 * AT.value_bytes_max - 1, true);
        let step = |n| Step::One(Operation { key: format!("{}", n % keys).into(), action: action.clone() });
        let transaction = Transaction { watched: Vec::new(), steps: (0..200).map(step).collect() };
        conclude(&transaction, &AT, |_| Ok(None)).map(drop)
    };
    assert_eq!(evaluate_on(2), Ok(()), "a replaced value does not count");
    assert!(matches!(evaluate_on(200), Err(Failure::Refused(_))));
}

/// Evaluates the steps, applies their effects to the store, and returns the answers.
fn run(
    store: &mut Store,
    watched: &[(&'static str, u64)],
    steps: Vec<Step>,
) -> Option<Vec<Result<Outcome, ActionError>>> {
    let watched = watched.iter().map(|(name, version)| (key(name), *version)).collect();
    let read = |key: &Bytes| Ok::<_, Failure>(store.get(key).cloned());
    let Concluded { effects, outcome, .. } = conclude(&Transaction { watched, steps }, &AT, read).unwrap();
    for (place, (key, effect)) in effects.into_iter().enumerate() {
        match effect {
            Effect::Write { value, user_flags, expiry_ms } => {
                let version = AT.version + place as u64;
                store.insert(key, Entry { value, user_flags, expiry_ms, version });
            }
            Effect::Remove => drop(store.remove(&key)),
            Effect::Nothing => panic!("a transaction lists only keys that it writes"),
        }
    }
    let Outcome::Transaction(outcomes) = outcome else { panic!("{outcome:?}") };
    outcomes
}

#[test]
fn step_sees_effects_of_earlier_steps_and_an_impossible_step_does_not_prevent_others() {
    let mut store = Store::from([(key("a"), entry("x", 0, 7))]);
    let steps =
        vec![one("a", Action::Add(1)), set("a", "5"), one("a", Action::Add(1)), one("b", Action::Read)];
    let outcomes = run(&mut store, &[], steps).unwrap();
    assert_eq!(outcomes[0], Err(ActionError::NotAnInteger));
    assert_eq!(outcomes[2], Ok(Outcome::Integer(6)));
    assert_eq!(outcomes[3], Ok(Outcome::Entry(None)));
    assert_eq!(store, Store::from([(key("a"), Entry { user_flags: 0, ..entry("6", 0, 50) })]));
}

#[test]
fn nothing_is_done_where_a_watched_key_has_changed() {
    let before = Store::from([(key("a"), entry("1", 0, 7)), (key("gone"), entry("1", 1000, 8))]);
    for (watched, done) in [
        (&[("a", 7)][..], true),
        (&[("a", 7), ("b", 0)], true),
        (&[("gone", 0)], true),
        (&[("a", 6)], false),
        (&[("b", 3)], false),
        (&[("gone", 8)], false),
    ] {
        let mut store = before.clone();
        let outcomes = run(&mut store, watched, vec![set("c", "new")]);
        assert_eq!(outcomes.is_some(), done, "{watched:?}");
        assert_eq!(store.contains_key("c".as_bytes()), done);
    }
}

#[test]
fn loaded_values_replace_present_ones_only_if_requested() {
    let loaded = |name, expiry_ms| {
        let Entry { value, user_flags, expiry_ms, .. } = entry("new", expiry_ms, 0);
        (key(name), NewEntry { value, user_flags, expiry_ms })
    };
    let entries = vec![loaded("a", 0), loaded("b", 2000), loaded("c", AT.now_ms)];
    let before = Store::from([(key("a"), entry("old", 0, 7))]);
    for (replace, written, a) in [(false, 1, entry("old", 0, 7)), (true, 2, entry("new", 0, 50))] {
        let mut store = before.clone();
        let outcomes = run(&mut store, &[], vec![Step::Load { entries: entries.clone(), replace }]);
        assert_eq!(outcomes.unwrap(), [Ok(Outcome::Integer(written))]);
        let b = entry("new", 2000, if replace { 51 } else { 50 });
        assert_eq!(store, Store::from([(key("a"), a), (key("b"), b)]), "c has expired");
    }
}

#[test]
fn renamed_or_copied_key_keeps_its_expiry() {
    let mut store = Store::from([(key("a"), entry("1", 2000, 7)), (key("b"), entry("2", 0, 8))]);
    let give = |from, to, remove, replace| Step::Give { from: key(from), to: key(to), remove, replace };
    let outcomes = run(
        &mut store,
        &[],
        vec![
            give("a", "b", true, false),
            give("none", "b", true, true),
            give("a", "a", true, true),
            give("a", "c", false, false),
            give("a", "b", true, true),
        ],
    );
    let changed = |changed| Ok(Outcome::Changed(changed));
    assert_eq!(
        outcomes.unwrap(),
        [changed(false), Ok(Outcome::Absent), changed(true), changed(true), changed(true)]
    );
    assert_eq!(store, Store::from([(key("c"), entry("1", 2000, 50)), (key("b"), entry("1", 2000, 51))]));
}

#[test]
fn answered_versions_are_those_of_the_records() {
    let store = |value| Action::Set {
        value: key(value),
        user_flags: 0,
        expiry: ExpiryPolicy::Clear,
        condition: Condition::Always,
        return_old: false,
    };
    let mut kept = Store::new();
    let steps = vec![one("a", store("1")), one("b", store("2")), one("a", store("3"))];
    let outcomes = run(&mut kept, &[], steps).unwrap();
    let version = |version| Ok(Outcome::Set { version: Some(version), old: None });
    assert_eq!(outcomes, [version(50), version(51), version(50)]);
    assert_eq!((kept[&key("a")].version, kept[&key("b")].version), (50, 51));
}

#[test]
fn all_or_none_of_the_keys_are_set() {
    let mut store = Store::from([(key("b"), entry("1", 0, 7))]);
    let pairs =
        |names: [&'static str; 2]| Step::SetAllIfAbsent(names.map(|name| (key(name), key("v"))).to_vec());
    let outcomes = run(&mut store, &[], vec![pairs(["a", "b"]), pairs(["c", "d"])]);
    assert_eq!(outcomes.unwrap(), [Ok(Outcome::Changed(false)), Ok(Outcome::Changed(true))]);
    assert_eq!(store.keys().map(|key| &key[..]).collect::<Vec<_>>(), [b"b", b"c", b"d"]);
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let name = prop_oneof![Just("a"), Just("b")];
    let step = (name, 0..6).prop_map(|(name, what)| match what {
        0 => one(name, Action::Read),
        1 => set(name, "1"),
        2 => one(name, Action::Delete),
        3 => one(name, Action::Add(2)),
        4 => one(name, Action::Expire(Deadline::At(2000), ExpireCondition::Always)),
        _ => one(name, Action::Take),
    });
    proptest::collection::vec(step, 0..12)
}

proptest! {
    #[test]
    fn transaction_has_the_same_result_as_its_steps_one_by_one(steps in steps(), there: bool) {
        let present = [(key("a"), entry("1", 900, 7)), (key("b"), entry("5", 0, 8))];
        let before = if there { Store::from(present) } else { Store::new() };
        let (mut together, mut apart) = (before.clone(), before);
        let outcomes = run(&mut together, &[], steps.clone()).unwrap();
        let run_one = |step| run(&mut apart, &[], vec![step]).unwrap();
        let one_by_one: Vec<_> = steps.into_iter().flat_map(run_one).collect();
        let no_versions = |store: Store| -> Vec<_> {
            store.into_iter().map(|(key, e)| (key, e.value, e.expiry_ms)).collect()
        };
        // Executed one by one, the steps do not remove an expired key that none of them uses.
        apart.retain(|_, entry| entry.expiry_ms != 900);
        together.retain(|_, entry| entry.expiry_ms != 900);
        prop_assert_eq!(no_versions(together), no_versions(apart));
        let values = |outcomes: Vec<_>| -> Vec<_> {
            outcomes.into_iter().map(|outcome| match outcome {
                Ok(Outcome::Entry(Some(entry))) => Ok(Outcome::Value(Some(entry.value))),
                Ok(Outcome::Set { version, .. }) => Ok(Outcome::Changed(version.is_some())),
                other => other,
            }).collect()
        };
        prop_assert_eq!(values(outcomes), values(one_by_one));
    }
}
