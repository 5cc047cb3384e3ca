//! Shows operations and this node's state to the [planner](super::way).

use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_engine::slots::partition_of;

use super::router::Router;
use super::way::{Command, Kind, Placement};
use crate::id::{NodeId, Partition};
use crate::kv::{Action, Operation, Step, Transaction};
use crate::mutation::{Mutation, planted};

/// Number of pending writes from which on a collection counts as busy.
const BUSY_WRITES: usize = 4;

/// Calls `plan` with an operation as a command. Of several partitions, the command names only two.
#[inline]
pub(super) fn as_command<T>(operation: &Operation, plan: impl FnOnce(Command<'_>) -> T) -> T {
    let kind = if operation.action.writes() { Kind::Write } else { Kind::Read };
    let partitions = [partition_of(&operation.key)];
    let key = Some(&operation.key).filter(|_| operation.action.is_of_one_key());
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

impl Router {
    /// Returns whether the committed state names a live primary for a partition.
    pub(super) fn is_served(&self, partition: Partition) -> bool {
        self.shared.view.load().primaries[usize::from(partition)].is_some()
    }
}

impl Placement for Router {
    #[inline]
    fn other_primary(&self, partition: Partition) -> Option<NodeId> {
        self.shared.view.load().primaries[usize::from(partition)].filter(|node| *node != self.shared.node)
    }

    fn is_prompt(&self, partition: Partition) -> bool {
        self.is_served(partition) && !self.contention.stalled.has(partition)
            || planted(Mutation::PatientLocks)
    }

    fn is_contended(&self, partition: Partition) -> bool {
        self.contention.contended.has(partition)
    }

    #[inline]
    fn has_writes(&self, key: &Bytes, is_call: bool) -> bool {
        if is_call { self.cells.newest_pending(key).is_some() } else { self.runs.has_any([key].into_iter()) }
    }

    fn is_busy(&self, key: &Bytes) -> bool {
        self.runs.has_any([key].into_iter())
            || self.cells.read_primary(partition_of(key), |it| it.has_pending(key, BUSY_WRITES)) == Some(true)
    }

    #[inline]
    fn is_sole(&self) -> bool {
        self.cells.is_sole.load(Ordering::SeqCst)
    }

    fn has_lease(&self) -> bool {
        self.shared.lease.is_held()
    }
}
