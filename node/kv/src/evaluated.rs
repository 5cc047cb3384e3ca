//! A transaction that was evaluated without locks, on the node of its primary: [`Evaluated`].

use bytes::Bytes;

use crate::Share;

/// The writes of a transaction in one partition, and the conditions under which its primary orders them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evaluated {
    /// All keys that it has declared or used, with the versions of their records; 0: the key had no value.
    pub read: Vec<(Bytes, u64)>,
    /// The term of an unpublished write that it has to follow.
    pub follows_term: Option<u32>,
    /// Its writes and events.
    pub share: Share,
}

impl Evaluated {
    /// Returns the keys that it has declared or used.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.read.iter().map(|(key, _)| key)
    }
}
