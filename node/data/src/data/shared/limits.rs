//! Limits of the data plane, as the settings give them.

use crate::disk::Mark;

/// Limits of pending writes, waiting requests, background rates and free disk space.
#[derive(Clone, Copy, Debug)]
pub struct DataLimits {
    /// Time that a request waits for a primary, in milliseconds.
    pub request_timeout_ms: u64,
    /// Time that a write waits for a replica before the primary proposes to suspend it (rule R8), in
    /// milliseconds.
    pub replica_timeout_ms: u64,
    /// Pending writes of one partition; further ones are refused.
    pub pending_max: usize,
    /// Requests that wait for a primary at once; further ones are refused.
    pub waiting_max: usize,
    /// Bytes of keys and values of all pending writes and waiting requests; further ones are refused.
    pub in_flight_bytes_max: u64,
    /// Maximum length of a value that a command computes from the present one, bytes.
    pub value_bytes_max: u64,
    /// Rate of all copies of partitions from this node, bytes per second.
    pub migration_bytes_per_s: u64,
    /// Rate at which complete data files are verified, bytes per second; 0: never.
    pub scrub_bytes_per_s: u64,
    /// Interval in which each partition's copies are compared once, in milliseconds.
    pub repair_interval_ms: u64,
    /// Time for which tombstones are kept for readers of changes, in milliseconds.
    pub tombstone_keep_ms: u64,
    /// Free space of the data directory below which the node warns.
    pub disk_low: Mark,
    /// Free space of the data directory below which the node refuses writes that add data.
    pub disk_minimum: Mark,
}
