//! Bounds the operations in flight on this node: pending writes and requests that wait for a primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use caskade_kv::Failure;

/// Upper bound of the bytes of a small operation.
const SMALL_BYTES_MAX: u64 = 4 << 10;
/// Part of the limit by which small operations may exceed it, so that large ones do not shut them out.
const RESERVE_PARTS: u64 = 4;

/// Count of the operations in flight, with its limits.
#[derive(Debug)]
pub(crate) struct InFlight {
    /// Bytes of keys and values of all operations in flight here: pending writes and waiting requests.
    bytes: AtomicU64,
    /// Number of requests that wait for a primary.
    waiting: AtomicUsize,
    bytes_max: u64,
    waiting_max: usize,
}

/// Guard that counts a waiting request and its bytes.
pub(crate) struct Waiting {
    in_flight: Arc<InFlight>,
    bytes: u64,
}

impl InFlight {
    /// Creates the count for these limits.
    pub(crate) fn new(bytes_max: u64, waiting_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicU64::new(0), waiting: AtomicUsize::new(0), bytes_max, waiting_max })
    }

    /// Returns whether the operations in flight have reached the limit of bytes.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.load(Ordering::Acquire) >= self.bytes_max
    }

    /// Returns whether there is room for an operation of this size.
    pub(crate) fn admits(&self, bytes: impl FnOnce() -> u64) -> bool {
        let beyond = self.bytes.load(Ordering::Acquire).checked_sub(self.bytes_max);
        beyond.is_none_or(|beyond| beyond < self.bytes_max / RESERVE_PARTS && bytes() <= SMALL_BYTES_MAX)
    }

    /// Counts the bytes of a write that became pending.
    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Ends the count of a pending write.
    pub(crate) fn remove(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::AcqRel);
    }

    /// Counts a request as waiting until the guard is dropped. Returns `None` if a limit is reached.
    pub(crate) fn begin_waiting(self: &Arc<Self>, bytes: u64) -> Option<Waiting> {
        if !self.admits(|| bytes) {
            return None;
        }
        let waiting = Waiting { in_flight: Arc::clone(self), bytes };
        self.add(bytes);
        // Above the limit, dropping `waiting` undoes both counts.
        (self.waiting.fetch_add(1, Ordering::AcqRel) < self.waiting_max).then_some(waiting)
    }

    /// Returns the bytes in flight, and the number of waiting requests.
    pub(crate) fn counts(&self) -> (u64, usize) {
        (self.bytes.load(Ordering::Acquire), self.waiting.load(Ordering::Acquire))
    }
}

/// Returns the failure of an operation that a limit keeps out.
pub(crate) fn full() -> Failure {
    Failure::Refused(
        "this node has reached its limit of in-flight requests or bytes; nothing was done; retry later"
            .into(),
    )
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.in_flight.waiting.fetch_sub(1, Ordering::AcqRel);
        self.in_flight.remove(self.bytes);
    }
}
