//! Decides when a command may start beside those that its connection has in flight.
//!
//! Invariant: each command sees the effects of those before it. Claims order the commands that name their
//! keys (see `order`). A script may use any key, so it runs beside no other command than scripts of its
//! queue.

use std::ops::ControlFlow;

use super::client::{Client, InFlight};
use super::commands::Command;
use super::parser::Args;
use super::reply::Waiting;
use super::state::ServerState;
use crate::exchange::Ticket;
use crate::frontend::order::{Claims, KeyHash};
use crate::frontend::pipeline::Pipeline;
use crate::frontend::protocol::Halt;

/// Checks that a command may start now, and notes for its handler what is in flight.
#[inline]
pub(super) fn check(
    command: Option<&Command>,
    args: Args<'_>,
    client: &mut Client,
    pipeline: &Pipeline<Waiting>,
) -> ControlFlow<Halt> {
    match client.in_flight {
        InFlight::Nothing if pipeline.is_empty() => {}
        _ if pipeline.is_empty() => client.in_flight = InFlight::Nothing,
        InFlight::Nothing | InFlight::Commands => client.in_flight = InFlight::Commands,
        InFlight::Scripts(_) if command.is_some_and(|command| command.runs_script()) => {}
        InFlight::Scripts(_) | InFlight::LateScript => return ControlFlow::Break(Halt::MustWait),
    }
    let Some(command) = command else { return ControlFlow::Continue(()) };
    let blocks = command.blocks(args);
    if blocks || command.is_barrier(args) {
        if !pipeline.is_empty() {
            return ControlFlow::Break(Halt::MustWait);
        }
        // With a wrong arity it only gets its error.
        if !blocks && command.arity_fits(args) {
            return ControlFlow::Break(Halt::Alone);
        }
    } else if client.in_flight == InFlight::Commands
        && is_barred(pipeline, command, args, command.orders_as_write())
    {
        // Stale reads are in no order, and a client that caches must read what is published.
        let is_plain = !client.readonly && client.caching.is_none();
        if !is_plain || !command.may_follow_writes(args) || is_barred(pipeline, command, args, true) {
            return ControlFlow::Break(Halt::MustWait);
        }
        client.follows_writes = true;
    }
    ControlFlow::Continue(())
}

fn is_barred(pipeline: &Pipeline<Waiting>, command: &Command, args: Args<'_>, writes: bool) -> bool {
    !pipeline.claims.is_empty() && command.keys.of(args).any(|index| pipeline.bars(args.get(index), writes))
}

/// Returns whether a command lets the blocked clients of its keys go first. Redis serves them before the next
/// command, so programs expect that a read after a push does not find their element.
#[inline]
pub(super) fn yields(command: &Command, args: Args<'_>, server: &ServerState, client: &Client) -> bool {
    let Some(blocking) = server.keyspace.blocking().filter(|blocking| blocking.has_turns()) else {
        return false;
    };
    let has_turn = |index| {
        client.database.namespace().stored_key(args.get(index)).is_ok_and(|key| blocking.has_turn(&key))
    };
    let is_read = !command.orders_as_write() && !command.is_barrier(args);
    (is_read || command.blocks(args)) && command.keys.of(args).any(has_turn)
}

/// Waits for the clients to which a command [`yields`].
pub(super) async fn after_turns(server: &ServerState) {
    if let Some(blocking) = server.keyspace.blocking() {
        blocking.after_turns().await;
    }
}

/// Returns whether every operation of a command has its place in the order of its key; `None` if none is in
/// flight.
#[inline]
pub(super) fn are_ordered(tickets: &[Ticket]) -> Option<bool> {
    let is_ordered = |ticket| matches!(ticket, &Ticket::Ready(_) | &Ticket::Waiting { ordered: true, .. });
    (!tickets.iter().all(is_ready)).then(|| tickets.iter().all(is_ordered))
}

/// Adds claims for a command whose operations are in flight. Returns how many.
#[inline]
pub(super) fn claim(
    claims: &mut Claims,
    command: &Command,
    args: Args<'_>,
    writes: bool,
    ordered: bool,
) -> usize {
    let mut count = 0;
    for index in command.keys.of(args) {
        claims.push(KeyHash::of(args.get(index)), writes, ordered);
        count += 1;
    }
    count
}

#[inline]
pub(super) fn is_ready(ticket: &Ticket) -> bool {
    matches!(ticket, Ticket::Ready(_))
}
