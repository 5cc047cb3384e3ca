//! Adapts the rate of background work to the latency of clients. Pure: samples in, a rate out.
//!
//! The pacer learns the clients' p99 while little background work runs. While more runs and the p99 exceeds
//! its target multiple, the pacer halves the rate. Otherwise it raises the rate by a quarter, to at most
//! twice what the work uses. So new work begins slowly (as TCP does after a pause, RFC 7661).
//!
//! Invariant: the rate stays at or above a floor at which copies end and merges keep up.

/// Lowest rate, in bytes a second.
const FLOOR_BYTES_PER_S: u64 = 2 << 20;
/// Bytes of background work that each appended byte may cause. A merge of a half-dead file reads two bytes
/// and writes one for each byte that it frees.
const WORK_PER_APPENDED: u64 = 4;
/// Commands a second below which their 99th percentile means nothing.
const COMMANDS_PER_S_MIN: u64 = 100;
/// Number of samples over which the quiet p99 is averaged.
const QUIET_SAMPLES: u64 = 8;

/// The figures of a node at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// Reading of the monotonic clock.
    pub(super) now_ms: u64,
    /// Bytes of background work, and of appends, since the start.
    pub(super) background_bytes: u64,
    pub(super) appended_bytes: u64,
    pub(super) commands_per_s: u64,
    pub(super) p99_us: u64,
}

/// The state of the adaptation.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    /// Target for the p99, in percent of the quiet one; 0: none.
    target_percent: u64,
    last: Sample,
    /// Average p99 while background work ran at about the floor or below.
    quiet_us: Option<u64>,
    /// Present limit in bytes a second.
    limit: Option<u64>,
}

impl Pacer {
    /// Creates a pacer that limits nothing yet.
    pub(super) fn new(target_percent: u64) -> Self {
        Self { target_percent, ..Self::default() }
    }

    /// Takes a sample. Returns the limit of background work in bytes a second; `None`: clients need none.
    pub(super) fn limit(&mut self, now: Sample) -> Option<u64> {
        let last = std::mem::replace(&mut self.last, now);
        let per_s = |bytes: u64| bytes.saturating_mul(1000) / (now.now_ms - last.now_ms).max(1);
        let used = per_s(now.background_bytes.saturating_sub(last.background_bytes));
        let appended = per_s(now.appended_bytes.saturating_sub(last.appended_bytes));
        let floor = FLOOR_BYTES_PER_S.max(WORK_PER_APPENDED * appended);
        if self.target_percent == 0 || now.commands_per_s < COMMANDS_PER_S_MIN {
            self.limit = None;
            return None;
        }
        let suffers = self.quiet_us.is_some_and(|quiet_us| now.p99_us * 100 > quiet_us * self.target_percent);
        // A p99 that stays high at the floor has another cause, and becomes the new quiet one.
        if used <= floor + floor / 4 {
            let quiet_us = self.quiet_us.unwrap_or(now.p99_us);
            self.quiet_us = Some((quiet_us * (QUIET_SAMPLES - 1) + now.p99_us) / QUIET_SAMPLES);
        }
        let raised = self.limit.map_or(u64::MAX, |limit| limit + limit / 4).min(2 * used);
        self.limit = Some(if suffers { used / 2 } else { raised }.max(floor));
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Runs a quiet node for 10 s, then work that wants 64 MiB a second for 90 s. `p99_us` returns the
    /// latency at a rate in MiB a second. Returns the average rate of the last 40 s.
    fn settled_rate(target_percent: u64, appended_mib: u64, p99_us: impl Fn(u64) -> u64) -> u64 {
        let (mut pacer, mut now) =
            (Pacer::new(target_percent), Sample { commands_per_s: 1000, ..Sample::default() });
        let mut limit = None;
        let rates = (0..100).map(|second| {
            let used = if second < 10 { 0 } else { limit.unwrap_or(u64::MAX).min(64 * MIB) };
            now.now_ms += 1000;
            now.background_bytes += used;
            now.appended_bytes += appended_mib * MIB;
            now.p99_us = p99_us(used / MIB);
            limit = pacer.limit(now);
            used
        });
        rates.collect::<Vec<_>>()[60..].iter().sum::<u64>() / 40 / MIB
    }

    #[test]
    fn work_settles_near_the_rate_that_doubles_the_p99() {
        let rate = settled_rate(200, 0, |rate| 1000 + 50 * rate);
        assert!((12..=20).contains(&rate), "{rate}");
        assert_eq!(settled_rate(0, 0, |rate| 1000 + 50 * rate), 64, "without a target");
    }

    #[test]
    fn work_is_not_slowed_for_good_by_a_latency_that_it_does_not_cause() {
        assert_eq!(settled_rate(200, 0, |_| 1000), 64);
        assert_eq!(settled_rate(200, 0, |rate| if rate == 0 { 1000 } else { 9000 }), 64);
    }

    #[test]
    fn new_work_begins_slowly() {
        settled_rate(200, 0, |rate| {
            assert!(rate <= 30, "the p99 has doubled at 20 MiB/s, and the work ran at {rate}");
            1000 + 50 * rate
        });
    }

    #[test]
    fn merges_keep_up_with_writes() {
        assert!(settled_rate(200, 10, |rate| 1000 + rate.pow(3)) >= 40);
    }
}
