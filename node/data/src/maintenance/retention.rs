//! Keeps tombstones for a time, so that readers of changes and incremental backups receive the deletions.
//!
//! The node samples the newest version of each partition once a period. A version of the sample before the
//! last one is at least one period old. So a tombstone stays for one to two periods, whether or not a reader
//! exists. It also records since when a missing copy makes a partition keep them for longer.

use std::collections::BTreeMap;

use caskade_api::backlog::Backlog;
use caskade_base::id::Partition;

/// The newest versions of all partitions at two moments.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    older: Vec<u64>,
    newer: Vec<u64>,
    /// Time of the next sample, in milliseconds of the monotonic clock.
    due_ms: u64,
    /// For each partition with tombstones that may not be dropped, the monotonic time since when.
    held_since_ms: BTreeMap<Partition, u64>,
}

impl Retention {
    /// Takes a sample if the last one is `period_ms` old.
    pub(crate) fn advance(&mut self, now_ms: u64, period_ms: u64, versions: impl Iterator<Item = u64>) {
        if now_ms >= self.due_ms {
            self.older = std::mem::replace(&mut self.newer, versions.collect());
            self.due_ms = now_ms + period_ms;
        }
    }

    /// Returns the version up to which the records of a partition are at least one period old.
    pub(crate) fn aged(&self, partition: Partition) -> u64 {
        self.older.get(usize::from(partition)).copied().unwrap_or(0)
    }

    /// Records how many tombstones each partition that cannot become clean has now. Returns their sum, and
    /// the longest time for which one of these partitions has had any.
    pub(crate) fn hold(&mut self, now_ms: u64, held: impl Iterator<Item = (Partition, u64)>) -> Backlog {
        let former = std::mem::take(&mut self.held_since_ms);
        let mut backlog = Backlog::default();
        for (partition, tombstones) in held.filter(|(_, tombstones)| *tombstones > 0) {
            let since_ms = former.get(&partition).copied().unwrap_or(now_ms);
            self.held_since_ms.insert(partition, since_ms);
            backlog.amount += tombstones;
            backlog.age_ms = backlog.age_ms.max(now_ms.saturating_sub(since_ms));
        }
        backlog
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_of_held_tombstones_is_that_of_the_partition_which_has_waited_longest() {
        let mut retention = Retention::default();
        retention.hold(100, [(1, 5), (2, 0)].into_iter());
        assert_eq!(retention.hold(300, [(1, 6), (2, 1)].into_iter()), Backlog { amount: 7, age_ms: 200 });
        assert_eq!(retention.hold(400, [(2, 1)].into_iter()), Backlog { amount: 1, age_ms: 100 });
        assert_eq!(retention.hold(500, [].into_iter()), Backlog::default());
    }

    #[test]
    fn version_is_released_after_one_period_and_before_two() {
        let mut retention = Retention::default();
        // Each version is the time at which it is written.
        for now_ms in 1..1000 {
            retention.advance(now_ms, 100, [now_ms].into_iter());
            let aged = retention.aged(0);
            assert!(
                if now_ms <= 100 { aged == 0 } else { (100..200).contains(&(now_ms - aged)) },
                "{now_ms}"
            );
        }
    }
}
