//! Counts the operations in flight on this node: pending writes and requests that wait for a primary.
//!
//! Their connections and links have reserved their memory in the pool, which therefore bounds their bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use caskade_kv::Failure;

/// Count of the operations in flight.
#[derive(Debug)]
pub(crate) struct InFlight {
    /// Bytes of keys and values of all operations in flight here: pending writes and waiting requests.
    bytes: AtomicU64,
    /// Number of requests that wait for a primary.
    waiting: AtomicUsize,
    waiting_max: usize,
}

/// Guard that counts a waiting request and its bytes.
pub(crate) struct Waiting {
    in_flight: Arc<InFlight>,
    bytes: u64,
}

impl InFlight {
    /// Creates the count for this limit.
    pub(crate) fn new(waiting_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicU64::new(0), waiting: AtomicUsize::new(0), waiting_max })
    }

    /// Counts the bytes of a write that became pending.
    pub(crate) fn add(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    /// Ends the count of a pending write.
    pub(crate) fn remove(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Ordering::AcqRel);
    }

    /// Counts a request as waiting until the guard is dropped. Returns `None` if the limit is reached.
    pub(crate) fn begin_waiting(self: &Arc<Self>, bytes: u64) -> Option<Waiting> {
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
