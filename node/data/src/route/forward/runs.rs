//! Writes of one key that this node sends to another one leave in the order of their arrival, in *runs*.
//!
//! While a run is in flight, later writes of its key wait here; together they are the next run, sent as one
//! transaction. So no write overtakes an earlier one of its connection that may still have to be repeated,
//! and a key that many clients write costs its primary one record a run, not one a write. A transaction that
//! only reads the key joins a run like a write, so that it does not divide the writes around it. Invariant:
//! the end of a run, whatever its result, starts the next one unless that has started. Refuses writes that
//! waited for the request time-out, but only behind a run that the primary did not serve (rule R26).
//!
//! Writes of a collection form runs on its primary's node, too, so that a run writes each page once. There
//! a long run starts as soon as the one before it is ordered, and is evaluated during the sync of that one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::{self, AnswerSender, Ticket};
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, ActionError, Answer, Failure, Operation, Outcome, Step, Transaction, sized};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::forwards::Receive;
use super::once::InLane;
use super::router::Router;
use crate::route::shape::only_step;
use crate::route::way::stops_pipeline;
use crate::shared::{Waiting, full};

/// Maximum number of writes of one run.
const RUN_WRITES_MAX: usize = 1024;
/// Maximum bytes of the keys and values of one run. A larger write is a run of its own.
pub(crate) const RUN_BYTES_MAX: u64 = 1 << 20;
/// Number of waiting writes from which on a run counts as long.
const LONG_RUN_WRITES: u64 = 48;
/// Parts of the table of runs, each under a lock of its own.
const SHARDS: usize = 16;

/// Receiver of the answer to an operation that this node sends on.
pub(crate) enum Receiver {
    /// The client of one operation.
    Client(AnswerSender),
    /// The clients of all writes of a run.
    Run(Run),
    /// The receivers of writes of different keys that share a receipt, one for each step.
    Batch(Vec<Receiver>),
    /// Any of these, for an operation with a receipt.
    InLane(Box<InLane>),
    /// Nobody needs the answer.
    Nobody,
}

impl Receive for Receiver {
    fn send(self, result: Answer) {
        match self {
            Self::Client(sender) => sender.send(result),
            Self::Nobody => {}
            // A thread of clients would otherwise be woken for each answer.
            Self::Run(run) => exchange::batch(|| run.end(result)),
            Self::Batch(receivers) => exchange::batch(|| match result {
                Ok(Outcome::Transaction(Some(outcomes))) => {
                    for (receiver, outcome) in receivers.into_iter().zip(outcomes) {
                        receiver.send(outcome.map_err(Failure::Action));
                    }
                }
                failed => receivers.send(failed),
            }),
            Self::InLane(in_lane) => (*in_lane).send(result),
        }
    }
}

impl Receiver {
    /// Notes that its operation has a place in the order of a primary on this node, and is never sent again.
    pub(super) fn note_ordered_here(&mut self) {
        if let Self::Run(run) = self
            && let Some(router) = run.router.upgrade()
        {
            run.is_served = true;
            let (mut queues, key) = router.runs.lock(&run.key);
            let Some(queue) = queues.get_mut(&key) else { return };
            if queue.is_long() {
                drop(queues);
                run.start_next();
            } else {
                run.offer = Some(Arc::downgrade(queue.offer.insert(Arc::default())));
            }
        }
    }

    /// Returns whether nobody waits for its answer.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self, Self::Client(sender) if sender.is_closed())
    }

    /// Returns whether all clients that it stands for have left.
    pub(super) fn is_deserted(&self) -> bool {
        match self {
            Self::Client(_) | Self::Nobody => self.is_closed(),
            Self::Run(run) => run.writes.iter().all(|write| write.sender.is_closed()),
            Self::Batch(receivers) => receivers.iter().all(Self::is_deserted),
            Self::InLane(in_lane) => in_lane.receiver.is_deserted(),
        }
    }

    /// Returns whether it stands for the clients of a run, whose writes are counted as waiting.
    pub(super) fn is_run(&self) -> bool {
        match self {
            Self::Client(_) | Self::Nobody => false,
            Self::Run(_) => true,
            Self::Batch(receivers) => receivers.iter().all(Self::is_run),
            Self::InLane(in_lane) => in_lane.receiver.is_run(),
        }
    }

    /// Takes the receivers of a batch; `None` if this is none.
    pub(super) fn take_batch(&mut self) -> Option<Vec<Self>> {
        match self {
            Self::Batch(receivers) => Some(std::mem::take(receivers)),
            Self::InLane(in_lane) => in_lane.receiver.take_batch(),
            _ => None,
        }
    }
}

/// A write of one key, or a transaction on that key alone.
struct Write {
    /// Shared, so that a client's thread can keep it without a copy, and frees it itself.
    operation: Arc<Operation>,
    sender: AnswerSender,
    /// Time after which the write is refused if it was not sent.
    deadline: Instant,
    /// Whether it must be the only write of its run.
    alone: bool,
    /// Counts the write until it is answered.
    _waiting: Waiting,
}

impl Write {
    /// Returns whether it can be in one run that has room for so many writes, and has `bytes`.
    fn joins(&self, room: usize, bytes: u64) -> bool {
        !self.alone && self.count() <= room && bytes + bytes_of(&self.operation) <= RUN_BYTES_MAX
    }

    /// Returns its steps if it is a transaction.
    fn steps(&self) -> Option<&[Step]> {
        if let Action::Transaction(transaction) = &self.operation.action {
            Some(&transaction.steps)
        } else {
            None
        }
    }

    fn count(&self) -> usize {
        self.steps().map_or(1, <[Step]>::len)
    }
}

/// An operation that waits for the end of a run.
enum Queued {
    /// A write of the next run.
    Write(Write),
    /// An operation on several keys. It starts when its sender is dropped.
    Several { _starts: oneshot::Sender<()> },
}

/// A key after its hash. A search compares the hashes, and so reads no other key's memory.
type Hashed = (u64, Bytes);

/// Keys that have a run in flight, each with the operations that wait for its end.
type Queues = BTreeMap<Hashed, Queue>;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Queued>,
    /// Set while the next run may start before the end of the present one.
    offer: Option<Arc<()>>,
}

fn long_run() -> usize {
    sized(LONG_RUN_WRITES, 1) as usize
}

impl Queue {
    /// Returns whether the next run has enough writes that waiting for more would save few pages.
    fn is_long(&self) -> bool {
        self.writes_among(long_run()) >= long_run()
    }

    /// Returns the most writes of a run on its primary's node. Two halves keep both the disk and the
    /// processor busy, whereas a single run would use them in turns.
    fn overlapping_size(&self) -> usize {
        let half = self.writes_among(2 * RUN_WRITES_MAX) / 2;
        if half >= long_run() { half.min(RUN_WRITES_MAX) } else { RUN_WRITES_MAX }
    }

    /// Counts the writes of so many first operations.
    fn writes_among(&self, first: usize) -> usize {
        let count =
            |queued: &Queued| if let Queued::Write(write) = queued { Some(write.count()) } else { None };
        self.waiting.iter().take(first).map_while(count).sum()
    }
}

/// All keys that have a run in flight.
#[derive(Default)]
pub(crate) struct Runs {
    /// The keys by their hash: threads of clients and links seldom wait for each other.
    shards: [Mutex<Queues>; SHARDS],
    /// Number of the keys: without any, an operation takes no lock.
    count: AtomicUsize,
}

impl Runs {
    /// Locks the part of the table that may have a key; returns it, and the key's name in it.
    fn lock(&self, key: &Bytes) -> (MutexGuard<'_, Queues>, Hashed) {
        let hash = xxh3_64(key);
        (self.shards[hash as usize % SHARDS].lock(), (hash, key.clone()))
    }

    /// Returns whether writes of one of these keys are in flight.
    pub(crate) fn has_any<'a>(&self, mut keys: impl Iterator<Item = &'a Bytes>) -> bool {
        let has_run = |key| {
            let (queues, key) = self.lock(key);
            queues.contains_key(&key)
        };
        self.count.load(Ordering::Acquire) > 0 && keys.any(has_run)
    }

    /// Adds an operation on several keys to the queue of each that has a run in flight. Returns what it has
    /// to wait for.
    pub(crate) fn queue_several<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
    ) -> Vec<oneshot::Receiver<()>> {
        let queue = |key: &Bytes| {
            let (starts, started) = oneshot::channel();
            let (mut queues, key) = self.lock(key);
            queues.get_mut(&key)?.waiting.push_back(Queued::Several { _starts: starts });
            Some(started)
        };
        keys.filter_map(queue).collect()
    }

    /// Removes the writes of the next run from the queue of a key whose run has ended, and, apart from them,
    /// writes whose deadline has passed. If no write is left, the key has no run. The time-out of the next
    /// run's writes begins again if it is `renewed`.
    fn take_next(
        &self,
        key: &Bytes,
        is_primary: bool,
        renewed: Option<Duration>,
    ) -> (Vec<Write>, Vec<Write>) {
        let (now, (mut runs, key)) = (Instant::now(), self.lock(key));
        let (mut next, mut late, mut steps, mut bytes) = (Vec::new(), Vec::new(), 0, 0);
        let Some(queue) = runs.get_mut(&key) else { return (next, late) };
        let (size, queue) =
            (if is_primary { queue.overlapping_size() } else { RUN_WRITES_MAX }, &mut queue.waiting);
        while let Some(mut queued) = queue.pop_front() {
            if let (Queued::Write(write), Some(timeout)) = (&mut queued, renewed) {
                write.deadline = now + timeout;
            }
            match queued {
                Queued::Write(write) if write.deadline <= now => late.push(write),
                Queued::Write(write) if next.is_empty() || write.joins(size.saturating_sub(steps), bytes) => {
                    steps += write.count();
                    bytes += if write.alone { RUN_BYTES_MAX } else { bytes_of(&write.operation) };
                    next.push(write);
                }
                Queued::Several { .. } if next.is_empty() => {}
                other => {
                    queue.push_front(other);
                    break;
                }
            }
        }
        if next.is_empty() {
            runs.remove(&key);
            self.count.fetch_sub(1, Ordering::Release);
        }
        (next, late)
    }

    /// Puts writes back to the begin of their key's queue, each to be sent alone.
    fn put_back(&self, key: &Bytes, writes: Vec<Write>) {
        let (mut queues, key) = self.lock(key);
        if let Some(queue) = queues.get_mut(&key) {
            for write in writes.into_iter().rev() {
                queue.waiting.push_front(Queued::Write(Write { alone: true, ..write }));
            }
        }
    }
}

/// A run in flight.
pub(crate) struct Run {
    /// Not a strong reference: the router has the table of runs in flight. Empty once the next run has
    /// started.
    router: Weak<Router>,
    key: Bytes,
    writes: Vec<Write>,
    /// Whether its writes are the steps of a new transaction.
    is_joined: bool,
    /// Whether its primary has ordered or answered it.
    is_served: bool,
    /// The offer that it has made to its queue. If that is gone, a write has started the next run.
    offer: Option<Weak<()>>,
}

impl Run {
    /// Gives each write its answer.
    fn end(mut self, answer: Answer) {
        self.withdraw_offer();
        self.is_served = !answer.as_ref().is_err_and(stops_pipeline);
        let writes = std::mem::take(&mut self.writes);
        match answer {
            Ok(Outcome::Transaction(Some(outcomes))) if self.is_joined => {
                let last = writes.iter().rposition(|write| write.operation.action.writes()).unwrap_or(0);
                let mut outcomes = outcomes.into_iter();
                for (place, write) in writes.into_iter().enumerate() {
                    let mut answer = match write.steps() {
                        Some(steps) => {
                            Ok(Outcome::Transaction(Some(outcomes.by_ref().take(steps.len()).collect())))
                        }
                        None => {
                            outcomes.next().unwrap_or(Err(ActionError::Impossible)).map_err(Failure::Action)
                        }
                    };
                    if let Ok(outcome) = &mut answer
                        && place < last
                    {
                        // The record has the value of a later write: a client must not take it for its own.
                        // From now on, no record of the key has the version before. Writes whose clients need
                        // more of a version are alone in their run.
                        outcome.renumber(&|version| version.saturating_sub(1));
                    }
                    write.sender.send(answer);
                }
            }
            // Nothing was done. Alone, some of the writes may be possible: a full disk takes deletions, and a
            // damaged record can be replaced but not changed.
            Err(failure) if self.is_joined && !matches!(failure, Failure::Unknown(_)) => {
                let now = Instant::now();
                let (late, again) = writes.into_iter().partition(|write| write.deadline <= now);
                refuse(late, &failure);
                match self.router.upgrade() {
                    Some(router) => router.runs.put_back(&self.key, again),
                    None => refuse(again, &failure),
                }
            }
            answer => std::iter::repeat_n(answer, writes.len())
                .zip(writes)
                .for_each(|(answer, write)| write.sender.send(answer)),
        }
    }

    /// Takes back the duty to start the next run, unless that has started.
    fn withdraw_offer(&mut self) {
        let Some((offer, router)) = self.offer.take().zip(self.router.upgrade()) else { return };
        let (mut queues, key) = router.runs.lock(&self.key);
        match queues.get_mut(&key).filter(|_| offer.strong_count() > 0) {
            Some(queue) => queue.offer = None,
            None => self.router = Weak::new(),
        }
    }

    fn start_next(&mut self) {
        self.withdraw_offer();
        if let Some(router) = std::mem::take(&mut self.router).upgrade() {
            router.start_next_run(&self.key, self.is_served);
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.start_next();
    }
}

impl Router {
    /// Starts a write of one key in its present or next run.
    pub(crate) fn submit_in_run(self: &Arc<Self>, operation: Arc<Operation>) -> Ticket {
        let Some(waiting) = self.begin_waiting(&operation) else {
            return Ticket::Ready(Err(full()));
        };
        let (sender, answer) = AnswerSender::new();
        let deadline = self.forwards.deadline();
        let alone = !operation.action.shares_record() && !matches!(operation.action, Action::Transaction(_));
        let write = Write { operation, sender, deadline, alone, _waiting: waiting };
        let (mut queues, key) = self.runs.lock(&write.operation.key);
        match queues.entry(key) {
            Entry::Occupied(mut entry) => {
                let queue = entry.get_mut();
                queue.waiting.push_back(Queued::Write(write));
                if queue.offer.is_some() && queue.is_long() {
                    queue.offer = None;
                    let (router, key) = (Arc::clone(self), entry.key().1.clone());
                    drop(queues);
                    // The thread that evaluates the run copies its steps, too.
                    self.shared.host.spawn(async move { router.start_next_run(&key, true) });
                }
            }
            Entry::Vacant(place) => {
                place.insert(Queue::default());
                self.runs.count.fetch_add(1, Ordering::Release);
                drop(queues);
                self.start_run(vec![write]);
            }
        }
        Ticket::Waiting { answer, ordered: true }
    }

    fn start_next_run(self: &Arc<Self>, key: &Bytes, was_served: bool) {
        let timeout_ms = self.shared.live.request_timeout_ms();
        let renewed = was_served.then(|| Duration::from_millis(timeout_ms));
        let primary = self.shared.view.load().primaries[usize::from(partition_of(key))];
        let (next, late) = self.runs.take_next(key, primary == Some(self.shared.node), renewed);
        refuse(late, &waited(timeout_ms));
        if !next.is_empty() {
            self.start_run(next);
        }
    }

    /// Sends a run, which has at least one write, to the primary of its key.
    fn start_run(self: &Arc<Self>, writes: Vec<Write>) {
        let (operation, is_joined) = match &writes[..] {
            [write] => (Operation::clone(&write.operation), false),
            _ => (as_one(&writes), true),
        };
        let run = Run {
            router: Arc::downgrade(self),
            key: operation.key.clone(),
            writes,
            is_joined,
            is_served: false,
            offer: None,
        };
        self.send_on(operation, Receiver::Run(run));
    }

    /// Starts a transaction when the runs of its keys that are in flight have ended. Returns `None` if there
    /// are none: it can start now.
    pub(super) fn submit_after_runs(self: &Arc<Self>, operation: &Operation) -> Option<Ticket> {
        let Action::Transaction(transaction) = &operation.action else { return None };
        if !self.runs.has_any(transaction.keys()) {
            return None;
        }
        if only_step(operation).is_some() {
            return Some(self.submit_in_run(operation.clone().into()));
        }
        let Some(waiting) = self.begin_waiting(operation) else {
            return Some(Ticket::Ready(Err(full())));
        };
        let runs = self.runs.queue_several(transaction.keys());
        let (sender, answer) = AnswerSender::new();
        let (router, operation) = (Arc::clone(self), operation.clone());
        self.shared.host.spawn(async move {
            for run in runs {
                // The sender is dropped without a message.
                let _ = run.await;
            }
            drop(waiting);
            sender.send(router.submit_now(operation).wait().await);
        });
        Some(Ticket::Waiting { answer, ordered: false })
    }
}

/// Answers writes of which nothing was done.
fn refuse(writes: Vec<Write>, failure: &Failure) {
    writes.into_iter().for_each(|write| write.sender.send(Err(failure.clone())));
}

/// Returns writes of one key as one operation.
fn as_one(writes: &[Write]) -> Operation {
    let key = writes.first().map(|write| write.operation.key.clone()).unwrap_or_default();
    let mut steps = Vec::with_capacity(writes.iter().map(Write::count).sum());
    for write in writes {
        match write.steps() {
            Some(own) => steps.extend_from_slice(own),
            None => steps.push(Step::One(Operation::clone(&write.operation))),
        }
    }
    Operation { key, action: Action::Transaction(Transaction { watched: Vec::new(), steps }) }
}

fn bytes_of(operation: &Operation) -> u64 {
    operation.key.len() as u64 + operation.action.bytes()
}

fn waited(waited_ms: u64) -> Failure {
    Failure::Refused(format!(
        "earlier writes of this key took {waited_ms} ms; nothing was done; retry; `caskctl status` shows \
         which nodes are down"
    ))
}
