//! The peer network: calls between nodes, gossip, and the set of connected peers.
//!
//! It uses libp2p: TCP, Noise, the admission by cluster secret ([`admission`]), yamux. One task runs the
//! swarm and never blocks. Each pair of nodes has one link per [`Class`] and direction ([`link`],
//! [`answer`]).
//!
//! Guarantees: the network writes calls of one class to one peer in the order they were made. The peer
//! handles the calls of one substream in that order. Every call ends exactly once. Every queue is bounded.
//! A connection on which the peer stops answering is closed ([`Silence`]).
//!
//! No guarantees: a peer may or may not have handled a call that ended as [`CallError::Lost`]; a gossip
//! message may be lost. Leases detect failures, not the network: a closed connection is only a hint.

mod address;
mod admission;
mod answer;
mod call;
mod config;
mod cork;
mod error;
#[cfg(any(test, feature = "internals"))]
pub mod fuzz;
mod gathered;
pub mod gossip;
mod intake;
mod link;
mod muxer;
mod observed;
mod peers;
mod pending_admissions;
mod refusals;
pub mod secret_pair;
mod shared;
mod silence;
mod stats;
mod swarm;
mod tls;
mod watched;
mod windows;
pub mod wire;

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::BoxFuture;
use libp2p::PeerId;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

pub use self::address::{is_address, socket_addrs};
pub use self::answer::Responder;
pub use self::call::{CallError, Class};
pub use self::config::{NetLimits, NetworkConfig};
pub use self::error::{DialError, NetError};
pub use self::gossip::GOSSIP_BYTES_MAX;
use self::link::Link;
pub use self::peers::{Done, Peers, Transport};
pub use self::refusals::{LOG_PAUSE_MS, Refusals, Refused};
pub use self::shared::Handler;
use self::shared::{Command, Shared};
pub use self::silence::Silence;
pub use self::stats::NetStats;
pub use self::swarm::try_bind;
use caskade_base::id::NodeId;

/// Stops the network's tasks when the last [`Network`] is dropped.
struct Stopper {
    stop: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Stopper {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

/// This node's end of the peer network. Clones share one network, which stops when the last clone is dropped.
#[derive(Clone)]
pub struct Network {
    shared: Arc<Shared>,
    stopper: Arc<Stopper>,
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Network").field("local", &self.shared.local).finish_non_exhaustive()
    }
}

impl Network {
    /// Starts the network, and returns once it listens. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When an address is in use, is not of this machine, or is open to other machines without a secret.
    pub async fn start(config: NetworkConfig, handler: Arc<dyn Handler>) -> Result<Self, NetError> {
        Self::start_with_backlog(config, handler, i32::MAX.unsigned_abs()).await
    }

    /// Starts the network as [`Self::start`] does. At most `backlog` connections wait at each address, or
    /// fewer if the system allows only these.
    ///
    /// # Errors
    /// Those of [`Self::start`].
    pub async fn start_with_backlog(
        config: NetworkConfig,
        handler: Arc<dyn Handler>,
        backlog: u32,
    ) -> Result<Self, NetError> {
        Self::start_within(config, handler, backlog, Arc::default()).await
    }

    /// Does the same for a node with this pool of memory.
    ///
    /// # Errors
    /// Those of [`Self::start`].
    pub async fn start_within(
        config: NetworkConfig,
        handler: Arc<dyn Handler>,
        backlog: u32,
        pool: Arc<caskade_base::pool::Pool>,
    ) -> Result<Self, NetError> {
        swarm::start(config, handler, backlog, pool).await
    }

    /// Returns the peers that this network reaches.
    pub fn peers(&self) -> Peers {
        Peers::new(Arc::new(self.clone()))
    }

    /// Returns the id of this node.
    pub fn local(&self) -> NodeId {
        self.shared.local
    }

    /// Returns the addresses that the network listens on, with the ports the operating system chose. An
    /// unspecified address is replaced by those of the machine's interfaces.
    pub fn listen_addrs(&self) -> Vec<SocketAddr> {
        self.shared.listening.read().clone()
    }

    /// Connects to the node at `addr` (`HOST:PORT` or a multiaddr), and returns its id.
    ///
    /// # Errors
    /// See [`DialError`]. If a name has several addresses: [`DialError::SecretRefused`] if one address gave
    /// it, else the last error.
    pub async fn dial(&self, addr: &str) -> Result<NodeId, DialError> {
        let addresses = address::resolve(addr).await.map_err(|error| match error {
            address::AddressError::Bad => DialError::BadAddress,
            address::AddressError::Unresolved(why) => {
                self.shared.unresolved.log(addr, &why);
                DialError::Unreachable(why)
            }
        })?;
        let mut failure = DialError::BadAddress;
        for address in addresses {
            let (reply, outcome) = oneshot::channel();
            let gone = || DialError::Unreachable("this node's network is shut down".to_owned());
            self.shared.commands.send(Command::Dial { address, reply }).await.map_err(|_| gone())?;
            match outcome.await.map_err(|_| gone())? {
                Ok(node) => return Ok(node),
                Err(DialError::SecretRefused) => failure = DialError::SecretRefused,
                Err(_) if failure == DialError::SecretRefused => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Subscribes to a gossip topic; later messages are also published to it.
    pub fn subscribe(&self, topic: &str) {
        self.command(Command::Subscribe(topic.to_owned()));
    }

    /// Returns the peers that are connected now.
    pub fn connected(&self) -> Vec<NodeId> {
        self.shared.connected.read().iter().copied().collect()
    }

    /// Returns whether this node has a connection to a peer.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.shared.connected.read().contains(&peer)
    }

    /// Returns whether the last attempt to connect to a peer of the address book failed.
    pub fn misses_peers(&self) -> bool {
        let book = self.shared.book.lock();
        let back_offs = self.shared.back_offs.lock();
        back_offs.keys().any(|node| book.contains_key(node))
    }

    fn command(&self, command: Command) -> bool {
        let taken = self.shared.commands.try_send(command);
        // A closed queue is no trouble: the node stops, or its supervisor reports the end of the network.
        if taken.is_err() && !self.shared.commands.is_closed() {
            tracing::warn!("the peer network's command queue is full; the command is dropped");
        }
        taken.is_ok()
    }
}

impl Transport for Network {
    fn push_call(&self, to: NodeId, class: Class, body: Bytes, done: Done) {
        let refuse = |done: Done, why: &str| done.finish(Err(CallError::NotSent(why.to_owned())));
        if self.shared.stopped.load(Ordering::Relaxed) {
            return refuse(done, "this node's network is shut down");
        }
        if to == self.shared.local {
            return refuse(done, "a node cannot call itself");
        }
        match self.shared.peer(to) {
            Some(peer) => {
                let [control, requests, replication, bulk] = &peer.links;
                let link = match class {
                    Class::Control => control,
                    Class::Requests => requests,
                    Class::Replication => replication,
                    Class::Bulk => bulk,
                };
                link.push(&self.shared, body, done);
            }
            None => refuse(done, "the peer's name is not a valid key"),
        }
    }

    fn set_peers(&self, peers: HashMap<NodeId, Vec<String>>) {
        let mut book = self.shared.book.lock();
        if *book == peers {
            return;
        }
        self.shared
            .back_offs
            .lock()
            .retain(|node, _| peers.contains_key(node) && peers.get(node) == book.get(node));
        self.shared
            .peers
            .write()
            .retain(|node, peer| peers.contains_key(node) || peer.links.iter().any(|link| !link.is_idle()));
        self.shared.observed.retain(|node| peers.contains_key(node));
        *book = peers;
    }

    fn observed(&self, peer: NodeId) -> Option<IpAddr> {
        self.shared.observed.of(peer)
    }

    fn publish(&self, data: Vec<u8>) -> bool {
        data.len() <= GOSSIP_BYTES_MAX && self.command(Command::Publish(data))
    }

    fn disconnect(&self, peer: NodeId) {
        self.command(Command::Disconnect(peer));
    }

    fn stats(&self) -> NetStats {
        let shared = &self.shared;
        let links: Vec<Arc<Link>> =
            shared.peers.read().values().flat_map(|peer| peer.links.iter().cloned()).collect();
        let counters = &shared.counters;
        NetStats {
            peers: shared.connected.read().len(),
            calls_open: links.iter().map(|link| link.open_calls()).sum(),
            queued_bytes: links.iter().map(|link| link.queued_bytes()).sum(),
            calls_sent: counters.calls_sent.get(),
            calls_lost: counters.calls_lost.get(),
            calls_received: counters.calls_received.get(),
            bytes_sent: counters.bytes_sent.get(),
            bytes_received: counters.bytes_received.get(),
            gossip_sent: counters.gossip_sent.get(),
            gossip_unheard: counters.gossip_unheard.get(),
            gossip_received: counters.gossip_received.get(),
            dials_failed: counters.dials_failed.get(),
        }
    }

    fn pool(&self) -> Arc<caskade_base::pool::Pool> {
        Arc::clone(&self.shared.pool)
    }

    fn refusals(&self) -> Arc<Refusals> {
        Arc::clone(&self.shared.refusals)
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        let network = self.clone();
        Box::pin(async move {
            network.shared.stopped.store(true, Ordering::Relaxed);
            network.stopper.stop.send_replace(true);
            let tasks = std::mem::take(&mut *network.stopper.tasks.lock());
            for task in tasks {
                // The network is stopped also after a panic of a task.
                let _ = task.await;
            }
        })
    }
}

/// Returns the id of the node that a libp2p peer id names.
fn node_of(peer: &PeerId) -> Option<NodeId> {
    NodeId::from_peer_id(peer)
}
