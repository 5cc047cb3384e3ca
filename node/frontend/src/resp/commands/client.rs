//! Commands on the connection itself.

use super::context::{Context, Handled, Reply};
use super::errors::{syntax_error, wrong_arity};
use super::pubsub;
use crate::resp::client::Replies;
use crate::resp::encoder::Protocol;
use crate::resp::parser::Args;

pub(super) fn ping(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    match args.len() {
        1 | 2 if pubsub::is_subscribed(context.client) => {
            context.to.array(2);
            context.to.bulk(b"pong");
            context.to.bulk(if args.len() > 1 { args.get(1) } else { b"" });
        }
        1 => context.to.status("PONG"),
        2 => context.to.bulk(args.get(1)),
        _ => return Err(wrong_arity("ping")),
    }
    Ok(Reply::Written)
}

pub(super) fn echo(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    context.to.bulk(args.get(1));
    Ok(Reply::Written)
}

pub(super) fn quit(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.to.ok();
    Ok(Reply::Close)
}

/// `READONLY`: later reads may be stale where no current ones are possible.
pub(super) fn readonly(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.client.readonly = true;
    context.ok()
}

/// `READWRITE`: ends [`readonly`].
pub(super) fn readwrite(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.client.readonly = false;
    context.ok()
}

/// `CASK.ORDER ALL|KEY`
pub(super) fn order(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    context.client.order.is_wanted = match &args.get(1).to_ascii_lowercase()[..] {
        b"all" => true,
        b"key" => false,
        _ => return Err(syntax_error()),
    };
    context.ok()
}

/// `ASKING`: has no effect, because every node serves every key.
pub(super) fn asking(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    context.ok()
}

/// `RESET`: resets the connection to its initial state, except its number and the client library's name and
/// version.
pub(super) fn reset(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let client = &mut context.client;
    client.name.clear();
    client.database.select(0);
    client.registered.show_database(0);
    client.readonly = false;
    client.no_touch = false;
    client.marks_relative = false;
    client.order.is_wanted = context.server.ordered_pipelines;
    client.queue = None;
    client.watched = Default::default();
    client.subscriber = None;
    client.set_monitor(None);
    client.end_caching();
    client.replies = Replies::On;
    client.protocol = Protocol::Resp2;
    client.session = context.server.access().session();
    client.registered.show(|shown| (shown.no_evict, shown.no_touch) = (false, false));
    context.to.protocol = Protocol::Resp2;
    context.to.status("RESET");
    Ok(Reply::Written)
}
