//! This node's lease, as the coordinator grants it: only while the node holds one, it may answer as a
//! primary.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use caskade_base::host::Host;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::stats::Durations;
use parking_lot::Mutex;

use super::progress::Progress;

/// A lease as it was at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    /// Reading of this node's monotonic clock at that moment.
    pub(crate) now_ms: u64,
    /// Its end by that clock; it may have been extended since.
    until_ms: u64,
    /// Number of leases that had been ended early.
    ended: u64,
}

/// The lease of this node, and the reason if it has none.
#[derive(Debug)]
pub struct OwnLease {
    host: Host,
    progress: Progress,
    /// End of the lease by the monotonic clock.
    until_ms: AtomicU64,
    /// Number of calls of [`OwnLease::end`].
    ended: AtomicU64,
    /// Whether this process has given up leases for good: it ignores further grants.
    given_up: AtomicBool,
    /// Text for clients and the operator: the reason why this node has had no lease for a while, and the
    /// remedy.
    missing_reason: Mutex<Option<String>>,
    /// Time that was left of the lease at each extension; 0 if it had ended.
    margins: Mutex<Durations>,
}

impl OwnLease {
    /// Creates the state of a node that has no lease yet.
    pub(crate) fn new(host: &Host, progress: &Progress) -> Self {
        Self {
            host: host.clone(),
            progress: progress.clone(),
            until_ms: AtomicU64::new(0),
            ended: AtomicU64::new(0),
            given_up: AtomicBool::new(false),
            missing_reason: Mutex::default(),
            margins: Mutex::default(),
        }
    }

    /// Extends the lease until that reading of the monotonic clock.
    pub fn extend(&self, until_ms: u64) {
        let former_ms = self.until_ms.fetch_max(until_ms, Ordering::AcqRel);
        if former_ms > 0 {
            let left_ms = former_ms.saturating_sub(self.host.monotonic_ms());
            self.margins.lock().record(left_ms * 1000, 1);
        }
        self.progress.note();
    }

    /// Returns the times that were left of the lease when it was extended, since the start.
    pub(crate) fn margins(&self) -> Durations {
        *self.margins.lock()
    }

    /// Ends the lease: this node serves no partition until it is granted a new one.
    pub fn end(&self) {
        self.ended.fetch_add(1, Ordering::AcqRel);
        self.until_ms.store(0, Ordering::Release);
    }

    /// Gives up leases for good: this node serves no partition any more, even if it is granted a lease. Takes
    /// no lock.
    pub fn give_up(&self) {
        self.given_up.store(true, Ordering::Release);
        self.end();
    }

    /// Returns whether this node may answer as a primary now.
    pub(crate) fn is_held(&self) -> bool {
        self.now().is_some()
    }

    /// Returns the lease that this node holds now.
    pub(crate) fn now(&self) -> Option<Lease> {
        let ended = self.ended.load(Ordering::Acquire);
        // Read before the clock: a lease granted in between would not cover that reading.
        let until_ms = self.until_ms.load(Ordering::Acquire);
        let now_ms = self.host.monotonic_ms();
        let held = now_ms < until_ms || planted(Mutation::NoLease);
        let given_up = self.given_up.load(Ordering::Acquire);
        (held && !given_up).then_some(Lease { now_ms, until_ms, ended })
    }

    /// Returns whether a lease that [`OwnLease::now`] returned was held without a gap until now.
    pub(crate) fn held_until_now(&self, lease: Lease) -> bool {
        let in_time = self.host.monotonic_ms() < lease.until_ms || planted(Mutation::NoLease);
        in_time && self.ended.load(Ordering::Acquire) == lease.ended
    }

    /// Sets the reason why this node has no lease, for errors and the status; `None`: it has one.
    pub fn set_missing_reason(&self, reason: Option<String>) {
        *self.missing_reason.lock() = reason;
    }

    /// Returns a sentence to append to an error; empty if no reason is set.
    pub fn missing_reason(&self) -> String {
        self.missing_reason.lock().as_ref().map(|reason| format!(". {reason}")).unwrap_or_default()
    }
}
