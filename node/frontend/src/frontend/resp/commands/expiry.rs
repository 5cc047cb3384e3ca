//! Commands on the expiry of keys, and the parsing of times.

use caskade_commands::arguments::{Unit, invalid_expiry};

use super::context::{Context, Handled, Reply};
use super::errors::integer;
use crate::frontend::resp::now_ms;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::{Refusal, Shape};
use crate::kv::{Action, Deadline, ExpireCondition};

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
    let condition = condition(args)?;
    // A deadline in the past removes the key.
    let deadline = unit.deadline(integer(args.get(2))?, now_ms()).ok_or_else(|| invalid_expiry(command))?;
    Ok(Reply::One(context.submit(args.bytes(1), Action::Expire(deadline, condition)), Shape::Changed))
}

/// Parses the options NX, XX, GT and LT.
fn condition(args: Args<'_>) -> Result<ExpireCondition, Refusal> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in args.from(3) {
        let flags = [("nx", &mut nx), ("xx", &mut xx), ("gt", &mut gt), ("lt", &mut lt)];
        let named = flags.into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name.as_bytes()));
        let Some((_, flag)) = named else {
            return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)).into());
        };
        *flag = true;
    }
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    Ok(match (nx, xx, gt, lt) {
        (true, ..) => ExpireCondition::None,
        (_, _, true, _) => ExpireCondition::Later,
        (_, true, _, true) => ExpireCondition::SoonerThanSome,
        (_, _, _, true) => ExpireCondition::Sooner,
        (_, true, ..) => ExpireCondition::Some,
        _ => ExpireCondition::Always,
    })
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
    inspect(context, args, Shape::ExpirySeconds)
}

pub(super) fn pexpiretime(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    inspect(context, args, Shape::ExpiryMillis)
}

fn inspect(context: &mut Context<'_>, args: Args<'_>, shape: Shape) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Inspect), shape))
}
