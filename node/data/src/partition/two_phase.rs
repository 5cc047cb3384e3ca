//! Two-phase commit at the primary of one partition: its locks, its journal, and the effect of each message.
//! Pure: no I/O, no clock.
//!
//! A transaction over several partitions first *locks* its keys. Locks are in memory, and end after
//! [`LOCK_MS`] or with the term. The partition's journal, a record under a reserved key, has each *prepared*
//! share, so that every copy and every later primary has it. The decider's journal names each *committed*
//! transaction until all participants have applied their shares.
//!
//! Invariants (rule R14): a transaction is committed by one write of its decider, and only while its keys are
//! locked there. From the preparation of a share until it is applied or dropped, no operation sees or changes
//! its keys. The decider answers "not committed" only if the transaction can no longer be committed.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::replicated::Urgency;
use caskade_engine::spaces::is_internal;
use caskade_kv::{
    Action, Effect, Failure, Operation, Outcome, Purpose, Share, Transaction, TransactionId, TwoPhase,
    beyond_limit, is_head, sized,
};

use super::DataBug;
use super::execute::{Decided, Stopped, Waiter, record, unconfirmed};
use super::locks::{Held, Stage, UNFINISHED_MS, guard_of, journal_key};
use super::pending::Records;
use super::primary::{Phase, Primary};
use super::surroundings::{Conditions, Surroundings, Unknown};
use super::transaction::{
    BATCH_BYTES_MAX, BATCH_RECORD_OVERHEAD, RECORDS_MAX, SENT_BYTES_MAX, TOO_LARGE, check_value, refused,
};
use super::version::{SEQUENCE_MAX, version};

/// Time for which keys stay locked before their share is prepared.
pub(super) const LOCK_MS: u64 = 2_000;
/// Upper bound of the time by which one renewal extends a lock.
const RENEWED_MS_MAX: u64 = 10_000;
/// Time after which a journal is written only to drop forgotten notes. A busy partition writes it earlier.
const OUTDATED_MS: u64 = 500;
/// Time for which the decider keeps a decision unless the entry node drops it: the entry node may still ask.
const DECISION_KEPT_MS: u64 = 60_000;
/// Upper bound of the bytes of a prepared share, and of all shares in the journal's own record, so that this
/// fits into one write.
// docs/limits.md#transactions: Writes to each partition except the one with the most, by a transaction over
// several partitions | error; nothing is changed
pub(super) const JOURNAL_BYTES_MAX: u64 = 16 << 20;
/// Upper bound of the bytes of the shares in that record. Further ones get slots.
const INLINE_BYTES_MAX: u64 = 1 << 10;
/// The same bound in a simulation with small sizes, where only the shortest shares stay in the journal.
const SMALL_INLINE_BYTES: u64 = 56;

/// A transaction that this primary has to finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unfinished {
    /// Prepared here: the decider knows whether it is committed. `voted`: the clients' keys in its share.
    Prepared { decider: Partition, decider_keys: Vec<Bytes>, voted: Vec<Bytes> },
    /// Applied here: the note can be dropped once the decider has decided.
    Noted { decider: Partition },
    /// This partition has to decide it by the votes of these.
    Deciding { participants: Vec<Partition>, voted: Vec<Bytes> },
    /// Committed here: these partitions have to apply their shares. `forgets`: this partition can then drop
    /// the decision.
    Committed { participants: Vec<Partition>, forgets: bool },
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Reads the journal once in a term, and drops expired locks and published shares.
    pub(super) fn read_locks<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
    ) -> Result<(), Stopped<N::Damage>> {
        if !self.locks.read {
            self.read_journal(node, partition, now)?;
        }
        let published = self.published();
        self.locks.expire(now.now_ms, published);
        Ok(())
    }

    /// Returns whether the journal is still to be read, and cannot be. For callers that restore no record,
    /// and whose attempts therefore must not count as those of a restore.
    pub(super) fn has_damaged_journal<N: Surroundings>(&self, node: &N, partition: Partition) -> bool {
        !self.locks.read && self.newest(node, &journal_key(partition)).is_err()
    }

    /// Checks that no transaction over several partitions blocks this operation.
    pub(super) fn check_locks<E>(&self, operation: &Operation) -> Result<(), Stopped<E>> {
        let writes = operation.action.writes();
        let blocked = match &operation.action {
            Action::Transaction(transaction) => self.locks.blocks(None, transaction.keys(), writes),
            Action::Once(once) => {
                // A share that is not applied yet may have the receipt of a pop.
                let is_of_pop = !matches!(once.purpose, Purpose::Execute { undo: None, .. })
                    && !DataBug::ConfirmOvertakesPop.is_planted();
                let guard = (is_of_pop && !self.locks.is_idle()).then(|| guard_of(once));
                let keys = once.transaction().into_iter().flat_map(Transaction::keys);
                self.locks.blocks(None, keys.chain(&guard), true)
            }
            _ => self.locks.blocks(None, [&operation.key].into_iter(), writes),
        };
        if blocked && (writes || !planted(Mutation::RevealPrepared)) { Err(Stopped::Locked) } else { Ok(()) }
    }

    /// Returns whether no transaction over several partitions has locked the keys of these records.
    pub(super) fn may_write(&self, records: &[Record]) -> bool {
        !self.locks.blocks(None, records.iter().map(|record| &record.key), true)
    }

    /// Decides a message of a transaction over several partitions.
    pub(super) fn decide_two_phase<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
        (id, message): (TransactionId, &TwoPhase),
    ) -> Result<Decided, Stopped<N::Damage>> {
        match message {
            _ if self.withholds_outcome(id, message) => Err(unconfirmed().into()),
            TwoPhase::Retired => Ok(Decided::unmet()),
            TwoPhase::Acquire { .. } | TwoPhase::Hide { .. } => self.lock(node, now, id, message),
            TwoPhase::Vote { decider, participants, share, time_ms } => {
                self.vote((node, now), (partition, id), (*decider, participants), (share, *time_ms))
            }
            TwoPhase::Prepare { decider, decider_keys, share }
            | TwoPhase::PrepareAt { decider, decider_keys, share, .. } => {
                let (decider_keys, share) = (decider_keys.clone(), share.clone());
                let stage = Stage::Prepared { decider: *decider, decider_keys, share };
                let terms = (message.time_ms(), Urgency::Now);
                self.prepare((node, now), (partition, id), (stage, Outcome::Changed(true)), terms)
            }
            TwoPhase::Fetch { wanted, bytes_max, hold_ms } => {
                if *hold_ms > LOCK_MS {
                    self.locks.postpone(id, now.now_ms + LOCK_MS);
                }
                if !self.locks.renew(id, now.now_ms + hold_ms.clamp(&LOCK_MS, &RENEWED_MS_MAX)) {
                    return Ok(Decided::of(Outcome::Unmet, Vec::new()));
                }
                let Some((owner, page)) = wanted else {
                    return Ok(Decided::of(Outcome::Pages(Vec::new()), Vec::new()));
                };
                self.read_near(node, owner, page, *bytes_max)
            }
            TwoPhase::Commit { participants, share } | TwoPhase::CommitAt { participants, share, .. } => {
                if !self.locks.is_locked(id) && !planted(Mutation::CommitUnlocked) {
                    return Ok(Decided::of(Outcome::Unmet, Vec::new()));
                }
                self.check_room_of_share(node, share)?;
                if write_bytes(share) > SENT_BYTES_MAX {
                    return Err(refused(TOO_LARGE));
                }
                // The journal is a part of the same write.
                if write_bytes(share) + self.locks.inline_bytes() > SENT_BYTES_MAX {
                    return Err(Stopped::Locked);
                }
                let version = version(self.term(), self.last() + 1);
                let held = self.locks.remove(id);
                let last = self.last() + share.writes.len() as u64 + self.locks.journal_records();
                if let Some(held) = held.filter(Held::hides) {
                    self.locks.note_applied(id, last, Some(held.keys), None);
                }
                let stage = Stage::Committed { participants: participants.clone(), version, last };
                self.locks.hold(id, Vec::new(), stage, now.now_ms);
                Ok(self.apply(now, partition, share.clone(), (message.time_ms(), Urgency::Now)))
            }
            TwoPhase::Finish { committed: true } => Ok(self.finish_committed(now, partition, id, false)),
            TwoPhase::Shadow { share, shrinks } => self.shadow((node, now), (partition, id), share, *shrinks),
            TwoPhase::Apply => Ok(self.finish_committed(now, partition, id, true)),
            TwoPhase::Finish { committed: false } => Ok(self.unlock(partition, id)),
            TwoPhase::Poll => Ok(self.poll(partition, id)),
            TwoPhase::CheckCopies if self.confirms_earlier_writes() => {
                Ok(Decided::after_pending(Outcome::Changed(true)))
            }
            TwoPhase::CheckCopies => Ok(Decided::of(Outcome::Changed(false), Vec::new())),
            TwoPhase::Resolve { .. } if matches!(self.locks.stage(id), Some(Stage::Deciding { .. })) => {
                self.note_reader();
                Ok(Decided::of(Outcome::Absent, Vec::new()))
            }
            TwoPhase::Resolve { keys } => self.resolve(node, partition, id, keys),
            TwoPhase::Abort => self.resolve(node, partition, id, &self.keys_in_doubt(id)),
            TwoPhase::Forget => Ok(self.forget(id, now.now_ms)),
        }
    }

    /// Returns whether an entry node asks for an outcome that its client must not get, for lack of copies.
    fn withholds_outcome(&self, id: TransactionId, message: &TwoPhase) -> bool {
        if !matches!(message, TwoPhase::Abort | TwoPhase::Resolve { .. }) {
            return false;
        }
        let is_abort = matches!(message, TwoPhase::Abort);
        let is_of_entry_node = match self.locks.stage(id) {
            Some(Stage::Committed { participants, .. }) => is_abort || participants.is_empty(),
            _ => is_abort && self.lacks_followers(),
        };
        is_of_entry_node && !self.confirms_earlier_writes()
    }

    fn forget(&mut self, id: TransactionId, now_ms: u64) -> Decided {
        // A former primary may send it for a note that it has never published. Here that is a vote.
        let is_note = matches!(self.locks.stage(id), Some(Stage::Noted { .. } | Stage::Committed { .. }));
        let known = is_note && self.locks.remove(id).is_some();
        self.locks.outdated_ms = self.locks.outdated_ms.or(known.then_some(now_ms));
        Decided::of(Outcome::Changed(known), Vec::new())
    }

    /// Answers, as its decider, whether a transaction is committed, and aborts it if it is not.
    fn resolve<N: Surroundings>(
        &mut self,
        node: &N,
        partition: Partition,
        id: TransactionId,
        keys: &[Bytes],
    ) -> Result<Decided, Stopped<N::Damage>> {
        if let Some(Stage::Committed { version, .. }) = self.locks.stage(id) {
            // The decision may be pending still.
            return Ok(Decided::after_pending(Outcome::Set { version: Some(*version), old: None }));
        }
        if self.locks.is_locked(id) || planted(Mutation::AbortUnpublished) {
            self.locks.remove(id);
            return Ok(Decided::unmet());
        }
        // A primary of an earlier term may have ordered the decision without publishing it. A disk that still
        // has it must not bring it back: newer records of the same keys supersede it.
        let mut records = Records::with_capacity(keys.len() + 1);
        for key in keys {
            let newest = self.newest(node, key).map_err(|unknown| Stopped::by(key, unknown))?;
            records.push(newest.0.unwrap_or_else(|| record(key.clone(), Effect::Remove)));
        }
        self.locks.remove(id);
        Ok(Decided::writing(Outcome::Unmet, self.locks.write(partition, records, Urgency::Now)))
    }

    /// Decides to make the share of a stage durable, and to give this answer; or [`Outcome::Unmet`] if the
    /// keys are no longer locked. A share that fits neither into a slot nor into the journal waits.
    pub(super) fn prepare<N: Surroundings>(
        &mut self,
        (node, now): (&N, &Conditions),
        (partition, id): (Partition, TransactionId),
        (stage, answer): (Stage, Outcome),
        (time_ms, urgency): (Option<u64>, Urgency),
    ) -> Result<Decided, Stopped<N::Damage>> {
        if planted(Mutation::CommitUnlocked) && self.locks.stage(id).is_none() {
            self.locks.hold(id, Vec::new(), Stage::Locked { until_ms: u64::MAX, hides: false }, now.now_ms);
        }
        let Some(share) = stage.share().filter(|_| self.locks.is_locked(id)) else {
            return Ok(Decided::unmet());
        };
        if stage.prepared_bytes() > JOURNAL_BYTES_MAX {
            return Err(refused(TOO_LARGE));
        }
        let room = self.keep_room_for_share(node, share)?;
        let others_bytes = self.locks.inline_bytes();
        let Some(held) = self.locks.get_mut(id) else { return Ok(Decided::unmet()) };
        let bytes = stage.entry_bytes(&held.keys);
        let lock = std::mem::replace(&mut held.stage, stage);
        (held.bytes, held.time_ms, held.room) = (bytes, time_ms, room);
        (held.since_ms, held.looked_ms) = (now.now_ms, now.now_ms);
        let is_apart = others_bytes + bytes > sized(INLINE_BYTES_MAX, SMALL_INLINE_BYTES);
        let slot = is_apart.then(|| self.locks.move_to_slot(partition, id, 0)).flatten();
        let is_crowded = slot.is_none() && others_bytes > 0;
        if is_crowded && others_bytes + bytes > JOURNAL_BYTES_MAX.min(now.value_bytes_max) {
            self.locks.unprepare(id, lock);
            return Err(Stopped::Locked);
        }
        let journal = self.locks.journal(partition, urgency);
        let check =
            |record: &Record| check_value(record.value.as_deref().unwrap_or_default(), now.value_bytes_max);
        if let Err(failure) = slot.iter().try_for_each(check).and_then(|()| check(&journal)) {
            self.locks.unprepare(id, lock);
            return Err(if is_crowded { Stopped::Locked } else { failure.into() });
        }
        let mut records = Records::from_iter(slot.filter(|_| !planted(Mutation::JournalWithoutShare)));
        self.locks.end_write(partition, &mut records, journal);
        Ok(Decided::writing(answer, records))
    }

    /// Ends a transaction without writes, or one that is not committed.
    fn unlock(&mut self, partition: Partition, id: TransactionId) -> Decided {
        match self.locks.remove(id) {
            Some(held) if held.is_in_journal() => {
                let records = self.locks.write(partition, Records::new(), Urgency::Now);
                Decided::writing(Outcome::Changed(true), records)
            }
            // The answer confirms reads, which may have seen pending records (R6).
            Some(held)
                if held.keys.iter().any(|key| self.is_in_doubt(key))
                    && !planted(Mutation::UnlockAtOrdering) =>
            {
                Decided::after_pending(Outcome::Changed(true))
            }
            held => Decided::of(Outcome::Changed(held.is_some()), Vec::new()),
        }
    }

    /// Decides to write a share together with the journal, at the time of its transaction.
    pub(super) fn apply(
        &mut self,
        now: &Conditions,
        partition: Partition,
        share: Share,
        (time_ms, urgency): (Option<u64>, Urgency),
    ) -> Decided {
        let Share { writes, mut events } = share;
        events.retain(|(_, event)| now.notified.select(*event));
        let first = version(self.term(), self.last() + 1);
        let mut records = Records::with_capacity(writes.len() + self.locks.journal_records() as usize);
        records.extend(writes.into_iter().map(|(key, effect)| record(key, effect)));
        let outcome = Outcome::Set { version: Some(first), old: None };
        Decided {
            events,
            time_ms,
            ..Decided::writing(outcome, self.locks.write(partition, records, urgency))
        }
    }

    /// Returns whether transactions over several partitions may have locked keys.
    pub(crate) fn has_transactions(&self) -> bool {
        !self.locks.is_idle() || self.locks.outdated_ms.is_some()
    }

    /// Returns whether it serves, and no transaction over several partitions has keys here.
    pub(crate) fn serves_without_transactions(&self) -> bool {
        self.phase() == Phase::Serving && self.locks.is_idle()
    }

    /// Returns whether it has yet to read the journal in this term.
    pub(crate) fn lacks_journal(&self) -> bool {
        !self.locks.read
    }

    /// Returns the transactions with writes here that are prepared, or applied and not published: their
    /// clients may have their replies. Returns `None` unless this primary serves.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub(crate) fn open_shares<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
    ) -> Option<Result<Vec<TransactionId>, Unknown<N::Damage>>> {
        if self.phase() != Phase::Serving || !now.leased {
            return None;
        }
        // The caller restores no record, so its attempts must not count as those of a restore.
        if !self.locks.read
            && let Err(damaged @ Unknown::Damaged(_)) = self.newest(node, &journal_key(partition))
        {
            return Some(Err(damaged));
        }
        Some(match self.read_locks(node, now, partition) {
            Ok(()) | Err(Stopped::Locked) => {
                let open = self.locks.await_shares();
                if !open.is_empty() {
                    self.note_reader();
                }
                Ok(open)
            }
            Err(Stopped::Damaged(_, damage)) => Err(Unknown::Damaged(damage)),
            Err(Stopped::Cold(_) | Stopped::NoMemory) => Err(Unknown::Cold),
            Err(Stopped::Failed(failure)) => Err(Unknown::Lost(failure)),
        })
    }

    /// Returns the transactions that no node has finished within [`UNFINISHED_MS`]. Writes a journal that is
    /// outdated.
    pub(crate) fn unfinished<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
    ) -> Vec<(TransactionId, Unfinished)> {
        if self.phase() != Phase::Serving || !now.leased || !self.has_transactions() {
            return Vec::new();
        }
        if self.pauses_transactions() {
            self.locks.paused_ms = now.now_ms;
            return Vec::new();
        }
        // A damaged journal is restored when the next operation needs it.
        let waits = !self.locks.read && self.locks.damaged > 0;
        if waits || self.read_locks(node, now, partition).is_err() {
            return Vec::new();
        }
        let is_outdated = self.locks.outdated_ms.is_some_and(|since_ms| since_ms + OUTDATED_MS <= now.now_ms);
        if is_outdated && !now.is_paused && self.last() + RECORDS_MAX < SEQUENCE_MAX {
            let records = self.locks.write(partition, Records::new(), Urgency::Now);
            self.order_decided(records, now.now_ms, self.next_time_ms(now), None);
        }
        let published = self.published();
        let paused_ms = self.locks.paused_ms;
        let is_due = |held: &&mut Held| {
            let holds = match held.stage {
                Stage::Committed { last, .. } | Stage::Deciding { last, .. } => last <= published,
                _ => true,
            };
            // The pause doubles, because another partition may be unavailable for long. Time without attempts
            // does not count: the keys would stay locked as long again.
            let pause_ms = UNFINISHED_MS.max(held.looked_ms.saturating_sub(held.since_ms.max(paused_ms)));
            // That must not double the time for which a decision is kept.
            let has_ended = (held.looked_ms + 1..=now.now_ms).contains(&(held.since_ms + DECISION_KEPT_MS));
            held.is_in_journal() && holds && (has_ended || held.looked_ms + pause_ms <= now.now_ms)
        };
        let due = self.locks.held.iter_mut().filter(is_due);
        let unfinished = due.filter_map(|held| {
            held.looked_ms = now.now_ms;
            let written = held.stage.share().into_iter().flat_map(|share| &share.writes);
            let voted = || written.map(|(key, _)| key.clone()).filter(|key| !is_internal(key)).collect();
            let unfinished = match &held.stage {
                Stage::Prepared { decider, decider_keys, .. } => Unfinished::Prepared {
                    decider: *decider,
                    decider_keys: decider_keys.clone(),
                    voted: voted(),
                },
                Stage::Voted { decider, .. } => {
                    Unfinished::Prepared { decider: *decider, decider_keys: Vec::new(), voted: voted() }
                }
                Stage::Noted { decider } => Unfinished::Noted { decider: *decider },
                Stage::Deciding { participants, .. } => {
                    Unfinished::Deciding { participants: participants.clone(), voted: voted() }
                }
                Stage::Committed { participants, .. } => {
                    let forgets = held.since_ms + DECISION_KEPT_MS <= now.now_ms;
                    Unfinished::Committed { participants: participants.clone(), forgets }
                }
                Stage::Locked { .. } => return None,
            };
            Some((held.id, unfinished))
        });
        unfinished.collect()
    }
}

/// Checks that a share fits into one write; one with heads or pages, together with any journal.
///
/// # Errors
/// The limit that they exceed.
pub(crate) fn check_share(share: &Share, value_bytes_max: u64) -> Result<(), Failure> {
    let mut has_collection = false;
    for (key, effect) in &share.writes {
        if let Effect::Write { value, user_flags, .. } = effect
            && (is_head(*user_flags) || is_internal(key))
        {
            check_value(value, value_bytes_max)?;
            has_collection = true;
        }
    }
    let bytes_max = if has_collection { BATCH_BYTES_MAX - JOURNAL_BYTES_MAX } else { SENT_BYTES_MAX };
    if write_bytes(share) <= bytes_max { Ok(()) } else { Err(beyond_limit(TOO_LARGE)) }
}

/// Returns the bytes of a share's records with their headers.
pub(super) fn write_bytes(share: &Share) -> u64 {
    share.bytes() + share.writes.len() as u64 * BATCH_RECORD_OVERHEAD
}
