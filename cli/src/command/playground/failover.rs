//! The verdict after a kill: the time until every key served again, and the writes that were lost.

use std::time::Instant;

use caskade_tui::playground::Verdict;
use caskade_tui::theme::Level;

use super::load::Recovery;
use crate::output::count;

/// A kill after which the load has not yet read and written all its keys. Further kills prolong it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) began: Instant,
    /// Whether the user has started a node again meanwhile. The time then includes the user's own delay.
    pub(super) had_restart: bool,
}

impl Outage {
    pub(super) fn progress(&self) -> Verdict {
        let seconds: f64 = self.began.elapsed().as_secs_f64();
        Verdict {
            level: Level::Busy,
            text: format!("{seconds:.1} s since the kill: waiting until every key serves"),
        }
    }

    pub(super) fn verdict(&self, recovery: &Recovery) -> Verdict {
        let what: &str = if self.had_restart { "outage" } else { "failover" };
        let seconds: f64 = recovery.served_at.duration_since(self.began).as_secs_f64();
        Verdict {
            level: if recovery.lost == 0 { Level::Good } else { Level::Bad },
            text: format!(
                "{what} {seconds:.1} s, {} of {} writes lost",
                count(recovery.lost),
                count(recovery.checked)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_lost_write_fails_the_verdict() {
        let began = Instant::now();
        let verdict = |lost, had_restart| {
            let served_at = began + Duration::from_millis(2100);
            let recovery = Recovery { killed_at: began, served_at, checked: 4990, lost };
            let Verdict { level, text } = Outage { began, had_restart }.verdict(&recovery);
            (level, text)
        };
        assert_eq!(verdict(0, false), (Level::Good, "failover 2.1 s, 0 of 4,990 writes lost".to_owned()));
        assert_eq!(verdict(1, true), (Level::Bad, "outage 2.1 s, 1 of 4,990 writes lost".to_owned()));
    }
}
