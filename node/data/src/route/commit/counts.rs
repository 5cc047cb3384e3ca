//! Counts the work of the transactions that enter through this node.

use std::sync::atomic::{AtomicU64, Ordering};

/// The counts since the node's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionCounts {
    /// Requests for the locks of one partition.
    pub locks: u64,
    /// Shares that were sent to a partition's journal.
    pub votes: u64,
    /// Attempts of the driver to commit writes.
    pub commits: u64,
    /// Those with keys in several partitions.
    pub wide_commits: u64,
    /// Runs of scripts in the driver, repeated ones included.
    pub script_runs: u64,
    /// Attempts that were given up, because a partition kept them waiting.
    pub stalls: u64,
}

#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The counters of [`TransactionCounts`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) locks: Counter,
    pub(super) votes: Counter,
    pub(crate) commits: Counter,
    pub(super) wide_commits: Counter,
    pub(crate) script_runs: Counter,
    pub(crate) stalls: Counter,
}

impl Counters {
    pub(crate) fn read(&self) -> TransactionCounts {
        TransactionCounts {
            locks: self.locks.get(),
            votes: self.votes.get(),
            commits: self.commits.get(),
            wide_commits: self.wide_commits.get(),
            script_runs: self.script_runs.get(),
            stalls: self.stalls.get(),
        }
    }
}
