//! Sends messages to the subscribers on all nodes, and ends the subscribers that miss one.
//!
//! A node misses a message if the sender counts it as down, or if the call fails. The sender remembers the
//! time of the newest such message, and reports it when the node can be reached again. A node also ends its
//! subscribers itself when it is declared down or stays without a lease, because no report may reach it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::message::{Answer, MESSAGE_BYTES_MAX, Request};
use super::plane::Plane;
use super::shared::Shared;
use crate::channels::Message;
use crate::id::NodeId;
use crate::net::{Class, wire};
use crate::tracking::Invalidation;

/// Time that another node has to report its number of subscribers. After it, they count as none, although
/// they may still get the message.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Time without a lease after which a node counts itself as cut off: longer than an election takes.
const CUT_OFF_MS: u64 = 3_000;

impl Plane {
    /// Gives a message to the subscribers on all nodes that are up, once at most. Returns their number.
    /// Messages of a caller that waits for the answer arrive everywhere in their order.
    pub async fn publish(&self, message: Message) -> u64 {
        if message.is_gap() {
            return 0;
        }
        let mut answers = Vec::new();
        let here = self.shared.spread(message, || {
            let (sender, answer) = oneshot::channel();
            answers.push(tokio::time::timeout(ANSWER_TIMEOUT, answer));
            Some(sender)
        });
        here + futures::future::join_all(answers).await.into_iter().flatten().flatten().sum::<u64>()
    }
}

impl Shared {
    /// Gives a message to the subscribers on all nodes; never blocks. Returns the number of those on this
    /// node. `counter` returns the receiver of that number for each other node that is up.
    pub(super) fn spread(
        self: &Arc<Self>,
        message: Message,
        mut counter: impl FnMut() -> Option<oneshot::Sender<u64>>,
    ) -> u64 {
        let (state, now, request) = (self.state(), Instant::now(), encoded(message.clone()));
        let here = self.channels.deliver(message);
        for &node in state.members.keys().filter(|node| **node != self.node) {
            if state.is_up(node) {
                self.send_message(node, request.clone(), now, counter());
            } else {
                self.notifications.gaps.note(node, now);
            }
        }
        here
    }

    /// Sends a message to a node. Unless the node confirms it, notes a gap at the time `at`.
    fn send_message(
        self: &Arc<Self>,
        node: NodeId,
        request: Bytes,
        at: Instant,
        counter: Option<oneshot::Sender<u64>>,
    ) {
        // Weak: the network keeps the call, and is a part of the node.
        let shared = Arc::downgrade(self);
        self.peers.call_with(node, Class::Requests, request, move |answer| {
            match answer.map(|body| wire::decode::<Answer, MESSAGE_BYTES_MAX>(&body)) {
                Ok(Ok(Answer::Count(count))) => drop(counter.map(|counter| counter.send(count))),
                _ => shared.upgrade().into_iter().for_each(|shared| shared.notifications.gaps.note(node, at)),
            }
        });
    }

    /// Reports their gaps to the nodes that are up, and checks whether this node is cut off. Call it
    /// periodically: a report that fails is due again.
    pub(super) fn attend_to_gaps(self: &Arc<Self>) {
        let (state, gaps) = (self.state(), &self.notifications.gaps);
        let is_due = |node: &NodeId, _: &mut Instant| state.is_up(*node) || state.member(*node).is_none();
        let due: Vec<(NodeId, Instant)> = gaps.missed.lock().extract_if(.., is_due).collect();
        for (node, at) in due.into_iter().filter(|(node, _)| state.is_up(*node)) {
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
    pub(super) fn end_listening(&self) {
        self.channels.end_subscribers(Duration::ZERO);
        self.tracking.invalidate(&Invalidation::All);
    }
}

fn encoded(message: Message) -> Bytes {
    wire::encode(&Request::Publish(message)).into()
}
