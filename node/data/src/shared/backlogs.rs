//! The latest backlog that each background job has reported.
//!
//! Invariant: the age of a job that has stopped reporting grows, so a stuck job shows as behind (rule R27).

use std::collections::BTreeMap;
use std::fmt;

use caskade_api::backlog::{Backlog, Job};
use caskade_base::host::Host;
use parking_lot::Mutex;

/// Time between two reports of a job that does not add to its age.
const SILENCE_FREE_MS: u64 = 10_000;

/// A backlog, and the reading of the monotonic clock at which its job reported it.
#[derive(Clone, Copy, Debug)]
struct Report {
    backlog: Backlog,
    at_ms: u64,
}

impl Report {
    fn backlog_at(self, now_ms: u64) -> Backlog {
        let silence_ms = now_ms.saturating_sub(self.at_ms + SILENCE_FREE_MS);
        Backlog { age_ms: self.backlog.age_ms.saturating_add(silence_ms), ..self.backlog }
    }
}

/// The backlogs of this node's jobs.
pub struct Backlogs {
    host: Host,
    started_ms: u64,
    reports: Mutex<BTreeMap<Job, Report>>,
}

impl fmt::Debug for Backlogs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backlogs").field("reports", &self.reports).finish_non_exhaustive()
    }
}

impl Backlogs {
    /// Creates the backlogs of a node that has just started.
    pub(crate) fn new(host: &Host) -> Self {
        Self { host: host.clone(), started_ms: host.monotonic_ms(), reports: Mutex::default() }
    }

    /// Notes the backlog that a job has now. From its first report on, a job reports every few seconds.
    pub fn note(&self, job: Job, mut backlog: Backlog) {
        let at_ms = self.host.monotonic_ms();
        // Work that became due while the node was down is no delay of its job. The scrubber leaves that time
        // out by itself.
        if job != Job::Scrub {
            backlog.age_ms = backlog.age_ms.min(at_ms.saturating_sub(self.started_ms));
        }
        self.reports.lock().insert(job, Report { backlog, at_ms });
    }

    /// Returns the backlog of a job; none before its first report.
    pub fn of(&self, job: Job) -> Backlog {
        let report = self.reports.lock().get(&job).copied();
        report.map(|report| report.backlog_at(self.host.monotonic_ms())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_that_reports_no_more_grows_old_even_without_work() {
        let report = Report { backlog: Backlog::default(), at_ms: 500 };
        let ages_ms =
            [0, SILENCE_FREE_MS, SILENCE_FREE_MS + 60_000].map(|it| report.backlog_at(500 + it).age_ms);
        assert_eq!(ages_ms, [0, 0, 60_000]);
    }
}
