//! Sends messages to the subscribers on all nodes, and ends the subscribers that miss one.
//!
//! A node misses a message if the sender counts it as down or does not know it yet, or if the call fails. The
//! sender remembers the time of the newest such message, and reports it when the node can be reached. A node
//! also ends its subscribers itself when it is declared down, returns, or stays without a lease, because no
//! report may reach it.
//!
//! Messages pass through the [outbox](super::outbox) and the [broker](super::broker). Under version 6 of the
//! peer protocol each node sends its own, and waits only briefly for the others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_base::tracking::Invalidation;
use caskade_cluster::net::{Class, wire};
use caskade_cluster::state::ClusterState;
use caskade_kv::Failure;
use futures::FutureExt as _;
use futures::future::{join_all, maybe_done, try_join_all};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::batch::{
    ANSWER_TIMEOUT, Announcement, CONFIRM_TIMEOUT, PLACES_MAX, Sending, announcements_of, sent, unconfirmed,
};
use super::brokers::broker_of;
use super::notify::{EVENTS_PREFIX, Notifications};
use super::publishers::{ChannelSet, Notice, life_of};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::partition::DataBug;
use crate::plane::Plane;
use crate::shared::Shared;

/// Pause before a call is repeated, or a condition is checked again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Time without a lease after which a node counts itself as cut off: longer than an election takes.
const CUT_OFF_MS: u64 = 3_000;

/// The receiver of a node's number of subscribers for each message.
type Counter = oneshot::Sender<Vec<u64>>;
/// The nodes that were asked for these numbers, and their answers.
type Answers = Vec<(NodeId, oneshot::Receiver<Vec<u64>>)>;

impl Plane {
    /// Gives a message to the subscribers on all nodes that are up, once at most. Returns their number.
    ///
    /// # Errors
    /// [`Failure::Unknown`]: a subscriber may have missed it. After another failure none has it.
    pub async fn publish(&self, message: Message) -> Result<u64, Failure> {
        Ok(self.shared.publish(&[message]).await?.iter().sum())
    }

    /// Returns the node that orders all messages, by this node's state.
    pub fn broker(&self) -> Option<NodeId> {
        broker_of(&self.shared.state())
    }

    /// Returns whether that is this node.
    pub fn is_broker(&self) -> bool {
        self.broker() == Some(self.shared.node)
    }

    /// Waits until the pops of closed connections are confirmed.
    pub async fn finish_clients(&self) {
        self.blocking().await_deliveries().await;
    }

    /// Sends the last messages and events, and relays no further ones. Then reports to the other nodes that
    /// their subscribers have missed nothing. Call it right before this node leaves the members that are up.
    pub async fn finish_messages(&self) {
        let (shared, deadline) = (&self.shared, Instant::now() + CONFIRM_TIMEOUT);
        let Notifications { gaps, broker, .. } = &shared.notifications;
        _ = timeout_at(deadline, until(|| Arc::strong_count(&gaps.publishers.commits) == 1)).await;
        *broker.is_closed.lock() = true;
        _ = timeout_at(deadline, until(|| Arc::strong_count(&broker.relays) == 1)).await;
        if gaps.publishers.withdraw() {
            shared.report_gaps(&shared.state());
            shared.send_notice(Notice::Goodbye).await;
        }
    }
}

impl Shared {
    /// Returns whether messages pass through a broker.
    pub(super) fn has_broker(state: &ClusterState) -> bool {
        state.uses_protocol_7() && state.members.len() > 1
    }

    /// Publishes messages that belong to no commit. Returns and fails as [`Plane::publish`] does, for each.
    pub(crate) async fn publish(self: &Arc<Self>, messages: &[Message]) -> Result<Vec<u64>, Failure> {
        self.await_outbox().await?;
        sent(self.announce(messages, &[], false)).await
    }

    /// Publishes messages, with the `places` of [`Request::Announce`]. They have their order among those of
    /// this node before this returns. `is_declared`: all nodes have the declaration of their channels, so the
    /// result is no failure.
    pub(crate) fn announce(
        self: &Arc<Self>,
        messages: &[Message],
        places: &[(u64, u64)],
        is_declared: bool,
    ) -> Sending {
        let state = self.state();
        let count = messages.len();
        let announcements = announcements_of(messages, places);
        if !Self::has_broker(&state) {
            let calls = announcements.into_iter().map(|Announcement { messages, places, .. }| {
                let request = Request::Announce { messages: messages.clone(), places: places.clone() };
                let answers = self.ask_all(&state, &wire::encode(&request).into());
                add_counts(self.deliver_in_order(messages, &places, false), answers)
            });
            return maybe_done(join_all(calls).map(|counts| Ok(counts.concat())).boxed());
        }
        let counts = try_join_all(self.post(announcements, is_declared)).map(|all| all.map(|it| it.concat()));
        maybe_done(if is_declared {
            // The outbox gives them up in the end, and then ends their receivers.
            counts.map(move |counts| Ok(counts.unwrap_or_else(|_| vec![0; count]))).boxed()
        } else {
            let counts = timeout(self.request_timeout(), counts);
            counts.map(|counts| counts.ok().and_then(Result::ok).ok_or_else(unconfirmed)).boxed()
        })
    }

    pub(super) fn request_timeout(&self) -> Duration {
        Duration::from_millis(self.live.request_timeout_ms())
    }

    /// Gives the messages of a transaction to this node's subscribers. If a node has stalled, its locks have
    /// ended, and those of a later transaction may have come first. Then it ends the subscribers instead.
    /// It also does so if the caller has found that they are overtaken.
    pub(crate) fn deliver_in_order(
        &self,
        messages: Vec<Message>,
        places: &[(u64, u64)],
        mut is_overtaken: bool,
    ) -> Vec<u64> {
        let mut newest = self.notifications.gaps.places.lock();
        newest.resize(PLACES_MAX, (0, 0));
        for &(key, version) in places {
            match &mut newest[key as usize % PLACES_MAX] {
                (known, later) if *known == key && *later > version => {
                    is_overtaken |= !planted(Mutation::DeliverOvertaken)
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

    /// Declares the channels of a commit's messages. Returns whether all nodes have that declaration.
    pub(crate) async fn declare_channels(self: &Arc<Self>, messages: &[Message]) -> bool {
        let (state, publishers) = (self.state(), &self.notifications.gaps.publishers);
        let notice = publishers.declaration(&state, self.node, messages);
        let Some(notice) = notice.filter(|_| !planted(Mutation::UndeclaredPublisher)) else { return true };
        let is_confirmed = self.send_notice(notice).await;
        if is_confirmed {
            publishers.confirm(state.epoch, messages);
        }
        is_confirmed
    }

    /// Ends the subscribers of channels whose messages may not have been sent.
    pub(crate) fn report_unsent(self: &Arc<Self>, channels: ChannelSet) {
        self.tell_all(Notice::Unsent(channels));
    }

    /// Gives a notice to all nodes, this one included. Never blocks.
    pub(super) fn tell_all(self: &Arc<Self>, notice: Notice) {
        self.send_to_all(&self.state(), &wire::encode(&Request::Publisher(notice.clone())).into(), |_| None);
        self.receive_notice(self.node, notice);
    }

    /// Returns whether all other nodes that are up have confirmed a notice in time.
    async fn send_notice(self: &Arc<Self>, notice: Notice) -> bool {
        let answers = self.ask_all(&self.state(), &wire::encode(&Request::Publisher(notice)).into());
        [answers.len() as u64] == *add_counts(vec![0], answers).await
    }

    /// Answers [`Request::Publisher`].
    pub(crate) fn receive_notice(&self, from: NodeId, notice: Notice) -> Answer {
        let publishers = &self.notifications.gaps.publishers;
        match notice {
            Notice::Declare(life, more) => publishers.add_declaration(from, life, &more, &self.channels),
            Notice::Unsent(unsent) => unsent.end_receivers(&self.channels),
            Notice::LateEvents => self.channels.end_receivers_under(EVENTS_PREFIX),
            Notice::Goodbye => publishers.note_goodbye(from),
            Notice::Greeting(epoch) => self.notifications.broker.note_greeting(from, epoch),
        }
        Answer::Count(1)
    }

    /// Gives a keyspace event to the subscribers on all nodes, without a broker; never blocks.
    pub(super) fn spread(self: &Arc<Self>, message: Message) {
        self.send_to_all(&self.state(), &encoded(message.clone()), |_| None);
        self.channels.deliver(message);
    }

    pub(super) fn ask_all(self: &Arc<Self>, state: &Arc<ClusterState>, request: &Bytes) -> Answers {
        let mut answers = Vec::new();
        self.send_to_all(state, request, |node| {
            let (sender, answer) = oneshot::channel();
            answers.push((node, answer));
            Some(sender)
        });
        answers
    }

    /// `counter` returns the receiver of the counts of each other node that is up.
    fn send_to_all(
        self: &Arc<Self>,
        state: &Arc<ClusterState>,
        request: &Bytes,
        mut counter: impl FnMut(NodeId) -> Option<Counter>,
    ) {
        let now = Instant::now();
        self.notifications.gaps.note_members(state, Some(now));
        for &node in state.members.keys().filter(|node| **node != self.node) {
            if state.is_up(node) {
                self.send_message(node, request.clone(), now, counter(node));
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

    /// Reports their gaps to the nodes that are up, and returns these reports. One that fails is due again.
    pub(super) fn report_gaps(self: &Arc<Self>, state: &Arc<ClusterState>) -> Vec<(NodeId, Bytes)> {
        let (gaps, mut reports) = (&self.notifications.gaps, Vec::new());
        gaps.note_members(state, None);
        let is_due = |node: &NodeId, _: &mut Instant| state.is_up(*node) || state.member(*node).is_none();
        let due: Vec<(NodeId, Instant)> = gaps.missed.lock().extract_if(.., is_due).collect();
        for (node, at) in due.into_iter().filter(|(node, _)| state.is_up(*node) && *node != self.node) {
            let report = encoded(Message::gap(at.elapsed()));
            self.send_message(node, report.clone(), at, None);
            reports.push((node, report));
        }
        reports
    }

    /// Reports the gaps, and checks whether this node is cut off. Call it periodically.
    pub(crate) fn attend_to_gaps(self: &Arc<Self>) {
        let (state, gaps) = (self.state(), &self.notifications.gaps);
        gaps.publishers.follow(&state, &self.channels);
        for (node, report) in self.report_gaps(&state).into_iter().filter(|_| state.uses_protocol_7()) {
            // The direct link may stay broken while both nodes keep their leases.
            drop(self.call_by(&state, (node, 1), report));
        }
        self.greet_new_members(&state);
        let (now_ms, mut leased_at_ms) = (self.host.monotonic_ms(), gaps.leased_at_ms.lock());
        if self.lease.is_held() {
            *leased_at_ms = Some(now_ms);
        } else if leased_at_ms.is_some_and(|at_ms| now_ms >= at_ms + CUT_OFF_MS) && state.members.len() > 1 {
            // Clients that subscribe from now on get nothing either.
            *leased_at_ms = Some(now_ms);
            self.end_listening();
        }
    }

    /// Ends the subscribers that the failures in a newly committed state may have left with a gap.
    pub(super) fn end_subscribers_of_failed(&self, state: &ClusterState) {
        let (former, Notifications { gaps, broker, .. }) = (self.state(), &self.notifications);
        if Arc::ptr_eq(&former.members, &state.members) {
            return;
        }
        let own = life_of(&former, self.node);
        if own != life_of(state, self.node) && state.members.len() > 1 {
            self.end_listening();
        }
        let failed = gaps.publishers.take_failed(&former, state);
        if former.uses_protocol_7() && !failed.is_empty() {
            if self.notifications.are_spread() && !DataBug::EventsDieSilently.is_planted() {
                self.channels.end_receivers_under(EVENTS_PREFIX);
            }
            if let Some((node, (_, since))) = broker_of(&former).filter(|it| failed.contains(it)).zip(own)
                && node != self.node
                && !broker.has_greeted(node, since)
                && !DataBug::BrokerHidesGap.is_planted()
            {
                self.channels.end_subscribers(Duration::ZERO);
            }
        }
        gaps.publishers.follow(state, &self.channels);
        broker.retain_members(state);
    }

    /// Ends all subscribers and invalidates all cached values: other nodes may send this one nothing.
    fn end_listening(&self) {
        self.channels.end_subscribers(Duration::ZERO);
        self.tracking.invalidate(&Invalidation::All);
    }
}

/// Adds the counts of the other nodes that answer in time.
async fn add_counts(mut counts: Vec<u64>, answers: Answers) -> Vec<u64> {
    let deadline = Instant::now() + ANSWER_TIMEOUT;
    for (_, answer) in answers {
        if let Ok(Ok(theirs)) = timeout_at(deadline, answer).await {
            add_to(&mut counts, theirs);
        }
    }
    counts
}

/// Waits until a condition holds. Has no time limit.
pub(super) async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        sleep(RETRY_PAUSE).await;
    }
}

pub(super) fn add_to(counts: &mut [u64], theirs: Vec<u64>) {
    counts.iter_mut().zip(theirs).for_each(|(count, more)| *count = count.saturating_add(more));
}

fn encoded(message: Message) -> Bytes {
    wire::encode(&Request::Publish(message)).into()
}
