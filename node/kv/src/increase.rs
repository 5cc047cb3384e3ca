//! Addition within bounds, together with an expiry (INCREX).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::effects::{Evaluated, expiry_of, remove};
use super::event::Event;
use super::float::{self, Bounds, Sum};
use super::number::parse_integer;
use super::{ActionError, At, Effect, Entry, ExpiryPolicy, Outcome};

/// An addition to the number that a key holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Increase {
    /// The added number, and the bounds of the sum.
    pub amount: Amount,
    /// Whether a sum beyond a bound becomes that bound. Else the key stays as it is.
    pub saturate: bool,
    /// The new expiry.
    pub expiry: ExpiryPolicy,
    /// Whether a key that has an expiry keeps it (ENX).
    pub keeps_expiry: bool,
}

/// Kind of an [`Increase`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amount {
    /// Adds a whole number.
    Integer {
        /// The added number.
        by: i64,
        /// Lowest and highest sum.
        bounds: (i64, i64),
    },
    /// Adds a decimal number, with the precision of [`Action::AddFloat`](super::Action::AddFloat).
    Float {
        /// The added number.
        by: Bytes,
        /// Lowest and highest sum; `None`: that of Redis's type.
        bounds: (Option<Bytes>, Option<Bytes>),
    },
}

impl Increase {
    /// Returns the expiry that this addition sets on a key in this state.
    fn expiry_for(&self, live: Option<&Entry>) -> ExpiryPolicy {
        let has_expiry = live.is_some_and(|entry| entry.expiry_ms != 0);
        if self.keeps_expiry && has_expiry { ExpiryPolicy::Keep } else { self.expiry }
    }

    /// Returns the bytes of its numbers.
    pub(super) fn bytes(&self) -> u64 {
        match &self.amount {
            Amount::Integer { .. } => 0,
            Amount::Float { by, bounds: (low, high) } => {
                let len = |bound: &Option<Bytes>| bound.as_ref().map_or(0, Bytes::len);
                (by.len() + len(low) + len(high)) as u64
            }
        }
    }

    /// Returns the events of the addition if it writes a sum, in Redis's order.
    pub(super) fn events(&self, live: Option<&Entry>) -> &'static [Event] {
        let is_float = matches!(self.amount, Amount::Float { .. });
        match (is_float, self.expiry_for(live)) {
            (false, ExpiryPolicy::Until(_)) => &[Event::IncrementBy, Event::Expire],
            (true, ExpiryPolicy::Until(_)) => &[Event::IncrementByFloat, Event::Expire],
            (false, ExpiryPolicy::Clear) if live.is_some_and(|entry| entry.expiry_ms != 0) => {
                &[Event::IncrementBy, Event::Persist]
            }
            (true, ExpiryPolicy::Clear) if live.is_some_and(|entry| entry.expiry_ms != 0) => {
                &[Event::IncrementByFloat, Event::Persist]
            }
            (false, _) => &[Event::IncrementBy],
            (true, _) => &[Event::IncrementByFloat],
        }
    }

    /// Evaluates the addition as [`evaluate`](super::evaluate()) does.
    pub(super) fn evaluate(&self, current: Option<&Entry>, live: Option<&Entry>, at: &At) -> Evaluated {
        let before = live.map(|entry| &entry.value[..]);
        let sum = match &self.amount {
            Amount::Integer { by, bounds } => match add(before, *by, *bounds, self.saturate)? {
                Sum::Within(sum, added) => Sum::Within(sum.to_string(), added.to_string()),
                Sum::Beyond(before) => Sum::Beyond(before.to_string()),
            },
            Amount::Float { by, bounds: (low, high) } => {
                let bounds = Bounds { low: low.as_deref(), high: high.as_deref(), saturate: self.saturate };
                float::add_within(before.unwrap_or(b"0"), by, &bounds)?
            }
        };
        let (value, added) = match sum {
            Sum::Within(sum, added) => (Bytes::from(sum), added),
            Sum::Beyond(before) => {
                let outcome = Outcome::Sum { value: before.into(), added: Bytes::from_static(b"0") };
                return Ok((Effect::Nothing, outcome));
            }
        };
        let outcome = Outcome::Sum { value: value.clone(), added: added.into() };
        let effect = match expiry_of(self.expiry_for(live), live, at) {
            Some(expiry_ms) => {
                Effect::Write { value, user_flags: live.map_or(0, |entry| entry.user_flags), expiry_ms }
            }
            None => remove(current),
        };
        Ok((effect, outcome))
    }
}

fn add(
    before: Option<&[u8]>,
    by: i64,
    (low, high): (i64, i64),
    saturate: bool,
) -> Result<Sum<i64>, ActionError> {
    let before = before.map_or(Some(0), parse_integer).ok_or(ActionError::NotAnInteger)?;
    let sum = match before.checked_add(by) {
        Some(sum) if (low..=high).contains(&sum) => sum,
        _ if !saturate => return Ok(Sum::Beyond(before)),
        Some(sum) => sum.clamp(low, high),
        None if by < 0 => low,
        None => high,
    };
    let added = sum.checked_sub(before).ok_or(ActionError::AddedOverflow)?;
    Ok(Sum::Within(sum, added))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Action, Deadline, evaluate};

    const NOW: u64 = 1_000_000;

    fn key(value: &'static str, expiry_ms: u64) -> Entry {
        Entry { value: Bytes::from(value), user_flags: 3, expiry_ms, version: 1 }
    }

    fn integer(by: i64, low: i64, high: i64) -> Increase {
        let amount = Amount::Integer { by, bounds: (low, high) };
        Increase { amount, saturate: false, expiry: ExpiryPolicy::Keep, keeps_expiry: false }
    }

    /// Returns the new value and its expiry, if something was written, and the two numbers of the answer.
    fn run(increase: &Increase, live: Option<&Entry>) -> (Option<(String, u64)>, String, String) {
        let at =
            At { now_ms: NOW, version: 2, value_bytes_max: 1 << 20, correction: crate::Correction::NONE };
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let (effect, outcome) = evaluate(&Action::Increase(increase.clone()), live, &at).unwrap();
        let written = match effect {
            Effect::Write { value, expiry_ms, .. } => Some((text(value), expiry_ms)),
            Effect::Nothing => None,
            Effect::Remove => Some((String::new(), 0)),
        };
        let Outcome::Sum { value, added } = outcome else { panic!("{outcome:?}") };
        (written, text(value), text(added))
    }

    #[test]
    fn sum_beyond_a_bound_is_rejected_or_becomes_the_bound() {
        assert_eq!(run(&integer(5, i64::MIN, 100), Some(&key("95", 0))).0, Some(("100".to_owned(), 0)));
        let cases = [
            (integer(6, i64::MIN, 100), "95", "100", "5"),
            (integer(-3, 0, i64::MAX), "2", "0", "-2"),
            (integer(1, i64::MIN, 20), "50", "20", "-30"),
            (integer(1, i64::MIN, i64::MAX), "9223372036854775807", "9223372036854775807", "0"),
            (integer(i64::MIN, i64::MIN, i64::MAX), "-1", "-9223372036854775808", "-9223372036854775807"),
        ];
        for (increase, before, saturated, added) in cases {
            let live = key(before, 0);
            let rejected = (None, before.to_owned(), "0".to_owned());
            assert_eq!(run(&increase, Some(&live)), rejected, "{increase:?}");
            let (written, value, by) = run(&Increase { saturate: true, ..increase }, Some(&live));
            assert_eq!((value.as_str(), by.as_str()), (saturated, added));
            assert_eq!(written, Some((saturated.to_owned(), 0)));
        }
        let spread = Increase { saturate: true, ..integer(0, i64::MAX, i64::MAX) };
        let at =
            At { now_ms: NOW, version: 2, value_bytes_max: 1 << 20, correction: crate::Correction::NONE };
        let live = key("-9223372036854775808", 0);
        let result = evaluate(&Action::Increase(spread), Some(&live), &at);
        assert_eq!(result, Err(ActionError::AddedOverflow));
    }

    #[test]
    fn expiry_is_set_with_the_sum_or_only_once() {
        let until = ExpiryPolicy::Until(Deadline::In(50));
        let window = Increase { expiry: until, keeps_expiry: true, ..integer(1, i64::MIN, 2) };
        assert_eq!(run(&window, None), (Some(("1".to_owned(), NOW + 50)), "1".to_owned(), "1".to_owned()));
        let (written, ..) = run(&window, Some(&key("1", NOW + 9)));
        assert_eq!(written, Some(("2".to_owned(), NOW + 9)));
        assert_eq!(run(&window, Some(&key("2", NOW + 9))), (None, "2".to_owned(), "0".to_owned()));
        let (written, ..) =
            run(&Increase { keeps_expiry: false, ..window.clone() }, Some(&key("1", NOW + 9)));
        assert_eq!(written, Some(("2".to_owned(), NOW + 50)));
        let (written, ..) =
            run(&Increase { expiry: ExpiryPolicy::Clear, ..integer(1, 0, 9) }, Some(&key("1", NOW + 9)));
        assert_eq!(written, Some(("2".to_owned(), 0)));
        let past = ExpiryPolicy::Until(Deadline::At(5));
        let (written, value, _) = run(&Increase { expiry: past, ..integer(1, 0, 9) }, Some(&key("1", 0)));
        assert_eq!((written, value.as_str()), (Some((String::new(), 0)), "2"), "the key is removed");
    }

    #[test]
    fn decimal_numbers_have_bounds_too() {
        let amount = |by: &'static str, low: Option<&'static str>, high: Option<&'static str>| {
            Amount::Float { by: by.into(), bounds: (low.map(Bytes::from), high.map(Bytes::from)) }
        };
        let increase = |by, low, high| Increase { amount: amount(by, low, high), ..integer(0, 0, 0) };
        let of = |increase: &Increase, before| {
            let (written, value, added) = run(increase, Some(&key(before, 0)));
            (written.is_some(), value, added)
        };
        let owned = |is, value: &str, added: &str| (is, value.to_owned(), added.to_owned());
        assert_eq!(of(&increase("0.25", None, None), "1.5"), owned(true, "1.75", "0.25"));
        assert_eq!(of(&increase("0.25", None, Some("1.6")), "1.5"), owned(false, "1.5", "0"));
        let saturated = Increase { saturate: true, ..increase("-9", Some("-1.5"), None) };
        assert_eq!(of(&saturated, "1"), owned(true, "-1.5", "-2.5"));
    }
}
