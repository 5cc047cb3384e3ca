//! The nearness of a node to its limits, and the room that it has for further copies. Pure.

use serde::{Deserialize, Serialize};

/// Memory that the index needs for one record, with a margin, in bytes.
pub const RECORD_MEMORY_BYTES: u64 = 40;
/// Time for which a crash counts as recent, in seconds.
pub const RECENT_CRASH_S: u64 = 900;

/// Percentage of the limit up to which copies that return may add keys.
const RETURN_PERCENT: u64 = 95;

/// The remedy for a node that is short of memory.
pub const FREE_MEMORY: &str = "delete keys, add a node, or restart the node with more memory (memory_limit)";
/// The remedy for copies that do not fit.
pub const MAKE_ROOM: &str = "delete keys, add a node, or give the nodes more disk space or memory";

/// The state of a node's memory. Ordered: worse is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemoryState {
    /// There is room, or no limit.
    #[default]
    Ok,
    /// The node warns, and takes no new copies.
    Low,
    /// Writes that add data to its copies get `OOM`.
    Full,
    /// Copies that return wait, too, unless their additional keys fit.
    Critical,
}

impl MemoryState {
    /// Returns the use from which on a node with this limit is in this state. The rest of the limit is for
    /// admitted writes, merges and the next start.
    pub fn mark(self, limit_bytes: u64) -> u64 {
        limit_bytes / 100
            * match self {
                Self::Ok => 0,
                Self::Low => 65,
                Self::Full => 75,
                Self::Critical => 88,
            }
    }
}

/// The figures of a node that announce trouble. Nodes exchange them from peer protocol 5 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pressure {
    /// The setting `memory_limit` in bytes; 0: none.
    pub memory_limit_bytes: u64,
    /// Memory that counts towards it: without the page cache, and without free places in the index.
    pub memory_used_bytes: u64,
    /// The resulting state.
    pub memory_state: MemoryState,
    /// Partitions whose new copies wait for disk space or memory on this node.
    pub copies_without_room: u32,
    /// Starts within [`RECENT_CRASH_S`] that followed no orderly stop.
    pub recent_crashes: u32,
}

/// The uses of a node's memory. Nodes exchange them from peer protocol 6 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryUses {
    /// An estimate of the index of its keys.
    pub index_bytes: u64,
    /// The memory for requests: all that its limit leaves. 0: it has no limit.
    pub pool_bytes: u64,
    /// The part of that which requests have reserved.
    pub requests_bytes: u64,
    /// Number of the requests that wait for memory.
    pub waiting_requests: u64,
    /// The memory for which they wait.
    pub waiting_bytes: u64,
}

impl Pressure {
    /// Returns the memory that copies may take which catch up after an absence, in bytes.
    pub fn memory_for_returns(&self) -> u64 {
        match self.memory_limit_bytes {
            0 => u64::MAX,
            limit => (limit / 100 * RETURN_PERCENT).saturating_sub(self.memory_used_bytes),
        }
    }

    /// Returns the memory that new copies may take, in bytes.
    pub fn memory_for_copies(&self) -> u64 {
        match self.memory_limit_bytes {
            0 => u64::MAX,
            limit => MemoryState::Low.mark(limit).saturating_sub(self.memory_used_bytes),
        }
    }
}

/// Returns the free bytes that new copies must leave on a disk with these marks, if the store then has so
/// many live bytes. A small store on a disk that others have filled needs only the room to double.
pub fn disk_for_clients(low_bytes: u64, minimum_bytes: u64, live_bytes: u64) -> u64 {
    low_bytes.min(minimum_bytes.saturating_add(live_bytes)).max(minimum_bytes)
}
