//! `EVAL` and its kin: Lua scripts as transactions.
//!
//! The node that was asked reads all keys of the script at one moment and runs the script on these copies
//! (see `copies`). If it is their primary, it takes their newest states, which may be pending. It then sends
//! the steps that changed something to the keys' primary, as one [`Transaction`]. That is void if a key has
//! changed since it was read; in that case the script runs again. So a script is linearizable, its writes are
//! durable together or not at all, and one that is ended has changed nothing.

use std::future::ready;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use caskade_commands::flags;
use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::command::{Command, CommandTable, Kind};
use super::context::{Collected, Context, Handled, Later, Reply as Handle, Within, later};
use super::copies::Copies;
use super::errors::{integer, syntax_error};
use super::optimistic::{CONTENDED, QueuedScript, REPEAT_MAX, read, versions};
use super::reach::{Reach, names_of};
use super::transactions::{self, Part};
use crate::exchange::Ticket;
use crate::frontend::monitor::ScriptLines;
use crate::frontend::resp::client::Client;
use crate::frontend::resp::encoder::{Encoder, Protocol};
use crate::frontend::resp::parser::{Args, OwnedArgs};
use crate::frontend::resp::reply::{Refusal, Shape, What, abandoned_task, count_read, write_error};
use crate::frontend::resp::reply_tree;
use crate::frontend::resp::scripts::Call;
use crate::frontend::resp::state::ServerState;
use crate::frontend::stats::Tally;
use crate::kv::{Action, Newest, Operation, Outcome, STEPS_MAX, Step, Transaction};
use crate::script::{Argument, Commands, Program, Reply, Script};

const BARRED: &str = "ERR This Redis command is not allowed from script";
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
    let script = context.server.scripts.find(args.get(1)).ok_or_else(|| NO_SCRIPT.into());
    start(context, args, false, ready(script.and_then(of_script)))
}

/// `EVALSHA_RO sha1 numkeys [key ...] [arg ...]`
pub(super) fn evalsha_ro(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let script = context.server.scripts.find(args.get(1)).ok_or_else(|| NO_SCRIPT.into());
    start(context, args, true, ready(script.and_then(of_script)))
}

/// `SCRIPT LOAD script`
pub(super) fn load(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let (server, source) = (Arc::clone(context.server), Bytes::copy_from_slice(args.get(2)));
    let loaded = async move {
        read_only(&source)?;
        let script = Script::new(source);
        server.scripts.compile(script.clone()).await.map_err(Refusal::from)?;
        server.scripts.add(&script.source);
        Ok(script.sha)
    };
    later(context, loaded, |sha, to| to.bulk(sha.as_bytes()))
}

/// `SCRIPT EXISTS sha1 [sha1 ...]`
pub(super) fn exists(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    context.to.array(args.len() - 2);
    for sha in args.from(2) {
        context.to.integer(context.server.scripts.find(sha).is_some().into());
    }
    Ok(Handle::Written)
}

/// `SCRIPT FLUSH [ASYNC | SYNC]`
pub(super) fn flush(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let is = |name: &[u8]| args.get(2).eq_ignore_ascii_case(name);
    if args.len() > 3 || (args.len() == 3 && !is(b"sync") && !is(b"async")) {
        return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
    }
    context.server.scripts.forget();
    context.ok()
}

/// `SCRIPT KILL`
pub(super) fn kill(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    if context.server.scripts.stop() {
        return context.ok();
    }
    Err("NOTBUSY No scripts in execution right now.".into())
}

/// `SCRIPT DEBUG NO`: there is no debugger.
pub(super) fn debug(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    match args.get(2).eq_ignore_ascii_case(b"no") {
        true => context.ok(),
        false => Err(syntax_error()),
    }
}

fn refused(refusal: &Refusal) -> Reply {
    Reply::Error(Bytes::copy_from_slice(&refusal.0))
}

/// Returns whether the first line of a script declares it as read-only (`#!lua flags=no-writes`).
///
/// # Errors
/// Redis's error for another language, option or flag.
fn read_only(source: &[u8]) -> Result<bool, Refusal> {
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
    let names = names_of(&context.client.database, &keys);
    let (server, protocol) = (Arc::clone(context.server), context.to.protocol);
    let job = move |(program, program_reads)| {
        calls.lock().read_only = only_reads || program_reads;
        Job { server, call: Arc::new(Call { program, keys, names, arguments }), calls }
    };
    if let Some(Within::Transaction(collected)) = context.within {
        let job = async move { Ok(job(find.await?)) };
        let mut collected = collected.lock();
        collected.called = context.server.is_monitored().then(Arc::default);
        return Ok(queue(&mut collected, texts(3, 3 + count), job, protocol));
    }
    // Only the functions of a library may have to be loaded first.
    let Some(found) = (&mut find).now_or_never() else {
        let done = async move { job(find.await?).run().await };
        return Ok(Handle::Later(Box::pin(async move { encode(done.await, protocol) })));
    };
    let job = job(found?);
    let Some(ran) = job.run_at_once() else {
        return Ok(Handle::Later(Box::pin(async move { encode(job.run().await, protocol) })));
    };
    context.client.calls = Some(Arc::<Mutex<Calls>>::clone(&job.calls));
    let Ran { reply, written, called } = ran?;
    context.tally.merge(job.calls.lock().tally);
    let Some(written) = written else {
        job.show(called);
        reply_tree::encode(&reply, &mut context.to, context.tally);
        return Ok(Handle::Written);
    };
    Ok(Handle::Soon(Box::pin(async move {
        let done = match job.wait(written, called).await {
            Ok(true) => Ok((reply, Tally::default())),
            Ok(false) => Box::pin(job.again().run()).await,
            Err(refusal) => Err(refusal),
        };
        encode(done, protocol)
    })))
}

/// Adds a program to the transaction that EXEC collects. One that is not found, or is ended, adds no step.
fn queue(
    collected: &mut Collected,
    keys: Vec<Bytes>,
    job: impl Future<Output = Result<Job, Refusal>> + Send + 'static,
    protocol: Protocol,
) -> Handle {
    let (job, called) = (job.shared(), collected.called.clone());
    let run = move |newest: Newest, read: Newest| {
        let (job, called) = (job.clone(), called.clone());
        let ran = async move {
            let job = job.await?;
            let reply = job.run_on(&newest, &read).await?;
            let mut calls = job.calls.lock();
            if let Some(called) = called {
                *called.lock() = std::mem::take(&mut calls.client.called);
            }
            Ok((encode(Ok((reply, calls.tally)), protocol), calls.copies.get_mut().end()))
        };
        ran.map(move |ran| ran.unwrap_or_else(|refusal| (encode(Err(refusal), protocol), Vec::new()))).boxed()
    };
    let (reply, replied) = oneshot::channel();
    collected.scripts.push(QueuedScript { place: collected.steps.len(), keys, run: Box::new(run), reply });
    Handle::Later(replied.map(|reply| reply.unwrap_or_else(|_| abandoned_task())).boxed())
}

/// The reply of a program, and the counts of its commands.
type Done = Result<(Reply, Tally), Refusal>;

fn encode(done: Done, protocol: Protocol) -> Later {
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

/// A program that has run.
struct Ran {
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

impl Written {
    /// Waits for the end of the write. Returns `false` if a key had changed: the program has to run again.
    async fn wait(self) -> Result<bool, Refusal> {
        match self.ticket.wait().await {
            Ok(outcome) => {
                Ok(!matches!(outcome, Outcome::Transaction(None) | Outcome::Unmet | Outcome::Absent))
            }
            Err(failure) if self.changes => Err(Refusal::of_write(&failure)),
            Err(failure) => Err(failure.into()),
        }
    }
}

/// A program that was called, and its commands.
#[derive(Clone)]
struct Job {
    server: Arc<ServerState>,
    call: Arc<Call>,
    calls: Arc<Mutex<Calls>>,
}

impl Job {
    /// Returns the same job with commands of its own: the client has used these for other programs meanwhile.
    fn again(&self) -> Self {
        let calls = Arc::new(Mutex::new(self.calls.lock().another()));
        Self { server: Arc::clone(&self.server), call: Arc::clone(&self.call), calls }
    }

    /// Returns the job with its keys in the database that the last run has lacked, if there is one.
    fn widened(&self) -> Option<Self> {
        let call = Arc::new(self.calls.lock().reach.widen(&self.call)?);
        Some(Self { call, ..self.clone() })
    }

    /// Runs the program on this thread, if this node has its keys at hand. Returns `None` if that is not
    /// possible, or takes long: it then has had no effect.
    fn run_at_once(&self) -> Option<Result<Ran, Refusal>> {
        let (keys, scripts) = (&self.call.keys, &self.server.scripts);
        let _turn = match keys.first() {
            Some(key) => Some(scripts.queue(key).try_lock().ok()?),
            None => None,
        };
        let newest = if keys.is_empty() { Newest::default() } else { self.server.keyspace.newest(keys)? };
        let reply = self.run_here(&newest)?;
        if self.calls.lock().copies.get_mut().pages.lacked.is_some() {
            return None;
        }
        let is_whole = self.calls.lock().reach.lacked.is_none();
        is_whole.then(|| reply.map(|reply| self.write(newest, reply)))
    }

    /// Runs the program until it has run on the present state of its keys.
    async fn run(&self) -> Done {
        let (scripts, end) = (&self.server.scripts, Instant::now() + REPEAT_MAX);
        let mut turn = None;
        loop {
            if let (Some(key), None) = (self.call.keys.first(), &turn) {
                turn = Some(scripts.queue(key).lock().await);
            }
            let at_hand = self.server.keyspace.newest(&self.call.keys);
            let is_at_hand = at_hand.is_some();
            let newest = match at_hand {
                Some(newest) => newest,
                None => read(&self.server, &self.call.keys).await?,
            };
            let reply = self.run_on(&newest, &newest).await?;
            if let Some(wider) = self.widened() {
                drop(turn);
                return Box::pin(wider.run()).await;
            }
            let Ran { reply, written, called } = self.write(newest, reply);
            if is_at_hand {
                // The next script sees what this one has written, although it is not published yet.
                turn = None;
            }
            let is_done = match written {
                Some(written) => self.wait(written, called).await?,
                None => {
                    self.show(called);
                    true
                }
            };
            if is_done {
                return Ok((reply, self.calls.lock().tally));
            }
            if Instant::now() >= end {
                return Err(CONTENDED.into());
            }
        }
    }

    /// Waits as [`Written::wait`] does. Shows the commands of the run to the monitors, unless it is void.
    async fn wait(&self, written: Written, called: ScriptLines) -> Result<bool, Refusal> {
        let is_done = written.wait().await;
        if !matches!(is_done, Ok(false)) {
            self.show(called);
        }
        is_done
    }

    fn show(&self, called: ScriptLines) {
        called.record(self.server.monitors.as_deref());
    }

    /// Runs the program on these states of its keys, again after each fetch of pages that it lacked. `read`:
    /// the keys as their primaries have them.
    async fn run_on(&self, newest: &Newest, read: &Newest) -> Result<Reply, Refusal> {
        self.calls.lock().copies.get_mut().pages.forget_fetched();
        loop {
            let reply = match self.run_here(newest) {
                Some(reply) => reply,
                None => {
                    self.calls.lock().begin(newest);
                    let commands = Box::new(Arc::clone(&self.calls));
                    self.server.scripts.run(Arc::clone(&self.call), commands).await.map_err(Refusal::from)
                }
            };
            let Some(fetch) = self.calls.lock().copies.get_mut().pages.fetch(read) else { return reply };
            let fetched = fetch.await?;
            self.calls.lock().copies.get_mut().pages.add(fetched);
        }
    }

    /// Runs the program on this thread; `None` if it takes long.
    fn run_here(&self, newest: &Newest) -> Option<Result<Reply, Refusal>> {
        self.calls.lock().begin(newest);
        let reply = self.server.scripts.run_here(&self.call, Box::new(Arc::clone(&self.calls)))?;
        Some(reply.map_err(Refusal::from))
    }

    /// Starts the write of the effects of a run that saw these states.
    fn write(&self, newest: Newest, reply: Reply) -> Ran {
        let mut calls = self.calls.lock();
        let is_in_doubt = calls.copies.get_mut().is_in_doubt;
        let (steps, called) = (calls.copies.get_mut().end(), std::mem::take(&mut calls.client.called));
        drop(calls);
        let changes = !steps.is_empty();
        let key = self.call.keys.first().filter(|_| changes || newest.is_pending || is_in_doubt);
        let written = key.map(|key| {
            let action = if_unchanged(newest, steps);
            Written { ticket: self.server.keyspace.submit(Operation { key: key.clone(), action }), changes }
        });
        Ran { reply, written, called }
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
    Action::Transaction(Transaction { watched: versions(read).collect(), steps })
}

/// The commands that a script calls. They work on copies of its keys.
struct Calls {
    table: &'static CommandTable,
    server: Arc<ServerState>,
    client: Client,
    reach: Reach,
    read_only: bool,
    copies: Mutex<Copies>,
    /// Bytes of the arguments of all commands.
    bytes: usize,
    tally: Tally,
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Calls").field("client", &self.client).finish_non_exhaustive()
    }
}

impl Calls {
    fn new(context: &Context<'_>) -> Self {
        Self::of(context.table, context.server, context.client)
    }

    fn of(table: &'static CommandTable, server: &Arc<ServerState>, client: &Client) -> Self {
        let copies = Copies::new(server.front_end.limits.value_bytes_max as u64).with_pages(&server.keyspace);
        let (server, client) = (Arc::clone(server), client.within_script());
        let (copies, tally) = (Mutex::new(copies), Tally::default());
        let reach = Reach::new(&client.database, false);
        Self { table, server, client, reach, read_only: false, copies, bytes: 0, tally }
    }

    /// Returns commands of the same client for another run.
    fn another(&self) -> Self {
        let (read_only, reach) = (self.read_only, self.reach.clone());
        Self { read_only, reach, ..Self::of(self.table, &self.server, &self.client) }
    }

    /// Takes on the present user and database of the connection.
    fn follow(&mut self, context: &Context<'_>) {
        self.client.session.clone_from(&context.client.session);
        self.reach = Reach::new(&context.client.database, context.within.is_some());
    }

    /// Begins a run on copies of these keys.
    fn begin(&mut self, newest: &Newest) {
        (self.bytes, self.tally) = (0, Tally::default());
        self.client.called = ScriptLines::default();
        self.client.database.clone_from(&self.reach.start);
        self.reach.lacked = None;
        self.copies.get_mut().begin(newest, self.server.keyspace.cluster_ms());
    }

    /// Checks a command of the script.
    ///
    /// # Errors
    /// Redis's errors for commands that scripts cannot call.
    fn check(&mut self, args: Args<'_>) -> Result<&'static Command, Refusal> {
        let command = self.table.find(args).ok_or("ERR Unknown Redis command called from script")?;
        if !self.table.is_whole(command, args) {
            return Err("ERR Unknown Redis command called from script".into());
        }
        let sub =
            command.may_have_subcommands().then(|| self.table.subcommand(args.get(0), args.get(1))).flatten();
        if !command.arity_fits(args) || sub.is_some_and(|sub| !sub.arity_fits(args)) {
            return Err("ERR Wrong number of args calling Redis command from script".into());
        }
        let is_on_keys = command.writes() || command.kind == Kind::Read;
        if !is_on_keys && sub.unwrap_or(command).has(flags::NOSCRIPT) {
            return Err(BARRED.into());
        }
        if self.read_only && command.writes() {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        let copies = self.copies.get_mut();
        if copies.pages.lacked.is_some() {
            return Err(
                "ERR this run of the script is void; it is repeated with the pages that it lacks".into()
            );
        }
        self.reach.check((&self.server, &self.client.database), copies, command, args)?;
        Ok(command)
    }

    /// Runs a command, and returns its reply.
    fn call(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        protocol: Protocol,
    ) -> Result<Reply, Refusal> {
        let mut out = Vec::new();
        let mut context = Context {
            table: self.table,
            server: &self.server,
            client: &mut self.client,
            to: Encoder::new(&mut out, protocol),
            tally: &mut self.tally,
            within: None,
        };
        match transactions::part(&mut context, command, args, Within::Script(&self.copies)) {
            Part::Written(bytes) => Ok(reply_tree::parse(&bytes)),
            // A value may be large: it is not encoded and parsed again.
            Part::Waits(What::One(Ticket::Ready(Ok(Outcome::Entry(entry))), Shape::Value)) => {
                count_read(entry.is_some(), &mut self.tally);
                Ok(entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.value)))
            }
            Part::Waits(what) => {
                what.encode(&mut Encoder::new(&mut out, protocol), &mut self.tally);
                Ok(reply_tree::parse(&out))
            }
            Part::Works(_) | Part::LogsIn(_) => Err(BARRED.into()),
        }
    }
}

impl Commands for Arc<Mutex<Calls>> {
    fn run(&mut self, args: &[Argument], resp3: bool) -> Reply {
        let (args, mut calls) = (args.iter().map(Argument::bytes), self.lock());
        // Before the arguments are copied: a script can pass one long string thousands of times.
        calls.bytes += args.clone().map(<[u8]>::len).sum::<usize>();
        let bytes_max = calls.server.front_end.limits.message_bytes_max();
        if calls.bytes > bytes_max || calls.copies.get_mut().steps.len() >= STEPS_MAX {
            return Reply::error(
                "ERR the commands of the script are too many or too long for one transaction",
            );
        }
        let owned = OwnedArgs::of(args);
        let args = owned.as_args();
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let reply = calls.check(args).and_then(|command| calls.call(command, args, protocol));
        reply.unwrap_or_else(|refusal| refused(&refusal))
    }
}
