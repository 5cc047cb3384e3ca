//! A command of a slice, with the receiver of its answer: [`Item`].

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use smallvec::{SmallVec, smallvec};
use tokio::sync::oneshot;

use crate::data::route::driver::{Abort, Body, Output, Part};
use crate::data::route::way::{Command, Kind};
use crate::id::Partition;
use crate::kv::{Action, ActionError, Answer, Failure, Operation, Outcome, Step, Transaction};

/// The execution of a command by itself. Returns whether the commands behind it must not run.
pub type Alone = BoxFuture<'static, bool>;

/// Returns whether the commands behind a write with this failure must not run. Redis has no such failures, so
/// programs do not expect the write to be missing.
pub fn stops_pipeline(failure: &Failure) -> bool {
    matches!(failure, Failure::Refused(_) | Failure::Unknown(_)) && !failure.is_beyond_limit()
}

/// Returns the failure of those commands.
pub fn behind_failure() -> Failure {
    let why = "an earlier command of this pipeline was refused, or its outcome is unknown; nothing was done; \
               handle that error, then send this command again";
    Failure::Refused(why.to_owned())
}

pub(super) fn impossible() -> Abort {
    Abort::Failed(ActionError::Impossible.into())
}

/// A command that has no answer yet.
pub(super) struct Item {
    pub(super) kind: Kind,
    partitions: SmallVec<[Partition; 4]>,
    pub(super) what: What,
}

#[expect(
    clippy::large_enum_variant,
    reason = "most commands are steps, and a box would cost each an allocation"
)]
pub(super) enum What {
    Steps(Steps),
    Script(Arc<dyn Body>, oneshot::Sender<Result<Output, Abort>>),
}

/// The operation of a command.
pub(super) struct Steps {
    /// Empty while a piece has taken them.
    pub(super) steps: SmallVec<[Step; 1]>,
    /// Their number.
    pub(super) count: usize,
    /// Whether its outcome is that of a transaction.
    is_transaction: bool,
    sender: oneshot::Sender<Answer>,
    /// With its own way to run alone, the operation then gets no answer. The mutex only makes it `Sync`.
    pub(super) alone: Option<Mutex<Alone>>,
}

impl Steps {
    /// Returns the operation on these steps.
    pub(super) fn operation(&self, mut steps: SmallVec<[Step; 1]>) -> Operation {
        match steps.pop() {
            Some(Step::One(operation)) if !self.is_transaction => operation,
            last => as_one(steps.into_iter().chain(last).collect()),
        }
    }

    /// Returns its answer, given the outcomes of its steps.
    pub(super) fn answer_of(
        &self,
        outcomes: &mut impl Iterator<Item = Result<Outcome, ActionError>>,
    ) -> Answer {
        if self.is_transaction {
            return Ok(Outcome::Transaction(Some(outcomes.take(self.count).collect())));
        }
        outcomes.next().unwrap_or(Err(ActionError::Impossible)).map_err(Failure::Action)
    }

    /// Sends the answer. The receiver is gone if the client has disconnected.
    pub(super) fn end(self, answer: Answer) {
        drop(self.sender.send(answer));
    }
}

/// Returns steps as one operation on the first of their keys.
pub(super) fn as_one(steps: Vec<Step>) -> Operation {
    let transaction = Transaction { watched: Vec::new(), steps };
    let key = transaction.keys().next().cloned().unwrap_or_default();
    Operation { key, action: Action::Transaction(transaction) }
}

impl Item {
    pub(super) fn of_operation(
        operation: Operation,
        sender: oneshot::Sender<Answer>,
        alone: Option<Alone>,
    ) -> Self {
        let kind = if operation.action.writes() { Kind::Write } else { Kind::Read };
        let alone = alone.map(Mutex::new);
        let is_transaction = matches!(operation.action, Action::Transaction(_));
        let steps = match operation.action {
            Action::Transaction(transaction) => SmallVec::from_vec(transaction.steps),
            _ => smallvec![Step::One(operation)],
        };
        Self::of(kind, What::Steps(Steps { count: steps.len(), steps, is_transaction, sender, alone }))
    }

    pub(super) fn of(kind: Kind, what: What) -> Self {
        let mut item = Self { kind, partitions: SmallVec::new(), what };
        let mut partitions: SmallVec<[_; 4]> = item.keys().map(|key| partition_of(key)).collect();
        partitions.sort_unstable();
        partitions.dedup();
        item.partitions = partitions;
        item
    }

    /// Returns its steps; none for a script.
    pub(super) fn steps(&self) -> &[Step] {
        if let What::Steps(steps) = &self.what { &steps.steps } else { &[] }
    }

    /// Returns the stored keys that it is known to use.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let declared = if let What::Script(body, _) = &self.what { body.keys() } else { &[] };
        self.steps().iter().flat_map(Step::few_keys).chain(declared)
    }

    pub(super) fn is_long(&self) -> bool {
        matches!(&self.what, What::Script(body, _) if body.is_long())
    }

    pub(super) fn as_command(&self) -> Command<'_> {
        let key = match self.steps() {
            [Step::One(Operation { key, action: Action::Call(call) })] => {
                Some(key).filter(|_| call.keys().all(|other| other == key))
            }
            [Step::One(Operation { key, action })] => Some(key).filter(|_| action.is_of_one_key()),
            _ => None,
        };
        let is_call = self.steps().iter().any(Step::is_call);
        Command { kind: self.kind, partitions: &self.partitions, key, is_call, is_long: self.is_long() }
    }

    pub(super) fn add_parts(&self, parts: &mut Vec<Part>) {
        match &self.what {
            What::Steps(steps) => parts.extend(steps.steps.iter().cloned().map(Part::Step)),
            What::Script(body, _) => parts.push(Part::Body(Arc::clone(body))),
        }
    }

    pub(super) fn fail(self, failure: Failure) {
        match self.what {
            What::Steps(steps) => steps.end(Err(failure)),
            What::Script(_, sender) => drop(sender.send(Err(failure.into()))),
        }
    }
}
