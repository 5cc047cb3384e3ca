//! Pending writes that take too long, and the followers that delay them (rule R8).

use super::{Follower, NodeId, Primary, PrimaryAction};

impl<A, W, D> Primary<A, W, D> {
    /// Returns the age of the oldest pending write; 0: none is pending.
    pub(crate) fn oldest_write_ms(&self, now_ms: u64) -> u64 {
        self.pending.front().map_or(0, |oldest| now_ms.saturating_sub(oldest.ordered_ms))
    }

    /// Returns the followers that have not acknowledged the oldest pending write within `timeout_ms`.
    pub(crate) fn lagging(&self, now_ms: u64, timeout_ms: u64) -> impl Iterator<Item = &Follower> {
        let oldest = self.pending.front().filter(|oldest| now_ms >= oldest.ordered_ms + timeout_ms);
        self.followers
            .iter()
            .filter(move |it| it.owes_since_ms.is_some_and(|since_ms| now_ms >= since_ms + timeout_ms))
            .filter(move |follower| oldest.is_some_and(|write| follower.acked() < write.last))
    }

    /// Proposes to suspend the followers that have not acknowledged the oldest pending write within
    /// `timeout_ms`.
    pub(crate) fn suspend_slow(&mut self, now_ms: u64, timeout_ms: u64) {
        for follower in &mut self.followers {
            follower.owes_since_ms.get_or_insert(now_ms);
        }
        let slow: Vec<_> = self.lagging(now_ms, timeout_ms).map(Follower::name).collect();
        self.actions.extend(slow.into_iter().map(PrimaryAction::Suspend));
    }

    /// Proposes to suspend the follower on a node.
    pub(crate) fn suspend(&mut self, node: NodeId) {
        if let Some(name) = self.follower(node).map(Follower::name) {
            self.actions.push(PrimaryAction::Suspend(name));
        }
    }

    /// Proposes the same if the recovery has yet to make that follower equal, and needs none of its records
    /// (R5). Returns whether it did.
    pub(crate) fn suspend_unreconciled(&mut self, node: NodeId) -> bool {
        let is_awaited = !self.lacks_tail() && self.unreconciled().contains(&node);
        if is_awaited {
            self.suspend(node);
        }
        is_awaited
    }

    /// Returns the waiters of the writes that have been pending for `timeout_ms`. The writes stay pending.
    pub(crate) fn overdue_waiters(&mut self, now_ms: u64, timeout_ms: u64) -> impl Iterator<Item = &mut W> {
        let overdue =
            self.pending.iter_mut().take_while(move |write| now_ms >= write.ordered_ms + timeout_ms);
        overdue.flat_map(|write| &mut write.waiters)
    }
}
