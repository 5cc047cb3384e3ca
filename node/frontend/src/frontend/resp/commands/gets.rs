//! Answers consecutive GETs as a batch: they are admitted, routed and timed once, under one check of the
//! lease.
//!
//! Invariant: each reply is the one that the command would get alone. The batch ends before a command that
//! needs more than a value in this node's memory, and that command takes the ordinary path.

use caskade_engine::replicated::PREFETCH_GROUP;
use smallvec::SmallVec;

use super::command::Command;
use super::context::Context;
use super::{auth, busy};
use crate::databases::Namespace;
use crate::frontend::pipeline::{LARGE_BYTES, OUT_BYTES_MAX};
use crate::frontend::resp::client::Replies;
use crate::frontend::resp::parser::{Args, Batch};

/// Answers the GET at the start of the batch, and those behind it. Returns their number. The connection has
/// no command in flight.
pub(in crate::frontend::resp) fn answer_gets(
    get: &Command,
    context: &mut Context<'_>,
    batch: &Batch,
) -> usize {
    if !batch.current().is_some_and(|args| is_plain(get, context, args)) {
        return 0;
    }
    let (access, session) = (context.server.access(), &context.client.session);
    let is_free = access.is_free(session);
    let is_admitted = |args: &Args<'_>| {
        args.len() == 2
            && args.get(0).eq_ignore_ascii_case(b"get")
            && Namespace::default().check(args.get(1)).is_ok()
            && (is_free || access.is_admitted(session) && auth::permits(get, session, *args))
    };
    let keys: SmallVec<[_; PREFETCH_GROUP]> =
        batch.upcoming(PREFETCH_GROUP).take_while(is_admitted).map(|args| args.get(1)).collect();
    let (begin, to, mut hits) = (context.to.out.len(), &mut context.to, 0);
    let count = context.server.sequencer.read_here(&keys, &mut |value| {
        let fits = to.out.len() < OUT_BYTES_MAX && value.is_none_or(|value| value.len() < LARGE_BYTES);
        if fits {
            to.value_or_null(value);
            hits += u64::from(value.is_some());
        }
        fits
    });
    if count == 0 {
        to.out.truncate(begin);
        return 0;
    }
    context.tally.commands += count as u64;
    context.tally.hits += hits;
    context.tally.misses += count as u64 - hits;
    count
}

/// Returns whether neither the connection nor the node needs to see each command.
fn is_plain(get: &Command, context: &Context<'_>, args: Args<'_>) -> bool {
    let (server, client) = (context.server, &context.client);
    client.queue.is_none()
        && client.subscriber.is_none()
        && client.caching.is_none()
        && client.replies == Replies::On
        && client.database.is_plain()
        && !client.order.is_broken
        && client.order.slice.is_empty()
        && !server.is_monitored()
        && !server.keyspace.blocking().is_some_and(|blocking| blocking.has_turns())
        && busy::check(get, context, args).is_ok()
}
