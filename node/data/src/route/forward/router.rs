//! Routes requests to the partition's primary, which may be this node.
//!
//! A request that finds no serving primary, or whose primary does not answer, waits up to the request
//! time-out. Invariant: a write is sent again only if it never left this node, or if its primary refused it
//! explicitly before it got a version, or if it has a receipt (rule R7).

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::{AnswerSender, Ticket};
use caskade_base::host::blocking;
use caskade_base::id::{Epoch, NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{CallError, Class, Responder, wire};
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Failure, Operation, Outcome, Transaction, is_long};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::cold_queue::Cold;
use super::forwards::{Forwards, Receive, unanswered};
use super::once::{self, Receipts};
use super::outbox::{Order, Outbox};
use super::parked::{Parked, asks_for_locks, is_unlock};
use super::reads::{self, Reads};
use super::runs::{Receiver, Runs};
use crate::cells::execute::{Executed, Readable};
use crate::cells::metering::has_room_for;
use crate::cells::{Cells, Reply};
use crate::heal::Healer;
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::partition::entry_node_can_wait;
use crate::peers::ask::damaged;
use crate::route::presence::Origin;
use crate::route::shape::{as_command, as_transaction};
use crate::route::way::{Command, Primaries, Way, way_of};
use crate::shared::{Shared, Waiting, full};

/// Upper bound of the attempts of a request whose record cannot be restored at present. Then it fails with
/// `DAMAGED`.
const TRIES_MAX: u32 = 5;
/// Pause between two attempts; a pending write that replaces the record is published meanwhile.
const TRY_PAUSE: Duration = Duration::from_millis(20);
/// Longest pause between two attempts of one request. The wait for progress is ten times as long.
const PAUSE_MS_MAX: u64 = 20;
/// Longest pause between progress and the next attempt.
const REST_MS_MAX: u64 = 5;
/// Minimum time that an attempt waits for an answer.
const ANSWER_MIN: Duration = Duration::from_millis(100);

/// Maximum bytes of key and value of a write that shares a call.
const WRITE_BYTES_MAX: u64 = 4 << 10;

/// The nodes of a partition's copies, the primary first.
pub(crate) type Copies = SmallVec<NodeId, 3>;

/// Returns whether an operation is a small write whose result is small too.
fn can_share_call(Operation { key, action }: &Operation) -> bool {
    matches!(
        action,
        Action::Set { return_old: false, .. } | Action::Delete | Action::DeleteUntil(_) | Action::Expire(..)
    ) && key.len() as u64 + action.bytes() <= WRITE_BYTES_MAX
}

/// Result of one attempt to reach the primary.
pub(crate) enum Attempt {
    Final(Result<Outcome, Failure>),
    /// Nothing was done: retry after this node has applied a newer state.
    Again,
    /// Nothing was done: the asked node has an older state than this one, and will apply the newer one at any
    /// moment.
    AgainSoon,
    /// Nothing was done: a transaction over several partitions has locked the keys.
    Locked,
}

impl Attempt {
    /// Returns the attempt as a receipt of the operation lets it end.
    fn of(self, operation: &mut Operation, receiver: &Receiver) -> Self {
        match self {
            Self::Final(result) => {
                once::conclude(operation, receiver, result).map_or(Self::Again, Self::Final)
            }
            other => other,
        }
    }
}

/// Finds the primary of each operation, and waits for its answer.
pub(crate) struct Router {
    pub(in crate::route) shared: Arc<Shared>,
    pub(in crate::route) cells: Arc<Cells>,
    healer: Arc<Healer>,
    /// Requests that wait for another node's answer.
    pub(crate) forwards: Arc<Forwards<Receiver>>,
    /// Reads that are on their way to other nodes.
    reads: Arc<Reads>,
    /// Writes that will share a call, and such calls that wait for their answers.
    writes: Arc<Outbox<Copies, Operation, Receiver>>,
    pub(super) shared_calls: Arc<Forwards<Vec<Receiver>>>,
    /// Writes that are in flight to other nodes, by key.
    pub(crate) runs: Runs,
    pub(crate) receipts: Receipts,
    /// The transactions that have given up while a request for their locks had no answer. The request
    /// time-out bounds the stay of each.
    pub(crate) abandoned: Mutex<BTreeSet<u128>>,
    /// Requests that wait here for locked keys.
    parked: Arc<Parked>,
    pub(super) cold: Arc<Cold>,
    /// Starts a transaction that no primary executes: it has several partitions, or is long.
    pub(super) escalate: Box<dyn Fn(Transaction, Origin) -> Ticket + Send + Sync>,
}

impl Router {
    /// Creates the router of a node.
    pub(crate) fn new(
        cells: &Arc<Cells>,
        healer: &Arc<Healer>,
        escalate: impl Fn(Transaction, Origin) -> Ticket + Send + Sync + 'static,
    ) -> Arc<Self> {
        let shared = Arc::clone(&cells.shared);
        Arc::new_cyclic(|router: &Weak<Self>| Self {
            reads: reads::outbox(&shared, {
                let router = Weak::clone(router);
                move |operation, sender, deadline| {
                    if let Some(router) = router.upgrade() {
                        router.route_later(operation, Receiver::Client(sender), deadline);
                    }
                }
            }),
            forwards: Forwards::new(&shared.host, &shared.live),
            writes: Outbox::new(Order::OfArrival, {
                let router = Weak::clone(router);
                move |call| {
                    if let Some(router) = router.upgrade() {
                        let call = router.receipts.with_receipts(call);
                        router.send_together(call);
                    }
                }
            }),
            shared_calls: Forwards::new(&shared.host, &shared.live),
            receipts: Receipts::new(&shared),
            shared,
            cells: Arc::clone(cells),
            healer: Arc::clone(healer),
            runs: Runs::default(),
            abandoned: Mutex::default(),
            parked: Parked::new(cells),
            cold: Self::cold_queue(Weak::clone(router)),
            escalate: Box::new(escalate),
        })
    }

    /// Starts an operation; never blocks.
    pub(crate) fn submit(self: &Arc<Self>, operation: Operation) -> Ticket {
        let operation = self.as_entered(operation);
        self.submit_after_runs(&operation).unwrap_or_else(|| self.submit_now(operation))
    }

    /// Starts an operation that waits for no run, unless it is a write of one key.
    #[inline]
    pub(crate) fn submit_now(self: &Arc<Self>, operation: Operation) -> Ticket {
        let is_long = matches!(&operation.action, Action::Transaction(it) if self.is_surely_long(it));
        let (partition, way) = as_command(&operation, |command| {
            (command.partitions[0], way_of(&Command { is_long, ..command }, &**self))
        });
        match way {
            Way::Locked | Way::ValidatedRead => (self.escalate)(as_transaction(operation), Origin::default()),
            Way::KeyQueue if !planted(Mutation::Overtake) => self.submit_in_run(operation.into()),
            Way::Forward(primary) => self.forward(primary, operation),
            Way::KeyQueue if let Some(primary) = self.other_primary(partition) => {
                self.forward(primary, operation)
            }
            Way::Here | Way::KeyQueue => self.submit_here(partition, operation),
        }
    }

    fn forward(self: &Arc<Self>, primary: NodeId, operation: Operation) -> Ticket {
        let (sender, answer) = AnswerSender::new();
        if operation.action.reads_one_key() {
            self.reads.add(primary, 1, operation, sender);
        } else {
            self.send_on(operation, Receiver::Client(sender));
        }
        Ticket::Waiting { answer, ordered: planted(Mutation::Overtake) }
    }

    #[inline]
    fn submit_here(self: &Arc<Self>, partition: Partition, operation: Operation) -> Ticket {
        let (sender, answer) = AnswerSender::new();
        match self.parked.execute_in_turn(partition, &operation, Reply::Local(sender)) {
            Executed::Done(result, reply) if !is_long(&result) => {
                if let Reply::Local(sender) = reply {
                    sender.give_back(answer);
                }
                Ticket::Ready(result)
            }
            Executed::Ordered => Ticket::Waiting { answer, ordered: true },
            executed => {
                self.pass_on(partition, operation, executed);
                Ticket::Waiting { answer, ordered: false }
            }
        }
    }

    /// Returns the operation as this node forwards it: relative times stay relative, since the primary adds
    /// them.
    fn as_entered(&self, operation: Operation) -> Operation {
        if !planted(Mutation::EntryNodeClock) {
            return operation;
        }
        let Operation { key, action } = operation;
        Operation { key, action: action.anchored(self.shared.host.wall_ms()) }
    }

    /// Restores the damaged record of `key` that a request found before it had done anything, then executes
    /// the request. It may find further ones, such as other pages of a collection, until its time-out.
    fn execute_healed(
        self: &Arc<Self>,
        partition: Partition,
        operation: Operation,
        key: Bytes,
        reply: Reply,
    ) {
        let Some(waiting) = self.begin_waiting(&operation) else {
            return reply.send(Err(full()));
        };
        let (router, deadline) = (Arc::clone(self), self.forwards.deadline());
        self.shared.host.spawn(async move {
            let (mut key, mut reply, mut attempt) = (key, reply, 1);
            loop {
                router.healer.heal_key(&key).await;
                match blocking(|| router.cells.execute_on(partition, &operation, reply, Readable::Disk)) {
                    Executed::Damaged(other, _, back) if other != key && Instant::now() < deadline => {
                        (key, reply) = (other, back);
                        continue;
                    }
                    Executed::Damaged(other, _, back) if attempt < TRIES_MAX => {
                        (key, reply, attempt) = (other, back, attempt + 1);
                    }
                    Executed::Damaged(_, error, back) => {
                        back.send(Err(damaged(&error)));
                        break;
                    }
                    executed => break router.pass_on(partition, operation, executed),
                }
                tokio::time::sleep(TRY_PAUSE).await;
            }
            drop(waiting);
        });
    }

    /// Starts an operation that is in no order with others.
    pub(crate) fn send_to_primary(self: &Arc<Self>, operation: Operation) -> Ticket {
        let (sender, answer) = AnswerSender::new();
        self.send_on(operation, Receiver::Client(sender));
        Ticket::Waiting { answer, ordered: false }
    }

    /// Sends an operation to its primary. If that is this node by now, or none is known, retries later.
    pub(crate) fn send_on(self: &Arc<Self>, mut operation: Operation, mut receiver: Receiver) {
        let primary = self.shared.view.load().primaries[usize::from(partition_of(&operation.key))];
        let Some(node) = primary.filter(|node| *node != self.shared.node) else {
            return self.route_later(operation, receiver, self.forwards.deadline());
        };
        if let Some(copies) = self.copies_to_share(&operation).filter(|copies| copies.first() == Some(&node))
        {
            return self.writes.add(copies, 1, operation, receiver);
        }
        // Otherwise this operation would overtake them.
        self.writes.flush();
        self.receipts.make_repeatable(&mut operation, &mut receiver);
        let (router, writes) = (Arc::clone(self), operation.action.writes());
        let body = wire::encode(&Request::Execute(operation.clone())).into();
        let waiting = self.forwards.begin(writes, receiver);
        self.shared.peers.call_with(node, Class::Requests, body, move |answer| {
            // After the time-out the request is gone from the table, and its client has got an error.
            let Some((receiver, deadline)) = router.forwards.take(waiting) else { return };
            match router.take_answer(answer, &operation).of(&mut operation, &receiver) {
                Attempt::Final(result) if is_long(&result) => router.start_long(operation, receiver),
                Attempt::Final(result) => receiver.send(result),
                Attempt::Again | Attempt::AgainSoon | Attempt::Locked => {
                    router.route_later(operation, receiver, deadline);
                }
            }
        });
    }

    /// Converts the answer to a forwarded operation, and counts its memory. A read for whose answer there is
    /// no room continues as if its primary had had none.
    fn take_answer(&self, answer: Result<Bytes, CallError>, operation: &Operation) -> Attempt {
        let (pool, action) = (&self.shared.pool, &operation.action);
        let is_large = answer.as_ref().is_ok_and(|body| body.len() as u64 > pool.uncounted());
        let may_drop = is_large && !action.writes() && entry_node_can_wait(action);
        if may_drop && answer.as_ref().is_ok_and(|body| !has_room_for(pool, body)) {
            return Attempt::Final(Err(Failure::long()));
        }
        let mut attempt = read_answer(answer, is_sent_once(operation), self.shared.view.epoch());
        // The driver reserves the values of its locks.
        if let Attempt::Final(Ok(outcome)) = &mut attempt
            && is_large
            && !asks_for_locks(operation)
        {
            pool.keep(outcome);
        }
        attempt
    }

    /// Returns the nodes that an operation waits for, if it can share a call with others.
    fn copies_to_share(&self, operation: &Operation) -> Option<Copies> {
        let state = &self.shared.view.load().state;
        let entry = state.partition(partition_of(&operation.key))?;
        can_share_call(operation).then(|| entry.replicas.iter().map(|replica| replica.node).collect())
    }

    /// Starts a task that retries the operation until a primary serves it or the deadline passes.
    pub(super) fn route_later(
        self: &Arc<Self>,
        operation: Operation,
        mut receiver: Receiver,
        deadline: Instant,
    ) {
        let waiting = if receiver.is_run() { None } else { self.begin_waiting(&operation) };
        if waiting.is_none() && !receiver.is_run() {
            return receiver.send(Err(once::after_refusal(&operation, full())));
        }
        let router = Arc::clone(self);
        self.shared.host.spawn(async move {
            let result = router.route_until_answered(operation, &mut receiver, deadline).await;
            drop(waiting);
            receiver.send(result);
        });
    }

    /// Executes an operation that another node forwarded.
    pub(crate) fn execute_for_peer(self: &Arc<Self>, operation: Operation, reply: Responder) {
        self.execute_or_park(operation, Reply::Remote(reply));
    }

    pub(super) fn execute_or_park(self: &Arc<Self>, operation: Operation, reply: Reply) {
        let partition = partition_of(&operation.key);
        match self.parked.execute_in_turn(partition, &operation, reply) {
            Executed::Locked(reply) => {
                let (router, parked) =
                    (Arc::clone(self), self.parked.execute(partition, operation.clone(), reply));
                self.shared.host.spawn(async move { router.pass_on(partition, operation, parked.await) });
            }
            executed => self.pass_on(partition, operation, executed),
        }
    }

    /// Sends the result of an execution to its receiver, or starts what the operation needs first.
    pub(super) fn pass_on(self: &Arc<Self>, partition: Partition, operation: Operation, executed: Executed) {
        match executed {
            // A request with a receipt returns to its attempt, which must not repeat it after the driver.
            Executed::Done(result, Reply::Local(sender))
                if is_long(&result) && !matches!(operation.action, Action::Once(_)) =>
            {
                self.start_long(operation, Receiver::Client(sender))
            }
            Executed::Done(result, reply) => reply.send(result),
            Executed::NotPrimary(reply) => self.route_elsewhere(operation, reply, &self.shared.not_primary()),
            Executed::Locked(reply) => self.route_elsewhere(operation, reply, &Answer::Locked),
            Executed::Damaged(key, _, reply) => self.execute_healed(partition, operation, key, reply),
            Executed::Cold(key, reply) => self.execute_loaded(partition, operation, key, reply),
            Executed::Ordered => {}
        }
    }

    /// Executes the reads that another node forwarded together.
    pub(crate) fn read_for_peer(&self, operations: &[Operation]) -> Answer {
        reads::execute(&self.cells, operations)
    }

    /// Counts a request as waiting until the guard is dropped. Returns `None` if a limit is reached.
    pub(crate) fn begin_waiting(&self, operation: &Operation) -> Option<Waiting> {
        self.shared.in_flight.begin_waiting(operation.key.len() as u64 + operation.action.bytes())
    }

    /// Retries a client's request that this node cannot execute now. Sends `answer` to a peer, which retries.
    fn route_elsewhere(self: &Arc<Self>, operation: Operation, reply: Reply, answer: &Answer) {
        match reply {
            Reply::Local(sender) => {
                self.route_later(operation, Receiver::Client(sender), self.forwards.deadline());
            }
            Reply::Remote(responder) => responder.send(wire::encode(answer).into()),
            Reply::Gathered(share) => share.send(None),
            Reply::Nobody => {}
        }
    }

    async fn route_until_answered(
        self: &Arc<Self>,
        mut operation: Operation,
        receiver: &mut Receiver,
        deadline: Instant,
    ) -> Result<Outcome, Failure> {
        let mut progress = self.shared.progress.watch();
        let mut pause_ms = 2;
        loop {
            progress.mark_unchanged();
            if let Some(failure) = self.shared.no_member() {
                return Err(once::after_refusal(&operation, failure));
            }
            if self.is_abandoned_lock(&operation) {
                return Ok(Outcome::Unmet);
            }
            // This node's own state advances with `progress`; another node's state advances without it.
            let began = Instant::now();
            let attempt = self.attempt(&mut operation, receiver, deadline).await.of(&mut operation, receiver);
            let (rest_ms, patience_ms) = match attempt {
                Attempt::Final(result) if is_long(&result) => {
                    return self.execute_long(operation, receiver).await;
                }
                Attempt::Final(result) => return result,
                // The locks end with their primary, and its successor asks the decider.
                Attempt::Again if is_unlock(&operation) && receiver.is_closed() => return Ok(Outcome::Unmet),
                Attempt::Again => (pause_ms.min(REST_MS_MAX), 10 * pause_ms),
                // It has rested at its primary, and would miss the gap between two locks while it is away.
                Attempt::Locked if began.elapsed() > Duration::from_millis(PAUSE_MS_MAX) => (0, 0),
                Attempt::AgainSoon | Attempt::Locked => (pause_ms, 0),
            };
            if Instant::now() >= deadline {
                let waited_ms = self.shared.live.request_timeout_ms();
                let refusal = match attempt {
                    Attempt::Locked => locked(waited_ms),
                    _ => self.shared.no_primary(partition_of(&operation.key), waited_ms),
                };
                return Err(once::after_refusal(&operation, refusal));
            }
            // Progress may concern another partition: the pause bounds the rate of useless attempts.
            tokio::time::sleep(Duration::from_millis(rest_ms)).await;
            let _ = tokio::time::timeout(Duration::from_millis(patience_ms), progress.changed()).await;
            pause_ms = (pause_ms * 2).min(PAUSE_MS_MAX);
        }
    }

    /// Returns whether an operation asks for the locks of a transaction that has given up.
    fn is_abandoned_lock(&self, operation: &Operation) -> bool {
        matches!(&operation.action, Action::TwoPhase(id, message)
            if message.locks() && self.abandoned.lock().contains(&id.0))
    }

    async fn attempt(
        self: &Arc<Self>,
        operation: &mut Operation,
        receiver: &mut Receiver,
        deadline: Instant,
    ) -> Attempt {
        let partition = partition_of(&operation.key);
        let primary = self.shared.view.load().primaries[usize::from(partition)];
        match primary {
            None => Attempt::Again,
            Some(_) if self.shared.is_own_straggler(operation) => Attempt::Again,
            Some(node) if node == self.shared.node => {
                let (sender, answer) = AnswerSender::new();
                let executed = match self.parked.execute_in_turn(partition, operation, Reply::Local(sender)) {
                    Executed::Locked(reply) => self.parked.execute(partition, operation.clone(), reply).await,
                    executed => executed,
                };
                match executed {
                    Executed::Done(result, _) => Attempt::Final(result),
                    unread @ (Executed::Damaged(..) | Executed::Cold(..)) => {
                        self.pass_on(partition, operation.clone(), unread);
                        Attempt::Final(answer.await.unwrap_or_else(|_| Err(stopped())))
                    }
                    Executed::Ordered => {
                        receiver.note_ordered_here();
                        Attempt::Final(answer.await.unwrap_or_else(|_| Err(stopped())))
                    }
                    Executed::NotPrimary(_) => Attempt::Again,
                    Executed::Locked(_) => Attempt::Locked,
                }
            }
            Some(node) => {
                // The write may have begun while this node was its primary, or while none was known.
                self.receipts.make_repeatable(operation, receiver);
                let body = wire::encode(&Request::Execute(operation.clone())).into();
                let (call, writes) =
                    (self.shared.peers.call(node, Class::Requests, body), operation.action.writes());
                // A request sent shortly before the deadline still waits `ANSWER_MIN` for its answer.
                match tokio::time::timeout_at(deadline.max(Instant::now() + ANSWER_MIN), call).await {
                    Ok(answer) => self.take_answer(answer, operation),
                    Err(_) => Attempt::Final(Err(unanswered(writes, self.shared.live.request_timeout_ms()))),
                }
            }
        }
    }
}

impl Primaries for Router {
    #[inline]
    fn other_primary(&self, partition: Partition) -> Option<NodeId> {
        self.shared.view.load().primaries[usize::from(partition)].filter(|node| *node != self.shared.node)
    }

    #[inline]
    fn has_writes(&self, key: &Bytes, is_call: bool) -> bool {
        if is_call { self.cells.newest_pending(key).is_some() } else { self.runs.has_any([key].into_iter()) }
    }
}

/// Returns whether an operation must not be sent again after a lost answer, because the original may still
/// arrive. A late lock would renew one that has ended, and its transaction would commit on stale reads.
pub(super) fn is_sent_once(operation: &Operation) -> bool {
    let locks = asks_for_locks(operation);
    operation.action.writes() || locks && !planted(Mutation::LateLock)
}

/// Converts a primary's answer to a result. `once`: see [`is_sent_once`]. `epoch` is that of the state this
/// node has applied.
pub(in crate::route) fn read_answer(answer: Result<Bytes, CallError>, once: bool, epoch: Epoch) -> Attempt {
    match answer.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body)) {
        Ok(Ok(Answer::Outcome(outcome))) => Attempt::Final(Ok(outcome)),
        Ok(Ok(Answer::Failed(failure))) => Attempt::Final(Err(failure)),
        Ok(Ok(Answer::Locked)) => Attempt::Locked,
        Ok(Ok(Answer::NotPrimary { epoch: theirs })) if theirs < epoch => Attempt::AgainSoon,
        Ok(Ok(Answer::NotPrimary { .. })) | Err(CallError::NotSent(_)) => Attempt::Again,
        Err(CallError::Lost(_)) if !once || planted(Mutation::SecondTry) => Attempt::Again,
        Err(CallError::Lost(reason)) => Attempt::Final(Err(Failure::Unknown(format!(
            "the connection to the primary of this key broke before it answered ({reason}); the write may or \
             may not have been applied; read the key to find out"
        )))),
        Ok(_) => Attempt::Final(Err(Failure::Unknown(
            "this node cannot read the answer of the primary; a write may or may not have been applied; \
             check with caskctl nodes that all nodes run compatible versions"
                .into(),
        ))),
    }
}

fn locked(waited_ms: u64) -> Failure {
    Failure::Refused(format!(
        "a transaction or a large command has locked this key (waited {waited_ms} ms); nothing was done; \
         retry; if that lasts, `caskctl status` shows which nodes are down"
    ))
}

fn stopped() -> Failure {
    Failure::Unknown(
        "this node stopped before it answered; a write may or may not have been applied; read the key to \
         find out"
            .into(),
    )
}
