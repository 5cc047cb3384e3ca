//! Several actions as one atomic operation: MULTI and EXEC, scripts, and atomic commands on several keys.
//!
//! Invariants: each step sees the effects of the steps before it, and no other operation sees a state between
//! two steps. A step that is not possible changes nothing and does not prevent the others, as in Redis. The
//! transaction writes one record for each changed key, in the order of the keys' first writes. If a changed
//! key is absent in the end, its record is a tombstone.

mod run;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::run::conclude_as;
use super::call::{Call, Functions};
use super::event::KeyEvent;
use super::{Action, At, Bitwise, Effect, Entry, Failure, NewEntry, Operation, Outcome};

/// Maximum number of steps of one transaction.
pub const STEPS_MAX: usize = 16 * 1024;
/// Upper bound of the bytes of new values and of answers while a transaction is evaluated. A command of a few
/// bytes, such as SETRANGE, can create a value of the largest size.
const CREATED_BYTES_MAX: usize = 192 << 20;
/// Reason of the refusal of a transaction that has to copy a large collection.
pub const TOO_LARGE_TO_COPY: &str = "the collection is too large to be copied within a transaction or a \
                                     script; nothing was done; send the command alone";

/// Several steps, and the watched keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    /// Keys and the versions they must still have (0: absent). If one differs, no step is executed.
    pub watched: Vec<(Bytes, u64)>,
    /// The steps, in order of execution.
    pub steps: Vec<Step>,
}

/// A step of a [`Transaction`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// An action on one key.
    One(#[serde(deserialize_with = "crate::nesting::bounded")] Operation),
    /// Copies a key's value, flags and expiry to another key. Answers [`Outcome::Changed`], or
    /// [`Outcome::Absent`] if the source is absent.
    Give {
        /// Source key.
        from: Bytes,
        /// Target key.
        to: Bytes,
        /// Whether to remove the source (RENAME) or keep it (COPY).
        remove: bool,
        /// Whether to overwrite a present target.
        replace: bool,
    },
    /// Writes all pairs if none of the keys is present (MSETNX). Answers [`Outcome::Changed`].
    SetAllIfAbsent(Vec<(Bytes, Bytes)>),
    /// Writes values with their flags and expiry (CASK.LOAD), except those that have expired. Answers the
    /// number of written ones, [`Outcome::Integer`].
    Load {
        /// The values, by key.
        entries: Vec<(Bytes, NewEntry)>,
        /// Whether to overwrite keys that are present.
        replace: bool,
    },
    /// Combines values bit by bit into another key (BITOP). Answers the length of the result,
    /// [`Outcome::Integer`].
    Combine {
        /// The bitwise operation.
        how: Bitwise,
        /// Source keys.
        from: Vec<Bytes>,
        /// Target key; removed if the result is empty.
        to: Bytes,
    },
}

impl From<Call> for Step {
    fn from(call: Call) -> Self {
        let key = call.keys().next().cloned().unwrap_or_default();
        Self::One(Operation { key, action: Action::Call(Box::new(call)) })
    }
}

impl Step {
    /// Returns the keys that the step reads or writes.
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::One(Operation { action: Action::Call(call), .. }) => call.keys().collect(),
            Self::One(operation) => vec![&operation.key],
            Self::Give { from, to, .. } => vec![from, to],
            Self::SetAllIfAbsent(pairs) => pairs.iter().map(|(key, _)| key).collect(),
            Self::Load { entries, .. } => entries.iter().map(|(key, _)| key).collect(),
            Self::Combine { from, to, .. } => from.iter().chain([to]).collect(),
        }
    }

    /// Returns whether the step is a call.
    pub fn is_call(&self) -> bool {
        matches!(self, Self::One(Operation { action: Action::Call(_), .. }))
    }

    /// Makes a call see this cluster time in every evaluation, unless it has a time already.
    pub fn fix_time(&mut self, now_ms: u64) {
        if let Self::One(Operation { action: Action::Call(call), .. }) = self {
            call.now_ms.get_or_insert(now_ms);
        }
    }

    fn writes(&self) -> bool {
        match self {
            Self::One(operation) => operation.action.writes(),
            Self::Give { .. } | Self::SetAllIfAbsent(_) | Self::Load { .. } | Self::Combine { .. } => true,
        }
    }

    fn bytes(&self) -> u64 {
        let keys = self.keys().iter().map(|key| key.len() as u64).sum::<u64>();
        keys + match self {
            Self::One(operation) => operation.action.bytes(),
            Self::SetAllIfAbsent(pairs) => pairs.iter().map(|(_, value)| value.len() as u64).sum(),
            Self::Load { entries, .. } => entries.iter().map(|(_, entry)| entry.value.len() as u64).sum(),
            Self::Give { .. } | Self::Combine { .. } => 0,
        }
    }
}

impl Transaction {
    /// Creates a transaction of one step.
    pub fn of(step: Step) -> Self {
        Self { watched: Vec::new(), steps: vec![step] }
    }

    /// Returns all keys that it watches, reads or writes.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let watched = self.watched.iter().map(|(key, _)| key);
        watched.chain(self.steps.iter().flat_map(Step::keys))
    }

    /// Returns whether it has a call, and so needs version 2 of the peer protocol.
    pub fn has_calls(&self) -> bool {
        self.steps.iter().any(Step::is_call)
    }

    /// Returns whether it can write.
    pub fn writes(&self) -> bool {
        self.steps.iter().any(Step::writes)
    }

    /// Returns the bytes of its keys and values.
    pub fn bytes(&self) -> u64 {
        let watched = self.watched.iter().map(|(key, _)| key.len() as u64).sum::<u64>();
        watched + self.steps.iter().map(Step::bytes).sum::<u64>()
    }
}

/// Effects and answer of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concluded {
    /// The records to write, each key once. Their versions are consecutive, from `at.version` of [`conclude`]
    /// on.
    pub effects: Vec<(Bytes, Effect)>,
    /// The answer: [`Outcome::Transaction`].
    pub outcome: Outcome,
    /// The events of all steps, in their order.
    pub events: Vec<KeyEvent>,
}

/// Evaluates a transaction. `at.version` is the version of the first written record. `read` returns the
/// newest record of a key, published or pending, or `None` if it is a tombstone, as for
/// [`evaluate`](crate::evaluate()).
///
/// # Errors
/// Those of `read` and of [`check_created`]. Refuses a transaction with a call: see [`conclude_with`].
pub fn conclude<E: From<Failure>>(
    transaction: &Transaction,
    at: &At,
    read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
) -> Result<Concluded, E> {
    conclude_with(|_| None, transaction, at, read)
}

/// Evaluates a transaction as [`conclude`] does, and its calls by these functions. `read` is also asked for
/// the pages of collections, for each any number of times.
///
/// # Errors
/// Those of `read` and of [`check_created`]. Refuses a transaction with a call that has no function.
pub fn conclude_with<E: From<Failure>>(
    functions: Functions,
    transaction: &Transaction,
    at: &At,
    read: impl FnMut(&Bytes) -> Result<Option<Entry>, E>,
) -> Result<Concluded, E> {
    conclude_as(at.version.into(), functions, transaction, at, read)
}

/// Checks the bytes that the evaluation of a transaction has created so far.
///
/// # Errors
/// They exceed [`CREATED_BYTES_MAX`].
pub fn check_created(bytes: usize) -> Result<(), Failure> {
    let text = "the values that one transaction writes and returns are too large together";
    if bytes > CREATED_BYTES_MAX { Err(crate::beyond_limit(text)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::{ActionError, Condition, Deadline, ExpireCondition, ExpiryPolicy};

    const AT: At = At { now_ms: 1000, version: 50, value_bytes_max: 1 << 20 };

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
            let step =
                |n| Step::One(Operation { key: format!("{}", n % keys).into(), action: action.clone() });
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
        let Concluded { effects, outcome, .. } =
            conclude(&Transaction { watched, steps }, &AT, read).unwrap();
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
}
