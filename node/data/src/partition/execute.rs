//! Executes operations at the primary. Pure: the store, the lease and the limits of the node are behind the
//! trait [`Surroundings`].
//!
//! An operation that writes sees the newest state of its keys, published or pending; one that only reads
//! sees the published state. Invariants: an answer reveals nothing unpublished (R6). Only an ordered
//! tombstone expires a key (R13). An operation that is not ordered has changed nothing. Rejects operations
//! while the node holds no lease, or held it with a gap.

use std::cell::LazyCell;

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_alarm, is_internal};
use caskade_kv::{
    Action, At, Condition, Effect, Entry, Event, EventClasses, ExpiryPolicy, Failure, KeyEvent, Operation,
    Outcome, Purpose, Stamped, Step, Transaction, TwoPhase, evaluate, events, paged,
};
use smallvec::SmallVec;

use super::origin::Cause;
use super::pending::Records;
use super::primary::{Phase, Primary};
use super::surroundings::{Conditions, Surroundings, Unknown};
use super::transaction::RECORDS_MAX;
use super::version::{SEQUENCE_MAX, version};

/// Immediate result of an operation at its primary. `R` receives the answer, `E` is the damage of a record.
#[derive(Debug)]
pub(crate) enum Executed<R, E> {
    /// The operation is answered.
    Done(Result<Outcome, Failure>, R),
    /// The answer follows when all that it reveals is published.
    Ordered,
    /// The record of a key that the operation needs is damaged here: nothing was done.
    Damaged(Bytes, E, R),
    /// The record of a key that the operation needs is not in memory: nothing was done.
    Cold(Bytes, R),
    /// A transaction over several partitions has locked the keys, or writes are paused: nothing was done.
    Locked(R),
    /// This node does not serve the partition: nothing was done.
    NotPrimary(R),
}

/// An answer that must wait until a write is published (R6).
#[derive(Debug)]
pub(crate) struct Waiter<R> {
    /// The answer.
    pub(crate) result: Result<Outcome, Failure>,
    /// Receiver of the answer.
    pub(crate) reply: R,
    /// Events of the write that clients are notified of once it is published.
    pub(crate) events: Vec<KeyEvent>,
    /// Whether it confirms a share, whose events another node may then send.
    pub(crate) is_vote: bool,
}

impl<R> Waiter<R> {
    pub(crate) fn of(result: Result<Outcome, Failure>, reply: R, events: Vec<KeyEvent>) -> Self {
        Self { result, reply, events, is_vote: false }
    }
}

/// Decision on an operation, before anything is ordered.
pub(super) struct Decided {
    pub(super) result: Result<Outcome, Failure>,
    /// Records to order as one write.
    pub(super) records: Records,
    /// Whether the answer depends on a pending write.
    pub(super) saw_pending: bool,
    /// Events that clients are notified of.
    pub(super) events: Vec<KeyEvent>,
    /// Time in the history that the records share with those of other partitions.
    pub(super) time_ms: Option<u64>,
}

impl Decided {
    /// Returns the decision on an answer that depends on no pending write, and on these records.
    pub(super) fn of(outcome: Outcome, records: Vec<Record>) -> Self {
        Self::writing(outcome, records.into())
    }

    /// Does the same without an allocation for a single record.
    pub(super) fn writing(outcome: Outcome, records: Records) -> Self {
        Self { result: Ok(outcome), records, saw_pending: false, events: Vec::new(), time_ms: None }
    }

    /// Returns the decision on an answer that waits for the pending writes.
    pub(super) fn after_pending(outcome: Outcome) -> Self {
        Self { saw_pending: true, ..Self::of(outcome, Vec::new()) }
    }

    pub(super) fn unmet() -> Self {
        Self::of(Outcome::Unmet, Vec::new())
    }
}

/// Reason why an operation was not decided.
pub(super) enum Stopped<E> {
    /// It fails.
    Failed(Failure),
    /// The record of this key is damaged here.
    Damaged(Bytes, E),
    /// The record of this key is not in memory.
    Cold(Bytes),
    /// This node has no memory for it now.
    NoMemory,
    /// A transaction over several partitions has locked the keys, writes are paused, or they wait for room.
    Locked,
}

impl<E> From<Failure> for Stopped<E> {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl<E> Stopped<E> {
    pub(super) fn by(key: &Bytes, unknown: Unknown<E>) -> Self {
        match unknown {
            Unknown::Damaged(damage) => Self::Damaged(key.clone(), damage),
            Unknown::Cold => Self::Cold(key.clone()),
            Unknown::NoMemory => Self::NoMemory,
            Unknown::Lost(failure) => Self::Failed(failure),
        }
    }

    fn into_executed<R>(self, reply: R) -> Executed<R, E> {
        match self {
            Self::Failed(failure) => Executed::Done(Err(failure), reply),
            Self::Damaged(key, damage) => Executed::Damaged(key, damage, reply),
            Self::Cold(key) => Executed::Cold(key, reply),
            Self::Locked | Self::NoMemory => Executed::Locked(reply),
        }
    }
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Executes an operation, or returns its reply if this node does not serve the partition.
    pub(crate) fn execute<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        operation: &Operation,
        reply: R,
    ) -> Executed<R, N::Damage> {
        if self.phase() != Phase::Serving || !now.leased {
            return Executed::NotPrimary(reply);
        }
        match self.answer_or_order(node, now, operation, reply) {
            // The lease ended during the execution, for instance because the process was paused. A read may
            // be stale, so it is routed again. A write is safe: it is answered only after all followers
            // acknowledged it, and those of a newer term reject it.
            Executed::Done(_, reply) if !node.kept_lease() => Executed::NotPrimary(reply),
            executed => executed,
        }
    }

    fn answer_or_order<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        operation: &Operation,
        reply: R,
    ) -> Executed<R, N::Damage> {
        let Operation { key, action } = operation;
        self.set_followers_min(node.followers_min());
        let decided = match self.decide_any(node, now, operation) {
            Ok(decided) => decided,
            Err(Stopped::NoMemory) if entry_node_can_wait(action) => {
                return Executed::Done(Err(Failure::long()), reply);
            }
            Err(stopped) => {
                if matches!(stopped, Stopped::Locked) {
                    self.note_reader();
                }
                return stopped.into_executed(reply);
            }
        };
        let Decided { mut result, mut records, saw_pending, events, time_ms } = decided;
        node.keep(action, &mut result, &mut records);
        let is_vote = matches!(
            action,
            Action::TwoPhase(
                _,
                TwoPhase::Vote { .. } | TwoPhase::Prepare { .. } | TwoPhase::PrepareAt { .. }
            )
        );
        let (waiter, time_ms) =
            (Waiter { result, reply, events, is_vote }, time_ms.or(self.next_time_ms(now)));
        if records.is_empty() {
            let waits = match action {
                _ if !saw_pending => Err(waiter),
                // Publication is in order: all writes that it saw are published with the newest one. Every
                // change of a page is also one of its head.
                Action::Transaction(transaction) if transaction.has_calls() => {
                    let version = |key: &&Bytes| self.newest_pending(key).map(|record| record.version);
                    let newest = transaction.keys().max_by_key(version);
                    self.wait_for_newest(newest.unwrap_or(key), waiter)
                }
                _ if !action.is_of_one_key() => self.wait_for_all(waiter),
                _ => self.wait_for_newest(key, waiter),
            };
            return match waits {
                Ok(()) => {
                    self.note_reader();
                    Executed::Ordered
                }
                Err(Waiter { result, reply, .. }) => Executed::Done(result, reply),
            };
        }
        if let Action::TwoPhase(..) = action {
            // `decide_two_phase` has checked the room, where the message needs any.
            self.order_with_origins((node, now), || Cause::of(action), records, time_ms, waiter);
            return Executed::Ordered;
        }
        if let Err(stopped) = self.check_room_of_write(node, action, &records) {
            if planted(Mutation::RefuseAfterOrdering) {
                self.order_decided(records, now.now_ms, time_ms, None);
            }
            return stopped.into_executed(waiter.reply);
        }
        self.order_with_origins((node, now), || Cause::of(action), records, time_ms, waiter);
        Executed::Ordered
    }

    fn decide_any<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        operation: &Operation,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let Operation { key, action } = operation;
        self.check_limits(node, now, action)?;
        // A lock counts as a write, because it chooses the time of its transaction.
        if now.is_paused && (action.writes() || matches!(action, Action::TwoPhase(..))) {
            return Err(Stopped::Locked);
        }
        let partition = LazyCell::new(|| partition_of(key));
        if !self.locks.is_idle() {
            self.read_locks(node, now, *partition)?;
        }
        if let Some(usage) = &self.usage {
            usage.note_operation(operation);
        }
        if let Action::TwoPhase(id, message) = action {
            self.check_denial(node, *id, message)?;
            self.admit_share((node, now), *id, message)?;
            return self.decide_two_phase(node, now, *partition, (*id, message));
        }
        if let Action::Evaluated(evaluated) = action {
            let decided = self.decide_evaluated(node, now, evaluated)?;
            return self.admit_write((node, now), action, &decided.records).map(|()| decided);
        }
        if let Action::Pages(request) = action {
            let decided = self.decide_pages(node, now, key, request)?;
            return self.admit_write((node, now), action, &decided.records).map(|()| decided);
        }
        self.check_locks(operation)?;
        let mut decided = match action {
            Action::Transaction(transaction) => {
                self.decide_transaction(node, now, *partition, transaction)?
            }
            Action::Once(once) => self.decide_once(node, now, *partition, once)?,
            _ if is_internal(key) => return Err(Stopped::Failed(reserved())),
            action => self.decide(node, now, key, action)?,
        };
        if self.pauses_upkeep() && !action.writes() {
            // Cluster time has passed the expiry for every later primary, too.
            decided.records.clear();
            decided.events.clear();
        }
        self.admit_write((node, now), action, &decided.records)?;
        // A read writes a tombstone if it finds its key expired.
        if self.may_write(&decided.records) { Ok(decided) } else { Err(Stopped::Locked) }
    }

    fn check_limits<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        action: &Action,
    ) -> Result<(), Stopped<N::Damage>> {
        if self.pending_len() >= now.pending_max {
            return Err(overloaded(self.pending_len()).into());
        }
        if action.writes() {
            node.check_in_flight()?;
            if self.lacks_followers() && self.is_new_write(action) {
                let waits: bool = self.has_unmerged_copy() || node.expects_follower();
                return Err(if waits { Stopped::Locked } else { Failure::no_replicas().into() });
            }
        }
        if self.last() + RECORDS_MAX >= SEQUENCE_MAX {
            // The primary begins a new term long before, unless this is the last one.
            let text = "the version numbers of this partition's term are used up; nothing was done; restart \
                        the partition's primary";
            return Err(Failure::Refused(text.into()).into());
        }
        Ok(())
    }

    /// Returns whether an action that writes begins a change of a client, rather than ending one.
    fn is_new_write(&self, action: &Action) -> bool {
        match action {
            Action::Once(once) if once.purpose == Purpose::Expire => self.pauses_upkeep(),
            Action::Once(once) => once.transaction().is_some_and(Transaction::writes),
            Action::TwoPhase(
                id,
                TwoPhase::Vote { share, .. }
                | TwoPhase::Prepare { share, .. }
                | TwoPhase::PrepareAt { share, .. }
                | TwoPhase::Commit { share, .. }
                | TwoPhase::CommitAt { share, .. },
            ) => self.locks.is_locked(*id) && (!share.writes.is_empty() || self.pauses_upkeep()),
            Action::TwoPhase(..) => false,
            _ => true,
        }
    }

    /// Decides an action on one key of a client.
    pub(super) fn decide<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        key: &Bytes,
        action: &Action,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let found = self.current(node, key, action, now.notified);
        let (mut current, mut saw_pending) = found.map_err(|unknown| Stopped::by(key, unknown))?;
        let at = self.next_at(now);
        let is_expired =
            |entry: &Option<Entry>| entry.as_ref().is_some_and(|entry| at.has_expired(entry.expiry_ms));
        let is_marked = current.as_ref().is_some_and(|entry| action.marks(entry));
        if (is_expired(&current) || is_marked)
            && let Some(pending) = self.newest_pending(key)
        {
            // A pending write saw the key before it expired and may have extended its expiry. The key was
            // then never absent. A read that marks the value must not write an older one again.
            (current, saw_pending) = (entry(pending.clone()), true);
        }
        let expired = is_expired(&current);
        if paged::needs_pages(action, current.as_ref().filter(|_| !expired), || true) {
            let only = Transaction::of(Step::One(Operation { key: key.clone(), action: action.clone() }));
            let decided = self.decide_transaction(node, now, partition_of(key), &only)?;
            return Ok(Decided { result: decided.result.and_then(only_outcome), ..decided });
        }
        let (mut effect, mut result) = match evaluate(action, current.as_ref(), &at) {
            Ok((effect, outcome)) => (effect, Ok(outcome)),
            Err(error) => (Effect::Nothing, Err(Failure::Action(error))),
        };
        let expired = expired && (action.writes() || !self.pauses_upkeep());
        if expired && effect == Effect::Nothing && !planted(Mutation::HideExpired) {
            // Only the primary expires a key, and answers "absent" after the tombstone is published (rule
            // R13).
            effect = Effect::Remove;
        }
        if expired && effect != Effect::Nothing {
            self.note_expired();
        }
        let mut noted = Vec::new();
        if now.notified.select_any() && effect != Effect::Nothing {
            let live = current.as_ref().filter(|_| !expired);
            let events = expired.then_some(Event::Expired).into_iter().chain(events(action, live, &effect));
            noted
                .extend(events.filter(|event| now.notified.select(*event)).map(|event| (key.clone(), event)));
        }
        let records = match effect {
            Effect::Nothing => Records::new(),
            effect => SmallVec::from([record(key.clone(), effect)]),
        };
        if let Ok(Outcome::Stamped(stamped)) = &mut result {
            self.stamp(node, key, expired, stamped)?;
        }
        Ok(Decided { result, records, saw_pending, events: noted, time_ms: None })
    }

    /// Completes a stamp with the version of the key's removal. `expires`: the next write removes the key.
    fn stamp<N: Surroundings>(
        &self,
        node: &N,
        key: &Bytes,
        expires: bool,
        stamped: &mut Stamped,
    ) -> Result<(), Stopped<N::Damage>> {
        if expires {
            stamped.changed = version(self.term(), self.last() + 1);
        } else if stamped.entry.is_none() {
            // A published value has expired, and the read has found its pending removal.
            stamped.changed = match self.visible(node, key).map_err(|unknown| Stopped::by(key, unknown))? {
                Some(record) if record.value.is_none() => record.version,
                Some(record) => self.newest_pending(key).unwrap_or(&record).version,
                None => node.horizon(),
            };
        }
        stamped.now = stamped.changed.max(version(self.term(), self.published()));
        Ok(())
    }

    /// Returns the state of the key that the action must see, and whether that state is still unpublished.
    fn current<N: Surroundings>(
        &self,
        node: &N,
        key: &[u8],
        action: &Action,
        notified: EventClasses,
    ) -> Result<(Option<Entry>, bool), Unknown<N::Damage>> {
        if needs_no_state(action, notified) {
            return Ok((None, false));
        }
        let writes = action.writes();
        if writes && let Some(pending) = self.newest_pending(key) {
            return Ok((entry(pending.clone()), self.is_in_doubt(key)));
        }
        let is_outlined = writes
            && matches!(action, Action::Delete | Action::DeleteUntil(_))
            && self.revealed(key).is_none();
        match if is_outlined { node.outline(key) } else { self.visible(node, key) } {
            Ok(found) => Ok((found.and_then(entry), false)),
            // Only its events depend on the former state: a damaged record can always be replaced.
            Err(Unknown::Damaged(_) | Unknown::Lost(_)) if is_blind(action) => Ok((None, false)),
            Err(unknown) => Err(unknown),
        }
    }

    /// Returns the newest record of a key, and whether it is still pending.
    pub(super) fn newest<N: Surroundings>(
        &self,
        node: &N,
        key: &[u8],
    ) -> Result<(Option<Record>, bool), Unknown<N::Damage>> {
        match self.newest_pending(key) {
            Some(pending) => Ok((Some(pending.clone()), true)),
            None => Ok((node.published(key)?, false)),
        }
    }

    /// Returns the value of the newest record of a key. Sets `saw_pending` if that is still pending.
    pub(super) fn newest_entry<N: Surroundings>(
        &self,
        node: &N,
        key: &Bytes,
        saw_pending: &mut bool,
    ) -> Result<Option<Entry>, Stopped<N::Damage>> {
        if planted(Mutation::PublishedPages) && is_internal(key) {
            return Ok(node.published(key).map_err(|unknown| Stopped::by(key, unknown))?.and_then(entry));
        }
        let (found, is_pending) = self.newest(node, key).map_err(|unknown| Stopped::by(key, unknown))?;
        *saw_pending = *saw_pending || is_pending && self.is_in_doubt(key);
        Ok(found.and_then(entry))
    }

    /// Does the same for a caller that removes the key. The value of a string may be left empty.
    pub(super) fn newest_outline<N: Surroundings>(
        &self,
        node: &N,
        key: &Bytes,
        saw_pending: &mut bool,
    ) -> Result<Option<Entry>, Stopped<N::Damage>> {
        if self.newest_pending(key).is_some() {
            return self.newest_entry(node, key, saw_pending);
        }
        Ok(node.outline(key).map_err(|unknown| Stopped::by(key, unknown))?.and_then(entry))
    }

    /// Returns whether the newest record of a key, published or pending, is a value. Reads no file.
    pub(super) fn is_live<N: Surroundings>(&self, node: &N, key: &[u8]) -> bool {
        self.newest_pending(key).map_or_else(|| node.is_live(key), |record| record.value.is_some())
    }

    /// Returns the time of the next write in the history, if this primary gives times.
    pub(super) fn next_time_ms(&self, now: &Conditions) -> Option<u64> {
        now.gives_times.then(|| now.cluster_ms.max(self.latest_ms))
    }

    /// Returns the time, version and length limit for the evaluation of the next operation.
    pub(super) fn next_at(&self, now: &Conditions) -> At {
        At {
            now_ms: now.cluster_ms,
            version: version(self.term(), self.last() + 1),
            value_bytes_max: now.value_bytes_max,
            correction: now.correction,
        }
    }
}

/// Returns whether an action that gets no memory at its primary is refused as long, so that its entry node
/// queues it. Any other one is tried again: only a primary can return a pop, expire fields or give a stamp.
pub(crate) fn entry_node_can_wait(action: &Action) -> bool {
    match action {
        Action::Once(once) => matches!(once.purpose, Purpose::Execute { undo: None, .. }),
        Action::Transaction(transaction) => !transaction.keys().next().is_some_and(|key| is_alarm(key)),
        // Its reader takes locks instead.
        Action::Stamp { with_value } => *with_value,
        action => action.is_of_one_key(),
    }
}

/// Returns whether the outcome of an action is independent of the key's present state.
pub(crate) fn is_blind(action: &Action) -> bool {
    matches!(
        action,
        Action::Set { expiry: ExpiryPolicy::Clear, condition: Condition::Always, return_old: false, .. }
    )
}

/// Returns whether neither the outcome nor the notified events of an action depend on the key's state.
pub(super) fn needs_no_state(action: &Action, notified: EventClasses) -> bool {
    is_blind(action) && !notified.select(Event::New) && !notified.select(Event::Expired)
}

/// Returns the answer of the only step of a transaction.
pub(crate) fn only_outcome(outcome: Outcome) -> Result<Outcome, Failure> {
    let only = if let Outcome::Transaction(Some(mut outcomes)) = outcome { outcomes.pop() } else { None };
    Ok(only.unwrap_or(Err(caskade_kv::ActionError::Impossible))?)
}

/// Returns the record's entry; `None` for a tombstone.
pub(crate) fn entry(record: Record) -> Option<Entry> {
    let Record { version, expiry_ms, user_flags, value, .. } = record;
    Some(Entry { value: value?, user_flags, expiry_ms, version })
}

/// Returns the record that an effect writes: a tombstone unless the effect has a value.
pub(crate) fn record(key: Bytes, effect: Effect) -> Record {
    match effect {
        Effect::Write { value, user_flags, expiry_ms } => {
            Record { key, version: 0, expiry_ms, user_flags, value: Some(value) }
        }
        Effect::Nothing | Effect::Remove => {
            Record { key, version: 0, expiry_ms: 0, user_flags: 0, value: None }
        }
    }
}

/// Returns the failure of a client's operation on a key that only nodes use.
pub(super) fn reserved() -> Failure {
    Failure::Refused(
        "keys that begin with \\0caskade: are reserved for the nodes; nothing was done; use another key"
            .to_owned(),
    )
}

/// Returns the answer about an earlier write that may have fewer copies than the setting demands.
pub(super) fn unconfirmed() -> Failure {
    Failure::Unknown(
        "fewer nodes have this write than min_replicas_to_write demands; it may or may not have been \
         applied; read the key to find out"
            .to_owned(),
    )
}

fn overloaded(pending: usize) -> Failure {
    Failure::Refused(format!(
        "{pending} writes of this partition already wait for its copies; nothing was done; retry later"
    ))
}
