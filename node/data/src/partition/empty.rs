//! Stops a primary so that its next term begins empty (rule R22). Pure: no I/O, no clock.
//!
//! Invariant: the journal is empty then, and stays so. Otherwise another partition could wait for a decision
//! that was dropped.

use caskade_engine::spaces::{Database, Space, is_receipt, space_of};

use super::action::Writes;
use super::event::PrimaryEvent;
use super::primary::{Phase, Primary};
use super::receipts::OUTLASTS_MS;

impl<A, W, D> Primary<A, W, D> {
    /// Stops serving, and proposes an empty term once nothing is pending. `only`: the flush is of this
    /// database. `expiry_ms`: the latest expiry of a published receipt.
    ///
    /// Returns `false`, and changes nothing, while a transaction or a write of another database is open.
    pub(crate) fn stop_to_empty(&mut self, only: Option<Database>, expiry_ms: u64, now_ms: u64) -> bool {
        let pending =
            || self.pending(Writes { first: 0, last: u64::MAX }).flat_map(|(_, records, _)| records);
        let is_other = |space| matches!((space, only), (Space::Keys(it), Some(only)) if it != only);
        let has_others = pending().any(|record| is_other(space_of(&record.key)));
        if self.phase() != Phase::Serving || !self.locks.is_idle() || has_others {
            return false;
        }
        let expiries = pending().filter(|record| is_receipt(&record.key)).map(|record| record.expiry_ms);
        self.empties = Some(expiries.fold(expiry_ms, u64::max).saturating_sub(OUTLASTS_MS));
        self.on_event(PrimaryEvent::HandOverDue { now_ms });
        true
    }
}
