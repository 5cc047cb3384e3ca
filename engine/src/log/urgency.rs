//! The time for which queued appends wait for others that can share their sync.

use std::time::Duration;

/// Longest wait of an append that nobody waits for.
const LATE: Duration = Duration::from_millis(10);
/// Time of a sync below which a timer costs more than a second sync.
const SLOW_SYNC: Duration = Duration::from_millis(1);
/// Time in which a write usually arrives through one further node.
const HOP: Duration = Duration::from_micros(800);

/// The time at which a sync is due. The most urgent append starts the sync of all that are queued.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Nobody waits for the append.
    Late,
    /// Further appends of the same transaction are about to arrive.
    Soon,
    /// The sync begins at once.
    Now,
}

impl Urgency {
    /// Returns the wait on an idle disk whose syncs take this time.
    pub fn wait(self, sync: Duration) -> Duration {
        match self {
            Self::Late => LATE.min(4 * sync),
            Self::Soon if sync >= SLOW_SYNC => (sync / 8).clamp(HOP.min(sync / 3), LATE),
            Self::Soon | Self::Now => Duration::ZERO,
        }
    }
}
