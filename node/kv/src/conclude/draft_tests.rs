//! Tests of a draft's savepoints, and of its changes in place, against evaluations that have neither.

use proptest::prelude::*;

use super::*;
use crate::{Field, FieldAction, Overflow};

const AT: At = At { now_ms: 10, version: 100, value_bytes_max: 1120, correction: crate::Correction::NONE };

fn stored(key: &Bytes) -> Result<Option<Entry>, Failure> {
    let value = Bytes::from_iter((0..1100).map(|at| at as u8));
    let expiry_ms = if key == "expired" { 5 } else { 50 };
    Ok((key != "absent").then_some(Entry { value, user_flags: 3, expiry_ms, version: 1 }))
}

fn edit() -> impl Strategy<Value = Action> {
    let text = || proptest::collection::vec(any::<u8>(), 0..9).prop_map(Bytes::from);
    let bit = || prop_oneof![0..40_u64, 8700..9000_u64];
    let action =
        prop_oneof![Just(FieldAction::Get), (0..300_i64).prop_map(|n| FieldAction::Add(n, Overflow::Fail))];
    let field = (1..20_u8, bit(), action).prop_map(|(bits, offset, action)| Field {
        signed: false,
        bits,
        offset,
        action,
    });
    prop_oneof![
        (bit(), any::<bool>()).prop_map(|(offset, set)| Action::SetBit(offset, set)),
        (bit(), text()).prop_map(|(bit, value)| Action::SetRange { offset: bit / 8, value }),
        (text(), any::<bool>()).prop_map(|(value, before)| Action::Extend { value, before, fresh: None }),
        proptest::collection::vec(field, 0..3)
            .prop_map(|fields| Action::Fields(fields.into_iter().collect())),
    ]
}

fn on(key: &'static str, action: Action) -> Step {
    Step::One(Operation { key: key.into(), action })
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let key = proptest::sample::select(&["a", "b", "absent", "expired"][..]);
    let action = prop_oneof![4 => edit(), 1 => Just(Action::Delete), 1 => Just(Action::Read)];
    proptest::collection::vec((key, action).prop_map(|(key, action)| on(key, action)), 0..5)
}

proptest! {
    #[test]
    fn change_in_place_equals_that_of_a_copy(actions in proptest::collection::vec(edit(), 1..12)) {
        let (mut draft, key) = (Draft::new(0, |_| None, AT), Bytes::from("a"));
        let (mut entry, mut noted) = (stored(&key).unwrap(), Vec::new());
        for action in actions {
            let expected = evaluate(&action, entry.as_ref(), &AT).map(|(effect, outcome)| {
                noted.extend(events(&action, entry.as_ref(), &effect).map(|event| (key.clone(), event)));
                if let Effect::Write { value, user_flags, expiry_ms } = effect {
                    entry = Some(Entry { value, user_flags, expiry_ms, version: AT.version });
                }
                outcome
            });
            prop_assert_eq!(draft.step(&on("a", action), stored), Ok(expected));
            let read = draft.step(&on("a", Action::Read), stored);
            prop_assert_eq!(read, Ok(Ok(Outcome::Entry(entry.clone()))));
        }
        prop_assert_eq!(draft.into_effects().1, noted);
    }

    #[test]
    fn steps_that_are_rolled_back_leave_no_trace(
        parts in proptest::collection::vec((steps(), steps(), steps()), 1..5),
    ) {
        let (mut draft, mut model) = (Draft::new(0, |_| None, AT), Draft::new(0, |_| None, AT));
        for (first, second, kept) in parts {
            draft.save();
            for void in [first, second] {
                void.iter().for_each(|step| drop(draft.step(step, stored)));
                draft.roll_back();
            }
            for step in &kept {
                prop_assert_eq!(draft.step(step, stored), model.step(step, stored));
            }
        }
        prop_assert_eq!(draft.created.values, model.created.values);
        prop_assert_eq!(draft.created.elements, model.created.elements);
        prop_assert_eq!(draft.into_effects(), model.into_effects());
    }
}

#[test]
fn long_string_is_copied_once_for_any_number_of_bits() {
    let mut draft = Draft::new(0, |_| None, AT);
    draft.save();
    let places = std::collections::BTreeSet::from_iter((0..100).map(|round| {
        draft.step(&on("a", Action::SetBit(0, round % 2 == 0)), stored).unwrap().unwrap();
        draft.written_state(b"a").flatten().unwrap().value.as_ptr()
    }));
    assert_eq!(places.len(), 1);
}
