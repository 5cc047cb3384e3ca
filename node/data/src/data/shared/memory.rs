//! The state of this node's memory by measurement, and that of other nodes by their reports.
//!
//! A primary refuses a write that adds data while its own memory or that of a follower is full. Deleted keys
//! leave free places in the index, which the system still counts. These count as room, short of the critical
//! mark, so that writes resume after deletions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use caskade_engine::replicated::Store;
use parking_lot::Mutex;

use super::notices::Notices;
use crate::api::pressure::{MemoryState, Pressure};
use crate::cluster::events::Severity;
use crate::cluster::state::ClusterState;
use crate::id::NodeId;

/// Bytes of a place in the index.
const PLACE_BYTES: u64 = 27;
/// A state improves only so many percent of the limit below its mark.
const HYSTERESIS_PERCENT: u64 = 2;

/// The memory of all nodes.
#[doc(hidden)]
pub struct Memory {
    node: NodeId,
    engine: Store,
    notices: Notices,
    own: Mutex<Gauge>,
    /// The nodes that are short of memory, this one included.
    short: Mutex<BTreeMap<NodeId, MemoryState>>,
    /// Whether one of them is full, which every write asks.
    has_full: AtomicBool,
}

#[derive(Debug, Default)]
struct Gauge {
    pressure: Pressure,
    /// The most records since the process was last below its low mark.
    records_max: u64,
}

impl Gauge {
    fn note(&mut self, limit: u64, resident: u64, records: u64) {
        let former = self.pressure.memory_state;
        let slack = |state| if former >= state { limit / 100 * HYSTERESIS_PERCENT } else { 0 };
        let reaches = |(state, bytes): &(MemoryState, u64)| bytes + slack(*state) >= state.mark(limit);
        self.records_max =
            if reaches(&(MemoryState::Low, resident)) { self.records_max.max(records) } else { records };
        let used = resident.saturating_sub((self.records_max - records) * PLACE_BYTES);
        let marks = [(MemoryState::Critical, resident), (MemoryState::Full, used), (MemoryState::Low, used)];
        let (memory_state, memory_used_bytes) =
            marks.into_iter().find(reaches).unwrap_or((MemoryState::Ok, used));
        self.pressure =
            Pressure { memory_limit_bytes: limit, memory_used_bytes, memory_state, ..Pressure::default() };
    }
}

impl Memory {
    pub(super) fn new(node: NodeId, engine: &Store, notices: &Notices) -> Self {
        Self {
            node,
            engine: engine.clone(),
            notices: notices.clone(),
            own: Mutex::default(),
            short: Mutex::default(),
            has_full: AtomicBool::default(),
        }
    }

    /// Takes a measurement of this process, in bytes.
    pub fn note_own(&self, limit: u64, resident: u64) {
        let stats = self.engine.stats();
        let records = stats.live_keys + stats.tombstones;
        let former = self.of(self.node).min(MemoryState::Full);
        self.own.lock().note(limit, resident, records);
        let Pressure { memory_state, memory_used_bytes, .. } = self.own();
        self.note(self.node, memory_state);
        self.engine.set_memory_short(memory_state >= MemoryState::Full);
        let remedy = "delete keys, add a node, or give it more memory";
        let (severity, effect) = match memory_state.min(MemoryState::Full) {
            same if same == former => return,
            MemoryState::Ok => (Severity::Info, "it has room again".to_owned()),
            MemoryState::Low => {
                (Severity::Warning, format!("it takes writes up to three quarters; {remedy}"))
            }
            _ => (Severity::Error, format!("writes that add data get OOM, reads and deletes work; {remedy}")),
        };
        let message = format!(
            "node {} uses {} of its {} MiB of memory: {effect}",
            self.node.short(),
            memory_used_bytes >> 20,
            limit >> 20
        );
        self.notices.report(severity, self.node, message);
    }

    /// Notes the state of a node.
    pub fn note(&self, node: NodeId, state: MemoryState) {
        let mut short = self.short.lock();
        short.insert(node, state);
        short.retain(|_, state| *state != MemoryState::Ok);
        self.has_full.store(short.values().any(|state| *state >= MemoryState::Full), Ordering::Relaxed);
    }

    pub(crate) fn own(&self) -> Pressure {
        self.own.lock().pressure
    }

    pub(crate) fn of(&self, node: NodeId) -> MemoryState {
        self.short.lock().get(&node).copied().unwrap_or_default()
    }

    /// Returns the worst state of a member that is up.
    pub(crate) fn worst(&self, state: &ClusterState) -> MemoryState {
        self.short
            .lock()
            .iter()
            .filter(|(node, _)| state.is_up(**node))
            .map(|(_, it)| *it)
            .max()
            .unwrap_or_default()
    }

    /// Returns whether this node or one of these followers is full.
    #[inline]
    pub(crate) fn refuses(&self, followers: impl Iterator<Item = NodeId>) -> bool {
        self.has_full.load(Ordering::Relaxed)
            && followers.chain([self.node]).any(|node| self.of(node) >= MemoryState::Full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_of_deleted_keys_are_room_short_of_the_critical_mark() {
        use MemoryState::{Critical, Full, Low, Ok};
        let mut gauge = Gauge::default();
        for (resident, records, state) in [
            (64_000, 1600, Ok),
            (65_000, 1700, Low),
            (75_000, 2000, Full),
            (74_000, 2000, Full),
            (75_000, 1900, Low),
            (75_000, 2000, Full),
            (75_000, 1000, Ok),
            (88_000, 1000, Critical),
            (30_000, 500, Ok),
            (75_000, 500, Full),
        ] {
            gauge.note(100_000, resident, records);
            assert_eq!(gauge.pressure.memory_state, state, "{resident} bytes, {records} records");
        }
    }
}
