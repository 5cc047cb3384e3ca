//! Commands that move, copy and describe whole keys.

use caskade_commands::arguments::Unit;
use caskade_commands::content::with_stored_times;
use caskade_engine::USER_FLAGS_MAX;
use caskade_kv::{Action, Condition, ExpiryPolicy, NewEntry, Step};

use super::context::{Context, Handled, Reply};
use super::errors::{integer, syntax_error, unknown_subcommand, wrong_arity};
use super::expiry::positive;
use crate::databases::continuity::stored_version;
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, Shape};

pub(super) fn rename(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let step = Step::Give { from: args.bytes(1), to: args.bytes(2), remove: true, replace: true };
    Ok(Reply::One(context.submit_step(step), Shape::Renamed))
}

pub(super) fn renamenx(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let step = Step::Give { from: args.bytes(1), to: args.bytes(2), remove: true, replace: false };
    Ok(Reply::One(context.submit_step(step), Shape::RenamedIfNew))
}

pub(super) fn object(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let name = String::from_utf8_lossy(args.get(1)).to_ascii_lowercase();
    let (action, shape) = match name.as_str() {
        "encoding" => (Action::ReadRecord, Shape::Encoding),
        "refcount" => (Action::ReadRecord, Shape::References),
        "freq" => (Action::Inspect, Shape::Frequency),
        "idletime" => (Action::Inspect, Shape::IdleTime),
        _ => return Err(unknown_subcommand(args)),
    };
    if args.len() != 3 {
        return Err(wrong_arity(&format!("object|{name}")));
    }
    Ok(Reply::One(context.submit(args.bytes(2), action), shape))
}

/// `CASK.GETV key`: the value and its version.
pub(super) fn getv(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let shape = Shape::Versioned(context.client.database.version_offset());
    Ok(Reply::One(context.submit(args.bytes(1), Action::Read), shape))
}

/// `CASK.CAS key version value [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`: writes only if the key has this
/// version. 0: only if the key is absent.
pub(super) fn cas(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let version = u64::try_from(integer(args.get(2))?)
        .map_err(|_| Refusal::from("ERR a version is 0 or a positive integer, as CASK.GETV returns it"))?;
    let expiry = match (args.len(), Unit::of_option(args.get(4))) {
        (4, _) => ExpiryPolicy::Clear,
        (5, _) if args.get(4).eq_ignore_ascii_case(b"keepttl") => ExpiryPolicy::Keep,
        (6, Some(unit)) => ExpiryPolicy::Until(positive(unit, args.get(5), "cask.cas")?),
        _ => return Err(syntax_error()),
    };
    let value = args.bytes(3);
    let store = |condition| Action::Set { value, user_flags: 0, expiry, condition, return_old: false };
    let offset = context.client.database.version_offset();
    let action = match version {
        0 => store(Condition::Absent),
        _ => Action::IfVersion(stored_version(version, offset), Box::new(store(Condition::Always))),
    };
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::NewVersion(offset)))
}

/// `CASK.LOAD KEEP|REPLACE key expiry_ms flags value [key expiry_ms flags value ...]`: writes all values at
/// once, except those that have expired. KEEP leaves present keys as they are. Returns the number of written
/// ones.
pub(super) fn load(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let replace = args.get(1).eq_ignore_ascii_case(b"replace");
    if !replace && !args.get(1).eq_ignore_ascii_case(b"keep") {
        return Err(syntax_error());
    }
    if args.len() % 4 != 2 {
        return Err(wrong_arity("cask.load"));
    }
    let correction = context.server.plane.correction();
    let entry = |at: usize| {
        let number = |at| integer(args.get(at)).map(u64::try_from);
        let expiry_ms = number(at + 1)?.map_err(|_| "ERR an expiry must not be negative")?;
        let is_known = |flags: &u64| *flags <= USER_FLAGS_MAX || super::stage::are_of_head(*flags);
        let user_flags = number(at + 2)?.ok().filter(is_known).ok_or("ERR flags are a number of 38 bits")?;
        let entry = NewEntry { value: args.bytes(at + 3), user_flags, expiry_ms };
        super::stage::check_loaded(context, &entry)?;
        Ok((args.bytes(at), with_stored_times(&entry, correction)?))
    };
    let entries = (2..args.len()).step_by(4).map(entry).collect::<Result<_, Refusal>>()?;
    Ok(Reply::One(context.submit_step(Step::Load { entries, replace }), Shape::Number))
}
