//! DUMP and RESTORE. Collections need the pure commands; strings need only actions that every node has.

use std::borrow::Cow;

use bytes::Bytes;
use caskade_api::dump as payload;
use caskade_commands::dump::{DAMAGED, DUMP, RESTORE, restore_options};
use caskade_engine::USER_FLAGS_MAX;
use caskade_kv::{Action, Condition, ExpiryPolicy};

use super::context::{Context, Handled, Reply};
use crate::connection::pipeline::LARGE_BYTES;
use crate::resp::parser::Args;
use crate::resp::reply::Shape;

/// The first bytes of the payloads of collections.
const COLLECTIONS: std::ops::Range<u8> = 1..32;

fn words(args: Args<'_>) -> Vec<Bytes> {
    (0..args.len()).map(|index| args.bytes(index)).collect()
}

pub(super) fn dump(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(match context.call(DUMP.call(words(args))) {
        Reply::One(ticket, _) => Reply::One(ticket, Shape::Dump),
        other => other,
    })
}

/// `RESTORE key ttl value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(super) fn restore(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (words, dump) = (words(args), args.bytes(3));
    let options = restore_options(&words, context.server.plane.cluster_ms());
    let (replace, deadline) = options.map_err(|stop| stop.to_string())?;
    // The checksum of a large collection is left to the command, which does not run on this thread.
    if dump.len() > LARGE_BYTES && COLLECTIONS.contains(&dump[0]) {
        return Ok(context.call(RESTORE.call(words)));
    }
    let (value, user_flags) = match payload::decode(&dump) {
        Some((_, user_flags)) if user_flags > USER_FLAGS_MAX => return Err(DAMAGED.into()),
        Some((Cow::Borrowed(value), user_flags)) => (dump.slice_ref(value), user_flags),
        Some((Cow::Owned(value), user_flags)) => (value.into(), user_flags),
        None if payload::input(&dump).is_some() => return Ok(context.call(RESTORE.call(words))),
        None => return Err(DAMAGED.into()),
    };
    // Only the pure command has the event `restore`. The action also replaces a damaged record.
    let plane = &context.server.plane;
    if plane.notifications().classes().select_any() && plane.state().uses_protocol_7() {
        return Ok(context.call(RESTORE.call(words)));
    }
    let condition = if replace { Condition::Always } else { Condition::Absent };
    let expiry = deadline.map_or(ExpiryPolicy::Clear, ExpiryPolicy::Until);
    let action = Action::Set { value, user_flags, expiry, condition, return_old: false };
    Ok(Reply::One(context.submit(args.bytes(1), action), Shape::Restored))
}
