//! The expiry that an action gives a key. Nodes exchange these enumerations in bincode: after the first
//! release, new variants are added at their end.

use serde::{Deserialize, Serialize};

/// Effect of a write on the key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryPolicy {
    /// The key will not expire.
    Clear,
    /// The key keeps the expiry it has (KEEPTTL).
    Keep,
    /// The key expires at this moment.
    Until(Deadline),
}

/// A moment of cluster time, absolute or relative. Only the primary converts it to absolute time, when it
/// orders the write. The clock of the entry node has no influence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deadline {
    /// Milliseconds since 1970.
    At(u64),
    /// Milliseconds after the write is ordered.
    In(u64),
}

impl Deadline {
    /// Latest expiry of a record, in milliseconds since 1970: answers carry it as a signed integer.
    const AT_MS_MAX: u64 = i64::MAX as u64;

    /// Returns the deadline of a write that is ordered at `now_ms`, in milliseconds since 1970.
    #[inline]
    pub fn at_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::At(at_ms) => at_ms,
            Self::In(length_ms) => now_ms.saturating_add(length_ms).min(Self::AT_MS_MAX),
        }
    }
}

/// Flags and expiry of a key that an action creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fresh {
    /// Initial flags.
    pub user_flags: u64,
    /// Initial expiry.
    pub expiry: ExpiryPolicy,
}
