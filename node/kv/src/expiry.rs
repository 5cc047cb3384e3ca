//! The expiry that an action gives a key. Nodes exchange these enumerations in bincode: after the first
//! release, new variants are added at their end.

use caskade_engine::expiry;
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

/// A moment as a client names it. Only the primary converts it to an expiry, when it orders the write. The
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

/// The relation of Unix time, which clients see, to cluster time; see `docs/protocol.md#cluster-time`.
///
/// A stored expiry is a cluster time if it was given as a TTL, and else [absolute](caskade_engine::expiry).
/// So no code may compare one before it has passed [`Correction::due_ms`] or [`Correction::to_unix_ms`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Correction {
    /// The milliseconds by which Unix time is ahead; 0 unless the wall clocks were set while the cluster ran.
    pub ahead_ms: i64,
    /// Whether new expiries may be absolute. Nodes of peer protocol 6 would never let them pass.
    pub stores_absolute: bool,
}

impl Correction {
    /// One clock, whose times are stored as they are.
    pub const NONE: Self = Self { ahead_ms: 0, stores_absolute: false };

    /// Returns the Unix time of a cluster time, or of a stored expiry. Only 0, which means "none", gives 0.
    #[inline]
    pub fn to_unix_ms(self, cluster_ms: u64) -> u64 {
        expiry::unix_ms(cluster_ms).unwrap_or_else(|| shifted(cluster_ms, self.ahead_ms))
    }

    /// Returns the cluster time of a Unix time.
    #[inline]
    pub fn to_cluster_ms(self, unix_ms: u64) -> u64 {
        shifted(unix_ms, self.ahead_ms.saturating_neg())
    }

    /// Returns the expiry to store for a Unix time.
    #[inline]
    pub fn absolute(self, unix_ms: u64) -> u64 {
        let absolute = expiry::absolute(unix_ms).filter(|_| self.stores_absolute);
        absolute.unwrap_or_else(|| self.to_cluster_ms(unix_ms.min(Deadline::AT_MS_MAX)))
    }

    /// Returns the expiry to store for the deadline of a write that is ordered at the cluster time `now_ms`.
    #[inline]
    pub fn expiry_ms(self, deadline: Deadline, now_ms: u64) -> u64 {
        match deadline {
            Deadline::At(unix_ms) => self.absolute(unix_ms),
            Deadline::In(_) => deadline.at_ms(now_ms),
        }
    }

    /// Returns the cluster time of a stored expiry.
    #[inline]
    pub fn due_ms(self, expiry_ms: u64) -> u64 {
        expiry::due_ms(expiry_ms, self.ahead_ms)
    }

    /// Returns whether a stored expiry has passed at a cluster time.
    #[inline]
    pub fn has_expired(self, expiry_ms: u64, now_ms: u64) -> bool {
        expiry::has_passed(expiry_ms, now_ms, self.ahead_ms)
    }
}

/// The top 16 bits of a Unix time in a record of `CASK.*` that stands for a relative expiry.
const RELATIVE_MARK: u64 = 0x4A5C << 48;
const TIME_MASK: u64 = (1 << 48) - 1;

/// Marks the Unix time of a relative expiry, so that it is relative again when it returns to a node.
pub fn marked_relative(unix_ms: u64) -> u64 {
    if (1..=TIME_MASK).contains(&unix_ms) { RELATIVE_MARK | unix_ms } else { unix_ms }
}

/// Returns the Unix time of an expiry in a record of `CASK.*`, [marked](marked_relative) or not.
pub fn unmarked(expiry: u64) -> u64 {
    if expiry & !TIME_MASK == RELATIVE_MARK { expiry & TIME_MASK } else { expiry }
}

#[inline]
fn shifted(time_ms: u64, by_ms: i64) -> u64 {
    if by_ms == 0 || time_ms == 0 {
        return time_ms;
    }
    time_ms.saturating_add_signed(by_ms).clamp(1, Deadline::AT_MS_MAX)
}

/// Flags and expiry of a key that an action creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fresh {
    /// Initial flags.
    pub user_flags: u64,
    /// Initial expiry.
    pub expiry: ExpiryPolicy,
}
