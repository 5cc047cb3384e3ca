//! Shares the node's budget of commands in flight among its connections.
//!
//! A started command takes many times the memory of its text, so `max_pipeline` alone does not keep many
//! connections within a memory limit. A connection gets a part of what the others leave. Equal loads thus
//! approach equal depths, and no connection ever waits for another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::limits::ClientLimits;

/// Bytes of `client_buffer_bytes` for each command of the budget.
const COMMAND_BYTES: u64 = 2 << 10;
/// Budget of the commands in the order by key. Each is a request of its own, with a running time-out,
/// within which a busy node must repeat them all after a failover.
const BY_KEY_MAX: usize = 8192;
/// Bytes that such a connection may have in flight while many buffers are used.
const CROWDED_BYTES_MAX: usize = 256 << 10;
/// Part of `client_buffer_bytes` from which on that applies.
const CROWDED_PARTS: u64 = 8;
/// Commands that a connection may always have in flight. They do not count.
const DEPTH_MIN: usize = 8;
/// Part of the unused budget that one connection may take.
const PARTS: usize = 8;

/// The commands that one connection has in flight.
pub(super) struct Depth {
    limits: Arc<ClientLimits>,
    counted: usize,
    counted_by_key: usize,
}

impl Depth {
    pub(super) fn new(limits: &Arc<ClientLimits>) -> Self {
        Self { limits: Arc::clone(limits), counted: 0, counted_by_key: 0 }
    }

    /// Returns how many it may have now, if they have so many bytes.
    pub(super) fn allowed(&self, is_by_key: bool, bytes: impl FnOnce() -> usize) -> usize {
        let limits = &self.limits;
        let budget = usize::try_from(limits.buffer_bytes_max / COMMAND_BYTES).unwrap_or(usize::MAX);
        let mut left = budget.saturating_sub(limits.pipelined.load(Ordering::Relaxed) - self.counted);
        if is_by_key {
            if limits.buffer_bytes() > limits.buffer_bytes_max / CROWDED_PARTS && bytes() > CROWDED_BYTES_MAX
            {
                return 1;
            }
            let others = limits.pipelined_by_key.load(Ordering::Relaxed) - self.counted_by_key;
            left = left.min(BY_KEY_MAX.saturating_sub(others));
        }
        limits.pipeline_max.min(DEPTH_MIN + left / PARTS)
    }

    /// Records how many it has.
    pub(super) fn note(&mut self, commands: usize, is_by_key: bool) {
        let counted = commands.saturating_sub(DEPTH_MIN);
        recount(&self.limits.pipelined, &mut self.counted, counted);
        recount(&self.limits.pipelined_by_key, &mut self.counted_by_key, if is_by_key { counted } else { 0 });
    }
}

/// Changes one connection's part of a sum.
fn recount(sum: &AtomicUsize, part: &mut usize, new: usize) {
    if *part != new {
        sum.fetch_add(new.wrapping_sub(std::mem::replace(part, new)), Ordering::Relaxed);
    }
}

impl Drop for Depth {
    fn drop(&mut self) {
        self.note(0, false);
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
            crowd.iter_mut().for_each(|depth| depth.note(depth.allowed(false, || 0), false));
            assert!(crowd.iter().map(|depth| depth.counted).sum::<usize>() <= 16_384);
            assert!(bystander.allowed(false, || 0) >= DEPTH_MIN);
        }
        assert!(crowd.iter().all(|depth| (100..200).contains(&depth.allowed(false, || 0))));
        drop(crowd);
        assert_eq!(bystander.allowed(false, || 0), limits.pipeline_max);
    }
}
