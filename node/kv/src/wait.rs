//! Wake-up conditions of blocked clients, and their reports to a key's primary.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::collection::Kind;

/// Name of the function that puts the elements of a pop back. Its arguments are the key, the command that
/// adds them, and the texts of the pop's reply. No client can name it.
pub const RETURN_FUNCTION: &str = "return of a pop";

/// The change of a key that may end a wait. Clients that want the same of a key form a *line*.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Wanted {
    /// An element of a list.
    List,
    /// A member of a sorted set.
    SortedSet,
    /// An entry of a stream for the group of this name, or the end of that group.
    Group(Bytes),
    /// An entry of a stream, which all clients of the line get.
    Entries,
}

impl Wanted {
    /// Returns whether a key with these flags may have it; `None`: the key is absent.
    pub fn may_be_in(&self, user_flags: Option<u64>) -> bool {
        let kind = user_flags.and_then(Kind::of);
        match self {
            Self::List => kind == Some(Kind::List),
            Self::SortedSet => kind == Some(Kind::SortedSet),
            Self::Entries => kind == Some(Kind::Stream),
            Self::Group(_) => true,
        }
    }
}

/// The state of a line on an entry node, as the key's primary learns it. Protocol 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The stored key.
    pub key: Bytes,
    /// The change that its clients wait for.
    pub wanted: Wanted,
    /// The version of the key in which they found nothing; 0 stands for an absent key.
    pub seen: Option<u64>,
    /// Cluster time at which its oldest client began to wait; `None`: it has no client.
    pub since_ms: Option<u64>,
}
