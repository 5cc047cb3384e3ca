//! Effect and answer of one action on one key: Redis's semantics, as a pure function of the entry and the
//! time.
//!
//! Invariants: an entry whose expiry is not in the future counts as absent. A read of it has no effect; an
//! action that leaves the key absent writes its tombstone. An unchanged value is shared, never copied.
//! Rejects arithmetic on values that are not numbers, values that would become too long, and actions on the
//! bytes of a collection.

use bytes::Bytes;

use super::bits;
use super::effects::{Evaluated, expiry_of, fresh_expiry, meta, remove, write};
use super::event::Event;
use super::float::{self, NoSum};
use super::marks;
use super::number::{parse_count, parse_integer};
use super::{
    Action, ActionError, At, CLIENT_FLAGS, Effect, Entry, ExpireCondition, ExpiryPolicy, Fetch, Field, Fresh,
    Outcome, Stamped, is_head,
};

/// Returns the effect and the answer of `action`. `current` is the newest record of the key, published or
/// pending; `None` if it is a tombstone.
///
/// # Errors
/// [`ActionError`] if the action is not possible on the present value; the caller must then write nothing.
pub fn evaluate(action: &Action, current: Option<&Entry>, at: &At) -> Evaluated {
    let live = current.filter(|entry| !at.has_expired(entry.expiry_ms));
    if live.is_some_and(|entry| is_head(entry.user_flags)) && !action.takes_any_type() {
        return Err(ActionError::WrongType);
    }
    let bytes = live.map_or(&[][..], |entry| &entry.value);
    Ok(match action {
        Action::Read | Action::ReadRecord | Action::ReadWhole => {
            (Effect::Nothing, Outcome::Entry(live.cloned()))
        }
        Action::Stamp { with_value } => (Effect::Nothing, Stamped::outcome(live, *with_value)),
        Action::Inspect => (Effect::Nothing, Outcome::Meta(live.map(|entry| meta(entry, at)))),
        Action::Set { value, user_flags, expiry, condition, return_old } => {
            let old = live.filter(|_| *return_old).cloned();
            if !condition.holds(live.map(|entry| &entry.value)) {
                return Ok((Effect::Nothing, Outcome::Set { version: None, old }));
            }
            let effect = write(value, *user_flags, *expiry, current, live, at);
            (effect, Outcome::Set { version: Some(at.version), old })
        }
        Action::DeleteUntil(until_ms) if at.now_ms > *until_ms => (Effect::Nothing, Outcome::Unmet),
        Action::Delete | Action::DeleteUntil(_) => (remove(current), Outcome::Changed(live.is_some())),
        Action::DeleteIf(comparison) => match live {
            Some(entry) if comparison.holds(Some(&entry.value)) => (remove(current), Outcome::Changed(true)),
            _ => (Effect::Nothing, Outcome::Changed(false)),
        },
        Action::Add(delta) => add(*delta, live)?,
        Action::Persist => persist(live),
        Action::IfVersion(version, action) => match live {
            None if !action.creates_counter() => (Effect::Nothing, Outcome::Absent),
            Some(entry) if entry.version != *version => (Effect::Nothing, Outcome::Unmet),
            _ => return evaluate(action, current, at),
        },
        Action::Expire(deadline, condition) => expire(at.expiry_ms(*deadline), *condition, live, at),
        Action::Take => (remove(current), Outcome::Entry(live.cloned())),
        Action::ReadUntil(expiry) => read_until(*expiry, live, at),
        Action::Extend { value, before, fresh } => extend(value, *before, *fresh, live, at)?,
        Action::SetRange { offset, value } => set_range(*offset, value, live, at)?,
        Action::AddFloat(number) => add_float(number, live)?,
        Action::Count { delta, down, fresh } => count(*delta, *down, *fresh, live, at)?,
        Action::CountUntil { delta, down, fresh, expiry } => {
            count_until(count(*delta, *down, *fresh, live, at)?, *expiry, live, at)
        }
        Action::ReadRange(start, end) => {
            (Effect::Nothing, Outcome::Value(live.map(|e| part(e, *start, *end))))
        }
        Action::SetBit(offset, set) => set_bit(*offset, *set, live, at)?,
        Action::ReadBit(offset) => answer(bits::bit(bytes, *offset).into()),
        Action::CountBits(range) => answer(place(bits::count(bytes, *range))),
        Action::FindBit { bit, range, bounded } => answer(match live {
            // An absent key counts as infinitely many clear bits.
            None if *bit => -1,
            None => 0,
            Some(_) => bits::find(bytes, *bit, *range, *bounded).map_or(-1, place),
        }),
        Action::Fields(fields) => carry_out(fields, live, at)?,
        Action::Increase(increase) => increase.evaluate(current, live, at)?,
        Action::Fetch(fetch) => fetch.evaluate(live, at),
        Action::Invalidate(expiry) => marks::invalidate(*expiry, live, at),
        Action::Recache(recache) => recache.evaluate(current, live, at),
        Action::Transaction(_)
        | Action::TwoPhase(..)
        | Action::Call(_)
        | Action::Pages(_)
        | Action::Evaluated(_)
        | Action::Once(_) => return Err(ActionError::Impossible),
    })
}

/// Returns a number as the answer, with no effect.
fn answer(number: i64) -> (Effect, Outcome) {
    (Effect::Nothing, Outcome::Integer(number))
}

/// Converts a count of bits or bytes to the type of answers. Values are far too short for it to overflow.
fn place(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// Returns a write of the same value and flags with another expiry.
fn rewrite(entry: &Entry, expiry_ms: u64) -> Effect {
    Effect::Write { value: entry.value.clone(), user_flags: entry.user_flags, expiry_ms }
}

fn persist(live: Option<&Entry>) -> (Effect, Outcome) {
    match live.filter(|entry| entry.expiry_ms != 0) {
        Some(entry) => (rewrite(entry, 0), Outcome::Changed(true)),
        None => (Effect::Nothing, Outcome::Changed(false)),
    }
}

fn expire(expiry_ms: u64, condition: ExpireCondition, live: Option<&Entry>, at: &At) -> (Effect, Outcome) {
    let at_ms = at.due_ms(expiry_ms);
    match live.filter(|entry| may_expire(condition, at.due_ms(entry.expiry_ms), at_ms)) {
        None => (Effect::Nothing, Outcome::Changed(false)),
        Some(_) if at_ms <= at.now_ms => (Effect::Remove, Outcome::Changed(true)),
        Some(entry) => (rewrite(entry, expiry_ms), Outcome::Changed(true)),
    }
}

fn add(delta: i64, live: Option<&Entry>) -> Result<(Effect, Outcome), ActionError> {
    let (before, user_flags, expiry_ms) = match live {
        None => (0, 0, 0),
        Some(entry) => {
            let number = parse_integer(&entry.value).ok_or(ActionError::NotAnInteger)?;
            (number, entry.user_flags, entry.expiry_ms)
        }
    };
    let sum = before.checked_add(delta).ok_or(ActionError::Overflow)?;
    let value = Bytes::copy_from_slice(itoa::Buffer::new().format(sum).as_bytes());
    Ok((Effect::Write { value, user_flags, expiry_ms }, Outcome::Integer(sum)))
}

fn may_expire(condition: ExpireCondition, former_ms: u64, at_ms: u64) -> bool {
    let expires = former_ms != 0;
    match condition {
        ExpireCondition::Always => true,
        ExpireCondition::None => !expires,
        ExpireCondition::Some => expires,
        ExpireCondition::Later => expires && at_ms > former_ms,
        ExpireCondition::Sooner => !expires || at_ms < former_ms,
        ExpireCondition::SoonerThanSome => expires && at_ms < former_ms,
    }
}

fn read_until(expiry: ExpiryPolicy, live: Option<&Entry>, at: &At) -> (Effect, Outcome) {
    let Some(entry) = live else { return (Effect::Nothing, Outcome::Entry(None)) };
    match expiry_of(expiry, live, at) {
        None => (Effect::Remove, Outcome::Entry(Some(entry.clone()))),
        // A new expiry counts as a change, and has its event, also if it ends at the same millisecond.
        Some(expiry_ms) if expiry_ms == entry.expiry_ms && !matches!(expiry, ExpiryPolicy::Until(_)) => {
            (Effect::Nothing, Outcome::Entry(Some(entry.clone())))
        }
        Some(expiry_ms) => {
            let after = Entry { expiry_ms, version: at.version, ..entry.clone() };
            (rewrite(entry, expiry_ms), Outcome::Entry(Some(after)))
        }
    }
}

/// Returns a write of a new value that keeps the key's flags and expiry.
fn changed(value: Vec<u8>, live: Option<&Entry>) -> Effect {
    let (user_flags, expiry_ms) = live.map_or((0, 0), |entry| (entry.user_flags, entry.expiry_ms));
    Effect::Write { value: value.into(), user_flags, expiry_ms }
}

/// Checks the length of a new value.
///
/// # Errors
/// `len` exceeds the maximum length of a value.
fn check_len(len: u64, at: &At) -> Result<(), ActionError> {
    if len <= at.value_bytes_max { Ok(()) } else { Err(ActionError::TooLong) }
}

fn extend(value: &Bytes, before: bool, fresh: Option<Fresh>, live: Option<&Entry>, at: &At) -> Evaluated {
    let wrote = |len: usize| Outcome::Wrote { version: at.version, len: len as u64 };
    let (Some(entry), _) = (live, fresh) else {
        let Some(fresh) = fresh else {
            return Ok((Effect::Nothing, Outcome::Absent));
        };
        let (user_flags, expiry_ms) = (fresh.user_flags, fresh_expiry(fresh, at));
        return Ok((Effect::Write { value: value.clone(), user_flags, expiry_ms }, wrote(value.len())));
    };
    let (first, second) = if before { (value, &entry.value) } else { (&entry.value, value) };
    check_len((first.len() + second.len()) as u64, at)?;
    let whole = [&first[..], second].concat();
    let len = whole.len();
    let effect = Effect::Write {
        value: whole.into(),
        // Only a value that was appended to is new: its marks end, as in memcached.
        user_flags: entry.user_flags & CLIENT_FLAGS,
        expiry_ms: entry.expiry_ms,
    };
    Ok((effect, wrote(len)))
}

/// Returns a copy of the value, extended with zeros to at least `len` bytes.
fn grown(live: Option<&Entry>, len: u64, at: &At) -> Result<Vec<u8>, ActionError> {
    let mut value = live.map(|entry| entry.value.to_vec()).unwrap_or_default();
    if len > value.len() as u64 {
        check_len(len, at)?;
        value.resize(usize::try_from(len).map_err(|_| ActionError::TooLong)?, 0);
    }
    Ok(value)
}

fn set_range(offset: u64, part: &Bytes, live: Option<&Entry>, at: &At) -> Evaluated {
    if part.is_empty() {
        return Ok(answer(place(live.map_or(0, |entry| entry.value.len() as u64))));
    }
    let end = offset.saturating_add(part.len() as u64);
    check_len(end, at)?;
    let mut value = grown(live, end, at)?;
    if let Some(place) = value.get_mut(offset as usize..end as usize) {
        place.copy_from_slice(part);
    }
    let len = place(value.len() as u64);
    Ok((changed(value, live), Outcome::Integer(len)))
}

fn add_float(number: &[u8], live: Option<&Entry>) -> Evaluated {
    let before = live.map_or(&b"0"[..], |entry| &entry.value);
    let sum = float::add(before, number).map_err(|error| match error {
        NoSum::NotANumber => ActionError::NotAFloat,
        NoSum::NotFinite => ActionError::NotFinite,
    })?;
    let value = Bytes::from(sum);
    Ok((changed(value.to_vec(), live), Outcome::Value(Some(value))))
}

fn count(delta: u64, down: bool, fresh: Option<(u64, Fresh)>, live: Option<&Entry>, at: &At) -> Evaluated {
    let Some(entry) = live else {
        let Some((number, fresh)) = fresh else {
            return Ok((Effect::Nothing, Outcome::Absent));
        };
        let (user_flags, expiry_ms) = (fresh.user_flags, fresh_expiry(fresh, at));
        let value = Bytes::from(number.to_string());
        let after = Entry { value: value.clone(), user_flags, expiry_ms, version: at.version };
        return Ok((Effect::Write { value, user_flags, expiry_ms }, Outcome::Entry(Some(after))));
    };
    let number = parse_count(&entry.value).ok_or(ActionError::NotACount)?;
    let number = if down { number.saturating_sub(delta) } else { number.wrapping_add(delta) };
    // A shorter number is padded with blanks, as memcached does: the value never becomes shorter.
    let text = format!("{number:<width$}", width = entry.value.len());
    // memcached writes a longer number as a new value, whose marks end.
    let kept = if text.len() > entry.value.len() { CLIENT_FLAGS } else { u64::MAX };
    let user_flags = entry.user_flags & kept;
    let after = Entry { value: text.into(), user_flags, version: at.version, ..entry.clone() };
    let effect = Effect::Write {
        value: after.value.clone(),
        user_flags: after.user_flags,
        expiry_ms: after.expiry_ms,
    };
    Ok((effect, Outcome::Entry(Some(after))))
}

/// Gives a present key that was counted a new expiry.
fn count_until(
    counted: (Effect, Outcome),
    expiry: ExpiryPolicy,
    live: Option<&Entry>,
    at: &At,
) -> (Effect, Outcome) {
    let (Some(_), Outcome::Entry(Some(after))) = (live, &counted.1) else { return counted };
    let Some(expiry_ms) = expiry_of(expiry, live, at) else { return (Effect::Remove, counted.1) };
    (rewrite(after, expiry_ms), Outcome::Entry(Some(Entry { expiry_ms, ..after.clone() })))
}

fn part(entry: &Entry, start: i64, end: i64) -> Bytes {
    match bits::places(start, end, entry.value.len() as u64) {
        // A copy: a slice would keep the whole value in memory, and no bound would count it.
        Some((start, end)) => Bytes::copy_from_slice(&entry.value[start as usize..=end as usize]),
        None => Bytes::new(),
    }
}

fn set_bit(offset: u64, set: bool, live: Option<&Entry>, at: &At) -> Evaluated {
    // A write that changes nothing would still give the key a new version, and so break a WATCH.
    let has_bit = |value: &[u8]| offset / 8 < value.len() as u64 && bits::bit(value, offset) == set;
    if live.is_some_and(|entry| has_bit(&entry.value)) {
        return Ok(answer(set.into()));
    }
    let mut value = grown(live, offset / 8 + 1, at)?;
    let before = bits::bit(&value, offset);
    bits::set_bit(&mut value, offset, set);
    Ok((changed(value, live), Outcome::Integer(before.into())))
}

fn carry_out(fields: &[Field], live: Option<&Entry>, at: &At) -> Evaluated {
    if !fields.iter().all(Field::is_valid) {
        return Err(ActionError::Impossible);
    }
    let written = fields.iter().filter(|field| field.writes()).map(Field::end_bytes).max();
    // The value grows even if an overflow prevents the write of a field, as in Redis.
    let mut value = grown(live, written.unwrap_or(0), at)?;
    let mut is_changed = value.len() > live.map_or(0, |entry| entry.value.len());
    let mut answers = Vec::with_capacity(fields.len());
    for field in fields {
        let before = field.read(&value);
        answers.push(field.carry_out(&mut value));
        is_changed |= field.read(&value) != before;
    }
    let effect = if is_changed { changed(value, live) } else { Effect::Nothing };
    Ok((effect, Outcome::Integers(answers)))
}

/// Returns the events of an action with this effect, in Redis's order. `live`: the state of the key before
/// it, `None` if the key was absent or expired.
pub fn events(action: &Action, live: Option<&Entry>, effect: &Effect) -> impl Iterator<Item = Event> + use<> {
    let is_new = live.is_none() && matches!(effect, Effect::Write { .. });
    is_new.then_some(Event::New).into_iter().chain(named(action, live, effect).iter().copied())
}

fn named(action: &Action, live: Option<&Entry>, effect: &Effect) -> &'static [Event] {
    match (action, effect) {
        // As in Redis, a flush has no events.
        (_, Effect::Nothing) | (Action::DeleteUntil(_), _) => &[],
        (Action::IfVersion(_, action), _) => named(action, live, effect),
        // The value would expire at once, so it is never visible.
        (Action::Set { .. }, Effect::Remove) => &[Event::Set, Event::Expire, Event::Expired],
        (Action::Set { expiry: ExpiryPolicy::Until(_), .. }, _) => &[Event::Set, Event::Expire],
        (Action::Set { .. } | Action::Recache(_), _) => &[Event::Set],
        // Only the record of an expired key was left.
        (_, Effect::Remove) if live.is_none() => &[],
        (_, Effect::Remove) => &[Event::Delete],
        (Action::Persist | Action::ReadUntil(ExpiryPolicy::Clear), _) => &[Event::Persist],
        (Action::Expire(..) | Action::ReadUntil(_), _) => &[Event::Expire],
        (Action::Fetch(Fetch { expiry: ExpiryPolicy::Until(_), .. }), _)
        | (Action::Invalidate(ExpiryPolicy::Until(_)), _) => &[Event::Expire],
        (Action::CountUntil { expiry: ExpiryPolicy::Until(_), .. }, _) => {
            &[Event::IncrementBy, Event::Expire]
        }
        (Action::Add(_) | Action::Count { .. } | Action::CountUntil { .. }, _) => &[Event::IncrementBy],
        (Action::AddFloat(_), _) => &[Event::IncrementByFloat],
        (Action::Increase(increase), _) => increase.events(live),
        (Action::Extend { .. }, _) => &[Event::Append],
        (Action::SetRange { .. }, _) => &[Event::SetRange],
        (Action::SetBit(..) | Action::Fields(_), _) => &[Event::SetBit],
        _ => &[],
    }
}

#[cfg(test)]
mod tests;
