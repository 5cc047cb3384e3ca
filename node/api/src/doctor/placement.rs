//! The check whether the work of a cluster would be faster in a database that is kept together.

use super::Examined;
use crate::NodeRow;
use crate::pressure::{RECORD_MEMORY_BYTES, disk_for_clients};

/// Commits over several partitions, and seconds of uptime, below which the work is no habit.
const WIDE_COMMITS_MIN: u64 = 10_000;
const UPTIME_S_MIN: u64 = 600;
/// Commands that may write for each such commit. Beyond that, the transactions are a small part of the work.
const WRITES_PER_COMMIT: u64 = 200;

pub(super) fn faster_together(of: &Examined) -> Vec<String> {
    let sum = |name| of.figure(name).map(|(_, count)| count).sum::<u64>();
    let all: u64 = sum("caskade_transaction_commits");
    let wide: u64 = sum("caskade_transaction_wide_commits");
    let writes: u64 = of.up().map(|row| row.sets + row.deletes).sum();
    let is_habit = wide >= WIDE_COMMITS_MIN.max(writes / WRITES_PER_COMMIT)
        && wide > all / 2
        && of.up().any(|row| row.uptime_s >= UPTIME_S_MIN);
    if !is_habit || !fits_each_node(of) {
        return Vec::new();
    }
    let percent = 100 * wide / all.max(wide);
    vec![format!("{percent} % of the transactions span several partitions, and all data would fit one node")]
}

/// Returns whether each data node has room for twice the data.
fn fits_each_node(of: &Examined) -> bool {
    let holders = Vec::from_iter(of.up().filter(|row| row.weight > 0));
    let copies = u64::from(of.status.replication_factor).clamp(1, holders.len().max(1) as u64);
    let twice = |amount: fn(&NodeRow) -> u64| 2 * holders.iter().map(|row| amount(row)).sum::<u64>() / copies;
    let bytes: u64 = twice(|row| row.live_bytes);
    let memory: u64 = twice(|row| row.records_live * RECORD_MEMORY_BYTES);
    holders.iter().all(|row| {
        let kept = disk_for_clients(row.disk_low_bytes, row.disk_minimum_bytes, bytes);
        bytes <= (row.disk_free_bytes + row.stored_live_bytes()).saturating_sub(kept)
            && memory
                <= row.pressure.memory_for_copies().saturating_add(row.records_live * RECORD_MEMORY_BYTES)
    })
}
