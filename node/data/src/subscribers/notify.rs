//! Keyspace notifications: messages to the subscribers on all nodes about the events of published writes.
//!
//! A primary sends them, once all copies have the write. They pass through the broker, so
//! all subscribers get one order. A write is answered when its events have their place in that order, or when
//! the outbox stalls. Such late events end all subscribers of events. So does any failure, because events may
//! die with their node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_base::id::{NodeId, Partition, Term};
use caskade_cluster::state::ClusterState;
use caskade_kv::{EventClasses, KeyEvent};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::batch::{Outbox, announcements_of};
use super::brokers::Broker;
use super::publishers::{ChannelSet, Notice, Publishers};
use crate::partition::DataBug;
use crate::shared::Shared;

/// The first bytes of the channels of all events.
pub(super) const EVENTS_PREFIX: &[u8] = b"__key";

/// The events that clients are notified of, for the keys that this node is primary of.
#[derive(Debug, Default)]
pub struct Notifications {
    classes: AtomicU16,
    /// Whether only the subscribers of this node get them.
    are_local: AtomicBool,
    /// The notifications and other messages that nodes have missed.
    pub(crate) gaps: Gaps,
    /// Closed once the newest events of this node have their place in the order.
    newest: Mutex<Option<watch::Receiver<()>>>,
    pub(super) outbox: Outbox,
    pub(super) broker: Broker,
}

impl Notifications {
    /// Returns the selected events.
    pub fn classes(&self) -> EventClasses {
        EventClasses::from_bits(self.classes.load(Ordering::Relaxed))
    }

    /// Replaces the selected events, for the operations that begin after it.
    pub fn select(&self, classes: EventClasses) {
        self.classes.store(classes.bits(), Ordering::Relaxed);
    }

    /// Returns whether nodes send events to each other, by the settings of this one.
    pub(super) fn are_spread(&self) -> bool {
        let classes = self.classes();
        (classes.by_key() || classes.by_event()) && !self.are_local.load(Ordering::Relaxed)
    }

    /// Sets whether only the subscribers of this node get its events.
    pub fn set_local(&self, are_local: bool) {
        self.are_local.store(are_local, Ordering::Relaxed);
    }
}

/// Messages that did not arrive.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    /// For each member with a gap that is not reported yet, the time of the newest message that it missed.
    pub(crate) missed: Mutex<BTreeMap<NodeId, Instant>>,
    /// The time of the newest message, and the state whose members have got it or have a gap.
    newest: Mutex<Option<(Instant, Arc<ClusterState>)>>,
    /// Last reading of the monotonic clock with a lease, or at which the node has counted itself as cut off.
    pub(crate) leased_at_ms: Mutex<Option<u64>>,
    /// The newest place of the delivered messages of recent keys. A key's hash selects its slot.
    pub(crate) places: Mutex<Vec<(u64, u64)>>,
    pub(crate) publishers: Publishers,
}

impl Gaps {
    /// Notes a gap for each new member, which may have had subscribers before this node learned of it.
    /// `sent_at`: the time of a message that now leaves for the members of this state.
    pub(crate) fn note_members(&self, state: &Arc<ClusterState>, sent_at: Option<Instant>) {
        if DataBug::NewMemberMissesSilently.is_planted() {
            return;
        }
        let mut newest = self.newest.lock();
        if let Some((at, former)) = newest.as_ref().filter(|(_, former)| !Arc::ptr_eq(former, state)) {
            let joined = state.members.keys().filter(|node| former.member(**node).is_none());
            joined.for_each(|node| self.note(*node, *at));
        }
        *newest = newest.take().map(|(at, _)| at).max(sent_at).map(|at| (at, Arc::clone(state)));
    }

    /// Notes that a node missed a message which was sent at this time.
    pub(crate) fn note(&self, node: NodeId, sent_at: Instant) {
        let mut missed = self.missed.lock();
        let newest = missed.entry(node).or_insert(sent_at);
        *newest = sent_at.max(*newest);
    }
}

impl Shared {
    /// Notifies the subscribers of the events of a write, and then calls `answer`. Never blocks.
    pub(crate) fn notify(
        self: &Arc<Self>,
        source: (Partition, Term),
        events: Vec<KeyEvent>,
        answer: impl FnOnce() + Send + 'static,
    ) {
        let messages = self.messages_of(events);
        if self.notifications.are_local.load(Ordering::Relaxed) {
            messages.into_iter().for_each(|message| _ = self.channels.deliver(message));
        } else if !Self::has_broker(&self.state()) || DataBug::EventsPassBroker.is_planted() {
            messages.into_iter().for_each(|message| self.spread(message));
        } else if !messages.is_empty() {
            let mut announcements = announcements_of(&messages, &[]);
            announcements.iter_mut().for_each(|it| it.source = Some(source));
            let (placed, newest) = watch::channel(());
            let relayed = {
                let mut former = self.notifications.newest.lock();
                *former = Some(newest);
                join_all(self.post(announcements, true))
            };
            let shared = Arc::clone(self);
            self.host.spawn(async move {
                // Otherwise the events of a later write at another primary could overtake these.
                shared.await_while_sending(relayed).await;
                drop(placed);
                answer();
            });
            return;
        }
        answer();
    }

    /// Calls `answer` once the events of this node so far have their place in the order. Never blocks.
    pub(crate) fn after_events(&self, answer: impl FnOnce() + Send + 'static) {
        let newest = self.notifications.newest.lock().clone();
        let open = newest.filter(|it| it.has_changed().is_ok() && !DataBug::VoteOvertakesEvents.is_planted());
        let Some(mut open) = open else { return answer() };
        self.host.spawn(async move {
            _ = open.changed().await;
            answer();
        });
    }

    /// Returns whether the events of all nodes pass through a broker.
    pub(crate) fn relays_events(&self) -> bool {
        self.notifications.are_spread() && Self::has_broker(&self.state())
    }

    /// Ends the subscribers of the events of a write that the next primary may publish without them.
    pub(crate) fn abandon_events(self: &Arc<Self>, events: Vec<KeyEvent>) {
        if !events.is_empty() && self.notifications.are_spread() {
            self.report_unsent(ChannelSet::of(&self.messages_of(events)));
        }
    }

    /// Ends the subscribers of events, because later writes can overtake some. Call it before these writes
    /// can begin, and again once the late events are relayed: a client may have subscribed meanwhile.
    pub(crate) fn report_late_events(self: &Arc<Self>) {
        if self.relays_events() && !DataBug::LateEventsPassSilently.is_planted() {
            tracing::info!(
                "the relay of messages is late; the subscribers of keyspace events are disconnected"
            );
            self.tell_all(Notice::LateEvents);
        }
    }

    pub(crate) fn messages_of(&self, events: Vec<KeyEvent>) -> Vec<Message> {
        let (classes, numbering) = (self.notifications.classes(), self.databases.present());
        let mut messages = Vec::new();
        for (key, event) in events {
            let Some((number, key)) = numbering.place_of(&key).map(|(at, name)| (at, key.slice_ref(name)))
            else {
                continue;
            };
            // Neither the copy of a moving database nor its removal is the work of an application.
            if numbering.databases.moving().is_some_and(|moving| moving.spare == number) {
                continue;
            }
            let name = Bytes::from_static(event.name().as_bytes());
            let by_key = classes.by_key().then(|| (channel("keyspace", number, &key), name.clone()));
            let by_event = classes.by_event().then(|| (channel("keyevent", number, &name), key));
            let both = by_key.into_iter().chain(by_event);
            messages.extend(both.map(|(channel, text)| Message { sharded: false, channel, text }));
        }
        messages
    }

    /// Returns the other nodes that are up by the committed state.
    pub(crate) fn others_up(&self) -> Vec<NodeId> {
        let state = self.state();
        let others = state.members.keys().filter(|node| **node != self.node && state.is_up(**node));
        others.copied().collect()
    }
}

/// Returns the channel of a key or an event in a database.
fn channel(kind: &str, database: u16, name: &[u8]) -> Bytes {
    [format!("__{kind}@{database}__:").as_bytes(), name].concat().into()
}
