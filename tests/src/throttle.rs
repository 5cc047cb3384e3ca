//! Slows the clients of a load while their test only waits, so that other tests get the processors.
//!
//! A load runs at full speed unless its test asks otherwise, because a fault must meet requests in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Pause of a slowed client between two operations: far shorter than a lease or a failover.
const PAUSE: Duration = Duration::from_millis(50);

/// The speed of all clients of one load.
#[derive(Clone, Debug, Default)]
pub(crate) struct Throttle {
    is_slow: Arc<AtomicBool>,
}

impl Throttle {
    /// Slows the clients until `wait` ends. Returns once their last pause is over.
    pub(crate) async fn during<T>(&self, wait: impl Future<Output = T>) -> T {
        self.is_slow.store(true, Ordering::Relaxed);
        let outcome = wait.await;
        self.is_slow.store(false, Ordering::Relaxed);
        tokio::time::sleep(PAUSE).await;
        outcome
    }

    /// Pauses a client if the load is slowed.
    pub(crate) async fn pause(&self) {
        if self.is_slow.load(Ordering::Relaxed) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}
