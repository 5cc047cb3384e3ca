//! The incarnations of this process: it begins a new one after it was declared down while it was alive.

use std::sync::atomic::{AtomicU64, Ordering};

use caskade_base::id::Incarnation;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Starts a new incarnation: increments the number, durably, before it returns.
pub type NextIncarnation = Box<dyn FnMut() -> anyhow::Result<Incarnation> + Send>;

/// The present incarnation of the node, and the way to the next one.
pub(super) struct Incarnations {
    present: AtomicU64,
    next: Mutex<NextIncarnation>,
    /// Notified after each change of `present`.
    begun: Notify,
}

impl Incarnations {
    pub(super) fn new(present: Incarnation, next: NextIncarnation) -> Self {
        Self { present: AtomicU64::new(present), next: Mutex::new(next), begun: Notify::new() }
    }

    pub(super) fn present(&self) -> Incarnation {
        self.present.load(Ordering::Acquire)
    }

    /// Begins the next incarnation and returns its number.
    ///
    /// # Errors
    /// The number cannot be stored; the present incarnation is unchanged.
    pub(super) fn begin_next(&self) -> anyhow::Result<Incarnation> {
        let incarnation = (*self.next.lock())()?;
        self.present.store(incarnation, Ordering::Release);
        self.begun.notify_one();
        Ok(incarnation)
    }

    /// Waits until an incarnation has begun since the last call. Only one task may wait.
    pub(super) async fn begun(&self) {
        self.begun.notified().await;
    }
}
