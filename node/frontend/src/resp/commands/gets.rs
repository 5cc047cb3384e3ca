//! Answers reads of this node's keys without an operation. Consecutive GETs are a batch: they are admitted,
//! routed and timed once, under one check of the lease.
//!
//! Invariant: each reply is the one that the command would get alone. The batch ends before a command that
//! needs more than a value in this node's memory, and that command takes the ordinary path.

use caskade_base::databases::Namespace;
use caskade_engine::replicated::PREFETCH_GROUP;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{DATABASE_PREFIX_BYTES_MAX, home_of, push_stored_key};
use smallvec::SmallVec;

use super::command::Command;
use super::context::Context;
use super::{auth, busy};
use crate::connection::pipeline::LARGE_BYTES;
use crate::resp::client::Replies;
use crate::resp::parser::{Args, Batch};
use crate::resp::reply::encode_reply;

/// Upper bound of the arguments of a read that is tried at once. With more, it would mostly be too long.
const ARGS_MAX: usize = 128;

type Keys<'a> = SmallVec<&'a [u8], PREFETCH_GROUP>;

/// Answers the GET at the start of the batch, and those behind it, until the output has `full_bytes`. Returns
/// their number. The connection has no command in flight.
pub(in crate::resp) fn answer_gets(
    get: &Command,
    context: &mut Context<'_>,
    batch: &Batch,
    full_bytes: usize,
) -> usize {
    if !batch.current().is_some_and(|args| is_plain(get, context, args)) {
        return 0;
    }
    let (access, session) = (context.server.access(), &context.client.session);
    let namespace = context.client.database.namespace();
    let is_free = access.is_free(session);
    let is_admitted = |args: &Args<'_>| {
        args.len() == 2
            && args.get(0).eq_ignore_ascii_case(b"get")
            && namespace.check(args.get(1)).is_ok()
            && (is_free || access.is_admitted(session) && auth::permits(get, session, *args))
    };
    let mut buffer = Vec::new();
    let mut keys: Keys<'_> =
        batch.upcoming(PREFETCH_GROUP).take_while(is_admitted).map(|args| args.get(1)).collect();
    if namespace.stored != 0 {
        keys = stored_keys(namespace, &keys, &mut buffer);
    }
    let (begin, to, mut hits) = (context.to.out.len(), &mut context.to, 0);
    let count = context.server.sequencer.read_here(&keys, &mut |value| {
        let fits = to.out.len() < full_bytes && value.is_none_or(|value| value.len() < LARGE_BYTES);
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
    context.tally.gets += count as u64;
    context.tally.hits += hits;
    context.tally.misses += count as u64 - hits;
    count
}

/// Answers a pure command that reads one key. Returns `None` if this node has not tried it, and `false` if
/// it takes the ordinary path after all. The connection has no command in flight.
pub(in crate::resp) fn answer_read(
    command: &Command,
    context: &mut Context<'_>,
    args: Args<'_>,
) -> Option<bool> {
    let mut keys = command.keys.of(args);
    let (Some(place), None) = (keys.next(), keys.next()) else { return None };
    let (server, session, namespace) =
        (context.server, &context.client.session, context.client.database.namespace());
    let partition =
        if namespace.is_together { home_of(namespace.stored) } else { partition_of(args.get(place)) };
    let access = server.access();
    let may_try = server.sequencer.is_primary(partition)
        && args.len() <= ARGS_MAX
        && command.arity_fits(args)
        && is_plain(command, context, args)
        && (access.is_free(session) || access.is_admitted(session) && auth::permits(command, session, args));
    if !may_try {
        return None;
    }
    let call = server.tune(command.stored_call(namespace, args)?);
    let Some(reply) = server.sequencer.call_here(partition, call) else { return Some(false) };
    encode_reply(&reply, &mut context.to, context.tally);
    context.tally.commands += 1;
    context.tally.gets += 1;
    Some(true)
}

/// Returns the stored keys of these names, which share the empty `buffer`.
fn stored_keys<'b>(namespace: Namespace, names: &[&[u8]], buffer: &'b mut Vec<u8>) -> Keys<'b> {
    buffer.reserve(names.iter().map(|name| DATABASE_PREFIX_BYTES_MAX + name.len()).sum());
    let mut places: SmallVec<_, PREFETCH_GROUP> = SmallVec::new();
    for name in names {
        let start = buffer.len();
        push_stored_key(buffer, namespace.stored, namespace.placement(), name);
        places.push(start..buffer.len());
    }
    let buffer = &*buffer;
    places.into_iter().map(|place| &buffer[place]).collect()
}

/// Returns whether neither the connection nor the node needs to see each command.
fn is_plain(command: &Command, context: &Context<'_>, args: Args<'_>) -> bool {
    let (server, client) = (context.server, &context.client);
    client.queue.is_none()
        && client.subscriber.is_none()
        && client.caching.is_none()
        && client.replies == Replies::On
        && client.database.is_usable()
        && !client.is_untouched
        && !client.order.is_broken
        && client.order.slice.is_empty()
        && !server.is_monitored()
        && !server.plane.blocking().has_turns()
        && busy::check(command, context, args).is_ok()
}
