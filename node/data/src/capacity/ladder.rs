//! The meaning of the ranks of one database on one node. Pure: censuses in, shifts out.
//!
//! Only uses cause a shift, never an eviction. So the order of use survives an eviction of any size, and it
//! exists before the first one. A shift unites two small ranks, and the recent ones stay the smallest.

use crate::partition::{Census, OLDEST, RANKS, READ, Rank, Threshold, WRITTEN, shifted};

/// Shifts in the time in which clients use as many keys as there are, or write as many bytes.
const SHIFTS_PER_TURNOVER: u64 = 32;
/// Time after which a single use causes a shift.
const SHIFT_PAUSE_MS: u64 = 1_000;
/// Keys for each millisecond of that time in a large database, because a shift passes all of them.
const KEYS_PER_PAUSE_MS: u64 = 1_000;
/// The newest one in so many keys needs no finer ranks than the keys after it.
const NEWEST_ONE_IN: u64 = 16;

/// The bytes that writes have added since the last census, and the bytes that they compete with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Growth {
    pub(super) added: u64,
    pub(super) present: u64,
}

/// The ranks of one database, as all partitions of a node share them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ladder {
    pub(super) threshold: Threshold,
    /// Time of the latest use in each rank, by the monotonic clock.
    used_ms: [u64; RANKS],
    /// The rank of the median key.
    median: Rank,
    /// Time of the last shift.
    shifted_ms: u64,
    /// Uses since then.
    uses: u64,
    /// Bytes that were added since then.
    added: u64,
}

impl Ladder {
    /// Creates the ranks of a node that has seen no use yet.
    pub(super) fn new(now_ms: u64) -> Self {
        let threshold = Threshold::default();
        Self { threshold, used_ms: [now_ms; RANKS], median: OLDEST, shifted_ms: now_ms, uses: 0, added: 0 }
    }

    /// Returns the rank for the keys of a partition that has just arrived. Some of them are hot, and most are
    /// not. So they outlast the colder half of the known keys, and displace none of the hotter half.
    pub(super) fn rank_of_unseen(&self) -> Rank {
        self.median
    }

    /// Returns the time for which the next victims have not been used, at least.
    pub(super) fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.used_ms[usize::from(self.threshold.rank())])
    }

    /// Takes a census. If a shift is due, returns the rank that is to be united with the one above it.
    pub(super) fn note(&mut self, census: &Census, growth: Growth, now_ms: u64) -> Option<Rank> {
        if !census.is_continued {
            *self = Self::new(now_ms);
        }
        if census.uses > 0 {
            self.used_ms[usize::from(WRITTEN)..].fill(now_ms);
        }
        self.uses += census.uses;
        self.added += growth.added;
        self.median = median(census, self.threshold.rank());
        let pause_ms = SHIFT_PAUSE_MS.max(census.keys / KEYS_PER_PAUSE_MS);
        let is_due = self.uses * SHIFTS_PER_TURNOVER >= census.keys
            || self.added.saturating_mul(SHIFTS_PER_TURNOVER) > growth.present
            || now_ms >= self.shifted_ms + pause_ms;
        if self.uses == 0 || !is_due {
            return None;
        }
        // The ranks below the threshold have no key that the policy may evict.
        let kept = if self.threshold.rank() > OLDEST { OLDEST } else { smallest_pair(census) };
        let has_upper = census.of_rank[usize::from(kept) + 1] > 0;
        let dropped = usize::from(kept) + usize::from(!has_upper);
        self.used_ms.copy_within(dropped + 1.., dropped);
        self.median = shifted(self.median, kept);
        self.threshold.shift(kept);
        self.shifted_ms = now_ms;
        self.uses = 0;
        self.added = 0;
        Some(kept)
    }
}

/// Returns the number of the keys that have at least this rank.
fn keys_from(census: &Census, rank: Rank) -> u64 {
    census.of_rank[usize::from(rank)..].iter().sum()
}

/// Returns the rank of the median among the keys from the rank `lowest` on, but none that new uses get.
fn median(census: &Census, lowest: Rank) -> Rank {
    let is_reached = |rank: &Rank| 2 * keys_from(census, rank + 1) <= keys_from(census, lowest);
    (lowest..WRITTEN).find(is_reached).unwrap_or(WRITTEN - 1)
}

/// Returns the lower of the two neighbouring ranks whose keys are fewest, relative to those above them.
fn smallest_pair(census: &Census) -> Rank {
    let newest = keys_from(census, OLDEST + 1) / NEWEST_ONE_IN + 1;
    let loss = |lower: &Rank| match [*lower, lower + 1].map(|rank| census.of_rank[usize::from(rank)]) {
        [0, _] | [_, 0] => 0,
        [older, newer] => 1 + ((older + newer) << 16) / (keys_from(census, lower + 2) + newest),
    };
    (OLDEST..READ - 2).min_by_key(loss).unwrap_or(OLDEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_GROWTH: Growth = Growth { added: 0, present: 1 << 20 };

    fn census(uses: u64) -> Census {
        Census { of_rank: [100; RANKS], keys: 1500, uses, is_continued: true }
    }

    #[test]
    fn shift_follows_many_uses_or_many_bytes_or_one_use_and_a_pause_but_never_time_alone() {
        let shifts = |uses, growth, now_ms| Ladder::new(0).note(&census(uses), growth, now_ms).is_some();
        let large = Growth { added: 1 << 16, ..NO_GROWTH };
        assert!(shifts(50, NO_GROWTH, 1) && shifts(1, large, 1) && shifts(1, NO_GROWTH, SHIFT_PAUSE_MS));
        assert!(!shifts(1, NO_GROWTH, 1) && !shifts(0, NO_GROWTH, 1_000_000));
    }

    #[test]
    fn shift_takes_an_empty_rank_or_else_old_ones_and_keeps_the_idle_time_of_the_victims() {
        assert_eq!(smallest_pair(&census(0)), OLDEST);
        let mut with_gap = census(50);
        with_gap.of_rank[9] = 0;
        let mut ladder = Ladder::new(0);
        assert_eq!(ladder.note(&with_gap, NO_GROWTH, 700), Some(8));
        assert_eq!((ladder.idle_ms(900), ladder.rank_of_unseen()), (900, 7));
    }
}
