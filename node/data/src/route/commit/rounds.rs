//! Sends the messages of one round of a transaction: in one call to each node, and with one sync here.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::exchange::{self, AnswerSender, Ticket, abandoned};
use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_kv::{Action, Answer, Operation, TransactionId, TwoPhase};
use futures::FutureExt as _;
use smallvec::SmallVec;

use super::committer::Committer;
use crate::partition::journal_key;
use crate::route::forward::runs::Receiver;
use crate::route::forward::shared_calls::Writes;
use crate::route::way::Primaries as _;

/// Upper bound of the bytes of a message that shares a call. One for each partition fits into a frame.
const SHARED_BYTES_MAX: u64 = 16 << 10;

/// Longest wait of a `Forget` for a call that takes it along.
const FORGET_WAIT_MAX: Duration = Duration::from_millis(10);

/// Number of the keys up to which the messages of a round are in flight together.
pub(crate) const WAVE_KEYS: usize = 8 << 10;

fn operation(id: TransactionId, partition: Partition, message: TwoPhase) -> Operation {
    Operation { key: journal_key(partition), action: Action::TwoPhase(id, message) }
}

/// Waits for all answers of a round.
pub(crate) async fn answers(tickets: Vec<Ticket>) -> Vec<Answer> {
    let mut answers = Vec::with_capacity(tickets.len());
    for ticket in tickets {
        answers.push(ticket.wait().await);
    }
    answers
}

/// Waits for the answer to one message of a round, and leaves it in its ticket. Cancel safe.
pub(crate) async fn settle(ticket: &mut Ticket) {
    if let Ticket::Waiting { answer, .. } = ticket {
        *ticket = Ticket::Ready(answer.await.unwrap_or_else(|_| Err(abandoned())));
    }
}

/// Does the same with all messages of a round.
pub(crate) async fn settle_all(tickets: &mut [Ticket]) {
    for ticket in tickets {
        settle(ticket).await;
    }
}

/// Returns whether an answer has arrived, and leaves it in its ticket.
pub(crate) fn is_settled(ticket: &mut Ticket) -> bool {
    tokio::task::coop::unconstrained(settle(ticket)).now_or_never().is_some()
}

impl Committer {
    /// Returns whether the committed state names this node as the primary of a partition.
    pub(crate) fn is_primary(&self, partition: Partition) -> bool {
        self.shared.view.load().primaries[usize::from(partition)] == Some(self.shared.node)
    }

    /// Sends a message of a transaction to the primary of a partition.
    pub(super) async fn send_to(
        self: &Arc<Self>,
        id: TransactionId,
        partition: Partition,
        message: TwoPhase,
    ) -> Answer {
        self.start_apart(id, partition, message).wait().await
    }

    /// Starts a message in a call of its own, whose answer waits for no other partition.
    pub(crate) fn start_apart(
        self: &Arc<Self>,
        id: TransactionId,
        partition: Partition,
        message: TwoPhase,
    ) -> Ticket {
        self.router.submit_now(operation(id, partition, message))
    }

    /// Starts a round in which each partition gets the same message.
    pub(super) fn start_in_each(
        self: &Arc<Self>,
        id: TransactionId,
        partitions: &[Partition],
        message: &TwoPhase,
    ) -> Vec<Ticket> {
        self.start_round(id, partitions.iter().map(|partition| (*partition, message.clone())))
    }

    /// Starts a round of a transaction with so many keys. If they are many, the messages leave in waves, so
    /// that other requests get in between. The caller must wait for all answers before its next round.
    pub(super) fn start_waves(
        self: &Arc<Self>,
        (id, keys): (TransactionId, usize),
        messages: impl Iterator<Item = (Partition, TwoPhase)>,
    ) -> Vec<Ticket> {
        if keys <= WAVE_KEYS {
            return self.start_round(id, messages);
        }
        let (committer, mut messages) = (Arc::clone(self), Vec::from_iter(messages).into_iter());
        let ticket = |(sender, answer)| (sender, Ticket::Waiting { answer, ordered: false });
        let (senders, tickets): (Vec<AnswerSender>, _) =
            (0..messages.len()).map(|_| ticket(AnswerSender::new())).unzip();
        let (mut wave, mut senders) = ((messages.len() * WAVE_KEYS).div_ceil(keys), senders.into_iter());
        self.shared.host.spawn(async move {
            while messages.len() > 0 {
                let tickets = blocking(|| committer.start_round(id, messages.by_ref().take(wave)));
                for (answer, sender) in answers(tickets).await.into_iter().zip(senders.by_ref()) {
                    // Time-outs must not add up.
                    wave = if answer.as_ref().is_err_and(|it| !it.is_beyond_limit()) {
                        usize::MAX
                    } else {
                        wave
                    };
                    sender.send(answer);
                }
            }
        });
        tickets
    }

    /// Starts messages to different partitions.
    pub(super) fn start_round(
        self: &Arc<Self>,
        id: TransactionId,
        messages: impl Iterator<Item = (Partition, TwoPhase)>,
    ) -> Vec<Ticket> {
        let (view, mut calls) = (self.shared.view.load(), Vec::<Writes>::new());
        exchange::batch(|| {
            let tickets = Vec::from_iter(messages.map(|(partition, message)| {
                let events =
                    if let TwoPhase::Vote { share, .. } = &message { &share.events[..] } else { &[] };
                let bytes = message.bytes() + events.iter().map(|(key, _)| key.len() as u64 + 2).sum::<u64>();
                let is_serial = matches!(message, TwoPhase::Prepare { .. } | TwoPhase::PrepareAt { .. });
                let can_share = bytes <= SHARED_BYTES_MAX && !is_serial;
                let operation = operation(id, partition, message);
                let primary = view.primaries[usize::from(partition)];
                let Some(node) = primary.filter(|node| *node != self.shared.node && can_share) else {
                    return self.router.submit_now(operation);
                };
                let place = calls.iter().position(|call| call.to[0] == node).unwrap_or_else(|| {
                    calls.push(Writes::new(SmallVec::from([node])));
                    calls.len() - 1
                });
                let (sender, answer) = AnswerSender::new();
                calls[place].requests.push(operation);
                calls[place].receivers.push(Receiver::Client(sender));
                Ticket::Waiting { answer, ordered: false }
            }));
            for call in calls {
                let forgets = self.forgets.take(call.to[0]);
                self.send_with(call, forgets);
            }
            tickets
        })
    }

    /// Lets the partitions of a parallel commit drop their notes. The messages leave with later rounds.
    pub(super) fn forget_later(self: &Arc<Self>, id: TransactionId, partitions: &[Partition]) {
        let mut remote = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            match self.other_primary(partition) {
                Some(node) => remote.push((node, operation(id, partition, TwoPhase::Forget))),
                None => drop(self.start_apart(id, partition, TwoPhase::Forget)),
            }
        }
        if self.forgets.add(remote.into_iter()) {
            let committer = Arc::clone(self);
            self.shared.host.spawn(async move {
                tokio::time::sleep(FORGET_WAIT_MAX).await;
                for (node, forgets) in committer.forgets.take_all() {
                    committer.send_with(Writes::new(SmallVec::from([node])), forgets);
                }
            });
        }
    }

    /// Sends a call, and in front of its own messages those that free room in journals.
    fn send_with(self: &Arc<Self>, mut call: Writes, forgets: Vec<Operation>) {
        call.receivers.splice(..0, forgets.iter().map(|_| Receiver::Nobody));
        call.requests.splice(..0, forgets);
        Arc::clone(&self.router).send_together(call);
    }
}
