//! Counters of the network.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that only grows.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) calls_sent: Counter,
    pub(super) calls_lost: Counter,
    pub(super) calls_received: Counter,
    pub(super) bytes_sent: Counter,
    pub(super) bytes_received: Counter,
    pub(super) gossip_sent: Counter,
    pub(super) gossip_unheard: Counter,
    pub(super) gossip_received: Counter,
    pub(super) dials_failed: Counter,
}

/// Counters since the network started, and its present contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetStats {
    /// Peers connected now.
    pub peers: usize,
    /// Calls queued or unanswered now.
    pub calls_open: usize,
    /// Bytes of calls queued now.
    pub queued_bytes: usize,
    /// Calls written to a link.
    pub calls_sent: u64,
    /// Calls to peers whose link broke before the answer arrived; the peer may have executed them.
    pub calls_lost: u64,
    /// Calls received from peers.
    pub calls_received: u64,
    /// Bytes written to links, before encryption.
    pub bytes_sent: u64,
    /// Bytes read from links.
    pub bytes_received: u64,
    /// Gossip messages published.
    pub gossip_sent: u64,
    /// Gossip messages that this node sent while no peer was subscribed.
    pub gossip_unheard: u64,
    /// Gossip messages received.
    pub gossip_received: u64,
    /// Connections that could not be opened.
    pub dials_failed: u64,
}
