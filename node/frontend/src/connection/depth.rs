//! Shares the node's budget of commands in the order by key among its connections.
//!
//! Each such command is a request of its own, with a running time-out, within which a busy node must repeat
//! them all after a failover. A connection gets a part of what the others leave. Equal loads thus approach
//! equal depths, and no connection ever waits for another. The budget is smaller for a connection whose
//! replies would not fit the clients' part of the pool.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_base::pool::SMALL_BYTES;

use crate::limits::ClientLimits;

/// Budget of the commands in the order by key.
const BY_KEY_MAX: usize = 8192;
/// Commands that a connection may have in flight without the budget.
const DEPTH_MIN: usize = 8;
/// Commands that a connection in the full order may always have. Their slice keeps to the window itself.
/// Further ones wait.
const SLICE_MIN: usize = 64;
/// Part of the unused budget that one connection may take.
const PARTS: usize = 8;

/// The commands that one connection has in flight.
pub(crate) struct Depth {
    limits: Arc<ClientLimits>,
    counted: usize,
    /// The expected length of a reply.
    reply_bytes: usize,
}

impl Depth {
    pub(crate) fn new(limits: &Arc<ClientLimits>) -> Self {
        Self { limits: Arc::clone(limits), counted: 0, reply_bytes: SMALL_BYTES as usize }
    }

    /// Returns how many it may have now, if it has this window of replies.
    #[inline]
    pub(crate) fn allowed(&self, is_by_key: bool, window: Option<usize>) -> usize {
        let least = if is_by_key { 1 } else { SLICE_MIN };
        let most =
            self.limits.pipeline_max.min(window.map_or(usize::MAX, |it| least.max(it / self.reply_bytes)));
        if !is_by_key {
            return most;
        }
        let budget = BY_KEY_MAX.min(self.limits.pool.part_of_clients() as usize / self.reply_bytes);
        let others = self.limits.pipelined_by_key.load(Ordering::Relaxed) - self.counted;
        most.min(DEPTH_MIN + budget.saturating_sub(others) / PARTS)
    }

    /// Records replies that have these bytes together.
    #[inline]
    pub(crate) fn note_replies(&mut self, count: usize, bytes: usize) {
        if let Some(mean) = bytes.checked_div(count) {
            self.reply_bytes = mean.max(self.reply_bytes.div_ceil(2));
        }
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
            crowd.iter_mut().for_each(|depth| depth.note(depth.allowed(true, None), true));
            assert!(crowd.iter().map(|depth| depth.counted).sum::<usize>() <= BY_KEY_MAX);
            assert!(bystander.allowed(true, None) >= DEPTH_MIN);
        }
        assert!(crowd.iter().all(|depth| (50..100).contains(&depth.allowed(true, None))));
        drop(crowd);
        assert_eq!(bystander.allowed(true, None), limits.pipeline_max);
    }
}
