//! Sends the messages of this node's clients to the [broker](super::broker), and decides their replies.
//!
//! One batch is in flight at a time, and is repeated until a broker has relayed it. So none overtakes
//! another.
//!
//! Invariant (rule R36): a message is acknowledged only when each node that is up has delivered it, has ended
//! its receivers, or has the declaration of its channel.
//!
//! A PUBLISH waits while the outbox is half full. A full one drops the messages of commits and the keyspace
//! events, and ends their receivers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{Epoch, NodeId};
use caskade_base::pool::Share;
use caskade_cluster::net::{Class, Responder, wire};
use caskade_cluster::state::ClusterState;
use caskade_kv::Failure;
use futures::future::{join_all, select_ok};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::batch::{
    ANNOUNCED_BYTES_MAX, ANSWER_TIMEOUT, Announcement, Batch, CONFIRM_TIMEOUT, Relayed, Waiter, bytes_of,
};
use super::brokers::{broker_of, has_ended_since};
use super::publish::{RETRY_PAUSE, until};
use super::publishers::{ChannelSet, Notice};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::partition::DataBug;
use crate::shared::Shared;

/// Time for which batches take a detour that has worked, before the direct link gets another try.
const DETOUR_TIME: Duration = Duration::from_secs(10);
/// Bytes of waiting messages from which on the outbox is full. PUBLISH waits from half of them on. A full
/// outbox ends the receivers of other messages.
const OUTBOX_BYTES_MAX: u64 = 64 << 20;
/// The same as a part of the pool, if that is less.
const POOL_PARTS: u64 = 16;
/// Memory of a waiting announcement and its client, beside its messages and places.
const WAITER_BYTES: u64 = 512;

fn size_of_announcement(announcement: &Announcement) -> usize {
    announcement.messages.iter().map(bytes_of).sum::<usize>() + size_of_val(&announcement.places[..])
}

impl Shared {
    fn outbox_bytes_max(&self) -> u64 {
        OUTBOX_BYTES_MAX.min(self.pool.size() / POOL_PARTS)
    }

    /// Waits until the outbox has room for messages that can still be refused.
    ///
    /// # Errors
    /// It stays too full for the request time-out.
    pub(super) async fn await_outbox(&self) -> Result<(), Failure> {
        let has_room = || self.notifications.outbox.0.lock().bytes <= self.outbox_bytes_max() / 2;
        let text = "too many messages of this node wait for the node that relays them; nothing was \
                    published; retry; `caskctl status` shows which nodes cannot be reached";
        timeout(self.request_timeout(), until(has_room)).await.map_err(|_| Failure::Refused(text.to_owned()))
    }

    /// Waits for posted announcements as long as the outbox moves. So a burst is a queue, and a broker that
    /// hangs holds up no write for more than [`ANSWER_TIMEOUT`].
    pub(super) async fn await_while_sending(self: &Arc<Self>, relayed: impl Future) {
        let mut relayed = std::pin::pin!(relayed);
        let stall =
            || self.notifications.outbox.0.lock().sent_at.unwrap_or_else(Instant::now) + ANSWER_TIMEOUT;
        while timeout_at(stall(), &mut relayed).await.is_err() {
            if Instant::now() >= stall() {
                if !std::mem::replace(&mut self.notifications.outbox.0.lock().has_stalled, true) {
                    self.report_late_events();
                }
                return;
            }
        }
    }

    /// Queues announcements for the broker. Returns a receiver of the numbers of subscribers for each, which
    /// fails if they are given up.
    pub(super) fn post(
        self: &Arc<Self>,
        announcements: Vec<Announcement>,
        is_declared: bool,
    ) -> Vec<oneshot::Receiver<Vec<u64>>> {
        // A batch outlasts its clients: giving it up ends subscribers.
        let deadline = Instant::now() + self.request_timeout() + CONFIRM_TIMEOUT;
        let mut queue = self.notifications.outbox.0.lock();
        if queue.bytes > self.outbox_bytes_max() {
            drop(queue);
            self.report_unsent(ChannelSet::of(announcements.iter().flat_map(|it| &it.messages)));
            return announcements.iter().map(|_| oneshot::channel().1).collect();
        }
        let answers = Vec::from_iter(announcements.into_iter().map(|announcement| {
            let (counts, answer) = oneshot::channel();
            let declaration = is_declared.then(|| self.notifications.gaps.publishers.open_commit());
            let messages = announcement.messages.len();
            let bytes = WAITER_BYTES + size_of_announcement(&announcement) as u64;
            let memory = self.pool.count(Share::Peers, bytes);
            let waiter = Waiter { messages, memory, declaration, deadline, counts };
            queue.bytes += bytes;
            queue.waiting.push_back((announcement, waiter));
            answer
        }));
        if !std::mem::replace(&mut queue.is_sending, true) {
            self.host.spawn(Arc::clone(self).send_batches());
        }
        answers
    }

    async fn send_batches(self: Arc<Self>) {
        while let Some((batch, waiters, deadline)) = self.next_batch() {
            let channels = || ChannelSet::of(batch.announcements.iter().flat_map(|it| &it.messages));
            let Ok(relayed) = timeout_at(deadline, self.ask_broker(&batch)).await else {
                self.report_unsent(channels());
                continue;
            };
            let Relayed { counts, epoch, silent } = relayed;
            let (mut counts, mut held, mut declarations) = (counts.into_iter(), Vec::new(), Vec::new());
            let mut has_late_events = false;
            for (waiter, announcement) in waiters.into_iter().zip(&batch.announcements) {
                let own = Vec::from_iter(counts.by_ref().take(waiter.messages));
                if silent.is_empty()
                    || waiter.declaration.is_some()
                    || DataBug::AcknowledgesUnsent.is_planted()
                {
                    declarations.extend(waiter.declaration);
                    has_late_events |= waiter.counts.send(own).is_err() && announcement.source.is_some();
                } else {
                    held.push((waiter.counts, own));
                }
            }
            if has_late_events {
                self.report_late_events();
            }
            if silent.is_empty() {
                continue;
            }
            // Beside the next batch, so that the subscribers of the other nodes do not wait.
            let (shared, notice) = (Arc::clone(&self), Notice::Unsent(channels()));
            self.host.spawn(async move {
                let ended = silent.iter().map(|node| shared.end_receivers_at(*node, epoch, &notice));
                if timeout_at(deadline, join_all(ended)).await.is_ok() {
                    held.into_iter().for_each(|(sender, counts)| drop(sender.send(counts)));
                } else {
                    silent.iter().for_each(|node| shared.notifications.gaps.note(*node, Instant::now()));
                }
                drop(declarations);
            });
        }
    }

    /// Takes the oldest announcements. Returns them with their clients, and the last deadline of these.
    fn next_batch(&self) -> Option<(Arc<Batch>, Vec<Waiter>, Instant)> {
        let (mut queue, mut bytes) = (self.notifications.outbox.0.lock(), 0);
        queue.is_sending = !queue.waiting.is_empty();
        (queue.sent_at, queue.has_stalled) = (queue.is_sending.then(Instant::now), false);
        let fitting = queue.waiting.iter().take_while(|(it, _)| {
            bytes += size_of_announcement(it);
            bytes <= ANNOUNCED_BYTES_MAX
        });
        let count = fitting.count().max(1).min(queue.waiting.len());
        let (announcements, waiters): (Vec<_>, Vec<_>) = queue.waiting.drain(..count).unzip();
        queue.bytes -= waiters.iter().map(|waiter| waiter.memory.bytes()).sum::<u64>();
        let deadline = waiters.last()?.deadline;
        let id = queue.newest.map_or_else(|| (self.host.wall_ms(), 1), |(start, number)| (start, number + 1));
        queue.newest = Some(id);
        Some((Arc::new(Batch { entry: self.node, id, announcements }), waiters, deadline))
    }

    /// Repeats a batch until a broker has relayed it. Has no time limit.
    async fn ask_broker(self: &Arc<Self>, batch: &Arc<Batch>) -> Relayed {
        let known = self.notifications.outbox.0.lock().way.filter(|(_, since)| since.elapsed() < DETOUR_TIME);
        let (mut way, mut since) = known.unwrap_or_else(|| (0, Instant::now()));
        loop {
            let state = self.state();
            let broker = broker_of(&state).filter(|_| !DataBug::EntryNodesRelay.is_planted());
            let answer = if let Some(node) = broker.filter(|node| *node != self.node) {
                let request = wire::encode(&Request::Relay(Arc::clone(batch))).into();
                let replaced = async {
                    until(|| broker_of(&self.state()) != broker).await;
                    // The last answer of a broker that stops may still arrive.
                    sleep(ANSWER_TIMEOUT).await;
                };
                tokio::select! {
                    biased;
                    answer = self.call_by(&state, (node, way), request) => answer,
                    () = replaced => None,
                }
            } else {
                Some(self.relay(batch).await)
            };
            (way, since) = match answer {
                Some(Answer::Relayed(relayed)) => {
                    self.notifications.outbox.0.lock().way = Some((way, since));
                    return *relayed;
                }
                None if broker_of(&self.state()) == broker => (way + 1, Instant::now()),
                _ => (0, Instant::now()),
            };
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until a node that has missed a batch of an epoch has ended its receivers. Has no time limit.
    async fn end_receivers_at(&self, node: NodeId, epoch: Epoch, notice: &Notice) {
        if node == self.node {
            return drop(self.receive_notice(node, notice.clone()));
        }
        let request = Bytes::from(wire::encode(&Request::Publisher(notice.clone())));
        let ask = async |way| {
            let state = self.state();
            match self.call_by(&state, (node, way), request.clone()).await {
                Some(Answer::Count(_)) => Ok(()),
                // It ends all subscribers when it receives its own registration.
                Some(Answer::NotPrimary { epoch })
                    if state.member(node).is_some_and(|it| epoch < it.since) =>
                {
                    Ok(())
                }
                _ => Err(()),
            }
        };
        let confirmed = async {
            let mut way = 1;
            while select_ok([Box::pin(ask(0)), Box::pin(ask(way))]).await.is_err() {
                way += 1;
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            () = until(|| has_ended_since(&self.state(), node, epoch)) => {}
            () = confirmed => {}
        }
    }

    /// Calls a node on one of its ways: 0 is the direct link, and each further one leads through another
    /// node. The call is queued before this returns. Returns `None` if it fails.
    pub(super) fn call_by(
        &self,
        state: &ClusterState,
        (to, way): (NodeId, usize),
        request: Bytes,
    ) -> impl Future<Output = Option<Answer>> + use<> {
        let is_third = |node: &NodeId| *node != to && *node != self.node && state.is_up(*node);
        let ways = std::iter::once(to).chain(state.members.keys().copied().filter(is_third));
        let first = ways.cycle().nth(way).unwrap_or(to);
        let request = if first == to { request } else { wire::encode(&Request::Via { to, request }).into() };
        let call = self.peers.call(first, Class::Requests, request);
        async move { wire::decode::<Answer, MESSAGE_BYTES_MAX>(&call.await.ok()?).ok() }
    }

    /// Answers [`Request::Via`]. If the call fails, so does that of the peer.
    pub(crate) fn pass_on(&self, to: NodeId, request: Bytes, reply: Responder) {
        self.peers.call_with(to, Class::Requests, request, move |answer| {
            if let Ok(body) = answer {
                reply.send(body);
            }
        });
    }
}
