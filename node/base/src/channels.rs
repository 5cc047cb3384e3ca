//! Publish and subscribe: the subscribers on this node, and the messages that they have not taken yet.
//!
//! A message reaches the subscribers of its channel that are connected at that moment, at most once; nothing
//! is stored. A subscriber gets messages in the order in which this node received them. A subscriber that may
//! have missed a message must end, so that its client notices the gap.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use caskade_api::glob;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::pool::kept::{Holder, Kept};
use crate::pool::{Grant, Pool, Share};

/// Bytes of messages that may wait for one subscriber, as in Redis. Above it, its connection ends.
// docs/limits.md#connections: Messages that wait for one subscriber | the connection is closed
const WAITING_BYTES_MAX: usize = 32 << 20;
/// Bytes that a waiting message takes beside its text.
const OVERHEAD_BYTES: usize = 64;
/// Multiple of that which the message itself takes.
const MESSAGE_OVERHEADS: usize = 4;
/// Length of a text from which on it is not copied.
const COPIED_BYTES_MAX: usize = 256 << 10;
/// Length from which on a connection may write a text without copying it.
const LONG_BYTES: usize = 16 << 10;
/// Places that the empty queue of a subscriber keeps.
const PLACES_KEPT: usize = 64;
/// Bytes that a subscription takes beside its name.
const TOPIC_BYTES: usize = 448;
/// Subscriptions of one subscriber.
// docs/limits.md#connections: Subscriptions of one client | error
pub const TOPICS_MAX: usize = 100_000;
/// Sharded channel on which nodes report gaps. A node that does not know it finds no subscriber for it,
/// because no pattern matches a sharded channel.
const GAPS: &[u8] = b"\0caskade:gap";

/// A message to all subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Whether it is for the subscribers of a sharded channel, which are apart from the others.
    pub sharded: bool,
    /// Name of the channel.
    pub channel: Bytes,
    /// The text.
    pub text: Bytes,
}

impl Message {
    /// Creates the report that a node did not get a message which was published `age` ago.
    pub fn gap(age: Duration) -> Self {
        Self { sharded: true, channel: Bytes::from_static(GAPS), text: age.as_millis().to_string().into() }
    }

    /// Returns whether this is such a report, which only nodes may send.
    pub fn is_gap(&self) -> bool {
        self.sharded && self.channel == GAPS
    }
}

/// The subject of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// The sharded channel of this name.
    Shard(Bytes),
    /// The channel of this name.
    Channel(Bytes),
    /// All channels, except sharded ones, whose names match this pattern. The last in the order.
    Pattern(Bytes),
}

impl Topic {
    /// Returns the name or the pattern.
    pub fn name(&self) -> &Bytes {
        match self {
            Self::Shard(name) | Self::Channel(name) | Self::Pattern(name) => name,
        }
    }

    fn bytes(&self) -> usize {
        self.name().len() + TOPIC_BYTES
    }
}

/// A message for one subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The pattern, if the subscription is to one.
    pub pattern: Option<Bytes>,
    /// The message.
    pub message: Arc<Message>,
}

/// The subscriptions of all subscribers of a node.
#[derive(Debug, Default)]
pub struct Channels(Mutex<Subscriptions>, Arc<Pool>, Arc<Kept>);

#[derive(Debug, Default)]
struct Subscriptions {
    /// Subscribers by topic and number. No topic is without a subscriber.
    by_topic: BTreeMap<Topic, BTreeMap<u64, Arc<Inbox>>>,
    next: u64,
    /// Number of the newest message.
    delivered: u64,
}

impl Subscriptions {
    /// Returns the subscriptions that a message to a channel reaches, each with its pattern if it has one.
    fn reached(&self, sharded: bool, name: &Bytes) -> impl Iterator<Item = (Option<Bytes>, &Arc<Inbox>)> {
        let topic = if sharded { Topic::Shard } else { Topic::Channel };
        let channel = self.by_topic.get(&topic(name.clone()));
        let direct = channel.into_iter().flatten().map(|(_, inbox)| (None, inbox));
        let patterns = self.by_topic.range(Topic::Pattern(Bytes::new())..);
        let matched = patterns.filter_map(move |(topic, inboxes)| match topic {
            Topic::Pattern(pattern) if !sharded && glob::matches(pattern, name, false) => {
                Some(inboxes.values().map(move |inbox| (Some(pattern.clone()), inbox)))
            }
            _ => None,
        });
        direct.chain(matched.flatten())
    }

    fn channels(&self, sharded: bool) -> impl Iterator<Item = &Bytes> {
        let none = Bytes::new;
        let range = match sharded {
            true => Topic::Shard(none())..Topic::Channel(none()),
            false => Topic::Channel(none())..Topic::Pattern(none()),
        };
        self.by_topic.range(range).map(|(topic, _)| topic.name())
    }
}

#[derive(Debug)]
struct Inbox {
    /// Id of the subscriber's connection; 0 if it has none.
    client: u64,
    /// Time of the first subscription.
    since: Instant,
    waiting: Mutex<Waiting>,
    arrived: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    deliveries: VecDeque<(Delivery, Arc<Counted>)>,
    bytes: usize,
    /// The long message that the connection has taken, until it has written the text.
    writing: Option<Arc<Counted>>,
    is_overrun: bool,
}

impl Waiting {
    /// Returns the number of the oldest message whose memory the subscriber holds.
    fn oldest(&self) -> Option<u64> {
        let first = self.deliveries.front().map(|(_, counted)| counted);
        self.writing.as_ref().or(first).map(|counted| counted.number)
    }
}

/// The memory of a message, which all its receivers share, and its place among the messages of this node.
#[derive(Debug)]
struct Counted {
    number: u64,
    _grant: Grant,
}

/// A long text that a connection is writing.
struct Writing {
    text: Bytes,
    number: u64,
    inbox: Weak<Inbox>,
}

impl AsRef<[u8]> for Writing {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        if let Some(inbox) = self.inbox.upgrade() {
            inbox.waiting.lock().writing.take_if(|counted| counted.number == self.number);
        }
    }
}

impl Inbox {
    fn end(&self) {
        *self.waiting.lock() = Waiting { is_overrun: true, ..Waiting::default() };
        self.arrived.notify_one();
    }

    fn push(&self, delivery: Delivery, counted: Arc<Counted>) {
        let mut waiting = self.waiting.lock();
        waiting.bytes += delivery.bytes();
        if waiting.is_overrun || waiting.bytes > WAITING_BYTES_MAX {
            *waiting = Waiting { is_overrun: true, ..Waiting::default() };
        } else {
            waiting.deliveries.push_back((delivery, counted));
        }
        drop(waiting);
        self.arrived.notify_one();
    }
}

impl Delivery {
    fn bytes(&self) -> usize {
        self.message.channel.len() + self.message.text.len() + OVERHEAD_BYTES
    }
}

impl Channels {
    /// Creates channels whose waiting messages count in a pool, and whose subscriptions count as kept state.
    pub fn within(pool: &Arc<Pool>, kept: &Arc<Kept>) -> Self {
        Self(Mutex::default(), Arc::clone(pool), Arc::clone(kept))
    }

    /// Returns a copy of a message, and its memory while so many subscribers have yet to write it.
    fn counted(&self, message: Message, number: u64, receivers: usize) -> (Arc<Message>, Arc<Counted>) {
        let Message { sharded, channel, text } = message;
        let bytes = channel.len() + text.len() + (MESSAGE_OVERHEADS + receivers) * OVERHEAD_BYTES;
        // A short text would keep the whole buffer of its publisher alive.
        let text = if text.len() < COPIED_BYTES_MAX { Bytes::copy_from_slice(&text) } else { text };
        let counted = Counted { number, _grant: self.1.count(Share::Messages, bytes as u64) };
        (Arc::new(Message { sharded, channel: Bytes::copy_from_slice(&channel), text }), Arc::new(counted))
    }

    /// Ends the subscribers with the oldest unwritten messages, until the messages fit into their share.
    /// The size of a backlog does not decide, because a burst gives a prompt reader the largest one.
    fn make_room(&self, subscriptions: &Subscriptions) {
        while self.1.has_too_many_messages() {
            let inboxes = subscriptions.by_topic.values().flat_map(BTreeMap::values);
            let behind = inboxes.filter_map(|inbox| Some((inbox.waiting.lock().oldest()?, inbox)));
            let Some((_, inbox)) = behind.min_by_key(|(oldest, _)| *oldest) else { return };
            tracing::warn!(
                client = inbox.client,
                "closed the subscriber that is furthest behind, because unread messages fill their part of \
                 the memory; it loses these messages; read faster, or give the node more memory \
                 (memory_limit)"
            );
            inbox.end();
        }
    }

    /// Gives a message to its subscribers on this node; returns to how many subscriptions.
    pub fn deliver(&self, message: Message) -> u64 {
        if message.is_gap() {
            let age_ms = str::from_utf8(&message.text).ok().and_then(|text| text.parse().ok());
            self.end_subscribers(Duration::from_millis(age_ms.unwrap_or(0)));
            return 0;
        }
        let mut subscriptions = self.0.lock();
        subscriptions.delivered += 1;
        let channel = message.channel.clone();
        let reached = Vec::from_iter(subscriptions.reached(message.sharded, &channel));
        let count = reached.len();
        if count > 0 {
            self.make_room(&subscriptions);
            let (message, counted) = self.counted(message, subscriptions.delivered, count);
            for (pattern, inbox) in reached {
                inbox.push(Delivery { pattern, message: Arc::clone(&message) }, Arc::clone(&counted));
            }
        }
        count as u64
    }

    /// Gives each subscription of a channel on this node a text of its own, or none. `text_for` gets the id
    /// of the connection, and whether it subscribes by a pattern.
    pub fn deliver_each(&self, channel: &Bytes, text_for: impl Fn(u64, bool) -> Option<Bytes>) {
        let mut subscriptions = self.0.lock();
        subscriptions.delivered += 1;
        self.make_room(&subscriptions);
        for (pattern, inbox) in subscriptions.reached(false, channel) {
            if let Some(text) = text_for(inbox.client, pattern.is_some()) {
                let message = Message { sharded: false, channel: channel.clone(), text };
                let (message, counted) = self.counted(message, subscriptions.delivered, 1);
                inbox.push(Delivery { pattern, message }, counted);
            }
        }
    }

    /// Ends the subscribers of a message that cannot be given to them in its order.
    pub fn end_receivers(&self, message: &Message) {
        self.0.lock().reached(message.sharded, &message.channel).for_each(|(_, inbox)| inbox.end());
    }

    /// Ends the subscribers that a message may reach if its channel has this prefix, and is not sharded.
    pub fn end_receivers_under(&self, prefix: &[u8]) {
        let may_match = |topic: &Topic| match topic {
            Topic::Shard(_) => false,
            Topic::Channel(name) => name.starts_with(prefix),
            Topic::Pattern(pattern) => {
                let literal = pattern.iter().take_while(|byte| !br"*?[\".contains(byte));
                literal.zip(prefix).all(|(one, other)| one == other)
            }
        };
        let subscriptions = self.0.lock();
        let reached = subscriptions.by_topic.iter().filter(|(topic, _)| may_match(topic));
        reached.flat_map(|(_, inboxes)| inboxes.values()).for_each(|inbox| inbox.end());
    }

    /// Ends the subscribers that may have missed a message which was published `age` ago.
    pub fn end_subscribers(&self, age: Duration) {
        let (now, subscriptions) = (Instant::now(), self.0.lock());
        let inboxes = subscriptions.by_topic.values().flat_map(BTreeMap::values);
        inboxes
            .filter(|inbox| now.saturating_duration_since(inbox.since) >= age)
            .for_each(|inbox| inbox.end());
    }

    /// Returns the channels, sharded or others, that have subscribers on this node and whose names match the
    /// pattern.
    pub fn names(&self, sharded: bool, pattern: &[u8]) -> Vec<Bytes> {
        let subscriptions = self.0.lock();
        subscriptions.channels(sharded).filter(|name| glob::matches(pattern, name, false)).cloned().collect()
    }

    /// Returns the number of channels, sharded or others, that have subscribers on this node.
    pub fn count(&self, sharded: bool) -> usize {
        self.0.lock().channels(sharded).count()
    }

    /// Returns the number of subscribers of a topic on this node.
    pub fn subscribers(&self, topic: &Topic) -> usize {
        self.0.lock().by_topic.get(topic).map_or(0, BTreeMap::len)
    }

    /// Returns the patterns that have subscribers on this node.
    pub fn pattern_names(&self) -> Vec<Bytes> {
        let subscriptions = self.0.lock();
        let topics = subscriptions.by_topic.range(Topic::Pattern(Bytes::new())..).map(|(topic, _)| topic);
        topics
            .filter_map(|topic| if let Topic::Pattern(name) = topic { Some(name.clone()) } else { None })
            .collect()
    }

    /// Returns the number of the subscriptions on this node that a message to a channel would reach.
    pub fn receivers(&self, sharded: bool, channel: &Bytes) -> usize {
        if sharded {
            return self.subscribers(&Topic::Shard(channel.clone()));
        }
        let patterns =
            self.pattern_names().into_iter().filter(|pattern| glob::matches(pattern, channel, false));
        patterns
            .map(Topic::Pattern)
            .chain([Topic::Channel(channel.clone())])
            .map(|it| self.subscribers(&it))
            .sum()
    }

    /// Returns the number of patterns that have subscribers on this node.
    pub fn patterns(&self) -> usize {
        self.0.lock().by_topic.range(Topic::Pattern(Bytes::new())..).count()
    }
}

/// A subscriber. Dropping it ends its subscriptions.
#[derive(Debug)]
pub struct Subscriber {
    channels: Arc<Channels>,
    number: u64,
    inbox: Arc<Inbox>,
    topics: BTreeSet<Topic>,
    /// Their memory, and its count, which includes that of admitted topics.
    topic_bytes: usize,
    holder: Holder,
    /// Number of the patterns, and of the sharded channels, among them.
    patterns: usize,
    shards: usize,
}

impl Subscriber {
    /// Creates a subscriber without subscriptions.
    pub fn new(channels: &Arc<Channels>) -> Self {
        Self::of_client(channels, 0)
    }

    /// Creates the subscriber of the connection with this id, without subscriptions.
    pub fn of_client(channels: &Arc<Channels>, client: u64) -> Self {
        let mut subscriptions = channels.0.lock();
        subscriptions.next += 1;
        Self {
            number: subscriptions.next,
            channels: Arc::clone(channels),
            inbox: Arc::new(Inbox {
                client,
                since: Instant::now(),
                waiting: Mutex::default(),
                arrived: Notify::new(),
            }),
            topics: BTreeSet::new(),
            topic_bytes: 0,
            holder: channels.2.of_client(),
            patterns: 0,
            shards: 0,
        }
    }

    /// Reserves the memory for subscriptions to these topics. Returns whether the node has it.
    #[must_use]
    pub fn admit(&mut self, topics: &[Topic]) -> bool {
        let new = BTreeSet::from_iter(topics.iter().filter(|topic| !self.topics.contains(topic)));
        self.holder.try_set(self.topic_bytes + new.into_iter().map(Topic::bytes).sum::<usize>())
    }

    /// Subscribes to a topic. Returns whether that is new.
    pub fn subscribe(&mut self, topic: Topic) -> bool {
        let mut subscriptions = self.channels.0.lock();
        let subscribers = subscriptions.by_topic.entry(topic.clone()).or_default();
        subscribers.insert(self.number, Arc::clone(&self.inbox));
        drop(subscriptions);
        let is_new = self.topics.insert(topic.clone());
        self.topic_bytes += if is_new { topic.bytes() } else { 0 };
        self.holder.set(self.topic_bytes.max(self.holder.bytes()));
        if is_new && let Some(count) = self.count_of(&topic) {
            *count += 1;
        }
        is_new
    }

    /// Ends the subscription to a topic, if there is one.
    pub fn unsubscribe(&mut self, topic: &Topic) {
        if self.topics.remove(topic) {
            if let Some(count) = self.count_of(topic) {
                *count -= 1;
            }
            self.forget(topic);
            self.topic_bytes -= topic.bytes();
            self.holder.set(self.topic_bytes);
        }
    }

    fn count_of(&mut self, topic: &Topic) -> Option<&mut usize> {
        match topic {
            Topic::Shard(_) => Some(&mut self.shards),
            Topic::Channel(_) => None,
            Topic::Pattern(_) => Some(&mut self.patterns),
        }
    }

    fn forget(&self, topic: &Topic) {
        let mut subscriptions = self.channels.0.lock();
        if let Some(subscribers) = subscriptions.by_topic.get_mut(topic) {
            subscribers.remove(&self.number);
            if subscribers.is_empty() {
                subscriptions.by_topic.remove(topic);
            }
        }
    }

    /// Returns the topics of the subscriptions.
    pub fn topics(&self) -> &BTreeSet<Topic> {
        &self.topics
    }

    /// Returns the number of patterns among the topics.
    pub fn patterns(&self) -> usize {
        self.patterns
    }

    /// Returns the number of sharded channels among the topics.
    pub fn shards(&self) -> usize {
        self.shards
    }

    /// Takes the oldest message that has not been taken. A long one counts for this subscriber for as long as
    /// its text lives.
    pub fn take(&self) -> Option<Delivery> {
        let mut waiting = self.inbox.waiting.lock();
        let (mut delivery, counted) = waiting.deliveries.pop_front()?;
        waiting.bytes -= delivery.bytes();
        if waiting.deliveries.is_empty() {
            waiting.deliveries.shrink_to(PLACES_KEPT);
        }
        if delivery.message.text.len() >= LONG_BYTES {
            let Message { sharded, channel, text } = Message::clone(&delivery.message);
            let writing = Writing { text, number: counted.number, inbox: Arc::downgrade(&self.inbox) };
            delivery.message = Arc::new(Message { sharded, channel, text: Bytes::from_owner(writing) });
            waiting.writing = Some(counted);
        }
        Some(delivery)
    }

    /// Returns the number of the messages that have not been taken.
    pub fn waiting(&self) -> usize {
        self.inbox.waiting.lock().deliveries.len()
    }

    /// Drops those of them whose subscriptions have ended.
    pub fn drop_unwanted(&self) {
        let mut waiting = self.inbox.waiting.lock();
        waiting.deliveries.retain(|(Delivery { pattern, message }, _)| {
            let exact = if message.sharded { Topic::Shard } else { Topic::Channel };
            self.topics
                .contains(&pattern.clone().map_or_else(|| exact(message.channel.clone()), Topic::Pattern))
        });
        waiting.bytes = waiting.deliveries.iter().map(|(delivery, _)| delivery.bytes()).sum();
    }

    /// Returns the bytes of the messages that have not been taken.
    pub fn waiting_bytes(&self) -> usize {
        self.inbox.waiting.lock().bytes
    }

    /// Returns whether the subscriber must end: too many messages waited, or this node may have missed one.
    #[inline]
    pub fn is_overrun(&self) -> bool {
        self.inbox.waiting.lock().is_overrun
    }

    /// Waits until a message can be taken, or the subscriber must end. Cancel safe.
    pub async fn arrived(&self) {
        while self.waiting_bytes() == 0 && !self.is_overrun() {
            self.inbox.arrived.notified().await;
        }
    }

    /// Waits until the subscriber must end. Cancel safe.
    pub async fn overrun(&self) {
        while !self.is_overrun() {
            self.inbox.arrived.notified().await;
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.topics.iter().for_each(|topic| self.forget(topic));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(channel: &'static str, text: impl Into<Bytes>) -> Message {
        Message { sharded: false, channel: Bytes::from(channel), text: text.into() }
    }

    fn taken(subscriber: &Subscriber) -> Vec<(Option<Bytes>, Bytes)> {
        let deliveries = std::iter::from_fn(|| subscriber.take());
        deliveries.map(|delivery| (delivery.pattern, delivery.message.text.clone())).collect()
    }

    #[test]
    fn messages_reach_subscribers_by_channel_and_pattern_until_they_unsubscribe() {
        let channels: Arc<Channels> = Arc::default();
        let (mut one, mut other) = (Subscriber::new(&channels), Subscriber::new(&channels));
        let (name, pattern) = (Topic::Channel("news".into()), Topic::Pattern("n*".into()));
        assert!(one.subscribe(name.clone()) && !one.subscribe(name.clone()));
        assert!(one.subscribe(pattern.clone()) && other.subscribe(name.clone()));
        assert_eq!(channels.deliver(message("news", "a")), 3);
        assert_eq!(channels.deliver(message("none", "b")), 1);
        assert_eq!(channels.deliver(message("else", "c")), 0);
        let by_pattern = Some(Bytes::from("n*"));
        assert_eq!(
            taken(&one),
            [(None, "a".into()), (by_pattern.clone(), "a".into()), (by_pattern, "b".into())]
        );
        assert_eq!((channels.names(false, b"*"), channels.patterns()), (vec![Bytes::from("news")], 1));
        one.subscribe(Topic::Shard("news".into()));
        assert_eq!(channels.deliver(Message { sharded: true, ..message("news", "d") }), 1, "sharded");
        assert_eq!((taken(&one).len(), one.shards(), channels.count(false)), (1, 1, 1));
        one.unsubscribe(&name);
        assert_eq!(channels.subscribers(&name), 1);
        drop((one, other));
        assert!(channels.0.lock().by_topic.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn gap_ends_the_subscribers_that_are_older_than_it() {
        let channels: Arc<Channels> = Arc::default();
        let subscribe = |topic| {
            let mut subscriber = Subscriber::new(&channels);
            subscriber.subscribe(topic);
            subscriber
        };
        let old = [Topic::Channel, Topic::Pattern, Topic::Shard].map(|topic| subscribe(topic("*".into())));
        tokio::time::advance(Duration::from_secs(2)).await;
        let young = subscribe(Topic::Pattern("*".into()));
        assert_eq!(channels.deliver(Message::gap(Duration::from_secs(1))), 0);
        channels.deliver(message("*", "after the gap"));
        assert!(old.iter().all(|subscriber| subscriber.is_overrun() && subscriber.take().is_none()));
        assert!(!young.is_overrun() && taken(&young).len() == 1);
    }

    #[test]
    fn subscribers_that_do_not_write_their_messages_end_and_a_prompt_one_stays() {
        let pool = Arc::new(Pool::default());
        pool.resize(64 << 20);
        let channels = Arc::new(Channels::within(&pool, &Kept::beside(&pool)));
        let subscribe = |name: &'static str| {
            let mut subscriber = Subscriber::new(&channels);
            subscriber.subscribe(Topic::Channel(name.into()));
            subscriber
        };
        let text = Bytes::from(vec![0; 1 << 20]);
        let prompt = subscribe("prompt");
        let mut stalled = Vec::new();
        for _ in 0..64 {
            let deaf = subscribe("deaf");
            channels.deliver(message("deaf", text.clone()));
            let unwritten = deaf.take();
            stalled.push((deaf, unwritten));
            (0..3).for_each(|_| _ = channels.deliver(message("prompt", text.clone())));
            assert_eq!(taken(&prompt).len(), 3);
        }
        assert!(stalled[0].0.is_overrun() && !stalled[63].0.is_overrun() && !prompt.is_overrun());
        drop(stalled);
        assert_eq!(pool.figures().granted_bytes, 0);
    }

    #[test]
    fn subscriber_that_takes_nothing_is_overrun_and_holds_no_memory() {
        let channels: Arc<Channels> = Arc::default();
        let mut subscriber = Subscriber::new(&channels);
        subscriber.subscribe(Topic::Channel("a".into()));
        let text = Bytes::from(vec![0; 1 << 20]);
        for _ in 0..31 {
            channels.deliver(message("a", text.clone()));
        }
        assert!(!subscriber.is_overrun() && subscriber.waiting_bytes() > 31 << 20);
        channels.deliver(message("a", text.clone()));
        channels.deliver(message("a", text));
        assert!(subscriber.is_overrun() && subscriber.waiting_bytes() == 0 && subscriber.take().is_none());
    }
}
