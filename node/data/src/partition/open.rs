//! The transactions that keep keys of a partition locked until their outcome is known.

use super::primary::Primary;

impl<A, W, D> Primary<A, W, D> {
    /// Returns the monotonic time since which each durable share waits for its outcome.
    pub(crate) fn open_since_ms(&self) -> Vec<u64> {
        let open = self.locks.held.iter().filter(|held| held.stage.share().is_some());
        open.map(|held| held.since_ms).collect()
    }
}
