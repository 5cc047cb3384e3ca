//! `EVAL` and its kin: Lua scripts as transactions.
//!
//! A script runs in a workspace of the transaction driver, and its effects are committed together. So it is
//! linearizable, its writes are durable together or not at all, and one that is ended has changed nothing. A
//! short script whose declared keys this node has at hand runs at once. The driver runs every other one.

use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caskade_base::exchange::{Ticket, abandoned};
use caskade_base::pool::{Part, READ_COPIES};
use caskade_data::{Abort, Body, Committed, InFlight, Output, SharedWorkspace};
use caskade_kv::{Failure, Reply};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::bodies::{abort, encoded, output, ran};
use super::calls::{Caller, Calls};
use super::context::{Context, Handled, Later, Reply as Handle, Within, later};
use super::errors::{integer, syntax_error};
use super::other_nodes;
use crate::monitor::ScriptLines;
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::parser::Args;
use crate::resp::reply::{Refusal, encode_reply};
use crate::resp::scripts::{Call, SHORT_RUN};
use crate::resp::state::ServerState;
use crate::script::{Habit, Program, Script, Void};
use crate::stats::Tally;

/// Bytes of arguments up to which an interpreter copies them without a grant.
const UNRESERVED_ARGUMENTS_BYTES: usize = 256 << 10;
/// Upper bound of the scripts for which one command asks other nodes at a time.
const SEARCHES_MAX: usize = 64;
const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// `EVAL script numkeys [key ...] [arg ...]`
pub(super) fn eval(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let script = context.server.scripts.add(args.get(1));
    start(context, args, false, ready(of_script(script)))
}

/// `EVAL_RO script numkeys [key ...] [arg ...]`
pub(super) fn eval_ro(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let script = context.server.scripts.add(args.get(1));
    start(context, args, true, ready(of_script(script)))
}

/// `EVALSHA sha1 numkeys [key ...] [arg ...]`
pub(super) fn evalsha(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    start_by_digest(context, args, false)
}

/// `EVALSHA_RO sha1 numkeys [key ...] [arg ...]`
pub(super) fn evalsha_ro(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    start_by_digest(context, args, true)
}

fn start_by_digest(context: &mut Context<'_>, args: Args<'_>, only_reads: bool) -> Handled {
    if let Some(script) = context.server.scripts.find(args.get(1)) {
        return start(context, args, only_reads, ready(of_script(script)));
    }
    let (server, sha) = (Arc::clone(context.server), args.bytes(1));
    let find = async move { of_script(other_nodes::find_script(&server, sha).await.ok_or(NO_SCRIPT)?) };
    start(context, args, only_reads, find.boxed())
}

/// `SCRIPT LOAD script`
pub(super) fn load(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    // It has joined a pipeline because the script was loaded, and so precedes a flush by another client.
    if context.client.order.is_pipelined {
        context.to.bulk(Script::new(args.bytes(2)).sha.as_bytes());
        return Ok(Handle::Written);
    }
    let (server, source) = (Arc::clone(context.server), Bytes::copy_from_slice(args.get(2)));
    let loaded = async move {
        read_only(&source)?;
        let script = Script::new(source);
        server.scripts.compile(script.clone()).await.map_err(Refusal::from)?;
        other_nodes::load_script(&server, script.source).await?;
        Ok(script.sha)
    };
    later(context, loaded, |sha, to| to.bulk(sha.as_bytes()))
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`
pub(super) fn exists(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (server, digests) =
        (Arc::clone(context.server), Vec::from_iter((2..args.len()).map(|it| args.bytes(it))));
    let found = async move {
        let mut found = Vec::new();
        for digests in digests.chunks(SEARCHES_MAX) {
            let searches = digests.iter().map(|sha| other_nodes::find_script(&server, sha.clone()));
            found.extend(futures::future::join_all(searches).await.iter().map(Option::is_some));
        }
        Ok(found)
    };
    later(context, found, |found, to| {
        to.array(found.len());
        found.iter().for_each(|exists| to.integer((*exists).into()));
    })
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(super) fn flush(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let is = |name: &[u8]| args.get(2).eq_ignore_ascii_case(name);
    if args.len() > 3 || (args.len() == 3 && !is(b"sync") && !is(b"async")) {
        return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
    }
    let server = Arc::clone(context.server);
    let forgotten = async move { other_nodes::forget_scripts(&server).await };
    later(context, forgotten, |(), to| to.ok())
}

/// `SCRIPT KILL`
pub(super) fn kill(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    let server = Arc::clone(context.server);
    let stopped = async move {
        other_nodes::stop_scripts(&server)
            .await
            .then_some(())
            .ok_or("NOTBUSY No scripts in execution right now.".into())
    };
    later(context, stopped, |(), to| to.ok())
}

/// `SCRIPT DEBUG NO`: there is no debugger.
pub(super) fn debug(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    match args.get(2).eq_ignore_ascii_case(b"no") {
        true => context.ok(),
        false => Err(syntax_error()),
    }
}

/// Returns whether the first line of a script declares it as read-only (`#!lua flags=no-writes`).
///
/// # Errors
/// Redis's error for another language, option or flag.
pub(super) fn read_only(source: &[u8]) -> Result<bool, Refusal> {
    if !source.starts_with(b"#!") {
        return Ok(false);
    }
    let line = source.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}").into());
    }
    let mut only_reads = false;
    for word in words {
        let flags = word.strip_prefix("flags=");
        for flag in flags.ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?.split(',') {
            match flag {
                "no-writes" => only_reads = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" | "" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}").into()),
            }
        }
    }
    Ok(only_reads)
}

/// A program, and whether it only reads.
pub(super) type Found = Result<(Program, bool), Refusal>;

fn of_script(script: Script) -> Found {
    let only_reads = read_only(&script.source)?;
    Ok((Program::Script(script), only_reads))
}

/// Runs the program that `find` returns: on `args[2]` keys, which follow, with the other arguments.
pub(super) fn start(
    context: &mut Context<'_>,
    args: Args<'_>,
    only_reads: bool,
    mut find: impl Future<Output = Found> + Send + Unpin + 'static,
) -> Handled {
    let count = integer(args.get(2))?;
    if count > args.len() as i64 - 3 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    let count = usize::try_from(count).map_err(|_| Refusal::from("ERR Number of keys can't be negative"))?;
    let texts = |from: usize, to: usize| (from..to).map(|index| args.bytes(index)).collect();
    let ((keys, names), arguments) = (declared(context, texts(3, 3 + count)), texts(3 + count, args.len()));
    if !only_reads {
        keys.first().inspect(|key| context.client.written.note(key));
    }
    // Monitors get the lines of a script at its end, and those of later commands at their start.
    if context.server.is_monitored() {
        context.client.order.seal();
    }
    let kept = context.client.calls.take().and_then(|kept| kept.downcast::<Mutex<Calls>>().ok());
    let calls = kept.unwrap_or_else(|| Arc::new(Mutex::new(Calls::new(context))));
    let mut caller = Caller::of(context, only_reads);
    let (server, protocol) = (Arc::clone(context.server), context.to.protocol);
    let job = move |(program, program_reads): (Program, bool)| {
        caller.read_only |= program_reads;
        Job { server, call: Arc::new(Call { program, keys, names, arguments }), caller, calls, protocol }
    };
    // The functions of a library may have to be loaded first, and a script to be found on another node.
    let Some(found) = (&mut find).now_or_never() else {
        let job = async move { Ok(job(find.await?).with_present_rights()) }.shared();
        // The search holds the lock of the libraries, so it must not wait for the turn of the script.
        context.server.host.spawn_here(job.clone().map(drop));
        let keys = declared(context, texts(3, 3 + count)).0;
        return Ok(defer(context, Deferred::new(keys, job.boxed(), false)));
    };
    let job = job(found?);
    let order = &context.client.order;
    let may_run = context.within.is_none()
        && order.slice.is_empty()
        && order.in_flight != InFlight::Scripts
        && (!order.is_pipelined || context.server.sequencer.tries_scripts_here());
    let ran = if may_run { job.run_at_once() } else { Err(Vec::new()) };
    let (reply, Committed { pending, writes, .. }) = match ran {
        Ok(ran) => ran,
        Err(found) => {
            let keys = job.call.keys.iter().cloned().chain(found).collect();
            let tries_without_locks = !job.call.habits().skips(Habit::Locking);
            let job = ready(Ok(job.with_present_rights())).boxed();
            return Ok(defer(context, Deferred::new(keys, job, tries_without_locks)));
        }
    };
    let Job { server, calls, protocol, .. } = job;
    let called = std::mem::take(&mut calls.lock().client.called);
    context.tally.merge(calls.lock().tally);
    context.client.calls = Some(calls);
    let Some(ticket) = pending else {
        called.record(server.plane.monitors());
        encode_result(&reply, &mut context.to, context.tally);
        return Ok(Handle::Written);
    };
    if context.client.order.is_total && !matches!(ticket, Ticket::Waiting { ordered: true, .. }) {
        context.client.order.in_flight = InFlight::Closed;
    }
    Ok(Handle::Soon(Box::pin(async move {
        let done = match ticket.wait().await {
            Ok(_) => Ok((reply, Tally::default())),
            Err(failure) if writes => Err(Refusal::of_write(&failure)),
            Err(failure) => Err(failure.into()),
        };
        called.record(server.plane.monitors());
        encode(done, protocol)
    })))
}

/// Returns the stored keys of a script's KEYS, without the texts that are no keys, and the KEYS if they
/// differ.
fn declared(context: &Context<'_>, names: Vec<Bytes>) -> (Vec<Bytes>, Option<Vec<Bytes>>) {
    let namespace = context.client.database.namespace();
    if context.client.database.is_plain() && names.iter().all(|name| namespace.check(name).is_ok()) {
        return (names, None);
    }
    (names.iter().filter_map(|name| namespace.stored_key(name).ok()).collect(), Some(names))
}

/// Lets the driver run a program: in the transaction that EXEC collects, or in a slice.
fn defer(context: &mut Context<'_>, script: Arc<Deferred>) -> Handle {
    if let Some(Within::Transaction(collected)) = context.within {
        return Handle::Later(collected.lock().add_body(script));
    }
    let (server, order) = (Arc::clone(context.server), &mut context.client.order);
    if order.in_flight == InFlight::Claimed {
        order.in_flight = InFlight::Closed;
        // The connection polls a reply when all before it are complete.
        let presence = Some(order.slice.presence().clone());
        return Handle::Soon(Box::pin(async move {
            reply_of(&server, server.sequencer.run_body(script, presence).await)
        }));
    }
    let ran = order.slice.add_script(script);
    Handle::Soon(Box::pin(
        async move { reply_of(&server, ran.await.unwrap_or_else(|_| Err(abandoned().into()))) },
    ))
}

/// Returns the reply of a program that the driver has run, and shows its commands to the monitors.
fn reply_of(server: &ServerState, output: Result<Output, Abort>) -> Later {
    let (reply, called) = ran(output);
    called.record(server.plane.monitors());
    reply
}

/// A program that the driver runs.
struct Deferred {
    keys: Vec<Bytes>,
    job: Shared<BoxFuture<'static, Result<Job, Refusal>>>,
    /// The reason for which it was ended, so that it is not run again with its group.
    ended: OnceLock<Void>,
    /// Whether it has taken too long beside other commands.
    is_long: AtomicBool,
    tries_without_locks: bool,
}

impl Deferred {
    fn new(
        keys: Vec<Bytes>,
        job: BoxFuture<'static, Result<Job, Refusal>>,
        tries_without_locks: bool,
    ) -> Arc<Self> {
        Arc::new(Self {
            keys,
            job: job.shared(),
            ended: OnceLock::new(),
            is_long: AtomicBool::new(false),
            tries_without_locks,
        })
    }
}

impl Body for Deferred {
    fn keys(&self) -> &[Bytes] {
        &self.keys
    }

    fn is_long(&self) -> bool {
        self.is_long.load(Ordering::Relaxed)
    }

    fn tries_without_locks(&self) -> bool {
        self.tries_without_locks
    }

    fn run<'a>(&'a self, workspace: &'a SharedWorkspace) -> BoxFuture<'a, Output> {
        Box::pin(async move {
            let job = match self.job.clone().await {
                Ok(job) => job,
                Err(refusal) => {
                    let reply = encode(Err(refusal), Protocol::Resp2);
                    return output((reply, ScriptLines::default()), &workspace.lock());
                }
            };
            job.calls.lock().workspace = Arc::clone(workspace);
            let reply = match self.ended.get() {
                Some(void) => Err(void.clone()),
                None => job.run_with_memory(workspace, &self.ended).await.unwrap_or_else(|| {
                    self.is_long.store(true, Ordering::Relaxed);
                    workspace.lock().abort(Failure::long().into());
                    Ok(Reply::Null)
                }),
            };
            let reply = reply.map_err(|void| match void.is_syntax_error() {
                true => void.into(),
                false => abort(&mut workspace.lock(), void.into()),
            });
            let tree_bytes = reply.as_ref().map_or(0, Reply::bytes) as u64;
            let mut calls = job.calls.lock();
            let (reply, mut workspace) =
                (encode(reply.map(|reply| (reply, calls.tally)), job.protocol), workspace.lock());
            if workspace.is_unlocked() {
                job.call.habits().note(Habit::Locking, workspace.needs_locks());
            }
            if workspace.is_certain() || workspace.is_unlocked() {
                workspace.reserve(Part::Replies, tree_bytes + reply.0.len() as u64);
            }
            output((reply, std::mem::take(&mut calls.client.called)), &workspace)
        })
    }
}

/// Encodes the reply of a program, with the counts of its commands.
fn encode(done: Result<(Reply, Tally), Refusal>, protocol: Protocol) -> Later {
    encoded(protocol, |to, tally| {
        let (reply, counted) = done?;
        tally.merge(Tally { failures: 0, ..counted });
        encode_result(&reply, to, tally);
        Ok(())
    })
}

/// A program chooses the texts of its errors, so they count as no failures of the node.
fn encode_result(reply: &Reply, to: &mut Encoder<'_>, tally: &mut Tally) {
    let failures = tally.failures;
    encode_reply(reply, to, tally);
    tally.failures = failures;
}

/// A program that was called, and its commands.
#[derive(Clone)]
struct Job {
    server: Arc<ServerState>,
    call: Arc<Call>,
    caller: Caller,
    calls: Arc<Mutex<Calls>>,
    protocol: Protocol,
}

impl Job {
    /// Returns the job for runs that take time. A change of the user's rights meanwhile would otherwise end
    /// the program halfway.
    fn with_present_rights(mut self) -> Self {
        self.caller.session = self.caller.session.frozen();
        self
    }

    /// Runs the program on this thread, if this node has its keys at hand.
    ///
    /// # Errors
    /// It has had no effect, and needs the driver: it takes long, or needs more, such as these keys.
    fn run_at_once(&self) -> Result<(Reply, Committed), Vec<Bytes>> {
        let keys = &self.call.keys;
        if self.call.habits().skips(Habit::Straying) || self.copied_bytes() > 0 {
            return Err(Vec::new());
        }
        let _turn = keys.first().map(|key| self.server.scripts.turn(key));
        if !self.calls.lock().workspace.lock().begin_at_once(keys) {
            return Err(Vec::new());
        }
        let reply = self.run_here(Habit::SlowAtOnce).and_then(Result::ok);
        let committed = self.calls.lock().workspace.lock().end_at_once(reply.is_some());
        self.call.habits().note(Habit::Straying, committed.as_ref().is_err_and(|found| !found.is_empty()));
        committed.and_then(|committed| Ok((reply.ok_or_else(Vec::new)?, committed)))
    }

    /// Returns the memory of the interpreter's copies of large arguments: its own, and those for commands.
    fn copied_bytes(&self) -> u64 {
        let bytes: usize = self.call.arguments.iter().map(Bytes::len).sum();
        if bytes > UNRESERVED_ARGUMENTS_BYTES { READ_COPIES * bytes as u64 } else { 0 }
    }

    /// Does what [`Self::run_in_driver`] does, again and with more memory while the interpreter lacks it.
    async fn run_with_memory(
        &self,
        workspace: &SharedWorkspace,
        ended: &OnceLock<Void>,
    ) -> Option<Result<Reply, Void>> {
        loop {
            let granted = self.calls.lock().granted_bytes + self.copied_bytes();
            if granted > 0 && !workspace.lock().reserve(Part::Interpreter, granted) {
                return Some(Ok(Reply::Null));
            }
            match self.run_in_driver(workspace, ended).await {
                Some(Err(void)) if void.lacks_memory() => self.calls.lock().grant_more(),
                reply => return reply,
            }
        }
    }

    /// Runs the program once in the driver. `ended` gets the reason if no further run would end otherwise.
    /// Returns `None` if it keeps the keys of other commands locked for too long.
    async fn run_in_driver(
        &self,
        workspace: &SharedWorkspace,
        ended: &OnceLock<Void>,
    ) -> Option<Result<Reply, Void>> {
        if !workspace.lock().wants_thread() {
            let began: Instant = Instant::now();
            let reply: Option<Result<Reply, Void>> = self.run_here(Habit::SlowInDriver);
            if began.elapsed() > SHORT_RUN {
                // Otherwise the other clients of this thread would wait for the whole group.
                tokio::task::yield_now().await;
            }
            // The driver drops the reply of a run that is void or aborted.
            let dropped = workspace.lock().check_running().is_err().then_some(Ok(Reply::Null));
            if let Some(reply) = reply.or(dropped) {
                return Some(reply);
            }
        }
        if workspace.lock().is_unlocked() {
            workspace.lock().ask_for_locks();
            return Some(Ok(Reply::Null));
        }
        self.calls.lock().begin(&self.caller);
        workspace.lock().enter_thread();
        let is_shared = workspace.lock().is_shared();
        let calls = Box::new(Arc::clone(&self.calls));
        let reply = self.server.scripts.run(Arc::clone(&self.call), calls, is_shared).await.transpose()?;
        Some(reply.inspect_err(|void| {
            let mut workspace = workspace.lock();
            workspace.excuse_waiting();
            if workspace.is_certain() && !void.lacks_memory() || void.is_killed() {
                ended.get_or_init(|| void.clone());
            }
        }))
    }

    /// Runs the program on this thread; `None` if it takes long.
    fn run_here(&self, slow: Habit) -> Option<Result<Reply, Void>> {
        self.calls.lock().begin(&self.caller);
        self.server.scripts.run_here(&self.call, Box::new(Arc::clone(&self.calls)), slow)
    }
}
