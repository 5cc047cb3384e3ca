//! A reading of this node's counters, from which its reports compute their rates.

use std::time::Duration;

use caskade_frontend::stats::Snapshot;

/// This node's counters at one time of the monotonic clock. Rates are the difference of two.
pub(super) struct Counters {
    pub(super) at_ms: u64,
    pub(super) clients: Snapshot,
    /// `None` in a simulation, whose nodes share a process and must send the same bytes in every run.
    pub(super) cpu_time: Option<Duration>,
}
