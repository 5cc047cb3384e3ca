//! The latest backlog that each background job has reported.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::api::backlog::{Backlog, Job};

/// The backlogs of this node's jobs.
#[derive(Debug, Default)]
pub struct Backlogs(Mutex<BTreeMap<Job, Backlog>>);

impl Backlogs {
    /// Notes the backlog that a job has now.
    pub fn note(&self, job: Job, backlog: Backlog) {
        self.0.lock().insert(job, backlog);
    }

    /// Returns the backlog of a job.
    pub fn of(&self, job: Job) -> Backlog {
        self.0.lock().get(&job).copied().unwrap_or_default()
    }
}
