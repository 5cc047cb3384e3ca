//! The lowest rate of the copies that restore redundancy, whatever the latency of clients: pure.
//!
//! The floor is half of the highest rate at which this node has stored or restored data since its start. So
//! it follows the hardware, and leaves the clients the other half.

/// Lowest floor, in bytes a second, for a node that has not shown its speed. A terabyte takes eight hours.
const FLOOR_BYTES_PER_S_MIN: u64 = 32 << 20;
/// Time after their last bytes for which such copies count as running. One wait for the budget of all
/// background work can span several samples.
const RUNNING_MS: u64 = 10_000;

/// The counters of a node at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    /// Reading of the monotonic clock.
    pub(super) now_ms: u64,
    /// Bytes of the node's appends since its start.
    pub(super) appended_bytes: u64,
    /// Bytes of its copies that restore redundancy since its start.
    pub(super) restored_bytes: u64,
}

/// The state of the floor.
#[derive(Debug, Default)]
pub(super) struct Floor {
    last: Option<Counters>,
    highest_bytes_per_s: u64,
    running_until_ms: u64,
}

impl Floor {
    /// Takes a sample.
    pub(super) fn note(&mut self, now: Counters) {
        let Some(last) = self.last.replace(now) else { return };
        let appended = now.appended_bytes.saturating_sub(last.appended_bytes);
        let restored = now.restored_bytes.saturating_sub(last.restored_bytes);
        let bytes_per_s = appended.max(restored).saturating_mul(1000) / (now.now_ms - last.now_ms).max(1);
        self.highest_bytes_per_s = self.highest_bytes_per_s.max(bytes_per_s);
        if restored > 0 {
            self.running_until_ms = now.now_ms + RUNNING_MS;
        }
    }

    /// Returns the floor in bytes a second.
    pub(super) fn bytes_per_s(&self) -> u64 {
        (self.highest_bytes_per_s / 2).max(FLOOR_BYTES_PER_S_MIN)
    }

    /// Returns whether copies that restore redundancy were running at the last sample.
    pub(super) fn is_used(&self) -> bool {
        self.last.is_some_and(|last| last.now_ms < self.running_until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floor_is_half_of_the_highest_rate_and_is_used_only_while_copies_run() {
        let mut floor = Floor::default();
        let mut after = |seconds: u64, appended_mib: u64, restored_mib: u64| {
            let now_ms = seconds * 1000;
            floor.note(Counters {
                now_ms,
                appended_bytes: appended_mib << 20,
                restored_bytes: restored_mib << 20,
            });
            (floor.bytes_per_s() >> 20, floor.is_used())
        };
        assert_eq!(after(1, 0, 0), (32, false));
        assert_eq!(after(2, 120, 0), (60, false));
        assert_eq!(after(3, 120, 7), (60, true));
        assert_eq!(after(4, 120, 307), (150, true));
        assert_eq!(after(5, 120, 307), (150, true));
        assert_eq!(after(15, 120, 307), (150, false));
    }
}
