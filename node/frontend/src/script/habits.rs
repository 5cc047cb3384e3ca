//! Remembers the quick ways that have failed again and again for a script, so that it skips them.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// One in so many calls still tries the quick way, because the script may have changed its ways.
const PROBED_CALLS: u32 = 64;

/// The reason for which a quick way fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Habit {
    /// A run at once takes too long.
    SlowAtOnce,
    /// A run in the driver takes too long for a client's thread.
    SlowInDriver,
    /// A run at once uses undeclared keys.
    Straying,
    /// A run in the driver needs locks.
    Locking,
}

impl Habit {
    /// Returns the failures in a row that make it. A single slow run may only have waited for a processor.
    fn failures(self) -> u32 {
        match self {
            Self::SlowAtOnce | Self::SlowInDriver => 8,
            Self::Straying | Self::Locking => 4,
        }
    }
}

/// For each habit, the calls since its quick way last succeeded. A count that two threads lose does no harm.
#[derive(Debug, Default)]
pub(crate) struct Habits([AtomicU32; 4]);

impl Habits {
    /// Returns whether this call should skip the quick way.
    pub(crate) fn skips(&self, habit: Habit) -> bool {
        let calls: u32 = self.0[habit as usize].load(Relaxed);
        let skips: bool = calls >= habit.failures() && !calls.is_multiple_of(PROBED_CALLS);
        if skips {
            self.note(habit, true);
        }
        skips
    }

    /// Notes the end of a try.
    pub(crate) fn note(&self, habit: Habit, has_failed: bool) {
        let calls: &AtomicU32 = &self.0[habit as usize];
        if has_failed {
            calls.fetch_add(1, Relaxed);
        } else if calls.load(Relaxed) > 0 {
            calls.store(0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_script_is_seldom_tried_and_is_quick_again_after_one_success() {
        let habits = Habits::default();
        let slow = Habit::SlowAtOnce;
        let tries = |is_slow| {
            (0..640)
                .filter(|_| !habits.skips(slow))
                .map(|_| habits.note(slow, is_slow))
                .collect::<Vec<()>>()
                .len()
        };
        assert_eq!(tries(true), 8 + 9);
        assert!(!habits.skips(Habit::Straying));
        assert_eq!(tries(false), 640);
    }
}
