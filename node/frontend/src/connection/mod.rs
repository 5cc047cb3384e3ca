//! One client connection, of any protocol: reads requests, starts them, and writes their replies in order.
//!
//! Starts requests as they arrive, up to the limit of the pipeline, and only as far as the order rule allows
//! (see `order`). A reply that is complete at once, with none before it, is written to the output directly;
//! others wait in the pipeline. While the client does not read its replies, the connection starts no further
//! requests, and their bytes wait in memory (see `read_ahead`).
//!
//! Closes the connection, after the replies to the requests in flight, when the client or the node stops,
//! when its user is deleted, and when a limit on memory or time is reached. As in Redis, the requests that
//! have arrived run even if their client has left, unless they have had to wait for memory.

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
mod reserving;
mod sending;
pub(crate) mod server;
pub(crate) mod shared_state;
pub mod threads;

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::{READ_COPIES, Share};
use caskade_data::{Intake, Presence};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use self::batched::Socket;
use self::connection_memory::{ConnectionMemory, Need, Silence, UNREAD};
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
/// Upper bound of the unread input that is refused behind a failed write, so that a connection which never
/// pauses is served again.
const REFUSED_BYTES_MAX: usize = 32 << 10;

/// Error reply to a client that has closed its side while its requests waited for memory.
const DESERTED: &str = "out of memory: this client has closed its connection while its requests waited for \
    memory. Commands without a reply were not executed. Keep the connection open until all replies arrive";

/// The only reply that a handshake gets before it has run.
pub(super) const OK: &str = "+OK\r\n";

/// A connection and its requests in flight.
pub(super) struct Connection<P: ClientProtocol, S> {
    stream: ReadAhead<S>,
    /// The socket of the stream, if its writes can join those of other connections.
    batched: Option<Arc<Socket>>,
    protocol: P,
    depth: Depth,
    intake: Arc<Intake>,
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
    unread_bytes: fn(&S) -> usize,
    tcp: fn(&S) -> Option<&TcpStream>,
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
        let (context, protocol) = (P::context(&state), P::new(Arc::clone(&state), accepted));
        Self {
            stream: ReadAhead::new(stream, &context.limits, &context.stats),
            depth: Depth::new(&context.limits),
            intake: Arc::clone(protocol.slice().intake()),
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
            unread_bytes: |_| 0,
            tcp: |_| None,
            refusable_bytes: None,
            departure: None,
            is_all_read: false,
            is_broken: false,
            protocol,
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
        Self { probe: S::side, has_unread: S::has_unread, unread_bytes: S::unread_bytes, tcp: S::tcp, ..self }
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
            let lack = match self.reserve(halt, wants_input) {
                Ok(lack) => lack,
                Err(refusal) => return self.end_without_memory(&refusal).await,
            };
            let may_read = wants_input && lack == Need::Nothing;
            let is_idle = self.pipeline.is_empty();
            let need = self.need(halt, lack);
            let input = may_read.then_some(&mut self.input);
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
                read = next_input(&mut self.stream, input, self.probe) => match read {
                    Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                        return self.end_without_memory(UNREAD).await;
                    }
                    Err(_) if !may_read => return self.end_deserted().await,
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
                event = self.memory.next_event(need) => match event {
                    Silence::Granted => {}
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
        self.protocol.hang_up(Departure::Dismissed);
        self.release();
        self.memory.hold(self.held_bytes());
        self.memory.note_complete();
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

    /// Ends a connection whose client has left while the node is short of memory, so that its requests do not
    /// begin. The client may have repeated them, or undone them, on another connection.
    async fn end_deserted(&mut self) -> io::Result<()> {
        self.note_side(self.side());
        if self.pipeline.is_empty() { self.end_without_memory(DESERTED).await } else { Ok(()) }
    }

    /// Runs the next request to its end.
    async fn run_alone(&mut self) {
        self.depth.note(0, false);
        if self.protocol.is_blocked(Halt::Alone) {
            self.rest(0);
        }
        let presence = self.protocol.slice().presence().clone();
        let probe = self.probe;
        let stream = &mut self.stream.stream;
        let run = self.protocol.run_alone(&mut self.pipeline);
        presence.watch(run, move || probe(stream) != Side::Open).await;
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
        self.pipeline.full_bytes = self.window().unwrap_or(OUT_BYTES_MAX);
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
            self.run_alone().await;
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

    #[inline]
    fn window(&self) -> Option<usize> {
        self.intake.window(self.stream.pool())
    }

    /// Returns whether answers that were ready at once have filled the window, behind a pending reply.
    /// `before`: the bytes of all clients before these requests.
    #[inline]
    fn has_filled_window(&self, before: u64) -> bool {
        let grown = || self.stream.pool().granted_to(Share::Clients).saturating_sub(before);
        !self.pipeline.is_empty()
            && grown() > 0
            && self.window().is_some_and(|it| grown() >= READ_COPIES * it as u64)
    }

    fn start_requests(&mut self) -> Halt {
        let depth = self.depth.allowed(self.protocol.orders_by_key(), self.window());
        let before = self.stream.pool().granted_to(Share::Clients);
        while !self.pipeline.closing {
            // Before parsing: the error for unreadable input comes after all that is in the output.
            if self.pipeline.is_output_full() {
                return Halt::GoOn;
            }
            let unparsed = self.input.len();
            if !self.protocol.parse(&mut self.input, &mut self.pipeline) {
                return Halt::OutOfInput;
            }
            if *self.protocol.unreserved() > 0 {
                if self.has_left_meanwhile() {
                    self.stream.discard();
                    self.protocol.refuse(DESERTED, &mut self.pipeline);
                    break;
                }
                if !self.reserve_parsed(unparsed) {
                    return Halt::NoMemory;
                }
            }
            // Requests sent after the user was deleted may have been read before `users` changed.
            if self.protocol.has_ended() {
                self.pipeline.closing = true;
                break;
            }
            let much_waits = self.protocol.waiting_bytes(&self.pipeline) >= self.pipeline.full_bytes;
            if self.pipeline.len() >= depth || much_waits || self.has_filled_window(before) {
                return Halt::MustWait;
            }
            if let ControlFlow::Break(halt) = self.protocol.start(&mut self.pipeline) {
                return halt;
            }
        }
        Halt::OutOfInput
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
        let (replies, bytes) = (self.pipeline.len(), self.pipeline.output_len());
        while let Some(pending) = self.pipeline.pop_settled() {
            if pending.since != since {
                self.pipeline.record(count, since);
                (count, since) = (0, pending.since);
            }
            count += pending.commands;
            self.protocol.encode(pending, &mut self.pipeline);
        }
        self.pipeline.record(count, since);
        self.depth
            .note_replies(replies - self.pipeline.len(), self.pipeline.output_len().saturating_sub(bytes));
    }
}

/// Reads input. Without a buffer for it, waits until the client has left while the node is short of memory,
/// and then fails. Cancel safe.
async fn next_input<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut ReadAhead<S>,
    input: Option<&mut BytesMut>,
    probe: fn(&S) -> Side,
) -> io::Result<usize> {
    if let Some(input) = input {
        return stream.read_buf(input).await;
    }
    loop {
        tokio::time::sleep(Presence::LOOK_PAUSE).await;
        if stream.pool().has_waiters() && probe(&stream.stream) != Side::Open {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
    }
}

fn has_client_left(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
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
