//! Commands as pure functions of their arguments and a view of keys.
//!
//! A [`Call`] is a step of a transaction, so the primary, scripts and the two-phase commit evaluate it like
//! every step. Invariants: a function that stops has changed nothing. Equal calls, keys and time give
//! equal results.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collection::PAGE_BYTES;

/// A command with its arguments. Protocol 2.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The lower-case name, and the arguments.
    pub args: Vec<Bytes>,
    /// Positions among the arguments of the keys that the command may use.
    pub key_places: Vec<u32>,
    /// Whether it may change them.
    pub writes: bool,
    /// Cluster time that the command sees, in milliseconds since 1970; `None`: that of its evaluation. Only
    /// the scripts of a node of 0.5.0 set it.
    pub now_ms: Option<u64>,
    /// Origin of the command's random numbers.
    pub seed: u64,
    /// Settings of the entry node.
    pub tuning: Tuning,
}

/// The settings that commands depend on. They travel with a call, so that all its evaluations agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tuning {
    /// Size up to which the leaves of trees are filled, bytes. A tree may have pages of any size.
    pub page_bytes: u32,
    /// Redis's `stream-node-max-entries`: the step of an approximate trim.
    pub stream_node_entries: u32,
}

impl Default for Tuning {
    fn default() -> Self {
        Self { page_bytes: PAGE_BYTES, stream_node_entries: 100 }
    }
}

impl Call {
    /// Returns the keys that the command may use.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.key_places.iter().filter_map(|place| self.args.get(*place as usize))
    }

    /// Returns the cluster time that it sees in an evaluation at this time.
    pub(super) fn time_ms(&self, now_ms: u64) -> u64 {
        self.now_ms.unwrap_or(now_ms)
    }

    /// Returns the bytes of its arguments.
    pub(super) fn bytes(&self) -> u64 {
        self.args.iter().map(|arg| arg.len() as u64).sum()
    }
}
