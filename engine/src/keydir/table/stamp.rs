//! A version and a fingerprint of its key in 64 bits, so that an overwrite need not read the key from disk.
//!
//! ```text
//! fingerprint 24 | number of the version's prefix 12 | low bits of the version 28
//! ```
//!
//! A process meets few *prefixes* (the high 36 bits): one for each term, and one more every 268 million
//! writes. Invariant: a prefix keeps its number while the process runs. A version whose prefix finds no
//! number has no stamp. Stamps are never stored (docs/design/storage.md#data-larger-than-memory).

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

const LOW_BITS: u32 = 28;
const NUMBER_BITS: u32 = 12;
const NUMBERS: usize = 1 << NUMBER_BITS;
/// Numbers that a prefix tries.
const TRIES: usize = 32;

/// Shared by all stores, so that an entry decodes by itself.
static PREFIXES: Prefixes = Prefixes::new();

/// The prefixes by number, each plus one; 0: the number is free.
struct Prefixes([AtomicU64; NUMBERS]);

impl Prefixes {
    const fn new() -> Self {
        Self([const { AtomicU64::new(0) }; NUMBERS])
    }

    fn stamp(&self, version: u64, Fingerprint(fingerprint): Fingerprint) -> Option<u64> {
        let prefix = (version >> LOW_BITS) + 1;
        let first = (prefix.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - NUMBER_BITS)) as usize;
        let number = (first..first + TRIES).map(|number| number % NUMBERS).find(|number| {
            let take_if_free = |held| (held == 0).then_some(prefix);
            let taken = self.0[*number].try_update(Ordering::AcqRel, Ordering::Acquire, take_if_free);
            taken.is_ok() || taken == Err(prefix)
        })?;
        Some((fingerprint << NUMBER_BITS | number as u64) << LOW_BITS | low_bits(version))
    }

    #[inline]
    fn version(&self, stamp: u64) -> u64 {
        let prefix = self.0[(stamp >> LOW_BITS) as usize % NUMBERS].load(Ordering::Acquire);
        (prefix - 1) << LOW_BITS | low_bits(stamp)
    }
}

fn low_bits(bits: u64) -> u64 {
    bits & ((1 << LOW_BITS) - 1)
}

/// A second hash of a key, independent of its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    /// Hashes a key under a secret of this process: keys of equal positions can be constructed.
    pub(crate) fn of(key: &[u8]) -> Self {
        static SECRET: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let mut hasher = SECRET.build_hasher();
        hasher.write(key);
        Self::within(hasher.finish())
    }

    pub(super) fn within(stamp: u64) -> Self {
        Self(stamp >> (LOW_BITS + NUMBER_BITS))
    }
}

/// Returns the stamp of a version and a key; `None` if no number is left for the version's prefix.
pub(super) fn stamp_of(version: u64, fingerprint: Fingerprint) -> Option<u64> {
    PREFIXES.stamp(version, fingerprint)
}

/// Returns the version in a result of [`stamp_of`].
#[inline]
pub(super) fn version_in(stamp: u64) -> u64 {
    PREFIXES.version(stamp)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_keep_their_meaning_when_the_numbers_run_out() {
        let (prefixes, fingerprint) = (Prefixes::new(), Fingerprint::of(b"key"));
        let terms = (0..3 * NUMBERS as u64).map(|term| term << 40 | (term * 7919));
        let versions: Vec<u64> = [0, u64::MAX].into_iter().chain(terms).collect();
        let stamps: Vec<_> = versions.iter().map(|version| prefixes.stamp(*version, fingerprint)).collect();
        assert!(stamps[..NUMBERS / 2].iter().all(Option::is_some) && stamps.contains(&None));
        for (version, stamp) in versions.into_iter().zip(stamps) {
            assert_eq!(prefixes.stamp(version, fingerprint), stamp);
            if let Some(stamp) = stamp {
                assert_eq!((prefixes.version(stamp), Fingerprint::within(stamp)), (version, fingerprint));
            }
        }
    }
}
