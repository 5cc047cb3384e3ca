//! Lists the records of a primary and of a replica side by side, one stretch of positions after the other.
//!
//! Invariants: both lists of a stretch are complete, and have a bounded length. The primary's list is taken
//! after the replica's.

use std::collections::VecDeque;

use caskade_engine::replicated::InventoryEntry;

use super::transfer::{CopyError, Transfer, Transfers, unexpected};
use crate::message::{BulkAction, BulkAnswer};
use crate::recovery::{KeyPosition, ListedRecord, RecordVersion};

/// The records of both copies in one stretch of positions, ascending.
pub(crate) struct Stretch {
    pub(crate) mine: Vec<InventoryEntry>,
    /// Position, version, and whether the record is a tombstone.
    pub(crate) theirs: Vec<(u64, u64, bool)>,
}

impl Stretch {
    /// Returns this node's records, and those of the replica.
    pub(crate) fn listed(&self) -> [Vec<ListedRecord>; 2] {
        let theirs = self.theirs.iter().map(|&(position, version, _)| ListedRecord {
            position: KeyPosition(position),
            version: RecordVersion(version),
        });
        [self.mine.iter().map(ListedRecord::from).collect(), theirs.collect()]
    }
}

/// Progress of a walk over the records of both copies.
pub(crate) struct Listing<'a> {
    transfers: &'a Transfers,
    transfer: Transfer,
    /// Position of the next stretch; `None` after the last one.
    from: Option<u64>,
    /// The replica's records from `from` on that it has sent.
    theirs: VecDeque<(u64, u64, bool)>,
    /// Position from which on the replica has sent nothing; `None`: it has sent all.
    theirs_end: Option<u64>,
}

impl Transfers {
    /// Begins to list the records of this node's copy and of the replica.
    pub(crate) fn listing(&self, transfer: Transfer) -> Listing<'_> {
        Listing { transfers: self, transfer, from: Some(0), theirs: VecDeque::new(), theirs_end: Some(0) }
    }
}

impl Listing<'_> {
    /// Returns the next stretch; `None` after the last one.
    ///
    /// # Errors
    /// The replica does not send its list.
    pub(crate) async fn next(&mut self) -> Result<Option<Stretch>, CopyError> {
        let Some(from) = self.from else { return Ok(None) };
        if self.theirs_end == Some(from) {
            self.fetch(from).await?;
        } else {
            tokio::task::yield_now().await;
        }
        let (mut mine, mine_end) = self.transfers.shared.engine.inventory_page(self.transfer.partition, from);
        let end = mine_end.into_iter().chain(self.theirs_end).min();
        let is_within = |position: u64| end.is_none_or(|end| position < end);
        mine.retain(|entry| is_within(entry.position));
        let count = self.theirs.partition_point(|entry| is_within(entry.0));
        self.from = end;
        Ok(Some(Stretch { mine, theirs: self.theirs.drain(..count).collect() }))
    }

    async fn fetch(&mut self, from: u64) -> Result<(), CopyError> {
        let action = BulkAction::InventoryPage { from };
        (self.theirs, self.theirs_end) = match self.transfers.bulk(self.transfer, action).await? {
            BulkAnswer::InventoryPage { entries, next } if next.is_none_or(|next| next > from) => {
                (entries.into(), next)
            }
            other => return Err(unexpected(&other)),
        };
        Ok(())
    }
}

/// Returns the elements in an order of which each beginning is spread evenly over the list: that of the
/// indices with their bits reversed. Records must be stored in it: a keydir is a hash table in the order of
/// positions, so ascending positions would crowd one part of it, and writes there would take linear time.
pub(crate) fn scattered<T: Copy>(ascending: &[T]) -> impl Iterator<Item = T> {
    let count = ascending.len().next_power_of_two().max(2);
    let unused_bits = usize::BITS - count.trailing_zeros();
    (0..count).filter_map(move |index| ascending.get(index.reverse_bits() >> unused_bits).copied())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scattered_order_has_each_element_once_and_begins_everywhere() {
        for len in [0, 1, 2, 3, 64, 1000] {
            let ascending: Vec<usize> = (0..len).collect();
            let mut found: Vec<usize> = scattered(&ascending).collect();
            for tenth in (0..10).filter(|_| len == 1000) {
                let count = found[..100].iter().filter(|element| **element / 100 == tenth).count();
                assert!((7..=13).contains(&count), "{count} of the first 100 are in tenth {tenth}");
            }
            found.sort_unstable();
            assert_eq!(found, ascending);
        }
    }
}
