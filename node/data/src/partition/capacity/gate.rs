//! The limits of the node, as a primary sees them under its lock.

use caskade_api::capacity::Policy;
use caskade_engine::spaces::Database;
use caskade_kv::Failure;

/// Reason why a database cannot grow now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// The node has used up its allowance, and expects another.
    Wait,
    /// The write fails.
    Refuse(Failure),
}

/// The limits of the stored databases, and the sizes of the published records.
pub(crate) trait Gate {
    /// Returns the policy of a database; `None` if it has no limit.
    fn policy(&self, database: Database) -> Option<Policy>;

    /// Takes bytes from this node's allowance for a database. `now_ms` is a reading of the monotonic clock.
    fn take(&self, database: Database, bytes: u64, now_ms: u64) -> Result<(), Denial>;

    /// Returns the bytes of the published record of a key; 0 unless it is live. Reads no file.
    fn live_bytes(&self, key: &[u8]) -> u64;

    /// Returns whether the published record of a key has this version. Reads no file.
    fn has_version(&self, key: &[u8], version: u64) -> bool;
}
