//! MULTI and EXEC: commands that are queued and then applied as one transaction.
//!
//! EXEC runs the handler of every queued command with keys, which collects its operations. It executes
//! them as one (see `collected`), and encodes each reply from its part of the outcome. A command that
//! logs in or selects a database does so at its place, for the following ones.
//!
//! Commands without keys are not part of the transaction: EXEC runs them after it, and only if no watched key
//! had changed. A refusal that Redis would not make is the reply to EXEC, and no command has an effect.

use bytes::Bytes;
use caskade_base::host::Heavy;
use caskade_base::pool::{Grant, Share};
use caskade_commands::spec::flags;
use caskade_engine::slots::slot_of;
use caskade_kv::STEPS_MAX;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;

use super::bodies::encoded;
use super::collected::{Called, Collected};
use super::command::Command;
use super::context::{Context, GoOn, Handled, Later, Reply, Within};
use super::errors::cross_slot;
use super::{all_keys, audit, auth, monitor};
use crate::access::Session;
use crate::connection::connection_memory::beyond_memory;
use crate::connection::pipeline::LONG_REPLY_BYTES;
use crate::databases::Selected;
use crate::resp::client::{Executed, Queue};
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::reply::{Refusal, write_error};
use crate::resp::waiting::What;
use crate::resp::watched::{Watched, Watches};
use crate::stats::Tally;

/// Maximum commands of one transaction.
const QUEUED_MAX: usize = STEPS_MAX;
/// Commands that change the code of scripts. They run before the transaction if a script follows them in it.
const CODE_CHANGES: [&str; 6] =
    ["function|delete", "function|flush", "function|load", "function|restore", "script|flush", "script|load"];

/// Queues a command in the open transaction.
///
/// # Errors
/// The transaction has too many commands or bytes. It is marked, so that EXEC discards it.
pub(super) fn queue(context: &mut Context<'_>, command: &'static Command, args: Args<'_>) -> Handled {
    let bytes_max = context.server.front_end.limits.message_bytes_max();
    let pool = &context.server.front_end.limits.pool;
    let Some(queue) = &mut context.client.queue else { return Err(without_multi("EXEC")) };
    if queue.spoiled {
        // EXEC discards the transaction whatever follows.
        context.to.status("QUEUED");
        return Ok(Reply::Written);
    }
    let owned = args.to_owned();
    queue.bytes += owned.bytes();
    queue.arguments += args.len();
    if queue.commands.len() >= QUEUED_MAX || queue.bytes > bytes_max {
        queue.spoiled = true;
        return Err("ERR the transaction has too many commands or bytes; nothing was executed".into());
    }
    // The connection goes on, so that its client sees the error of EXEC. Some room is left for its buffers.
    for (needed, share) in [(queue.weight(), Share::Requests), (queue.memory_bytes(), Share::Clients)] {
        let largest = pool.largest(share) - pool.largest(share) / 16;
        if needed > largest {
            *queue = Queue { spoiled: true, ..Queue::default() };
            return Err(format!("ERR {}", beyond_memory(share, needed, largest)).into());
        }
    }
    queue.commands.push((command, owned));
    context.to.status("QUEUED");
    Ok(Reply::Written)
}

/// Handles a command that was rejected before it was queued or run. If it was EXEC, ends the transaction;
/// otherwise marks the transaction, so that EXEC discards it. Returns the error reply.
pub(super) fn not_admitted(
    context: &mut Context<'_>,
    command: Option<&'static Command>,
    refusal: Refusal,
) -> Refusal {
    if command.is_none_or(|command| !command.has(flags::EXECUTES)) {
        if let Some(queue) = &mut context.client.queue {
            queue.spoiled = true;
        } else if command.is_some_and(|command| command.name == "watch") && !is_of_redis(&refusal) {
            context.client.watched.lock().is_incomplete = true;
        }
        return refusal;
    }
    context.client.queue = None;
    context.client.watched = Watched::default();
    let text = refusal.0.strip_prefix(b"ERR ").unwrap_or(&refusal.0);
    format!("EXECABORT Transaction discarded because of: {}", String::from_utf8_lossy(text)).into()
}

/// Returns whether a Redis would reject a command in the same way.
fn is_of_redis(refusal: &Refusal) -> bool {
    ["NO", "MOVED", "CROSSSLOT", "ERR wrong number", "ERR Can't"]
        .iter()
        .any(|it| refusal.0.starts_with(it.as_bytes()))
}

/// Returns whether a command runs at once even if a transaction is open.
pub(super) fn is_immediate(command: &Command) -> bool {
    command.has(flags::IMMEDIATE)
}

pub(super) fn multi(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    if context.client.queue.is_some() {
        return Err("ERR MULTI calls can not be nested".into());
    }
    context.client.queue = Some(Queue::default());
    context.ok()
}

pub(super) fn discard(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    if context.client.queue.take().is_none() {
        return Err(without_multi("DISCARD"));
    }
    context.client.watched = Watched::default();
    context.ok()
}

fn without_multi(name: &str) -> Refusal {
    format!("ERR {name} without MULTI").into()
}

/// State of a queued command before the transaction completes.
pub(super) enum Part {
    /// The reply, or the error, is encoded.
    Written(Vec<u8>),
    /// The reply depends on answers of the transaction.
    Waits(What),
    /// A future computes the reply after the transaction.
    Works(BoxFuture<'static, Later>),
    /// A log-in, and what follows from its outcome.
    LogsIn(BoxFuture<'static, Box<GoOn>>),
}

/// A queued command while EXEC runs.
struct Begun {
    command: &'static Command,
    args: OwnedArgs,
    /// The client at the place of the command.
    client: Identity,
    /// The name that the command gives to the client (HELLO).
    name: Option<String>,
    /// `None` for a command that runs after the transaction.
    part: Option<Part>,
    /// Of a script, for monitors: the commands of its last run.
    called: Option<Called>,
}

/// The user of a connection, its database, and the protocol of its replies.
#[derive(Clone)]
struct Identity {
    session: Session,
    protocol: Protocol,
    database: Selected,
}

impl Identity {
    fn of(context: &Context<'_>) -> Self {
        let client = &context.client;
        Self { session: client.session.clone(), protocol: client.protocol, database: client.database.clone() }
    }

    fn take_on(self, context: &mut Context<'_>) {
        context.client.session = self.session;
        context.client.registered.show_database(self.database.number());
        context.client.database = self.database;
        context.client.protocol = self.protocol;
        context.to.protocol = self.protocol;
    }
}

pub(super) fn exec(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let line = monitor::line_of_exec(context, args);
    match prepare(context) {
        Ok(execution) => Execution { line, ..execution }.begin(context),
        Err(refusal) => {
            monitor::record(context, line);
            Err(refusal)
        }
    }
}

/// Ends the open transaction of the connection, and returns it for its execution.
///
/// # Errors
/// No transaction is open, or it is discarded.
fn prepare(context: &mut Context<'_>) -> Result<Execution, Refusal> {
    let Some(queue) = context.client.queue.take() else { return Err(without_multi("EXEC")) };
    let watched = std::mem::take(&mut *std::mem::take(&mut context.client.watched).lock());
    if context.server.redirects() {
        check_slots(&queue)?;
    }
    if queue.spoiled {
        return Err("EXECABORT Transaction discarded because of previous errors.".into());
    }
    if watched.is_incomplete {
        return Err("EXECABORT Transaction discarded because a WATCH has failed.".into());
    }
    if context.client.order.is_pipelined {
        context.client.order.slice_bytes += queue.bytes;
        context.client.order.queued_weight += queue.weight();
    }
    let (mut collected, commands) = (Collected::default(), || queue.commands.iter().map(|it| it.0));
    collected.work.shows_versions = commands().any(|command| !command.joins_slices);
    collected.work.presence = Some(context.client.order.slice.presence().clone());
    // A subscription begins after the transaction, and must get the messages behind it.
    collected.takes_messages = !commands().any(Command::pushes);
    Ok(Execution {
        collected: Mutex::new(collected),
        scripts: queue.commands.iter().filter(|(command, _)| command.runs_script()).count(),
        waiting: queue.commands.into_iter(),
        begun: Vec::new(),
        watched,
        before: Identity::of(context),
        name: context.client.name.clone(),
        line: None,
    })
}

/// A transaction whose commands begin, one after the other.
struct Execution {
    waiting: std::vec::IntoIter<(&'static Command, OwnedArgs)>,
    /// Number of the scripts among the waiting commands.
    scripts: usize,
    begun: Vec<Begun>,
    collected: Mutex<Collected>,
    watched: Watches,
    /// The client before the transaction: it stays as it is unless the transaction is executed.
    before: Identity,
    name: String,
    /// The line of EXEC, if a monitor wants it.
    line: Option<Bytes>,
}

impl Execution {
    /// Begins the waiting commands, and then the transaction. After a log-in, continues as its user.
    fn begin(mut self, context: &mut Context<'_>) -> Handled {
        while let Some((command, args)) = self.waiting.next() {
            self.scripts -= usize::from(command.runs_script());
            let is_code =
                self.scripts > 0 && CODE_CHANGES.contains(&context.table.name_of(command, args.as_args()));
            let is_now = is_code
                || command.keys.of(args.as_args()).next().is_some()
                || command.has(flags::LOGS_IN)
                || command.name == "select"
                || command.runs_script()
                || command.publishes() && self.collected.get_mut().takes_messages
                || all_keys::concerns(command);
            let part =
                is_now.then(|| part(context, command, args.as_args(), Within::Transaction(&self.collected)));
            match part {
                Some(Part::LogsIn(outcome)) => return Ok(self.continue_after(outcome, command, args)),
                Some(Part::Works(change)) if is_code => {
                    let changed = change.map(|reply| -> Box<GoOn> {
                        Box::new(|_: &mut Context<'_>| Ok(Reply::Soon(ready(reply).boxed())))
                    });
                    return Ok(self.continue_after(changed.boxed(), command, args));
                }
                part => self.add(context, command, args, part),
            }
        }
        if context.client.order.is_pipelined { self.join_slice(context) } else { Ok(self.submit(context)) }
    }

    /// Starts a transaction beside other commands of its connection. All its commands have begun.
    fn join_slice(self, context: &mut Context<'_>) -> Handled {
        let order = &mut context.client.order;
        let committed =
            self.collected.into_inner().join_slice(context.server, &order.slice, &mut order.in_flight)?;
        let reply = complete(context, self.begun);
        let protocol = context.to.protocol;
        Ok(Reply::Soon(Box::pin(async move {
            match committed.await {
                Ok(()) => reply.await,
                refused => encoded(protocol, |_, _| refused),
            }
        })))
    }

    fn add(
        &mut self,
        context: &mut Context<'_>,
        command: &'static Command,
        args: OwnedArgs,
        part: Option<Part>,
    ) {
        let client = Identity::of(context);
        context.to.protocol = client.protocol;
        // The commands before it that show the name run later.
        let named = std::mem::replace(&mut context.client.name, self.name.clone());
        let name = Some(named).filter(|name| *name != self.name);
        let called = self.collected.get_mut().called.take();
        self.begun.push(Begun { command, args, client, name, part, called });
    }

    fn continue_after(
        mut self,
        outcome: BoxFuture<'static, Box<GoOn>>,
        command: &'static Command,
        args: OwnedArgs,
    ) -> Reply {
        Reply::Then(Box::pin(async move {
            let rest = outcome.await;
            let go_on: Box<GoOn> = Box::new(move |context: &mut Context<'_>| {
                let part = apart(context, Within::Transaction(&self.collected), |context| rest(context));
                self.add(context, command, args, Some(part));
                self.begin(context)
            });
            go_on
        }))
    }

    fn submit(self, context: &Context<'_>) -> Reply {
        let Self { begun, collected, watched, before, line, .. } = self;
        let server = context.server.clone();
        Reply::Then(Box::pin(async move {
            // Redis serves blocked clients before the next command, and they may change a watched key.
            let blocking = server.plane.blocking();
            if blocking.has_turns() && !watched.versions.is_empty() {
                blocking.after_turns().await;
            }
            let is_executed = collected.into_inner().execute(&server, watched).await;
            let go_on: Box<GoOn> = Box::new(move |context: &mut Context<'_>| {
                if line.is_some() && is_executed == Ok(true) {
                    show(context, &begun);
                }
                monitor::record(context, line);
                if is_executed == Ok(true) {
                    return Ok(Reply::Later(complete(context, begun)));
                }
                before.take_on(context);
                is_executed?;
                context.to.null_array();
                Ok(Reply::Written)
            });
            go_on
        }))
    }
}

/// Shows the commands of a transaction that was executed to the monitors.
fn show(context: &Context<'_>, begun: &[Begun]) {
    for Begun { command, args, called, client, .. } in begun {
        monitor::show_in(client.database.number(), context, command, args.as_args());
        if let Some(called) = called {
            std::mem::take(&mut *called.lock()).record(context.server.plane.monitors());
        }
    }
}

/// Runs the queued commands without keys, after the transaction. Returns the reply to EXEC.
fn complete(context: &mut Context<'_>, begun: Vec<Begun>) -> BoxFuture<'static, Later> {
    // Tells the commands that they run within EXEC. Without keys they add no step.
    let collected = Mutex::default();
    let now = Identity::of(context);
    let complete = |Begun { command, args, client, name, part: begun, .. }: Begun| {
        let (args, protocol) = (args.as_args(), client.protocol);
        if let Some(name) = name {
            context.client.name = name;
        }
        let part = begun.unwrap_or_else(|| {
            client.take_on(context);
            part(context, command, args, Within::Transaction(&collected))
        });
        (context.table.name_of(command, args), protocol, part)
    };
    let parts: Vec<(&'static str, Protocol, Part)> = begun.into_iter().map(complete).collect();
    now.take_on(context);
    let (executed, protocol) = (context.client.executed.clone(), context.to.protocol);
    let (host, heavy) = (context.server.host.clone(), Heavy::default());
    let (mark, memory) = (heavy.clone(), context.server.front_end.limits.pool.grant(Share::Work));
    let encoded = async move {
        let (mut out, mut tally) = Later::default();
        let mut to = Encoder::new(&mut out, protocol);
        to.array(parts.len());
        tally.commands += parts.len() as u64;
        write_parts(parts, &mut to, &mut tally, &executed, (&mark, memory)).await;
        (out, tally)
    };
    Box::pin(async move { heavy.run(&host, encoded).await })
}

/// Checks that the keys of all queued commands are of one slot, as Redis Cluster does.
///
/// # Errors
/// The keys are of several slots.
fn check_slots(queue: &Queue) -> Result<(), Refusal> {
    let mut slots = queue.commands.iter().flat_map(|(command, args)| {
        let args = args.as_args();
        command.keys.of(args).map(move |index| slot_of(args.get(index)))
    });
    match slots.next() {
        Some(first) if slots.any(|slot| slot != first) => Err(cross_slot()),
        _ => Ok(()),
    }
}

/// Runs the handler of a command that is a part of something larger.
pub(super) fn part(
    context: &mut Context<'_>,
    command: &'static Command,
    args: Args<'_>,
    within: Within<'_>,
) -> Part {
    apart(context, within, |context| {
        // The user's permissions may have changed since the command was queued.
        auth::check(command, context, args)?;
        if matches!(within, Within::Script(_)) {
            monitor::note_call(context, command, args);
        }
        audit::run(command, context, args)
    })
}

/// Runs a handler whose reply is a part of another one.
fn apart(
    context: &mut Context<'_>,
    within: Within<'_>,
    run: impl FnOnce(&mut Context<'_>) -> Handled,
) -> Part {
    let mut out = Vec::new();
    let protocol = context.to.protocol;
    let mut inner = Context {
        table: context.table,
        server: context.server,
        client: &mut *context.client,
        to: Encoder::new(&mut out, protocol),
        tally: &mut *context.tally,
        within: Some(within),
    };
    match run(&mut inner) {
        Ok(Reply::One(ticket, shape)) => Part::Waits(What::One(ticket, shape)),
        Ok(Reply::Many(tickets, gather)) => Part::Waits(What::Many(tickets, gather)),
        Ok(Reply::Later(future) | Reply::Soon(future)) => Part::Works(future),
        Ok(Reply::Then(outcome)) => Part::LogsIn(outcome),
        Ok(Reply::Written | Reply::Close) => Part::Written(out),
        Err(refusal) => {
            out.clear();
            write_error(&refusal.0, &mut Encoder::new(&mut out, protocol), context.tally);
            Part::Written(out)
        }
    }
}

async fn write_parts(
    parts: Vec<(&'static str, Protocol, Part)>,
    to: &mut Encoder<'_>,
    tally: &mut Tally,
    executed: &Executed,
    (heavy, mut memory): (&Heavy, Grant),
) {
    for (name, protocol, part) in parts {
        // Each answer returns its memory when it is encoded.
        if to.out.len() > LONG_REPLY_BYTES {
            memory.set(to.out.len() as u64);
        }
        let errors = tally.errors;
        to.protocol = protocol;
        match part {
            Part::Written(bytes) => {
                // `part` has counted its error already.
                let failed = bytes.starts_with(b"-");
                to.out.extend_from_slice(&bytes);
                executed.lock().push((name, failed));
                continue;
            }
            Part::Waits(mut what) => {
                std::future::poll_fn(|cx| what.poll_settled(cx)).await;
                if what.is_long() || to.out.len() > LONG_REPLY_BYTES {
                    heavy.leave_thread().await;
                }
                to.out.reserve(what.answer_bytes());
                what.encode(to, tally);
            }
            Part::Works(future) => {
                let (bytes, counted) = future.await;
                if bytes.len() > LONG_REPLY_BYTES {
                    heavy.leave_thread().await;
                }
                to.out.extend_from_slice(&bytes);
                tally.merge(counted);
            }
            // Log-ins have ended before the transaction.
            Part::LogsIn(_) => {}
        }
        executed.lock().push((name, tally.errors > errors));
    }
}
