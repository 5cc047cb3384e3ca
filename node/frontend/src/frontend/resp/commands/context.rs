//! The argument and the result of a command's handler.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::command::CommandTable;
use super::copies::Copies;
use super::locked::Script;
use crate::exchange::Ticket;
use crate::frontend::keyspace::Keyspace;
use crate::frontend::monitor::ScriptLines;
use crate::frontend::order::following;
use crate::frontend::resp::client::Client;
use crate::frontend::resp::encoder::Encoder;
pub(super) use crate::frontend::resp::reply::Later;
use crate::frontend::resp::reply::{Gather, Refusal, Room, Shape, write_error};
use crate::frontend::resp::state::ServerState;
use crate::frontend::stats::Tally;
use crate::kv::{Action, Answer, Call, Newest, Operation, Step, Transaction};

/// State of server and connection for a handler.
pub(in crate::frontend::resp) struct Context<'a> {
    /// All commands, for those that describe, check or run others.
    pub(in crate::frontend::resp) table: &'static CommandTable,
    pub(in crate::frontend::resp) server: &'a Arc<ServerState>,
    pub(in crate::frontend::resp) client: &'a mut Client,
    pub(in crate::frontend::resp) to: Encoder<'a>,
    pub(in crate::frontend::resp) tally: &'a mut Tally,
    /// Set if the command is a part of a transaction or of a script.
    pub(in crate::frontend::resp) within: Option<Within<'a>>,
}

/// Destination of the steps of a command that is a part of something larger.
#[derive(Clone, Copy)]
pub(in crate::frontend::resp) enum Within<'a> {
    /// EXEC collects the steps, and sends them together.
    Transaction(&'a Mutex<Collected>),
    /// A script, whose steps work on copies of its keys.
    Script(&'a Mutex<Copies>),
}

impl Within<'_> {
    fn add(self, step: Step) -> Ticket {
        match self {
            Self::Transaction(collected) => collected.lock().add(step),
            Self::Script(copies) => Ticket::Ready(copies.lock().execute(step)),
        }
    }
}

impl Context<'_> {
    pub(super) fn submit(&self, key: Bytes, action: Action) -> Ticket {
        let operation = Operation { key, action };
        if let Some(within) = self.within {
            return within.add(Step::One(operation));
        }
        if self.client.follows_writes {
            return self.server.keyspace.submit(following(operation));
        }
        self.note_write(&operation);
        submit_for(self.client.readonly, self.server.keyspace.as_ref(), operation)
    }

    /// Starts a step on several keys of one slot. The ticket has the answer of this step.
    pub(super) fn submit_step(&self, step: Step) -> Ticket {
        if let Some(within) = self.within {
            return within.add(step);
        }
        let key = step.keys().first().map(|key| Bytes::clone(key)).unwrap_or_default();
        let operation = Operation { key, action: Action::Transaction(Transaction::of(step)) };
        self.note_write(&operation);
        submit_for(self.client.readonly, self.server.keyspace.as_ref(), operation)
    }

    /// Starts a pure command.
    pub(super) fn call(&self, call: Call) -> Reply {
        let call = self.server.tune(call);
        let shape = if call.writes { Shape::WritingCall } else { Shape::ReadingCall };
        call.keys().filter(|_| call.writes).for_each(|key| self.client.written.note(key));
        if call.keys().next().is_some() {
            return Reply::One(self.submit_step(call.into()), shape);
        }
        // Without keys it has no primary. Mostly its arguments are wrong, and the function has the error.
        let mut nothing = Copies::new(0);
        nothing.begin(&Newest::default(), self.server.keyspace.cluster_ms());
        Reply::One(Ticket::Ready(nothing.execute(call.into())), shape)
    }

    /// Notes, for WAIT, the partition to which this connection writes.
    pub(super) fn note_write(&self, operation: &Operation) {
        if operation.action.writes() {
            self.client.written.note(&operation.key);
        }
    }

    /// Returns the limit on the reply to one command.
    pub(super) fn room(&self) -> Room {
        Room::new(self.server.front_end.limits.message_bytes_max())
    }

    pub(super) fn ok(&mut self) -> Handled {
        self.to.ok();
        Ok(Reply::Written)
    }
}

/// Starts an operation; `readonly`: the client has sent READONLY.
pub(super) fn submit_for(readonly: bool, keyspace: &dyn Keyspace, operation: Operation) -> Ticket {
    if readonly { keyspace.submit_stale(operation) } else { keyspace.submit(operation) }
}

/// Result of a command's handler.
pub(in crate::frontend::resp) enum Reply {
    /// The reply is encoded.
    Written,
    /// The outcome of one operation is the reply.
    One(Ticket, Shape),
    /// The outcomes of several operations are the reply.
    Many(Vec<Ticket>, Gather),
    /// A future computes the reply. No later command starts before it completes, unless the command runs a
    /// script.
    Later(BoxFuture<'static, Later>),
    /// As `Later`, for a future that mostly only waits for an answer: the connection polls it, so that no
    /// task has to be started.
    Soon(BoxFuture<'static, Later>),
    /// A future, and then the rest of the command, which runs with the connection's context. Only for
    /// barriers.
    Then(BoxFuture<'static, Box<GoOn>>),
    /// The reply is encoded, and the connection closes after it.
    Close,
}

/// The rest of a command after its future.
pub(in crate::frontend::resp) type GoOn = dyn FnOnce(&mut Context<'_>) -> Handled + Send;

/// Return value of a command's handler.
pub(in crate::frontend::resp) type Handled = Result<Reply, Refusal>;

/// Returns a reply that a future computes; `write` encodes the result of `future`.
pub(super) fn later<T: Send + 'static>(
    context: &Context<'_>,
    future: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    write: impl FnOnce(T, &mut Encoder<'_>) + Send + 'static,
) -> Handled {
    let protocol = context.to.protocol;
    Ok(Reply::Later(Box::pin(async move {
        let (mut out, mut tally) = Later::default();
        let mut to = Encoder::new(&mut out, protocol);
        match future.await {
            Ok(answer) => write(answer, &mut to),
            Err(refusal) => write_error(&refusal.0, &mut to, &mut tally),
        }
        (out, tally)
    })))
}

/// A script within MULTI.
pub(super) struct QueuedScript {
    /// Number of the transaction's steps before it.
    pub(super) place: usize,
    pub(super) script: Script,
    /// Receives the reply of its last run, once the transaction is durable.
    pub(super) reply: oneshot::Sender<Later>,
    /// For monitors: receives the commands of that run.
    pub(super) called: Option<Arc<Mutex<ScriptLines>>>,
}

/// The steps of a transaction, while EXEC collects them.
#[derive(Default)]
pub(in crate::frontend::resp) struct Collected {
    pub(super) steps: Vec<Step>,
    pub(super) answers: Vec<oneshot::Sender<Answer>>,
    /// The scripts between the steps.
    pub(super) scripts: Vec<QueuedScript>,
    /// The keys of all its commands, if one of them concerns all keys.
    pub(super) keys: Vec<Bytes>,
    /// The stored databases whose other keys are removed after the transaction; `None` stands for all.
    pub(super) flushed: BTreeSet<Option<u16>>,
}

impl Collected {
    /// Adds a step. Its ticket gets an answer when the transaction completes.
    pub(super) fn add(&mut self, step: Step) -> Ticket {
        let (sender, answer) = oneshot::channel();
        self.steps.push(step);
        self.answers.push(sender);
        Ticket::Waiting { answer, ordered: false }
    }
}
