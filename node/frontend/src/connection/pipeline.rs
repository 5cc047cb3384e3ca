//! The pipeline of one connection: claims of the operations in flight, pending replies, and the output.
//!
//! Invariants: replies leave in the order of their requests; the output holds at most [`OUT_BYTES_MAX`] bytes
//! and one reply. A value above [`LARGE_BYTES`] is written from where it is, without a copy.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_base::exchange::{Ticket, abandoned};
use caskade_base::host::instant;
use caskade_base::pool::{Pool, Share};
use caskade_kv::Answer;
use tokio::sync::oneshot::error::TryRecvError;

use super::order::{Claims, KeyHash};
use crate::stats::{CallTally, Stats, Tally};

/// Bytes of output from which on no further request is started until they are written.
pub(crate) const OUT_BYTES_MAX: usize = 256 * 1024;
/// Length from which on a value is not copied to the output.
pub(crate) const LARGE_BYTES: usize = 64 * 1024;
/// Memory of a reply from which on it is encoded on another thread, and written in pieces.
pub(crate) const LONG_REPLY_BYTES: usize = 2 << 20;
/// Memory of a complete reply that waits, beside its request and its answer.
pub(crate) const SETTLED_BYTES: u64 = 256;
/// Capacity to which the output buffer shrinks after a write.
const OUT_BYTES_KEPT: usize = 64 * 1024;

/// Source of a pending reply.
pub(crate) trait PendingReply {
    /// Returns whether every answer that the reply needs has arrived. Takes the answers that have arrived.
    fn is_settled(&mut self) -> bool;

    /// Polls until every answer that the reply needs has arrived.
    fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<()>;

    /// Returns the memory of the reply once it is complete. An answer above `uncounted` has its own grant.
    fn settled_bytes(&self, uncounted: u64) -> u64;
}

/// A reply that waits for its turn.
pub(crate) struct Pending<R> {
    /// Time at which the request was read.
    pub(crate) since: Instant,
    /// Number of claims that the request holds.
    pub(crate) claims: usize,
    /// Number of requests that the reply answers.
    pub(crate) commands: u64,
    pub(crate) reply: R,
}

/// Claims, pending replies and output of a connection, with its counters.
pub(crate) struct Pipeline<R> {
    /// Time at which the input was read last.
    pub(crate) read_at: Instant,
    /// Time for which that input had waited in the socket.
    pub(crate) waited: Duration,
    /// Whether the requests are background work, whose latency is not that of clients.
    pub(crate) is_background: bool,
    /// Latest reading of the clock: a command begins when the one before it ended.
    pub(crate) clock: Instant,
    pub(crate) claims: Claims,
    pending: VecDeque<Pending<R>>,
    pub(crate) output: Vec<u8>,
    /// Length from which on the output is full, at present.
    pub(crate) full_bytes: usize,
    /// A large value that follows the output, and the bytes after it. The output counts as full until both
    /// are written.
    large: Option<(Bytes, &'static [u8])>,
    /// Requests since the last write of the output whose replies were encoded at once.
    pub(crate) answered: u64,
    pub(crate) tally: Tally,
    pub(crate) calls: CallTally,
    /// Whether no more requests are started; the connection closes after the replies of those in flight.
    pub(crate) closing: bool,
    stats: Arc<Stats>,
}

impl<R: PendingReply> Pipeline<R> {
    pub(crate) fn new(stats: &Arc<Stats>) -> Self {
        Self {
            read_at: instant(),
            waited: Duration::ZERO,
            is_background: false,
            clock: instant(),
            claims: Claims::default(),
            pending: VecDeque::new(),
            output: Vec::new(),
            full_bytes: OUT_BYTES_MAX,
            large: None,
            answered: 0,
            tally: Tally::default(),
            calls: CallTally::default(),
            closing: false,
            stats: Arc::clone(stats),
        }
    }

    /// Returns the number of pending replies.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether no reply is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the pending replies, oldest first.
    pub(crate) fn replies(&self) -> impl Iterator<Item = &R> {
        self.pending.iter().map(|pending| &pending.reply)
    }

    /// Returns whether all pending replies are complete.
    pub(crate) fn is_settled(&mut self) -> bool {
        self.pending.iter_mut().all(|pending| pending.reply.is_settled())
    }

    /// Returns the newest pending reply.
    pub(crate) fn newest(&self) -> Option<&R> {
        self.pending.back().map(|pending| &pending.reply)
    }

    /// Returns the newest pending reply.
    pub(crate) fn newest_mut(&mut self) -> Option<&mut Pending<R>> {
        self.pending.back_mut()
    }

    /// Returns the time since the oldest unanswered request was read.
    pub(crate) fn age(&self) -> Duration {
        instant() - self.pending.front().map_or(self.read_at, |oldest| oldest.since)
    }

    /// Adds the pending reply to `commands` requests that were read last.
    pub(crate) fn push(&mut self, claims: usize, commands: u64, reply: R) {
        self.pending.push_back(Pending { since: self.read_at, claims, commands, reply });
    }

    /// Returns whether an operation on the key has to wait for one in flight.
    pub(crate) fn bars(&self, key: &[u8], writes: bool) -> bool {
        !self.claims.is_empty() && self.claims.bar(KeyHash::of(key), writes)
    }

    /// Returns whether the output must be written before further requests are started.
    pub(crate) fn is_output_full(&self) -> bool {
        self.output.len() >= self.full_bytes || self.large.is_some()
    }

    /// Ends the output with a value that is written from where it is, and with the bytes after it.
    pub(crate) fn push_large(&mut self, value: Bytes, after: &'static [u8]) {
        self.large = Some((value, after));
    }

    /// Adds an encoded reply to the output.
    pub(crate) fn push_encoded(&mut self, reply: Vec<u8>, pool: &Arc<Pool>) {
        if reply.len() < LONG_REPLY_BYTES {
            self.output.extend_from_slice(&reply)
        } else {
            self.push_large(pool.attach(Share::Clients, reply.into()), b"")
        }
    }

    /// Lets the reply that was removed last wait again.
    pub(crate) fn put_back(&mut self, since: Instant, reply: R) {
        self.pending.push_front(Pending { since, claims: 0, commands: 0, reply });
    }

    /// Returns the bytes that wait to be written.
    pub(crate) fn output_len(&self) -> usize {
        self.output.len() + self.large.as_ref().map_or(0, |(value, after)| value.len() + after.len())
    }

    /// Returns the bytes of memory that the output takes.
    pub(crate) fn output_bytes(&self) -> usize {
        self.output.capacity() + self.large.as_ref().map_or(0, |(value, _)| value.len())
    }

    /// Returns all parts of the output in their order, and a wait until all pending replies are complete.
    pub(crate) fn output_parts(&mut self) -> ([&[u8]; 3], impl Future<Output = ()>) {
        let parts: [&[u8]; 3] = match &self.large {
            Some((value, after)) => [&self.output, value, after],
            None => [&self.output, &[], &[]],
        };
        let all = &mut self.pending;
        let settled = async move {
            for pending in all {
                poll_fn(|cx| pending.reply.poll_settled(cx)).await;
            }
        };
        (parts, settled)
    }

    /// Removes the oldest pending reply and its claims, if it is complete and the output has room.
    pub(crate) fn pop_settled(&mut self) -> Option<Pending<R>> {
        if self.is_output_full() || !self.pending.front_mut()?.reply.is_settled() {
            return None;
        }
        let pending = self.pending.pop_front()?;
        self.claims.pop(pending.claims);
        Some(pending)
    }

    /// Waits until the oldest pending reply is complete. Never returns if none is pending. Cancel safe.
    pub(crate) async fn front_settled(&mut self) {
        match self.pending.front_mut() {
            Some(front) => poll_fn(|cx| front.reply.poll_settled(cx)).await,
            None => std::future::pending().await,
        }
    }

    /// Reads the clock.
    pub(crate) fn read_clock(&mut self) -> Instant {
        self.clock = instant();
        self.clock
    }

    /// Records the latency of `count` requests that were read at `since` and completed at the latest reading
    /// of the clock.
    pub(crate) fn record(&self, count: u64, since: Instant) {
        if count > 0 && !self.is_background {
            self.stats.record_latency(since.checked_sub(self.waited).unwrap_or(since), self.clock, count);
        }
    }

    /// Records the latency of the requests whose replies were encoded at once; returns their number.
    pub(crate) fn record_answered(&mut self) -> u64 {
        let answered = std::mem::take(&mut self.answered);
        // A protocol that does not time each command has not read the clock since the input came.
        if answered > 0 && self.clock == self.read_at {
            self.read_clock();
        }
        self.record(answered, self.read_at);
        answered
    }

    /// Adds the counts of the connection to those of the node.
    pub(crate) fn hand_over_counts(&mut self) {
        self.stats.add(&mut self.tally);
        self.stats.add_calls(&mut self.calls);
    }

    /// Empties the output after it was written.
    pub(crate) fn clear_output(&mut self) {
        self.large = None;
        self.output.clear();
        self.output.shrink_to(OUT_BYTES_KEPT);
    }

    /// Frees unused memory.
    pub(crate) fn release(&mut self) {
        self.output.shrink_to_fit();
        self.pending.shrink_to_fit();
    }
}

/// Returns whether the answer has arrived, and takes it.
pub(crate) fn settle(ticket: &mut Ticket) -> bool {
    let Ticket::Waiting { answer, .. } = ticket else {
        return true;
    };
    *ticket = Ticket::Ready(match answer.try_recv() {
        Ok(answer) => answer,
        Err(TryRecvError::Closed) => Err(abandoned()),
        Err(TryRecvError::Empty) => return false,
    });
    true
}

/// Polls until the answer has arrived, and takes it.
pub(crate) fn poll_settled(ticket: &mut Ticket, cx: &mut Context<'_>) -> Poll<()> {
    if let Ticket::Waiting { answer, .. } = ticket {
        match Pin::new(answer).poll(cx) {
            Poll::Ready(answer) => *ticket = Ticket::Ready(answer.unwrap_or_else(|_| Err(abandoned()))),
            Poll::Pending => return Poll::Pending,
        }
    }
    Poll::Ready(())
}

/// Returns the answer; that of an operation without an answer is unknown.
pub(crate) fn answer_of(ticket: Ticket) -> Answer {
    match ticket {
        Ticket::Ready(answer) => answer,
        Ticket::Waiting { .. } => Err(abandoned()),
    }
}
