//! The commands that set and read the deadlines of fields.

use bytes::Bytes;
use caskade_kv::collection::Collection;
use caskade_kv::{Event, Reply, Stop, View};

use super::fields::Now;
use super::options::{self, Change, Options, plain_fields};
use super::{fields, value_reply};
use crate::arguments::{Unit, arg, number};

/// The reply for an absent field.
const NO_FIELD: Reply = Reply::Integer(-2);
/// The reply for a field without a deadline.
const NO_DEADLINE: Reply = Reply::Integer(-1);

/// Changes the deadline of a live field, or removes the field if the new one is past. Returns the event of
/// what has changed.
fn apply(hash: &mut Collection<'_>, name: &[u8], change: Change, now: Now) -> Result<Option<Event>, Stop> {
    match change {
        Change::Keep => Ok(None),
        Change::Remove => Ok(fields::persist(hash, name)?.then_some(Event::HPersist)),
        Change::To(at_ms) if fields::expire(hash, name, at_ms, now)? => Ok(Some(Event::HExpire)),
        Change::To(_) => fields::remove(hash, name).map(|_| Some(Event::HDel)),
    }
}

/// Collects one reply for each field, and saves the hash if `step` has returned an event.
fn for_each(
    view: &mut View<'_>,
    mut hash: Collection<'_>,
    names: &[Bytes],
    mut step: impl FnMut(&mut Collection<'_>, &Bytes) -> Result<(Reply, Option<Event>), Stop>,
) -> Result<Reply, Stop> {
    let (mut replies, mut event) = (Vec::with_capacity(names.len()), None);
    fields::preload_for_change(&hash, names.iter())?;
    for name in names {
        let (reply, of_field) = step(&mut hash, name)?;
        replies.push(reply);
        event = event.or(of_field);
    }
    if let Some(event) = event {
        fields::save(view, hash, &[event])?;
    }
    Ok(Reply::Array(replies))
}

pub(super) fn hexpire(args: &[Bytes], view: &mut View<'_>, unit: Unit) -> Result<Reply, Stop> {
    let hash = fields::open_or_create(view, arg(args, 1))?;
    let now = Now::of(view);
    let at_ms = options::deadline(unit, arg(args, 2), arg(args, 0), view)?;
    let (condition, names) = options::condition_and_fields(args.get(3..).unwrap_or_default())?;
    for_each(view, hash, names, |hash, name| {
        if fields::get(hash, name)?.is_none() {
            return Ok((NO_FIELD, None));
        }
        let former_ms = fields::deadline(hash, name)?.map(|former_ms| now.correction.due_ms(former_ms));
        if condition.is_some_and(|condition| !condition.allows(former_ms, now.correction.due_ms(at_ms))) {
            return Ok((number(0), None));
        }
        let event = apply(hash, name, Change::To(at_ms), now)?;
        Ok((number(if event == Some(Event::HDel) { 2 } else { 1 }), event))
    })
}

pub(super) fn httl(args: &[Bytes], view: &mut View<'_>, unit: Unit) -> Result<Reply, Stop> {
    let hash = fields::open_or_create(view, arg(args, 1))?;
    let ((factor, origin_ms), correction) = (options::scale(unit, view.unix_ms()), view.correction());
    for_each(view, hash, plain_fields(args)?, |hash, name| {
        let reply = match (fields::get(hash, name)?, fields::deadline(hash, name)?) {
            (None, _) => NO_FIELD,
            (_, None) => NO_DEADLINE,
            (_, Some(at_ms)) => {
                number(correction.to_unix_ms(at_ms).saturating_sub(origin_ms).div_ceil(factor))
            }
        };
        Ok((reply, None))
    })
}

pub(super) fn hpersist(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let hash = fields::open_or_create(view, arg(args, 1))?;
    for_each(view, hash, plain_fields(args)?, |hash, name| {
        if fields::get(hash, name)?.is_none() {
            return Ok((NO_FIELD, None));
        }
        Ok(if fields::persist(hash, name)? {
            (number(1), Some(Event::HPersist))
        } else {
            (NO_DEADLINE, None)
        })
    })
}

pub(super) fn hgetdel(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let hash = fields::open_or_create(view, arg(args, 1))?;
    for_each(view, hash, plain_fields(args)?, |hash, name| {
        let value = fields::remove(hash, name)?;
        let event = value.is_some().then_some(Event::HDel);
        Ok((value_reply(value), event))
    })
}

pub(super) fn hgetex(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let hash = fields::open_or_create(view, arg(args, 1))?;
    let now = Now::of(view);
    let options = Options::read(args, false, view)?;
    for_each(view, hash, options.fields, |hash, name| {
        let Some(value) = fields::get(hash, name)? else { return Ok((Reply::Null, None)) };
        Ok((Reply::Bulk(value), apply(hash, name, options.change, now)?))
    })
}

pub(super) fn hsetex(args: &[Bytes], view: &mut View<'_>) -> Result<Reply, Stop> {
    let now = Now::of(view);
    let options = Options::read(args, true, view)?;
    let (mut hash, (pairs, _)) = (fields::open_or_create(view, arg(args, 1))?, options.fields.as_chunks());
    fields::preload_for_change(&hash, pairs.iter().map(|[name, _]| name))?;
    if let Some(present) = options.present {
        for [name, _] in pairs {
            if fields::get(&hash, name)?.is_some() != present {
                return Ok(number(0));
            }
        }
    }
    for [name, value] in pairs {
        fields::put(&mut hash, name, value)?;
        if options.change == Change::Remove {
            fields::persist(&mut hash, name)?;
        }
    }
    // Saved first, so that a new key has its events also if a past deadline ends it.
    fields::save(view, hash, &[Event::HSet])?;
    if let Change::To(_) = options.change {
        let (mut hash, mut event) = (fields::open_or_create(view, arg(args, 1))?, None);
        for [name, _] in pairs {
            event = apply(&mut hash, name, options.change, now)?;
        }
        fields::save(view, hash, event.as_slice())?;
    }
    Ok(number(1))
}
