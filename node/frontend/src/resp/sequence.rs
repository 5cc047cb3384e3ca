//! Decides when a command may start beside those that its connection has in flight.
//!
//! Invariant (rule R23): a command on keys starts only when those before it have ended, or when one order
//! covers them all. That is the log of a node with the only copies, or a [slice](caskade_data::Slice). Under
//! the weaker rule, claims order only the commands that name one key (see `order`). A script may use any key,
//! so it then runs beside no other command than the scripts of its slice.

use std::ops::ControlFlow;

use caskade_base::exchange::Ticket;
use caskade_base::mutation::{Mutation, planted};
use caskade_data::{InFlight, stops_pipeline};

use super::client::Client;
use super::commands::{Command, Handled, Reply, TABLE};
use super::parser::{Args, OwnedArgs};
use super::reply::{Refusal, is_failure};
use super::state::ServerState;
use super::waiting::Waiting;
use crate::connection::order::{Claims, KeyHash, Order, SLICE_BYTES_MAX};
use crate::connection::pipeline::Pipeline;
use crate::connection::protocol::Halt;

/// Upper bound of the commands of a MULTI that joins a slice.
const JOINED_COMMANDS_MAX: usize = 512;

/// Checks that a command may start now, and notes for its handler how. `has_next`: input follows it.
#[inline]
pub(super) fn check(
    (command, args, has_next): (Option<&Command>, Args<'_>, bool),
    (server, client): (&ServerState, &mut Client),
    pipeline: &Pipeline<Waiting>,
) -> ControlFlow<Halt> {
    let order = &mut client.order;
    order.is_pipelined = false;
    // A handler that fails may leave operations in the slice.
    let is_idle = pipeline.is_empty() && order.slice.is_empty();
    if is_idle {
        (order.in_flight, order.slice_bytes, order.queued_weight) = (InFlight::Nothing, 0, 0);
        // Stale reads are in no order.
        order.is_total = order.is_wanted && !client.readonly;
    }
    let Some(command) = command else { return ControlFlow::Continue(()) };
    let blocks = command.blocks(args);
    let may_join = order.is_total && (has_next || !is_idle);
    let is_barrier = (blocks || command.is_barrier(args))
        && !(may_join && !blocks && joins_slice((command, args), server, client));
    let order = &mut client.order;
    if is_barrier {
        // With a wrong arity it only gets its error.
        let is_alone = !blocks && command.arity_fits(args);
        wait_unless(is_idle)?;
        return if is_alone { ControlFlow::Break(Halt::Alone) } else { ControlFlow::Continue(()) };
    }
    wait_unless(order.in_flight != InFlight::Closed && order.slice_bytes < SLICE_BYTES_MAX)?;
    if order.in_flight == InFlight::Scripts {
        return wait_unless(command.runs_script());
    }
    if order.is_total {
        wait_unless(is_idle || command.joins_slices)?;
        order.is_pipelined = command.joins_slices && (has_next || !is_idle);
        // A client that caches must read what is published.
        let may_cache = client.caching.is_some() && !command.orders_as_write();
        return wait_unless(!(may_cache && is_barred(pipeline, command, args, false)));
    }
    if !order.slice.is_empty() {
        return wait_unless(command.runs_script());
    }
    if !is_idle {
        order.in_flight = InFlight::Claimed;
    }
    if is_barred(pipeline, command, args, command.orders_as_write()) {
        let is_plain = !client.readonly && client.caching.is_none();
        wait_unless(
            is_plain && command.may_follow_writes(args) && !is_barred(pipeline, command, args, true),
        )?;
        client.follows_writes = true;
    }
    ControlFlow::Continue(())
}

/// Returns whether a command that runs alone in general can join the slice of a pipeline.
fn joins_slice((command, args): (&Command, Args<'_>), server: &ServerState, client: &Client) -> bool {
    // A message or an invalidation for the client itself has its place among the replies.
    if client.subscriber.is_some() || client.caching.is_some() || client.no_touch {
        return false;
    }
    let Some(queue) = client.queue.as_ref().filter(|_| command.name == "exec") else {
        let is_load =
            command.name == "script" && args.len() == 3 && args.get(1).eq_ignore_ascii_case(b"load");
        return command.name == "multi"
            || command.publishes()
            || is_load && server.scripts.is_loaded(args.get(2));
    };
    let is_part = |(command, args): &(&Command, OwnedArgs)| {
        let args = args.as_args();
        let has_keys = command.keys.of(args).next().is_some() || command.runs_script();
        command.publishes()
            || has_keys && command.joins_slices && !command.is_barrier(args) && !command.blocks(args)
    };
    client.watched.lock().versions.is_empty()
        && !server.is_monitored()
        && queue.bytes < SLICE_BYTES_MAX
        && queue.commands.len() <= JOINED_COMMANDS_MAX
        && queue.commands.iter().all(is_part)
}

#[inline]
fn wait_unless(may_start: bool) -> ControlFlow<Halt> {
    if may_start { ControlFlow::Continue(()) } else { ControlFlow::Break(Halt::MustWait) }
}

/// Notes a command that has started, and returns the number of its claims.
#[inline]
pub(super) fn note_start(
    (command, args): (&Command, Args<'_>),
    handled: &Handled,
    client: &mut Client,
    claims: &mut Claims,
) -> usize {
    let (follows, order) = (std::mem::take(&mut client.follows_writes), &mut client.order);
    let is_pipelined = std::mem::take(&mut order.is_pipelined);
    let tickets = match handled {
        Ok(Reply::One(ticket, _)) => std::slice::from_ref(ticket),
        Ok(Reply::Many(tickets, _)) => tickets,
        Ok(Reply::Later(_) | Reply::Soon(_)) => &[][..],
        Ok(_) => return 0,
        Err(refusal) => {
            order.note_refusal(command.name, refusal);
            return 0;
        }
    };
    let has_failed =
        |ticket: &Ticket| matches!(ticket, Ticket::Ready(Err(failure)) if stops_pipeline(failure));
    if tickets.iter().any(has_failed) {
        order.note_failure(command);
    }
    if !tickets.is_empty() && tickets.iter().all(is_ready) {
        return 0;
    }
    let is_ordered =
        !tickets.is_empty() && !tickets.iter().any(|it| matches!(it, Ticket::Waiting { ordered: false, .. }));
    if !order.slice.is_empty() {
        order.slice_bytes += args.bytes_all();
    } else if order.is_total && order.in_flight != InFlight::Closed {
        // A script or an EXEC closes the order itself if its write has no place in the log.
        let is_logged = is_pipelined && (is_ordered || command.runs_script() || command.name == "exec");
        order.in_flight = if is_logged { InFlight::Logged } else { InFlight::Closed };
    }
    if order.is_total && client.caching.is_none() {
        return 0;
    }
    let (writes, mut count) = (follows || command.orders_as_write(), 0);
    for index in command.keys.of(args) {
        claims.push(KeyHash::of(args.get(index)), writes, is_ordered);
        count += 1;
    }
    count
}

impl Order {
    /// Notes the refusal of a command.
    pub(super) fn note_refusal(&mut self, name: &str, refusal: &Refusal) {
        if is_failure(&refusal.0) {
            self.note_failed(name);
        }
    }

    /// Records the reply of a command, and the number of the node's own failures in it. The text of an error
    /// does not identify these, because a script may return any text.
    pub(super) fn note_reply(&mut self, name: &str, reply: &[u8], failures: u32) {
        if failures > 0 && reply.starts_with(b"-") {
            self.note_failed(name);
        }
    }

    fn note_failed(&mut self, name: &str) {
        TABLE.by_name(name.as_bytes()).into_iter().for_each(|command| self.note_failure(command));
    }

    fn note_failure(&mut self, command: &Command) {
        let writes = command.orders_as_write() || command.name == "exec" || command.publishes();
        self.has_waited |= self.is_total;
        self.is_broken |= self.is_total && writes && !planted(Mutation::ContinueAfterUnknown);
    }
}

fn is_barred(pipeline: &Pipeline<Waiting>, command: &Command, args: Args<'_>, writes: bool) -> bool {
    !pipeline.claims.is_empty() && command.keys.of(args).any(|index| pipeline.bars(args.get(index), writes))
}

/// Returns whether a command lets the blocked clients of its keys go first. Redis serves them before the next
/// command, so programs expect that a read after a push does not find their element.
#[inline]
pub(super) fn yields(command: &Command, args: Args<'_>, server: &ServerState, client: &Client) -> bool {
    let blocking = server.plane.blocking();
    if !blocking.has_turns() {
        return false;
    }
    let has_turn = |index| {
        client.database.namespace().stored_key(args.get(index)).is_ok_and(|key| blocking.has_turn(&key))
    };
    let is_read = !command.orders_as_write() && !command.is_barrier(args);
    (is_read || command.blocks(args)) && command.keys.of(args).any(has_turn)
}

/// Waits for the clients to which a command [`yields`].
pub(super) async fn after_turns(server: &ServerState) {
    server.plane.blocking().after_turns().await;
}

#[inline]
pub(super) fn is_ready(ticket: &Ticket) -> bool {
    matches!(ticket, Ticket::Ready(_))
}
