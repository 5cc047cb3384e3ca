//! Commands on values.

use std::collections::HashMap;

use bytes::Bytes;
use caskade_commands::arguments::Unit;
use caskade_commands::string::set_options::{Grammar, SetOptions, comparison};
use caskade_kv::{Action, Comparison, Condition, Deadline, ExpiryPolicy, Fresh, Operation, Step};

use super::context::{Context, Handled, Reply};
use super::errors::{integer, syntax_error, wrong_arity};
use super::expiry::positive;
use super::{keys, several};
use crate::resp::lcs::{Lcs, What};
use crate::resp::parser::Args;
use crate::resp::reply::{Gather, Refusal, Shape};

pub(super) fn get(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Read), Shape::Value))
}

pub(super) fn strlen(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Inspect), Shape::Length))
}

/// Returns an unconditional SET without expiry.
fn plain(value: Bytes) -> Action {
    Action::Set {
        value,
        user_flags: 0,
        expiry: ExpiryPolicy::Clear,
        condition: Condition::Always,
        return_old: false,
    }
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(super) fn delex(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let action = match args.len() {
        2 => Action::Delete,
        4 => Action::DeleteIf(
            comparison(args.get(2), args.get(3))?
                .ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?,
        ),
        _ => return Err(wrong_arity("delex")),
    };
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Removed))
}

/// `DELIFEQ key value`
pub(super) fn delifeq(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let action = Action::DeleteIf(Comparison::Equal(args.bytes(2)));
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Changed))
}

/// `DIGEST key`
pub(super) fn digest(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Read), Shape::Digest))
}

pub(super) fn set(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() == 3 {
        return Ok(Reply::One(context.submit(args.bytes(1), plain(args.bytes(2))), Shape::Stored));
    }
    let options = SetOptions::read(args.from(3), Grammar::Set)?;
    let expiry = match options.time {
        Some((unit, text)) => ExpiryPolicy::Until(positive(unit, text, "set")?),
        None if options.is_timeless => ExpiryPolicy::Keep,
        None => ExpiryPolicy::Clear,
    };
    let action = Action::Set {
        value: args.bytes(2),
        user_flags: 0,
        expiry,
        condition: options.condition,
        return_old: options.returns_old,
    };
    let shape = if options.returns_old { Shape::OldValue } else { Shape::Stored };
    Ok(Reply::One(context.submit(args.bytes(1), action), shape))
}

pub(super) fn getset(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let mut action = plain(args.bytes(2));
    if let Action::Set { return_old, .. } = &mut action {
        *return_old = true;
    }
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::OldValue))
}

pub(super) fn setnx(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let mut action = plain(args.bytes(2));
    if let Action::Set { condition, .. } = &mut action {
        *condition = Condition::Absent;
    }
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Inserted))
}

pub(super) fn setex(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    set_for(context, args, positive(Unit::Seconds, args.get(2), "setex")?)
}

pub(super) fn psetex(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    set_for(context, args, positive(Unit::Millis, args.get(2), "psetex")?)
}

fn set_for(context: &mut Context<'_>, args: Args<'_>, deadline: Deadline) -> Handled {
    let mut action = plain(args.bytes(3));
    if let Action::Set { expiry, .. } = &mut action {
        *expiry = ExpiryPolicy::Until(deadline);
    }
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Stored))
}

pub(super) fn incr(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    add(context, args, 1)
}

pub(super) fn decr(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    add(context, args, -1)
}

pub(super) fn incrby(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let number = integer(args.get(2))?;
    add(context, args, number)
}

pub(super) fn decrby(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let number = integer(args.get(2))?;
    let negative = number.checked_neg().ok_or_else(|| Refusal::from("ERR decrement would overflow"))?;
    add(context, args, negative)
}

fn add(context: &mut Context<'_>, args: Args<'_>, number: i64) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Add(number)), Shape::Number))
}

pub(super) fn getdel(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Take), Shape::Taken))
}

pub(super) fn getex(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let options = SetOptions::read(args.from(2), Grammar::Getex)?;
    let action = match options.time {
        Some((unit, text)) => Action::ReadUntil(ExpiryPolicy::Until(positive(unit, text, "getex")?)),
        None if options.is_timeless => Action::ReadUntil(ExpiryPolicy::Clear),
        None => Action::Read,
    };
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Taken))
}

pub(super) fn append(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let fresh = Some(Fresh { user_flags: 0, expiry: ExpiryPolicy::Clear });
    let action = Action::Extend { value: args.bytes(2), before: false, fresh };
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::WrittenLength))
}

pub(super) fn getrange(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let action = Action::ReadRange(integer(args.get(2))?, integer(args.get(3))?);
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Part))
}

pub(super) fn setrange(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let offset = integer(args.get(2))?;
    let offset = u64::try_from(offset).map_err(|_| Refusal::from("ERR offset is out of range"))?;
    let action = Action::SetRange { offset, value: args.bytes(3) };
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Number))
}

pub(super) fn incrbyfloat(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let action = Action::AddFloat(args.bytes(2));
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Text))
}

pub(super) fn msetnx(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity("msetnx"));
    }
    let pairs = (1..args.len()).step_by(2).map(|index| (args.bytes(index), args.bytes(index + 1)));
    Ok(Reply::One(context.submit_step(Step::SetAllIfAbsent(pairs.collect())), Shape::Changed))
}

pub(super) fn lcs(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (mut length, mut places, mut match_len_min, mut with_match_len) = (false, false, 0, false);
    let mut index = 3;
    while index < args.len() {
        let is = |name: &str| args.get(index).eq_ignore_ascii_case(name.as_bytes());
        if is("len") {
            length = true;
        } else if is("idx") {
            places = true;
        } else if is("withmatchlen") {
            with_match_len = true;
        } else if is("minmatchlen") && index + 1 < args.len() {
            index += 1;
            match_len_min = u64::try_from(integer(args.get(index))?).unwrap_or(0);
        } else {
            return Err(syntax_error());
        }
        index += 1;
    }
    let what = match (length, places) {
        (true, true) => {
            return Err("ERR If you want both the length and indexes, please just use IDX.".into());
        }
        (true, false) => What::Length,
        (false, true) => What::Places,
        (false, false) => What::Text,
    };
    let table_bytes_max = context.server.front_end.limits.value_bytes_max;
    let lcs = Lcs { what, match_len_min, with_match_len, table_bytes_max };
    let reads = [1, 2].map(|index| Operation { key: args.bytes(index), action: Action::Read });
    several::start(context, reads.into(), Gather::Lcs(lcs))
}

pub(super) fn mget(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let gather = Gather::Values(context.server.front_end.limits.message_bytes_max());
    keys::each(context, args, Action::Read, gather)
}

pub(super) fn mset(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len().is_multiple_of(2) {
        return Err(wrong_arity("mset"));
    }
    // If a key is given twice, its last value counts. Writes that run key by key would race, so each write
    // of the key has that value. The earlier ones only give their events.
    let has_events = context.server.plane.notifications().classes().select_any();
    let last: HashMap<&[u8], usize> =
        (1..args.len()).step_by(2).map(|index| (args.get(index), index)).collect();
    let operations = (1..args.len()).step_by(2).filter_map(|index| {
        let last = last.get(args.get(index)).filter(|last| has_events || **last == index)?;
        Some(Operation { key: args.bytes(index), action: plain(args.bytes(last + 1)) })
    });
    several::start(context, operations.collect(), Gather::Ok)
}
