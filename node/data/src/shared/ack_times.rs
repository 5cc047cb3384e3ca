//! Times from the ordering of a write to the acknowledgement of its last follower.
//!
//! Only a sample of the writes is timed, because a time costs an allocation and two readings of the clock. A
//! write without followers, or whose call to one fails, has no such time.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use caskade_engine::stats::Durations;
use parking_lot::Mutex;
use tokio::time::Instant;

/// One in so many writes is timed.
const SAMPLED_EVERY: u32 = 16;
/// Bits of [`AckTimer::answers`].
const ACKNOWLEDGED: u8 = 1;
const FAILED: u8 = 2;

thread_local! {
    /// Writes that this thread has ordered. A shared counter would move between processors with every write.
    static WRITES: Cell<u32> = const { Cell::new(0) };
}

/// The times of the sampled writes since the start.
#[derive(Debug, Default)]
pub(crate) struct AckTimes(Arc<Mutex<Durations>>);

impl AckTimes {
    /// Counts a write that is ordered now. Returns a timer if the write is in the sample.
    #[inline]
    pub(crate) fn sample(&self) -> Option<Arc<AckTimer>> {
        let writes = WRITES.replace(WRITES.get().wrapping_add(1));
        writes.is_multiple_of(SAMPLED_EVERY).then(|| {
            let times = Arc::clone(&self.0);
            Arc::new(AckTimer { since: Instant::now(), answers: AtomicU8::new(0), times })
        })
    }

    pub(crate) fn durations(&self) -> Durations {
        *self.0.lock()
    }
}

/// The timer of one write. Each call to a follower holds it; it stops when the last one ends.
#[derive(Debug)]
pub(crate) struct AckTimer {
    since: Instant,
    /// The kinds of answers so far.
    answers: AtomicU8,
    times: Arc<Mutex<Durations>>,
}

impl AckTimer {
    /// Notes the end of a call to a follower.
    pub(crate) fn answered(self: Arc<Self>, is_acknowledged: bool) {
        self.answers.fetch_or(if is_acknowledged { ACKNOWLEDGED } else { FAILED }, Ordering::Relaxed);
    }
}

impl Drop for AckTimer {
    fn drop(&mut self) {
        if *self.answers.get_mut() == ACKNOWLEDGED {
            let micros = u64::try_from(self.since.elapsed().as_micros()).unwrap_or(u64::MAX);
            self.times.lock().record(micros, 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sampled_write_is_timed_until_its_last_follower_acknowledges() {
        let times = AckTimes::default();
        let timers: Vec<_> = (0..3 * SAMPLED_EVERY).filter_map(|_| times.sample()).collect();
        let [whole, failed, alone] = <[_; 3]>::try_from(timers).unwrap();
        Arc::clone(&whole).answered(true);
        Arc::clone(&failed).answered(true);
        tokio::time::advance(Duration::from_millis(7)).await;
        assert_eq!(times.durations().count(), 0);
        whole.answered(true);
        failed.answered(false);
        drop(alone);
        assert_eq!((times.durations().count(), times.durations().sum_s()), (1, 0.007));
    }
}
