//! Judges the backlogs of the background jobs (rule R27), and samples those that follow from the store and
//! the partitions.
//!
//! The samples have a task of their own, so they continue while a job is stuck. The limits are wide: a
//! healthy node stays below them under any load, also with a large store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::backlog::{Backlog, Job, Reading};
use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_engine::options::MergeWindow;
use caskade_engine::replicated::backlog::FileBytes;
use caskade_engine::slots::all_partitions;

use crate::plane::Plane;
use crate::shared::Backlogs;

/// Time between two samples.
const SAMPLE_PAUSE: Duration = Duration::from_secs(5);

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// Lowest rate that is expected of a job that may have to pass the whole store, in bytes a second.
const PASS_BYTES_PER_S: u64 = 16 << 20;
/// The same for the scrubber, which the latency of clients may slow down to this.
const SCRUB_BYTES_PER_S: u64 = 1 << 20;
/// Age of a verification that is too high for any store.
const SCRUB_AGE_MS_MAX: u64 = 30 * DAY_MS;
/// Number of held tombstones whose memory matters.
const MANY_TOMBSTONES: u64 = 1_000_000;

/// The facts about a node on which the limits of ages depend.
#[derive(Clone, Copy, Debug)]
struct Circumstances {
    /// Bytes of the complete data files.
    store_bytes: u64,
    scrub_bytes_per_s: u64,
    repair_interval_ms: u64,
    merge_window: MergeWindow,
}

impl Circumstances {
    /// Returns the age beyond which a job with this amount of work is behind; `None` if it is switched off.
    fn limit_ms(&self, job: Job, amount: u64) -> Option<u64> {
        let pass_ms = self.pass_ms(PASS_BYTES_PER_S);
        Some(match job {
            Job::Expiry => MINUTE_MS / 2,
            Job::Eviction | Job::Transactions => 2 * MINUTE_MS,
            Job::Voters | Job::Release => 10 * MINUTE_MS,
            Job::Tombstones if amount >= MANY_TOMBSTONES => 15 * MINUTE_MS,
            Job::Tombstones => HOUR_MS + pass_ms,
            Job::Copies => 15 * MINUTE_MS + pass_ms,
            Job::Scrub => self.scrub_limit_ms()?,
            Job::Repair => HOUR_MS + 3 * self.repair_interval_ms,
            Job::Merges => match self.merge_window {
                MergeWindow::Never => return None,
                MergeWindow::Always => HOUR_MS + pass_ms,
                MergeWindow::Daily(..) => DAY_MS + HOUR_MS + pass_ms,
            },
            Job::Healing => HOUR_MS,
            _ => HOUR_MS + pass_ms,
        })
    }

    fn scrub_limit_ms(&self) -> Option<u64> {
        if self.scrub_bytes_per_s == 0 {
            return None;
        }
        // The operator need not wait for a month to learn of such a rate.
        if self.pass_ms(self.scrub_bytes_per_s) > SCRUB_AGE_MS_MAX {
            return Some(0);
        }
        // A file may wait for the rest of a round, a pause of a day, and the whole next round.
        let rounds_ms = self.pass_ms(self.scrub_bytes_per_s).saturating_mul(2);
        Some((DAY_MS + HOUR_MS + rounds_ms.max(self.pass_ms(SCRUB_BYTES_PER_S))).min(SCRUB_AGE_MS_MAX))
    }

    /// Returns the time for all bytes of the store at a rate, which is not 0.
    fn pass_ms(&self, bytes_per_s: u64) -> u64 {
        self.store_bytes.saturating_mul(1000) / bytes_per_s
    }
}

/// For each file or partition that waits for a job, the time of the first sample that found it.
#[derive(Debug, Default)]
struct Waiting(BTreeMap<u64, u64>);

impl Waiting {
    /// Takes the id and the amount of each part that waits now.
    fn sample(&mut self, parts: &[(u64, u64)], now_ms: u64) -> Backlog {
        self.0 = parts.iter().map(|(id, _)| (*id, self.0.get(id).copied().unwrap_or(now_ms))).collect();
        let since_ms = self.0.values().min().copied().unwrap_or(now_ms);
        Backlog { amount: parts.iter().map(|(_, amount)| amount).sum(), age_ms: now_ms - since_ms }
    }
}

impl Plane {
    /// Returns the backlogs of this node's background jobs.
    pub fn backlogs(&self) -> &Backlogs {
        &self.shared.backlogs
    }

    /// Returns the backlog of each job with its limit. Takes no lock of a partition.
    pub fn job_readings(&self) -> Vec<(Job, Reading)> {
        let shared = &self.shared;
        let circumstances = Circumstances {
            store_bytes: shared.engine.complete_files().iter().map(|file| file.bytes).sum(),
            scrub_bytes_per_s: shared.live.scrub_bytes_per_s(),
            repair_interval_ms: shared.live.repair_interval_ms(),
            merge_window: shared.engine.merge_window(),
        };
        let read = |&job: &Job| {
            let backlog = shared.backlogs.of(job);
            (job, Reading { backlog, limit_ms: circumstances.limit_ms(job, backlog.amount) })
        };
        Job::ALL.iter().map(read).collect()
    }

    /// Samples the backlogs that no job reports by itself, for as long as the node runs.
    pub async fn run_backlogs(self: Arc<Self>) {
        let mut waiting = BTreeMap::new();
        loop {
            blocking(|| self.sample_backlogs(&mut waiting));
            tokio::time::sleep(SAMPLE_PAUSE).await;
        }
    }

    fn sample_backlogs(&self, waiting: &mut BTreeMap<Job, Waiting>) {
        let shared = &self.shared;
        let mut note = |job, parts: Vec<(u64, u64)>| {
            let backlog = waiting.entry(job).or_default().sample(&parts, shared.host.monotonic_ms());
            shared.backlogs.note(job, backlog);
        };
        let bytes = |files: Vec<FileBytes>| files.iter().map(|file| (file.id, file.bytes)).collect();
        note(Job::Merges, bytes(shared.engine.files_awaiting_merge()));
        note(Job::Hints, bytes(shared.engine.files_awaiting_hint()));
        note(Job::History, bytes(shared.engine.files_awaiting_trim()));
        note(Job::Healing, shared.engine.damaged_files().into_iter().map(|id| (id, 1)).collect());
        note(Job::Release, self.released().into_iter().map(|partition| (partition.into(), 1)).collect());
        shared.backlogs.note(Job::Transactions, self.open_shares());
    }

    /// Returns the partitions whose data this node keeps without a need.
    fn released(&self) -> Vec<Partition> {
        let shared = &self.shared;
        let state = shared.state();
        let is_released = |&partition: &Partition| {
            let has_left = state.partition(partition).is_some_and(|it| it.replica(shared.node).is_none());
            has_left && !shared.frozen.has(partition) && {
                let stats = shared.engine.partition_stats(partition);
                stats.live_keys + stats.tombstones > 0
            }
        };
        all_partitions().filter(is_released).collect()
    }

    fn open_shares(&self) -> Backlog {
        let of_primary = |partition| self.cells.read_primary(partition, |primary| primary.open_since_ms());
        let since_ms: Vec<u64> = all_partitions().filter_map(of_primary).flatten().collect();
        let oldest_ms = since_ms.iter().min();
        let age_ms =
            oldest_ms.map_or(0, |oldest_ms| self.shared.host.monotonic_ms().saturating_sub(*oldest_ms));
        Backlog { amount: since_ms.len() as u64, age_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERABYTE: Circumstances = Circumstances {
        store_bytes: 1 << 40,
        scrub_bytes_per_s: 4 << 20,
        repair_interval_ms: HOUR_MS,
        merge_window: MergeWindow::Always,
    };

    #[test]
    fn terabyte_may_take_its_time_at_the_default_rate_but_not_a_month() {
        let days = |scrub_bytes_per_s| {
            Circumstances { scrub_bytes_per_s, ..TERABYTE }.limit_ms(Job::Scrub, 0).map(|ms| ms / DAY_MS)
        };
        assert_eq!(TERABYTE.pass_ms(4 << 20) / DAY_MS, 3);
        assert_eq!([4 << 20, 512 << 10, 256 << 10, 0].map(days), [Some(13), Some(30), Some(0), None]);
    }

    #[test]
    fn merges_may_wait_for_their_window() {
        let hours = |merge_window| {
            let small = Circumstances { store_bytes: 0, merge_window, ..TERABYTE };
            small.limit_ms(Job::Merges, 1).map(|ms| ms / HOUR_MS)
        };
        let windows = [MergeWindow::Always, MergeWindow::Daily(60, 120), MergeWindow::Never];
        assert_eq!(windows.map(hours), [Some(1), Some(25), None]);
    }

    #[test]
    fn age_is_that_of_the_part_that_has_waited_longest_and_still_waits() {
        let mut waiting = Waiting::default();
        assert_eq!(waiting.sample(&[(1, 10)], 100), Backlog { amount: 10, age_ms: 0 });
        assert_eq!(waiting.sample(&[(1, 10), (2, 5)], 300), Backlog { amount: 15, age_ms: 200 });
        assert_eq!(waiting.sample(&[(2, 5)], 350), Backlog { amount: 5, age_ms: 50 });
        assert_eq!(waiting.sample(&[], 400), Backlog::default());
    }
}
