//! Writes that too few followers would have (rule R30).

use super::{Alone, Primary, PrimaryAction, version};

/// Rounds of maintenance for which [`Alone::Waits`] does not ask.
const WAITED_ROUNDS: u8 = 2;

impl<A, W, D> Primary<A, W, D> {
    /// Takes the conduct that the committed state assigns, before the followers of that state.
    pub(crate) fn set_alone(&mut self, alone: Alone) {
        if std::mem::replace(&mut self.alone, alone) != alone {
            self.rounds_alone = 0;
        }
    }

    /// Returns the version up to which every follower of its time has each write; 0 if that is not known yet.
    pub(crate) fn confirmed(&self) -> u64 {
        if self.recovery.is_some() { 0 } else { version(self.term, self.published) }
    }

    /// Repeats the request to write alone while it is due. Call it in each round of maintenance.
    pub(crate) fn repeat_request_to_write_alone(&mut self) {
        self.rounds_alone = if self.is_held() { self.rounds_alone.saturating_add(1) } else { 0 };
        if self.rounds_alone > WAITED_ROUNDS {
            self.actions.push(PrimaryAction::WriteAlone);
        }
    }

    /// Gives the pending writes an unknown outcome, because they will have too few copies.
    pub(crate) fn abandon_waiters(&mut self) {
        let waiters = self.pending.iter_mut().flat_map(|write| write.waiters.drain(..));
        self.actions.extend(waiters.map(PrimaryAction::Abandon));
    }

    /// Returns whether pending writes wait for a follower, or for the right to do without one.
    pub(super) fn is_held(&self) -> bool {
        self.followers.is_empty() && self.alone != Alone::Publishes && !self.pending.is_empty()
    }

    pub(super) fn ask_to_write_alone(&mut self) {
        if self.alone == Alone::Asks && self.rounds_alone < WAITED_ROUNDS {
            self.rounds_alone = WAITED_ROUNDS;
            self.actions.push(PrimaryAction::WriteAlone);
        }
    }
}
