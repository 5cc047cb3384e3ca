//! The times in which the primaries of this node order no write, so that all nodes agree on which writes are
//! before a moment (docs/design/tools.md#one-moment).
//!
//! Invariant: a pause ends by itself after [`PAUSE_MS_MAX`], and the next one begins at least [`REST_MS`]
//! after its latest end. So no caller, and no loss of a caller, stops writes for long.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// Longest pause for a moment. A client waits for this, and for the next attempt of its request. After it,
/// `caskctl` tries again.
pub(crate) const PAUSE_MS_MAX: u64 = 150;
/// Least time between two pauses.
const REST_MS: u64 = 150;
/// Upper bound of the error of cluster time that is waited out on each side of a whole second. A larger error
/// makes an undo less exact.
const MARGIN_MS_MAX: u64 = 50;

/// The pause for the moment of a backup or export.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    /// End of the present pause by the monotonic clock; 0: there is none.
    until_ms: AtomicU64,
    /// The moment of the last pause, and the earliest begin of the next one.
    last: Mutex<(u64, u64)>,
    /// Monotonic time up to which a pause is expected.
    announced_ms: AtomicU64,
}

impl Pause {
    /// Notes that a pause may begin up to this reading of the monotonic clock.
    pub(crate) fn announce(&self, until_ms: u64) {
        self.announced_ms.fetch_max(until_ms, Ordering::SeqCst);
    }

    /// Returns whether a pause is expected.
    pub(crate) fn is_announced(&self, now_ms: u64) -> bool {
        now_ms < self.announced_ms.load(Ordering::SeqCst)
    }

    /// Returns whether writes wait at this reading of the monotonic clock.
    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms.load(Ordering::SeqCst)
    }

    /// Returns whether a pause may begin.
    pub(crate) fn may_begin(&self, now_ms: u64) -> bool {
        self.last.lock().1 <= now_ms
    }

    /// Begins the pause of a moment. Returns `false` if it is too early.
    pub(crate) fn begin(&self, moment: u64, now_ms: u64) -> bool {
        let mut last = self.last.lock();
        if now_ms < last.1 {
            return false;
        }
        *last = (moment, now_ms + PAUSE_MS_MAX + REST_MS);
        self.until_ms.store(now_ms + PAUSE_MS_MAX, Ordering::SeqCst);
        true
    }

    /// Ends the pause of a moment. Returns whether it has lasted until now.
    pub(crate) fn end(&self, moment: u64, now_ms: u64) -> bool {
        let last = self.last.lock();
        last.0 == moment && now_ms < self.until_ms.swap(0, Ordering::SeqCst)
    }
}

/// Returns whether a node cannot tell on which side of a whole second cluster time is. A write that it timed
/// now could seem later than one that began after it.
pub(crate) fn is_near_whole_second(cluster_ms: u64, error_ms: u64) -> bool {
    let margin_ms = error_ms.min(MARGIN_MS_MAX);
    cluster_ms.saturating_sub(margin_ms).div_ceil(1000) != (cluster_ms + margin_ms).div_ceil(1000)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn pause_ends_by_itself_and_the_next_one_waits_for_the_rest() {
        let pause = Pause::default();
        assert!(pause.begin(1, 1000) && pause.is_on(1149) && !pause.is_on(1150));
        assert!(!pause.end(1, 1150), "writes may have been ordered");
        assert!(!pause.may_begin(1299) && !pause.begin(2, 1299) && pause.begin(2, 1300));
        assert!(!pause.end(1, 1301) && pause.is_on(1301), "a late end of the former moment");
        assert!(pause.end(2, 1302) && !pause.is_on(1302) && !pause.end(2, 1303));
    }

    proptest! {
        #[test]
        fn times_outside_the_pause_are_on_the_true_side_of_each_whole_second(
            true_ms in 1000..5000_u64, error_ms in 0..=MARGIN_MS_MAX, share in 0..=200_u64,
        ) {
            let own_ms = true_ms - error_ms + error_ms * share / 100;
            let is_right = own_ms.div_ceil(1000) == true_ms.div_ceil(1000);
            prop_assert!(is_right || is_near_whole_second(own_ms, error_ms));
            prop_assert!(!is_near_whole_second(own_ms, 0), "the coordinator never waits");
        }
    }
}
