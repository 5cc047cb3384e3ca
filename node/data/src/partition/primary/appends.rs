//! The appends of a primary's writes to its own log, and their repetition after a failure.
//!
//! A write may build on any earlier one: a head names pages, and a journal counts a share as written.
//! Invariant: the log holds a prefix of the writes. It fails all appends of a chain behind a failed one, and
//! a new chain begins only when all appends have ended.

use super::{Locks, Pending, Primary, PrimaryAction};
use crate::partition::event::AppendFailure;

/// Pause before an append is repeated that the overloaded log rejected.
const OVERLOAD_PAUSE_MS: u64 = 5;
/// Pause before an append is repeated that found no disk space.
const NO_SPACE_PAUSE_MS: u64 = 100;

impl<A, W, D> Primary<A, W, D> {
    /// Returns the number of the chain of its appends, which no other primary of this node has.
    pub(crate) fn chain(&self) -> u64 {
        self.chain
    }

    /// Returns whether an append has failed, and is not repeated yet.
    pub(crate) fn repeats_appends(&self) -> bool {
        self.retry_ms.is_some()
    }

    pub(super) fn on_appended(&mut self, sequence: u64, append: A) {
        let Some(pending) = self.at(sequence) else { return };
        (pending.appended, pending.appending) = (Some(append), false);
        if pending.failed_ms.take().is_some() {
            self.failed -= 1;
        }
    }

    pub(super) fn on_append_failed(&mut self, sequence: u64, failure: AppendFailure, now_ms: u64) {
        let Some(pending) = self.at(sequence) else { return };
        pending.appending = false;
        if failure == AppendFailure::Overloaded {
            return self.retry_at(now_ms + OVERLOAD_PAUSE_MS);
        }
        if pending.failed_ms.is_none() {
            pending.failed_ms = Some(now_ms);
            self.failed += 1;
        }
        if !self.take_back() {
            self.retry_at(now_ms + NO_SPACE_PAUSE_MS);
        }
    }

    fn retry_at(&mut self, at_ms: u64) {
        if self.retry_ms.is_none() {
            self.retry_ms = Some(at_ms);
            self.wake_at(at_ms);
        }
    }

    /// Appends the failed writes again, in their order, if that is due.
    pub(super) fn repeat_appends(&mut self, now_ms: u64) {
        if self.retry_ms.take_if(|at_ms| *at_ms <= now_ms).is_none() {
            return;
        }
        if self.pending.iter().any(|pending| pending.appending) {
            return self.retry_at(now_ms + OVERLOAD_PAUSE_MS);
        }
        self.chain += 1;
        for pending in self.pending.iter_mut().filter(|pending| pending.appended.is_none()) {
            pending.appending = true;
            self.actions.push(PrimaryAction::Append(pending.writes()));
        }
    }

    /// Removes all pending writes if each found no space here and none was sent to another node. They
    /// count as never ordered, except that their versions are not reused (rule R1). Otherwise removes
    /// none: a later write may have seen an earlier one. Returns whether it removed them. Digests after
    /// them are never answered.
    fn take_back(&mut self) -> bool {
        let nowhere =
            |pending: &Pending<A, W>| pending.failed_ms.is_some() && !pending.appending && !pending.sent;
        if !self.pending.iter().all(nowhere) {
            return false;
        }
        (self.published, self.failed) = (self.last(), 0);
        (self.retry_ms, self.chain) = (None, self.chain + 1);
        self.digest_waiters.clear();
        self.locks = Locks::default();
        for pending in self.pending.drain(..) {
            self.actions.push(PrimaryAction::Released { bytes: pending.bytes });
            self.actions.extend(pending.waiters.into_iter().map(PrimaryAction::Refuse));
        }
        true
    }
}
