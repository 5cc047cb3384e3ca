//! The checks of the nodes' memory, of their room for copies, and of their crashes.

use super::Examined;
use crate::pressure::{MemoryState, Pressure, RECENT_CRASH_S, RECORD_MEMORY_BYTES, disk_for_clients};
use crate::{NodeRow, seconds};

/// Recent crashes from which on a finding is due.
const CRASHES: u32 = 3;

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

fn memory(of: &Examined, fits: impl Fn(MemoryState) -> bool, what: &str) -> Vec<String> {
    let text = |row: &NodeRow| {
        let Pressure { memory_used_bytes: used, memory_limit_bytes: limit, .. } = row.pressure;
        format!("node {} uses {} of its {} of memory: {what}", row.label(), mib(used), mib(limit))
    };
    of.up().filter(|row| fits(row.pressure.memory_state)).map(text).collect()
}

pub(super) fn memory_full(of: &Examined) -> Vec<String> {
    memory(of, |state| state >= MemoryState::Full, "writes that add data are rejected")
}

pub(super) fn memory_near_limit(of: &Examined) -> Vec<String> {
    memory(of, |state| state == MemoryState::Low, "from three quarters on it rejects writes that add data")
}

pub(super) fn copies_without_room(of: &Examined) -> Vec<String> {
    let text = |row: &NodeRow| {
        format!(
            "copies wait, because they would take the disk space or memory that clients need on node {} \
                 (partitions: {})",
            row.label(),
            row.pressure.copies_without_room
        )
    };
    of.up().filter(|row| row.pressure.copies_without_room > 0).map(text).collect()
}

/// Includes nodes that are down, by their last reports.
pub(super) fn crash_loop(of: &Examined) -> Vec<String> {
    let is_recent = |row: &&NodeRow| row.report_age_ms < Some(RECENT_CRASH_S * 1000);
    let text = |row: &NodeRow| {
        let count = row.pressure.recent_crashes;
        format!("node {} has crashed {count} times within {}", row.label(), seconds(RECENT_CRASH_S))
    };
    of.nodes
        .nodes
        .iter()
        .filter(|row| row.pressure.recent_crashes >= CRASHES)
        .filter(is_recent)
        .map(text)
        .collect()
}

/// Names each node that lacks the room for its part of another node's copies.
pub(super) fn rebuild_would_not_fit(of: &Examined) -> Vec<String> {
    let holders = Vec::from_iter(of.up().filter(|row| row.partitions > 0));
    let copies = u64::from(of.status.replication_factor);
    let is_at_rest = of.status.partitions_under_replicated == 0 && of.status.partitions_moving == 0;
    if !is_at_rest || copies < 2 || holders.len() as u64 <= copies {
        return Vec::new();
    }
    let received = |heir: &NodeRow, lost: &NodeRow, amount: fn(&NodeRow) -> u64| {
        let others = || holders.iter().filter(|row| row.id != lost.id);
        // No node holds a key twice.
        let lacking =
            (holders.iter().map(|row| amount(row)).sum::<u64>() / copies).saturating_sub(amount(heir));
        let weights = others().map(|row| u64::from(row.weight)).sum::<u64>().max(1);
        if others().count() as u64 == copies {
            lacking
        } else {
            lacking.min(amount(lost) / weights * u64::from(heir.weight))
        }
    };
    let shortage = |heir: &NodeRow, lost: &NodeRow| {
        let bytes = received(heir, lost, |row| row.live_bytes);
        let kept = disk_for_clients(heir.disk_low_bytes, heir.disk_minimum_bytes, heir.live_bytes + bytes);
        let memory = received(heir, lost, |row| {
            row.pressure.memory_used_bytes.max(row.records_live * RECORD_MEMORY_BYTES)
        });
        let needs = [
            ("disk space", bytes, heir.disk_free_bytes.saturating_sub(kept)),
            ("memory", memory, heir.pressure.memory_for_copies()),
        ];
        let (kind, needed, room) = needs.into_iter().find(|(_, needed, room)| needed > room)?;
        Some(format!(
            "if node {} is lost, some keys keep fewer copies: node {} would need about {} more {kind}, and \
             can spare {}",
            lost.label(),
            heir.label(),
            mib(needed),
            mib(room)
        ))
    };
    let first = |heir: &&NodeRow| {
        holders.iter().filter(|lost| lost.id != heir.id).find_map(|lost| shortage(heir, lost))
    };
    holders.iter().filter_map(first).collect()
}
