//! Shares the node's budget of commands in flight among its connections.
//!
//! A started command takes many times the memory of its text, so `max_pipeline` alone does not keep many
//! connections within a memory limit. A connection gets a part of what the others leave. Equal loads thus
//! approach equal depths, and no connection ever waits for another.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::limits::ClientLimits;

/// Bytes of `client_buffer_bytes` for each command of the budget.
const COMMAND_BYTES: u64 = 2 << 10;
/// Commands that a connection may always have in flight. They do not count.
const DEPTH_MIN: usize = 8;
/// Part of the unused budget that one connection may take.
const PARTS: usize = 8;

/// The commands that one connection has in flight.
pub(super) struct Depth {
    limits: Arc<ClientLimits>,
    counted: usize,
}

impl Depth {
    pub(super) fn new(limits: &Arc<ClientLimits>) -> Self {
        Self { limits: Arc::clone(limits), counted: 0 }
    }

    /// Returns how many it may have now.
    pub(super) fn allowed(&self) -> usize {
        let budget = usize::try_from(self.limits.buffer_bytes_max / COMMAND_BYTES).unwrap_or(usize::MAX);
        let others = self.limits.pipelined.load(Ordering::Relaxed) - self.counted;
        self.limits.pipeline_max.min(DEPTH_MIN + budget.saturating_sub(others) / PARTS)
    }

    /// Records how many it has.
    pub(super) fn note(&mut self, commands: usize) {
        let before = std::mem::replace(&mut self.counted, commands.saturating_sub(DEPTH_MIN));
        if self.counted != before {
            self.limits.pipelined.fetch_add(self.counted.wrapping_sub(before), Ordering::Relaxed);
        }
    }
}

impl Drop for Depth {
    fn drop(&mut self) {
        self.note(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crowd_shares_the_budget_evenly_and_returns_it() {
        let limits = Arc::new(ClientLimits { buffer_bytes_max: 32 << 20, ..ClientLimits::default() });
        let bystander = Depth::new(&limits);
        let mut crowd = Vec::from_iter((0..100).map(|_| Depth::new(&limits)));
        for _ in 0..100 {
            crowd.iter_mut().for_each(|depth| depth.note(depth.allowed()));
            assert!(crowd.iter().map(|depth| depth.counted).sum::<usize>() <= 16_384);
            assert!(bystander.allowed() >= DEPTH_MIN);
        }
        assert!(crowd.iter().all(|depth| (100..200).contains(&depth.allowed())));
        drop(crowd);
        assert_eq!(bystander.allowed(), limits.pipeline_max);
    }
}
