//! The part of a partition's inventory in which two copies of one log can differ: its newest records.

use super::Store;
use crate::keydir::digest_of;
use crate::record::{InventoryEntry, Version};
use crate::slots::Partition;

impl InventoryEntry {
    /// Returns the term that this record adds to its partition's digest; 0 for a tombstone.
    pub fn digest(&self) -> u64 {
        if self.tombstone { 0 } else { digest_of(self.position, self.version) }
    }
}

impl Store {
    /// Returns the entries of [`Store::inventory`] at these positions, and at those of the versions above
    /// `after`; `None` if there are more than `positions_max` such positions. Reads no disk. If the partition
    /// has such a version, the call takes time in proportion to its keys, but holds no lock for that long.
    pub fn newest_inventory(
        &self,
        partition: Partition,
        after: Version,
        mut positions: Vec<u64>,
        positions_max: usize,
    ) -> Option<Vec<InventoryEntry>> {
        let keydir = &self.0.keydir;
        if keydir.stats(partition).highest_version > after {
            keydir.visit(partition, |entry| {
                if entry.version() > after && positions.len() <= positions_max {
                    positions.push(entry.position);
                }
            });
        }
        if positions.len() > positions_max {
            return None;
        }
        positions.sort_unstable();
        positions.dedup();
        let mut entries = Vec::with_capacity(positions.len());
        for position in positions {
            let found = keydir.entries_at(partition, position);
            entries.extend(found.as_slice().iter().map(InventoryEntry::from));
        }
        Some(entries)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::options::Options;
    use crate::record::Record;
    use crate::slots::partition_of;

    #[test]
    fn newest_entries_and_named_ones_are_listed_and_explain_the_change_of_the_digest() {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(Options::new(directory.path())).unwrap();
        let partition = partition_of(b"{a}");
        let record = |version: Version| {
            let key = Bytes::from(format!("{{a}}{version}"));
            let value = (version != 9).then(Bytes::new);
            Record { key, version, expiry_ms: 0, user_flags: 0, value }
        };
        store.apply((1..=7).map(record).collect()).unwrap();
        let before = store.partition_stats(partition).digest;
        let oldest = store.inventory(partition).into_iter().find(|entry| entry.version == 1).unwrap();
        store.apply((8..=10).map(record).collect()).unwrap();

        let newest = store.newest_inventory(partition, 7, Vec::new(), 3).unwrap();
        assert!(newest.len() == 3 && newest.is_sorted());
        let explained = newest.iter().fold(before, |sum, entry| sum.wrapping_add(entry.digest()));
        assert_eq!(explained, store.partition_stats(partition).digest);
        assert_eq!(store.newest_inventory(partition, 10, vec![oldest.position, 0], 3), Some(vec![oldest]));
        assert_eq!(store.newest_inventory(partition, 7, vec![oldest.position], 3), None);
    }
}
