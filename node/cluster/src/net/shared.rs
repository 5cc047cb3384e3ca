//! State that the tasks of one network share: the links, the address book, and the back-off of each peer.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_base::id::NodeId;
use libp2p::Multiaddr;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};

use super::link::Link;
use super::observed::{Observed, Unresolved};
use super::stats::Counters;
use super::{Class, DialError, NetLimits, Refusals, Refused, Responder, address};

const BACK_OFF_FIRST_MS: u64 = 50;
/// Longest pause between two dials of a peer.
const BACK_OFF_MAX_MS: u64 = 2_000;

/// Maximum number of addresses tried for one peer.
const PEER_ADDRESSES_MAX: usize = 8;

/// Receiver of calls, gossip and connection changes. Network tasks call its methods, which must return
/// quickly.
pub trait Handler: Send + Sync + 'static {
    /// Receives a call of a peer. Calls of one peer and class arrive in their order. Must not block.
    ///
    /// The handler answers through `reply`, now or later. `body` shares its memory with other frames: copy it
    /// to keep it for long.
    fn on_call(&self, from: NodeId, class: Class, body: Bytes, reply: Responder);
    /// Receives a gossip message of `from`; the network has checked the signature.
    fn on_gossip(&self, from: NodeId, data: Vec<u8>);
    /// Reports that the first connection to a peer opened, or that the last one closed.
    fn on_peer(&self, peer: NodeId, connected: bool);
}

/// Request to the swarm task.
pub(super) enum Command {
    /// Connect to the node at this address.
    Dial { address: Multiaddr, reply: oneshot::Sender<Result<NodeId, DialError>> },
    /// Connect to this peer at one of these addresses, unless it is connected.
    Connect { node: NodeId, addresses: Vec<Multiaddr>, reply: oneshot::Sender<Result<(), String>> },
    /// Subscribe to a topic and publish to it.
    Subscribe(String),
    /// Publish a gossip message.
    Publish(Vec<u8>),
    /// Close the connections to a peer.
    Disconnect(NodeId),
}

/// A peer that this node has called.
pub(super) struct Peer {
    /// In the order of [`Class::ALL`].
    pub(super) links: [Arc<Link>; Class::ALL.len()],
}

impl Peer {
    pub(super) fn new(node: NodeId) -> Option<Self> {
        let peer = node.peer_id()?;
        Some(Self { links: Class::ALL.map(|class| Link::new(node, peer, class)) })
    }
}

/// Wait before the next attempt to connect to an unreachable peer.
#[derive(Debug)]
pub(super) struct BackOff {
    pub(super) until: Instant,
    pub(super) delay: Duration,
    pub(super) why: String,
}

/// State that the tasks of one network share.
pub(super) struct Shared {
    pub(super) local: NodeId,
    pub(super) handler: Arc<dyn Handler>,
    pub(super) limits: NetLimits,
    pub(super) pool: Arc<caskade_base::pool::Pool>,
    pub(super) counters: Counters,
    pub(super) refusals: Arc<Refusals>,
    pub(super) started: Instant,
    pub(super) runtime: tokio::runtime::Handle,
    pub(super) control: libp2p_stream::Control,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) stopped: AtomicBool,
    pub(super) peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    pub(super) book: Mutex<HashMap<NodeId, Vec<String>>>,
    pub(super) back_offs: Mutex<HashMap<NodeId, BackOff>>,
    pub(super) connected: RwLock<HashSet<NodeId>>,
    pub(super) observed: Observed,
    pub(super) unresolved: Unresolved,
    pub(super) listening: RwLock<Vec<SocketAddr>>,
}

impl Shared {
    /// Counts a rejection, and logs it at most once in `LOG_PAUSE_MS` for each kind.
    pub(super) fn refuse(&self, refused: Refused, from: &dyn std::fmt::Display, why: &dyn std::fmt::Display) {
        self.refusals.note(refused, self.now_ms(), from, why);
    }

    /// Returns the milliseconds since the start of the network.
    pub(super) fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Connects to a peer by the address book, unless it is connected or its back-off has not expired.
    pub(super) async fn connect(&self, node: NodeId) -> Result<(), String> {
        if self.connected.read().contains(&node) {
            return Ok(());
        }
        self.check_back_off(node)?;
        let known = self.book.lock().get(&node).cloned().unwrap_or_default();
        let mut addresses = Vec::new();
        let mut failure = format!("no address of {node} is known");
        for text in known.iter().take(PEER_ADDRESSES_MAX) {
            match address::resolve(text).await {
                Ok(found) => addresses.extend(found),
                Err(error) => {
                    if let address::AddressError::Unresolved(why) = &error {
                        self.unresolved.log(text, why);
                    }
                    failure = format!("the address {text} of {node} cannot be used: {error}");
                }
            }
        }
        addresses.extend(self.observed_addresses(node, &addresses));
        if addresses.is_empty() {
            return Err(self.fail_connect(node, failure));
        }
        let (reply, connected) = oneshot::channel();
        let gone = |_| "this node's network is shut down".to_owned();
        self.commands.send(Command::Connect { node, addresses, reply }).await.map_err(|_| gone(()))?;
        connected.await.map_err(|_| gone(()))?
    }

    /// Returns the observed IP address of a peer with the ports that it announces, without those in `known`.
    pub(super) fn observed_addresses(&self, node: NodeId, known: &[Multiaddr]) -> Vec<Multiaddr> {
        let Some(ip) = self.observed.of(node) else { return Vec::new() };
        let mut found: Vec<Multiaddr> = Vec::new();
        for port in known.iter().filter_map(address::socket_addr).map(|addr| addr.port()) {
            let addr = address::multiaddr(SocketAddr::new(ip, port));
            if !known.contains(&addr) && !found.contains(&addr) && found.len() < PEER_ADDRESSES_MAX {
                found.push(addr);
            }
        }
        found
    }

    pub(super) fn check_back_off(&self, node: NodeId) -> Result<(), String> {
        let back_offs = self.back_offs.lock();
        let Some(back_off) = back_offs.get(&node) else {
            return Ok(());
        };
        let left = back_off.until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        Err(format!("{} (tried again in {} ms)", back_off.why, left.as_millis()))
    }

    /// Records that a peer could not be reached, and doubles the wait before the next attempt.
    pub(super) fn fail_connect(&self, node: NodeId, why: String) -> String {
        self.counters.dials_failed.add(1);
        let mut back_offs = self.back_offs.lock();
        let delay = back_offs.get(&node).map_or(Duration::from_millis(BACK_OFF_FIRST_MS), |last| {
            (last.delay * 2).min(Duration::from_millis(BACK_OFF_MAX_MS))
        });
        back_offs.insert(node, BackOff { until: Instant::now() + delay, delay, why: why.clone() });
        why
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        if let Some(peer) = self.peers.read().get(&node) {
            return Some(Arc::clone(peer));
        }
        let mut peers = self.peers.write();
        if let Some(peer) = peers.get(&node) {
            return Some(Arc::clone(peer));
        }
        let peer = Arc::new(Peer::new(node)?);
        peers.insert(node, Arc::clone(&peer));
        Some(peer)
    }
}
