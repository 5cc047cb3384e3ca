//! Decides which memory a connection needs before it reads or starts requests.
//!
//! Invariant (rule R33): requests have their weight only while they can end at the node's pace. While their
//! client is still sending, is not reading, or has chosen to wait, only their real bytes count.

use std::time::Duration;

use bytes::BytesMut;
use caskade_base::pool::{SMALL_BYTES, Share, WRITTEN_COPIES};
use caskade_data::Presence;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::connection_memory::Need;
use super::order::GATHERED_BYTES_MAX;
use super::pipeline::PendingReply as _;
use super::protocol::{ClientProtocol, Halt};
use crate::bugs::FrontEndBug;
use crate::clients::departure::Side;

/// Bytes of input from which on they are taken for one long request.
const LONG_REQUEST_BYTES: usize = 128 << 10;
/// Part by which the buffer of a long request with many arguments grows.
const GROWTH_PARTS: usize = 4;
/// Memory that a byte of short commands takes in an open transaction.
const QUEUED_COPIES: usize = 4;
/// Memory up to which a request of unknown length is taken to have arrived. A full socket has more. A larger
/// one queues for its turn.
const ARRIVED_BYTES_MAX: u64 = 512 << 10;

/// Returns whether a buffer is larger than those of pipelines, and so grows only when it is full.
fn is_long(bytes: usize) -> bool {
    bytes > GATHERED_BYTES_MAX
}

impl<P: ClientProtocol, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<P, S> {
    /// Records the memory of the connection, and makes room for the next read if it `wants_input`. Returns
    /// what the next read or the next requests lack.
    ///
    /// # Errors
    /// The text for a client whose request can never have its memory.
    #[inline]
    pub(super) fn reserve(&mut self, halt: Halt, wants_input: bool) -> Result<Need, String> {
        let is_idle = self.pipeline.is_empty();
        let is_blocked = self.protocol.is_blocked(halt);
        let is_between_requests = is_idle && halt == Halt::OutOfInput && self.input.is_empty();
        if is_blocked && self.memory.holds_any() || is_between_requests && self.memory.must_save() {
            self.release();
            if is_blocked || self.stream.pool().has_many_holders() {
                self.memory.shrink_room();
            }
        }
        if is_between_requests && !self.protocol.is_in_transaction() {
            self.note_all_answered();
        }
        let resting = self.weigh(is_blocked || is_idle && halt == Halt::Paused);
        if halt == Halt::NoMemory && !is_blocked {
            self.memory.hold(self.held_bytes());
            let weight = *self.protocol.unreserved();
            self.memory.refusal_of(Share::Requests, weight).map_or(Ok(()), Err)?;
            let rest = self.rest_after_parsed();
            return Ok(Need::Weight(self.memory.lack_of(weight, rest)));
        }
        let wanted = self.protocol.wanted(&self.input);
        if wanted > LONG_REQUEST_BYTES && is_idle {
            let whole = (self.input.len() + wanted) as u64;
            self.memory.refusal_of(Share::Requests, WRITTEN_COPIES * whole).map_or(Ok(()), Err)?;
            self.memory.refusal_of(Share::Clients, whole).map_or(Ok(()), Err)?;
            if FrontEndBug::UploadsHaveTheirWeight.is_planted() {
                self.memory.weigh(WRITTEN_COPIES * whole);
            }
        }
        if !wants_input {
            self.memory.hold(self.held_bytes() + resting);
            return Ok(Need::Nothing);
        }
        if self.make_room(halt, wanted, resting) == Need::Nothing {
            return Ok(Need::Nothing);
        }
        // The buffers of earlier requests must not make an ordinary one count as large.
        self.release();
        self.memory.shrink_room();
        Ok(self.make_room(halt, wanted, resting))
    }

    /// Holds the memory of the connection, with that for its next read. Returns what it lacks.
    #[inline]
    fn make_room(&mut self, halt: Halt, wanted: usize, resting: u64) -> Need {
        let held = self.held_bytes() + resting;
        let mut room = self.room(halt, wanted);
        let mut more = (self.input.len() + room).saturating_sub(self.input.capacity());
        if self.protocol.is_in_transaction() {
            // Its commands are copied out of the input.
            more += self.memory.room(0, 0);
        }
        let is_contended = more > 0 && self.stream.pool().is_contended(more as u64);
        let rest = is_contended.then(|| self.rest_of_request(held, wanted)).flatten();
        match rest {
            Some(rest) => {
                room = room.max(wanted);
                more = more.max(rest);
            }
            // It queues now, so that the requests which wait do not fill the room of ordinary ones.
            None if is_contended && self.is_unfinished() => {
                more = more.max((2 * SMALL_BYTES).saturating_sub(held) as usize);
            }
            None => {}
        }
        if more == 0 {
            self.memory.hold(held);
        } else if !self.memory.try_hold(held + more as u64, rest.is_some()) {
            self.memory.hold(held);
            return Need::Held(held + more as u64);
        }
        self.grow_input(room);
        Need::Nothing
    }

    /// Returns the further memory with which the unfinished request need not wait again, if that is known and
    /// moderate. Requests that wait with a part of their memory would keep it from all others.
    #[cold]
    fn rest_of_request(&self, held: u64, wanted: usize) -> Option<usize> {
        let unread = || (self.unread_bytes)(&self.stream.stream);
        let (rest, most) = if self.protocol.is_in_transaction() {
            (wanted.max(QUEUED_COPIES * unread()), ARRIVED_BYTES_MAX)
        } else if wanted >= self.input.len() || !is_long(self.input.len()) {
            (wanted, u64::MAX)
        } else {
            (wanted.max(unread()), ARRIVED_BYTES_MAX)
        };
        let half = self.stream.pool().part_of_clients() / 2;
        (self.is_unfinished() && held + rest as u64 <= most.min(half)).then_some(rest)
    }

    #[inline]
    fn is_unfinished(&self) -> bool {
        !self.input.is_empty() || self.protocol.is_in_transaction()
    }

    /// Returns that for which the connection waits next, if it has this lack.
    #[inline]
    pub(super) fn need(&self, halt: Halt, lack: Need) -> Need {
        let is_idle = self.pipeline.is_empty();
        match lack {
            _ if !self.memory.holds_any() && lack == Need::Nothing => Need::Nothing,
            _ if self.protocol.is_blocked(halt) => Need::Client(self.memory.held_bytes()),
            Need::Nothing if is_idle && halt == Halt::OutOfInput && self.is_unfinished() => {
                Need::Client(self.memory.held_bytes())
            }
            // The replies that are pending return their memory without a wait.
            _ if !is_idle => Need::Nothing,
            lack => lack,
        }
    }

    /// Reserves the memory of the requests that were parsed last, from so many bytes of input. Returns
    /// whether it did.
    #[inline]
    pub(super) fn reserve_parsed(&mut self, unparsed: usize) -> bool {
        if unparsed > LONG_REQUEST_BYTES && self.input.len() < unparsed / 2 {
            // The rest would keep the whole buffer alive.
            self.input = BytesMut::from(&self.input[..]);
        }
        let rest = self.rest_after_parsed();
        let unreserved = self.protocol.unreserved();
        let fits = self.memory.try_run(*unreserved, rest);
        *unreserved = if fits { 0 } else { *unreserved };
        if fits && !self.protocol.is_in_transaction() {
            self.memory.hand_over(rest);
        }
        fits
    }

    /// Returns whether the client has left while its requests waited for memory.
    #[inline]
    pub(super) fn has_left_meanwhile(&self) -> bool {
        self.memory.waited >= Presence::LOOK_PAUSE
            && self.side() != Side::Open
            && !FrontEndBug::RunsForLeftClient.is_planted()
    }

    /// Returns the weight of the requests that wait for their client, and counts their real bytes instead,
    /// with those of its `socket`.
    pub(super) fn rest(&mut self, socket: u64) {
        let is_blocked = self.protocol.is_blocked(Halt::GoOn);
        let resting = if is_blocked {
            self.weigh(true)
        } else {
            *self.protocol.unreserved() = self.protocol.parsed_weight();
            let weight = if self.pipeline.is_settled() { 0 } else { self.protocol.weight(&self.pipeline) };
            let runs = weight > 0 && !self.intake.is_awaited();
            self.memory.weigh(if runs { weight } else { 0 });
            let uncounted = self.stream.pool().uncounted();
            let replies = self.pipeline.replies().map(|reply| reply.settled_bytes(uncounted));
            // A command that has not begun has one of its copies.
            if runs { 0 } else { replies.sum::<u64>() + weight / WRITTEN_COPIES }
        };
        self.memory.hold(self.held_bytes() + resting + socket);
    }

    /// Returns the memory of the buffers, and of the requests that may not run yet.
    #[inline]
    pub(super) fn held_bytes(&self) -> u64 {
        (self.input.capacity() + self.pipeline.output.capacity()) as u64 + self.protocol.held_bytes()
    }

    /// Frees the unused buffers of an idle connection.
    pub(super) fn release(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.protocol.release();
        self.pipeline.release();
    }

    /// Records the weight of the requests. If they are `blocked`, returns that of the started ones instead.
    #[inline]
    fn weigh(&mut self, are_blocked: bool) -> u64 {
        if are_blocked {
            *self.protocol.unreserved() = self.protocol.parsed_weight();
        }
        let weight = self.protocol.weight(&self.pipeline);
        self.memory.weigh(if are_blocked { 0 } else { weight });
        if are_blocked { weight } else { 0 }
    }

    /// Returns the bytes that the connection holds once the parsed requests have their weight.
    #[inline]
    fn rest_after_parsed(&mut self) -> u64 {
        let unreserved = std::mem::take(self.protocol.unreserved());
        let rest = self.held_bytes();
        *self.protocol.unreserved() = unreserved;
        rest
    }

    /// Notes that every request that was read is answered. If no further one has waited in the socket, later
    /// ones run whether or not their client stays.
    #[inline]
    fn note_all_answered(&mut self) {
        self.memory.note_complete();
        if !self.memory.waited.is_zero()
            && self.stream.bytes() == 0
            && !(self.has_unread)(&self.stream.stream)
        {
            self.memory.waited = Duration::ZERO;
        }
    }

    /// Returns the free bytes that the input should have for the next read.
    fn room(&self, halt: Halt, wanted: usize) -> usize {
        // Growing ahead would double the buffers of all pipelines that wait, or copy a long request.
        let is_long = is_long(self.input.len());
        if self.input.capacity() > self.input.len() && (halt == Halt::Gathering || is_long) {
            return 0;
        }
        let room = self.memory.room(self.input.len(), wanted);
        if is_long { room.max(self.input.len() / GROWTH_PARTS) } else { room }
    }

    /// Makes room for the next read. The buffer of a long request gets no more than is granted.
    #[inline]
    fn grow_input(&mut self, room: usize) {
        let bytes = self.input.len() + room;
        if bytes > self.input.capacity() && is_long(bytes) {
            let read = std::mem::replace(&mut self.input, BytesMut::with_capacity(bytes));
            self.input.extend_from_slice(&read);
        }
        self.input.reserve(room);
    }
}
