//! A command of a slice, with the receiver of its answer: [`Item`].

use std::sync::Arc;
use std::vec::IntoIter;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, ActionError, Answer, Failure, Operation, Outcome, Step, Transaction};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::route::driver::{Abort, Body, Done, Output, Part};
use crate::route::way::{Command, Kind};

/// The execution of a command by itself. Returns whether the commands behind it must not run.
pub type Alone = BoxFuture<'static, bool>;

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
    partitions: SmallVec<Partition, 4>,
    pub(super) what: What,
}

#[expect(
    clippy::large_enum_variant,
    reason = "most commands are steps, and a box would cost each an allocation"
)]
pub(super) enum What {
    Steps(Steps),
    Script(Arc<dyn Body>, oneshot::Sender<Result<Output, Abort>>),
    /// A message, or a transaction with messages or scripts.
    Parts(Vec<Part>, oneshot::Sender<Result<Done, Abort>>),
}

/// The operation of a command.
pub(super) struct Steps {
    /// Empty while a piece has taken them.
    pub(super) steps: SmallVec<Step, 1>,
    /// Their number.
    pub(super) count: usize,
    /// Whether its outcome is that of a transaction.
    is_transaction: bool,
    /// Whether it is a MULTI, which may share a commit with those of other clients.
    pub(super) is_multi: bool,
    sender: oneshot::Sender<Answer>,
    /// With its own way to run alone, the operation then gets no answer. The mutex only makes it `Sync`.
    pub(super) alone: Option<Mutex<Alone>>,
}

impl Steps {
    /// Returns the operation on these steps.
    pub(super) fn operation(&self, mut steps: SmallVec<Step, 1>) -> Operation {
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
            _ => SmallVec::from([Step::One(operation)]),
        };
        Self::of(
            kind,
            What::Steps(Steps { count: steps.len(), steps, is_transaction, is_multi: false, sender, alone }),
        )
    }

    pub(super) fn of(kind: Kind, what: What) -> Self {
        let mut item = Self { kind, partitions: SmallVec::new(), what };
        let mut partitions: SmallVec<_, 4> = item.keys().map(|key| partition_of(key)).collect();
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
        self.steps()
            .iter()
            .flat_map(Step::few_keys)
            .chain(declared)
            .chain(self.parts().iter().flat_map(Part::keys))
    }

    fn parts(&self) -> &[Part] {
        if let What::Parts(parts, _) = &self.what { parts } else { &[] }
    }

    pub(super) fn is_long(&self) -> bool {
        self.parts().iter().any(|part| matches!(part, Part::Body(body) if body.is_long()))
            || matches!(&self.what, What::Script(body, _) if body.is_long())
    }

    pub(super) fn as_command(&self) -> Command<'_> {
        let key = match self.steps() {
            [Step::One(Operation { key, action: Action::Call(call) })] => {
                call.keys().all(|other| other == key).then_some(key)
            }
            [Step::One(Operation { key, action })] => action.is_of_one_key().then_some(key),
            _ => None,
        };
        let is_call = self.steps().iter().any(Step::is_call);
        Command { kind: self.kind, partitions: &self.partitions, key, is_call, is_long: self.is_long() }
    }

    pub(super) fn add_parts(&self, parts: &mut Vec<Part>) {
        match &self.what {
            What::Steps(steps) => parts.extend(steps.steps.iter().cloned().map(Part::Step)),
            What::Script(body, _) => parts.push(Part::Body(Arc::clone(body))),
            What::Parts(own, _) => parts.extend_from_slice(own),
        }
    }

    pub(super) fn fail(self, failure: Failure) {
        match self.what {
            What::Steps(steps) => steps.end(Err(failure)),
            What::Script(_, sender) => drop(sender.send(Err(failure.into()))),
            What::Parts(_, sender) => drop(sender.send(Err(failure.into()))),
        }
    }
}

/// The results of a piece, which its commands take in their order.
pub(super) struct Results {
    outcomes: IntoIter<Result<Outcome, ActionError>>,
    bodies: IntoIter<Output>,
    receivers: IntoIter<u64>,
    /// The places and answers of the reads that took no lock.
    early: Vec<(usize, Answer)>,
}

impl Results {
    pub(super) fn new(done: Done, early: Vec<(usize, Answer)>) -> Self {
        Self {
            outcomes: done.outcomes.into_iter(),
            bodies: done.bodies.into_iter(),
            receivers: done.receivers.into_iter(),
            early,
        }
    }

    /// Returns how many of the first commands they belong to.
    pub(super) fn count<'a>(&self, items: impl Iterator<Item = &'a Item>) -> usize {
        let mut left = self.outcomes.len() + self.bodies.len() + self.receivers.len();
        let has_result = |(place, item): &(usize, &Item)| {
            let has_any = left > 0;
            left = left.saturating_sub(match &item.what {
                _ if self.early.binary_search_by_key(place, |(place, _)| *place).is_ok() => 0,
                What::Steps(steps) => steps.count,
                What::Script(..) => 1,
                What::Parts(parts, _) => parts.len(),
            });
            has_any
        };
        items.enumerate().take_while(has_result).count()
    }

    /// Answers these commands.
    pub(super) fn answer(mut self, items: impl IntoIterator<Item = Item>) {
        let mut early = self.early.into_iter().peekable();
        for (place, item) in items.into_iter().enumerate() {
            match (item.what, early.next_if(|(at, _)| *at == place)) {
                (What::Steps(steps), Some((_, answer))) => steps.end(answer),
                (What::Steps(steps), None) => {
                    let answer = steps.answer_of(&mut self.outcomes);
                    steps.end(answer);
                }
                (What::Script(_, sender), _) => drop(self.bodies.next().map(|ran| sender.send(Ok(ran)))),
                (What::Parts(parts, sender), _) => {
                    let mut done = Done::default();
                    for part in parts {
                        match part {
                            Part::Step(_) => done.outcomes.extend(self.outcomes.next()),
                            Part::Body(_) => done.bodies.extend(self.bodies.next()),
                            Part::Message(_) => done.receivers.extend(self.receivers.next()),
                            Part::Flush(_) => {}
                        }
                    }
                    drop(sender.send(Ok(done)));
                }
            }
        }
    }
}
