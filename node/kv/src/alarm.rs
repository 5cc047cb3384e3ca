//! The transaction by which a primary answers the alarm of a collection.

use bytes::Bytes;

use crate::{Action, Call, Operation, Step, Transaction, Tuning};

/// Name of the function that removes the expired elements of its key. No client can name it.
pub const ALARM_FUNCTION: &str = "alarm of a collection";

/// Returns the transaction that removes an alarm's record if it has expired, and calls [`ALARM_FUNCTION`] on
/// the key that the record names. The function sets the next alarm, if the key needs one.
pub fn answer_alarm(alarm: Bytes, key: Bytes, tuning: Tuning) -> Transaction {
    let args = vec![ALARM_FUNCTION.into(), key];
    let call = Call { args, key_places: vec![1], writes: true, tuning, ..Call::default() };
    let mut transaction = Transaction::of(Step::One(Operation { key: alarm, action: Action::Inspect }));
    transaction.steps.push(call.into());
    transaction
}
