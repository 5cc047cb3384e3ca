//! Limits of the data plane, as the settings give them at the start and while the node runs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_base::disk::Mark;
use tokio::sync::Notify;

/// Limits of pending writes, waiting requests, background rates and free disk space.
#[derive(Clone, Copy, Debug)]
pub struct DataLimits {
    /// Time that a request waits for a primary, in milliseconds.
    pub request_timeout_ms: u64,
    /// Time that a write waits for a replica before the primary proposes to suspend it (rule R8), in
    /// milliseconds.
    pub replica_timeout_ms: u64,
    /// Pending writes of one partition at which background work waits. Clients may use the places of all
    /// partitions in one.
    pub pending_max: usize,
    /// Requests that wait for a primary at once; further ones are refused.
    pub waiting_max: usize,
    /// Maximum length of a value that a command computes from the present one, bytes.
    pub value_bytes_max: u64,
    /// Rate of all copies of partitions from this node, bytes per second; 0: no limit.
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

/// The present values of the times and rates that can change while the node runs.
#[derive(Debug, Default)]
pub(crate) struct LiveLimits {
    request_timeout_ms: AtomicU64,
    migration_bytes_per_s: AtomicU64,
    scrub_bytes_per_s: AtomicU64,
    repair_interval_ms: AtomicU64,
    changed: Notify,
}

impl LiveLimits {
    /// Creates them with the values of `limits`.
    pub(crate) fn new(limits: &DataLimits) -> Self {
        let live = Self::default();
        live.set(limits);
        live
    }

    /// Takes the values of `limits`, and ends all pauses.
    pub(crate) fn set(&self, limits: &DataLimits) {
        self.request_timeout_ms.store(limits.request_timeout_ms, Ordering::Relaxed);
        self.migration_bytes_per_s.store(limits.migration_bytes_per_s, Ordering::Relaxed);
        self.scrub_bytes_per_s.store(limits.scrub_bytes_per_s, Ordering::Relaxed);
        self.repair_interval_ms.store(limits.repair_interval_ms, Ordering::Relaxed);
        self.end_pauses();
    }

    /// Ends all pauses, because a rate has changed.
    pub(crate) fn end_pauses(&self) {
        self.changed.notify_waiters();
    }

    /// Sleeps for the time that `length` computes from the present rates, or until a rate changes: at a low
    /// rate, one pause can last for hours.
    pub(crate) async fn pause(&self, length: impl FnOnce() -> Duration) {
        // Created first, so that it receives a change that `length` misses.
        let changed = self.changed.notified();
        let length = length();
        if length.is_zero() {
            // A timer would take up to a millisecond.
            return tokio::task::yield_now().await;
        }
        tokio::select! {
            biased;
            () = tokio::time::sleep(length) => {}
            () = changed => {}
        }
    }

    /// Returns the present [`DataLimits::request_timeout_ms`].
    pub(crate) fn request_timeout_ms(&self) -> u64 {
        self.request_timeout_ms.load(Ordering::Relaxed)
    }

    /// Returns the present [`DataLimits::migration_bytes_per_s`].
    pub(crate) fn migration_bytes_per_s(&self) -> u64 {
        self.migration_bytes_per_s.load(Ordering::Relaxed)
    }

    /// Returns the present [`DataLimits::scrub_bytes_per_s`].
    pub(crate) fn scrub_bytes_per_s(&self) -> u64 {
        self.scrub_bytes_per_s.load(Ordering::Relaxed)
    }

    /// Returns the present [`DataLimits::repair_interval_ms`].
    pub(crate) fn repair_interval_ms(&self) -> u64 {
        self.repair_interval_ms.load(Ordering::Relaxed)
    }
}
