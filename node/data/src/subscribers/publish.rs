//! Sends messages to the subscribers on all nodes, and ends the subscribers that miss one.
//!
//! A node misses a message if the sender counts it as down or does not know it yet, or if the call fails. The
//! sender remembers the time of the newest such message, and reports it when the node can be reached. A node
//! also ends its subscribers itself when it is declared down or stays without a lease, because no report may
//! reach it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::tracking::Invalidation;
use caskade_cluster::net::{Class, wire};
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::publishers::{ChannelSet, Notice};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::plane::Plane;
use crate::shared::Shared;

/// Time that another node has to report its number of subscribers. After it, they count as none, although
/// they may still get the message.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without a lease after which a node counts itself as cut off: longer than an election takes.
const CUT_OFF_MS: u64 = 3_000;
/// Upper bound of the keys by which a node checks the order of messages.
const PLACES_MAX: usize = 4096;
/// Upper bound of the bytes of the messages that share a call.
const ANNOUNCED_BYTES_MAX: usize = 1 << 20;

/// The receiver of a node's number of subscribers for each message.
type Counter = oneshot::Sender<Vec<u64>>;

impl Plane {
    /// Gives a message to the subscribers on all nodes that are up, once at most. Returns their number.
    /// Messages of a caller that waits for the answer arrive everywhere in their order.
    pub async fn publish(&self, message: Message) -> u64 {
        self.shared.publish(message).await
    }

    /// Waits until the pops of closed connections are confirmed. Then reports to the other nodes that this
    /// node has sent all its messages.
    pub async fn finish_clients(&self) {
        self.blocking().await_deliveries().await;
        if let Some(goodbye) = self.shared.notifications.gaps.publishers.goodbye() {
            self.shared.send_notice(goodbye).await;
        }
    }
}

impl Shared {
    /// See [`Plane::publish`].
    pub(crate) async fn publish(self: &Arc<Self>, message: Message) -> u64 {
        if message.is_gap() {
            return 0;
        }
        let answers = self.ask_all(&encoded(message.clone()));
        add_counts(vec![self.channels.deliver(message)], answers).await.iter().sum()
    }

    /// Publishes the messages of a transaction whose keys are still locked, with the `places` of
    /// [`Request::Announce`]. Returns the number of the subscribers of each.
    pub(crate) async fn announce(
        self: &Arc<Self>,
        mut messages: &[Message],
        places: &[(u64, u64)],
    ) -> Vec<u64> {
        let (places, mut calls) = (&places[..places.len().min(PLACES_MAX)], Vec::new());
        while !messages.is_empty() {
            let mut bytes = 0;
            let fitting = messages.iter().take_while(|it| {
                bytes += size_of::<Message>() + it.channel.len() + it.text.len();
                bytes <= ANNOUNCED_BYTES_MAX
            });
            let (some, rest) = messages.split_at(fitting.count().max(1));
            let request = Request::Announce { messages: some.to_vec(), places: places.to_vec() };
            let answers = self.ask_all(&wire::encode(&request).into());
            calls.push(add_counts(self.deliver_in_order(some.to_vec(), places), answers));
            messages = rest;
        }
        join_all(calls).await.concat()
    }

    /// Gives the messages of a transaction to this node's subscribers. If a node has stalled, its locks have
    /// ended, and those of a later transaction may have come first. Then it ends the subscribers instead.
    pub(crate) fn deliver_in_order(&self, messages: Vec<Message>, places: &[(u64, u64)]) -> Vec<u64> {
        let (mut newest, mut is_overtaken) = (self.notifications.gaps.places.lock(), false);
        newest.resize(PLACES_MAX, (0, 0));
        for &(key, version) in places {
            match &mut newest[key as usize % PLACES_MAX] {
                (known, later) if *known == key && *later > version => {
                    is_overtaken = !planted(Mutation::DeliverOvertaken)
                }
                slot => *slot = (key, version),
            }
        }
        let deliver = |message: Message| {
            if is_overtaken {
                self.channels.end_receivers(&message);
            }
            if is_overtaken || message.is_gap() { 0 } else { self.channels.deliver(message) }
        };
        messages.into_iter().map(deliver).collect()
    }

    /// Declares the channels of a commit's messages. The commit counts as open while the result lives.
    pub(crate) async fn declare_channels(self: &Arc<Self>, messages: &[Message]) -> Option<Arc<()>> {
        let state = messages.first().map(|_| self.state())?;
        let publishers = &self.notifications.gaps.publishers;
        let open = Arc::clone(&publishers.commits);
        if let Some(notice) = publishers.declaration(&state, self.node, messages)
            && !planted(Mutation::UndeclaredPublisher)
            && self.send_notice(notice).await
        {
            publishers.confirm(state.epoch, messages);
        }
        Some(open)
    }

    /// Ends the subscribers that would get the messages of a commit whose outcome is unknown.
    pub(crate) fn report_unsent(self: &Arc<Self>, messages: &[Message]) {
        if !messages.is_empty() {
            let notice = Notice::Unsent(ChannelSet::of(messages));
            self.send_to_all(&wire::encode(&Request::Publisher(notice.clone())).into(), || None);
            self.receive_notice(self.node, notice);
        }
    }

    /// Returns whether all other nodes that are up have confirmed a notice in time.
    async fn send_notice(self: &Arc<Self>, notice: Notice) -> bool {
        let answers = self.ask_all(&wire::encode(&Request::Publisher(notice)).into());
        [answers.len() as u64] == *add_counts(vec![0], answers).await
    }

    /// Answers [`Request::Publisher`].
    pub(crate) fn receive_notice(&self, from: NodeId, notice: Notice) -> Answer {
        self.notifications.gaps.publishers.receive(from, notice, &self.channels);
        Answer::Count(1)
    }

    /// Gives a message to the subscribers on all nodes; never blocks.
    pub(crate) fn spread(self: &Arc<Self>, message: Message) {
        self.send_to_all(&encoded(message.clone()), || None);
        self.channels.deliver(message);
    }

    fn ask_all(self: &Arc<Self>, request: &Bytes) -> Vec<oneshot::Receiver<Vec<u64>>> {
        let mut answers = Vec::new();
        self.send_to_all(request, || {
            let (sender, answer) = oneshot::channel();
            answers.push(answer);
            Some(sender)
        });
        answers
    }

    /// `counter` returns the receiver of the counts of each other node that is up.
    fn send_to_all(self: &Arc<Self>, request: &Bytes, mut counter: impl FnMut() -> Option<Counter>) {
        let (state, now) = (self.state(), Instant::now());
        self.notifications.gaps.note_members(&state, Some(now));
        for &node in state.members.keys().filter(|node| **node != self.node) {
            if state.is_up(node) {
                self.send_message(node, request.clone(), now, counter());
            } else {
                self.notifications.gaps.note(node, now);
            }
        }
    }

    /// Sends a message to a node. Unless the node confirms it, notes a gap at the time `at`.
    fn send_message(self: &Arc<Self>, node: NodeId, request: Bytes, at: Instant, counter: Option<Counter>) {
        // Weak: the network keeps the call, and is a part of the node.
        let shared = Arc::downgrade(self);
        self.peers.call_with(node, Class::Requests, request, move |answer| {
            match answer.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body)) {
                Ok(Ok(Answer::Count(count))) => drop(counter.map(|counter| counter.send(vec![count]))),
                Ok(Ok(Answer::Counts(counts))) => drop(counter.map(|counter| counter.send(counts))),
                _ => shared.upgrade().into_iter().for_each(|shared| shared.notifications.gaps.note(node, at)),
            }
        });
    }

    /// Reports their gaps to the nodes that are up, and checks whether this node is cut off. Call it
    /// periodically: a report that fails is due again.
    pub(crate) fn attend_to_gaps(self: &Arc<Self>) {
        let (state, gaps) = (self.state(), &self.notifications.gaps);
        gaps.publishers.follow(&state, &self.channels);
        gaps.note_members(&state, None);
        let is_due = |node: &NodeId, _: &mut Instant| state.is_up(*node) || state.member(*node).is_none();
        let due: Vec<(NodeId, Instant)> = gaps.missed.lock().extract_if(.., is_due).collect();
        for (node, at) in due.into_iter().filter(|(node, _)| state.is_up(*node) && *node != self.node) {
            self.send_message(node, encoded(Message::gap(at.elapsed())), at, None);
        }
        let (now_ms, mut leased_at_ms) = (self.host.monotonic_ms(), gaps.leased_at_ms.lock());
        if self.lease.is_held() {
            *leased_at_ms = Some(now_ms);
        } else if leased_at_ms.take_if(|at_ms| now_ms >= *at_ms + CUT_OFF_MS).is_some()
            && state.members.len() > 1
        {
            self.end_listening();
        }
    }

    /// Ends all subscribers and invalidates all cached values: other nodes may send this one nothing.
    pub(crate) fn end_listening(&self) {
        self.channels.end_subscribers(Duration::ZERO);
        self.tracking.invalidate(&Invalidation::All);
    }
}

/// Adds the counts of the other nodes that answer in time.
async fn add_counts(mut counts: Vec<u64>, answers: Vec<oneshot::Receiver<Vec<u64>>>) -> Vec<u64> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    for answer in answers {
        if let Ok(Ok(theirs)) = tokio::time::timeout_at(deadline, answer).await {
            counts.iter_mut().zip(theirs).for_each(|(count, more)| *count = count.saturating_add(more));
        }
    }
    counts
}

fn encoded(message: Message) -> Bytes {
    wire::encode(&Request::Publish(message)).into()
}
