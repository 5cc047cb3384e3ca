//! One client connection, of any protocol: reads requests, starts them, and writes their replies in order.
//!
//! Starts requests as they arrive, up to the limit of the pipeline, and only as far as the order rule allows
//! (see `order`). A reply that is complete at once, with none before it, is written to the output directly;
//! others wait in the pipeline. While the client does not read its replies, the connection starts no further
//! requests, and their bytes wait in memory (see `read_ahead`).
//!
//! Closes the connection, after the replies to the requests in flight, when the client or the node stops,
//! when its user is deleted, and when a limit on memory or time is reached. As in Redis, the requests that
//! have arrived run even if their client has left.

pub(crate) mod arrival;
pub(crate) mod batched;
pub(crate) mod client_stream;
pub(crate) mod connection_memory;
pub(crate) mod depth;
pub(crate) mod order;
pub(crate) mod pause;
pub(crate) mod pipeline;
pub mod port;
pub(crate) mod protocol;
pub(crate) mod read_ahead;
pub(crate) mod server;
pub(crate) mod shared_state;
pub mod threads;

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::WRITTEN_COPIES;
use futures::future::{OptionFuture, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use self::batched::Socket;
use self::connection_memory::{ConnectionMemory, NO_MEMORY, STALLED, Silence};
use self::depth::Depth;
use self::pipeline::{OUT_BYTES_MAX, Pipeline};
use self::protocol::{Accepted, ClientProtocol, Halt, Interrupt};
use self::read_ahead::ReadAhead;
use self::threads::ClientThreads;
use super::bugs::FrontEndBug;
use super::clients::departure::{Departure, HALF_CLOSE_WITHIN, Probe, RESET_WITHIN, Side};
use super::security::EarlyInput;

/// Time that sending the end of a connection may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Upper bound of the output that waits for a batch. A longer one gains nothing, and delays the others.
const BATCHED_BYTES_MAX: usize = 32 << 10;
/// Upper bound of the unread input that is refused behind a failed write, so that a connection which never
/// pauses is served again.
const REFUSED_BYTES_MAX: usize = 32 << 10;

/// Bytes of input from which on they are taken for one long request.
const LONG_REQUEST_BYTES: usize = 128 << 10;
/// Part by which the buffer of a long request with many arguments grows.
const GROWTH_PARTS: usize = 4;

/// The only reply that a handshake gets before it has run.
pub(super) const OK: &str = "+OK\r\n";

/// A connection and its requests in flight.
pub(super) struct Connection<P: ClientProtocol, S> {
    stream: ReadAhead<S>,
    /// The socket of the stream, if its writes can join those of other connections.
    batched: Option<Arc<Socket>>,
    protocol: P,
    depth: Depth,
    threads: Arc<ClientThreads>,
    /// Changes when users are changed, deleted or reloaded.
    users: watch::Receiver<u64>,
    input: BytesMut,
    /// See [`EarlyInput::answered`].
    answered: BytesMut,
    pipeline: Pipeline<P::Reply>,
    memory: ConnectionMemory,
    /// Read nothing more, but answer every request that was read.
    stopping: bool,
    probe: fn(&S) -> Side,
    has_unread: fn(&S) -> bool,
    /// Set behind a failed write: the bytes of unread input that may still have arrived with it.
    refusable_bytes: Option<usize>,
    /// Set once the client has closed its side. Requests before that end may still be unread.
    departure: Option<Departure>,
    is_all_read: bool,
    /// Whether the connection has broken, so that all further replies are dropped.
    is_broken: bool,
}

impl<P: ClientProtocol, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<P, S> {
    pub(super) fn new(state: Arc<P::State>, stream: S, accepted: Accepted) -> Self {
        let context = P::context(&state);
        Self {
            stream: ReadAhead::new(stream, &context.limits, &context.stats),
            depth: Depth::new(&context.limits),
            threads: Arc::clone(&context.threads),
            users: context.security.access.changes(),
            input: BytesMut::new(),
            answered: BytesMut::new(),
            pipeline: Pipeline::new(&context.stats),
            memory: ConnectionMemory::new(&context.limits, &context.stats),
            batched: None,
            stopping: false,
            probe: |_| Side::Open,
            has_unread: |_| false,
            refusable_bytes: None,
            departure: None,
            is_all_read: false,
            is_broken: false,
            protocol: P::new(state, accepted),
        }
    }

    /// Begins with input that was read elsewhere.
    pub(super) fn after_input(self, input: EarlyInput) -> Self {
        Self { input: input.unanswered, answered: input.answered, ..self }
    }

    /// Runs the handshakes that got their replies while the node started.
    ///
    /// # Errors
    /// One of them fails or cannot start, so the commands behind it must not run.
    async fn replay(&mut self) -> io::Result<()> {
        let unanswered = std::mem::replace(&mut self.input, std::mem::take(&mut self.answered));
        loop {
            let halt = self.advance(Halt::OutOfInput).await;
            if self.pipeline.closing
                || self.pipeline.output.chunks(OK.len()).any(|reply| reply != OK.as_bytes())
            {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            self.pipeline.clear_output();
            match halt {
                _ if !self.pipeline.is_empty() => self.pipeline.front_settled().await,
                Halt::GoOn => {}
                Halt::OutOfInput => break,
                _ => return Err(io::ErrorKind::ConnectionAborted.into()),
            }
        }
        self.input = unanswered;
        Ok(())
    }

    pub(super) fn sending_by(self, batched: Option<Arc<Socket>>) -> Self {
        Self { batched, ..self }
    }

    /// Lets the connection notice input, and the end of its client, without a read.
    pub(super) fn probing(self) -> Self
    where
        S: Probe,
    {
        Self { probe: S::side, has_unread: S::has_unread, ..self }
    }

    /// Serves the client until it disconnects or the node stops.
    ///
    /// # Errors
    /// The connection broke.
    pub(super) async fn run(mut self, mut stopping: watch::Receiver<bool>) -> io::Result<()> {
        let replayed = if self.answered.is_empty() { Ok(()) } else { Box::pin(self.replay()).await };
        let result = if replayed.is_ok() { self.serve(&mut stopping).await } else { replayed };
        self.pipeline.hand_over_counts();
        let mut stream = self.into_stream();
        close(&mut stream).await;
        stream.linger().await;
        result
    }

    /// Frees all of the connection but its stream.
    fn into_stream(self) -> ReadAhead<S> {
        self.stream
    }

    async fn serve(&mut self, stopping: &mut watch::Receiver<bool>) -> io::Result<()> {
        // These signals are rare, and all connections share their locks. The set keeps them registered from
        // request to request, and polls one only after it has fired.
        let mut signals = FuturesUnordered::new();
        signals.push(stopped(stopping).map(|()| Signal::Stop).left_future());
        signals.push(users_changed(self.users.clone()).right_future());
        let mut halt = Halt::OutOfInput;
        loop {
            halt = self.advance(halt).await;
            self.deliver().await?;
            let all_started = halt == Halt::OutOfInput;
            self.wind_down(all_started);
            if self.pipeline.closing && self.pipeline.is_empty() {
                return Ok(());
            }
            if halt == Halt::GoOn {
                continue;
            }
            let wants_input = (all_started || matches!(halt, Halt::Blocked | Halt::Gathering))
                && !self.pipeline.closing
                && !self.is_all_read;
            let lacking = match self.reserve(halt, wants_input) {
                Ok(lacking) => lacking,
                Err(refusal) => return self.end_without_memory(&refusal).await,
            };
            let may_read = wants_input && lacking == 0;
            // The replies that are pending return their memory without a wait.
            let is_idle = self.pipeline.is_empty();
            let stall = self.memory.stall().filter(|_| may_read && is_idle || halt == Halt::Blocked);
            // Biased: CLIENT KILL and complete replies come before new input, so that input cannot starve
            // them.
            tokio::select! {
                biased;
                interrupt = self.protocol.interrupted(halt, may_read) => match interrupt {
                    Interrupt::Killed => return Ok(()),
                    Interrupt::Unproven => self.protocol.refuse_client(&mut self.pipeline),
                    Interrupt::Resume => {}
                },
                () = self.pipeline.front_settled() => {}
                read = self.stream.read_buf(&mut self.input), if may_read => match read {
                    Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                        return self.end_without_memory(NO_MEMORY).await;
                    }
                    Err(_) if halt == Halt::Gathering || all_started && !self.pipeline.is_empty() => {
                        self.note_broken();
                        self.is_all_read = true;
                    }
                    Err(error) => return Err(error),
                    Ok(0) => self.end_input(),
                    Ok(count) => self.note_read(count),
                },
                Some(signal) = signals.next() => match signal {
                    Signal::Stop => self.stopping = true,
                    Signal::UsersChanged(users) => {
                        self.pipeline.closing |= self.protocol.has_ended();
                        signals.push(users_changed(users).right_future());
                    }
                },
                Some(()) = OptionFuture::from(stall) => {
                    return self.end_without_memory(&self.memory.cut(STALLED.to_owned())).await;
                }
                event = self.memory.next_event(if is_idle { lacking } else { 0 }) => match event {
                    Silence::Granted if halt == Halt::NoMemory => *self.protocol.unreserved() = 0,
                    Silence::Granted => self.grow_input(self.room(halt, self.protocol.wanted(&self.input))),
                    Silence::Refused(refusal) => return self.end_without_memory(&refusal).await,
                    Silence::Rest => self.release(),
                    Silence::TooLong if may_read && is_idle && !self.protocol.is_listening() => {
                        self.memory.cut_for_silence();
                        return Ok(());
                    }
                    // The client waits for a reply, so its silence does not count.
                    Silence::TooLong => self.memory.note_activity(0),
                },
            }
        }
    }

    #[inline]
    fn note_read(&mut self, count: usize) {
        self.pipeline.read_at = self.pipeline.read_clock();
        self.pipeline.waited = arrival::waited(self.pipeline.read_at);
        self.memory.note_activity(count);
        self.pipeline.tally.bytes_in += count as u64;
        if let Some(bytes) = &mut self.refusable_bytes {
            *bytes = bytes.saturating_sub(count);
        }
    }

    /// Weighs the connection, and makes room for the next read if it `wants_input`. Returns the weight for
    /// which the next read or the next requests have to wait.
    ///
    /// # Errors
    /// The text for a client whose request can never have its memory.
    #[inline]
    fn reserve(&mut self, halt: Halt, wants_input: bool) -> Result<u64, String> {
        if !self.memory.hold(self.bytes()) {
            return Err(NO_MEMORY.to_owned());
        }
        let wanted = self.protocol.wanted(&self.input);
        if self.pipeline.is_empty() && self.input.is_empty() && self.memory.must_save() {
            self.release();
        }
        let room = if wants_input { self.room(halt, wanted) } else { 0 };
        let growth = (self.input.len() + room).saturating_sub(self.input.capacity());
        self.memory.weigh(self.weight());
        if wanted > LONG_REQUEST_BYTES && self.pipeline.is_empty() {
            let whole = WRITTEN_COPIES * (self.input.len() + wanted) as u64;
            self.memory.refusal_of(whole.saturating_sub(self.input_weight(0))).map_or(Ok(()), Err)?;
        }
        if halt == Halt::NoMemory {
            return Ok(*self.protocol.unreserved());
        }
        let more = self.input_weight(growth) - self.input_weight(0);
        if growth > 0 && !self.memory.try_add(more) {
            return Ok(more);
        }
        self.grow_input(room);
        Ok(0)
    }

    /// Returns the free bytes that the input should have for the next read.
    fn room(&self, halt: Halt, wanted: usize) -> usize {
        let free = self.input.capacity() - self.input.len();
        // Growing ahead would double the buffers of all pipelines that wait, or copy a long request.
        let is_long = self.input.len() > LONG_REQUEST_BYTES;
        if free > 0 && (halt == Halt::Gathering || is_long && wanted <= free) {
            return 0;
        }
        let room = self.memory.room(self.input.len(), wanted);
        if is_long { room.max(self.input.len() / GROWTH_PARTS) } else { room }
    }

    /// Makes room for the next read. The buffer of a long request gets no more than is granted.
    #[inline]
    fn grow_input(&mut self, room: usize) {
        let bytes = self.input.len() + room;
        if bytes > self.input.capacity().max(LONG_REQUEST_BYTES) {
            let read = std::mem::replace(&mut self.input, BytesMut::with_capacity(bytes));
            self.input.extend_from_slice(&read);
        }
        self.input.reserve(room);
    }

    /// Returns the weight of the input after it has grown. A long request has all its copies from the start,
    /// so that it never waits while it holds much.
    fn input_weight(&self, growth: usize) -> u64 {
        let bytes = self.input.capacity() + growth;
        bytes as u64 * if bytes > LONG_REQUEST_BYTES && !self.input.is_empty() { WRITTEN_COPIES } else { 1 }
    }

    fn weight(&self) -> u64 {
        self.input_weight(0) + self.protocol.weight(&self.pipeline) + self.pipeline.output.capacity() as u64
    }

    /// Ends the wait of a request if the connection has to end. After the end of the input, or a stop of the
    /// node, closes the connection once every request that was read is started.
    fn wind_down(&mut self, all_started: bool) {
        let is_dismissed = self.pipeline.closing || self.stopping;
        if let Some(departure) = self.departure.or(is_dismissed.then_some(Departure::Dismissed)) {
            self.protocol.hang_up(departure);
            self.pipeline.closing |=
                all_started && (self.is_all_read || self.stopping && self.stream.bytes() == 0);
        }
    }

    fn side(&self) -> Side {
        (self.probe)(&self.stream.stream)
    }

    fn end_input(&mut self) {
        self.is_all_read = true;
        self.note_side(Side::Closed);
    }

    fn note_broken(&mut self) {
        self.is_broken = true;
        self.note_side(Side::Reset);
    }

    fn note_side(&mut self, side: Side) {
        let is_prompt = self.pipeline.age() < HALF_CLOSE_WITHIN || planted(Mutation::PopForGoneClient);
        let departure = match side {
            Side::Open => return,
            Side::Closed => {
                self.departure.unwrap_or(if is_prompt { Departure::HalfClosed } else { Departure::Gone })
            }
            Side::Reset => Departure::Gone,
        };
        self.departure = Some(departure);
        self.protocol.hang_up(departure);
    }

    /// Writes the output, and confirms the popped elements in it unless the client has not taken them.
    async fn deliver(&mut self) -> io::Result<()> {
        if self.pipeline.has_long_reply() && !self.memory.hold(self.bytes()) {
            self.pipeline.replace_long_reply(format!("-ERR {NO_MEMORY}"));
            self.write_output().await?;
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        match self.write_output().await {
            // Popped elements return only when their connection ends.
            Err(error) if has_client_left(&error) && !self.protocol.has_popped() => {
                self.note_broken();
                self.pipeline.clear_output();
            }
            written => written?,
        }
        if self.departure.is_some() && self.protocol.has_popped() && !planted(Mutation::PopForGoneClient) {
            if self.side() != Side::Reset {
                tokio::time::sleep(RESET_WITHIN).await;
            }
            if self.side() == Side::Reset {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
        }
        self.protocol.sent();
        Ok(())
    }

    /// Drops the input, and writes the pending replies and an error behind them. Gives up on replies that
    /// take long, or that need even more memory.
    async fn end_without_memory(&mut self, why: &str) -> io::Result<()> {
        let until = self.stream.discard();
        self.input = BytesMut::new();
        self.protocol.refuse(why, &mut self.pipeline);
        let held = self.protocol.bytes(&self.pipeline) + OUT_BYTES_MAX;
        loop {
            self.encode_settled();
            self.deliver().await?;
            if self.pipeline.is_empty()
                || self.protocol.bytes(&self.pipeline) > held
                || tokio::time::timeout_at(until, self.pipeline.front_settled()).await.is_err()
            {
                return Ok(());
            }
        }
    }

    /// Returns the bytes of the connection in memory: its input, its requests in flight, its output.
    fn bytes(&self) -> usize {
        self.input.capacity() + self.protocol.bytes(&self.pipeline) + self.pipeline.output_bytes()
    }

    /// Frees the unused buffers of an idle connection.
    fn release(&mut self) {
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.protocol.release();
        self.pipeline.release();
    }

    /// Starts the requests that may start, and encodes the complete replies. `before`: the last halt.
    async fn advance(&mut self, before: Halt) -> Halt {
        // No input is read while requests wait to start, and their client may have given up meanwhile.
        // Check the socket early, so that a half-close right after a long pipeline is not mistaken for that.
        if before != Halt::OutOfInput && self.pipeline.age() >= HALF_CLOSE_WITHIN / 50 {
            self.note_side(self.side());
            // As in Redis: a client that has given up during a pause may have sent its command again.
            self.pipeline.closing |= before == Halt::Paused && self.departure.is_some();
        }
        self.encode_settled();
        if self.protocol.holds_messages() {
            self.protocol.check_listener(&mut self.pipeline).await;
        }
        // Before the next requests: a client that asks after a message was published has the message first.
        self.protocol.push_messages(&mut self.pipeline);
        self.protocol.begin();
        self.pipeline.is_background = self.protocol.is_background();
        let mut halt = self.start_requests();
        if halt == Halt::Alone {
            self.depth.note(0, false);
            self.protocol.run_alone(&mut self.pipeline).await;
            halt = Halt::GoOn;
        }
        let waiting = self.pipeline.len();
        self.encode_settled();
        if matches!(halt, Halt::MustWait | Halt::Blocked) && self.pipeline.len() < waiting {
            // The answer that the next request waits for may have arrived already: nothing else would wake
            // it.
            halt = Halt::GoOn;
        }
        self.depth.note(self.pipeline.len(), self.protocol.orders_by_key());
        let refuses_more = self.protocol.has_failed_write() && self.has_input_behind_failure();
        if halt == Halt::OutOfInput && !refuses_more {
            self.refusable_bytes = None;
            self.protocol.forget_failures();
        }
        halt = self.protocol.end(halt);
        self.protocol.show(self.input.len() + self.stream.bytes(), &self.pipeline);
        halt
    }

    /// Returns whether input that has arrived with a failed write is still unread (rule R23). A connection
    /// does not read during a pause, without memory, or beside a request that runs alone.
    ///
    /// The first look precedes the reply to the write, and one that finds nothing is final. So a client
    /// that repeats the write after all its replies is not refused.
    #[cold]
    fn has_input_behind_failure(&mut self) -> bool {
        let bytes = self.refusable_bytes.get_or_insert(REFUSED_BYTES_MAX);
        if self.stream.bytes() == 0 && !(self.has_unread)(&self.stream.stream) {
            *bytes = 0;
        }
        *bytes > 0 && !FrontEndBug::RunsUnreadBehindFailure.is_planted()
    }

    fn start_requests(&mut self) -> Halt {
        let depth = self.depth.allowed(self.protocol.orders_by_key(), || self.protocol.bytes(&self.pipeline));
        while !self.pipeline.closing {
            // Before parsing: the error for unreadable input comes after all that is in the output.
            if self.pipeline.is_output_full() {
                return Halt::GoOn;
            }
            let unparsed = self.input.len();
            if !self.protocol.parse(&mut self.input, &mut self.pipeline) {
                return Halt::OutOfInput;
            }
            if *self.protocol.unreserved() > 0 && !self.reserve_parsed(unparsed) {
                return Halt::NoMemory;
            }
            // Requests sent after the user was deleted may have been read before `users` changed.
            if self.protocol.has_ended() {
                self.pipeline.closing = true;
                break;
            }
            let much_waits = self.protocol.waiting_bytes(&self.pipeline) >= OUT_BYTES_MAX;
            if self.pipeline.len() >= depth || much_waits {
                return Halt::MustWait;
            }
            if let ControlFlow::Break(halt) = self.protocol.start(&mut self.pipeline) {
                return halt;
            }
        }
        Halt::OutOfInput
    }

    /// Reserves the memory of the requests that were parsed last, from so many bytes of input.
    #[inline]
    fn reserve_parsed(&mut self, unparsed: usize) -> bool {
        if unparsed > LONG_REQUEST_BYTES && self.input.len() < unparsed / 2 {
            // The rest would keep the whole buffer alive.
            self.input = BytesMut::from(&self.input[..]);
            let weight = self.weight();
            self.memory.keep_for_next(weight);
        }
        let unreserved = self.protocol.unreserved();
        let fits = self.memory.try_add(*unreserved);
        *unreserved = if fits { 0 } else { *unreserved };
        fits
    }

    /// Encodes the complete replies to the output, oldest first, up to the first incomplete one.
    fn encode_settled(&mut self) {
        let (mut count, mut since) = (0, self.pipeline.read_at);
        if self.pipeline.is_empty() {
            return;
        }
        if self.protocol.has_popped() {
            self.note_side(self.side());
        }
        self.pipeline.read_clock();
        while let Some(pending) = self.pipeline.pop_settled() {
            if pending.since != since {
                self.pipeline.record(count, since);
                (count, since) = (0, pending.since);
            }
            count += pending.commands;
            self.protocol.encode(pending, &mut self.pipeline);
        }
        self.pipeline.record(count, since);
    }

    async fn write_output(&mut self) -> io::Result<()> {
        let answered = self.pipeline.record_answered();
        let len = self.pipeline.output_len();
        if len == 0 {
            return Ok(());
        }
        if self.is_broken {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let batched = self.batched.as_ref().filter(|_| len <= BATCHED_BYTES_MAX);
        if len > BATCHED_BYTES_MAX {
            self.threads.turn_of_long_output().await;
        } else if answered > 1 && batched.is_none() {
            // A write to a client that sleeps costs as much as several commands. So the pipelines that are
            // ready run first, and their replies leave in a row, while the client stays awake.
            after_ready_tasks().await;
        }
        self.pipeline.tally.bytes_out += len as u64;
        self.pipeline.hand_over_counts();
        if let Some(socket) = batched {
            self.pipeline.output = socket.send(std::mem::take(&mut self.pipeline.output)).await;
            if self.pipeline.output_len() == 0 {
                self.pipeline.clear_output();
                return Ok(());
            }
        }
        self.stream.is_allowed = self.protocol.is_admitted();
        let has_more = !self.pipeline.is_empty();
        if len > BATCHED_BYTES_MAX {
            self.memory.weigh_at_least(self.weight());
        }
        let (parts, settled) = self.pipeline.output_parts();
        let (user, killed) = (self.protocol.user(), self.protocol.killed());
        // CLIENT KILL also ends a client that does not read its replies, and no flush waits for it.
        let stalled = async move {
            let left = user.leave_at_hold(settled).then(|()| std::future::pending::<()>());
            select(pin!(killed), pin!(left)).await;
        };
        tokio::select! {
            biased;
            written = self.memory.send(&mut self.stream, parts, has_more) => written?,
            () = stalled => return Err(io::ErrorKind::ConnectionAborted.into()),
        }
        self.pipeline.clear_output();
        Ok(())
    }
}

fn has_client_left(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// Lets the tasks run that are ready now. Unlike `yield_now`, it does not wait for those that the runtime's
/// next poll of the sockets wakes.
async fn after_ready_tasks() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// An event that concerns all connections.
enum Signal {
    /// The node stops.
    Stop,
    /// Users were changed; the receiver reports the next such change.
    UsersChanged(watch::Receiver<u64>),
}

async fn users_changed(mut users: watch::Receiver<u64>) -> Signal {
    match users.changed().await {
        Ok(()) => Signal::UsersChanged(users),
        Err(_) => std::future::pending().await,
    }
}

/// Waits until the node stops: until `stopping` is `true` or its sender is dropped.
pub(super) async fn stopped(stopping: &mut watch::Receiver<bool>) {
    drop(stopping.wait_for(|stopping| *stopping).await);
}

/// Closes a connection: over TLS with a close_notify alert, by which the client distinguishes this end from a
/// cut (RFC 8446, 6.1). Waits at most [`CLOSE_TIMEOUT`] for a client that reads nothing.
async fn close(stream: &mut (impl AsyncWrite + Unpin)) {
    drop(tokio::time::timeout(CLOSE_TIMEOUT, stream.shutdown()).await);
}
