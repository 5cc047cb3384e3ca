//! The limits on the size of databases, and their use (docs/data.md#caches).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The behaviour of a database at its limit. Nodes store the position of a variant, so new ones come last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// Rejects the writes that add data.
    #[default]
    #[serde(rename = "noeviction")]
    NoEviction,
    /// Evicts the keys that were not used recently.
    AllkeysLru,
    /// Evicts those of them that have an expiry. Without any, it rejects the writes that add data.
    VolatileLru,
}

impl Policy {
    /// Returns its name in Redis.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllkeysLru => "allkeys-lru",
            Self::VolatileLru => "volatile-lru",
        }
    }

    /// Returns whether it evicts any key.
    pub fn evicts(self) -> bool {
        self != Self::NoEviction
    }

    /// Returns whether it may evict a key with an expiry, or one without.
    pub fn may_evict(self, expires: bool) -> bool {
        self == Self::AllkeysLru || self == Self::VolatileLru && expires
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Policy {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        let mut all = [Self::NoEviction, Self::AllkeysLru, Self::VolatileLru].into_iter();
        all.find(|policy| policy.name().eq_ignore_ascii_case(name))
            .ok_or("the policy must be allkeys-lru, volatile-lru or noeviction")
    }
}

/// The limit of one database, in `CASK.DATABASES LIMITS` and `CASK.STATUS`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseLimit {
    /// Number of the database.
    pub database: u16,
    /// Limit of the live bytes of one copy of its keys.
    pub limit_bytes: u64,
    /// Its behaviour at the limit.
    pub policy: Policy,
    /// These bytes at the coordinator's last count; `None` until the asked node has received a count.
    pub used_bytes: Option<u64>,
    /// Keys that all nodes have evicted, each since its start.
    pub evicted_keys: u64,
    /// Those of them that the asked node has evicted.
    pub evicted_here: u64,
    /// Whether the database rejects the writes that add data.
    pub is_full: bool,
}

/// Smallest limit of a database, in bytes. A lower number probably lacks its unit, and would empty a cache.
// docs/limits.md#collections-and-databases: Smallest size limit of a database | error
pub const LIMIT_BYTES_MIN: u64 = 64 << 10;

/// Parses the size of a limit, such as `20G`.
///
/// # Errors
/// The text is no size, or a size below [`LIMIT_BYTES_MIN`].
pub fn read_limit(text: &str) -> Result<u64, String> {
    crate::read_size(text).filter(|bytes| *bytes >= LIMIT_BYTES_MIN).ok_or_else(|| {
        let least = crate::show_size(LIMIT_BYTES_MIN);
        format!("the limit must be off, or a size of at least {least}, such as 1500M or 1.5G")
    })
}
