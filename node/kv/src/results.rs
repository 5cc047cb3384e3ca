//! Results that the data plane returns to the front ends: of an operation, and of a scan.

use bytes::Bytes;

use super::{Failure, Outcome};

/// Result of an operation.
pub type Answer = Result<Outcome, Failure>;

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
