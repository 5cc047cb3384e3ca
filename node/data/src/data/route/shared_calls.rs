//! Both ends of a call that carries several writes: see [`writes`](super::writes).
//!
//! Invariant (rule R7): a write is sent again only if its call never left this node, or if the primary has
//! answered that nothing of this write was done.

use std::sync::Arc;

use caskade_engine::slots::partition_of;

use super::forwards::Receive;
use super::router::{Attempt, Router, is_sent_once, read_answer};
use super::runs::Receiver;
use super::writes::Call;
use crate::data::cells::Reply;
use crate::data::execute::Executed;
use crate::data::gathered::Share;
use crate::data::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::kv::{self, Action, Operation};
use crate::net::{Class, Responder, wire};

impl Receive for Vec<Receiver> {
    fn send(self, result: kv::Answer) {
        self.into_iter().for_each(|receiver| receiver.send(result.clone()));
    }
}

impl Router {
    /// Sends writes to their primary in one call.
    pub(super) fn send_together(self: Arc<Self>, Call { copies, operations, receivers }: Call<Receiver>) {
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
                    Attempt::Final(result) => return receivers.send(result),
                    Attempt::Again | Attempt::AgainSoon | Attempt::Locked => vec![None; receivers.len()],
                },
            };
            for ((operation, receiver), result) in operations.iter().zip(receivers).zip(results) {
                match result {
                    Some(result) => receiver.send(result),
                    None => self.route_later(operation.clone(), receiver, deadline),
                }
            }
        });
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
