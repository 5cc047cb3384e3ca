//! Carries invalidations to a connection of another node, for `CLIENT TRACKING ON REDIRECT`.
//!
//! The *reader* tracks keys on its own node, whose *relay* sends the invalidations to the node of the
//! *listener*. Invariant: no listener stays connected with a stale key. A message that may be lost is
//! followed by the invalidation of all keys. A relay without an answer closes its readers, and a moment later
//! the other node, which has heard nothing either, invalidates all keys of its listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::host::Host;
use caskade_base::id::NodeId;
use caskade_base::tracking::Inbox;
use caskade_data::Plane;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::number::parse_u64;
use super::reply::Refusal;
use crate::clients::Clients;

/// Longest pause between two messages of a relay, and that after a lost one.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Time without an answer after which a relay closes its readers.
const UNANSWERED_MAX: Duration = Duration::from_secs(3);
/// Time without a message after which the listeners lose all keys. Their readers are closed by then.
const UNHEARD_MAX: Duration = Duration::from_secs(4);
/// Attempts of the last message of a relay that has closed its readers.
const LAST_TRIES_MAX: usize = 30;
/// Bytes of keys in one message. Further listeners lose all keys instead.
const RELAYED_BYTES_MAX: usize = 4 << 20;

/// The questions. An entry of [`RELAY`] is the id of a listener, and then [`ALL`] or a number and so many
/// keys.
const HAS: &str = "has-client";
const RELAY: &str = "relay";
const END: &str = "relay-end";
const ALL: &str = "all";
/// First word of each answer. The ids of the listeners that are gone follow it. Older nodes answer nothing.
const KNOWN: &str = "known";

pub(super) const NO_LISTENER: &str = "ERR The client ID you want redirect to does not exist";
const UNREACHED: &str = "TRYAGAIN the node of that client does not answer, or runs an older release; \
                         tracking is as it was; retry, or connect both clients to one node";

/// The relays of this node, and those of other nodes to it.
pub(super) struct Relays {
    plane: Arc<Plane>,
    clients: Arc<Clients>,
    host: Host,
    /// Makes the names of its relays differ from those of other processes.
    run_id: String,
    count: AtomicU64,
    outgoing: Mutex<BTreeMap<NodeId, Relay>>,
    /// By the name of the relay.
    incoming: Mutex<BTreeMap<Bytes, Incoming>>,
    is_stopping: AtomicBool,
}

/// The way to the listeners of one other node. It has one task.
struct Relay {
    name: Bytes,
    wake: Arc<Notify>,
    /// Each reader holds a clone of its listener's inbox.
    listeners: BTreeMap<u64, Arc<Inbox>>,
    /// The listeners that have lost all keys because this node has closed their readers.
    emptied: BTreeSet<u64>,
}

struct Incoming {
    heard_at: Instant,
    listeners: BTreeSet<u64>,
}

fn word(number: u64) -> Bytes {
    number.to_string().into()
}

impl Relays {
    pub(super) fn new(plane: &Arc<Plane>, clients: &Arc<Clients>, host: &Host, run_id: &str) -> Self {
        Self {
            plane: Arc::clone(plane),
            clients: Arc::clone(clients),
            host: host.clone(),
            run_id: run_id.to_owned(),
            count: AtomicU64::default(),
            outgoing: Mutex::default(),
            incoming: Mutex::default(),
            is_stopping: AtomicBool::default(),
        }
    }

    /// Notes that readers no longer leave by their own will, so that their listeners must lose all keys.
    pub(super) fn note_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Returns an inbox that stands for a client of another node.
    ///
    /// # Errors
    /// No node has that client, or one that may have it does not answer.
    pub(super) async fn inbox_of(self: Arc<Self>, id: u64) -> Result<Arc<Inbox>, Refusal> {
        let has_it = |(node, relay): (&NodeId, &Relay)| relay.listeners.contains_key(&id).then_some(*node);
        let known = self.outgoing.lock().iter().find_map(has_it);
        let node = if let Some(node) = known { node } else { self.node_of(id).await? };
        let (name, inbox) = self.attach(node, id);
        // That node must know the listener before its reader caches anything.
        let gone = self.ask(node, vec![RELAY.into(), name, word(id), word(0)]).await.ok_or(UNREACHED)?;
        if gone.is_empty() { Ok(inbox) } else { Err(NO_LISTENER.into()) }
    }

    async fn node_of(&self, id: u64) -> Result<NodeId, Refusal> {
        let nodes = self.plane.front_ends().others_up();
        let ask = async |node| (node, self.ask(node, vec![HAS.into(), word(id)]).await);
        let (mut answers, mut refusal) =
            (FuturesUnordered::from_iter(nodes.into_iter().map(ask)), NO_LISTENER);
        while let Some((node, gone)) = answers.next().await {
            match gone {
                Some(gone) if gone.is_empty() => return Ok(node),
                Some(_) => {}
                None => refusal = UNREACHED,
            }
        }
        Err(refusal.into())
    }

    /// Returns the listeners of a question that the node does not have; `None` if it has not said so.
    async fn ask(&self, node: NodeId, words: Vec<Bytes>) -> Option<Vec<u64>> {
        let answer = self.plane.front_ends().ask_node(node, words).await?;
        let (_, gone) = answer.split_first().filter(|(first, _)| *first == KNOWN)?;
        gone.iter().map(|id| parse_u64(id)).collect()
    }

    fn attach(self: &Arc<Self>, node: NodeId, id: u64) -> (Bytes, Arc<Inbox>) {
        let mut outgoing = self.outgoing.lock();
        let relay = outgoing.entry(node).or_insert_with(|| {
            let name = Bytes::from(format!("{}.{}", self.run_id, self.count.fetch_add(1, Ordering::Relaxed)));
            let wake = Arc::new(Notify::new());
            self.host.spawn(Arc::clone(self).run(node, name.clone(), Arc::clone(&wake), Instant::now()));
            Relay { name, wake, listeners: BTreeMap::new(), emptied: BTreeSet::new() }
        });
        let inbox = relay.listeners.entry(id).or_insert_with(|| Arc::new(Inbox::relayed_by(&relay.wake)));
        (relay.name.clone(), Arc::clone(inbox))
    }

    /// Sends the invalidations of a relay, one message at a time. `answered_at`: the time at which the last
    /// answered message has left, so that this node gives up before the other one.
    async fn run(self: Arc<Self>, node: NodeId, name: Bytes, wake: Arc<Notify>, mut answered_at: Instant) {
        let mut unanswered = BTreeSet::new();
        while answered_at.elapsed() < UNANSWERED_MAX {
            if unanswered.is_empty() {
                let _ = timeout(SIGN_OF_LIFE_EVERY, wake.notified()).await;
            }
            let (words, sent_at) = (self.next_message(node, &mut unanswered), Instant::now());
            let Ok(Some(gone)) = timeout_at(answered_at + UNANSWERED_MAX, self.ask(node, words)).await else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            (answered_at, unanswered) = (sent_at, BTreeSet::new());
            if !self.tidy(node, &gone) {
                self.ask(node, vec![END.into(), name]).await;
                return;
            }
        }
        self.give_up(node).await;
    }

    /// Takes the waiting invalidations. `unanswered`: the listeners of the messages without an answer.
    fn next_message(&self, node: NodeId, unanswered: &mut BTreeSet<u64>) -> Vec<Bytes> {
        let (outgoing, mut bytes) = (self.outgoing.lock(), 0);
        let Some(relay) = outgoing.get(&node) else { return Vec::new() };
        let mut words = vec![RELAY.into(), relay.name.clone()];
        for (id, inbox) in &relay.listeners {
            if !inbox.has_some() && !unanswered.contains(id) {
                continue;
            }
            let invalid = inbox.take();
            if !unanswered.insert(*id) || invalid.all || bytes > RELAYED_BYTES_MAX {
                words.extend([word(*id), ALL.into()]);
                continue;
            }
            for keys in invalid.messages {
                bytes += keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum::<usize>();
                words.extend([word(*id), word(keys.len() as u64)].into_iter().chain(keys));
            }
        }
        words
    }

    /// Drops the listeners that are gone or have no reader. Returns whether the relay is still needed.
    fn tidy(&self, node: NodeId, gone: &[u64]) -> bool {
        let mut outgoing = self.outgoing.lock();
        let Some(Relay { listeners, emptied, .. }) = outgoing.get_mut(&node) else { return false };
        let lost = BTreeMap::from_iter(gone.iter().filter_map(|id| listeners.remove_entry(id)));
        listeners.retain(|id, inbox| {
            let has_reader = Arc::strong_count(inbox) > 1;
            // A node that leaves may run for long after it has closed its clients.
            if !has_reader && self.is_stopping.load(Ordering::Relaxed) && emptied.insert(*id) {
                inbox.add_redirected(self.plane.kept(), None);
            }
            has_reader || inbox.has_some()
        });
        let is_needed = !listeners.is_empty() || outgoing.remove(&node).is_none();
        drop(outgoing);
        if !lost.is_empty() {
            lost.values().for_each(|inbox| inbox.close());
            for reader in self.clients.all() {
                reader
                    .shown()
                    .caches
                    .filter(|id| lost.contains_key(id))
                    .inspect(|id| reader.inbox.lose_target(*id));
            }
        }
        is_needed
    }

    /// Closes the readers of a relay. A node that was frozen has served them for longer than the other one
    /// has waited, so it also tries to take all keys from their listeners.
    async fn give_up(&self, node: NodeId) {
        let Some(Relay { name, listeners, .. }) = self.outgoing.lock().remove(&node) else { return };
        listeners.values().for_each(|inbox| inbox.close());
        let mut readers = self.clients.all();
        readers.retain(|reader| reader.shown().caches.is_some_and(|id| listeners.contains_key(&id)));
        readers.iter().for_each(|reader| reader.end());
        tracing::warn!(
            %node,
            clients = readers.len(),
            "closed the clients whose CLIENT TRACKING redirects to that node, because it does not answer; no \
             data is affected, and they can connect again"
        );
        let entries = listeners.keys().flat_map(|id| [word(*id), ALL.into()]);
        let words = Vec::from_iter([RELAY.into(), name.clone()].into_iter().chain(entries));
        for _ in 0..LAST_TRIES_MAX {
            sleep(SIGN_OF_LIFE_EVERY).await;
            if self.ask(node, words.clone()).await.is_some() {
                self.ask(node, vec![END.into(), name]).await;
                return;
            }
        }
    }

    /// Answers a question of another node's relay. Returns `None` for any other request.
    pub(super) fn answer(self: &Arc<Self>, kind: &[u8], arguments: &[Bytes]) -> Option<Vec<Bytes>> {
        let gone = match (str::from_utf8(kind).ok()?, arguments) {
            (HAS, [id]) => Vec::from_iter(self.listener(id).is_none().then(|| id.clone())),
            (RELAY, [name, entries @ ..]) => self.deliver(name, entries)?,
            (END, [name]) => {
                self.incoming.lock().remove(name);
                Vec::new()
            }
            _ => return None,
        };
        Some([KNOWN.into()].into_iter().chain(gone).collect())
    }

    fn listener(&self, id: &[u8]) -> Option<Arc<Inbox>> {
        self.clients.inbox_of(parse_u64(id)?).filter(|inbox| !inbox.is_closed())
    }

    /// Gives the entries of a message to their listeners, and returns those that are gone.
    fn deliver(self: &Arc<Self>, name: &[u8], mut entries: &[Bytes]) -> Option<Vec<Bytes>> {
        let (mut incoming, name, mut gone) = (self.incoming.lock(), Bytes::copy_from_slice(name), Vec::new());
        let relay = incoming.entry(name.clone()).or_insert_with(|| {
            self.host.spawn(Arc::clone(self).watch(name));
            Incoming { heard_at: Instant::now(), listeners: BTreeSet::new() }
        });
        relay.heard_at = Instant::now();
        while let [id, count, rest @ ..] = entries {
            let keys;
            (keys, entries) =
                rest.split_at_checked(if count == ALL { 0 } else { parse_u64(count)? as usize })?;
            let Some(inbox) = self.listener(id) else {
                gone.push(id.clone());
                continue;
            };
            relay.listeners.extend(parse_u64(id));
            if count == ALL || !keys.is_empty() {
                inbox.add_redirected(
                    self.plane.kept(),
                    (count != ALL).then(|| keys.iter().map(|it| it.to_vec().into()).collect()),
                );
            }
        }
        Some(gone)
    }

    /// Invalidates all keys of a relay's listeners if it falls silent.
    async fn watch(self: Arc<Self>, name: Bytes) {
        loop {
            let due = {
                let mut incoming = self.incoming.lock();
                let Some(Incoming { heard_at, listeners }) = incoming.get_mut(&name) else { return };
                listeners.retain(|id| self.clients.inbox_of(*id).is_some());
                if heard_at.elapsed() >= UNHEARD_MAX {
                    let inboxes = listeners.iter().filter_map(|id| self.clients.inbox_of(*id));
                    inboxes.for_each(|inbox| inbox.add_redirected(self.plane.kept(), None));
                    incoming.remove(&name);
                    return;
                }
                *heard_at + UNHEARD_MAX
            };
            sleep_until(due).await;
        }
    }
}
