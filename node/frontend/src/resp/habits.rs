//! Remembers the scripts for which a quick way has failed again and again, so that they skip it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Upper bound of the habits that a node remembers.
const HABITS_MAX: usize = 2048;
/// One in so many calls still tries the quick way, because the script may have changed its ways.
const PROBED_CALLS: u32 = 64;

/// The reason for which a quick way fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Habit {
    /// A run on a client's thread takes longer than this.
    Slow(Duration),
    /// A run without locks uses undeclared keys.
    Straying,
}

impl Habit {
    /// Returns the failures in a row that make it. A single slow run may only have waited for a processor.
    fn failures(self) -> u32 {
        match self {
            Self::Slow(_) => 8,
            Self::Straying => 4,
        }
    }
}

/// By a script's digest: its calls since the quick way last succeeded.
#[derive(Default)]
pub(super) struct Habits(Mutex<HashMap<(Arc<str>, Habit), u32>>);

impl Habits {
    /// Returns whether this call should skip the quick way.
    pub(super) fn skips(&self, sha: &Arc<str>, habit: Habit) -> bool {
        let mut habits = self.0.lock();
        let Some(calls) = habits.get_mut(&(Arc::clone(sha), habit)) else { return false };
        let skips = *calls >= habit.failures() && !calls.is_multiple_of(PROBED_CALLS);
        *calls = calls.wrapping_add(skips.into());
        skips
    }

    /// Notes the end of a try.
    pub(super) fn note(&self, sha: &Arc<str>, habit: Habit, has_failed: bool) {
        let mut habits = self.0.lock();
        if has_failed {
            if habits.len() >= HABITS_MAX {
                habits.clear();
            }
            let calls = habits.entry((Arc::clone(sha), habit)).or_default();
            *calls = calls.wrapping_add(1);
        } else if !habits.is_empty() {
            habits.remove(&(Arc::clone(sha), habit));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_script_is_seldom_tried_and_is_quick_again_after_one_success() {
        let habits = Habits::default();
        let sha = Arc::from("digest");
        let slow = Habit::Slow(Duration::ZERO);
        let tries = |is_slow| {
            (0..640)
                .filter(|_| !habits.skips(&sha, slow))
                .map(|_| habits.note(&sha, slow, is_slow))
                .collect::<Vec<()>>()
                .len()
        };
        assert_eq!(tries(true), 8 + 9);
        assert!(!habits.skips(&sha, Habit::Straying));
        assert_eq!(tries(false), 640);
    }
}
