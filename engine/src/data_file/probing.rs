//! Decides which reads first ask whether their record is in the page cache.
//!
//! The question is a system call, which takes longer than a short read from memory. So a thread asks for each
//! read only while it finds cold records, and otherwise for a sample.

use std::cell::Cell;

/// Probes in a row that must find their records cached before a thread falls back to a sample.
const WARM_PROBES: u32 = 16_384;
/// Reads for each probe of the sample.
const READS_PER_SAMPLE: u32 = 64;
/// Length from which on a record is always probed, because copying it takes much longer.
const ALWAYS_BYTES: u32 = 32 << 10;

thread_local! {
    static PROBING: Cell<Probing> = const { Cell::new(Probing::EACH) };
}

#[derive(Clone, Copy, Debug)]
enum Probing {
    /// Probes each read, so many more times.
    Each(u32),
    /// Probes after so many reads.
    Sample(u32),
}

impl Probing {
    const EACH: Self = Self::Each(WARM_PROBES);

    /// Returns whether to probe now, and the state for the next read.
    fn step(self) -> (bool, Self) {
        match self {
            Self::Each(0) | Self::Sample(0) => (true, Self::Sample(READS_PER_SAMPLE - 1)),
            Self::Each(left) => (true, Self::Each(left - 1)),
            Self::Sample(left) => (false, Self::Sample(left - 1)),
        }
    }
}

/// Returns whether a record of this length is known to be cold. Calls `is_cached` if a probe is due.
#[inline]
pub(crate) fn is_cold(len: u32, is_cached: impl FnOnce() -> bool) -> bool {
    let (is_due, next) = PROBING.get().step();
    let is_cold = (is_due || len >= ALWAYS_BYTES) && !is_cached();
    PROBING.set(if is_cold { Probing::EACH } else { next });
    is_cold
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of probes that so many reads of cached records make.
    fn probes(reads: u32, len: u32) -> u32 {
        let mut probes = 0;
        for _ in 0..reads {
            assert!(!is_cold(len, || {
                probes += 1;
                true
            }));
        }
        probes
    }

    #[test]
    fn cached_reads_are_sampled_until_one_is_cold() {
        assert_eq!(probes(WARM_PROBES, 100), WARM_PROBES);
        assert_eq!(probes(100 * READS_PER_SAMPLE, 100), 100);
        assert_eq!(probes(100, ALWAYS_BYTES), 100);
        let missed = (0..).take_while(|_| !is_cold(100, || false)).count();
        assert!(missed < READS_PER_SAMPLE as usize);
        assert_eq!(probes(WARM_PROBES, 100), WARM_PROBES);
    }
}
