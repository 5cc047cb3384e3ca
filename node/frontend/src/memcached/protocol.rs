//! The memcached protocol of one connection: parses requests, starts them, and encodes their replies.
//!
//! Each key of a retrieval counts as one request of the pipeline.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use caskade_base::databases::DirectoryUser;
use caskade_base::pool::weight_of;
use caskade_data::{Slice, behind_failure};
use caskade_kv::{Action, Failure, Operation, Recache};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::form::Code;
use super::gate::{Gate, refusal};
use super::parser::Parser;
use super::reply::{Shape, Writer};
use super::request::{Fetch, Request, counts_until};
use super::sequence::{Sequence, Started, bytes_of, weight_of_operation};
use super::state::{ServerState, flush};
use super::{first_step, listing, stats};
use crate::connection::order::of_only_step;
use crate::connection::pause::PauseCheck;
use crate::connection::pipeline::{Pending, PendingReply, answer_of, poll_settled, settle};
use crate::connection::protocol::{Accepted, ClientProtocol, Halt, Interrupt};
use crate::connection::server;
use crate::connection::shared_state::StateCheck;
use crate::context::FrontEndContext;
use crate::databases::continuity::stored_version;
use crate::databases::{Selected, delayed};
use crate::monitor;
use crate::node::Node;

/// Length of a short key in a retrieval, by which the number of its keys is estimated.
const SHORT_KEY_BYTES: usize = 8;
/// Reason why a cluster under version 6 of the peer protocol cannot count and set the expiry in one step.
const NOT_UPGRADED: &str = "the flag T of ma needs a newer release on some nodes; upgrade all nodes";

type Pipeline = crate::connection::pipeline::Pipeline<Waiting>;

/// Serves memcached clients of `node` on `listener`, with the limits and the security of `context`, until
/// `stopping` is `true` or its sender is dropped; then waits for the connections to end.
pub async fn serve(
    node: Arc<dyn Node>,
    context: FrontEndContext,
    listener: TcpListener,
    stopping: watch::Receiver<bool>,
) {
    server::run::<Memcached>(Arc::new(Memcached::state(node, context)), listener, Vec::new(), stopping).await;
}

/// The memcached state of a connection.
pub(super) struct Memcached {
    server: Arc<ServerState>,
    gate: Gate,
    state_check: StateCheck,
    pause: PauseCheck,
    /// Database 0.
    database: Selected,
    /// The connection as a change of the databases sees it.
    user: DirectoryUser,
    /// The failure of the next operation, which has waited too long for such a change, or for the users.
    unready: Option<Failure>,
    parser: Parser,
    sequence: Sequence,
    /// A retrieval with keys that are still to be read.
    fetch: Option<Fetch>,
    /// The next request, parsed and not started yet.
    next: Option<Request>,
    /// Whether `next` has not passed the gate yet.
    is_unchecked: bool,
    /// Bytes of values that had arrived when their replies were queued behind others. Counts only while
    /// replies are pending.
    waiting_bytes: usize,
    /// See [`ClientProtocol::unreserved`].
    unreserved: u64,
    /// Whether the retrieval whose reply is being written has failed: nothing more of it is written.
    failed: bool,
}

/// Source of a pending reply.
pub(super) enum Waiting {
    /// An operation.
    One(Started),
    /// A complete line or packet.
    Line(Bytes),
    /// The end of a retrieval.
    End,
}

impl PendingReply for Waiting {
    fn is_settled(&mut self) -> bool {
        match self {
            Self::One(started) => settle(&mut started.ticket),
            Self::Line(_) | Self::End => true,
        }
    }

    fn poll_settled(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::One(started) => poll_settled(&mut started.ticket, cx),
            Self::Line(_) | Self::End => Poll::Ready(()),
        }
    }

    fn settled_bytes(&self, uncounted: u64) -> u64 {
        match self {
            Self::One(started) => {
                let answer = Some(started.ticket.bytes() as u64).filter(|bytes| *bytes <= uncounted);
                started.weight / caskade_base::pool::WRITTEN_COPIES + answer.unwrap_or(0)
            }
            Self::Line(line) => line.len() as u64,
            Self::End => 0,
        }
    }
}

impl ClientProtocol for Memcached {
    const NAME: &'static str = "memcached";
    const TOO_MANY: &'static str = "ERROR Too many open connections\r\n";
    const OPERATORS: bool = false;
    const PROTECTED: &'static str = "SERVER_ERROR protected mode: this node serves only clients on its own \
        machine, because the default user has no password. Set requirepass or an ACL file, or protected_mode \
        = false if the network is trusted\r\n";

    type State = ServerState;
    type Reply = Waiting;

    fn state(node: Arc<dyn Node>, context: FrontEndContext) -> ServerState {
        ServerState::new(node, context)
    }

    fn context(state: &ServerState) -> &FrontEndContext {
        &state.front_end
    }

    fn new(server: Arc<ServerState>, accepted: Accepted) -> Self {
        let (database, user) = Selected::new(&server.directory);
        Self {
            database,
            user,
            unready: None,
            pause: PauseCheck::new(&server.directory),
            gate: Gate::new(&server.front_end.security.access, accepted.peer),
            parser: Parser::new(server.front_end.limits.value_bytes_max),
            sequence: Sequence::default(),
            server,
            fetch: None,
            next: None,
            is_unchecked: false,
            state_check: StateCheck::default(),
            waiting_bytes: 0,
            unreserved: 0,
            failed: false,
        }
    }

    fn has_ended(&self) -> bool {
        self.gate.has_ended()
    }

    fn is_admitted(&self) -> bool {
        self.gate.is_admitted()
    }

    fn orders_by_key(&self) -> bool {
        false
    }

    async fn interrupted(&mut self, halt: Halt, _may_read: bool) -> Interrupt {
        if halt != Halt::Paused {
            std::future::pending::<()>().await;
        }
        self.pause.changed(&self.server.plane).await;
        Interrupt::Resume
    }

    fn begin(&mut self) {
        self.pause.update();
    }

    fn has_failed_write(&self) -> bool {
        self.sequence.order.is_broken
    }

    fn forget_failures(&mut self) {
        (self.sequence.order.is_broken, self.sequence.order.has_waited) = (false, false);
        self.state_check.forget_failure();
    }

    fn end(&mut self, halt: Halt) -> Halt {
        self.sequence.order.end_starts(&self.server.sequencer, &self.server.front_end.limits, halt)
    }

    fn wanted(&self, input: &BytesMut) -> usize {
        self.parser.wanted(input)
    }

    fn parse(&mut self, input: &mut BytesMut, _pipeline: &mut Pipeline) -> bool {
        if self.fetch.is_none() && self.next.is_none() {
            self.parser.trust(self.gate.is_admitted());
            self.parser.keeps_text = self.server.plane.monitors().is_recording();
            let plane = &self.server.plane;
            self.next = self.parser.next(input, plane.correction().to_unix_ms(plane.cluster_ms()));
            self.is_unchecked = self.next.is_some();
            self.unreserved = self.next_weight();
        }
        self.sequence.order.unparsed_bytes = input.len();
        self.fetch.is_some() || self.next.is_some()
    }

    fn start(&mut self, pipeline: &mut Pipeline) -> ControlFlow<Halt> {
        if self
            .pause
            .seen
            .is_some_and(|pause| pause.holds(self.next_writes(), self.server.plane.cluster_ms()))
        {
            return ControlFlow::Break(Halt::Paused);
        }
        if self.is_unchecked && !self.check_next(pipeline) || self.waits_for_numbering() {
            return ControlFlow::Break(if pipeline.is_empty() { Halt::Alone } else { Halt::MustWait });
        }
        // The node may have caught up since the connection looked at its session.
        if self.has_ended() {
            return ControlFlow::Continue(());
        }
        if self.fetch.is_some() {
            return self.fetch_next(pipeline);
        }
        match &self.next {
            Some(Request::Flush { .. } | Request::Stats(_) | Request::List(_) | Request::LogIn { .. }) => {
                return ControlFlow::Break(if pipeline.is_empty() { Halt::Alone } else { Halt::MustWait });
            }
            Some(Request::One(operation, shape))
                if !self.sequence.admits(&operation.action, shape.shows_version(), pipeline.is_empty()) =>
            {
                return ControlFlow::Break(Halt::MustWait);
            }
            _ => {}
        }
        let Some(request) = self.next.take() else { return ControlFlow::Continue(()) };
        match request {
            Request::One(operation, shape) => self.submit(operation, shape, pipeline),
            Request::Fetch(fetch) => self.fetch = Some(fetch),
            Request::Say(line) => self.add_line(line, pipeline),
            Request::Refuse(line) => {
                pipeline.tally.errors += 1;
                self.add_line(line, pipeline);
            }
            Request::Close(line) => {
                self.add_line(line, pipeline);
                pipeline.closing = true;
            }
            Request::Http => {
                self.server.front_end.stats.http_request(Self::NAME, self.gate.peer());
                pipeline.closing = true;
                return ControlFlow::Continue(());
            }
            Request::Flush { .. } | Request::Stats(_) | Request::List(_) | Request::LogIn { .. } => {}
        }
        pipeline.tally.commands += 1;
        ControlFlow::Continue(())
    }

    async fn run_alone(&mut self, pipeline: &mut Pipeline) {
        if self.state_check.is_holding() {
            return self.wait_for_state().await;
        }
        // Only a change of the databases lets an operation wait here.
        if self.has_operation() {
            self.unready = self.database.renew(&mut self.user).await.err();
            return;
        }
        self.user.leave();
        pipeline.tally.commands += 1;
        let form = self.parser.form;
        match self.next.take() {
            Some(Request::Flush { delay_s, noreply }) => {
                let line = match self.flush(delay_s).await {
                    Ok(()) => form.done("OK", b""),
                    Err(failure) => {
                        pipeline.tally.errors += 1;
                        form.failure(&failure, true)
                    }
                };
                self.add_line(if noreply { Bytes::new() } else { line }, pipeline);
            }
            Some(Request::LogIn { user, password, noreply }) => {
                let line = match self.gate.log_in(user, password).await {
                    Ok(()) => form.done("STORED", b"Authenticated"),
                    Err(error) => {
                        pipeline.tally.errors += 1;
                        refusal(&error, form)
                    }
                };
                self.add_line(if noreply { Bytes::new() } else { line }, pipeline);
            }
            Some(Request::Stats(name)) => {
                self.server.front_end.stats.add(&mut pipeline.tally);
                let reply = Box::pin(stats::reply(&self.server, &name, form)).await;
                self.write_line(&reply, pipeline);
            }
            Some(Request::List(walk)) => {
                match Box::pin(listing::page(&self.server.plane, &self.server.directory.present(), walk))
                    .await
                {
                    Ok((lines, next)) => {
                        pipeline.output.extend(lines);
                        // The next page follows when this one is written.
                        self.next = next.map(Request::List);
                        if next.is_none() {
                            self.write_line(b"END", pipeline);
                        }
                    }
                    Err(failure) => {
                        pipeline.tally.errors += 1;
                        self.write_line(&form.failure(&failure, false), pipeline);
                    }
                }
            }
            _ => {}
        }
    }

    fn encode(&mut self, pending: Pending<Waiting>, pipeline: &mut Pipeline) {
        match pending.reply {
            Waiting::One(mut started) => match started.win(&self.server, &mut self.sequence) {
                true => pipeline.put_back(pending.since, Waiting::One(started)),
                false => self.write_answer(started, pipeline),
            },
            Waiting::Line(line) => self.write_line(&line, pipeline),
            Waiting::End => self.write_end(pipeline),
        }
    }

    fn refuse(&mut self, error: &str, pipeline: &mut Pipeline) {
        self.add_line(self.parser.form.error(Code::NoMemory, format!("SERVER_ERROR {error}")), pipeline);
        pipeline.closing = true;
    }

    fn bytes(&self, pipeline: &Pipeline) -> usize {
        let next = match &self.next {
            Some(Request::One(operation, _)) => bytes_of(operation),
            _ => 0,
        };
        next + self.waiting_bytes(pipeline)
    }

    fn weight(&self, pipeline: &Pipeline) -> u64 {
        let of_reply = |reply: &Waiting| if let Waiting::One(started) = reply { started.weight } else { 0 };
        pipeline.replies().map(of_reply).sum::<u64>()
            + if self.unreserved == 0 { self.next_weight() } else { 0 }
    }

    fn parsed_weight(&self) -> u64 {
        self.next_weight()
    }

    fn unreserved(&mut self) -> &mut u64 {
        &mut self.unreserved
    }

    fn held_bytes(&self) -> u64 {
        let next = match &self.next {
            Some(Request::One(operation, _)) if self.unreserved > 0 => bytes_of(operation),
            Some(Request::Fetch(fetch)) if self.unreserved > 0 => fetch.keys.bytes(),
            _ => 0,
        };
        (next + self.fetch.as_ref().map_or(0, |fetch| fetch.keys.bytes())) as u64
    }

    fn slice(&self) -> &Slice {
        &self.sequence.order.slice
    }

    fn waiting_bytes(&self, pipeline: &Pipeline) -> usize {
        if pipeline.is_empty() { 0 } else { self.waiting_bytes }
    }

    fn user(&self) -> &DirectoryUser {
        &self.user
    }

    fn show(&self, _input_bytes: usize, pipeline: &Pipeline) {
        if pipeline.is_empty() {
            self.user.leave();
        }
    }
}

impl Memcached {
    /// Passes the next request through the gate. Returns `false` if it must wait for the present users.
    fn check_next(&mut self, pipeline: &Pipeline) -> bool {
        let (plane, node) = (&self.server.plane, self.server.node.as_ref());
        let need =
            || self.next.as_ref().map(|next| self.gate.need(next, plane.reads_stale())).unwrap_or_default();
        if self.state_check.holds(node, pipeline.read_at, need) {
            return false;
        }
        self.next = self.next.take().map(|request| self.gate.pass(request, self.parser.form));
        self.is_unchecked = false;
        if let Some(words) = self.parser.text.take() {
            self.show_to_monitors(&words);
        }
        true
    }

    /// Waits for the present users, or lets the next request fail.
    async fn wait_for_state(&mut self) {
        self.user.leave();
        let Err(failure) = self.state_check.wait(self.server.node.as_ref()).await else { return };
        (self.is_unchecked, self.parser.text) = (false, None);
        match self.next {
            // The reply of an operation depends on its form.
            Some(Request::One(..)) => self.unready = Some(failure),
            _ => self.next = Some(Request::Refuse(self.parser.form.failure(&failure, false))),
        }
    }

    /// Removes all keys, now or after a delay.
    ///
    /// # Errors
    /// A write before it has failed, or only a part of the keys is removed.
    async fn flush(&self, delay_s: u64) -> Result<(), Failure> {
        if self.sequence.order.is_broken {
            return Err(behind_failure());
        }
        self.server.front_end.stats.count_for_memcached("cmd_flush");
        // As in memcached, each flush_all replaces a pending one.
        let due_ms = (delay_s > 0).then(|| self.server.plane.cluster_ms().saturating_add(delay_s * 1000));
        Box::pin(delayed::schedule(self.server.node.as_ref(), due_ms)).await?;
        if due_ms.is_some() {
            return Ok(());
        }
        // Boxed, or every connection would hold the memory of a walk.
        Box::pin(flush(self.server.node.as_ref())).await.map(drop)
    }

    /// Returns the memory that the next request will need.
    fn next_weight(&self) -> u64 {
        match &self.next {
            Some(Request::One(operation, _)) => weight_of_operation(operation),
            Some(Request::Fetch(fetch)) => {
                let bytes = fetch.keys.bytes();
                weight_of((bytes / SHORT_KEY_BYTES).min(self.server.front_end.limits.pipeline_max), 0, bytes)
            }
            _ => 0,
        }
    }

    /// Returns whether the next request may change a key.
    fn next_writes(&self) -> bool {
        match (&self.fetch, &self.next) {
            (Some(fetch), _) | (_, Some(Request::Fetch(fetch))) => fetch.touch.is_some(),
            (_, Some(Request::One(operation, _))) => operation.action.writes(),
            (_, next) => matches!(next, Some(Request::Flush { .. })),
        }
    }

    /// Returns whether the next request is an operation on a key.
    fn has_operation(&self) -> bool {
        self.fetch.is_some() || matches!(self.next, Some(Request::One(..)))
    }

    /// Returns whether the next request needs a newer numbering of the databases.
    fn waits_for_numbering(&self) -> bool {
        self.has_operation() && self.unready.is_none() && !self.database.enter(&self.user)
    }

    /// Gives an operation the stored key and version of its own.
    ///
    /// # Errors
    /// The operation must not start.
    fn prepare(&mut self, operation: &mut Operation) -> Result<(), Failure> {
        if let Some(failure) = self.unready.take() {
            // The requests behind a write must not overtake it, even if the node is ready for them.
            self.sequence.note_failure(operation.action.writes());
            return Err(failure);
        }
        if counts_until(&operation.action) && !self.server.plane.state().uses_protocol_7() {
            return Err(Failure::Refused(NOT_UPGRADED.to_owned()));
        }
        if let Action::IfVersion(version, _) | Action::Recache(Recache { version, .. }) =
            &mut operation.action
        {
            let seen = self.server.last_reads.version(&operation.key, *version);
            *version = stored_version(seen, self.database.version_offset());
        }
        let namespace = self.database.namespace();
        let checked = match self.database.is_plain() {
            true => namespace.check(&operation.key),
            false => namespace.stored_key(&operation.key).map(|stored| operation.key = stored),
        };
        checked.map_err(|error| Failure::Refused(error.to_string()))?;
        self.sequence.refusal(&self.server, &operation.key).map_or(Ok(()), Err)
    }

    /// Shows the next request, which has these words, unless it is rejected or has a password.
    fn show_to_monitors(&self, words: &[Bytes]) {
        let Some(request) = &self.next else { return };
        if matches!(request, Request::LogIn { .. } | Request::Refuse(_) | Request::Close(_) | Request::Http) {
            return;
        }
        let args = std::iter::once(Self::NAME.as_bytes()).chain(words.iter().map(|word| &word[..]));
        monitor::record(self.server.plane.monitors(), monitor::line(0, self.gate.peer(), args));
    }

    /// Starts the read of the retrieval's next key.
    fn fetch_next(&mut self, pipeline: &mut Pipeline) -> ControlFlow<Halt> {
        let Some(fetch) = &mut self.fetch else { return ControlFlow::Continue(()) };
        if fetch.keys.first().is_none() {
            self.fetch = None;
            if pipeline.is_empty() {
                pipeline.answered += 1;
                self.write_end(pipeline);
            } else {
                pipeline.push(0, 1, Waiting::End);
            }
            return ControlFlow::Continue(());
        }
        if !self.sequence.admits(&fetch.action(), fetch.cas, pipeline.is_empty()) {
            return ControlFlow::Break(Halt::MustWait);
        }
        if let Some(key) = fetch.keys.next() {
            let (operation, shape) = fetch.operation(key);
            self.submit(operation, shape, pipeline);
        }
        ControlFlow::Continue(())
    }

    /// Starts an operation. Writes its reply if it is complete and the next one; otherwise queues it.
    fn submit(&mut self, mut operation: Operation, shape: Shape, pipeline: &mut Pipeline) {
        let counter = match &operation.action {
            Action::Delete => &mut pipeline.tally.deletes,
            action if action.writes() && shape.writes() => &mut pipeline.tally.sets,
            _ => &mut pipeline.tally.gets,
        };
        *counter += 1;
        let is_pipelined = !pipeline.is_empty()
            || self.sequence.order.unparsed_bytes > 0
            || self.fetch.as_ref().is_some_and(|fetch| fetch.keys.bytes() > 0);
        let mut started = match self.prepare(&mut operation) {
            Ok(()) => self.sequence.start(&self.server, (operation, shape), is_pipelined),
            Err(failure) => Started::refused(failure, shape),
        };
        if pipeline.is_empty() {
            if settle(&mut started.ticket) && !started.win(&self.server, &mut self.sequence) {
                pipeline.answered += 1;
                return self.write_answer(started, pipeline);
            }
            self.waiting_bytes = 0;
        }
        self.sequence.note(&started);
        self.waiting_bytes += started.ticket.bytes();
        pipeline.push(0, 1, Waiting::One(started));
    }

    fn add_line(&mut self, line: Bytes, pipeline: &mut Pipeline) {
        if pipeline.is_empty() {
            pipeline.answered += 1;
            self.write_line(&line, pipeline);
        } else {
            pipeline.push(0, 1, Waiting::Line(line));
        }
    }

    fn write_answer(&mut self, mut started: Started, pipeline: &mut Pipeline) {
        self.sequence.note(&started);
        let mut writer = self.writer(pipeline);
        let answer = of_only_step(answer_of(started.ticket));
        let mut answer = first_step::apply(answer, &mut started.shape, writer.now_ms, writer.correction);
        let shape = &started.shape;
        if let (offset @ 1.., Ok(outcome)) = (self.database.version_offset(), &mut answer) {
            outcome.renumber(&|version| version.wrapping_add(offset));
        }
        let of_retrieval = matches!(shape, Shape::Value { .. });
        if of_retrieval && self.failed {
            return;
        }
        if let Some(counter) = answer.as_ref().ok().and_then(|outcome| shape.counter(outcome)) {
            self.server.front_end.stats.count_for_memcached(counter);
        }
        self.failed = writer.reply(answer, shape) && of_retrieval;
    }

    fn write_line(&self, line: &[u8], pipeline: &mut Pipeline) {
        self.writer(pipeline).whole(line, self.parser.form);
    }

    fn write_end(&mut self, pipeline: &mut Pipeline) {
        // The error already ended the reply of a failed retrieval.
        if !std::mem::take(&mut self.failed) {
            self.writer(pipeline).line(b"END");
        }
    }

    fn writer<'a>(&'a self, pipeline: &'a mut Pipeline) -> Writer<'a> {
        let now_ms = self.server.plane.cluster_ms();
        Writer {
            out: &mut pipeline.output,
            tally: &mut pipeline.tally,
            last_reads: &self.server.last_reads,
            now_ms,
            correction: self.server.plane.correction(),
        }
    }
}
