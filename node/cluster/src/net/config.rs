//! Settings and limits of the network.

use std::net::SocketAddr;

use caskade_base::identity::ClusterSecret;
use caskade_base::supervise::Supervisor;
use libp2p::identity::Keypair;

/// Limits of the memory that the network uses.
#[derive(Debug, Clone)]
pub struct NetLimits {
    /// Bytes queued for one peer and class, and bytes held of its calls and answers. One more message may
    /// exceed it. Further calls fail with `NotSent`.
    pub queue_bytes_max: usize,
    /// Calls queued or unanswered for one peer and class. Further ones fail with `NotSent`.
    pub queue_calls_max: usize,
    /// Open connections of all peers.
    pub connections_max: u32,
    /// Connections that others opened and that are not admitted yet. Beyond this number, the network closes
    /// one of them for each new one. It picks the oldest of the address that holds the most.
    pub admissions_max: u32,
}

impl Default for NetLimits {
    fn default() -> Self {
        Self {
            queue_bytes_max: 128 * 1024 * 1024,
            queue_calls_max: 65_536,
            connections_max: 4096,
            admissions_max: 512,
        }
    }
}

/// Settings of the network.
#[derive(Debug, Clone)]
pub struct NetworkConfig {
    /// Key of the node; the node's name derives from it.
    pub keypair: Keypair,
    /// Addresses to listen on; port 0 lets the operating system choose.
    pub listen: Vec<SocketAddr>,
    /// Secret that admits peers; `None` admits every node that has no secret either.
    pub secret: Option<ClusterSecret>,
    /// Whether to listen beyond loopback without a secret.
    pub insecure: bool,
    /// Limits of memory and connections.
    pub limits: NetLimits,
    /// Supervisor of the network's tasks.
    pub supervisor: Supervisor,
}

impl NetworkConfig {
    /// Creates settings with the default limits, which listen beyond loopback only with a secret.
    pub fn new(keypair: Keypair, listen: Vec<SocketAddr>, secret: Option<ClusterSecret>) -> Self {
        Self {
            keypair,
            listen,
            secret,
            insecure: false,
            limits: NetLimits::default(),
            supervisor: Supervisor::default(),
        }
    }

    /// Creates the settings of a network that listens nowhere, and dials under a random key.
    pub fn for_dialing(secret: Option<ClusterSecret>) -> Self {
        Self::new(Keypair::generate_ed25519(), Vec::new(), secret)
    }
}
