//! Views of an operation: as a command for the [planner](super::way), as its only step, or as a transaction.

use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Operation, Step, Transaction};

use super::way::{Command, Kind};

/// Calls `plan` with an operation as a command. Of several partitions, the command names only two.
#[inline]
pub(super) fn as_command<T>(operation: &Operation, plan: impl FnOnce(Command<'_>) -> T) -> T {
    let kind = if operation.action.writes() { Kind::Write } else { Kind::Read };
    let partitions = [partition_of(&operation.key)];
    let key = operation.action.is_of_one_key().then_some(&operation.key);
    let command = Command { kind, partitions: &partitions, key, is_call: false, is_long: false };
    let Action::Transaction(transaction) = &operation.action else { return plan(command) };
    let mut all = transaction.keys().map(|key| partition_of(key));
    if let Some(first) = all.next()
        && let Some(other) = all.find(|other| *other != first)
    {
        return plan(Command { partitions: &[first, other], ..command });
    }
    let step = only_step(operation);
    let is_call = step.is_some_and(|step| matches!(step.action, Action::Call(_)));
    plan(Command { key: step.map(|step| &step.key), is_call, ..command })
}

/// Returns the step of a transaction that is nothing but a read of the key of its operation, or a call on it.
#[inline]
pub(super) fn only_step(operation: &Operation) -> Option<&Operation> {
    let Action::Transaction(Transaction { watched, steps }) = &operation.action else { return None };
    let [Step::One(step)] = &steps[..] else { return None };
    let is_of_key = match &step.action {
        Action::Call(call) => call.keys().all(|key| *key == operation.key),
        action => action.reads_one_key(),
    };
    (watched.is_empty() && step.key == operation.key && is_of_key).then_some(step)
}

/// Returns the steps of an operation as a transaction.
pub(super) fn as_transaction(operation: Operation) -> Transaction {
    match operation.action {
        Action::Transaction(transaction) => transaction,
        Action::Once(ref once) if let Some(transaction) = once.transaction() => transaction.clone(),
        _ => Transaction::of(Step::One(operation)),
    }
}
