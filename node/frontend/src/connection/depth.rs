//! Shares the node's budget of commands in the order by key among its connections.
//!
//! Each such command is a request of its own, with a running time-out, within which a busy node must repeat
//! them all after a failover. A connection gets a part of what the others leave. Equal loads thus approach
//! equal depths, and no connection ever waits for another.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::limits::ClientLimits;

/// Budget of the commands in the order by key.
const BY_KEY_MAX: usize = 8192;
/// Bytes that such a connection may have in flight while the clients' part of the pool is full.
const CROWDED_BYTES_MAX: usize = 256 << 10;
/// Commands that a connection may always have in flight. They do not count.
const DEPTH_MIN: usize = 8;
/// Part of the unused budget that one connection may take.
const PARTS: usize = 8;

/// The commands that one connection has in flight.
pub(crate) struct Depth {
    limits: Arc<ClientLimits>,
    counted: usize,
}

impl Depth {
    pub(crate) fn new(limits: &Arc<ClientLimits>) -> Self {
        Self { limits: Arc::clone(limits), counted: 0 }
    }

    /// Returns how many it may have now, if they have so many bytes.
    pub(crate) fn allowed(&self, is_by_key: bool, bytes: impl FnOnce() -> usize) -> usize {
        if !is_by_key {
            return self.limits.pipeline_max;
        }
        if !self.limits.pool.may_clients_grow() && bytes() > CROWDED_BYTES_MAX {
            return 1;
        }
        let others = self.limits.pipelined_by_key.load(Ordering::Relaxed) - self.counted;
        self.limits.pipeline_max.min(DEPTH_MIN + BY_KEY_MAX.saturating_sub(others) / PARTS)
    }

    /// Records how many it has.
    pub(crate) fn note(&mut self, commands: usize, is_by_key: bool) {
        let counted = if is_by_key { commands.saturating_sub(DEPTH_MIN) } else { 0 };
        if counted != self.counted {
            let change = counted.wrapping_sub(std::mem::replace(&mut self.counted, counted));
            self.limits.pipelined_by_key.fetch_add(change, Ordering::Relaxed);
        }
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
        let limits = Arc::new(ClientLimits::default());
        let bystander = Depth::new(&limits);
        let mut crowd = Vec::from_iter((0..100).map(|_| Depth::new(&limits)));
        for _ in 0..100 {
            crowd.iter_mut().for_each(|depth| depth.note(depth.allowed(true, || 0), true));
            assert!(crowd.iter().map(|depth| depth.counted).sum::<usize>() <= BY_KEY_MAX);
            assert!(bystander.allowed(true, || 0) >= DEPTH_MIN);
        }
        assert!(crowd.iter().all(|depth| (50..100).contains(&depth.allowed(true, || 0))));
        drop(crowd);
        assert_eq!(bystander.allowed(true, || 0), limits.pipeline_max);
    }
}
