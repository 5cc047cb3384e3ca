//! Compares the lists of records of a primary and a replica: pure.

use std::cmp::Ordering;

use caskade_engine::replicated::InventoryEntry;

/// Differences between the primary's and a replica's copy of a partition.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Differences {
    /// Positions of records that the replica lacks or has in an older version.
    pub(crate) send: Vec<u64>,
    /// Positions of the primary's tombstones at which the replica has no record: the keys are absent on both
    /// sides.
    pub(crate) tombstones: Vec<u64>,
    /// Positions at which both sides have a record, and the replica's is newer.
    pub(crate) supersede: Vec<u64>,
    /// Positions at which only the replica has a record.
    pub(crate) supersede_unknown: Vec<u64>,
}

impl Differences {
    /// Adds the differences of a later stretch of positions.
    pub(crate) fn extend(&mut self, later: Self) {
        self.send.extend(later.send);
        self.tombstones.extend(later.tombstones);
        self.supersede.extend(later.supersede);
        self.supersede_unknown.extend(later.supersede_unknown);
    }
}

/// Compares two lists that ascend by position. `theirs` holds position, version and whether it is a
/// tombstone. Writes published before `theirs` was requested have versions up to `settled` and are in `mine`,
/// unless they were superseded. Newer records of the replica are ignored, because their writes are pending.
pub(crate) fn compare(mine: &[InventoryEntry], theirs: &[(u64, u64, bool)], settled: u64) -> Differences {
    let mut differences = Differences::default();
    let (mut i, mut j) = (0, 0);
    while i < mine.len() || j < theirs.len() {
        let order = match (mine.get(i), theirs.get(j)) {
            (Some(mine), Some(theirs)) => mine.position.cmp(&theirs.0),
            (Some(_), None) => Ordering::Less,
            _ => Ordering::Greater,
        };
        match order {
            Ordering::Less => {
                let list =
                    if mine[i].tombstone { &mut differences.tombstones } else { &mut differences.send };
                list.push(mine[i].position);
                i += 1;
            }
            Ordering::Greater => {
                let (position, version, tombstone) = theirs[j];
                if !tombstone && version <= settled {
                    differences.supersede_unknown.push(position);
                }
                j += 1;
            }
            Ordering::Equal => {
                let (position, version, _) = theirs[j];
                match mine[i].version.cmp(&version) {
                    Ordering::Greater => differences.send.push(position),
                    Ordering::Less if version <= settled => differences.supersede.push(position),
                    _ => {}
                }
                (i, j) = (i + 1, j + 1);
            }
        }
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::version;

    fn mine(position: u64, version: u64) -> InventoryEntry {
        InventoryEntry { position, version, tombstone: false }
    }

    #[test]
    fn missing_records_are_sent_and_those_only_the_replica_has_are_superseded() {
        let (v1, v2, v9) = (version(1, 1), version(1, 2), version(1, 9));
        let mine = [mine(1, v1), mine(2, v2), mine(4, v1)];
        let theirs = [(2, v1, false), (3, v9, false), (4, v9, false), (5, v9, true)];
        let differences = compare(&mine, &theirs, version(2, 0));
        assert_eq!(differences.send, vec![1, 2]);
        assert_eq!(differences.supersede, vec![4]);
        assert_eq!(differences.supersede_unknown, vec![3]);
    }

    #[test]
    fn records_that_are_not_published_yet_are_ignored() {
        let theirs = [(1, version(2, 7), false), (2, version(2, 8), false)];
        let differences = compare(&[mine(1, version(1, 1))], &theirs, version(2, 6));
        assert_eq!(differences, Differences::default());
    }

    #[test]
    fn published_record_that_the_primary_no_longer_has_was_deleted_and_is_superseded() {
        let differences = compare(&[], &[(1, version(2, 7), false)], version(2, 7));
        assert_eq!(differences.supersede_unknown, vec![1]);
    }

    #[test]
    fn equal_copies_do_not_differ() {
        let theirs = [(1, 5, false), (2, 6, false)];
        assert_eq!(compare(&[mine(1, 5), mine(2, 6)], &theirs, version(1, 0)), Differences::default());
    }
}
