//! The argument and the result of a command's handler.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_data::{InFlight, Plane, Workspace};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::bodies::{self, Compute, Computed, encoded};
use super::collected::Collected;
use super::command::CommandTable;
use super::untouched;
use crate::connection::order::following;
use crate::resp::client::Client;
use crate::resp::encoder::Encoder;
pub(super) use crate::resp::reply::Later;
use caskade_base::mutation::{Mutation, planted};
use caskade_kv::{Action, At, Call, Operation, Step, Transaction, conclude_with};

use crate::resp::reply::{Gather, Refusal, Room, Shape};
use crate::resp::state::ServerState;
use crate::stats::Tally;

/// State of server and connection for a handler.
pub(in crate::resp) struct Context<'a> {
    /// All commands, for those that describe, check or run others.
    pub(in crate::resp) table: &'static CommandTable,
    pub(in crate::resp) server: &'a Arc<ServerState>,
    pub(in crate::resp) client: &'a mut Client,
    pub(in crate::resp) to: Encoder<'a>,
    pub(in crate::resp) tally: &'a mut Tally,
    /// Set if the command is a part of a transaction or of a script.
    pub(in crate::resp) within: Option<Within<'a>>,
}

/// Destination of the steps of a command that is a part of something larger.
#[derive(Clone, Copy)]
pub(in crate::resp) enum Within<'a> {
    /// EXEC collects the steps, and sends them together.
    Transaction(&'a Mutex<Collected>),
    /// A script, whose steps are executed at once, and committed together.
    Script(&'a Mutex<Workspace>),
}

impl Within<'_> {
    fn add(self, step: Step) -> Ticket {
        match self {
            Self::Transaction(collected) => collected.lock().add(step),
            Self::Script(workspace) => Ticket::Ready(workspace.lock().execute(step)),
        }
    }

    /// Runs a command that has to see the effects of the commands before it. `keys`: those that it is known
    /// to use.
    pub(super) fn compute(
        self,
        context: &mut Context<'_>,
        keys: Vec<Bytes>,
        compute: impl Compute,
    ) -> Handled {
        match self {
            Self::Transaction(collected) => {
                let body = Computed { keys, protocol: context.to.protocol, compute: Arc::new(compute) };
                Ok(Reply::Later(collected.lock().add_body(Arc::new(body))))
            }
            Self::Script(workspace) => {
                compute(&mut workspace.lock(), &mut context.to, context.tally).map(|()| Reply::Written)
            }
        }
    }

    /// Runs such a command on all keys; `write` encodes the result of `read`.
    pub(super) fn read<T>(
        self,
        context: &mut Context<'_>,
        read: impl Fn(&mut Workspace) -> Result<T, Refusal> + Send + Sync + 'static,
        write: impl Fn(T, &mut Encoder<'_>) + Send + Sync + 'static,
    ) -> Handled {
        if let Self::Transaction(collected) = self {
            collected.lock().count_review();
        }
        self.compute(context, Vec::new(), move |workspace, to, _| read(workspace).map(|it| write(it, to)))
    }
}

impl Context<'_> {
    pub(super) fn submit(&self, key: Bytes, action: Action) -> Ticket {
        let operation = Operation { key, action };
        if let Some(within) = self.within {
            return within.add(Step::One(operation));
        }
        if self.client.follows_writes {
            return self.server.plane.submit(following(operation));
        }
        self.start(operation)
    }

    #[inline]
    fn start(&self, operation: Operation) -> Ticket {
        if self.client.is_untouched && !operation.action.writes() {
            return untouched::submit(self.server, operation);
        }
        let order = &self.client.order;
        if !order.is_pipelined
            || planted(Mutation::TrustKeyOrder) && order.slice.is_empty() && operation.action.writes()
        {
            return submit_for(self.client.readonly, &self.server.plane, operation);
        }
        // It must see all that precedes the connection's writes in the log.
        let follows = order.in_flight == InFlight::Logged && operation.action.reads_one_key();
        let operation =
            if follows && !planted(Mutation::ReadBeforeOwnWrites) { following(operation) } else { operation };
        order.slice.submit(&self.server.sequencer, operation)
    }

    /// Starts a step on several keys of one slot. The ticket has the answer of this step.
    pub(super) fn submit_step(&self, step: Step) -> Ticket {
        if let Some(within) = self.within {
            return within.add(step);
        }
        let key = step.few_keys().first().map(|key| Bytes::clone(key)).unwrap_or_default();
        let operation = Operation { key, action: Action::Transaction(Transaction::of(step)) };
        self.start(operation)
    }

    /// Starts a pure command.
    pub(super) fn call(&self, call: Call) -> Reply {
        let mut call = self.server.tune(call);
        call.seed = self.seed_of_script().unwrap_or(call.seed);
        let shape = if call.writes { Shape::WritingCall } else { Shape::ReadingCall };
        call.keys().filter(|_| call.writes).for_each(|key| self.client.written.note(key));
        if call.keys().next().is_some() {
            return Reply::One(self.submit_step(call.into()), shape);
        }
        // Without keys it has no primary. Mostly its arguments are wrong, and the function has the error.
        let (now_ms, correction) = (self.server.plane.cluster_ms(), self.server.plane.correction());
        let at = At { now_ms, version: 0, value_bytes_max: 0, correction };
        let concluded =
            conclude_with(caskade_commands::function, &Transaction::of(call.into()), &at, |_| Ok(None));
        Reply::One(Ticket::Ready(concluded.map(|concluded| concluded.outcome)), shape)
    }

    /// Returns, within a script, a random number that this command gets in every run.
    pub(super) fn seed_of_script(&self) -> Option<u64> {
        if let Some(Within::Script(workspace)) = self.within { Some(workspace.lock().random()) } else { None }
    }

    /// Returns a refusal that Redis would not make. It ends the command's transaction or script without any
    /// effect, because the other commands may rely on this one.
    pub(super) fn abort(&self, refusal: impl Into<Refusal>) -> Refusal {
        match self.within {
            Some(Within::Transaction(collected)) => {
                collected.lock().refused.get_or_insert(refusal.into()).clone()
            }
            Some(Within::Script(workspace)) => bodies::abort(&mut workspace.lock(), refusal.into()),
            None => refusal.into(),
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
pub(super) fn submit_for(readonly: bool, plane: &Plane, operation: Operation) -> Ticket {
    if readonly { plane.submit_stale(operation) } else { plane.submit(operation) }
}

/// Result of a command's handler.
pub(in crate::resp) enum Reply {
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
pub(in crate::resp) type GoOn = dyn FnOnce(&mut Context<'_>) -> Handled + Send;

/// Return value of a command's handler.
pub(in crate::resp) type Handled = Result<Reply, Refusal>;

/// Returns a reply that a future computes; `write` encodes the result of `future`.
pub(super) fn later<T: Send + 'static>(
    context: &Context<'_>,
    future: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    write: impl FnOnce(T, &mut Encoder<'_>) + Send + 'static,
) -> Handled {
    let protocol = context.to.protocol;
    Ok(Reply::Later(Box::pin(async move {
        let answer = future.await;
        encoded(protocol, |to, _| answer.map(|answer| write(answer, to)))
    })))
}
