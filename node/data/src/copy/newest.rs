//! Finds the differences between two in-sync copies of a large partition without listing all its records.
//!
//! After a failover both copies have a prefix of the former primary's writes, so they differ only above the
//! lower of their highest versions. Invariant (R14): a result has all differences. It counts only if its
//! records explain the whole difference of the digests, so no part of a batch is left out.

use caskade_base::id::Partition;
use caskade_engine::Version;
use caskade_engine::replicated::InventoryEntry;

use super::listing::Stretch;
use super::transfer::{Compared, CopyError, Transfer, Transfers, unexpected};
use crate::cells::receive::NEWEST_MAX;
use crate::message::{BulkAction, BulkAnswer};

/// Live keys from which on the list of a partition takes several messages.
const MANY_KEYS: u64 = 16 << 10;

/// Position, version, and whether the record is a tombstone.
type Listed = (u64, u64, bool);

/// Returns whether the copies are equal apart from the records of this stretch.
fn explains(stretch: &Stretch, digests: Compared) -> bool {
    let entry = |&(position, version, tombstone): &Listed| InventoryEntry { position, version, tombstone };
    let mine = stretch.mine.iter().map(InventoryEntry::digest);
    let theirs = stretch.theirs.iter().map(|listed| entry(listed).digest());
    mine.fold(digests.mine, u64::wrapping_sub) == theirs.fold(digests.theirs, u64::wrapping_sub)
}

impl Transfers {
    /// Returns the records of both copies at all positions where their digests differ. Returns `None` if the
    /// partition is small, or if the copies also differ in older records.
    ///
    /// # Errors
    /// The replica does not send its list.
    pub(super) async fn newest_records(
        &self,
        transfer: Transfer,
        digests: Compared,
    ) -> Result<Option<Stretch>, CopyError> {
        let partition = transfer.partition;
        let state = self.shared.state();
        let stats = self.shared.engine.partition_stats(partition);
        // Each home counts as large, so that the simulator's small ones take this way, too.
        let is_large = stats.live_keys >= MANY_KEYS || state.homes().contains_key(&partition);
        if !is_large {
            return Ok(None);
        }
        let (_, their_highest) = self.their_newest(transfer, Version::MAX, Vec::new()).await?;
        let common = stats.highest_version.min(their_highest);
        let Some(newer) = self.own_newest(partition, common, Vec::new()).await else { return Ok(None) };
        let mut positions = Vec::from_iter(newer.iter().map(|entry| entry.position));
        let (Some(theirs), _) = self.their_newest(transfer, common, positions.clone()).await? else {
            return Ok(None);
        };
        positions.extend(theirs.iter().map(|(position, ..)| *position));
        let mine = self.own_newest(partition, Version::MAX, positions).await;
        Ok(mine.map(|mine| Stretch { mine, theirs }).filter(|stretch| explains(stretch, digests)))
    }

    pub(super) async fn own_newest(
        &self,
        partition: Partition,
        after: Version,
        positions: Vec<u64>,
    ) -> Option<Vec<InventoryEntry>> {
        let engine = self.shared.engine.clone();
        self.shared
            .readers
            .run(move || engine.newest_inventory(partition, after, positions, NEWEST_MAX))
            .await
    }

    /// Returns the replica's records unless they are too many, and its highest version.
    pub(super) async fn their_newest(
        &self,
        transfer: Transfer,
        after: Version,
        positions: Vec<u64>,
    ) -> Result<(Option<Vec<Listed>>, Version), CopyError> {
        match self.bulk(transfer, BulkAction::Newest { after, positions }).await? {
            BulkAnswer::Newest { entries, highest } => Ok((entries, highest)),
            other => Err(unexpected(&other)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_records_count_only_if_no_older_record_differs() {
        let live = |position, version| InventoryEntry { position, version, tombstone: false };
        let sum = |entries: &[InventoryEntry]| {
            entries.iter().map(InventoryEntry::digest).fold(0, u64::wrapping_add)
        };
        // The replica has overwritten one key and deleted another.
        let stretch =
            Stretch { mine: vec![live(1, 1), live(2, 2)], theirs: vec![(1, 8, false), (2, 9, true)] };
        let mine = sum(&[live(1, 1), live(2, 2), live(3, 3)]);
        assert!(explains(&stretch, Compared { mine, theirs: sum(&[live(1, 8), live(3, 3)]) }));
        assert!(!explains(&stretch, Compared { mine, theirs: sum(&[live(1, 8), live(3, 4)]) }));
    }
}
