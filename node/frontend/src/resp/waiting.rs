//! The replies that a connection waits for, and their sources.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use caskade_base::exchange::{Ticket, abandoned};
use caskade_base::pool::{Grant, Pool, Share, weight_of};
use caskade_kv::sized;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::caching::Seen;
use super::encoder::{Encoder, Protocol};
use super::reply::{Gather, Later, Shape, abandoned_task, encode_many, encode_one};
use super::state::ServerState;
use crate::connection::pipeline::{
    LONG_REPLY_BYTES, PendingReply, SETTLED_BYTES, answer_of, poll_settled, settle,
};
use crate::stats::Tally;

/// A command as the statistics and the slow log see it.
pub(super) struct Counted {
    /// Its name, with that of its subcommand.
    pub(super) name: &'static str,
    /// Number of the arguments after the name.
    pub(super) arguments: usize,
    /// Its first key, which shares the read buffer.
    pub(super) key: Option<Bytes>,
}

/// A pending reply.
pub(super) struct Waiting {
    /// Whether the reply is encoded but not sent, because the client wants none.
    pub(super) muted: bool,
    /// The command; `None` for the replies to several commands.
    pub(super) asked: Option<Counted>,
    /// Bytes of the command's arguments, which stay in memory until the reply.
    pub(super) args_bytes: usize,
    /// Keys of the command, if the client caches values.
    pub(super) seen: Option<Box<Seen>>,
    pub(super) what: What,
}

/// Source of a pending reply.
pub(super) enum What {
    One(Ticket, Shape),
    Many(Vec<Ticket>, Gather),
    /// An encoded reply that waits behind others.
    Encoded(Vec<u8>),
    /// A reply that a task computes, and encodes.
    Task(oneshot::Receiver<Kept>),
    /// A reply that a future computes while the connection waits for it.
    Soon(BoxFuture<'static, Later>),
    /// The result of that task or future. Boxed, because its counts would double the size of every reply.
    Computed(Box<Kept>),
}

/// An encoded reply, and its memory if it is large.
type Kept = (Later, Option<Grant>);

fn kept(reply: Later, pool: &Arc<Pool>) -> Kept {
    let bytes = reply.0.len() as u64;
    (reply, (bytes > pool.uncounted()).then(|| pool.count(Share::Clients, bytes)))
}

impl Waiting {
    /// Creates a pending reply that is encoded.
    pub(super) fn encoded(bytes: Vec<u8>) -> Self {
        Self { muted: false, asked: None, args_bytes: 0, seen: None, what: What::Encoded(bytes) }
    }

    /// Returns the bytes of the reply and of its command's arguments in memory.
    pub(super) fn bytes(&self) -> usize {
        let reply = match &self.what {
            What::Encoded(bytes) => bytes.capacity(),
            What::Computed(computed) => computed.0.0.len(),
            what => what.answer_bytes(),
        };
        self.args_bytes + reply
    }

    /// Returns the memory of its command in flight.
    pub(super) fn weight(&self) -> u64 {
        match &self.what {
            What::Encoded(bytes) => bytes.capacity() as u64,
            _ => weight_of(1, self.asked.as_ref().map_or(0, |asked| asked.arguments + 1), self.args_bytes),
        }
    }
}

impl PendingReply for Waiting {
    fn is_settled(&mut self) -> bool {
        match &mut self.what {
            What::One(ticket, _) => settle(ticket),
            What::Many(tickets, _) => tickets.iter_mut().all(settle),
            What::Encoded(_) | What::Computed(_) => true,
            What::Task(task) => match task.try_recv() {
                Err(TryRecvError::Empty) => false,
                computed => {
                    self.what = What::Computed(computed.unwrap_or_else(|_| (abandoned_task(), None)).into());
                    true
                }
            },
            // The connection polls again with its own waker before it sleeps.
            What::Soon(future) => match future.now_or_never() {
                Some(computed) => {
                    self.what = What::Computed((computed, None).into());
                    true
                }
                None => false,
            },
        }
    }

    fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.what.poll_settled(cx)
    }

    fn settled_bytes(&self, uncounted: u64) -> u64 {
        let reply = (self.bytes() - self.args_bytes) as u64;
        let is_counted = reply > uncounted && !matches!(self.what, What::Encoded(_));
        SETTLED_BYTES + self.args_bytes as u64 + if is_counted { 0 } else { reply }
    }
}

impl What {
    /// Returns whether it has so many elements that other connections would notice their encoding.
    #[inline]
    pub(super) fn is_long(&self) -> bool {
        let bytes = sized(LONG_REPLY_BYTES as u64, 400) as usize;
        matches!(self, Self::One(Ticket::Ready(Ok(outcome)), _) if outcome.has_replies_above(bytes))
    }

    /// Returns a source that a task computes.
    pub(super) fn task(server: &ServerState, reply: impl Future<Output = Later> + Send + 'static) -> Self {
        let (pool, (sender, task)) = (Arc::clone(&server.front_end.limits.pool), oneshot::channel());
        server.host.spawn_here(async move { drop(sender.send(kept(reply.await, &pool))) });
        Self::Task(task)
    }

    /// Returns a source that encodes this one on another thread.
    pub(super) fn encoded_aside(self, server: &ServerState, protocol: Protocol) -> Self {
        let (host, pool) = (server.host.clone(), Arc::clone(&server.front_end.limits.pool));
        let encode = move || {
            let (mut out, mut tally) = (Vec::with_capacity(self.answer_bytes()), Tally::default());
            self.encode(&mut Encoder::new(&mut out, protocol), &mut tally);
            kept((out, tally), &pool)
        };
        let (sender, task) = oneshot::channel();
        server.host.spawn_here(async move {
            if let Ok(reply) = host.compute(encode).await {
                drop(sender.send(reply));
            }
        });
        Self::Task(task)
    }

    /// Returns the bytes of the answers that have arrived. Their text is no longer.
    pub(super) fn answer_bytes(&self) -> usize {
        match self {
            Self::One(ticket, _) => ticket.bytes(),
            Self::Many(tickets, _) => tickets.iter().map(Ticket::bytes).sum(),
            _ => 0,
        }
    }

    /// Polls until every answer that the reply needs has arrived.
    pub(super) fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let tickets = match self {
            Self::One(ticket, _) => std::slice::from_mut(ticket),
            Self::Many(tickets, _) => tickets.as_mut_slice(),
            Self::Encoded(_) | Self::Computed(_) => return Poll::Ready(()),
            Self::Task(task) => {
                let computed = ready!(Pin::new(task).poll(cx));
                *self = Self::Computed(computed.unwrap_or_else(|_| (abandoned_task(), None)).into());
                return Poll::Ready(());
            }
            Self::Soon(future) => {
                *self = Self::Computed((ready!(future.poll_unpin(cx)), None).into());
                return Poll::Ready(());
            }
        };
        for ticket in tickets {
            ready!(poll_settled(ticket, cx));
        }
        Poll::Ready(())
    }

    /// Writes the reply. An operation without an answer is reported as unknown.
    pub(super) fn encode(self, to: &mut Encoder<'_>, tally: &mut Tally) {
        match self {
            Self::One(ticket, shape) => encode_one(answer_of(ticket), shape, to, tally),
            Self::Many(tickets, gather) => encode_many(tickets.into_iter().map(answer_of), gather, to, tally),
            Self::Encoded(bytes) => to.out.extend_from_slice(&bytes),
            Self::Computed(computed) => {
                let ((bytes, counted), _memory) = *computed;
                to.out.extend_from_slice(&bytes);
                tally.merge(counted);
            }
            Self::Task(_) | Self::Soon(_) => encode_one(Err(abandoned()), Shape::Stored, to, tally),
        }
    }
}
