//! Results that the data plane returns to the front ends: of an operation, of a look at keys, of a scan.

use bytes::Bytes;

use super::{Entry, Failure, Outcome};

/// Result of an operation.
pub type Answer = Result<Outcome, Failure>;

/// The newest states of keys, published or pending, as the primary of their partition sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Newest {
    /// The keys with their entries; `None`: the key is absent.
    pub entries: Vec<(Bytes, Option<Entry>)>,
    /// Whether a state is pending. Nothing that depends on it may be revealed before a transaction that
    /// watches the versions is answered (rule R6).
    pub is_pending: bool,
}

/// The largest cursor of a scan over all keys. Larger numbers are not exact in a double, in which clients in
/// JavaScript and PHP keep cursors.
pub const CURSOR_MAX: u64 = (1 << 53) - 1;

/// One page of a scan over all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// Cursor of the next page, at most [`CURSOR_MAX`]; 0: the scan is complete.
    pub next: u64,
    /// Live keys, in unspecified order.
    pub keys: Vec<Bytes>,
}
