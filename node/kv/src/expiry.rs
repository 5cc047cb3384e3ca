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

/// A moment as a client names it. Only the primary converts it to cluster time, when it orders the write. The
/// clock of the entry node has no influence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deadline {
    /// Unix time, in milliseconds.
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

/// The milliseconds by which Unix time, which clients see, is ahead of cluster time, which records hold. It
/// is 0 unless the wall clocks were set while the cluster ran; see `docs/cluster-time.md`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Correction(pub i64);

impl Correction {
    /// No difference.
    pub const NONE: Self = Self(0);

    /// Returns the correction that takes this one back.
    #[must_use]
    pub fn reversed(self) -> Self {
        Self(self.0.saturating_neg())
    }

    /// Returns the Unix time of a cluster time. 0 means "none" and stays, and no other time becomes 0.
    #[inline]
    pub fn to_unix_ms(self, cluster_ms: u64) -> u64 {
        if self == Self::NONE || cluster_ms == 0 {
            return cluster_ms;
        }
        cluster_ms.saturating_add_signed(self.0).clamp(1, Deadline::AT_MS_MAX)
    }

    /// Does the opposite.
    #[inline]
    pub fn to_cluster_ms(self, unix_ms: u64) -> u64 {
        self.reversed().to_unix_ms(unix_ms)
    }

    /// Returns the cluster time of the deadline of a write that is ordered at the cluster time `now_ms`.
    #[inline]
    pub fn expiry_ms(self, deadline: Deadline, now_ms: u64) -> u64 {
        match deadline {
            Deadline::At(unix_ms) => self.to_cluster_ms(unix_ms),
            Deadline::In(_) => deadline.at_ms(now_ms),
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
