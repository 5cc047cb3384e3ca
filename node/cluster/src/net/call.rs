//! The classes of calls between nodes, and the ways in which a call fails.

use libp2p::StreamProtocol;

/// Purpose of a call. Each class has its own substream, so that no class waits behind another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Class {
    /// Topology, leases, joining: small and urgent.
    Control,
    /// Client requests, forwarded to primaries.
    Requests,
    /// Records from primaries to replicas.
    Replication,
    /// Copies of partitions.
    Bulk,
}

impl Class {
    /// Every class.
    pub const ALL: [Self; 4] = [Self::Control, Self::Requests, Self::Replication, Self::Bulk];

    pub(super) fn protocol(self) -> StreamProtocol {
        StreamProtocol::new(match self {
            Self::Control => "/caskade/link/1/control",
            Self::Requests => "/caskade/link/1/requests",
            Self::Replication => "/caskade/link/1/replication",
            Self::Bulk => "/caskade/link/1/bulk",
        })
    }
}

/// Outcome of a call that got no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No byte of the call reached the peer: the caller can safely call again.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The connection broke, or the peer dropped the call: the peer may have handled it.
    #[error("sent, but the answer is lost: {0}")]
    Lost(String),
}
