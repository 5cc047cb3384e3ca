//! Commands on the expiry of keys, and the parsing of times.

use caskade_commands::arguments::{Unit, expire_condition, invalid_expiry};
use caskade_kv::{Action, Deadline};

use super::context::{Context, Handled, Reply};
use super::errors::integer;
use crate::resp::now_ms;
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, Shape};

/// Parses the deadline of a written value. Only the primary adds a relative time to cluster time.
///
/// # Errors
/// The number is not positive or out of range.
pub(super) fn positive(unit: Unit, text: &[u8], command: &str) -> Result<Deadline, Refusal> {
    Ok(unit.positive(text, command, now_ms())?)
}

pub(super) fn expire(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    expire_at(context, args, Unit::Seconds, "expire")
}

pub(super) fn pexpire(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    expire_at(context, args, Unit::Millis, "pexpire")
}

pub(super) fn expireat(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    expire_at(context, args, Unit::UnixSeconds, "expireat")
}

pub(super) fn pexpireat(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    expire_at(context, args, Unit::UnixMillis, "pexpireat")
}

fn expire_at(context: &mut Context<'_>, args: Args<'_>, unit: Unit, command: &str) -> Handled {
    let condition = expire_condition(args.from(3))?;
    // A deadline in the past removes the key.
    let deadline = unit.deadline(integer(args.get(2))?, now_ms()).ok_or_else(|| invalid_expiry(command))?;
    Ok(Reply::One(context.submit(args.bytes(1), Action::Expire(deadline, condition)), Shape::Changed))
}

pub(super) fn persist(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Persist), Shape::Changed))
}

pub(super) fn ttl(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    inspect(context, args, Shape::SecondsLeft)
}

pub(super) fn pttl(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    inspect(context, args, Shape::MillisLeft)
}

pub(super) fn expiretime(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    inspect(context, args, Shape::ExpirySeconds(context.server.plane.correction()))
}

pub(super) fn pexpiretime(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    inspect(context, args, Shape::ExpiryMillis(context.server.plane.correction()))
}

fn inspect(context: &mut Context<'_>, args: Args<'_>, shape: Shape) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Inspect), shape))
}
