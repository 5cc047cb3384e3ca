//! Commands as pure functions of their arguments and a view of keys.
//!
//! A [`Call`] is a step of a transaction, so the primary, scripts and the two-phase commit evaluate it like
//! every step. Invariants: a function that stops has changed nothing. Equal calls, keys and time give
//! equal results.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::collection::PAGE_BYTES;
use super::outcome::{ActionError, Reply};
use super::view::View;

/// A command. Its arguments begin with its name, and fit its arity.
pub type Function = fn(&[Bytes], &mut View<'_>) -> Result<Reply, Stop>;

/// The lookup of a [`Function`] by the lower-case name of its command.
pub type Functions = fn(&[u8]) -> Option<Function>;

/// A command with its arguments. Protocol 2.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The lower-case name, and the arguments.
    pub args: Vec<Bytes>,
    /// Positions among the arguments of the keys that the command may use.
    pub key_places: Vec<u32>,
    /// Whether it may change them.
    pub writes: bool,
    /// Cluster time that the command sees, in milliseconds since 1970; `None`: that of its evaluation. A
    /// script sets it, so that the primary computes the same result as the script has seen.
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

/// Reason why a command has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// An error reply, code first.
    #[error("{0}")]
    Error(Cow<'static, str>),
    /// The view lacks the record of this key.
    #[error("ERR the command needs a key that is not among its arguments; nothing was changed")]
    Missing(Bytes),
    /// A head or a page is absent or is not what its collection names.
    #[error(
        "a page of this collection is lost or damaged; nothing was changed; restore the key from a backup"
    )]
    Damaged,
}

impl From<&'static str> for Stop {
    fn from(text: &'static str) -> Self {
        Self::Error(text.into())
    }
}

impl From<String> for Stop {
    fn from(text: String) -> Self {
        Self::Error(text.into())
    }
}

impl Stop {
    /// Returns Redis's error for a key of another type.
    pub fn wrong_type() -> Self {
        format!("WRONGTYPE {}", ActionError::WrongType).into()
    }

    /// Returns the error of a command that would read, return or write more than one command may.
    pub fn too_large() -> Self {
        "ERR the command would read, return or store too many elements at once; nothing was changed; \
         work in ranges, or with HSCAN, SSCAN and ZSCAN"
            .into()
    }
}

impl Call {
    /// Returns the keys that the command may use.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.key_places.iter().filter_map(|place| self.args.get(*place as usize))
    }

    /// Returns the bytes of its arguments.
    pub(super) fn bytes(&self) -> u64 {
        self.args.iter().map(|arg| arg.len() as u64).sum()
    }
}
