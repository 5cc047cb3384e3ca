//! Takes on the work that a primary has refused as long, or has no memory for. The driver of the entry node
//! executes it, so that it holds only its keys, and waits for its memory without any.
//!
//! Invariant: it is executed once. The refusal has done nothing, and has barred any earlier try (rule R7).

use std::sync::Arc;

use caskade_base::pool::Arrival;
use caskade_kv::{Action, Answer, Failure, Operation, Transaction};

use super::forwards::Receive;
use super::router::Router;
use super::runs::Receiver;
use crate::partition::only_outcome;
use crate::route::presence::{Origin, Presence};
use crate::route::shape::as_transaction;

/// Bytes of commands on collections above which no primary is asked first.
const ASKED_BYTES_MAX: u64 = 16 << 20;

impl Receiver {
    /// Returns the place of its operation among those that wait for memory.
    fn arrival(&self) -> Arrival {
        match self {
            Self::Client(sender) => sender.arrival,
            Self::InLane(in_lane) => in_lane.receiver.arrival(),
            Self::Run(_) | Self::Batch(_) | Self::Nobody => Arrival::default(),
        }
    }
}

impl Router {
    /// Returns whether the arguments of a transaction alone show that it is long.
    pub(super) fn is_surely_long(&self, transaction: &Transaction) -> bool {
        transaction.has_calls() && transaction.bytes() > ASKED_BYTES_MAX
    }

    pub(super) async fn execute_long(self: &Arc<Self>, operation: Operation, receiver: &Receiver) -> Answer {
        // The driver cannot tell when an absent key was removed.
        if let Action::Stamp { .. } = operation.action {
            return Err(Failure::long());
        }
        let is_step = operation.action.is_of_one_key();
        let presence = Presence::default();
        let origin = Origin { arrival: receiver.arrival(), presence: presence.clone() };
        let ticket = (self.escalate)(as_transaction(operation), origin);
        let outcome = presence.watch(ticket.wait(), || receiver.is_deserted()).await?;
        if is_step { only_outcome(outcome) } else { Ok(outcome) }
    }

    pub(super) fn start_long(self: &Arc<Self>, operation: Operation, receiver: Receiver) {
        let router = Arc::clone(self);
        self.shared.host.spawn(async move {
            let answer = router.execute_long(operation, &receiver).await;
            receiver.send(answer);
        });
    }
}
