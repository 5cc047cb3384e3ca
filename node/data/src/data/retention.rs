//! Keeps tombstones for a time, so that readers of changes and incremental backups receive the deletions.
//!
//! The node samples the newest version of each partition once a period. A version of the sample before the
//! last one is at least one period old. So a tombstone stays for one to two periods, whether or not a reader
//! exists.

use crate::id::Partition;

/// The newest versions of all partitions at two moments.
#[derive(Debug, Default)]
pub(super) struct Retention {
    older: Vec<u64>,
    newer: Vec<u64>,
    /// Time of the next sample, in milliseconds of the monotonic clock.
    due_ms: u64,
}

impl Retention {
    /// Takes a sample if the last one is `period_ms` old.
    pub(super) fn advance(&mut self, now_ms: u64, period_ms: u64, versions: impl Iterator<Item = u64>) {
        if now_ms >= self.due_ms {
            self.older = std::mem::replace(&mut self.newer, versions.collect());
            self.due_ms = now_ms + period_ms;
        }
    }

    /// Returns the version up to which the records of a partition are at least one period old.
    pub(super) fn aged(&self, partition: Partition) -> u64 {
        self.older.get(usize::from(partition)).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
