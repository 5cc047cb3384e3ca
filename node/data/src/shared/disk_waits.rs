//! The time for which this node has waited for its own disk, and whether that disk is overdue.
//!
//! No read or sync is timed: that would cost every request two readings of the clock. The node instead
//! samples two activities that need the disk. The log appends and syncs the writes. A round of maintenance
//! syncs a small file, and takes the lock of every partition, under which records are read. An activity
//! waits while successive samples find it busy with the same step.
//!
//! Invariant: time in which the whole process stood still counts for [`SAMPLE_GAP_MS_MAX`] at most.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// Upper bound of the time between two samples that counts as waiting.
const SAMPLE_GAP_MS_MAX: u64 = 2_000;
/// Time for which the longest wait is remembered after its end.
const REMEMBERED_MS: u64 = 10_000;
/// Time without a long wait after which an overdue disk counts as sound.
const CALM_MS: u64 = 5_000;
/// Upper bound of that time, which doubles whenever the disk is overdue again within [`RELAPSE_MS`].
const CALM_MS_MAX: u64 = 300_000;
/// Time after a return within which a new failure of a disk or a follower counts as a relapse.
pub(super) const RELAPSE_MS: u64 = 600_000;

/// Result of the last sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waited {
    /// Longest wait that lasts now, in milliseconds.
    pub now_ms: u64,
    /// Longest wait of the last [`REMEMBERED_MS`], in milliseconds.
    pub recently_ms: u64,
    /// Reading of the monotonic clock at which the disk became overdue; `None` while it is sound.
    pub overdue_since_ms: Option<u64>,
}

/// One activity: the step that it was busy with at the last sample, and the time spent on that step.
#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    step: Option<u64>,
    waited_ms: u64,
}

/// Decides from samples whether a disk is overdue. Pure: no I/O, no clock.
#[derive(Debug, Default)]
struct Judge {
    activities: [Activity; 2],
    waited: Waited,
    sampled_ms: u64,
    /// Time of the last sample that raised or confirmed [`Waited::recently_ms`].
    peak_ms: u64,
    /// Time of the last sample with a wait of half the limit or more.
    slow_ms: u64,
    /// Time without such a wait that ends the present failure, or ended the last one.
    calm_ms: u64,
    /// Time at which the last failure ended.
    sound_since_ms: Option<u64>,
}

impl Judge {
    /// Takes the step that each activity is busy with; `None` for an idle one.
    fn sample(&mut self, steps: [Option<u64>; 2], now_ms: u64, limit_ms: u64) -> Waited {
        let passed_ms = now_ms.saturating_sub(self.sampled_ms).min(SAMPLE_GAP_MS_MAX);
        self.sampled_ms = now_ms;
        for (activity, step) in self.activities.iter_mut().zip(steps) {
            let waits = step.is_some() && step == activity.step;
            *activity = Activity { step, waited_ms: if waits { activity.waited_ms + passed_ms } else { 0 } };
        }
        let longest_ms = self.activities.iter().map(|activity| activity.waited_ms).max().unwrap_or(0);
        self.waited.now_ms = longest_ms;
        if longest_ms >= self.waited.recently_ms || now_ms >= self.peak_ms + REMEMBERED_MS {
            (self.waited.recently_ms, self.peak_ms) = (longest_ms, now_ms);
        }
        if longest_ms >= limit_ms / 2 {
            self.slow_ms = now_ms;
        }
        match self.waited.overdue_since_ms {
            None if longest_ms >= limit_ms => {
                let relapses = self.sound_since_ms.is_some_and(|since_ms| now_ms < since_ms + RELAPSE_MS);
                self.calm_ms = if relapses { (self.calm_ms * 2).min(CALM_MS_MAX) } else { CALM_MS };
                self.waited.overdue_since_ms = Some(now_ms);
            }
            Some(_) if now_ms >= self.slow_ms + self.calm_ms => {
                (self.waited.overdue_since_ms, self.sound_since_ms) = (None, Some(now_ms));
            }
            _ => {}
        }
        self.waited
    }
}

/// The waits of this node for its disk.
#[derive(Debug, Default)]
pub struct DiskWaits {
    judge: Mutex<Judge>,
    /// Counts the begins and ends of rounds of maintenance: odd during a round.
    rounds: AtomicU64,
}

impl DiskWaits {
    /// Runs a round of maintenance as a sampled activity. Only one task may call it.
    pub fn round<T>(&self, work: impl FnOnce() -> T) -> T {
        self.rounds.fetch_add(1, Ordering::Relaxed);
        let result = work();
        self.rounds.fetch_add(1, Ordering::Relaxed);
        result
    }

    /// Takes a sample. `log`: a number that changes with each group of appends; `None` if no append waits.
    pub(crate) fn sample(&self, log: Option<u64>, now_ms: u64, limit_ms: u64) -> Waited {
        let round = Some(self.rounds.load(Ordering::Relaxed)).filter(|count| count % 2 == 1);
        self.judge.lock().sample([log, round], now_ms, limit_ms)
    }

    /// Returns the result of the last sample.
    pub fn waited(&self) -> Waited {
        self.judge.lock().waited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT_MS: u64 = 5_000;

    /// Samples every 250 ms for `length_ms`; returns the times at which the disk became overdue or sound.
    fn changes(judge: &mut Judge, length_ms: u64, step: impl Fn(u64) -> Option<u64>) -> Vec<u64> {
        let began_ms = judge.sampled_ms;
        let changed = |at_ms: &u64| {
            let before = judge.waited.overdue_since_ms;
            judge.sample([step(*at_ms), None], began_ms + at_ms, LIMIT_MS).overdue_since_ms != before
        };
        (250..=length_ms).step_by(250).filter(changed).collect()
    }

    #[test]
    fn busy_disk_that_completes_its_steps_is_never_overdue() {
        assert_eq!(changes(&mut Judge::default(), 60_000, |at_ms| Some(at_ms / 4_500)), [0; 0]);
    }

    #[test]
    fn disk_stays_overdue_while_it_is_slow_and_needs_longer_after_each_relapse() {
        let mut judge = Judge::default();
        for calm_ms in [5_000, 10_000, 20_000] {
            assert_eq!(changes(&mut judge, 6_000, |_| Some(0)), [5_250]);
            assert_eq!(changes(&mut judge, 30_000, |at_ms| Some(1 + (at_ms - 1) / 3_000)), [0; 0]);
            assert_eq!(changes(&mut judge, 60_000, |_| None), [calm_ms]);
        }
        changes(&mut judge, RELAPSE_MS, |_| None);
        changes(&mut judge, 6_000, |_| Some(0));
        assert_eq!(changes(&mut judge, 60_000, |_| None), [CALM_MS]);
    }

    #[test]
    fn pause_of_the_whole_process_is_no_wait_for_the_disk() {
        let mut judge = Judge::default();
        judge.sample([Some(1), Some(1)], 1_000, LIMIT_MS);
        assert_eq!(judge.sample([Some(1), Some(1)], 61_000, LIMIT_MS).overdue_since_ms, None);
    }
}
