//! The Redis protocol of one connection: parses commands, starts their handlers, and encodes their replies.

mod counting;
mod holds;
mod listening;
mod reads;
mod strangers;

use std::future::Future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use caskade_base::channels::Subscriber;
use caskade_base::databases::DirectoryUser;
use caskade_base::exchange::Ticket;
use caskade_data::{Delivery, InFlight, Slice};
use caskade_engine::replicated::PREFETCH_GROUP;
use smallvec::SmallVec;
use tokio::sync::watch;

use self::counting::{asked, ended};
use self::strangers::{PROTECTED, is_http};
use super::caching::Seen;
use super::client::{Client, Fate, Queue};
use super::commands::{self, Command, Context, Handled, Reply, TABLE};
use super::encoder::Encoder;
use super::interrupts::{arrived, overrun, sighted};
use super::operator::{Operator, unproven};
use super::parser::{Batch, Bounds, Parser};
use super::reply::{count_read, encode_many, encode_one, large_value, write_error};
use super::sequence::{self, is_ready};
use super::state::ServerState;
use super::waiting::{Counted, Waiting, What};
use crate::clients::departure::Departure;
use crate::connection::order::Order;
use crate::connection::pause::PauseCheck;
use crate::connection::pipeline::{Pending, answer_of};
use crate::connection::protocol::{Accepted, ClientProtocol, Halt, Interrupt, Place};
use crate::connection::shared_state::StateCheck;
use crate::context::FrontEndContext;
use crate::databases::Selected;
use crate::node::Node;
use crate::stats::{Ended, Tally};

type Pipeline = crate::connection::pipeline::Pipeline<Waiting>;

/// The Redis state of a connection.
pub(super) struct Resp {
    server: Arc<ServerState>,
    client: Client,
    /// The connection as a change of the databases sees it.
    user: DirectoryUser,
    parser: Parser,
    batch: Batch,
    /// See [`ClientProtocol::unreserved`].
    unreserved: u64,
    /// Whether the batch has the EXEC of a transaction that was open before it.
    ends_transaction: bool,
    pause: PauseCheck,
    /// Set on a connection beyond the limit on clients: only an operator may use it.
    operator: Option<Operator>,
    /// Command that was started last.
    latest: Option<&'static Command>,
    /// Popped elements whose replies are in the output.
    deliveries: Vec<Delivery>,
    /// Whether the next command has let the blocked clients of its keys go first.
    has_yielded: bool,
    /// The commands that still take the ordinary path, because a read was too large or too cold.
    ordinary_reads: u8,
    /// Whether the client has given up, so that no blocking command may start.
    is_gone: bool,
    /// Changes of the users since the subscriptions were checked.
    users: watch::Receiver<u64>,
    state_check: StateCheck,
}

/// A started command whose reply is not encoded yet.
struct Asked {
    /// Bytes of the arguments.
    bytes: usize,
    /// Number of claims that the command holds.
    claims: usize,
    /// Whether the reply is dropped (CLIENT REPLY).
    muted: bool,
    /// `None` if the command is not counted.
    command: Option<Counted>,
    /// Keys of the command, if the client caches values.
    seen: Option<Box<Seen>>,
}

impl ClientProtocol for Resp {
    const NAME: &'static str = "Redis client";
    const TOO_MANY: &'static str = "-ERR max number of clients reached\r\n";
    const OPERATORS: bool = true;
    const PROTECTED: &'static str = PROTECTED;

    type State = ServerState;
    type Reply = Waiting;

    fn state(node: Arc<dyn Node>, context: FrontEndContext) -> ServerState {
        ServerState::new(node, context)
    }

    fn context(state: &ServerState) -> &FrontEndContext {
        &state.front_end
    }

    fn new(server: Arc<ServerState>, accepted: Accepted) -> Self {
        let Accepted { peer, local, place } = accepted;
        server.referrals.arrivals.note_connection(peer.ip());
        let id = server.next_client.fetch_add(1, Ordering::Relaxed);
        let shown = local.map(|addr| addr.to_string()).unwrap_or_default();
        let (database, user) = Selected::new(&server.directory);
        let client = Client {
            local: local.map(|addr| addr.ip().to_canonical()),
            is_of_sentinel: place == Place::Sentinel,
            order: Order { is_wanted: server.ordered_pipelines, ..Order::default() },
            ..Client::new(server.clients.register(id, peer, shown), database, server.access().session())
        };
        Self {
            operator: (place == Place::Operator).then(Operator::new),
            parser: Parser::new(Bounds::of(&server.front_end.limits)),
            pause: PauseCheck::new(&server.directory),
            users: server.access().changes(),
            server,
            client,
            user,
            batch: Batch::default(),
            unreserved: 0,
            ends_transaction: false,
            latest: None,
            deliveries: Vec::new(),
            has_yielded: false,
            ordinary_reads: 0,
            is_gone: false,
            state_check: StateCheck::default(),
        }
    }

    fn has_ended(&self) -> bool {
        self.client.session.has_ended()
    }

    fn is_background(&self) -> bool {
        self.client.name == caskade_api::pacer::BACKGROUND_CLIENT
    }

    fn orders_by_key(&self) -> bool {
        !self.client.order.is_wanted || self.client.readonly
    }

    fn is_admitted(&self) -> bool {
        self.server.access().is_admitted(&self.client.session)
    }

    fn killed(&self) -> impl Future<Output = ()> + Send {
        let (ended, subscriber) = (self.client.registered.until_ended(), &self.client.subscriber);
        async move {
            tokio::select! {
                biased;
                () = ended => {}
                () = overrun(subscriber) => {}
            }
        }
    }

    async fn interrupted(&mut self, halt: Halt, may_read: bool) -> Interrupt {
        tokio::select! {
            biased;
            () = self.client.registered.until_woken() => {
                if self.client.registered.is_ended() { Interrupt::Killed } else { Interrupt::Resume }
            }
            () = arrived(&self.client.subscriber) => {
                let is_overrun = self.client.subscriber.as_ref().is_some_and(Subscriber::is_overrun);
                if is_overrun { Interrupt::Killed } else { Interrupt::Resume }
            }
            () = sighted(&self.client.monitor) => Interrupt::Resume,
            () = unproven(&self.operator), if may_read => Interrupt::Unproven,
            () = self.pause.changed(&self.server.plane), if halt == Halt::Paused => Interrupt::Resume,
        }
    }

    fn begin(&mut self) {
        self.pause.update();
    }

    fn has_failed_write(&self) -> bool {
        self.client.order.is_broken || self.state_check.has_failed()
    }

    fn forget_failures(&mut self) {
        self.client.order.is_broken = false;
        self.client.order.has_waited = false;
        self.state_check.forget_failure();
    }

    fn end(&mut self, halt: Halt) -> Halt {
        self.client.order.end_starts(&self.server.sequencer, &self.server.front_end.limits, halt)
    }

    fn wanted(&self, input: &BytesMut) -> usize {
        self.parser.wanted(input)
    }

    fn parse(&mut self, input: &mut BytesMut, pipeline: &mut Pipeline) -> bool {
        self.client.order.unparsed_bytes = input.len();
        if !self.batch.is_done() {
            return true;
        }
        self.parser.trust(self.is_admitted());
        let parsed = self.parser.parse(input, &mut self.batch);
        self.ends_transaction = self.client.queue.is_some() && self.batch.has_command(b"exec");
        self.unreserved = self.parsed_weight();
        if let Err(error) = parsed {
            if !self.batch.is_done() {
                // The commands before the error run first. The parser returns the error again at the next
                // call.
                return true;
            }
            self.refuse(&error.to_string(), pipeline);
            return false;
        }
        self.client.order.unparsed_bytes = input.len();
        !self.batch.is_done()
    }

    fn start(&mut self, pipeline: &mut Pipeline) -> ControlFlow<Halt> {
        let Some(args) = self.batch.current() else { return ControlFlow::Continue(()) };
        if self.client.blocked.is_some() {
            return ControlFlow::Break(Halt::Blocked);
        }
        // A slow command must not keep popped elements in the output, because their client may leave.
        if !self.deliveries.is_empty() {
            return ControlFlow::Break(Halt::GoOn);
        }
        // Mostly a client repeats a command.
        let repeated = self.latest.filter(|latest| args.get(0).eq_ignore_ascii_case(latest.name.as_bytes()));
        let command = repeated.or_else(|| TABLE.find(args).filter(|command| self.client.knows(command)));
        self.latest = command;
        // A web page can make a browser send commands in the body of an HTTP request: none of them may run.
        if is_http(command, args) {
            self.server.front_end.stats.http_request(Self::NAME, self.client.peer);
            pipeline.closing = true;
            return ControlFlow::Continue(());
        }
        if self.is_gone && self.client.queue.is_none() && command.is_some_and(|command| command.blocks(args))
        {
            pipeline.closing = true;
            return ControlFlow::Continue(());
        }
        let (server, session) = (&self.server, &self.client.session);
        if self.operator.as_mut().is_some_and(|operator| !operator.admits(server, session, command, args)) {
            self.refuse_client(pipeline);
            return ControlFlow::Continue(());
        }
        let at_hand = (self.server.as_ref(), &self.client);
        let is_paused =
            self.pause.seen.is_some_and(|pause| commands::is_paused(pause, at_hand, command, args));
        self.client.registered.show_as_paused(is_paused);
        if is_paused {
            return ControlFlow::Break(Halt::Paused);
        }
        if self.is_held(command, pipeline) {
            return ControlFlow::Break(if pipeline.is_empty() { Halt::Alone } else { Halt::MustWait });
        }
        // The node may have caught up since the connection looked at its session.
        if self.has_ended() {
            return ControlFlow::Continue(());
        }
        self.client.is_untouched = commands::is_untouched(&self.server, &self.client, command);
        if self.client.is_untouched && !(pipeline.is_empty() && self.client.order.slice.is_empty()) {
            return ControlFlow::Break(Halt::MustWait);
        }
        if command.is_some_and(|it| pipeline.is_empty() && self.answer_reads(it, pipeline)) {
            return ControlFlow::Continue(());
        }
        let Some(args) = self.batch.current() else { return ControlFlow::Continue(()) };
        let has_next = self.batch.has_next() || self.client.order.unparsed_bytes > 0;
        sequence::check(
            (command, args, has_next && !self.client.is_untouched),
            (&self.server, &mut self.client),
            pipeline,
        )?;
        let yields = |command| sequence::yields(command, args, &self.server, &self.client);
        if command.is_some() && !std::mem::take(&mut self.has_yielded) && command.is_some_and(yields) {
            (self.client.follows_writes, self.client.order.is_pipelined) = (false, false);
            return ControlFlow::Break(if pipeline.is_empty() { Halt::Alone } else { Halt::MustWait });
        }
        // In other databases the arguments are not the stored keys.
        if let Some(command) = command.filter(|_| self.client.database.is_plain()) {
            self.prefetch(command);
        }
        self.start_next(command, pipeline);
        ControlFlow::Continue(())
    }

    /// Runs the current command to its end before any other starts. No command is in flight.
    async fn run_alone(&mut self, pipeline: &mut Pipeline) {
        let Some(command) = self.batch.current().map(|args| TABLE.find(args)) else { return };
        let unready = match self.end_hold(command).await {
            Some(Ok(())) => return,
            held => held.and_then(Result::err),
        };
        let Some(args) = self.batch.current() else { return };
        if unready.is_none()
            && command.is_some_and(|command| !command.is_barrier(args) || command.blocks(args))
        {
            self.has_yielded = true;
            return sequence::after_turns(&self.server).await;
        }
        let (begin, errors) = (pipeline.output.len(), pipeline.tally.errors);
        let mut at_hand = context(&self.server, &mut self.client, &mut pipeline.output, &mut pipeline.tally);
        let key = command.and_then(|command| commands::key_for_slowlog(&at_hand, command, args));
        let mut handled = match unready {
            Some(failure) => commands::reject(command, &mut at_hand, failure.into()),
            None => commands::handle(command, &mut at_hand, args),
        };
        let (muted, seen) = (self.client.mute(command), self.client.seen.take());
        let asked = asked(&mut pipeline.tally, self.client.fate, command, args, key);
        let bytes = args.bytes_all();
        self.batch.advance();
        while let Ok(Reply::Then(found_out)) = handled {
            let go_on = found_out.await;
            let (output, tally) = (&mut pipeline.output, &mut pipeline.tally);
            handled = go_on(&mut context(&self.server, &mut self.client, output, tally));
        }
        // A script with many arguments is a slice by itself.
        self.end(Halt::GoOn);
        let name = command.map_or("", |command| command.name);
        if let Err(refusal) = &handled {
            self.client.order.note_refusal(name, refusal);
        }
        match handled {
            Ok(Reply::Later(future) | Reply::Soon(future)) => {
                let (bytes, tally) = future.await;
                self.client.order.note_reply(name, &bytes, tally.failures);
                // As in Redis, a client that publishes to itself gets the message before the reply.
                self.push_published(pipeline);
                if !muted {
                    pipeline.push_encoded(bytes, &self.server.front_end.limits.pool);
                }
                pipeline.tally.merge(tally);
                pipeline.answered += 1;
                let errors = errors + self.note_queued(pipeline);
                self.client.end_tracked(seen, pipeline.tally.errors > errors);
                self.note(pipeline, asked, pipeline.read_at, ended(pipeline, errors));
            }
            handled => {
                self.client.order.in_flight = InFlight::Closed;
                let from = Asked { bytes, claims: 0, muted, command: asked, seen };
                let asked = self.take_reply(handled, begin, Vec::new(), from, pipeline);
                let rejected = self.client.fate == Fate::Rejected;
                let ended = if rejected { Ended::Rejected } else { ended(pipeline, errors) };
                self.note(pipeline, asked, pipeline.read_at, ended);
            }
        }
    }

    fn encode(&mut self, pending: Pending<Waiting>, pipeline: &mut Pipeline) {
        if pending.reply.what.is_long() {
            let what = pending.reply.what.encoded_aside(&self.server, self.client.protocol);
            return pipeline.put_back(pending.since, Waiting { what, ..pending.reply });
        }
        let (begin, errors) = (pipeline.output.len(), pipeline.tally.errors);
        let (mut since, Waiting { mut muted, asked, seen, what, .. }) = (pending.since, pending.reply);
        let blocked = self.client.blocked.take();
        pipeline.tally.failures = 0;
        if let Some(blocked) = &blocked {
            match blocked.0.delivery.lock().take() {
                Some(_returned) if blocked.0.is_gone() => (muted, pipeline.closing) = (true, true),
                delivery => self.deliveries.extend(delivery),
            }
            // The wait is no latency of the node, for this command or those behind it.
            since = pipeline.read_clock();
            pipeline.read_at = since;
        }
        if let What::One(Ticket::Ready(answer), shape) = &what
            && let Some(value) = large_value(answer, *shape).filter(|_| !muted)
        {
            self.write_large(value, pipeline);
            self.client.end_tracked(seen, false);
            return self.note(pipeline, asked, since, Ended::Done);
        }
        match what {
            What::Computed(computed) if !muted => {
                let ((bytes, tally), _memory) = *computed;
                pipeline.tally.merge(tally);
                pipeline.push_encoded(bytes, &self.server.front_end.limits.pool);
            }
            what => what
                .encode(&mut Encoder::new(&mut pipeline.output, self.client.protocol), &mut pipeline.tally),
        }
        if let Some(Counted { name, .. }) = asked.as_ref().filter(|_| pipeline.tally.errors > errors) {
            self.client.order.note_reply(name, &pipeline.output[begin..], pipeline.tally.failures);
        }
        let is_exec = asked.as_ref().is_some_and(|asked| asked.name == "exec");
        let errors = errors + if is_exec { self.note_queued(pipeline) } else { 0 };
        self.client.end_tracked(seen, pipeline.tally.errors > errors);
        self.note(pipeline, asked, since, ended(pipeline, errors));
        // The client would take the next reply for the missing one.
        pipeline.closing |= blocked.is_some() && pipeline.output_len() == begin;
        if muted {
            pipeline.output.truncate(begin);
        }
        // Those that have waited for this reply come before the next one.
        self.push_invalid(pipeline);
    }

    fn sent(&mut self) {
        if !self.deliveries.is_empty() {
            self.deliveries.drain(..).for_each(Delivery::confirm);
        }
    }

    fn has_popped(&self) -> bool {
        !self.deliveries.is_empty()
            || self.client.blocked.as_ref().is_some_and(|blocked| blocked.0.delivery.lock().is_some())
    }

    fn hang_up(&mut self, departure: Departure) {
        self.is_gone |= departure == Departure::Gone;
        if departure != Departure::Dismissed {
            self.client.order.slice.presence().end();
        }
        self.client.blocked.iter().for_each(|blocked| blocked.0.hang_up(departure));
    }

    fn holds_messages(&self) -> bool {
        self.has_unchecked_messages()
    }

    async fn check_listener(&mut self, pipeline: &mut Pipeline) {
        if self.server.node.wait_current(true).await.is_err() {
            self.end_listening(pipeline);
        }
    }

    fn push_messages(&mut self, pipeline: &mut Pipeline) {
        self.push_invalid(pipeline);
        self.push_published(pipeline);
    }

    fn is_listening(&self) -> bool {
        self.client.subscriber.is_some() || self.client.monitor.is_some()
    }

    fn refuse(&mut self, error: &str, pipeline: &mut Pipeline) {
        tracing::debug!(client = %self.client.peer, %error, "client input refused");
        let text = format!("ERR {error}");
        let mut bytes = Vec::new();
        let mut to = Encoder::new(&mut bytes, self.client.protocol);
        write_error(text.as_bytes(), &mut to, &mut pipeline.tally);
        add_written(pipeline, &bytes, 0);
        // Its memory must not wait for a client that reads slowly.
        self.client.queue = None;
        self.batch = Batch::default();
        pipeline.closing = true;
    }

    fn refuse_client(&mut self, pipeline: &mut Pipeline) {
        self.server.front_end.stats.connection_refused();
        add_written(pipeline, Self::TOO_MANY.as_bytes(), 0);
        pipeline.closing = true;
    }

    fn bytes(&self, pipeline: &Pipeline) -> usize {
        self.batch.bytes()
            + self.parser.bytes()
            + self.client.queue.as_ref().map_or(0, Queue::memory_bytes) as usize
            + pipeline.replies().map(Waiting::bytes).sum::<usize>()
    }

    fn weight(&self, pipeline: &Pipeline) -> u64 {
        let parsed = if self.unreserved == 0 { self.parsed_weight() } else { 0 };
        // An EXEC in a slice has the weight of its queue.
        let sliced = if pipeline.is_empty() { 0 } else { self.client.order.queued_weight };
        parsed + sliced + pipeline.replies().map(Waiting::weight).sum::<u64>()
    }

    fn parsed_weight(&self) -> u64 {
        self.batch.weight()
            + self.client.queue.as_ref().filter(|_| self.may_execute()).map_or(0, Queue::weight)
    }

    fn unreserved(&mut self) -> &mut u64 {
        &mut self.unreserved
    }

    fn held_bytes(&self) -> u64 {
        let parsed = if self.unreserved == 0 { 0 } else { self.batch.bytes() };
        let queue = self.client.queue.as_ref().filter(|_| self.unreserved > 0 || !self.may_execute());
        (parsed + self.parser.bytes()) as u64 + queue.map_or(0, Queue::memory_bytes)
    }

    fn is_in_transaction(&self) -> bool {
        self.client.queue.is_some() && !self.may_execute()
    }

    fn is_blocked(&self, halt: Halt) -> bool {
        self.client.blocked.is_some()
            || halt == Halt::Alone && self.latest.is_some_and(|next| matches!(next.name, "wait" | "waitaof"))
    }

    fn slice(&self) -> &Slice {
        &self.client.order.slice
    }

    fn waiting_bytes(&self, pipeline: &Pipeline) -> usize {
        match pipeline.newest() {
            Some(Waiting { what: What::Encoded(bytes), .. }) => bytes.len(),
            _ => 0,
        }
    }

    fn release(&mut self) {
        self.parser.give_back();
        self.batch.give_back();
    }

    fn user(&self) -> &DirectoryUser {
        &self.user
    }

    fn show(&self, input_bytes: usize, pipeline: &Pipeline) {
        // A blocking command follows the numbering of the databases by itself.
        if pipeline.is_empty() || self.client.blocked.is_some() {
            self.user.leave();
        }
        self.client.show();
        self.client.registered.show(|shown| {
            shown.active = pipeline.read_at;
            shown.query_bytes = input_bytes;
            shown.output_bytes = pipeline.output_len();
            shown.waiting = pipeline.len();
        });
    }
}

impl Resp {
    /// Returns whether the open transaction may be executed without further input.
    fn may_execute(&self) -> bool {
        self.ends_transaction && !self.batch.is_done()
    }

    #[inline]
    fn push_invalid(&self, pipeline: &mut Pipeline) {
        if self.client.registered.inbox.has_some() && !pipeline.is_output_full() {
            let invalid = self.client.registered.inbox.take();
            let mut to = Encoder::new(&mut pipeline.output, self.client.protocol);
            commands::write_invalid(&invalid, &self.client, &mut to);
        }
    }

    /// Announces the keys of a group of commands, assuming that they are like its first one. A single
    /// command gains, too: its partition and its record are loaded at the same time.
    fn prefetch(&self, command: &Command) {
        let mut group = self.batch.group(PREFETCH_GROUP).peekable();
        let Some(index) = group.peek().and_then(|args| command.keys.of(*args).next()) else { return };
        let keys: SmallVec<_, PREFETCH_GROUP> = group.map(|args| args.get(index)).collect();
        self.server.plane.prefetch(&keys, !command.writes());
    }

    /// Starts the current command of the batch.
    fn start_next(&mut self, command: Option<&'static Command>, pipeline: &mut Pipeline) {
        let Some(args) = self.batch.current() else { return };
        // While earlier replies are pending, this reply must not enter the output: it is encoded aside.
        let aside = !pipeline.is_empty();
        let mut scratch = Vec::new();
        let output = if aside { &mut scratch } else { &mut pipeline.output };
        let begin = output.len();
        let (began, errors) = (pipeline.clock, pipeline.tally.errors);
        let mut context = context(&self.server, &mut self.client, output, &mut pipeline.tally);
        let key = command.and_then(|command| commands::key_for_slowlog(&context, command, args));
        let handled = commands::handle(command, &mut context, args);
        let (muted, seen) = (self.client.mute(command), self.client.seen.take());
        let asked = asked(&mut pipeline.tally, self.client.fate, command, args, key);
        let claims = &mut pipeline.claims;
        let claimed =
            command.map_or(0, |it| sequence::note_start((it, args), &handled, &mut self.client, claims));
        let bytes = args.bytes_all();
        self.batch.advance();
        let from = Asked { bytes, claims: claimed, muted, command: asked, seen };
        if let Some(asked) = self.take_reply(handled, begin, scratch, from, pipeline) {
            let rejected = self.client.fate == Fate::Rejected;
            let ended = if rejected { Ended::Rejected } else { ended(pipeline, errors) };
            self.note(pipeline, Some(asked), began, ended);
        }
    }

    /// Writes a reply, or adds it to the pending ones. Returns its command if that has ended.
    fn take_reply(
        &mut self,
        handled: Handled,
        begin: usize,
        mut scratch: Vec<u8>,
        from: Asked,
        pipeline: &mut Pipeline,
    ) -> Option<Counted> {
        let (aside, errors) = (!pipeline.is_empty(), pipeline.tally.errors);
        let output = if aside { &mut scratch } else { &mut pipeline.output };
        let mut to = Encoder::new(output, self.client.protocol);
        let what = match handled {
            Ok(Reply::One(Ticket::Ready(answer), shape)) if !aside => {
                match large_value(&answer, shape).filter(|_| !from.muted) {
                    Some(value) => self.write_large(value, pipeline),
                    None => encode_one(answer, shape, &mut to, &mut pipeline.tally),
                }
                None
            }
            Ok(Reply::Many(tickets, gather)) if !aside && tickets.iter().all(is_ready) => {
                encode_many(tickets.into_iter().map(answer_of), gather, &mut to, &mut pipeline.tally);
                None
            }
            Ok(Reply::One(ticket, shape)) => Some(What::One(ticket, shape)),
            Ok(Reply::Many(tickets, gather)) => Some(What::Many(tickets, gather)),
            Ok(Reply::Later(future)) => Some(What::task(&self.server, future)),
            Ok(Reply::Soon(future)) => Some(What::Soon(future)),
            Ok(Reply::Written | Reply::Then(_)) => None,
            Ok(Reply::Close) => {
                // Whoever has seen the reply may rely on the end of the connection.
                self.client.registered.inbox.close();
                pipeline.closing = true;
                None
            }
            Err(refusal) => {
                to.out.truncate(begin);
                write_error(&refusal.0, &mut to, &mut pipeline.tally);
                None
            }
        };
        let Asked { bytes, claims, muted, command, seen } = from;
        match what {
            Some(what) => {
                let reply = Waiting { muted, asked: command, args_bytes: bytes, seen, what };
                pipeline.push(claims, self.client.blocked.is_none().into(), reply);
                return None;
            }
            None if muted => {
                // A reply that was encoded aside is dropped together with `scratch`.
                pipeline.output.truncate(if aside { pipeline.output.len() } else { begin });
            }
            None if aside => add_written(pipeline, &scratch, 1),
            None => pipeline.answered += 1,
        }
        self.client.end_tracked(seen, pipeline.tally.errors > errors);
        command
    }

    /// Writes a large value as a reply, without copying it.
    fn write_large(&self, value: Bytes, pipeline: &mut Pipeline) {
        count_read(true, &mut pipeline.tally);
        Encoder::new(&mut pipeline.output, self.client.protocol).begin_bulk(value.len());
        self.server.front_end.limits.pool.forgo_encoding(&value);
        pipeline.push_large(value, b"\r\n");
    }
}

/// Appends a complete reply: to the output, or behind the pending replies.
fn add_written(pipeline: &mut Pipeline, bytes: &[u8], commands: u64) {
    match pipeline.newest_mut() {
        None => {
            pipeline.output.extend_from_slice(bytes);
            pipeline.answered += commands;
        }
        Some(Pending { reply: Waiting { what: What::Encoded(before), .. }, commands: counted, .. }) => {
            before.extend_from_slice(bytes);
            *counted += commands;
        }
        Some(_) => pipeline.push(0, commands, Waiting::encoded(bytes.to_vec())),
    }
}

/// Creates the context for a handler.
fn context<'a>(
    server: &'a Arc<ServerState>,
    client: &'a mut Client,
    output: &'a mut Vec<u8>,
    tally: &'a mut Tally,
) -> Context<'a> {
    let to = Encoder::new(output, client.protocol);
    Context { table: &TABLE, server, client, to, tally, within: None }
}
