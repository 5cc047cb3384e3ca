//! The terms with which partitions began empty: a large flush removes all their records by one entry.
//!
//! Invariant (rule R22): no record of an earlier term counts any more. The part keeps the term for ever, so a
//! copy that was away drops its records when it returns.

use std::sync::Arc;

use caskade_base::id::{Epoch, Term};
use serde::{Deserialize, Serialize};

use super::parts::EMPTIED;
use super::{ClusterState, PrimaryRef, Rejected};

/// The effects of all large flushes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emptied {
    /// For each partition, the last term that began empty; 0 or no element: it was never emptied.
    pub terms: Vec<Term>,
    /// Cluster time up to which requests may be repeated whose receipts were dropped.
    pub receipts_until_ms: u64,
}

impl ClusterState {
    /// Returns the effects of all large flushes.
    pub fn emptied(&self) -> Emptied {
        self.part(EMPTIED, None)
    }

    /// Applies [`Change::Empty`](super::Change::Empty).
    pub(super) fn empty(
        &mut self,
        primary: &PrimaryRef,
        until_ms: u64,
        epoch: Epoch,
    ) -> Result<(), Rejected> {
        self.check_primary(primary)?;
        let (index, mut emptied) = (usize::from(primary.partition), self.emptied());
        emptied.terms.resize(self.partitions.len(), 0);
        let entry = Arc::make_mut(&mut self.partitions[index]);
        // In any case: the primary has stopped, and resumes only under a new term (rule R3).
        entry.begin_term(true);
        // Writes that only an unmerged copy has may be later than the flush.
        if entry.replicas.iter().all(|replica| replica.unmerged.is_none()) {
            // Readers of changes get no tombstones, so they must see a gap.
            (entry.lossy_term, emptied.terms[index]) = (entry.term, entry.term);
            emptied.receipts_until_ms = emptied.receipts_until_ms.max(until_ms);
            self.set_part(EMPTIED, None, &emptied, epoch);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::OlderGeneration;
    use crate::state::samples::{founded, primary_ref};

    #[test]
    fn repeated_change_empties_no_later_term_and_an_unmerged_copy_keeps_all_records() {
        let mut state = founded(2);
        let (first, second) = (primary_ref(&state, 1), primary_ref(&state, 2));
        state.empty(&first, 70, 9).unwrap();
        let emptied = state.emptied();
        assert_eq!((&emptied.terms[..3], emptied.receipts_until_ms), (&[0, first.term + 1, 0][..], 70));
        assert!(state.empty(&first, 80, 10).is_err());
        let unmerged = OlderGeneration { first_term: 1, seen: None };
        Arc::make_mut(&mut state.partitions[2]).replicas[0].unmerged = Some(unmerged);
        state.empty(&second, 90, 11).unwrap();
        assert_eq!((state.emptied(), state.partitions[2].term), (emptied, second.term + 1));
    }
}
