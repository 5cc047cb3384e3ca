//! Runs a command that waits for elements: tries it at once, and again at each turn of its keys' lines.
//!
//! Invariants: one try is in flight at a time, so a command pops from one key only. A try is never abandoned.
//! A waiting command does not keep a change of the databases waiting, and follows it.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_commands::blocking::Plan;
use caskade_engine::slots::partition_of;
use futures::FutureExt as _;
use tokio::time::Instant;

use super::context::{Context, Handled, Later, Reply};
use super::errors::unknown_command;
use crate::data::Blocking;
use crate::databases::{DirectoryUser, name_of};
use crate::frontend::blocked::{Blocked, OwnBlocked, Unblock};
use crate::frontend::databases::Selected;
use crate::frontend::order::of_only_step;
use crate::frontend::resp::encoder::Encoder;
use crate::frontend::resp::parser::Args;
use crate::frontend::resp::reply::{Refusal, Shape, encode_one, write_error};
use crate::frontend::resp::state::ServerState;
use crate::kv::{self, Action, Answer, Call, Operation, Outcome, Transaction};
use crate::tracking::Writer;

/// Runs a pure command that may wait.
pub(super) fn run(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let call = context.table.find(args).ok_or_else(|| unknown_command(args))?.call_of(args);
    // As in Redis, no command waits within a transaction or a script.
    let may_wait = context.within.is_none() && context.server.keyspace.blocking().is_some();
    Ok(match Plan::of(&call).filter(|_| may_wait) {
        Some(plan) => begin(context, call, plan),
        None => context.call(call),
    })
}

fn begin(context: &mut Context<'_>, call: Call, plan: Plan) -> Reply {
    call.keys().filter(|_| call.writes).for_each(|key| context.client.written.note(key));
    let blocked = Arc::clone(&context.client.blocked.insert(OwnBlocked::default()).0);
    context.client.registered.show_blocked(&blocked);
    let (server, protocol) = (Arc::clone(context.server), context.to.protocol);
    let (mut database, user) = Selected::new(&server.directory);
    database.select(context.client.database.number());
    let shape = if call.writes { Shape::WritingCall } else { Shape::ReadingCall };
    let writer = context.client.seen.as_ref().and_then(|seen| seen.writer.clone());
    let mut task = Task { call: server.tune(call), server, plan, blocked, database, user, writer };
    let mut reply = Box::pin(async move {
        let (ended, (mut out, mut tally)) = (task.run().await, Later::default());
        let is_gone = task.blocked.is_waiting() && task.blocked.reason() == Some(Unblock::Gone);
        task.blocked.set_waiting(false);
        let mut to = Encoder::new(&mut out, protocol);
        match ended {
            _ if is_gone => drop(task.blocked.delivery.lock().take()),
            Ok(Ended::Answered(answer)) => encode_one(answer, shape, &mut to, &mut tally),
            Ok(Ended::Unblocked(Unblock::TimeOut)) => to.null_array(),
            Ok(Ended::Unblocked(Unblock::Error)) => {
                write_error(b"UNBLOCKED client unblocked via CLIENT UNBLOCK", &mut to, &mut tally);
            }
            Ok(Ended::Unblocked(Unblock::Stop | Unblock::Gone)) => {}
            Err(refusal) => write_error(&refusal.0, &mut to, &mut tally),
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
}

struct Task {
    server: Arc<ServerState>,
    call: Call,
    plan: Plan,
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
        let (server, since_ms) = (Arc::clone(&self.server), self.server.keyspace.cluster_ms());
        let blocking = server.keyspace.blocking().ok_or("ERR this server cannot wait")?;
        self.enter_database().await?;
        if let Some(call) = self.plan.last_ids(&self.call) {
            match self.submit(blocking, call).await {
                Ok(Outcome::Reply(kv::Reply::Array(ids))) => self.plan.fix_ids(&mut self.call, &ids),
                other => return Ok(Ended::Answered(other)),
            }
        }
        if let Some(answer) = self.try_once(blocking, true).await {
            return Ok(Ended::Answered(answer));
        }
        self.plan.try_again(&mut self.call);
        loop {
            if let Some(ended) = self.wait(blocking, deadline, since_ms).await {
                return Ok(ended);
            }
            self.enter_database().await?;
        }
    }

    /// Gives the call the stored keys of its database under the present numbering.
    async fn enter_database(&mut self) -> Result<(), Refusal> {
        while !self.user.enter() {
            self.database.renew(&mut self.user).await?;
        }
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

    /// Waits in the lines of its keys. Returns `None` when the numbering of the databases changes.
    async fn wait(&self, blocking: &Blocking, deadline: Option<Instant>, since_ms: u64) -> Option<Ended> {
        self.user.leave();
        self.writer.iter().for_each(|writer| writer.end(true));
        let mut waiter = blocking.wait_for(self.awaited().to_vec(), &self.plan.wanted, since_ms).await;
        self.blocked.set_waiting(true);
        let known = self.database.numbering();
        loop {
            let turn = tokio::select! {
                biased;
                reason = self.blocked.unblocked() => return Some(Ended::Unblocked(reason)),
                () = sleep_until(deadline) => return Some(Ended::Unblocked(Unblock::TimeOut)),
                _ = self.server.directory.wait_for(|numbering| *numbering != **known) => return None,
                turn = waiter.turn() => turn,
            };
            if !self.user.enter() {
                return None;
            }
            self.writer.iter().for_each(Writer::begin);
            let answer = self.try_once(blocking, false).await;
            self.user.leave();
            if let Some(answer) = answer {
                // Before the turn ends, so that it goes to the next client.
                drop(waiter);
                return Some(Ended::Answered(answer));
            }
            self.writer.iter().for_each(|writer| writer.end(true));
            turn.found_nothing();
        }
    }

    /// Tries the command. Returns `None` if it finds nothing.
    async fn try_once(&self, blocking: &Blocking, is_first: bool) -> Option<Answer> {
        let found = |answer: Answer| {
            let is_empty = matches!(answer, Ok(Outcome::Reply(kv::Reply::Null | kv::Reply::NullArray)));
            (!is_empty).then_some(answer)
        };
        let (keys, mut partitions) = (self.awaited(), self.awaited().iter().map(|key| partition_of(key)));
        let first = partitions.next();
        if self.plan.undo.is_none() || partitions.all(|other| Some(other) == first) {
            return found(self.submit(blocking, self.call.clone()).await);
        }
        // Reads find the keys that exist in one round trip, and lock nothing.
        let inspect = |key: &Bytes| Operation { key: key.clone(), action: Action::Inspect };
        let tickets: Vec<_> = keys.iter().map(|key| self.server.keyspace.submit(inspect(key))).collect();
        for (key, ticket) in keys.iter().zip(tickets) {
            match ticket.wait().await {
                Ok(Outcome::Meta(Some(meta)))
                    if is_first || self.plan.wanted.may_be_in(Some(meta.user_flags)) =>
                {
                    if let Some(answer) = found(self.submit(blocking, self.plan.only(&self.call, key)).await)
                    {
                        return Some(answer);
                    }
                }
                Ok(_) => {}
                failed => return Some(failed),
            }
        }
        None
    }

    async fn submit(&self, blocking: &Blocking, call: Call) -> Answer {
        let key = call.keys().next().cloned().unwrap_or_default();
        let operation = Operation { key, action: Action::Transaction(Transaction::of(call.into())) };
        let Some(undo) = self.plan.undo.filter(|_| self.server.return_elements) else {
            return of_only_step(self.server.keyspace.submit(operation).wait().await);
        };
        let (answer, delivery) = blocking.pop(operation, undo.into()).await;
        *self.blocked.delivery.lock() = delivery;
        of_only_step(answer)
    }
}

async fn sleep_until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
