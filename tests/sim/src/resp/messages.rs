//! Publishers and subscribers on any nodes. Messages leave by PUBLISH, from scripts and transactions, and as
//! keyspace events.
//!
//! No message arrives twice, after a refusal, or before the write of its script. A subscriber that stays
//! connected gets every acknowledged message, behind those that were acknowledged before it began. All such
//! subscribers get one order, also of the events.
//!
//! Version 6 of the peer protocol promises only the messages of senders that still run, each in its order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_kv::EventClasses;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::sleep;

use super::reply::{Reply, eval, lines, words};
use super::wire::{PAUSE, Site, TRIES, any};
use crate::machine::{SimMachine, virtual_us};

/// Distance of the instants at which a message may begin, in milliseconds.
const BEAT_MS: u64 = 300;
/// Upper bound of these instants from one message of a publisher to its next one.
const BEATS_MAX: u64 = 3;
/// Publishes before it has its key, so that void runs reach the PUBLISH.
const SCRIPT: &str = "redis.call('PUBLISH', 'news', ARGV[2]) return redis.call('SADD', ARGV[1], ARGV[2])";

/// A message, whose text is the place of its call.
struct Sent {
    sender: Arc<SimMachine>,
    /// Whether a node has used version 6 of the peer protocol at its call.
    is_old: bool,
    has_write: bool,
    is_event: bool,
    /// The reply and its place.
    reply: Option<(Reply, u64)>,
}

/// A kind of subscriber.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listener {
    Plain,
    /// It reads the write of each message.
    Verifying,
    OfEvents,
}

/// A subscription.
struct Heard {
    /// The place of its confirmation.
    since: u64,
    of_events: bool,
    messages: Vec<u64>,
    is_connected: bool,
}

/// All messages and subscriptions.
pub(super) struct Messages {
    site: Arc<Site>,
    sent: Mutex<BTreeMap<u64, Sent>>,
    heard: Mutex<Vec<Arc<Mutex<Heard>>>>,
    /// The messages whose write was absent when they had arrived.
    early: Mutex<BTreeSet<u64>>,
}

impl Messages {
    pub(super) fn new(site: &Arc<Site>) -> Arc<Self> {
        let (sent, heard, early) = Default::default();
        Arc::new(Self { site: site.clone(), sent, heard, early })
    }

    /// Returns whether the nodes send keyspace events.
    pub(super) fn has_events(&self) -> bool {
        self.site.world.lock().settings.notify_keyspace_events.by_key()
    }

    fn has_old_node(&self) -> bool {
        let world = self.site.world.lock();
        let mut states = world.nodes.iter().filter_map(|it| Some(it.process.as_ref()?.node.plane.state()));
        states.any(|state| state.epoch > 0 && !state.uses_protocol_7())
    }

    /// Publishes until the faults have ended.
    pub(super) async fn publish(self: Arc<Self>, mut rng: StdRng) -> Result<(), String> {
        let (key, mut wire) = (self.site.key(2, "published"), self.site.connect(&mut rng).await);
        while !self.site.is_stopped() {
            // The publishers begin at the same instants, so that their messages race.
            let pause_ms = BEAT_MS * rng.random_range(1..=BEATS_MAX) - virtual_us() / 1000 % BEAT_MS;
            sleep(Duration::from_millis(pause_ms)).await;
            let (number, way) =
                (self.site.next_number(), rng.random_range(0..3 + u8::from(self.has_events())));
            let publish = words(&format!("PUBLISH news {number}"));
            let event_key = self.site.key(number as usize, &format!("event:{number}"));
            let commands = match way {
                0 => vec![publish],
                1 => vec![eval(SCRIPT, &format!("0 {key} {number}"))],
                2 => vec![words("MULTI"), publish, words(&format!("SADD {key} {number}")), words("EXEC")],
                _ if rng.random() => lines(&format!("SET {event_key} 1")),
                _ => lines(&format!("MULTI; SET {event_key} 1; SADD {key} {number}; EXEC")),
            };
            let (sender, is_old) = (wire.machine.clone(), self.has_old_node());
            self.sent
                .lock()
                .insert(number, Sent { sender, is_old, has_write: way > 0, is_event: way > 2, reply: None });
            match wire.exchange(&commands).await.into_iter().nth(commands.len() - 1) {
                None => wire = self.site.connect(&mut rng).await,
                Some(reply) => {
                    let reply = Some((reply, self.site.next_number()));
                    self.sent.lock().entry(number).and_modify(|sent| sent.reply = reply);
                }
            }
        }
        Ok(())
    }

    /// Subscribes, and again whenever the connection ends.
    pub(super) async fn listen(self: Arc<Self>, mut rng: StdRng, listener: Listener) {
        let of_events = listener == Listener::OfEvents;
        loop {
            let mut wire = self.site.connect(&mut rng).await;
            let command = match of_events {
                true => "PSUBSCRIBE __keyspace@*event:*",
                false => any(&mut rng, &["SUBSCRIBE news", "PSUBSCRIBE n*"]),
            };
            wire.exchange(&[any(&mut rng, &["HELLO 2", "HELLO 3"]), command].map(words)).await;
            let since = self.site.next_number();
            let heard =
                Arc::new(Mutex::new(Heard { since, of_events, messages: Vec::new(), is_connected: true }));
            self.heard.lock().push(heard.clone());
            while let Some(message) = wire.read().await {
                let texts = message.texts();
                let text = texts.iter().nth_back(usize::from(of_events)).and_then(|it| it.rsplit(':').next());
                let number = text.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
                heard.lock().messages.push(number);
                if listener == Listener::Verifying
                    && self.sent.lock().get(&number).is_some_and(|sent| sent.has_write)
                {
                    let read = format!("SISMEMBER {} {number}", self.site.key(2, "published"));
                    if self.site.connect(&mut rng).await.ask(&read).await == Some(Reply::Int(0)) {
                        self.early.lock().insert(number);
                    }
                }
            }
            heard.lock().is_connected = false;
            sleep(PAUSE).await;
        }
    }

    /// Checks all subscriptions, once the nodes have reported their gaps.
    ///
    /// # Errors
    /// The violation.
    pub(super) async fn finish(&self) -> Result<(), String> {
        for _ in 0..TRIES {
            if self.check_all().is_err() {
                sleep(PAUSE).await;
            }
        }
        self.check_all()
    }

    fn check(&self, Heard { since, of_events, messages, is_connected }: &Heard) -> Result<(), String> {
        let (sent, mut seen) = (self.sent.lock(), BTreeSet::new());
        for number in messages {
            let is_void = sent
                .get(number)
                .is_none_or(|sent| sent.reply.as_ref().is_some_and(|(it, _)| it.is_refusal()));
            if is_void || !seen.insert(number) || self.early.lock().contains(number) {
                return Err(format!(
                    "message {number} was refused, repeated, or ahead of its write: {messages:?}"
                ));
            }
        }
        for (number, due) in sent.range(since..).filter(|(_, it)| *is_connected && it.is_event == *of_events)
        {
            let is_promised = !due.is_old || !(due.is_event || due.sender.is_dead());
            let Some((_, at)) = due.reply.as_ref().filter(|(reply, _)| is_promised && reply.code().is_none())
            else {
                continue;
            };
            let overtakes = |later: &u64| {
                let is_of_sender = || sent.get(later).is_some_and(|it| Arc::ptr_eq(&it.sender, &due.sender));
                later > at && !of_events && (!due.is_old || is_of_sender())
            };
            let place = messages.iter().position(|it| it == number);
            if place.is_none_or(|place| messages[..place].iter().any(overtakes)) {
                return Err(format!(
                    "a subscriber lacks {number} at its place, and is connected: {messages:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_all(&self) -> Result<(), String> {
        let heard = self.heard.lock();
        heard.iter().try_for_each(|heard| self.check(&heard.lock()))?;
        let is_ordered = |number: &u64| self.sent.lock().get(number).is_some_and(|sent| !sent.is_old);
        let order_of = |heard: &Heard| {
            let order = Vec::from_iter(heard.messages.iter().copied().filter(is_ordered));
            heard.is_connected.then_some(order)
        };
        let orders = Vec::from_iter(heard.iter().filter_map(|heard| order_of(&heard.lock())));
        for (one, other) in orders.iter().flat_map(|one| orders.iter().map(move |other| (one, other))) {
            if !one.iter().filter(|it| other.contains(it)).eq(other.iter().filter(|it| one.contains(it))) {
                return Err(format!("two subscribers get different orders: {one:?} and {other:?}"));
            }
        }
        Ok(())
    }
}

/// Returns the setting `K$`: the events of strings, on the channels of their keys.
pub(super) fn events_of_strings() -> EventClasses {
    EventClasses::parse(b"K$").unwrap_or_default()
}
