//! The report that a node gossips about itself: liveness and load, never ownership.

use caskade_api::{NodeRow, Task};
use caskade_base::id::ClusterId;
use caskade_engine::spaces::Database;
use serde::{Deserialize, Serialize};

use super::Announcement;

/// Largest report that a node accepts, in bytes.
pub const REPORT_BYTES_MAX: usize = 256 << 10;

/// One node's report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The cluster to which the node belongs or wants to belong.
    pub cluster_id: ClusterId,
    /// Identity and addresses of the node, which a coordinator needs to admit it.
    pub announcement: Announcement,
    /// Hash of the node's ring.
    pub ring_hash: u64,
    /// Load and figures of the node.
    pub row: NodeRow,
    /// Copies that the node is making.
    pub tasks: Vec<Task>,
}

/// The size of one copy of a database that is kept together. From version 4 of the peer protocol on, its
/// primary sends it behind each report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HomeSize {
    /// The stored database.
    pub stored: Database,
    /// Its live keys.
    pub keys: u64,
    /// Their bytes, and those of all pages of the partition.
    pub bytes: u64,
}
