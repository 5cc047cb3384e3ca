//! The registry of connected Redis clients, for CLIENT LIST and CLIENT KILL.
//!
//! The limit on connections bounds it. A connection updates its entry once per wake-up, not per command.

pub(crate) mod blocked;
pub mod departure;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use caskade_base::host::instant;
use caskade_base::tracking::Inbox;
use parking_lot::Mutex;

use self::blocked::Blocked;

/// The part of a client's entry that its connection updates.
#[derive(Clone, Debug)]
pub struct Shown {
    /// Name that the client gave itself (CLIENT SETNAME).
    pub name: String,
    /// Client library, as the client reported it.
    pub library: String,
    /// Version of the client library, as the client reported it.
    pub library_version: String,
    /// Name of the client's user.
    pub user: String,
    /// RESP version: 2 or 3.
    pub protocol: i64,
    /// Last command, with `|` before a subcommand.
    pub command: &'static str,
    /// Time of the last command.
    pub active: Instant,
    /// Whether CLIENT NO-EVICT is on (shown in the list, without effect: no client is evicted).
    pub no_evict: bool,
    /// Whether CLIENT NO-TOUCH is on.
    pub no_touch: bool,
    /// Whether the client accepts stale reads (READONLY).
    pub readonly: bool,
    /// Set if the client has asked for the role of this node: whether it got that of a replica.
    pub sees_replica: Option<bool>,
    /// Set if the client caches values: the client that gets the invalidations, or 0.
    pub caches: Option<u64>,
    /// Number of channels to which the client subscribes.
    pub channels: usize,
    /// Number of patterns to which the client subscribes.
    pub patterns: usize,
    /// Number of sharded channels to which the client subscribes.
    pub shards: usize,
    /// Bytes read and not yet parsed.
    pub query_bytes: usize,
    /// Bytes of replies not yet written.
    pub output_bytes: usize,
    /// Number of pending replies.
    pub waiting: usize,
}

/// One connected client.
#[derive(Debug)]
pub struct Registered {
    /// Number of the connection, never reused.
    pub id: u64,
    /// Address of the client.
    pub peer: SocketAddr,
    /// Address of this node to which the client connected.
    pub local: String,
    /// Time of the connection's start.
    pub since: Instant,
    shown: Mutex<Shown>,
    ended: AtomicBool,
    is_monitor: AtomicBool,
    is_paused: AtomicBool,
    database: AtomicU16,
    blocked: Mutex<Weak<Blocked>>,
    /// Invalidations for the client, and the wake-up of its connection.
    pub inbox: Arc<Inbox>,
}

impl Registered {
    /// Changes the shown part of the entry.
    pub fn show(&self, change: impl FnOnce(&mut Shown)) {
        change(&mut self.shown.lock());
    }

    /// Returns a copy of the shown part of the entry.
    pub fn shown(&self) -> Shown {
        self.shown.lock().clone()
    }

    /// Returns [`Shown::sees_replica`] without a copy of the rest.
    pub(crate) fn sees_replica(&self) -> Option<bool> {
        self.shown.lock().sees_replica
    }

    /// Returns the IP address of this node to which the client connected.
    pub(crate) fn local_ip(&self) -> Option<IpAddr> {
        self.local.parse().ok().map(|local: SocketAddr| local.ip().to_canonical())
    }

    /// Sets whether the list shows the client as a monitor.
    pub(super) fn show_as_monitor(&self, is_monitor: bool) {
        self.is_monitor.store(is_monitor, Ordering::Relaxed);
    }

    /// Sets whether the next command of the client waits for the end of a pause.
    pub(super) fn show_as_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Returns whether the client waits for elements, or for the end of a pause.
    pub(super) fn waits(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed) || self.blocked().is_some()
    }

    /// Sets the database that the list shows.
    pub(super) fn show_database(&self, number: u16) {
        self.database.store(number, Ordering::Relaxed);
    }

    /// Notes the blocking command that the client has begun.
    pub(super) fn show_blocked(&self, blocked: &Arc<Blocked>) {
        *self.blocked.lock() = Arc::downgrade(blocked);
    }

    /// Returns the command in which the client waits.
    pub(super) fn blocked(&self) -> Option<Arc<Blocked>> {
        self.blocked.lock().upgrade().filter(|blocked| blocked.is_waiting())
    }

    /// Marks the connection as ended and wakes it, so that it closes.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
        self.inbox.wake.notify_one();
    }

    /// Returns whether the connection is marked as ended.
    pub fn is_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// Waits until the connection is marked as ended.
    pub async fn until_ended(&self) {
        while !self.is_ended() {
            self.inbox.wake.notified().await;
        }
    }

    /// Waits until the connection is marked as ended, or has invalidations to write.
    pub async fn until_woken(&self) {
        while !self.is_ended() && !self.inbox.has_some() {
            self.inbox.wake.notified().await;
        }
    }

    /// Returns the line of CLIENT LIST, without its end. Fields without a meaning in Caskade have the value
    /// that Redis shows for an unused feature.
    pub fn line(&self) -> String {
        let shown = self.shown();
        let (age, idle) = ((instant() - self.since).as_secs(), (instant() - shown.active).as_secs());
        let flags = [
            (self.is_monitor.load(Ordering::Relaxed), 'O'),
            (shown.channels + shown.patterns + shown.shards > 0, 'P'),
            (self.waits(), 'b'),
            (shown.readonly, 'r'),
            (shown.caches.is_some(), 't'),
            (shown.no_evict, 'e'),
            (shown.no_touch, 'T'),
        ];
        let flags: String = flags.iter().filter_map(|(set, flag)| set.then_some(*flag)).collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let memory = shown.query_bytes + shown.output_bytes;
        format!(
            "id={} addr={} laddr={} fd=-1 name={} age={age} idle={idle} flags={flags} db={} sub={} \
             psub={} ssub={} multi=-1 qbuf={} qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl={} \
             oll={} omem={} tot-mem={memory} events=r cmd={} user={} redir={} resp={} lib-name={} \
             lib-ver={}",
            self.id,
            self.peer,
            self.local,
            shown.name,
            self.database.load(Ordering::Relaxed),
            shown.channels,
            shown.patterns,
            shown.shards,
            shown.query_bytes,
            shown.output_bytes,
            shown.waiting,
            shown.output_bytes,
            shown.command,
            shown.user,
            shown.caches.map_or(-1, |redirect| i64::try_from(redirect).unwrap_or(i64::MAX)),
            shown.protocol,
            shown.library,
            shown.library_version,
        )
    }
}

/// All connected clients.
#[derive(Debug, Default)]
pub struct Clients {
    open: Mutex<BTreeMap<u64, Arc<Registered>>>,
}

impl Clients {
    /// Adds a connection. The registry lists it until the guard is dropped.
    pub fn register(self: &Arc<Self>, id: u64, peer: SocketAddr, local: String) -> Guard {
        let now = instant();
        let shown = Shown {
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            user: "default".to_owned(),
            protocol: 2,
            command: "NULL",
            active: now,
            no_evict: false,
            no_touch: false,
            channels: 0,
            patterns: 0,
            shards: 0,
            readonly: false,
            sees_replica: None,
            caches: None,
            query_bytes: 0,
            output_bytes: 0,
            waiting: 0,
        };
        let (ended, is_monitor) = (AtomicBool::new(false), AtomicBool::new(false));
        let (shown, inbox, database) = (Mutex::new(shown), Arc::default(), AtomicU16::default());
        let blocked = Mutex::default();
        let client = Arc::new(Registered {
            id,
            peer,
            local,
            since: now,
            database,
            blocked,
            shown,
            ended,
            is_monitor,
            is_paused: AtomicBool::new(false),
            inbox,
        });
        self.open.lock().insert(id, Arc::clone(&client));
        Guard { clients: Arc::clone(self), client }
    }

    /// Returns the inbox of a connected client.
    pub fn inbox_of(&self, id: u64) -> Option<Arc<Inbox>> {
        self.open.lock().get(&id).map(|client| Arc::clone(&client.inbox))
    }

    /// Returns the line of CLIENT LIST for a client; empty if it has left.
    pub(super) fn line_of(&self, id: u64) -> String {
        let client = self.open.lock().get(&id).cloned();
        client.map(|client| client.line()).unwrap_or_default()
    }

    /// Returns all connected clients, oldest first.
    pub fn all(&self) -> Vec<Arc<Registered>> {
        self.open.lock().values().cloned().collect()
    }
}

/// A listed connection.
#[derive(Debug)]
pub struct Guard {
    clients: Arc<Clients>,
    client: Arc<Registered>,
}

impl std::ops::Deref for Guard {
    type Target = Registered;

    fn deref(&self) -> &Registered {
        &self.client
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.clients.open.lock().remove(&self.client.id);
        self.client.inbox.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registered(clients: &Arc<Clients>, id: u64) -> Guard {
        clients.register(id, "127.0.0.1:1".parse().unwrap(), "127.0.0.1:7900".to_owned())
    }

    #[test]
    fn a_client_is_listed_as_long_as_it_is_connected() {
        let clients = Arc::new(Clients::default());
        let (one, two) = (registered(&clients, 1), registered(&clients, 2));
        two.show(|shown| shown.name = "worker".to_owned());
        let lines: Vec<String> = clients.all().iter().map(|client| client.line()).collect();
        assert!(
            lines[0].starts_with("id=1 addr=127.0.0.1:1 ") && lines[1].contains(" name=worker "),
            "{lines:?}"
        );
        drop(one);
        assert_eq!(clients.all().len(), 1);
    }
}
