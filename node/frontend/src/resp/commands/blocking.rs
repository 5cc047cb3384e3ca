//! Runs a command that waits for elements: tries it at once, and again at each turn of its keys' lines.
//!
//! Invariants: one try is in flight at a time, so a command pops from one key only. A try is never abandoned.
//! A waiting command does not keep a change of the databases waiting, and follows it. The client must be
//! there, and have its rights, before each try and after one that can be taken back.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::databases::{DirectoryUser, name_of};
use caskade_base::tracking::Writer;
use caskade_commands::blocking::Plan;
use caskade_data::Blocking;
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Answer, Call, Failure, Operation, Outcome, Transaction};
use futures::FutureExt as _;
use tokio::time::Instant;

use super::auth::keys_of;
use super::command::Command;
use super::context::{Context, Handled, Later, Reply};
use super::errors::unknown_command;
use crate::access::{Asked, Session};
use crate::bugs::FrontEndBug;
use crate::clients::blocked::{Blocked, OwnBlocked, Unblock};
use crate::connection::order::of_only_step;
use crate::databases::Selected;
use crate::resp::encoder::Encoder;
use crate::resp::parser::{Args, OwnedArgs};
use crate::resp::reply::{Refusal, Shape, encode_one, write_error};
use crate::resp::state::ServerState;

/// Longest pause between two looks for entries to claim. Another client may make one idle at any time.
const CLAIM_PAUSE_MS_MAX: u64 = 1_000;
/// Shortest pause after a look that has found no entry to claim.
const CLAIM_PAUSE_MS_MIN: u64 = 20;

/// Keys, and the versions that they must still have.
type Watched = Vec<(Bytes, u64)>;

/// Runs a pure command that may wait.
pub(super) fn run(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let command = context.table.find(args).ok_or_else(|| unknown_command(args))?;
    let call = command.call_of(args);
    // As in Redis, no command waits within a transaction or a script.
    Ok(match Plan::of(&call).filter(|_| context.within.is_none()) {
        Some(plan) => {
            let (id, session) = (context.client.id, context.client.session.clone());
            begin(context, call, plan, Asker { id, session, command, args: args.to_owned() })
        }
        None => context.call(call),
    })
}

fn begin(context: &mut Context<'_>, call: Call, plan: Plan, asker: Asker) -> Reply {
    let blocked = Arc::clone(&context.client.blocked.insert(OwnBlocked::default()).0);
    context.client.registered.show_blocked(&blocked);
    let (server, protocol) = (Arc::clone(context.server), context.to.protocol);
    let (mut database, user) = Selected::new(&server.directory);
    database.select(context.client.database.number());
    let shape = if call.writes { Shape::WritingCall } else { Shape::ReadingCall };
    let writer = context.client.seen.as_ref().and_then(|seen| seen.writer.clone());
    let mut task = Task { call: server.tune(call), server, plan, asker, blocked, database, user, writer };
    let mut reply = Box::pin(async move {
        let (ended, (mut out, mut tally)) = (task.run().await, Later::default());
        task.blocked.set_waiting(false);
        let mut to = Encoder::new(&mut out, protocol);
        match ended {
            Ok(Ended::Answered(answer)) => encode_one(answer, shape, &mut to, &mut tally),
            Ok(Ended::Unblocked(Unblock::TimeOut)) => to.null_array(),
            Ok(Ended::Unblocked(Unblock::Error)) => {
                write_error(b"UNBLOCKED client unblocked via CLIENT UNBLOCK", &mut to, &mut tally);
            }
            Ok(Ended::Unblocked(Unblock::Stop | Unblock::Gone)) => {}
            Ok(Ended::Refused(refusal)) | Err(refusal) => write_error(&refusal.0, &mut to, &mut tally),
        }
        (out, tally)
    });
    // The first try starts now, as any other command does, and not behind the commands of later clients.
    match (&mut reply).now_or_never() {
        Some(reply) => Reply::Soon(Box::pin(ready(reply))),
        None => Reply::Later(reply),
    }
}

/// The end of a blocking command.
enum Ended {
    Answered(Answer),
    Unblocked(Unblock),
    Refused(Refusal),
}

/// A command and its client, whose rights may change while it waits.
struct Asker {
    id: u64,
    session: Session,
    command: &'static Command,
    /// With stored keys.
    args: OwnedArgs,
}

impl Asker {
    fn check(&self, server: &ServerState) -> Result<(), Refusal> {
        if server.access().is_free(&self.session) {
            return Ok(());
        }
        let args = self.args.as_args();
        let asked = Asked::new(self.command.name, args.get(1));
        let keys = keys_of(self.command, &asked, args).map(|(key, access)| (name_of(key), access));
        Ok(server.access().check(&self.session, &asked, keys, || server.clients.line_of(self.id))?)
    }
}

struct Task {
    server: Arc<ServerState>,
    call: Call,
    plan: Plan,
    asker: Asker,
    blocked: Arc<Blocked>,
    database: Selected,
    user: DirectoryUser,
    /// Of a client that caches values: its invalidations wait for a try, but not for the next turn.
    writer: Option<Writer>,
}

impl Task {
    async fn run(&mut self) -> Result<Ended, Refusal> {
        let timeout = Some(self.plan.timeout_ms).filter(|ms| *ms > 0).map(Duration::from_millis);
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let (server, since_ms) = (Arc::clone(&self.server), self.server.plane.cluster_ms());
        let blocking = server.plane.blocking();
        self.database.enter_unpaused(&mut self.user, &server.plane, self.call.writes).await?;
        self.follow_database()?;
        if let Some(call) = self.plan.last_ids(&self.call) {
            match self.submit(blocking, call, Watched::new()).await {
                Ok(Outcome::Reply(caskade_kv::Reply::Array(ids))) => self.plan.fix_ids(&mut self.call, &ids),
                other => return Ok(Ended::Answered(other)),
            }
        }
        if let Some(ended) = self.try_once(blocking, true).await {
            return Ok(ended);
        }
        self.plan.try_again(&mut self.call);
        loop {
            if let Some(ended) = self.wait(blocking, deadline, since_ms).await {
                return Ok(ended);
            }
            while !self.database.enter(&self.user) {
                self.database.renew(&mut self.user).await?;
            }
            self.follow_database()?;
        }
    }

    /// Gives the call the stored keys of its database under the present numbering.
    fn follow_database(&mut self) -> Result<(), Refusal> {
        self.database.check_in(self.database.numbering())?;
        for place in &self.call.key_places {
            if let Some(key) = self.call.args.get_mut(*place as usize) {
                *key = self.database.namespace().stored_key(name_of(key))?;
            }
        }
        Ok(())
    }

    fn awaited(&self) -> &[Bytes] {
        self.call.args.get(self.plan.awaited.clone()).unwrap_or_default()
    }

    /// Waits in the lines of its keys. Returns `None` when the numbering or the pause has changed.
    async fn wait(&self, blocking: &Blocking, deadline: Option<Instant>, since_ms: u64) -> Option<Ended> {
        self.user.leave();
        self.writer.iter().for_each(|writer| writer.end(true));
        let mut waiter = blocking.wait_for(self.awaited().to_vec(), &self.plan.wanted, since_ms).await;
        self.blocked.set_waiting(true);
        let known = self.database.numbering();
        let unpaused = || self.server.plane.outwait_pause(self.call.writes);
        loop {
            let turn = tokio::select! {
                biased;
                reason = self.blocked.unblocked() => return Some(Ended::Unblocked(reason)),
                () = sleep_until(deadline) => return Some(Ended::Unblocked(Unblock::TimeOut)),
                _ = self.server.directory.wait_for(|numbering| *numbering != **known) => return None,
                turn = async { unpaused().await; waiter.turn().await } => Some(turn),
                () = unpaused().then(|()| self.until_claimable(blocking)) => None,
            };
            // The client may have lost its rights while this node was cut off.
            if !self.server.node.is_current()
                && let Err(failure) = self.server.node.wait_current(false).await
            {
                return Some(Ended::Refused(failure.into()));
            }
            if !self.user.enter() {
                return None;
            }
            self.writer.iter().for_each(Writer::begin);
            let ended = self.try_once(blocking, false).await;
            self.user.leave();
            if ended.is_some() {
                // Before the turn ends, so that it goes to the next client.
                drop(waiter);
                return ended;
            }
            self.writer.iter().for_each(|writer| writer.end(true));
            if let Some(turn) = turn {
                turn.found_nothing();
            }
        }
    }

    /// Waits until an XREADGROUP with CLAIM may find an idle entry: no write announces that, so it gets no
    /// turn. Never ends for another command. Only reads, and so is cancel safe.
    async fn until_claimable(&self, blocking: &Blocking) {
        let Some((idle_ms, look)) = self.plan.next_claim(&self.call) else {
            return std::future::pending().await;
        };
        loop {
            let left_ms = match self.submit(blocking, look.clone(), Watched::new()).await {
                Ok(Outcome::Reply(caskade_kv::Reply::Integer(0))) => return,
                Ok(Outcome::Reply(caskade_kv::Reply::Integer(left_ms))) => left_ms.unsigned_abs(),
                // An entry that is delivered from now on becomes idle no sooner.
                Ok(Outcome::Reply(caskade_kv::Reply::Null)) if idle_ms > 0 => idle_ms,
                _ => CLAIM_PAUSE_MS_MAX,
            };
            let pause_ms = left_ms.clamp(CLAIM_PAUSE_MS_MIN, CLAIM_PAUSE_MS_MAX);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    /// Tries the command. Returns `None` if it finds nothing.
    async fn try_once(&self, blocking: &Blocking, is_first: bool) -> Option<Ended> {
        let (keys, mut partitions) = (self.awaited(), self.awaited().iter().map(|key| partition_of(key)));
        let first = partitions.next();
        if self.plan.undo.is_none() || partitions.all(|other| Some(other) == first) {
            // A write would wait out a failover, and then take an element although its client has left. Reads
            // wait in its place.
            if self.is_final() {
                let reads = self.call.keys().map(|key| self.server.plane.submit(inspect(key)));
                for read in Vec::from_iter(reads) {
                    if let Err(failure) = read.wait().await {
                        return Some(Ended::Refused(failure.into()));
                    }
                }
            }
            return self.execute(blocking, self.call.clone(), Watched::new()).await;
        }
        loop {
            let (key, passed) = match self.first_filled(keys, is_first).await {
                Ok(found) => found?,
                Err(failure) => return Some(Ended::Answered(Err(failure))),
            };
            // An older primary would let the confirmation overtake the commit.
            let watches =
                self.server.plane.state().uses_protocol_7() && !FrontEndBug::PopPassesFilledKey.is_planted();
            let watched = if watches { passed } else { Watched::new() };
            if let Some(ended) = self.execute(blocking, self.plan.only(&self.call, key), watched).await {
                return Some(ended);
            }
        }
    }

    /// Returns the first key that may have an element, and the versions of the keys before it. Its pop
    /// watches these, so that it acts at one moment.
    async fn first_filled<'k>(
        &self,
        keys: &'k [Bytes],
        is_first: bool,
    ) -> Result<Option<(&'k Bytes, Watched)>, Failure> {
        let tickets = Vec::from_iter(keys.iter().map(|key| self.server.plane.submit(inspect(key))));
        let mut passed = Watched::new();
        for (key, ticket) in keys.iter().zip(tickets) {
            let version = match ticket.wait().await? {
                Outcome::Meta(Some(meta))
                    if is_first || self.plan.wanted.may_be_in(Some(meta.user_flags)) =>
                {
                    return Ok(Some((key, passed)));
                }
                Outcome::Meta(Some(meta)) => meta.version,
                _ => 0,
            };
            passed.push((key.clone(), version));
        }
        Ok(None)
    }

    /// Returns whether a try has an effect that cannot be taken back.
    fn is_final(&self) -> bool {
        self.call.writes && !(self.plan.undo.is_some() && self.server.return_elements)
    }

    /// Executes a call, unless the client may get nothing any more. Returns `None` if it finds nothing, or a
    /// watched key has changed.
    async fn execute(&self, blocking: &Blocking, call: Call, watched: Watched) -> Option<Ended> {
        if let Some(ended) = self.obstacle() {
            return Some(ended);
        }
        let answer = self.submit(blocking, call, watched).await;
        if matches!(
            answer,
            Ok(Outcome::Reply(caskade_kv::Reply::Null | caskade_kv::Reply::NullArray)
                | Outcome::Transaction(None))
        ) {
            return None;
        }
        let mut delivery = self.blocked.delivery.lock();
        if (delivery.is_some() || !self.call.writes)
            && let Some(ended) = self.obstacle()
        {
            *delivery = None;
            return Some(ended);
        }
        Some(Ended::Answered(answer))
    }

    /// Returns the end of the command if its client has left, or has lost the right to it.
    fn obstacle(&self) -> Option<Ended> {
        if self.blocked.is_gone() || self.asker.session.has_ended() {
            return Some(Ended::Unblocked(Unblock::Gone));
        }
        self.asker.check(&self.server).err().map(Ended::Refused)
    }

    async fn submit(&self, blocking: &Blocking, call: Call, watched: Watched) -> Answer {
        let key = call.keys().next().cloned().unwrap_or_default();
        let transaction = Transaction { watched, steps: vec![call.into()] };
        let operation = Operation { key, action: Action::Transaction(transaction) };
        let Some(undo) = self.plan.undo.filter(|_| self.server.return_elements) else {
            return of_only_step(self.server.plane.submit(operation).wait().await);
        };
        let (answer, delivery) = blocking.pop(operation, undo.into()).await;
        *self.blocked.delivery.lock() = delivery;
        of_only_step(answer)
    }
}

fn inspect(key: &Bytes) -> Operation {
    Operation { key: key.clone(), action: Action::Inspect }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
