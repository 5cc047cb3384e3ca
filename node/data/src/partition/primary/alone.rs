//! Decides about all writes that too few followers would have (rule R30).
//!
//! A write is *held*, and stays pending, while its primary has no follower, or none that has the tail on
//! which the write builds. With `min_replicas_to_write` at 0, a primary without followers asks to write
//! alone. With a higher value it refuses the writes of clients, pauses its upkeep, and acknowledges nothing.
//! It then asks to publish the writes that were in flight only when a reader needs them, because that ends
//! the claims of the partition's bases. The committed state gives the number for which `auto` stands.

use super::{Alone, Primary, PrimaryAction, version};
use crate::partition::DataBug;

/// Rounds of maintenance for which [`Alone::Waits`] does not ask.
const WAITED_ROUNDS: u8 = 2;

/// A primary's knowledge of the copies that its writes need.
#[derive(Debug)]
pub(super) struct CopyRule {
    alone: Alone,
    /// The setting `min_replicas_to_write`; `None`: `auto`.
    setting: Option<usize>,
    /// The number for which `auto` stands in this partition.
    by_default: usize,
    /// The number that is in force.
    followers_min: usize,
    /// Number of the rounds of maintenance that have found a write waiting for a first follower.
    rounds_alone: u8,
    /// Whether no follower is known to have the last writes of the former primary.
    has_unshared_tail: bool,
    /// Whether visible writes may have fewer followers than the setting demands.
    has_thin_writes: bool,
    /// Whether a reader has waited for a held write or an open transaction.
    has_reader: bool,
}

impl CopyRule {
    pub(super) fn new(has_unshared_tail: bool) -> Self {
        Self {
            alone: Alone::Publishes,
            setting: None,
            by_default: 0,
            followers_min: 0,
            rounds_alone: 0,
            has_unshared_tail,
            has_thin_writes: has_unshared_tail,
            has_reader: false,
        }
    }
}

impl<A, W, D> Primary<A, W, D> {
    /// Takes the conduct that the committed state assigns, before the followers of that state.
    pub(crate) fn set_alone(&mut self, alone: Alone, followers_by_default: usize) {
        self.rule.by_default = followers_by_default;
        if std::mem::replace(&mut self.rule.alone, alone) != alone {
            self.rule.rounds_alone = 0;
        }
    }

    /// Takes the present value of `min_replicas_to_write`.
    #[inline]
    pub(crate) fn set_followers_min(&mut self, setting: Option<usize>) {
        self.rule.setting = setting;
        let count: usize = setting.unwrap_or(self.rule.by_default);
        if std::mem::replace(&mut self.rule.followers_min, count) < count && self.lacks_followers() {
            self.abandon_waiters();
        }
    }

    /// Returns whether this primary refuses the writes of clients, because it has too few followers.
    #[inline]
    pub(crate) fn lacks_followers(&self) -> bool {
        self.followers.len() < self.rule.followers_min
    }

    /// Returns whether a write has enough followers without one of the present ones.
    pub(crate) fn can_spare_follower(&self) -> bool {
        self.followers.len() > self.rule.followers_min
    }

    /// Returns whether a copy becomes a follower as soon as its own writes are merged.
    pub(crate) fn has_unmerged_copy(&self) -> bool {
        !self.unmerged.is_empty()
    }

    /// Returns whether this primary orders none of the writes that no client has requested, such as the
    /// tombstones of expired keys. They would be held, and readers would wait for them.
    #[inline]
    pub(crate) fn pauses_upkeep(&self) -> bool {
        self.lacks_followers()
            && self.followers.is_empty()
            && !self.may_publish_alone()
            && !DataBug::UpkeepWritesAlone.is_planted()
    }

    /// Returns whether open transactions stay open, because ending them would need held writes.
    pub(crate) fn pauses_transactions(&self) -> bool {
        self.pauses_upkeep() && !self.rule.has_reader
    }

    /// Returns whether a client whose answer was lost may be told that its write has succeeded.
    pub(crate) fn confirms_earlier_writes(&self) -> bool {
        let in_sync = self.followers.iter().filter(|follower| follower.is_in_sync()).count();
        in_sync >= self.rule.followers_min
            || !self.lacks_followers() && !self.rule.has_thin_writes
            || DataBug::ConfirmsLoneWrite.is_planted()
    }

    /// Notes that a request waits for the pending writes, or for the end of the open transactions.
    pub(crate) fn note_reader(&mut self) {
        if self.pauses_upkeep() && (!self.pending.is_empty() || !self.open_since_ms().is_empty()) {
            self.rule.has_reader = true;
            self.ask_to_write_alone();
        }
    }

    /// Returns the version up to which every follower of its time has each write; 0 if that is not known yet.
    pub(crate) fn confirmed(&self) -> u64 {
        let is_unknown = self.recovery.is_some() || self.rule.has_unshared_tail;
        if is_unknown { 0 } else { version(self.term, self.published) }
    }

    /// Shows the followers of a partition that is not clean which writes are published, by a mark that covers
    /// nothing. Until then they keep the records that the last writes have replaced.
    pub(crate) fn confirm_to_followers(&mut self) {
        let has_news = std::mem::replace(&mut self.marked, self.published) != self.published;
        let last = self.last();
        for follower in self.followers.iter().filter(|follower| !follower.is_broken()) {
            if has_news || self.published > 0 && !follower.is_clean_up_to(0) {
                let to = follower.node();
                let place = follower.place(last);
                self.actions.push(PrimaryAction::SendMark { to, place, up_to: 0, transfers_from: 0 });
            }
        }
    }

    /// Repeats the request to write alone while it is due. Call it in each round of maintenance.
    pub(crate) fn repeat_request_to_write_alone(&mut self) {
        let request = self.request_to_write_alone();
        self.rule.rounds_alone = if request.is_some() { self.rule.rounds_alone.saturating_add(1) } else { 0 };
        self.actions.extend(request.filter(|_| self.rule.rounds_alone > WAITED_ROUNDS));
    }

    /// Returns whether the pending writes wait for a follower, for its tail, or for the right to do without.
    pub(crate) fn is_held(&self) -> bool {
        !self.pending.is_empty()
            && if self.followers.is_empty() {
                !self.may_publish_alone()
            } else {
                self.rule.has_unshared_tail
                    && !self.followers.iter().any(|follower| follower.is_in_sync())
                    && !DataBug::PublishesBeforeTail.is_planted()
            }
    }

    pub(super) fn ask_to_write_alone(&mut self) {
        if self.rule.alone != Alone::Waits
            && self.rule.rounds_alone < WAITED_ROUNDS
            && let Some(request) = self.request_to_write_alone()
        {
            self.rule.rounds_alone = WAITED_ROUNDS;
            self.actions.push(request);
        }
    }

    /// Follows a change from this number of followers to the present one.
    pub(super) fn follow_count(&mut self, former: usize) {
        self.rule.has_reader &= self.followers.is_empty();
        // Only now: the state that raises the default also brings the first follower.
        self.set_followers_min(self.rule.setting);
        if self.followers.len() < former && self.lacks_followers() {
            self.abandon_waiters();
        }
    }

    pub(super) fn on_tail_settled(&mut self, is_shared: bool) {
        self.rule.has_unshared_tail = false;
        // One follower has it, or all if the tail is empty.
        self.rule.has_thin_writes &= !is_shared || self.rule.followers_min > 1;
    }

    pub(super) fn note_published(&mut self) {
        self.rule.has_thin_writes |= self.lacks_followers();
    }

    fn may_publish_alone(&self) -> bool {
        match self.rule.alone {
            Alone::Publishes => true,
            Alone::PublishesUnacknowledged => self.rule.followers_min > 0,
            Alone::Asks | Alone::Waits => false,
        }
    }

    fn request_to_write_alone(&self) -> Option<PrimaryAction<A, W, D>> {
        if !self.is_held() || !self.followers.is_empty() {
            return None;
        }
        if !self.pauses_upkeep() {
            return Some(PrimaryAction::WriteAlone);
        }
        // The writers have their answers, so each waiter is a reader, a merge or the end of a transaction.
        let is_awaited = self.rule.has_reader
            || self.hand_over_ms.is_some()
            || !self.digest_waiters.is_empty()
            || self.pending.iter().any(|write| !write.waiters.is_empty());
        (is_awaited && !DataBug::ReadersAwaitFollower.is_planted()).then_some(PrimaryAction::PublishAlone)
    }

    /// Gives the pending writes an unknown outcome, because they will have too few copies.
    fn abandon_waiters(&mut self) {
        let waiters = self.pending.iter_mut().flat_map(|write| write.waiters.drain(..));
        self.actions.extend(waiters.map(PrimaryAction::Abandon));
    }
}
