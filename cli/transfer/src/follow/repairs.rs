//! The keys that were set back in a target, and the time for which `--finish` then watches it.
//!
//! A client that has changed the target may do so again, as a worker does that polls a queue. A check right
//! after a repair would miss it, and the directory could repair nothing after `--finish`.

use std::time::Duration;

use tokio::time::Instant;

use crate::output::{count, note};

/// Time after a repair for which no further key may change.
const QUIET_AFTER_REPAIR: Duration = Duration::from_secs(3);

pub(crate) const CLIENTS_WRITE: &str = "clients write to the target; stop them, and repeat --finish";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Repairs {
    /// Number of the keys, since the start of this process.
    pub(crate) keys: u64,
    last: Option<Instant>,
}

impl Repairs {
    /// Counts the keys that a push has just set back.
    pub(crate) fn add(&mut self, keys: u64) {
        if keys > 0 {
            self.keys += keys;
            self.last = Some(Instant::now());
        }
    }

    /// Waits until the last repair is long ago. Returns whether it has waited, so that a check is due.
    pub(crate) async fn await_quiet(self) -> bool {
        let Some(left) = self.last.and_then(|last| QUIET_AFTER_REPAIR.checked_sub(last.elapsed())) else {
            return false;
        };
        note("keys of the target were just set back; watching whether a client changes them again");
        tokio::time::sleep(left).await;
        true
    }

    /// Returns a line for the report.
    pub(crate) fn note(self) -> Option<String> {
        (self.keys > 0).then(|| {
            format!(
                "other clients had changed {} keys of the target, which were set back; check that these \
                 clients are stopped",
                count(self.keys)
            )
        })
    }
}
