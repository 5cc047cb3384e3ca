//! Both ends of a call that carries several writes. Only writes whose partitions have the same copies share
//! a call, so none waits for a node that it does not need itself.
//!
//! The writes of one partition form a *batch*: one transaction with one receipt. Invariant (rule R7): a batch
//! is divided, and a write without a receipt is sent again, only if its call never left this node, or if the
//! primary has answered that nothing of it was done.

use std::sync::Arc;

use caskade_cluster::net::{Class, Responder, wire};
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Failure, Operation, Outcome, Step, Transaction, is_long};
use tokio::time::Instant;

use super::forwards::Receive;
use super::once::{self, Receipts};
use super::outbox::Call;
use super::router::{Attempt, Copies, Router, is_sent_once, read_answer};
use super::runs::Receiver;
use crate::cells::Reply;
use crate::cells::execute::Executed;
use crate::cells::gathered::Share;
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::route::shape::as_transaction;

/// The writes of one call.
pub(crate) type Writes = Call<Copies, Operation, Receiver>;

impl Receive for Vec<Receiver> {
    fn send(self, result: caskade_kv::Answer) {
        self.into_iter().for_each(|receiver| receiver.send(result.clone()));
    }
}

impl Receipts {
    /// Returns a call of small writes with a receipt for each of its partitions, if such writes get any.
    pub(super) fn with_receipts(&self, mut call: Writes) -> Writes {
        if !self.repeats_strings() {
            return call;
        }
        let writes = call.requests.drain(..).zip(call.receivers.drain(..));
        let mut writes = Vec::from_iter(writes.map(|write| (partition_of(&write.0.key), write)));
        // Stable, so that the writes of a partition keep their order.
        writes.sort_by_key(|(partition, _)| *partition);
        let mut writes = writes.into_iter().peekable();
        while let Some((partition, (mut operation, mut receiver))) = writes.next() {
            if writes.peek().is_some_and(|(next, _)| *next == partition) {
                let key = operation.key.clone();
                let others = std::iter::from_fn(|| writes.next_if(|(next, _)| *next == partition));
                let batch = std::iter::once((operation, receiver)).chain(others.map(|(_, write)| write));
                let (steps, receivers) = batch.map(|(step, receiver)| (Step::One(step), receiver)).unzip();
                operation = Operation {
                    key,
                    action: Action::Transaction(Transaction { watched: Vec::new(), steps }),
                };
                receiver = Receiver::Batch(receivers);
            }
            self.make_repeatable(&mut operation, &mut receiver);
            call.requests.push(operation);
            call.receivers.push(receiver);
        }
        call
    }
}

impl Router {
    /// Sends writes to their primary in one call.
    pub(crate) fn send_together(
        self: Arc<Self>,
        Call { to: copies, requests: operations, receivers, .. }: Writes,
    ) {
        let (operations, shared) = (Arc::new(operations), Arc::clone(&self.shared));
        let body = wire::encode(&Request::Write(Arc::clone(&operations))).into();
        let waiting = self.shared_calls.begin(true, receivers);
        shared.peers.call_with(copies[0], Class::Requests, body, move |answer| {
            // After the time-out the call is gone from the table, and its clients have got an error.
            let Some((receivers, deadline)) = self.shared_calls.take(waiting) else { return };
            let results = match answer.as_ref().map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(body)) {
                Ok(Ok(Answer::Written(results))) if results.len() == receivers.len() => results,
                _ => match read_answer(answer, operations.iter().any(is_sent_once), self.shared.view.epoch())
                {
                    Attempt::Final(result) => vec![Some(result); receivers.len()],
                    Attempt::Again | Attempt::AgainSoon | Attempt::Locked => vec![None; receivers.len()],
                },
            };
            let writes = Arc::unwrap_or_clone(operations).into_iter().zip(receivers);
            for ((operation, receiver), result) in writes.zip(results) {
                self.after_first_try(operation, receiver, result, deadline);
            }
        });
    }

    /// Answers a write of a shared call, or sends it again alone. `result` is `None` if nothing was done.
    fn after_first_try(
        self: &Arc<Self>,
        mut operation: Operation,
        mut receiver: Receiver,
        result: Option<caskade_kv::Answer>,
        deadline: Instant,
    ) {
        let may_be_done = matches!(result, Some(Ok(Outcome::Transaction(_)) | Err(Failure::Unknown(_))));
        // One locked key, or one write without room, must not hold up the others (rule R26).
        if !may_be_done && let Some(receivers) = receiver.take_batch() {
            for (step, receiver) in as_transaction(operation).steps.into_iter().zip(receivers) {
                if let Step::One(step) = step {
                    self.route_later(step, receiver, deadline);
                }
            }
            return;
        }
        let is_command = !matches!(operation.action, Action::TwoPhase(..));
        match result.and_then(|result| once::conclude(&mut operation, &receiver, result)) {
            Some(result) if is_command && is_long(&result) => self.start_long(operation, receiver),
            Some(result) => receiver.send(result),
            None => self.route_later(operation, receiver, deadline),
        }
    }

    /// Executes the writes that another node forwarded together.
    pub(crate) fn write_for_peer(self: &Arc<Self>, operations: &[Operation], reply: Responder) {
        for (operation, share) in operations.iter().zip(Share::of(reply, operations.len())) {
            // The messages of a transaction's round wait for each other anyway.
            if let Action::TwoPhase(..) = operation.action {
                self.execute_or_park(operation.clone(), Reply::Gathered(share));
                continue;
            }
            let partition = partition_of(&operation.key);
            match self.cells.execute_once(partition, operation, Reply::Gathered(share)) {
                Executed::Ordered => {}
                // The others must not wait while a record is restored.
                Executed::Damaged(_, _, Reply::Gathered(share)) => share.send(None),
                executed => self.pass_on(partition, operation.clone(), executed),
            }
        }
    }
}
