//! Adapts the rate of background work to the latency of clients. Pure: samples in, rates out.
//!
//! The pacer learns the clients' p99 while little background work runs. While the p99 exceeds its target
//! multiple, the pacer halves the rate. While it is less than halfway to the target, the pacer raises the
//! rate by a quarter, to at most twice what the work uses. So new work begins slowly (as TCP does after a
//! pause, RFC 7661).
//!
//! Invariant: the rates stay at or above floors at which copies end, damage heals soon and merges keep up.

/// Name of the connections of a tool that paces itself. Their latency is not that of clients.
pub const BACKGROUND_CLIENT: &str = "caskctl-background";

/// Lowest rate, in bytes a second.
const FLOOR_BYTES_PER_S: u64 = 1 << 20;
/// Lowest rate while a data file is damaged. Until the file is verified and healed, some of its records may
/// have only one copy. At this rate a file of 1 GiB takes about a minute.
const HEALING_FLOOR_BYTES_PER_S: u64 = 16 << 20;
/// Bytes of background work that each appended byte may cause. A merge of a half-dead file reads two bytes
/// and writes one for each byte that it frees.
const WORK_PER_APPENDED: u64 = 4;
/// Time over which the appends are averaged. A merge begins only after the writes that cause it, so a burst
/// of writes must raise the floor beyond its own end.
const APPENDS_AVERAGED_MS: u64 = 30_000;
/// Commands a second below which their 99th percentile means nothing.
const COMMANDS_PER_S_MIN: u64 = 100;
/// Number of samples over which the quiet p99 is averaged while hardly any background work runs.
const QUIET_SAMPLES: u64 = 8;
/// The same while work runs at its floor. That work raises the p99, too, so the average follows slowly.
const FLOOR_SAMPLES: u64 = 32;
/// The same for samples below the average, whatever work runs.
const FALLING_SAMPLES: u64 = 4;

/// The state of a node and of the cluster's clients at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// Reading of the monotonic clock.
    pub now_ms: u64,
    /// Bytes of this node's background work since its start.
    pub background_bytes: u64,
    /// Bytes of this node's appends since its start.
    pub appended_bytes: u64,
    /// Commands a second of the clients of all nodes.
    pub commands_per_s: u64,
    /// 99th percentile of their latency.
    pub p99_us: u64,
    /// Whether a data file of this node is known to be damaged.
    pub has_damage: bool,
}

/// Returns the commands a second of the clients of all nodes, and the mean of the nodes' 99th percentiles,
/// weighted by their commands. Takes both for each node; one without a percentile serves no client.
pub fn load_of(nodes: impl Iterator<Item = (f64, u64)>) -> (u64, u64) {
    let (commands, weighted) = nodes
        .filter(|(_, p99_us)| *p99_us > 0)
        .fold((0.0, 0.0), |sum, (commands, p99_us)| (sum.0 + commands, sum.1 + commands * p99_us as f64));
    // The pacer multiplies the result, so a false report must not make it arbitrarily large.
    (commands as u64, u64::from((weighted / commands.max(1.0)) as u32))
}

/// Limits of background work, in bytes a second.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// Limit of copies and verifications, which can wait.
    pub copies: u64,
    /// Limit of all work. It exceeds `copies` by what merges need to keep up with the appends.
    pub all: u64,
}

/// The state of the adaptation.
#[derive(Debug, Default)]
pub struct Pacer {
    /// Target for the p99, in percent of the quiet one; 0: none.
    target_percent: u64,
    /// Lowest rate of this work, if it is above the general one, in bytes a second.
    floor: u64,
    last: Sample,
    /// Estimate of the p99 without background work.
    quiet_us: Option<u64>,
    /// Present limit in bytes a second.
    limit: Option<u64>,
    /// Moving average of the appended bytes a second.
    appended_average: u64,
}

impl Pacer {
    /// Creates a pacer that limits nothing yet.
    pub fn new(target_percent: u64) -> Self {
        Self { target_percent, ..Self::default() }
    }

    /// Returns the pacer with a higher floor, in bytes a second.
    #[must_use]
    pub fn with_floor(self, floor: u64) -> Self {
        Self { floor, ..self }
    }

    /// Changes the target for the p99.
    pub fn set_target(&mut self, target_percent: u64) {
        self.target_percent = target_percent;
    }

    /// Takes a sample. Returns the limits of background work; `None`: clients need none.
    pub fn rates(&mut self, now: Sample) -> Option<Rates> {
        let last = std::mem::replace(&mut self.last, now);
        let per_s = |bytes: u64| bytes.saturating_mul(1000) / (now.now_ms - last.now_ms).max(1);
        let used = per_s(now.background_bytes.saturating_sub(last.background_bytes));
        let appended = per_s(now.appended_bytes.saturating_sub(last.appended_bytes));
        let weight_ms = (now.now_ms - last.now_ms).min(APPENDS_AVERAGED_MS);
        let kept = self.appended_average.saturating_mul(APPENDS_AVERAGED_MS - weight_ms);
        self.appended_average = kept.saturating_add(appended.saturating_mul(weight_ms)) / APPENDS_AVERAGED_MS;
        let floor = if now.has_damage { HEALING_FLOOR_BYTES_PER_S } else { FLOOR_BYTES_PER_S };
        let floor = floor.max(self.floor);
        let floor_of_all = floor + WORK_PER_APPENDED * appended;
        if self.target_percent == 0 || now.commands_per_s < COMMANDS_PER_S_MIN {
            self.limit = None;
            return None;
        }
        let limit = self.next_limit(now.p99_us, used).max(floor);
        self.limit = Some(limit);
        self.learn(now.p99_us, used, floor_of_all);
        let of_merges = WORK_PER_APPENDED * appended.max(self.appended_average);
        Some(Rates { copies: limit, all: limit.saturating_add(of_merges) })
    }

    /// Moves the quiet p99 towards a sample, unless background work may have raised that sample.
    fn learn(&mut self, p99_us: u64, used: u64, floor: u64) {
        let quiet_us = self.quiet_us.get_or_insert(p99_us);
        let samples = if p99_us < *quiet_us {
            // Background work never lowers the p99: the clients' load has fallen.
            FALLING_SAMPLES
        } else if used <= FLOOR_BYTES_PER_S / 2 {
            QUIET_SAMPLES
        } else if used <= floor + floor / 4 {
            // A p99 that stays high at the floor has another cause.
            FLOOR_SAMPLES
        } else {
            return;
        };
        *quiet_us = (*quiet_us * (samples - 1) + p99_us) / samples;
    }

    /// Returns the limit after a sample with this p99, in which the work took `used` bytes a second.
    fn next_limit(&self, p99_us: u64, used: u64) -> u64 {
        let limit = self.limit.unwrap_or(u64::MAX).min(2 * used);
        let exceeds = |percent| self.quiet_us.is_some_and(|quiet_us| p99_us * 100 > quiet_us * percent);
        if exceeds(self.target_percent) {
            limit.min(used) / 2
        } else if exceeds(self.target_percent.midpoint(100)) {
            limit
        } else {
            (limit + limit / 4).min(2 * used)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Runs a quiet node for 10 s, then work that wants 64 MiB a second for 110 s. `limit_of` selects the
    /// limit of that work, `p99_us` returns the latency at a rate in MiB a second. Returns the rate of each
    /// second, in MiB.
    fn run(
        target_percent: u64,
        appended_mib: u64,
        limit_of: fn(Rates) -> u64,
        p99_us: impl Fn(u64) -> u64,
    ) -> Vec<u64> {
        let (mut pacer, mut now) =
            (Pacer::new(target_percent), Sample { commands_per_s: 1000, ..Sample::default() });
        let mut limit = None;
        let rates = (0..120).map(|second| {
            let used = if second < 10 { 0 } else { limit.unwrap_or(u64::MAX).min(64 * MIB) };
            now.now_ms += 1000;
            now.background_bytes += used;
            now.appended_bytes += appended_mib * MIB;
            now.p99_us = p99_us(used / MIB);
            limit = pacer.rates(now).map(limit_of);
            used / MIB
        });
        rates.collect()
    }

    /// Returns the average rate of merges in the last 40 s.
    fn settled_rate(target_percent: u64, appended_mib: u64, p99_us: impl Fn(u64) -> u64) -> u64 {
        run(target_percent, appended_mib, |rates| rates.all, p99_us)[80..].iter().sum::<u64>() / 40
    }

    #[test]
    fn work_settles_below_the_rate_that_doubles_the_p99() {
        let rate = settled_rate(200, 0, |rate| 1000 + 50 * rate);
        assert!((10..=20).contains(&rate), "{rate}");
        assert_eq!(settled_rate(0, 0, |rate| 1000 + 50 * rate), 64, "without a target");
    }

    #[test]
    fn work_is_not_slowed_for_good_by_a_latency_that_it_does_not_cause() {
        assert_eq!(settled_rate(200, 0, |_| 1000), 64);
        assert_eq!(settled_rate(200, 0, |rate| if rate == 0 { 1000 } else { 9000 }), 64);
    }

    #[test]
    fn new_work_never_overshoots_the_target() {
        settled_rate(200, 0, |rate| {
            assert!(rate <= 20, "the p99 has doubled at 20 MiB/s, and the work ran at {rate}");
            1000 + 50 * rate
        });
    }

    #[test]
    fn high_p99_of_a_former_load_is_forgotten_while_steady_work_runs() {
        let (mut pacer, mut now) = (Pacer::new(200), Sample { commands_per_s: 1000, ..Sample::default() });
        let mut limit_after = |seconds, used, p99_us| {
            let next = |_| {
                now.now_ms += 1000;
                now.background_bytes += used;
                pacer.rates(Sample { p99_us, ..now }).unwrap().copies
            };
            (0..seconds).map(next).collect::<Vec<_>>().pop().unwrap()
        };
        limit_after(10, 0, 50_000);
        assert_eq!(limit_after(30, 4 * MIB, 1000), 8 * MIB);
        assert_eq!(limit_after(1, 8 * MIB, 3000), 4 * MIB);
    }

    #[test]
    fn damage_raises_the_floor_until_it_is_healed() {
        let mut pacer = Pacer::new(200);
        let mut limit_at = |now_ms, p99_us, has_damage| {
            let sample = Sample { now_ms, commands_per_s: 1000, p99_us, has_damage, ..Sample::default() };
            pacer.rates(sample).map(|rates| (rates.copies, rates.all))
        };
        assert_eq!(limit_at(1000, 1000, false), Some((MIB, MIB)));
        assert_eq!(limit_at(2000, 9000, true), Some((16 * MIB, 16 * MIB)));
        assert_eq!(limit_at(3000, 9000, false), Some((MIB, MIB)));
    }

    #[test]
    fn merges_keep_up_with_writes() {
        assert!(settled_rate(200, 10, |rate| 1000 + rate.pow(3)) >= 40);
    }

    #[test]
    fn merges_keep_up_with_bursts_of_writes_beside_copies_that_use_their_whole_limit() {
        let mut pacer = Pacer::new(200);
        let mut now = Sample { commands_per_s: 1000, p99_us: 1000, ..Sample::default() };
        let mut between_bursts = 0;
        for second in 0..600 {
            let is_burst = second % 10 == 0;
            now.now_ms += 1000;
            now.appended_bytes += if is_burst { 100 * MIB } else { 0 };
            let rates = pacer.rates(now).unwrap();
            now.background_bytes += rates.copies.min(64 * MIB);
            between_bursts += if is_burst { 0 } else { rates.all - rates.copies };
        }
        assert!(between_bursts >= 3 * now.appended_bytes, "{between_bursts} for {}", now.appended_bytes);
    }

    #[test]
    fn writes_do_not_raise_the_floor_of_copies() {
        let rates = run(200, 10, |rates| rates.copies, |rate| if rate == 0 { 1000 } else { 9000 });
        assert!(rates[10..30].iter().all(|rate| *rate == 1), "{rates:?}");
    }
}
