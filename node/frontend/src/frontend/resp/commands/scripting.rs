//! `EVAL` and its kin: Lua scripts as transactions.
//!
//! A script runs on copies of its keys (see `copies`), and the steps that changed something are then
//! committed as one [`Transaction`]. So it is linearizable, its writes are durable together or not at all,
//! and one that is ended has changed nothing. A short script whose keys this node has at hand runs at once,
//! and its commit is void if one has changed. Every other one runs under the locks of its keys (see
//! `groups`).

use std::future::ready;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::calls::Calls;
use super::context::{Context, Handled, Later, QueuedScript, Reply as Handle, Within, later};
use super::copies::Copies;
use super::errors::{integer, syntax_error};
use super::locked::{self, Ran, Run, versions};
use super::{groups, other_nodes};
use crate::databases::name_of;
use crate::exchange::Ticket;
use crate::frontend::monitor::ScriptLines;
use crate::frontend::resp::client::InFlight;
use crate::frontend::resp::encoder::{Encoder, Protocol};
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::{Refusal, abandoned_task, write_error};
use crate::frontend::resp::reply_tree;
use crate::frontend::resp::scripts::{Call, LOCKED_RUN, SHORT_RUN};
use crate::frontend::resp::state::ServerState;
use crate::frontend::stats::Tally;
use crate::kv::{Action, Newest, Operation, Outcome, Step, Transaction};
use crate::script::{Program, Reply, Script};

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
    let (server, source) = (Arc::clone(context.server), Bytes::copy_from_slice(args.get(2)));
    let loaded = async move {
        read_only(&source)?;
        let script = Script::new(source);
        server.scripts.compile(script.clone()).await.map_err(Refusal::from)?;
        other_nodes::load_script(&server, script.source).await;
        Ok(script.sha)
    };
    later(context, loaded, |sha, to| to.bulk(sha.as_bytes()))
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`
pub(super) fn exists(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (server, digests) =
        (Arc::clone(context.server), Vec::from_iter((2..args.len()).map(|it| args.bytes(it))));
    let found = async move {
        let find = |sha| other_nodes::find_script(&server, sha);
        Ok(futures::future::join_all(digests.into_iter().map(find)).await)
    };
    later(context, found, |found, to| {
        to.array(found.len());
        found.iter().for_each(|script| to.integer(script.is_some().into()));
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
    let (keys, arguments): (Vec<Bytes>, Vec<Bytes>) = (texts(3, 3 + count), texts(3 + count, args.len()));
    if !only_reads {
        keys.first().inspect(|key| context.client.written.note(key));
    }
    let kept = context.client.calls.take().and_then(|kept| kept.downcast::<Mutex<Calls>>().ok());
    let calls = kept.unwrap_or_else(|| Arc::new(Mutex::new(Calls::new(context))));
    calls.lock().follow(context);
    let is_plain = context.client.database.is_plain();
    let names = (!is_plain).then(|| keys.iter().map(|key| key.slice_ref(name_of(key))).collect());
    let (server, protocol) = (Arc::clone(context.server), context.to.protocol);
    let job = move |(program, program_reads)| {
        calls.lock().read_only = only_reads || program_reads;
        Job { server, call: Arc::new(Call { program, keys, names, arguments }), calls, protocol }
    };
    // The functions of a library may have to be loaded first, and a script to be found on another node.
    let Some(found) = (&mut find).now_or_never() else {
        let job = async move { Ok(job(find.await?)) };
        return Ok(defer(context, texts(3, 3 + count), job.boxed()));
    };
    let job = job(found?);
    let may_run = context.within.is_none() && !matches!(context.client.in_flight, InFlight::Scripts(_));
    let Some(ran) = may_run.then(|| job.run_at_once()).flatten() else {
        let guessed = std::mem::take(&mut job.calls.lock().copies.get_mut().guessed);
        let keys = job.call.keys.iter().cloned().chain(guessed.into_keys()).collect();
        return Ok(defer(context, keys, ready(Ok(job)).boxed()));
    };
    context.client.calls = Some(Arc::<Mutex<Calls>>::clone(&job.calls));
    let RanAtOnce { reply, written, called } = ran?;
    context.tally.merge(job.calls.lock().tally);
    let Some(written) = written else {
        called.record(job.server.monitors.as_deref());
        reply_tree::encode(&reply, &mut context.to, context.tally);
        return Ok(Handle::Written);
    };
    Ok(Handle::Soon(Box::pin(job.wait(written, reply, called))))
}

/// Lets a program run under the locks of its keys: in the transaction that EXEC collects, or in a queue.
fn defer(
    context: &mut Context<'_>,
    keys: Vec<Bytes>,
    job: BoxFuture<'static, Result<Job, Refusal>>,
) -> Handle {
    let script = Deferred::script(keys, job, context.to.protocol);
    if let Some(Within::Transaction(collected)) = context.within {
        let (mut collected, (reply, replied)) = (collected.lock(), oneshot::channel());
        let (place, called) = (collected.steps.len(), context.server.is_monitored().then(Arc::default));
        let script = locked::Script { follows_flush: !collected.flushed.is_empty(), ..script };
        collected.scripts.push(QueuedScript { place, script, reply, called });
        return Handle::Later(replied.map(|reply| reply.unwrap_or_else(|_| abandoned_task())).boxed());
    }
    let (server, client) = (Arc::clone(context.server), &mut *context.client);
    let name = match (&client.in_flight, script.keys.first()) {
        (InFlight::Scripts(name), _) | (_, Some(name)) => name.clone(),
        // A queue of the connection alone, by a name that no key has.
        (_, None) => format!("\0caskade:{}", client.id).into(),
    };
    if client.in_flight == InFlight::Commands {
        client.in_flight = InFlight::LateScript;
        // The connection polls a reply when all before it are complete.
        return Handle::Soon(Box::pin(async move { groups::join(&server, name, script).await }));
    }
    client.in_flight = InFlight::Scripts(name.clone());
    Handle::Soon(Box::pin(groups::join(&server, name, script)))
}

/// A program that runs under the locks of its keys. One that is not found, or is ended, adds no step.
struct Deferred {
    job: Shared<BoxFuture<'static, Result<Job, Refusal>>>,
    protocol: Protocol,
    /// The reason for which it was ended, so that it is not run again with its group.
    ended: OnceLock<Refusal>,
}

impl Deferred {
    fn script(
        keys: Vec<Bytes>,
        job: BoxFuture<'static, Result<Job, Refusal>>,
        protocol: Protocol,
    ) -> locked::Script {
        let run = Box::new(Self { job: job.shared(), protocol, ended: OnceLock::new() });
        locked::Script { keys, run, follows_flush: false }
    }
}

impl Run for Deferred {
    fn run<'a>(&'a self, copies: &'a mut Copies, read: &'a Newest) -> BoxFuture<'a, Ran> {
        Box::pin(async move {
            let job = match self.ended.get().cloned().map_or(self.job.clone().await, Err) {
                Ok(job) => job,
                Err(refusal) => return (encode(Err(refusal), self.protocol), ScriptLines::default()),
            };
            std::mem::swap(copies, job.calls.lock().copies.get_mut());
            let reply = job.run_on_copies(read, &self.ended).await;
            let mut calls = job.calls.lock();
            std::mem::swap(copies, calls.copies.get_mut());
            if reply.is_err() {
                copies.roll_back();
            }
            let done = reply.map(|reply| (reply, calls.tally));
            (encode(done, self.protocol), std::mem::take(&mut calls.client.called))
        })
    }
}

/// Encodes the reply of a program, with the counts of its commands.
fn encode(done: Result<(Reply, Tally), Refusal>, protocol: Protocol) -> Later {
    let (mut out, mut tally) = Later::default();
    let mut to = Encoder::new(&mut out, protocol);
    match done {
        Ok((reply, counted)) => {
            tally.merge(counted);
            reply_tree::encode(&reply, &mut to, &mut tally);
        }
        Err(refusal) => write_error(&refusal.0, &mut to, &mut tally),
    }
    (out, tally)
}

/// A program that has run at once.
struct RanAtOnce {
    reply: Reply,
    /// The write of its effects. `None`: it had none, and all that it saw was published.
    written: Option<Written>,
    /// Its commands, for monitors.
    called: ScriptLines,
}

/// The write of a program's effects, which is void if one of its keys has changed since it was read.
struct Written {
    ticket: Ticket,
    /// Whether there are effects. Without any, the write only waits until all that the program saw is
    /// published (rule R6).
    changes: bool,
}

/// A program that was called, and its commands.
#[derive(Clone)]
struct Job {
    server: Arc<ServerState>,
    call: Arc<Call>,
    calls: Arc<Mutex<Calls>>,
    protocol: Protocol,
}

impl Job {
    /// Runs the program on this thread, if this node has its keys at hand. Returns `None` if that is not
    /// possible, takes long or needs more than these keys: it then has had no effect.
    fn run_at_once(&self) -> Option<Result<RanAtOnce, Refusal>> {
        let (keys, keyspace) = (&self.call.keys, &self.server.keyspace);
        let _turn = keys.first().map(|key| self.server.scripts.turn(key));
        let newest = if keys.is_empty() { Newest::default() } else { keyspace.newest(keys)? };
        self.calls.lock().copies.get_mut().begin(&newest, keyspace.cluster_ms());
        let reply = self.run_here(SHORT_RUN)?;
        let mut calls = self.calls.lock();
        let copies = calls.copies.get_mut();
        if !copies.guessed.is_empty() || !copies.messages.is_empty() || copies.refused.is_some() {
            return None;
        }
        let steps = copies.end();
        if let Some(refusal) = calls.refused.take() {
            return Some(Err(refusal));
        }
        let (changes, called) = (!steps.is_empty(), std::mem::take(&mut calls.client.called));
        Some(reply.map(|reply| {
            let written = keys.first().filter(|_| changes || newest.is_pending).map(|key| {
                let operation = Operation { key: key.clone(), action: if_unchanged(newest, steps) };
                Written { ticket: keyspace.submit(operation), changes }
            });
            RanAtOnce { reply, written, called }
        }))
    }

    /// Waits for the write of a run at once. If a key had changed, runs the program again under locks.
    async fn wait(self, Written { ticket, changes }: Written, reply: Reply, called: ScriptLines) -> Later {
        let done = match ticket.wait().await {
            Ok(Outcome::Transaction(None) | Outcome::Unmet | Outcome::Absent) => {
                // The client has used these commands for other programs meanwhile.
                let calls = Arc::new(Mutex::new(self.calls.lock().another()));
                let (server, keys, protocol) =
                    (Arc::clone(&self.server), self.call.keys.clone(), self.protocol);
                let name = keys.first().cloned().unwrap_or_default();
                let script = Deferred::script(keys, ready(Ok(Self { calls, ..self })).boxed(), protocol);
                return groups::join(&server, name, script).await;
            }
            Ok(_) => Ok((reply, Tally::default())),
            Err(failure) if changes => Err(Refusal::of_write(&failure)),
            Err(failure) => Err(failure.into()),
        };
        called.record(self.server.monitors.as_deref());
        encode(done, self.protocol)
    }

    /// Runs the program on the copies of its commands, again after each fetch of pages that it lacked.
    /// `read`: the keys as their primaries have them. `ended` gets the reason if no further run would end
    /// otherwise.
    async fn run_on_copies(&self, read: &Newest, ended: &OnceLock<Refusal>) -> Result<Reply, Refusal> {
        self.calls.lock().copies.get_mut().begin_script();
        loop {
            let began = Instant::now();
            let reply = match self.run_here(LOCKED_RUN) {
                Some(reply) => {
                    if began.elapsed() > SHORT_RUN {
                        // Otherwise the other clients of this thread would wait for the whole group.
                        tokio::task::yield_now().await;
                    }
                    reply
                }
                None => {
                    self.calls.lock().begin(true);
                    let commands = Box::new(Arc::clone(&self.calls));
                    let reply = self.server.scripts.run(Arc::clone(&self.call), commands).await;
                    let is_sure = self.calls.lock().copies.get_mut().is_whole();
                    if let Some(void) = reply.as_ref().err().filter(|void| is_sure || void.is_killed()) {
                        return Err(ended.get_or_init(|| void.clone().into()).clone());
                    }
                    reply.map_err(Refusal::from)
                }
            };
            let fetch = self.calls.lock().copies.get_mut().pages.fetch(read);
            let Some(fetch) = fetch else { return self.calls.lock().take_refusal().map_or(reply, Err) };
            let fetched = fetch.await?;
            self.calls.lock().copies.get_mut().pages.add(fetched);
        }
    }

    /// Runs the program on this thread; `None` if it takes long, or has to wait for other nodes.
    fn run_here(&self, time: Duration) -> Option<Result<Reply, Refusal>> {
        self.calls.lock().begin(false);
        let reply = self.server.scripts.run_here(&self.call, Box::new(Arc::clone(&self.calls)), time)?;
        (!self.calls.lock().needs_thread).then(|| reply.map_err(Refusal::from))
    }
}

/// Returns an action that executes the steps unless a key has changed since it was read.
fn if_unchanged(read: Newest, mut steps: Vec<Step>) -> Action {
    // One command on one present key, as in the release of a lock, costs less without a transaction.
    if let ([(_, Some(entry))], [Step::One(operation)]) = (&read.entries[..], &mut steps[..])
        && operation.action.writes()
        && !matches!(operation.action, Action::Call(_))
    {
        return Action::IfVersion(
            entry.version,
            Box::new(std::mem::replace(&mut operation.action, Action::Read)),
        );
    }
    Action::Transaction(Transaction { watched: versions(read), steps })
}
