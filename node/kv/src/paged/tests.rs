//! A string in pages against a plain one.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::{FieldAction, Overflow, use_small_sizes};

fn action() -> impl Strategy<Value = Action> {
    let text =
        || prop::collection::vec(prop_oneof![Just(0), Just(255), any::<u8>()], 0..90).prop_map(Bytes::from);
    let range = || {
        let unit = prop_oneof![Just(BitRangeUnit::Bit), Just(BitRangeUnit::Byte)];
        prop::option::of((-900..900_i64, -900..900_i64, unit).prop_map(|(start, end, unit)| BitRange {
            start,
            end,
            unit,
        }))
    };
    let change = prop_oneof![
        Just(FieldAction::Get),
        (-300..300_i64).prop_map(|it| FieldAction::Set(it, Overflow::Wrap)),
        (-300..300_i64).prop_map(|it| FieldAction::Add(it, Overflow::Fail)),
    ];
    let field = (any::<bool>(), 1..20_u8, 0..5000_u64, change)
        .prop_map(|(signed, bits, offset, action)| Field { signed, bits, offset, action });
    prop_oneof![
        (0..5000_u64, any::<bool>()).prop_map(|(offset, set)| Action::SetBit(offset, set)),
        (0..5000_u64).prop_map(Action::ReadBit),
        (0..620_u64, text()).prop_map(|(offset, value)| Action::SetRange { offset, value }),
        (text(), prop::bool::weighted(0.1)).prop_map(|(value, before)| Action::Extend {
            value,
            before,
            fresh: None
        }),
        (-700..700_i64, -700..700_i64).prop_map(|(first, last)| Action::ReadRange(first, last)),
        range().prop_map(Action::CountBits),
        (any::<bool>(), range(), any::<bool>()).prop_map(|(bit, range, bounded)| Action::FindBit {
            bit,
            range,
            bounded: bounded && range.is_some()
        }),
        prop::collection::vec(field, 0..4).prop_map(Action::Fields),
        prop::sample::select(vec![Action::Read, Action::Inspect, Action::Persist, Action::Add(1)]),
    ]
}

fn apply(entry: &mut Entry, evaluated: Evaluated) -> Result<Outcome, ActionError> {
    let (effect, outcome) = evaluated?;
    if let Effect::Write { value, user_flags, expiry_ms } = effect {
        *entry = Entry { value, user_flags, expiry_ms, version: 1 };
    }
    Ok(outcome)
}

proptest! {
    #[test]
    fn answers_are_those_of_a_plain_string(actions in prop::collection::vec(action(), 1..60)) {
        use_small_sizes(true);
        let key = Bytes::from("k");
        let at = At { now_ms: 1, version: 1, value_bytes_max: 600, correction: crate::Correction::NONE };
        let mut model = Entry { value: vec![255; 70].into(), user_flags: 7, expiry_ms: 9, version: 1 };
        let (mut stored, mut pages) = (model.clone(), BTreeMap::<Bytes, Bytes>::new());
        for (place, action) in [Action::SetBit(3, false)].iter().chain(&actions).enumerate() {
            let (found, writes) = match needs_pages(action, Some(&stored), || true) {
                true => evaluate((&key, action), Some(&stored), &at, &pages, || 1).unwrap(),
                false => (crate::evaluate(action, Some(&stored), &at), Writes::new()),
            };
            for (key, page) in writes {
                pages.insert(key, page.map(|it| it.value).unwrap_or_default());
            }
            let wanted = crate::evaluate(action, Some(&model), &at);
            prop_assert_eq!(apply(&mut stored, found), apply(&mut model, wanted), "{:?}", action);
            let mut seen = NewEntry::from(stored.clone());
            prop_assert!(place > 0 || is_paged(seen.user_flags));
            if is_paged(seen.user_flags) {
                seen = whole(&key, &seen, &pages).unwrap();
            }
            prop_assert_eq!(seen, model.clone().into());
        }
    }
}
