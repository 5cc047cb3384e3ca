//! Gives the messages of all publishers one order: one node, the *broker*, relays them to all nodes.
//!
//! Invariant (rule R36): every node delivers batches by the epoch in which a broker has relayed them, and
//! within an epoch in that broker's order. A batch that arrives behind a later epoch, or for the second time,
//! ends its receivers instead. So two subscribers that stay connected never get different orders.
//!
//! The role leaves a node only when that node ends. At a planned stop, it completes its relays first.

use std::collections::BTreeSet;
use std::sync::Arc;

use caskade_base::id::{Epoch, NodeId};
use caskade_cluster::net::{Class, wire};
use caskade_cluster::state::ClusterState;
use futures::FutureExt as _;
use tokio::time::{Instant, timeout_at};

use super::batch::{ANSWER_TIMEOUT, Announcement, Batch, CONFIRM_TIMEOUT, Relayed};
use super::brokers::{broker_of, has_ended_since};
use super::publish::{add_to, until};
use super::publishers::Notice;
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::partition::DataBug;
use crate::shared::Shared;

impl Shared {
    /// Answers [`Request::Relay`]. The batch leaves for all nodes before this returns.
    pub(crate) fn relay(self: &Arc<Self>, batch: &Arc<Batch>) -> impl Future<Output = Answer> + use<> {
        let (shared, broker) = (Arc::clone(self), &self.notifications.broker);
        let is_closed = broker.is_closed.lock();
        let (state, began) = (self.state(), Instant::now());
        let is_broker = broker_of(&state) == Some(self.node) && self.lease.is_held() && !*is_closed;
        let sent = (is_broker || DataBug::EntryNodesRelay.is_planted()).then(|| {
            // A subscriber must not get a message from behind its gap.
            self.report_gaps(&state);
            let request = Request::Relayed { epoch: state.epoch, batch: Arc::clone(batch) };
            let answers = self.ask_all(&state, &wire::encode(&request).into());
            (self.deliver_batch(self.node, state.epoch, batch), answers, Arc::clone(&broker.relays))
        });
        drop(is_closed);
        let has_only_events = sent.is_some() && batch.announcements.iter().all(|it| it.source.is_some());
        let unconfirmed = Relayed { counts: Vec::new(), epoch: state.epoch, silent: BTreeSet::new() };
        let confirmed = async move {
            let Some((mut counts, answers, _open)) = sent else { return shared.not_primary() };
            let (broker, epoch, mut silent) = (&shared.notifications.broker, state.epoch, BTreeSet::new());
            for (node, answer) in answers {
                // One broken link must not delay each batch for long.
                let was_silent = broker.silent.lock().contains(&node);
                let deadline = began + if was_silent { ANSWER_TIMEOUT } else { CONFIRM_TIMEOUT };
                let theirs = tokio::select! {
                    biased;
                    theirs = timeout_at(deadline, answer) => theirs.ok().and_then(Result::ok),
                    () = until(|| has_ended_since(&shared.state(), node, epoch)) => None,
                };
                match theirs {
                    Some(theirs) => add_to(&mut counts, theirs),
                    None => drop(silent.insert(node)),
                }
            }
            broker.silent.lock().clone_from(&silent);
            Answer::Relayed(Box::new(Relayed { counts, epoch, silent }))
        };
        if !has_only_events {
            return confirmed.left_future();
        }
        // Writes wait only for the place of their events. A node that misses these gets a report of its gap.
        self.host.spawn(confirmed.map(drop));
        std::future::ready(Answer::Relayed(Box::new(unconfirmed))).right_future()
    }

    /// Answers [`Request::Relayed`]: returns the number of this node's subscribers of each message.
    pub(crate) fn deliver_batch(&self, broker: NodeId, epoch: Epoch, batch: &Batch) -> Vec<u64> {
        self.notifications.broker.note_greeting(broker, epoch);
        let mut received = self.notifications.broker.received.lock();
        let last = received.batches.entry(batch.entry).or_default();
        let is_repeated = last.0 == batch.id.0 && last.1 >= batch.id.1;
        if !is_repeated {
            *last = batch.id;
        }
        // Other nodes may deliver a repeated batch only now, behind messages that have followed it here.
        let is_misplaced = is_repeated || epoch < received.newest;
        received.newest = epoch.max(received.newest);
        let deliver = |it: &Announcement| {
            // The outbox of a former primary may be slower than that of its successor.
            let is_late = it.source.is_some_and(|(partition, term)| {
                let newest = received.terms.entry(partition).or_default();
                *newest = term.max(*newest);
                term < *newest
            });
            self.deliver_in_order(it.messages.clone(), &it.places, is_misplaced || is_late)
        };
        batch.announcements.iter().flat_map(deliver).collect()
    }

    /// As the broker, greets the nodes that have started. Until then it may have acknowledged messages
    /// without them, so they end their subscribers if it fails.
    pub(super) fn greet_new_members(self: &Arc<Self>, state: &ClusterState) {
        if !state.uses_protocol_7() || broker_of(state) != Some(self.node) {
            return;
        }
        let (epoch, greeted) = (state.epoch, self.notifications.broker.greeted.lock().clone());
        for (&node, member) in state.members.iter().filter(|(node, _)| **node != self.node) {
            if !state.is_up(node) || greeted.get(&node).is_some_and(|known| *known >= member.since) {
                continue;
            }
            let request = wire::encode(&Request::Publisher(Notice::Greeting(epoch))).into();
            let shared = Arc::downgrade(self);
            self.peers.call_with(node, Class::Requests, request, move |answer| {
                let answer = answer.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body));
                if let (Ok(Ok(Answer::Count(_))), Some(shared)) = (answer, shared.upgrade()) {
                    shared.notifications.broker.greeted.lock().insert(node, epoch);
                }
            });
        }
    }
}
