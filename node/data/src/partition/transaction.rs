//! Decides transactions at the primary of their partition: visible whole or not at all, on every copy and
//! after every crash (rule R14). Pure: no I/O, no clock.
//!
//! A transaction sees the newest state of each key, published or pending. It writes its records as one write.
//! Its answer waits until the states it saw and its own records are published. Rejects transactions that
//! exceed the limits of steps, keys or bytes, or whose keys are not of one partition; nothing is done then.

use std::collections::BTreeSet;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_alarm, is_internal};
use caskade_kv::collection::Head;
use caskade_kv::{
    Action, Concluded, Draft, Event, Failure, KEYS_MAX, NewEntry, Operation, STEPS_MAX, Step, Transaction,
    beyond_limit, is_head,
};

use super::execute::{Decided, Stopped, Waiter, needs_no_state, record, reserved};
use super::pending::{Records, records_bytes};
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};

/// Upper bound of the bytes of values that one transaction reads: they are in memory at the same time.
// docs/limits.md#transactions: Size of the values that one transaction reads | error; nothing is changed
pub(crate) const READ_BYTES_MAX: usize = 256 << 20;
/// Upper bound of the records or the answer in one message between nodes. The longest value and its key fit,
/// and the message's other fields fit into a frame beside them.
// docs/limits.md#transactions: Writes of strings to one partition, by a transaction over several partitions
// or a script with undeclared keys | error; nothing is changed
// docs/limits.md#transactions: Reply that another node forwards | error; nothing is changed
pub(crate) const SENT_BYTES_MAX: u64 = 66_048 << 10;
/// Upper bound of the bytes in memory that one transaction answers.
// docs/limits.md#transactions: Reply of a transaction within one partition | error; nothing is changed
pub(crate) const OUTCOME_BYTES_MAX: usize = 72 << 20;
/// Upper bound of the [`batch_bytes`] of all records of one write: below the limits of a frame and of the
/// log.
// docs/limits.md#transactions: Writes of a transaction within one partition, unless it writes only one key |
// error
// docs/limits.md#transactions: Key names of one transaction in one partition | error
pub(crate) const BATCH_BYTES_MAX: u64 = 48 << 20;
/// Upper bound of a record's header in a frame or a data file, bytes.
pub(super) const BATCH_RECORD_OVERHEAD: u64 = 64;
/// Upper bound of the records of one write.
pub(super) const RECORDS_MAX: u64 = BATCH_BYTES_MAX / BATCH_RECORD_OVERHEAD;
/// Budget of work that no entry node can take on: that of the primary itself.
const UNMOVED_COST_MAX: u64 = 256 << 20;

pub(crate) const TOO_MUCH: &str = "the values that one transaction reads are too large together";
pub(super) const TOO_LARGE: &str = "the keys and values of one transaction are too large together";

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Decides a transaction. Rejects it if it has keys of another partition than this.
    pub(super) fn decide_transaction<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        partition: Partition,
        transaction: &Transaction,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let is_own = transaction.keys().next().is_some_and(|key| is_alarm(key));
        self.decide_within(node, now, (partition, transaction), (!is_own).then(|| transaction.budget()))
    }

    /// Does the same with this budget, beyond which the transaction is left to its entry node.
    pub(super) fn decide_within<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        (partition, transaction): (Partition, &Transaction),
        budget: Option<u64>,
    ) -> Result<Decided, Stopped<N::Damage>> {
        check(partition, transaction)?;
        let at = self.next_at(now);
        let mut draft = Draft::new(at.version.into(), node.functions(), at);
        draft.divides_strings = true;
        draft.cache = node.page_cache();
        draft.set_budget(budget.unwrap_or(UNMOVED_COST_MAX));
        let meter = node.meter();
        if let Some(meter) = meter.clone() {
            draft.prepaid_bytes = transaction.bytes();
            draft.set_meter(meter);
        }
        self.evaluate_all(node, now, draft, transaction).map_err(|stopped| match (stopped, budget) {
            _ if meter.is_some_and(|meter| meter.has_refused()) => Stopped::NoMemory,
            (Stopped::Failed(failure), None) if failure.is_long() => {
                refused("the command has too many elements")
            }
            // The entry node needs no message for its reply, and writes pages in steps.
            (Stopped::Failed(failure), Some(_))
                if failure.is_too_large_to_copy()
                    || transaction.has_calls()
                        && [TOO_MUCH, TOO_LARGE].map(beyond_limit).contains(&failure) =>
            {
                Failure::long().into()
            }
            (stopped, _) => stopped,
        })
    }

    fn evaluate_all<N: Surroundings>(
        &self,
        node: &N,
        now: &Conditions,
        draft: Draft,
        transaction: &Transaction,
    ) -> Result<Decided, Stopped<N::Damage>> {
        let (mut saw_pending, mut room) = (false, READ_BYTES_MAX);
        // Plain SETs and loads wait for no cold record, and can replace a damaged one.
        let is_blind = |step: &Step| match step {
            Step::One(operation) => needs_no_state(&operation.action, now.notified),
            Step::Load { entries, replace: true } => {
                !now.notified.select(Event::New)
                    && !now.notified.select(Event::Expired)
                    && entries.iter().all(|(_, entry)| !has_pages(entry))
            }
            _ => false,
        };
        let reads_nothing = transaction.watched.is_empty() && transaction.steps.iter().all(is_blind);
        let only_deletes = only_deletes(transaction);
        let only_loads = transaction.steps.iter().all(|step| matches!(step, Step::Load { .. }));
        let read = |key: &Bytes| {
            if reads_nothing {
                return Ok(None);
            }
            let found = match only_deletes || only_loads && !self.is_live(node, key) {
                true => self.newest_outline(node, key, &mut saw_pending)?,
                false => self.newest_entry(node, key, &mut saw_pending)?,
            };
            let bytes = found.as_ref().map_or(0, |entry| entry.value.len());
            room = room.checked_sub(bytes).ok_or_else(|| refused(TOO_MUCH))?;
            Ok::<_, Stopped<N::Damage>>(found)
        };
        let Concluded { effects, outcome, mut events } = draft.conclude(transaction, read)?;
        if outcome.bytes() > OUTCOME_BYTES_MAX {
            return Err(refused(TOO_MUCH));
        }
        let records: Records = effects.into_iter().map(|(key, effect)| record(key, effect)).collect();
        check_write(&records, now.value_bytes_max)?;
        events.retain(|(key, event)| now.notified.select(*event) && !is_internal(key));
        Ok(Decided { result: Ok(outcome), records, saw_pending, events, time_ms: None })
    }
}

fn has_pages(entry: &NewEntry) -> bool {
    is_head(entry.user_flags) && Head::decode(&entry.value).is_none_or(|head| head.paging.is_some())
}

/// Returns whether a transaction needs no value, because it does nothing but delete keys.
pub(crate) fn only_deletes(transaction: &Transaction) -> bool {
    transaction.steps.iter().all(|step| matches!(step, Step::One(Operation { action: Action::Delete, .. })))
}

/// Checks that a transaction is within the limits, and that all its keys are of the partition.
///
/// # Errors
/// The reason of the rejection; nothing was done.
fn check(partition: Partition, transaction: &Transaction) -> Result<(), Failure> {
    check_size(transaction)?;
    if transaction.keys().any(|key| partition_of(key) != partition) {
        let why = "the primary of one partition cannot execute a transaction over several; nothing was done";
        return Err(Failure::Refused(why.into()));
    }
    Ok(())
}

/// Checks that a transaction has no more steps and keys than allowed, and no internal key.
///
/// # Errors
/// The reason of the rejection; nothing was done.
pub(crate) fn check_size(transaction: &Transaction) -> Result<(), Failure> {
    check_step_count(transaction.steps.len())?;
    // A key may be named many times, but only so many names are worth a set.
    if transaction.keys().count() > KEYS_MAX {
        check_key_count(BTreeSet::from_iter(transaction.keys()).len())?;
    }
    // The expiry of a collection's elements begins with a look at its alarm.
    let inspects_alarm = |key: &Bytes| {
        let inspect = Step::One(Operation { key: key.clone(), action: Action::Inspect });
        is_alarm(key) && transaction.steps.iter().all(|step| *step == inspect || !step.keys().contains(&key))
    };
    if transaction.keys().any(|key| is_internal(key) && !inspects_alarm(key)) {
        Err(reserved())
    } else {
        Ok(())
    }
}

/// Checks the number of the keys of a transaction.
pub(crate) fn check_key_count(count: usize) -> Result<(), Failure> {
    match count {
        ..=KEYS_MAX => Ok(()),
        _ => Err(beyond_limit(&format!("the transaction has more than {KEYS_MAX} keys"))),
    }
}

/// Checks the number of the steps of a transaction.
pub(crate) fn check_step_count(count: usize) -> Result<(), Failure> {
    match count {
        ..=STEPS_MAX => Ok(()),
        _ => Err(beyond_limit(&format!("the transaction has more than {STEPS_MAX} commands"))),
    }
}

/// Checks that records fit into one write.
pub(super) fn check_write(records: &[Record], value_bytes_max: u64) -> Result<(), Failure> {
    if records.len() > 1 && records.iter().map(batch_bytes).sum::<u64>() > BATCH_BYTES_MAX {
        return Err(beyond_limit(TOO_LARGE));
    }
    let of_collections =
        records.iter().filter(|record| is_head(record.user_flags) || is_internal(&record.key));
    of_collections.flat_map(|record| &record.value).try_for_each(|value| check_value(value, value_bytes_max))
}

/// Checks that a store takes a head, a page or a journal. It would reject it only after the ordering.
pub(super) fn check_value(value: &[u8], value_bytes_max: u64) -> Result<(), Failure> {
    let why = "the command needs a record that is larger than the setting max_value_bytes";
    if value.len() as u64 > value_bytes_max { Err(beyond_limit(why)) } else { Ok(()) }
}

/// Returns the refusal of an operation that exceeds a fixed limit.
pub(super) fn refused<E>(why: &str) -> Stopped<E> {
    Stopped::Failed(beyond_limit(why))
}

/// Returns the bytes that a record counts for in [`BATCH_BYTES_MAX`]: key, value and overhead.
pub(crate) fn batch_bytes(record: &Record) -> u64 {
    records_bytes(std::slice::from_ref(record)) + BATCH_RECORD_OVERHEAD
}

#[cfg(test)]
mod tests {
    use caskade_kv::Step;

    use super::*;

    fn transaction(keys: &[&'static str]) -> Transaction {
        let pairs = keys.iter().map(|key| (Bytes::from(*key), Bytes::from("v"))).collect();
        Transaction::of(Step::SetAllIfAbsent(pairs))
    }

    #[test]
    fn keys_of_one_partition_are_written_together_and_no_others() {
        let partition = partition_of(b"{a}x");
        assert_eq!(check(partition, &transaction(&["{a}x", "{a}y"])), Ok(()));
        assert!(check(partition, &transaction(&["{a}x", "{b}x"])).is_err());
        assert!(check(partition_of(b"{b}x"), &transaction(&["{a}x"])).is_err(), "another partition's key");
    }
}
