//! The keys of a transaction as its parts see and change them before the commit: [`Workspace`].
//!
//! Invariants: after a step has failed for a reason that Redis does not have, or has lacked an input, all
//! further steps of the run fail, and the run has no effect. That holds even if a script catches the error.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_base::exchange::abandoned;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::{self, Grant, Meter, Part};
use caskade_engine::spaces::{Space, is_internal, space_of};
use caskade_kv::staging::Plan;
use caskade_kv::{
    Action, ActionError, Answer, At, Draft, Entry, Failure, Operation, Outcome, SHORT_COST_MAX, Share, Step,
    TransactionId, check_created, check_not_refused,
};
use futures::FutureExt as _;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::handle::Driver;
use super::inputs::{Fetched, Inputs, Mode, of_read, void};
use super::walks::{Stopper, Walks};
use crate::route::commit::two_phase::UNNUMBERED;

/// Budget of one step on a thread that it shares with other tasks: about half a millisecond.
const TASK_COST: u64 = 256 << 10;
/// The cost that each key and each write adds to [`Workspace::size`].
const KEY_COST: u64 = 256;

/// Reason why a transaction, or a member of a group, has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Abort {
    /// Nothing was done, or the outcome is unknown, as the failure states.
    Failed(Failure),
    /// Nothing was done, and a body has given this error reply.
    Reply(Bytes),
    /// Nothing was done, because its walks need a standstill. [`Driver::execute`] never returns this.
    NeedsStandstill(Arc<dyn Stopper>),
}

impl From<Failure> for Abort {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// A workspace that a run can take to another thread. Only one thread uses it at a time.
pub type SharedWorkspace = Arc<Mutex<Workspace>>;

/// The state of one attempt to execute a transaction.
pub struct Workspace {
    pub(super) inputs: Inputs,
    pub(super) draft: Draft,
    /// The messages of the present body.
    pub(super) messages: Vec<Published>,
    pub(super) aborted: Option<Abort>,
    pub(super) has_calls: bool,
    /// Whether a step that may write was evaluated, in any run.
    pub(super) has_writing_step: bool,
    /// The last reply of TIME in this evaluation, in microseconds.
    pub(super) shown_us: Option<u64>,
    /// The stored databases that the parts so far have emptied; `None` stands for all.
    pub(super) flushed: Vec<Option<u16>>,
    pub(super) walks: Walks,
    /// Whether an earlier round of its attempt may have added locks.
    pub(super) is_later_round: bool,
    /// Number of the writing steps and messages of the present run.
    effects: usize,
    random: u64,
    /// Bytes of the replies that the bodies have encoded.
    reply_bytes: usize,
    /// Bytes of the arguments of its steps.
    pub(super) prepaid_bytes: u64,
    /// Cost of those steps of the present run that exceed [`TASK_COST`].
    long_cost: u64,
}

/// A message of a transaction.
pub(in crate::route) struct Published {
    pub(super) message: Message,
    /// Whether it is a part of its own, and not from a script.
    pub(super) is_part: bool,
    /// Number of the keyspace events of its group that precede it.
    pub(super) events_before: usize,
}

impl Workspace {
    /// Creates a workspace without keys.
    pub fn new(driver: &Driver) -> SharedWorkspace {
        Arc::new(Mutex::new(Self {
            inputs: Inputs::new(driver.clone()),
            draft: new_draft(driver, 0, 0),
            messages: Vec::new(),
            aborted: None,
            has_calls: false,
            has_writing_step: false,
            shown_us: None,
            flushed: Vec::new(),
            walks: Walks::default(),
            is_later_round: false,
            effects: 0,
            random: 0,
            reply_bytes: 0,
            prepaid_bytes: 0,
            long_cost: 0,
        }))
    }

    /// Begins an evaluation of all parts, at the present time.
    pub(super) fn begin(&mut self, id: TransactionId) {
        let driver = &self.inputs.driver;
        // Primaries derive the ids of new trees from versions, which have 64 bits.
        let origin: u128 = id.0 | 1 << (u128::BITS - 1);
        self.draft = new_draft(driver, origin, driver.shared().time.now_ms());
        self.draft.divides_strings = true;
        self.draft.cache = Some(Arc::clone(&driver.shared().memory.page_cache));
        self.draft.originals = Some(Default::default());
        self.draft.expected = (!self.inputs.is_unlocked).then(|| self.inputs.expected.clone());
        self.draft.prepaid_bytes = self.prepaid_bytes;
        self.draft.set_meter(Arc::<Meter>::clone(&self.inputs.meter));
        // These only shrink.
        let _ = [Part::Draft, Part::Replies].map(|part| self.inputs.meter.set(part, 0));
        self.shown_us = None;
        self.messages.clear();
        self.flushed.clear();
        self.walks = Walks::default();
        (self.aborted, self.inputs.lack, self.reply_bytes) = (None, None, 0);
    }

    /// Ends the evaluation, and returns its effects.
    pub(super) fn take_draft(&mut self) -> Draft {
        std::mem::replace(&mut self.draft, new_draft(&self.inputs.driver, 0, 0))
    }

    /// Ends the evaluation. Returns the records of its commit, its events, and the writes before that commit.
    pub(super) fn take_effects(&mut self) -> (Share, Plan) {
        let mut draft: Draft = self.take_draft();
        let originals = draft.originals.take().unwrap_or_default();
        let (mut writes, events) = draft.into_effects();
        let plan: Plan = Plan::of(&mut writes, originals, |key| self.inputs.keys.get(key)?.as_ref());
        (Share { writes, events }, plan)
    }

    /// Frees its keys and effects, and returns their memory.
    pub(super) fn release(&mut self) {
        self.inputs.clear();
        self.messages.clear();
        drop(self.take_draft());
        self.inputs.meter.reset();
    }

    /// Notes the state before a body.
    pub(super) fn save(&mut self) {
        self.draft.save();
        self.effects = 0;
    }

    /// Drops the effects of the present run of a body. Its inputs stay.
    pub fn roll_back(&mut self) {
        self.draft.roll_back();
        self.messages.clear();
        (self.effects, self.aborted, self.inputs.has_waited) = (0, None, false);
        self.long_cost = 0;
    }

    /// Executes a step of a body. A record of this transaction has no version yet, and shows 0.
    pub fn execute(&mut self, step: Step) -> Answer {
        let changes = self.draft.changes();
        let result = self.evaluate(&step)?;
        check_not_refused(&step, &result).map_err(|failure| self.fail(failure))?;
        self.effects += usize::from(self.draft.changes() != changes);
        let mut outcome = result?;
        outcome.renumber(&|version| if version < UNNUMBERED { version } else { 0 });
        Ok(outcome)
    }

    /// Executes a step. After a failure the run is void or aborted.
    pub(super) fn evaluate(&mut self, step: &Step) -> Result<Result<Outcome, ActionError>, Failure> {
        self.check_running()?;
        let keys = step.few_keys();
        self.inputs.begin_step(&keys).map_err(|failure| self.fail(failure))?;
        for key in keys {
            if self.is_in_flushed(key) && !self.has_written(key) {
                self.remove(key.clone());
            }
        }
        self.has_calls |= step.is_call();
        loop {
            match self.apply(step) {
                Err(Failure::Damaged(_)) if self.inputs.distrust_copies() => {}
                Err(failure)
                    if failure.is_long() && self.inputs.mode != Mode::Thread && !self.inputs.is_unlocked =>
                {
                    self.inputs.wants_thread = true;
                    return Err(self.inputs.repeat());
                }
                result => return result.map_err(|failure| self.fail(failure)),
            }
        }
    }

    fn apply(&mut self, step: &Step) -> Result<Result<Outcome, ActionError>, Failure> {
        let shares_thread = self.inputs.mode != Mode::Thread && self.inputs.driver.has_threads();
        let is_shared = self.is_shared() && self.inputs.mode == Mode::Thread;
        let budget_of_thread = if is_shared { SHORT_COST_MAX } else { u64::MAX };
        self.draft.set_budget(if shares_thread { TASK_COST } else { budget_of_thread });
        self.has_writing_step |= step.writes();
        let result = self.draft.step(step, |key| self.inputs.read(key));
        if !shares_thread && self.draft.spent() > TASK_COST {
            self.long_cost = self.long_cost.saturating_add(self.draft.spent());
        }
        if self.size() > SHORT_COST_MAX / 2 && !self.inputs.driver.heavy.is_set() {
            self.inputs.driver.heavy.set();
        }
        if self.inputs.meter.lacking().is_some() { Err(Failure::short_of_memory()) } else { result }
    }

    /// Returns a measure of the data that the present run has met: its long steps, keys and writes, in the
    /// units of a budget.
    pub fn size(&self) -> u64 {
        self.long_cost.saturating_add(KEY_COST * (self.inputs.keys.len() + self.effects) as u64)
    }

    /// Reserves memory for a body: for its interpreter, or for one more reply. Aborts the transaction and
    /// returns `false` if there is no room now; the driver then repeats it when there is.
    pub fn reserve(&mut self, part: Part, bytes: u64) -> bool {
        let meter = &self.inputs.meter;
        let fits = if let Part::Replies = part { meter.add(part, bytes) } else { meter.set(part, bytes) };
        if !fits {
            self.fail(Failure::short_of_memory());
        }
        fits
    }

    /// Returns the grant of a large reply that outlasts the transaction.
    pub fn count_reply(&self, bytes: usize) -> Option<Grant> {
        let pool = &self.inputs.driver.shared().pool;
        (bytes as u64 > pool.uncounted()).then(|| pool.count(pool::Share::Clients, bytes as u64))
    }

    fn remove(&mut self, key: Bytes) {
        // This deletion has no event.
        let step = Step::One(Operation { key, action: Action::DeleteUntil(u64::MAX) });
        // It reads no page and creates no bytes, so it cannot fail.
        drop(self.apply(&step));
    }

    /// Empties a database. A key that no part has written is removed when a step first names it.
    pub(super) fn flush(&mut self, database: Option<u16>) {
        if !self.flushed.contains(&database) {
            self.flushed.push(database);
        }
        let is_in = |key: &&Bytes| database.is_none_or(|stored| space_of(key) == Space::Keys(stored));
        let keys = Vec::from_iter(self.written().filter(is_in).cloned());
        keys.into_iter().for_each(|key| self.remove(key));
    }

    /// Returns whether an earlier part has emptied this stored database.
    pub fn is_flushed(&self, stored: u16) -> bool {
        self.flushed.iter().any(|flushed| flushed.is_none_or(|flushed| flushed == stored))
    }

    fn is_in_flushed(&self, key: &[u8]) -> bool {
        !self.flushed.is_empty() && matches!(space_of(key), Space::Keys(stored) if self.is_flushed(stored))
    }

    /// Returns the keys of clients that the parts so far have written or removed.
    pub fn written(&self) -> impl Iterator<Item = &Bytes> {
        self.draft.written().iter().filter(|key| !is_internal(key))
    }

    /// Returns whether a key is one of these.
    pub fn has_written(&self, key: &[u8]) -> bool {
        self.draft.written_state(key).is_some()
    }

    /// Returns the record that the next step would find for a key; `None` if the attempt has not met the key.
    pub fn state(&self, key: &[u8]) -> Option<Option<&Entry>> {
        let stored = || self.stored(key).filter(|_| !planted(Mutation::ScanAgainAtRerun));
        self.draft.written_state(key).or_else(|| self.inputs.keys.contains_key(key).then(stored))
    }

    /// Returns the record that such a key has outside of the transaction. It may have expired.
    pub fn stored(&self, key: &[u8]) -> Option<&Entry> {
        self.inputs.keys.get(key)?.as_ref().filter(|_| !self.is_in_flushed(key))
    }

    /// Returns whether the steps see an entry as expired.
    pub fn has_expired(&self, entry: &Entry) -> bool {
        self.draft.has_expired(entry.expiry_ms)
    }

    /// Returns the cluster time of a stored expiry.
    pub fn due_ms(&self, expiry_ms: u64) -> u64 {
        self.inputs.driver.shared().correction().due_ms(expiry_ms)
    }

    /// Returns the cluster time that the steps see, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.draft.now_ms()
    }

    /// Returns the reply of TIME, in microseconds since 1970. The next writers of its keys get later ones.
    pub fn show_time_us(&mut self) -> u64 {
        *self.shown_us.insert(self.inputs.driver.show_time_us())
    }

    /// Returns whether TIME may have shown an earlier time than to the last writer of one of these keys,
    /// which were read only during the run.
    pub(super) fn has_early_time(&self, late_keys: &[Bytes]) -> bool {
        self.shown_us.is_some() && late_keys.iter().any(|key| self.stored(key).is_some())
    }

    /// Returns the answer of other nodes to a question. `ask` returns it with its bytes in memory, and is
    /// polled only if the attempt has not asked this question before.
    ///
    /// # Errors
    /// That of `ask`, or the run is void.
    pub fn ask<T: Any + Send + Sync>(
        &mut self,
        question: &[u8],
        ask: impl Future<Output = Result<(T, usize), Failure>> + Send + 'static,
    ) -> Result<Arc<T>, Failure> {
        self.check_running()?;
        if !self.inputs.answers.contains_key(question) {
            let question = question.to_vec();
            let fetch = async move {
                let (answer, bytes) = ask.await?;
                Ok(Fetched::Answer { question, answer: Arc::new(answer), bytes })
            };
            self.inputs.obtain(|_| fetch.boxed()).map_err(|failure| self.fail(failure))?;
        }
        let answer = self.inputs.answers.get(question).and_then(|answer| Arc::clone(answer).downcast().ok());
        answer.ok_or_else(|| self.fail(ActionError::Impossible.into()))
    }

    /// Counts a reply that stays in memory until the commit. Aborts the transaction if all are too large.
    pub fn keep_reply(&mut self, bytes: usize) {
        self.reply_bytes += bytes;
        if let Err(failure) = check_created(self.reply_bytes) {
            self.fail(failure);
        }
        self.reserve(Part::Replies, bytes as u64);
    }

    /// Adds a message that leaves after the commit.
    pub fn publish(&mut self, message: Message) {
        self.effects += 1;
        self.messages.push(Published { message, is_part: false, events_before: self.draft.event_count() });
    }

    /// Returns the number of the writing steps and messages of the present run.
    pub fn effects(&self) -> usize {
        self.effects
    }

    /// Begins the random numbers of a run. Runs with one seed draw the same elements, and so the same keys.
    pub fn seed(&mut self, seed: u64) {
        self.random = seed;
    }

    /// Returns the next random number.
    pub fn random(&mut self) -> u64 {
        self.random = xxh3_64(&self.random.to_le_bytes());
        self.random
    }

    /// Ends the transaction without any effect, unless the run proves void. The first reason counts.
    pub fn abort(&mut self, reason: Abort) {
        if !self.is_void() {
            self.aborted.get_or_insert(reason);
        }
    }

    pub(super) fn fail(&mut self, failure: Failure) -> Failure {
        self.abort(failure.clone().into());
        failure
    }

    /// Checks that the present run can still have an effect.
    ///
    /// # Errors
    /// It is void or aborted.
    pub fn check_running(&self) -> Result<(), Failure> {
        if self.is_void() || self.aborted.is_some() { Err(void()) } else { Ok(()) }
    }

    /// Returns whether the driver will repeat the present run, which has lacked an input.
    pub fn is_void(&self) -> bool {
        self.inputs.lack.is_some()
    }

    /// Returns whether another run would have the same inputs.
    pub fn is_certain(&self) -> bool {
        !self.is_void() && self.inputs.guessed.is_empty()
    }

    /// Makes a run void that has reached its time limit, if it has waited for inputs: the next run has them.
    pub fn excuse_waiting(&mut self) {
        if self.inputs.has_waited && self.aborted.is_none() {
            self.inputs.repeat();
        }
    }

    /// Returns whether the keys of other commands stay locked during this run. A body that takes long must
    /// then abort with [`Failure::long`], and runs again alone.
    pub fn is_shared(&self) -> bool {
        self.inputs.patience.is_some()
    }

    /// Returns whether the run should have a thread of its own, because it reads much or lacks many inputs.
    pub fn wants_thread(&self) -> bool {
        self.inputs.wants_thread
    }

    /// Notes that the run has a thread of its own, on which it may wait for inputs.
    pub fn enter_thread(&mut self) {
        if self.inputs.driver.has_threads() {
            self.inputs.mode = Mode::Thread;
        }
    }

    /// Calls `run`, on a thread of its own if the workspace wants that. Returns `None`, and aborts the
    /// transaction, if the node stops before.
    pub async fn compute<T: Send + 'static>(
        shared: &SharedWorkspace,
        run: impl FnOnce(&mut Self) -> T + Send + 'static,
    ) -> Option<T> {
        if !shared.lock().wants_thread() {
            return Some(run(&mut shared.lock()));
        }
        shared.lock().enter_thread();
        let workspace = Arc::clone(shared);
        let result = tokio::task::spawn_blocking(move || run(&mut workspace.lock())).await;
        result.map_err(|_| shared.lock().fail(of_read(abandoned()))).ok()
    }
}

fn new_draft(driver: &Driver, origin: u128, now_ms: u64) -> Draft {
    Draft::new(
        origin,
        driver.functions,
        At {
            now_ms,
            version: UNNUMBERED,
            value_bytes_max: driver.shared().limits.value_bytes_max,
            correction: driver.shared().correction(),
        },
    )
}
