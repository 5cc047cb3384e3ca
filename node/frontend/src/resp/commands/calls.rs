//! The commands that a script calls. They work in the workspace of its transaction.
//!
//! Invariant: a refusal that no Redis would make ends the script without any effect, even if it catches the
//! error.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_commands::arguments::is;
use caskade_commands::spec::flags;
use caskade_data::{SharedWorkspace, Workspace};
use caskade_kv::{ActionError, Failure, Outcome, Reply};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::auth;
use super::bodies::abort;
use super::command::{Command, CommandTable};
use super::context::{Context, Later, Within};
use super::transactions::{self, Part};
use crate::access::Session;
use crate::databases::Selected;
use crate::monitor::ScriptLines;
use crate::resp::caching::ScriptReads;
use crate::resp::client::Client;
use crate::resp::encoder::{Encoder, Protocol};
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::reply::{Refusal, Shape, count_read};
use crate::resp::reply_tree;
use crate::resp::state::ServerState;
use crate::resp::waiting::What;
use crate::rows::unserved;
use crate::script::{Argument, Commands};
use crate::stats::Tally;

/// Upper bound of the writes and messages of one script.
// docs/limits.md#transactions: Writes and messages of one script | error; nothing is changed
const WRITES_MAX: usize = 2 << 20;
/// Part of the pool by which an interpreter may grow without a grant, and its lower bound. Few run at a time.
const UNRESERVED_PARTS: u64 = 256;
const UNRESERVED_BYTES_MIN: u64 = 1 << 20;
const BARRED: &str = "ERR This Redis command is not allowed from script";
/// Commands whose replies come from other nodes, and do not depend on the keys of the script.
const QUESTIONS: [&str; 5] = ["cluster", "info", "publish", "pubsub", "spublish"];

/// The connection as it was when it called a script. Every run of that call begins with this.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) session: Session,
    pub(super) database: Selected,
    pub(super) read_only: bool,
    /// See [`Commands::seed`].
    seed: u64,
    /// See `Seen::has_read`.
    has_read: Option<ScriptReads>,
}

impl Caller {
    pub(super) fn of(context: &Context<'_>, read_only: bool) -> Self {
        let client = &context.client;
        let (session, database) = (client.session.clone(), client.database.clone());
        let has_read = client.seen.as_ref().and_then(|seen| seen.has_read.clone());
        Self { session, database, read_only, seed: context.server.random(), has_read }
    }
}

/// The state of the commands of one run. The short scripts of a connection use it one after the other.
pub(super) struct Calls {
    table: &'static CommandTable,
    server: Arc<ServerState>,
    pub(super) client: Client,
    pub(super) workspace: SharedWorkspace,
    /// These three are those of the [`Caller`].
    read_only: bool,
    seed: u64,
    has_read: Option<ScriptReads>,
    /// Bytes of the arguments of all commands.
    bytes: usize,
    /// The memory that its interpreter reserves, because an earlier run has lacked it.
    pub(super) granted_bytes: u64,
    pub(super) tally: Tally,
    /// The last error of a command, which is not counted yet: it may become the reply of the script.
    uncounted: Option<Bytes>,
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Calls").field("client", &self.client).finish_non_exhaustive()
    }
}

impl Calls {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let server = context.server;
        Self {
            table: context.table,
            server: Arc::clone(server),
            client: context.client.within_script(),
            workspace: Workspace::new(&server.driver),
            read_only: false,
            seed: 0,
            has_read: None,
            bytes: 0,
            granted_bytes: 0,
            tally: Tally::default(),
            uncounted: None,
        }
    }

    /// Begins a run, and drops the effects of the one before it.
    pub(super) fn begin(&mut self, caller: &Caller) {
        (self.read_only, self.seed, self.has_read) = (caller.read_only, caller.seed, caller.has_read.clone());
        (self.bytes, self.tally, self.uncounted) = (0, Tally::default(), None);
        (self.client.called, self.client.scans) = (ScriptLines::default(), 0);
        self.client.session.clone_from(&caller.session);
        self.client.database.clone_from(&caller.database);
        let mut workspace = self.workspace.lock();
        workspace.roll_back();
        workspace.seed(caller.seed);
    }

    /// Returns the memory by which the interpreter may grow in the next run.
    fn interpreter_bytes(&self) -> u64 {
        let unreserved = self.server.front_end.limits.pool.size() / UNRESERVED_PARTS;
        self.granted_bytes.max(unreserved).max(UNRESERVED_BYTES_MIN)
    }

    /// Gives the next run more memory, in smaller steps near the size of the pool.
    pub(super) fn grant_more(&mut self) {
        let bytes = self.interpreter_bytes();
        let is_far = bytes < self.server.front_end.limits.pool.size() / 16;
        self.granted_bytes = if is_far { 4 * bytes } else { bytes + bytes / 2 };
    }

    /// Counts the last error as one that the script has caught, and keeps the next one.
    fn count_caught(&mut self, next: Option<Bytes>) {
        if let Some(text) = std::mem::replace(&mut self.uncounted, next) {
            self.tally.codes.count(&text);
            self.tally.caught += 1;
        }
    }

    fn refuse(&mut self, refusal: impl Into<Refusal>) -> Refusal {
        abort(&mut self.workspace.lock(), refusal.into())
    }

    /// Finds the command of the script.
    ///
    /// # Errors
    /// Redis's errors for an unknown command and a wrong arity.
    fn find(&self, args: Args<'_>) -> Result<(&'static Command, Option<&'static Command>), Refusal> {
        let command = self.table.find(args).filter(|command| self.table.is_whole(command, args));
        let Some(command) = command else {
            let is_barred = unserved::has(flags::NOSCRIPT, [args.get(0), args.get(1)]);
            return Err(
                if is_barred { BARRED } else { "ERR Unknown Redis command called from script" }.into()
            );
        };
        let sub =
            command.may_have_subcommands().then(|| self.table.subcommand(args.get(0), args.get(1))).flatten();
        if !command.arity_fits(args) || sub.is_some_and(|sub| !sub.arity_fits(args)) {
            return Err("ERR Wrong number of args calling Redis command from script".into());
        }
        Ok((command, sub))
    }

    /// Checks a command of the script.
    ///
    /// # Errors
    /// Redis's errors for commands that scripts cannot call, or a limit is exceeded.
    fn check(&mut self, args: Args<'_>) -> Result<&'static Command, Refusal> {
        let (command, sub) = self.find(args)?;
        // Redis 7.0 bars blocking pops. Later versions run them without waiting.
        if sub.unwrap_or(command).has(flags::NOSCRIPT) && !command.has(flags::BLOCKING) {
            return Err(BARRED.into());
        }
        if command.blocks(args) && command.group == "stream" && has_block_option(args) {
            let name = String::from_utf8_lossy(args.get(0));
            return Err(format!("ERR {name} command is not allowed with BLOCK option from scripts").into());
        }
        if self.read_only && (command.writes() || command.name.ends_with("publish")) {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        self.workspace.lock().check_running()?;
        let namespace = self.client.database.namespace();
        let unfit = command.keys.of(args).find_map(|index| namespace.check(args.get(index)).err());
        unfit.map_or(Ok(command), |error| Err(self.refuse(error)))
    }

    fn context<'a>(
        &'a mut self,
        out: &'a mut Vec<u8>,
        protocol: Protocol,
    ) -> (Context<'a>, &'a Mutex<Workspace>) {
        let (table, server, to) = (self.table, &self.server, Encoder::new(out, protocol));
        (
            Context { table, server, client: &mut self.client, to, tally: &mut self.tally, within: None },
            &self.workspace,
        )
    }

    /// Runs a pure command without its handler. Returns `None`, and does nothing, if the command has to be
    /// checked in detail, shown or tracked.
    fn call_directly(&mut self, args: &[Argument<'_>]) -> Option<Reply> {
        let command = self.table.by_name(args.first()?.bytes())?;
        let (server, client) = (&self.server, &self.client);
        let is_plain = command.is_pure()
            && command.takes(args.len())
            && !command.has(flags::NOSCRIPT)
            && !(self.read_only && command.writes())
            && self.has_read.is_none()
            && client.database.is_usable()
            && !server.is_monitored()
            && server.access().is_free(&client.session);
        let mut call =
            server.tune(is_plain.then(|| command.stored_call(client.database.namespace(), args))??);
        call.keys().filter(|_| call.writes).for_each(|key| client.written.note(key));
        command.count(&mut self.tally);
        let workspace = &mut *self.workspace.lock();
        call.seed = workspace.random();
        Some(match workspace.execute(call.into()) {
            Ok(Outcome::Reply(reply)) => reply,
            Ok(_) => error(&Failure::from(ActionError::Impossible).into()),
            Err(failure) => error(&failure.into()),
        })
    }

    /// Runs a command, and returns its reply.
    fn call(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        protocol: Protocol,
    ) -> Result<Reply, Refusal> {
        if let Some(has_read) = self.has_read.as_ref().filter(|_| command.has(flags::READONLY)) {
            let namespace = self.client.database.namespace();
            let keys = command.keys.of(args).filter_map(|index| namespace.stored_key(args.get(index)).ok());
            has_read.lock().get_or_insert_default().extend(keys);
        }
        let mut out = Vec::new();
        let (mut context, workspace) = self.context(&mut out, protocol);
        match transactions::part(&mut context, command, args, Within::Script(workspace)) {
            Part::Written(bytes) => Ok(reply_tree::parse(&bytes)),
            // A value may be large: it is not encoded and parsed again.
            Part::Waits(What::One(Ticket::Ready(Ok(Outcome::Entry(entry))), Shape::Value)) => {
                count_read(entry.is_some(), &mut self.tally);
                Ok(entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.value)))
            }
            Part::Waits(What::One(
                Ticket::Ready(Ok(Outcome::Reply(reply))),
                Shape::ReadingCall | Shape::WritingCall,
            )) => Ok(reply),
            Part::Waits(what) => {
                what.encode(&mut Encoder::new(&mut out, protocol), &mut self.tally);
                Ok(reply_tree::parse(&out))
            }
            Part::Works(answer) if QUESTIONS.contains(&command.name) => {
                // The number of a channel's subscribers does not depend on the message.
                let count = if command.name.ends_with("publish") { 2 } else { args.len() };
                let words = Vec::from_iter((0..count).map(|index| args.bytes(index)));
                self.ask(&format!("{protocol:?} {words:?}"), answer)
            }
            Part::Works(_) | Part::LogsIn(_) => Err(self.refuse(BARRED)),
        }
    }

    /// Returns the reply of other nodes. All runs, and equal commands of one run, share one round trip.
    fn ask(&mut self, question: &str, answer: BoxFuture<'static, Later>) -> Result<Reply, Refusal> {
        let answer = answer.map(|(reply, tally)| {
            let bytes = reply.len();
            Ok(((reply, tally), bytes))
        });
        let (bytes, tally) = Arc::unwrap_or_clone(self.workspace.lock().ask(question.as_bytes(), answer)?);
        self.tally.merge(tally);
        match reply_tree::parse(&bytes) {
            Reply::Error(text) => Err(self.refuse(Refusal(text.to_vec().into()))),
            reply => Ok(reply),
        }
    }
}

/// Returns whether XREAD or XREADGROUP has the option BLOCK. A group, consumer or stream may have that name.
fn has_block_option(args: Args<'_>) -> bool {
    let mut words = args.from(1);
    while let Some(word) = words.next().filter(|word| !is(word, "streams")) {
        if is(word, "block") {
            return true;
        }
        if is(word, "group") {
            words.nth(1);
        }
    }
    false
}

fn error(refusal: &Refusal) -> Reply {
    Reply::Error(refusal.0.to_vec().into())
}

impl Commands for Arc<Mutex<Calls>> {
    fn size(&self) -> u64 {
        self.lock().workspace.lock().size()
    }

    fn memory_bytes(&self) -> u64 {
        self.lock().interpreter_bytes()
    }

    fn seed(&self) -> u64 {
        self.lock().seed
    }

    fn run(&mut self, args: &[Argument<'_>], resp3: bool) -> Reply {
        let mut calls = self.lock();
        // Before the arguments are copied: a script can pass one long string thousands of times.
        calls.bytes += args.iter().map(|arg| arg.bytes().len()).sum::<usize>();
        let bytes_max = calls.server.front_end.limits.message_bytes_max();
        if calls.bytes > bytes_max || calls.workspace.lock().effects() >= WRITES_MAX {
            let text = "ERR the commands of the script are too many or too long for one transaction; \
                        nothing was changed";
            return error(&calls.refuse(text));
        }
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let mut reply = calls.call_directly(args).unwrap_or_else(|| {
            let (owned, counted) = (OwnedArgs::of(args.iter().map(Argument::bytes)), calls.tally);
            let args = owned.as_args();
            let reply = calls.check(args).and_then(|command| calls.call(command, args, protocol));
            let reply = reply.unwrap_or_else(|refusal| error(&refusal));
            if let Reply::Error(_) = reply {
                // Only its own reply decides whether the script has failed.
                (calls.tally.errors, calls.tally.codes) = (counted.errors, counted.codes);
            }
            reply
        });
        if let Reply::Error(text) = &mut reply {
            // As on the wire, an error is one line.
            *text = text.iter().map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte }).collect();
            calls.count_caught(Some(text.clone()));
        }
        reply
    }

    fn end(&mut self, reply: &Reply) {
        let mut calls = self.lock();
        calls.uncounted.take_if(|last| matches!(reply, Reply::Error(text) if text.starts_with(last)));
        calls.count_caught(None);
    }

    fn permits(&mut self, args: &[Argument<'_>]) -> Reply {
        let (args, calls) = (args.iter().map(Argument::bytes), self.lock());
        if args.clone().map(<[u8]>::len).sum::<usize>() > calls.server.front_end.limits.message_bytes_max() {
            return Reply::error("ERR the arguments are too long for a command");
        }
        let owned = OwnedArgs::of(args);
        let (args, table) = (owned.as_args(), calls.table);
        match table.find(args).filter(|command| table.is_whole(command, args)).map(|_| calls.find(args)) {
            None => Reply::error("ERR Invalid command passed to redis.acl_check_cmd()"),
            Some(Err(_)) => Reply::error("ERR Wrong number of args for redis.acl_check_cmd()"),
            Some(Ok((command, _))) => Reply::Boolean(auth::permits(command, &calls.client.session, args)),
        }
    }
}
