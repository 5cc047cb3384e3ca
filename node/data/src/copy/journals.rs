//! Lets a merge by value treat a journal and its slots as one record.
//!
//! Invariant: a new slot is ordered before the journal that names it, and replaces none that the stored
//! journal names. The primary removes the slots that are left over when it reads the journal again.

use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::replicated::position_of;

use super::transfer::{CopyError, Transfer, Transfers, unexpected};
use crate::cells::PrimaryState;
use crate::message::{BulkAction, BulkAnswer};
use crate::partition::{SEQUENCE_MAX, fit_journal, journal_key, slot_keys, with_slots_inline};

/// The newest journal of this node's copy.
pub(super) struct OwnJournal {
    /// Its record, with the entries of its slots.
    pub(super) whole: Option<Record>,
    /// The records of these slots.
    pub(super) slots: Vec<Record>,
}

impl Transfers {
    /// Reads this primary's journal, pending or published.
    pub(super) fn own_journal(
        &self,
        primary: &PrimaryState,
        partition: Partition,
    ) -> Result<OwnJournal, CopyError> {
        let journal = self.newest_record(primary, &journal_key(partition))?;
        let mut slots = Vec::new();
        for key in journal.iter().flat_map(slot_keys) {
            slots.extend(self.newest_record(primary, &key)?);
        }
        Ok(OwnJournal { whole: journal.map(|journal| with_slots_inline(journal, &slots)), slots })
    }

    /// Returns the replica's journal with the entries of its slots.
    pub(super) async fn whole_journal(
        &self,
        transfer: Transfer,
        journal: Record,
    ) -> Result<Record, CopyError> {
        let mut slots = Vec::new();
        for key in slot_keys(&journal) {
            match self.bulk(transfer, BulkAction::Records(vec![position_of(&key)])).await? {
                BulkAnswer::Records { records, .. } => slots.extend(records),
                other => return Err(unexpected(&other)),
            }
        }
        Ok(with_slots_inline(journal, &slots))
    }

    /// Orders the slots that a journal needs, and returns it for the next write, beside `others` records.
    pub(super) fn order_slots(
        &self,
        primary: &mut PrimaryState,
        others: usize,
        mut journal: Record,
        slots: &[Record],
    ) -> Result<Record, CopyError> {
        let value_bytes_max = self.shared.limits.value_bytes_max;
        let new_slots = fit_journal(&mut journal, slots, value_bytes_max);
        // The next attempt finds free slots, because the open transactions end.
        let is_too_long = journal.value.as_ref().is_some_and(|value| value.len() as u64 > value_bytes_max);

        if is_too_long || primary.last() + (new_slots.len() + others + 1) as u64 > SEQUENCE_MAX {
            return Err(CopyError::TooMuch);
        }
        // Together they may exceed one write.
        for slot in new_slots {
            self.order(primary, vec![slot]);
        }
        Ok(journal)
    }
}
