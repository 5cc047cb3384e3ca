//! Decides requests that have a receipt, at their primary. Pure: no I/O, no clock.
//!
//! Invariants (rule R7): a receipt is written with the effects of its request, as one write. A request is
//! executed only if its number is above that of its lane's receipt, and only before that receipt can have
//! expired. The elements of a pop are in their collection, in a receipt, or confirmed by the entry node.

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::Record;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_internal, is_receipt};
use caskade_kv::collection::name_of;
use caskade_kv::{
    Call, Effect, Entry, Failure, Once, Operation, Outcome, Purpose, RETURN_FUNCTION, Reply, SHORT_COST_MAX,
    Step, Transaction,
};
use serde::{Deserialize, Serialize};

use super::execute::{Decided, Stopped, Waiter, record, reserved, unconfirmed};
use super::primary::Primary;
use super::surroundings::{Conditions, Surroundings};
use super::transaction::{BATCH_BYTES_MAX, SENT_BYTES_MAX, TOO_MUCH, batch_bytes, refused};

/// Version of a receipt's layout: this byte, then a [`Receipt`] in bincode.
const LAYOUT: u8 = 1;
/// Upper bound of the bytes of a receipt. One whose outcome is larger has none.
// docs/limits.md#transactions: Reply that is kept for a retry after a failover | a failover yields `UNKNOWN`
// docs/limits.md#transactions: Popped elements that are kept until they are delivered | undelivered elements
// do not return to their key
// docs/limits.md#transactions: Keys that a transaction with a flush writes, at 8 bytes each | error; nothing
// is changed
pub(crate) const RECEIPT_BYTES_MAX: usize = 8 << 20;
/// Time by which a receipt outlasts its request: more than the cluster times of two primaries differ.
pub(super) const OUTLASTS_MS: u64 = 5_000;

/// The newest request of a lane.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Receipt {
    number: u64,
    /// `None`: the entry node has settled the request, or the outcome is too large.
    outcome: Option<Outcome>,
    /// Of a pop that is not confirmed: its key, and the command that adds its elements again.
    undo: Option<(Bytes, Bytes)>,
}

impl Receipt {
    fn decode(value: &[u8]) -> Option<Self> {
        let bytes = value.strip_prefix(&[LAYOUT])?;
        // A number of one byte counts with up to 16.
        let config = bincode::config::standard().with_limit::<{ 16 * RECEIPT_BYTES_MAX }>();
        bincode::serde::decode_from_slice(bytes, config).ok().map(|(it, _)| it)
    }

    fn encode(&self) -> Option<Bytes> {
        let mut value = vec![LAYOUT];
        bincode::serde::encode_into_std_write(self, &mut value, bincode::config::standard()).ok()?;
        Some(value.into())
    }

    fn exceeds_message(&self) -> bool {
        let is_large = self.outcome.as_ref().is_some_and(|outcome| outcome.bytes() > RECEIPT_BYTES_MAX);
        is_large && self.encode().is_none_or(|encoded| encoded.len() as u64 > SENT_BYTES_MAX)
    }

    fn record(&self, once: &Once, now: &Conditions) -> Record {
        record(once.key.clone(), self.effect(once, now.value_bytes_max))
    }

    /// Returns its write; without the outcome if that does not fit.
    fn effect(&self, once: &Once, value_bytes_max: u64) -> Effect {
        let fits = |value: &Bytes| value.len() <= RECEIPT_BYTES_MAX && value.len() as u64 <= value_bytes_max;
        let bare = || Self { number: self.number, ..Self::default() }.encode().unwrap_or_default();
        let (value, expiry_ms) = (self.encode().filter(fits), once.until_ms.saturating_add(OUTLASTS_MS));
        Effect::Write { value: value.unwrap_or_else(bare), user_flags: 0, expiry_ms }
    }

    /// Returns the transaction that puts the elements of its pop back.
    fn returning(&self) -> Option<Transaction> {
        let ((key, command), [_, elements @ ..]) = (self.undo.clone()?, popped(self.outcome.as_ref()?)?)
        else {
            return None;
        };
        let mut args = vec![RETURN_FUNCTION.into(), key, command];
        elements.iter().for_each(|element| add_texts(element, &mut args));
        Some(Transaction::of(Call { args, key_places: vec![1], writes: true, ..Call::default() }.into()))
    }
}

/// Returns the write of the receipt of a request that the driver has executed.
pub(crate) fn receipt_of(once: &Once, outcome: Outcome, value_bytes_max: u64) -> Effect {
    let undo = match &once.purpose {
        Purpose::Execute { transaction, undo: Some(undo), .. } => {
            popped_key(transaction, &outcome).map(|key| (key, undo.clone()))
        }
        _ => None,
    };
    Receipt { number: once.number, outcome: Some(outcome), undo }.effect(once, value_bytes_max)
}

/// Returns whether the stored receipt of its lane keeps a request from being executed.
pub(crate) fn bars_request(stored: Option<&Entry>, once: &Once) -> bool {
    let bars = |it: Receipt| it.number >= once.number || it.undo.is_some();
    stored.is_some_and(|entry| Receipt::decode(&entry.value).is_none_or(bars))
}

/// Returns the key to which the elements in a record may still return, if it is the receipt of a pop.
pub(crate) fn returns_to(record: &Record) -> Option<Bytes> {
    let value = record.value.as_ref().filter(|_| is_receipt(&record.key))?;
    Receipt::decode(value)?.undo.map(|(key, _)| key)
}

/// Returns the reply of a blocking pop that has found something: the name of the key, then the elements.
pub(crate) fn popped(outcome: &Outcome) -> Option<&[Reply]> {
    let Outcome::Transaction(Some(outcomes)) = outcome else { return None };
    if let [Ok(Outcome::Reply(Reply::Array(parts)))] = &outcomes[..] { Some(parts) } else { None }
}

fn add_texts(reply: &Reply, texts: &mut Vec<Bytes>) {
    match reply {
        Reply::Bulk(text) => texts.push(text.clone()),
        Reply::Decimal(digits) => texts.push(digits.clone().into()),
        Reply::Array(replies) => replies.iter().for_each(|reply| add_texts(reply, texts)),
        _ => {}
    }
}

/// Returns the key from which a transaction has popped.
fn popped_key(transaction: &Transaction, outcome: &Outcome) -> Option<Bytes> {
    let [Reply::Bulk(name), ..] = popped(outcome)? else { return None };
    transaction.keys().find(|key| name_of(key) == name).cloned()
}

/// Returns the step of a transaction that is nothing but a write of a client's key in this partition.
fn only_write(partition: Partition, transaction: &Transaction) -> Option<&Operation> {
    let ([], [Step::One(step)]) = (&transaction.watched[..], &transaction.steps[..]) else { return None };
    let is_write = step.action.is_of_one_key() && step.action.writes();
    (is_write && !is_internal(&step.key) && partition_of(&step.key) == partition).then_some(step)
}

impl<A, R, D> Primary<A, Waiter<R>, D> {
    /// Decides a request about a receipt.
    pub(super) fn decide_once<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        partition: Partition,
        once: &Once,
    ) -> Result<Decided, Stopped<N::Damage>> {
        if !is_receipt(&once.key) || partition_of(&once.key) != partition {
            return Err(reserved().into());
        }
        let mut saw_pending = false;
        let found = match self.newest_entry(node, &once.key, &mut saw_pending) {
            Err(Stopped::Cold(key)) => return Err(Stopped::Cold(key)),
            // A damaged receipt of an earlier request must not keep clients from their keys.
            Err(_) if matches!(once.purpose, Purpose::Execute { is_repeat: false, .. }) => None,
            found => found?,
        };
        let stored = found.as_ref().and_then(|entry| Receipt::decode(&entry.value)).unwrap_or_default();
        let nothing = |outcome| Ok(Decided { saw_pending, ..Decided::of(outcome, Vec::new()) });
        // The elements of an earlier pop keep the lane until they return.
        let is_taken = stored.number > once.number || stored.number < once.number && stored.undo.is_some();
        let (returning, receipt) = match &once.purpose {
            Purpose::Expire if found.is_some_and(|entry| entry.expiry_ms <= now.cluster_ms) => {
                let returning = stored.returning().filter(|_| !planted(Mutation::KeepUndelivered));
                (returning, record(once.key.clone(), Effect::Remove))
            }
            Purpose::Expire => return nothing(Outcome::Unmet),
            _ if is_taken => return nothing(Outcome::Unmet),
            Purpose::Execute { .. } if stored.number == once.number && !planted(Mutation::IgnoreReceipt) => {
                if !self.confirms_earlier_writes() {
                    return Err(unconfirmed().into());
                }
                return nothing(stored.outcome.unwrap_or(Outcome::Unmet));
            }
            Purpose::Execute { .. } if now.cluster_ms > once.until_ms => return nothing(Outcome::Unmet),
            // A flush may have dropped the receipt of an earlier try.
            Purpose::Execute { .. } if once.until_ms <= node.dropped_receipts_until_ms() => {
                return nothing(Outcome::Unmet);
            }
            Purpose::Execute { transaction, is_repeat, undo } => {
                let mut decided =
                    match self.decide_request(node, now, (partition, transaction), undo.is_some()) {
                        Err(Stopped::Failed(failure)) if failure.is_long() => {
                            Decided { result: Err(failure), ..Decided::unmet() }
                        }
                        Err(Stopped::NoMemory) if undo.is_none() => {
                            Decided { result: Err(Failure::long()), ..Decided::unmet() }
                        }
                        decided => decided?,
                    };
                // So large a value must be the only record of its write.
                if decided.records.iter().map(batch_bytes).sum::<u64>() > BATCH_BYTES_MAX {
                    return nothing(Outcome::Unmet);
                }
                // After a repeat without effects, a delayed first try must have none either.
                if *is_repeat || !decided.records.is_empty() {
                    let outcome = decided.result.as_ref().ok().cloned();
                    let key = undo.as_ref().and(outcome.as_ref()).and_then(|it| popped_key(transaction, it));
                    let receipt = Receipt { number: once.number, outcome, undo: key.zip(undo.clone()) };
                    // Otherwise the writes would remove values that no client has received.
                    if receipt.exceeds_message() {
                        return Err(refused(TOO_MUCH));
                    }
                    decided.records.push(receipt.record(once, now));
                }
                return Ok(decided);
            }
            // The bare receipt also stops a request that is still under way.
            Purpose::Confirm | Purpose::Return => (
                stored.returning().filter(|_| once.purpose == Purpose::Return),
                Receipt { number: once.number, ..Receipt::default() }.record(once, now),
            ),
        };
        let mut decided = match returning {
            Some(transaction) => self.decide_within(node, now, (partition, &transaction), None)?,
            None => Decided::of(Outcome::Changed(true), Vec::new()),
        };
        decided.records.push(receipt);
        Ok(decided)
    }

    /// Decides the transaction of a request, without its receipt.
    fn decide_request<N: Surroundings>(
        &mut self,
        node: &N,
        now: &Conditions,
        (partition, transaction): (Partition, &Transaction),
        is_pop: bool,
    ) -> Result<Decided, Stopped<N::Damage>> {
        // A write of one key costs less without the draft of a transaction.
        let Some(Operation { key, action }) = only_write(partition, transaction) else {
            // Only a pop that is decided here can return.
            let budget = if is_pop { SHORT_COST_MAX } else { transaction.budget() };
            return self.decide_within(node, now, (partition, transaction), Some(budget));
        };
        let decided = self.decide(node, now, key, action)?;
        let outcome = match decided.result {
            Ok(outcome) => Ok(outcome),
            Err(Failure::Action(error)) => Err(error),
            Err(failure) => return Err(failure.into()),
        };
        Ok(Decided { result: Ok(Outcome::Transaction(Some(vec![outcome]))), ..decided })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_that_claims_an_endless_key_is_unreadable() {
        let receipt = [&[LAYOUT, 7, 0, 1, 253][..], &(1_u64 << 63).to_le_bytes()].concat();
        assert!(Receipt::decode(&receipt).is_none());
    }
}
