//! A *slice*: the commands that a connection has received, and that one transaction puts into their order.
//!
//! Their handlers run as always, but add their operations here. Invariant: the commands that take effect are
//! a prefix of the slice, apart from those that fail for a reason of their own. The slice is divided until
//! such a command runs alone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::state::ServerState;
use crate::data::{Abort, Body, Done, Output, Part, Reading, Together, Work};

use crate::kv::{
    Action, ActionError, Answer, At, Entry, Failure, Operation, Outcome, Step, Transaction, evaluate, is_head,
};
use crate::mutation::{Mutation, planted};

/// Bytes of arguments from which on a slice takes no further command.
pub(super) const SLICE_BYTES_MAX: usize = 1 << 20;
/// Number of commands that take less time one by one than as a transaction that waits for its node's turn.
const SHORT_SLICE: usize = 3;

/// Returns whether the commands behind a write with this failure must not run. Redis has no such failures, so
/// programs do not expect the write to be missing.
pub(super) fn stops_pipeline(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(_) | Failure::Unknown(_)) && !failure.is_beyond_limit()
}

/// Returns the same for a reply.
pub(super) fn is_stopping_reply(reply: &[u8]) -> bool {
    let text = reply.strip_prefix(b"-").unwrap_or(reply);
    text.starts_with(b"TRYAGAIN ") || text.starts_with(b"UNKNOWN ")
}

/// Returns the failure of those commands.
pub(super) fn behind_failure() -> Failure {
    let why = "an earlier command of this pipeline was refused, or its outcome is unknown; nothing was done; \
               handle that error, then send this command again";
    Failure::Refused(why.to_owned())
}

/// The commands on keys that a connection has in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum InFlight {
    /// There are none.
    #[default]
    Nothing,
    /// Commands that are ordered by their claims on keys.
    Claimed,
    /// Commands that have their places in the log of the only copies.
    Logged,
    /// A slice that further scripts may follow.
    Scripts,
    /// Commands for which all further ones wait.
    Closed,
}

/// The execution of a command by itself. Returns whether the commands behind it must not run.
pub(super) type Alone = BoxFuture<'static, bool>;

enum Item {
    /// With its own way to run alone, the operation then gets no answer.
    Operation(Operation, oneshot::Sender<Answer>, Option<Alone>),
    Script(Arc<dyn Body>, oneshot::Sender<Result<Output, Abort>>),
}

impl Item {
    fn writes(&self) -> bool {
        !matches!(self, Self::Operation(operation, ..) if !operation.action.writes())
    }

    fn add_parts(&self, parts: &mut Vec<Part>) {
        match self {
            Self::Operation(Operation { action: Action::Transaction(transaction), .. }, ..) => {
                parts.extend(transaction.steps.iter().cloned().map(Part::Step));
            }
            Self::Operation(operation, ..) => parts.push(Part::Step(Step::One(operation.clone()))),
            Self::Script(body, _) => parts.push(Part::Body(Arc::clone(body))),
        }
    }

    fn uses_only(&self, key: &Bytes) -> bool {
        match self {
            Self::Operation(Operation { action: Action::Transaction(transaction), .. }, ..) => {
                transaction.steps.iter().all(|step| operation_of(step).is_some() && *step.few_keys() == [key])
            }
            Self::Operation(operation, ..) => {
                operation.key == key && !matches!(operation.action, Action::Call(_))
            }
            Self::Script(..) => false,
        }
    }

    /// Moves its steps out. A transaction keeps as many empty ones.
    fn lend_steps(&mut self, steps: &mut Vec<Step>) {
        match self {
            Self::Operation(Operation { action: Action::Transaction(transaction), .. }, ..) => {
                let lend = |step| std::mem::replace(step, Step::SetAllIfAbsent(Vec::new()));
                steps.extend(transaction.steps.iter_mut().map(lend));
            }
            Self::Operation(operation, ..) => steps.push(Step::One(operation.clone())),
            Self::Script(..) => {}
        }
    }

    fn take_back_steps(&mut self, steps: &mut impl Iterator<Item = Step>) {
        match self {
            Self::Operation(Operation { action: Action::Transaction(transaction), .. }, ..) => {
                transaction.steps = steps.take(transaction.steps.len()).collect()
            }
            Self::Operation(..) => drop(steps.next()),
            Self::Script(..) => {}
        }
    }

    /// Adds its keys, and returns whether it only reads their values or properties.
    fn add_read_keys(&self, keys: &mut Vec<Bytes>) -> bool {
        let mut add = |Operation { key, action }: &Operation| {
            keys.push(key.clone());
            matches!(action, Action::Read | Action::Inspect)
        };
        match self {
            Self::Operation(Operation { action: Action::Transaction(transaction), .. }, ..) => {
                transaction.steps.iter().all(|step| operation_of(step).is_some_and(&mut add))
            }
            Self::Operation(operation, ..) => add(operation),
            Self::Script(..) => false,
        }
    }

    // The receivers are gone if the client has disconnected.
    fn fail(self, failure: Failure) {
        match self {
            Self::Operation(_, sender, _) => drop(sender.send(Err(failure))),
            Self::Script(_, sender) => drop(sender.send(Err(failure.into()))),
        }
    }
}

/// The slice that a connection collects.
#[derive(Default)]
pub(super) struct Slice {
    items: Mutex<VecDeque<Item>>,
    /// Their number, which most commands read.
    count: AtomicUsize,
    /// The end of the started slice, while further scripts may follow it.
    tail: Option<Arc<Mutex<Tail>>>,
}

/// Scripts that have arrived after the start of their slice. A slice may wait long for a busy key, and takes
/// them along when it has its turn.
#[derive(Default)]
struct Tail {
    items: VecDeque<Item>,
    /// Number of those that the running transaction has taken.
    taken: usize,
    /// Set when the slice has ended: whether further commands may run.
    ended: Option<bool>,
}

impl std::fmt::Debug for Slice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Slice").field("count", &self.count).finish_non_exhaustive()
    }
}

impl Slice {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    fn push(&self, item: Item) {
        self.items.lock().push_back(item);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Adds an operation that watches no key, and whose reply shows no version.
    pub(super) fn add(&self, operation: Operation, alone: Option<Alone>) -> oneshot::Receiver<Answer> {
        let (sender, answer) = oneshot::channel();
        self.push(Item::Operation(operation, sender, alone));
        answer
    }

    pub(super) fn add_script(&self, body: Arc<dyn Body>) -> oneshot::Receiver<Result<Output, Abort>> {
        let (sender, ran) = oneshot::channel();
        self.push(Item::Script(body, sender));
        ran
    }

    /// Starts the collected commands behind those in flight, and returns what is in flight then.
    pub(super) fn start(&mut self, server: &Arc<ServerState>, before: InFlight) -> InFlight {
        let Self { items, tail, .. } = std::mem::take(self);
        let items = items.into_inner();
        if let Some(shared) = tail.filter(|_| before == InFlight::Scripts) {
            let mut tail = self.tail.insert(shared).lock();
            match tail.ended {
                None => {
                    tail.items.extend(items);
                    return before;
                }
                Some(false) => {
                    items.into_iter().for_each(|item| item.fail(behind_failure()));
                    return InFlight::Closed;
                }
                Some(true) => {}
            }
        }
        self.tail = matches!(items.back(), Some(Item::Script(..))).then(Arc::default);
        let (tail, is_behind) = (self.tail.clone(), before == InFlight::Logged);
        server.host.spawn_here(Running { server: Arc::clone(server), items, tail, is_behind }.run());
        if self.tail.is_some() { InFlight::Scripts } else { InFlight::Closed }
    }
}

/// The commands of a started slice that have no answer yet.
struct Running {
    server: Arc<ServerState>,
    items: VecDeque<Item>,
    tail: Option<Arc<Mutex<Tail>>>,
    /// Whether writes of the connection are pending in this node's log.
    is_behind: bool,
}

impl Running {
    async fn run(mut self) {
        // The walks and the messages of a script have no place in the log.
        let waits = self.is_behind && self.items.iter().any(|item| matches!(item, Item::Script(..)));
        if waits && !self.server.driver.wait_for_log().await {
            return self.stop(&behind_failure());
        }
        let (mut size, mut has_waited) = (usize::MAX, false);
        while self.has_more() {
            let mut count = self.next_count(size);
            let writes = self.items.iter().take(count).any(Item::writes);
            let takes_tail = self.tail.is_some() && count == self.items.len() && size > count;
            let is_alone = count == 1 && !takes_tail;
            // Boxed, so that the task of a slice is small.
            let result = if is_alone {
                Box::pin(self.alone()).await
            } else if let Some(key) = self.only_written_key(count) {
                self.in_run(key, count).await
            } else {
                Box::pin(self.together(&mut count, takes_tail)).await
            };
            size = size.saturating_mul(2);
            match result {
                Ok(()) => {}
                Err(Abort::Failed(failure)) if stops_pipeline(&failure) && writes => {
                    self.items
                        .drain(..if count == 1 { 0 } else { count })
                        .for_each(|it| it.fail(failure.clone()));
                    if !planted(Mutation::ContinueAfterUnknown) {
                        self.stop(&behind_failure());
                    }
                }
                Err(Abort::Failed(failure)) if stops_pipeline(&failure) => {
                    let has_no_culprit = count > 1 && self.items.iter().all(|item| self.is_served(item));
                    self.fail_unserved(&failure, std::mem::replace(&mut has_waited, true) || has_no_culprit);
                }
                Err(_) => size = count.div_ceil(2),
            }
        }
    }

    /// Returns the number of the commands that run together next, at most `size`.
    fn next_count(&self, size: usize) -> usize {
        let driver = &self.server.driver;
        let is_contended =
            |item: &Item| matches!(item, Item::Operation(it, _, None) if driver.is_contended(&it.key));
        let is_short = self.tail.is_none() && self.items.len() <= SHORT_SLICE;
        // Without a lease only single reads may succeed, from this node's copies.
        let one_by_one = !driver.has_lease() || is_short && self.items.iter().any(is_contended);
        if one_by_one { 1 } else { size.min(self.items.len()) }
    }

    /// Adds the tail to the commands, and ends the slice if there are none.
    fn has_more(&mut self) -> bool {
        if let Some(mut tail) = self.tail.as_ref().map(|tail| tail.lock()) {
            self.items.append(&mut tail.items);
            tail.ended = tail.ended.or(self.items.is_empty().then_some(true));
        }
        !self.items.is_empty()
    }

    /// Refuses all further commands.
    fn stop(&mut self, failure: &Failure) {
        self.tail.iter().for_each(|tail| tail.lock().ended = Some(false));
        self.has_more();
        self.items.drain(..).for_each(|item| item.fail(failure.clone()));
    }

    fn is_served(&self, item: &Item) -> bool {
        let (driver, mut parts) = (&self.server.driver, Vec::new());
        item.add_parts(&mut parts);
        driver.has_lease() && parts.iter().flat_map(Part::keys).all(|key| driver.is_served(key))
    }

    /// Ends the commands on keys without a primary, or `all`, so that their time-outs do not add up.
    fn fail_unserved(&mut self, failure: &Failure, all: bool) {
        let failure = if let Failure::Refused(_) = failure { failure.clone() } else { behind_failure() };
        if all || self.items.iter().any(|item| item.writes() && !self.is_served(item)) {
            return self.stop(&failure);
        }
        for item in std::mem::take(&mut self.items) {
            if self.is_served(&item) { self.items.push_back(item) } else { item.fail(failure.clone()) }
        }
    }

    /// Executes the first command, and answers it also if it fails.
    async fn alone(&mut self) -> Result<(), Abort> {
        let Some(item) = self.items.pop_front() else { return Ok(()) };
        let failure = match item {
            Item::Operation(_, _, Some(alone)) => alone.await.then(|| behind_failure().into()),
            Item::Operation(operation, sender, None) => {
                let answer = self.server.keyspace.submit(operation).wait().await;
                let failure = answer.as_ref().err().cloned();
                drop(sender.send(answer));
                failure.map(Abort::Failed)
            }
            Item::Script(body, sender) => {
                let ran = run_body(&self.server, body).await;
                let failure = ran.as_ref().err().cloned();
                drop(sender.send(ran));
                failure
            }
        };
        failure.map_or(Ok(()), Err)
    }

    /// Executes the first `count` commands, or as many as take little time. `takes_tail`: the count grows by
    /// the scripts that arrive in time. If it fails, it answers only a single command.
    async fn together(&mut self, count: &mut usize, takes_tail: bool) -> Result<(), Abort> {
        if !self.is_behind && self.read_strings(*count).await? {
            return Ok(());
        }
        let mut work = Work { is_divisible: true, ..Work::of(Vec::with_capacity(*count)) };
        self.items.iter().take(*count).for_each(|item| item.add_parts(&mut work.parts));
        if let Some(tail) = self.tail.clone().filter(|_| takes_tail) {
            work.late_parts = Some(Box::new(move |parts| {
                let mut tail = tail.lock();
                tail.items.iter().for_each(|item| item.add_parts(parts));
                tail.taken = tail.items.len();
            }));
        }
        let done = self.server.driver.execute(work).await.and_then(|done| done.ok_or_else(impossible));
        *count += self.tail.as_ref().map_or(0, |tail| std::mem::take(&mut tail.lock().taken));
        self.has_more();
        let Done { outcomes, bodies, .. } = done.inspect_err(|abort| {
            if let Some(Item::Script(_, sender)) = self.items.pop_front_if(|_| *count == 1) {
                drop(sender.send(Err(abort.clone())));
            }
        })?;
        self.answer(outcomes, bodies);
        Ok(())
    }

    /// Returns the key of the first `count` commands, if they write it and use no other.
    fn only_written_key(&self, count: usize) -> Option<Bytes> {
        let Item::Operation(Operation { key, .. }, ..) = self.items.front()? else { return None };
        let mut items = self.items.iter().take(count);
        (items.clone().all(|item| item.uses_only(key)) && items.any(Item::writes)).then(|| key.clone())
    }

    /// Executes such commands. They share a record with those of other connections.
    async fn in_run(&mut self, key: Bytes, count: usize) -> Result<(), Abort> {
        let mut steps = Vec::with_capacity(count);
        self.items.iter_mut().take(count).for_each(|item| item.lend_steps(&mut steps));
        let lent = Arc::new(Operation {
            key,
            action: Action::Transaction(Transaction { watched: Vec::new(), steps }),
        });
        let answer = self.server.driver.submit_in_run(Arc::clone(&lent)).wait().await;
        if let Ok(Outcome::Transaction(Some(outcomes))) = answer {
            self.answer(outcomes, Vec::new());
            return Ok(());
        }
        if let Action::Transaction(transaction) = Arc::unwrap_or_clone(lent).action {
            let mut steps = transaction.steps.into_iter();
            self.items.iter_mut().take(count).for_each(|item| item.take_back_steps(&mut steps));
        }
        Err(answer.err().map_or_else(impossible, Abort::Failed))
    }

    /// Answers the commands that these results belong to.
    fn answer(&mut self, outcomes: Vec<Result<Outcome, ActionError>>, bodies: Vec<Output>) {
        let (mut outcomes, mut bodies) = (outcomes.into_iter(), bodies.into_iter());
        while outcomes.len() + bodies.len() > 0
            && let Some(item) = self.items.pop_front()
        {
            match item {
                Item::Operation(Operation { action: Action::Transaction(transaction), .. }, sender, _) => {
                    let own = outcomes.by_ref().take(transaction.steps.len()).collect();
                    drop(sender.send(Ok(Outcome::Transaction(Some(own)))));
                }
                Item::Operation(_, sender, _) => {
                    drop(outcomes.next().map(|outcome| sender.send(outcome.map_err(Failure::Action))));
                }
                Item::Script(_, sender) => drop(bodies.next().map(|ran| sender.send(Ok(ran)))),
            }
        }
    }

    /// Executes the first `count` commands at one moment and without locks, if they are plain reads. Returns
    /// whether it has.
    async fn read_strings(&mut self, count: usize) -> Result<bool, Abort> {
        let mut keys = Vec::with_capacity(count);
        if !self.items.iter().take(count).all(|item| item.add_read_keys(&mut keys)) {
            return Ok(false);
        }
        let (keyspace, bytes_max) = (&self.server.keyspace, self.server.front_end.limits.message_bytes_max());
        let reading = Reading { with_value: true, bytes_max, may_be_stale: false };
        let mut entries = match keyspace.read_together(&keys, reading).await? {
            Together::Read(entries) => entries.into_iter(),
            Together::NeedsLocks => return Ok(false),
            Together::TooLarge(_) => return Err(Failure::Action(ActionError::TooLong).into()),
        };
        let now_ms = keyspace.cluster_ms();
        let mut next = |action: &Action| outcome_of(action, entries.next().flatten(), now_ms);
        for item in self.items.drain(..count) {
            let Item::Operation(operation, sender, _) = item else { continue };
            drop(sender.send(match &operation.action {
                Action::Transaction(transaction) => {
                    let reads = transaction.steps.iter().filter_map(operation_of);
                    Ok(Outcome::Transaction(Some(reads.map(|read| next(&read.action)).collect())))
                }
                action => next(action).map_err(Failure::Action),
            }));
        }
        Ok(true)
    }
}

fn operation_of(step: &Step) -> Option<&Operation> {
    if let Step::One(operation) = step { Some(operation) } else { None }
}

/// Returns the outcome of a plain read of a live record.
fn outcome_of(action: &Action, entry: Option<Entry>, now_ms: u64) -> Result<Outcome, ActionError> {
    if matches!(action, Action::Read) && entry.as_ref().is_none_or(|entry| !is_head(entry.user_flags)) {
        return Ok(Outcome::Entry(entry));
    }
    // Only its primary expires a key (rule R13).
    let last_ms = entry.as_ref().and_then(|entry| entry.expiry_ms.checked_sub(1)).unwrap_or(now_ms);
    let at = At { now_ms: now_ms.min(last_ms), version: 0, value_bytes_max: 0 };
    evaluate(action, entry.as_ref(), &at).map(|(_, outcome)| outcome)
}

fn impossible() -> Abort {
    Abort::Failed(ActionError::Impossible.into())
}

/// Executes a body as a transaction of its own.
pub(super) async fn run_body(server: &ServerState, body: Arc<dyn Body>) -> Result<Output, Abort> {
    let done = server.driver.execute(Work::of(vec![Part::Body(body)])).await?;
    done.and_then(|mut done| done.bodies.pop()).ok_or_else(impossible)
}
