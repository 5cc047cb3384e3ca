//! Decides when an operation may start beside those that its connection has in flight, and starts it.
//!
//! Invariants: the operations of a connection take effect in their order, on any keys (rule R23). The writes
//! of a slice share records, so an operation whose reply shows a version shares no slice with another write.
//! A read may be repeated, so it never wins a stale value: a write after it does, in [`Started::win`].

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_base::pool::weight_of;
use caskade_data::{InFlight, behind_failure, stops_pipeline};
use caskade_kv::{Action, Deadline, Entry, Failure, Operation, Outcome, WIN_SENT};

use super::first_step;
use super::reply::Shape;
use super::state::ServerState;
use crate::connection::order::{Order, SLICE_BYTES_MAX, following};

/// The operations that a connection has in flight, and those that wait in its slice.
#[derive(Default)]
pub(super) struct Sequence {
    pub(super) order: Order,
    /// Whether the slice has a write.
    has_write: bool,
    /// Whether the slice has an operation that must share it with no further write.
    is_exact: bool,
}

/// An operation whose reply is not written yet.
pub(super) struct Started {
    pub(super) ticket: Ticket,
    pub(super) shape: Shape,
    /// Its memory, with all copies.
    pub(super) weight: u64,
    writes: bool,
    recaching: Option<Box<Recaching>>,
}

/// The stage of an `mg` that has started as a plain read.
enum Recaching {
    /// It reads, and this operation wins a stale value.
    Reads(Operation),
    /// It has read this stale value, and tries to win it.
    Wins(Entry),
}

/// Returns the memory that an operation needs.
pub(super) fn weight_of_operation(operation: &Operation) -> u64 {
    weight_of(1, 0, bytes_of(operation))
}

/// Returns the bytes of an operation's key and values.
pub(super) fn bytes_of(operation: &Operation) -> usize {
    operation.key.len() + operation.action.bytes() as usize
}

/// Returns the same operation in a form that is ordered as a write.
fn as_write(mut operation: Operation) -> Operation {
    if let Action::Fetch(fetch) = &mut operation.action {
        // No value expires before now, so this changes no answer.
        fetch.recache.get_or_insert(Deadline::In(0));
    }
    operation
}

impl Sequence {
    /// Returns whether an operation may start now. `is_idle`: no reply is pending.
    pub(super) fn admits(&mut self, action: &Action, shows_version: bool, is_idle: bool) -> bool {
        if self.order.slice.is_empty() {
            (self.has_write, self.is_exact) = (false, false);
        }
        if is_idle {
            (self.order.in_flight, self.order.slice_bytes) = (InFlight::Nothing, 0);
            return true;
        }
        let fits = match (self.orders_as_write(action), shows_version) {
            (true, true) => self.order.slice.is_empty(),
            (true, false) => !self.is_exact,
            (false, true) => !self.has_write,
            (false, false) => !(self.has_write && self.is_exact),
        };
        fits && self.order.in_flight != InFlight::Closed && self.order.slice_bytes < SLICE_BYTES_MAX
    }

    /// Returns whether an action writes, or is an `mg` that follows writes and so may as well be one.
    fn orders_as_write(&self, action: &Action) -> bool {
        action.writes()
            || matches!(action, Action::Fetch(_))
                && (self.has_write || self.order.in_flight == InFlight::Logged)
    }

    /// Returns the refusal of an operation on a stored key that has arrived together with a failed one.
    pub(super) fn refusal(&self, server: &ServerState, key: &Bytes) -> Option<Failure> {
        let order = &self.order;
        (order.has_waited && (order.is_broken || server.sequencer.would_wait_again(key))).then(behind_failure)
    }

    /// Starts an admitted operation on a stored key. `is_pipelined`: others precede or follow it.
    pub(super) fn start(
        &mut self,
        server: &ServerState,
        (operation, shape): (Operation, Shape),
        is_pipelined: bool,
    ) -> Started {
        let weight = weight_of_operation(&operation);
        let writes = operation.action.writes();
        let bytes = bytes_of(&operation);
        let is_write = self.orders_as_write(&operation.action);
        let mut recaching = None;
        let operation = match operation.action {
            _ if is_write => first_step::prepend(as_write(operation), &shape),
            Action::Fetch(_) => {
                let read = Operation { key: operation.key.clone(), action: Action::Read };
                recaching = Some(Box::new(Recaching::Reads(operation)));
                read
            }
            // It must see all that precedes the connection's writes in the log.
            _ if self.order.in_flight == InFlight::Logged => following(operation),
            _ => operation,
        };
        if !is_pipelined {
            self.order.in_flight = InFlight::Closed;
            return Started { ticket: server.plane.submit(operation), shape, weight, writes, recaching };
        }
        let ticket = self.order.slice.submit(&server.sequencer, operation);
        match ticket {
            Ticket::Ready(_) => {}
            _ if !self.order.slice.is_empty() => {
                self.order.slice_bytes += bytes;
                self.has_write |= is_write;
                self.is_exact |= recaching.is_some() || shape.shows_version();
            }
            Ticket::Waiting { ordered: true, .. } => self.order.in_flight = InFlight::Logged,
            Ticket::Waiting { .. } => self.order.in_flight = InFlight::Closed,
        }
        Started { ticket, shape, weight, writes, recaching }
    }

    /// Notes the failure of an operation, if it has failed, for those that have arrived with it.
    pub(super) fn note(&mut self, started: &Started) {
        if matches!(&started.ticket, Ticket::Ready(Err(failure)) if stops_pipeline(failure)) {
            self.note_failure(started.writes);
        }
    }

    /// Notes that a read or a write has failed.
    pub(super) fn note_failure(&mut self, writes: bool) {
        self.order.has_waited = true;
        self.order.is_broken |= writes;
    }
}

impl Started {
    /// Creates an operation that is refused before its start.
    pub(super) fn refused(failure: Failure, shape: Shape) -> Self {
        Self { ticket: Ticket::Ready(Err(failure)), shape, weight: 0, writes: false, recaching: None }
    }

    /// Continues an `mg` whose answer has arrived: it tries to win a stale value that no client has won.
    /// Returns whether it waits again, and then lets no later operation start.
    pub(super) fn win(&mut self, server: &ServerState, sequence: &mut Sequence) -> bool {
        let (Some(stage), Ticket::Ready(Ok(outcome))) = (self.recaching.take(), &mut self.ticket) else {
            return false;
        };
        match (*stage, &*outcome) {
            (Recaching::Reads(fetch), Outcome::Entry(Some(entry))) if fetch.action.marks(entry) => {
                let Operation { key, action } = as_write(fetch);
                let action = Action::IfVersion(entry.version, Box::new(action));
                self.recaching = Some(Box::new(Recaching::Wins(entry.clone())));
                self.ticket = server.plane.submit(Operation { key, action });
                sequence.order.in_flight = InFlight::Closed;
                return true;
            }
            // Another request has won the value, or has replaced it.
            (Recaching::Wins(entry), Outcome::Unmet | Outcome::Absent) => {
                *outcome = Outcome::Entry(Some(Entry { user_flags: entry.user_flags | WIN_SENT, ..entry }));
            }
            _ => {}
        }
        false
    }
}
