//! The terms in which a primary asks its node for disk space.

use std::fmt::Debug;
use std::sync::Arc;

/// The disk space that a write needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The write has only tombstones, or removes pages.
    Nothing,
    /// It adds no data, and has small values. It passes until only the reserve for deletions is left.
    Little,
    /// It adds no data, and has large values. It passes down to half of the minimum: merges need the rest.
    Much,
    /// It adds data, and passes down to the minimum.
    Data,
}

/// Disk space that the node keeps for a share until this value is dropped.
pub(crate) type KeptRoom = Arc<dyn Debug + Send + Sync>;
