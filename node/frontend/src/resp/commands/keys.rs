//! Commands on single keys, independent of their values.

use caskade_kv::{Action, Operation};

use super::command::{Command, Kind};
use super::context::{Context, Handled, Reply};
use super::several;
use super::untouched::notes_uses;
use crate::resp::client::Client;
use crate::resp::parser::Args;
use crate::resp::reply::{Gather, Shape};
use crate::resp::state::ServerState;

pub(super) fn del(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if args.len() == 2 {
        return Ok(Reply::One(context.submit(args.bytes(1), Action::Delete), Shape::Changed));
    }
    each(context, args, Action::Delete, Gather::CountChanged)
}

pub(super) fn exists(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    each(context, args, Action::Inspect, Gather::CountPresent)
}

/// `TOUCH key [key ...]`: only a read of its record is a use of a key.
pub(super) fn touch(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let action = if notes_uses(context.server, context.client.database.number()) {
        Action::ReadRecord
    } else {
        Action::Inspect
    };
    each(context, args, action, Gather::CountPresent)
}

/// Returns whether a command is a read that must not count as a use of its keys. It cannot join a slice,
/// which would note them.
#[inline]
pub(in crate::resp) fn is_untouched(
    server: &ServerState,
    client: &Client,
    command: Option<&Command>,
) -> bool {
    client.no_touch
        && command.is_some_and(|command| command.kind == Kind::Read && command.name != "touch")
        && client.queue.is_none()
        && notes_uses(server, client.database.number())
        // A stale copy answers only the usual form of a read.
        && !(client.readonly && server.node.leased_epoch().is_none())
}

pub(super) fn kind(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    Ok(Reply::One(context.submit(args.bytes(1), Action::Inspect), Shape::Type))
}

/// Starts the same action on each of the arguments.
pub(super) fn each(context: &mut Context<'_>, args: Args<'_>, action: Action, gather: Gather) -> Handled {
    let operations =
        (1..args.len()).map(|index| Operation { key: args.bytes(index), action: action.clone() });
    several::start(context, operations.collect(), gather)
}
