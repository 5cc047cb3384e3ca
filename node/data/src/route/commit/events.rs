//! Keeps the keyspace events and the messages of one transaction in the order of its commands.
//!
//! Invariant (rule R36): they leave while the keys of the other partitions are locked, and after the earlier
//! events of these keys, for which each vote waits. The entry node sends those up to the last message, and
//! the decider sends the rest with its write. Where that order is not certain, the subscribers of events end.

use std::sync::Arc;

use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_kv::KeyEvent;
use futures::FutureExt as _;
use futures::future::maybe_done;
use tokio::time::{Instant, timeout_at};

use super::committer::Committer;
use super::two_phase::{Shares, Terms};
use crate::partition::DataBug;
use crate::subscribers::batch::{ANSWER_TIMEOUT, Sending, sent};

/// The events of a transaction that its partitions cannot send themselves. Each has its place among all.
#[derive(Default)]
pub(crate) struct Gathered(Vec<(usize, KeyEvent)>);

impl Gathered {
    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|(_, (key, _))| key.len() as u64 + 2).sum()
    }

    /// Removes the events that precede the last message.
    pub(super) fn take_early(&mut self, events_before: &[usize]) -> Self {
        let count =
            self.0.partition_point(|(place, _)| events_before.last().is_some_and(|last| place < last));
        Self(self.0.drain(..count).collect())
    }

    /// Gives them to the decider. Returns whether there were any.
    pub(super) fn give_to(self, decider: Partition, shares: &mut Shares) -> bool {
        let has_any = !self.0.is_empty();
        shares.entry(decider).or_default().events.extend(self.into_events());
        has_any
    }

    pub(super) fn into_events(self) -> Vec<KeyEvent> {
        self.0.into_iter().map(|(_, event)| event).collect()
    }
}

impl Committer {
    /// Takes the events out of a transaction if those of one partition could change places with others, or
    /// with its messages.
    pub(super) fn gather(&self, events: &mut Vec<KeyEvent>, has_messages: bool) -> Gathered {
        if events.is_empty() || !self.shared.relays_events() || DataBug::SharesSendEvents.is_planted() {
            return Gathered::default();
        }
        let classes = self.shared.notifications.classes();
        let is_selected = |(_, event): &KeyEvent| classes.select(*event);
        let mut partitions = events.iter().filter(|it| is_selected(it)).map(|(key, _)| partition_of(key));
        if !partitions.next().is_some_and(|first| has_messages || partitions.any(|other| other != first)) {
            return Gathered::default();
        }
        Gathered(std::mem::take(events).into_iter().enumerate().filter(|(_, it)| is_selected(it)).collect())
    }

    /// Publishes the messages of a committed transaction, and waits briefly for them. `locked_until`: the
    /// time from which on its partitions may unlock its keys by themselves.
    pub(super) async fn send_messages(
        self: &Arc<Self>,
        terms: &mut Terms<'_>,
        events: Gathered,
        locked_until: Instant,
    ) {
        let has_messages = !terms.messages.is_empty() && !planted(Mutation::UnlockBeforeMessages);
        let Some(sending) = terms.sending.take().filter(|_| has_messages) else { return };
        let (shared, deadline) = (Arc::clone(&self.shared), Instant::now() + ANSWER_TIMEOUT);
        let begun = sent(self.announce(terms, events)).inspect(move |_| {
            if Instant::now() >= deadline.min(locked_until) {
                shared.report_late_events();
            }
        });
        if timeout_at(deadline, sending.insert(maybe_done(begun.boxed()))).await.is_err() {
            self.shared.report_late_events();
        }
    }

    /// Publishes the messages of a transaction, with these events between them. The result has only the
    /// numbers of the subscribers of the messages.
    fn announce(self: &Arc<Self>, terms: &Terms<'_>, events: Gathered) -> Sending {
        if events.0.is_empty() {
            return self.shared.announce(terms.messages, &terms.places, terms.is_declared);
        }
        let mut events = events.0.into_iter().peekable();
        let (mut all, mut own) = (Vec::new(), Vec::new());
        for (message, before) in terms.messages.iter().zip(terms.events_before) {
            let earlier = std::iter::from_fn(|| events.next_if(|(place, _)| place < before));
            all.extend(self.shared.messages_of(earlier.map(|(_, event)| event).collect()));
            own.push(all.len());
            all.push(message.clone());
        }
        let counts = sent(self.shared.announce(&all, &terms.places, terms.is_declared));
        let of_own =
            move |counts: Vec<u64>| own.iter().filter_map(|place| counts.get(*place).copied()).collect();
        maybe_done(counts.map(|counts| counts.map(of_own)).boxed())
    }
}
