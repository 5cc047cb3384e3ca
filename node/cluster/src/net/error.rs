//! Failures to start the network and to connect to a node.

use std::net::SocketAddr;

/// Reason why [`Network::dial`](super::Network::dial) connected to no node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DialError {
    /// The node at the address has another cluster secret, or only one of the two nodes has a secret.
    #[error(
        "the node at this address and this node do not have the same cluster secret: give both the same \
         --cluster-secret-file"
    )]
    SecretRefused,
    /// The address is one of this node.
    #[error("the address is this node's own")]
    Itself,
    /// Nothing answers at the address, or something that is no node of this protocol version.
    #[error("not reachable: {0}")]
    Unreachable(String),
    /// The text is neither `HOST:PORT` nor a multiaddr over TCP.
    #[error("neither HOST:PORT nor a multiaddr such as /ip4/10.0.0.1/tcp/7901")]
    BadAddress,
}

/// Reason why the network did not start.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// Another process listens on the address.
    #[error(
        "the peer address {0} is in use: is this node running already? Stop the other process or choose \
         another --peer-listen"
    )]
    AddressInUse(SocketAddr),
    /// The operating system refused to listen on the address.
    #[error(
        "cannot listen for peers on {address}: {reason}; choose an address of this machine with --peer-listen"
    )]
    Listen {
        /// The address to listen on.
        address: SocketAddr,
        /// The error of the operating system.
        reason: String,
    },
    /// Without a secret, everyone who reaches the address becomes a peer.
    #[error(
        "a node without a cluster secret must not listen for peers on {0}, which other machines can reach: \
         give --cluster-secret-file, listen on 127.0.0.1, or give --insecure"
    )]
    Insecure(SocketAddr),
    /// The key is not an ed25519 key, or libp2p rejects the settings.
    #[error("cannot set up the peer network: {0}")]
    Setup(String),
}
