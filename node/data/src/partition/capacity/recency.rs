//! The *use bits* of CLOCK (Corbató 1968), over the positions of one database in one partition.
//!
//! Neighbouring positions share a bit, so an unused key may count as used. Invariant: a used key never counts
//! as unused before the hand has passed it.

use std::cell::Cell;

/// Bits for each key, at least. At most about one key in so many has its bit set by a neighbour.
const BITS_PER_KEY: u64 = 8;
/// Fewest bits. A small cache then has almost no shared bit.
const BITS_MIN: u64 = 512;
/// Upper bound of the use bits of one database in one partition.
const USE_BITS_MAX: u64 = 1 << 28;

/// A number of bits that is a power of two, in the order of the positions. Reads set them, so they are cells.
#[derive(Debug)]
pub(super) struct UseBits(Box<[Cell<u64>]>);

impl Default for UseBits {
    fn default() -> Self {
        Self::with_len(BITS_MIN)
    }
}

impl UseBits {
    fn with_len(bits: u64) -> Self {
        Self(vec![Cell::new(0); bits as usize / 64].into())
    }

    fn len(&self) -> u64 {
        self.0.len() as u64 * 64
    }

    fn index_of(&self, position: u64) -> u64 {
        position >> (u64::BITS - self.len().ilog2())
    }

    /// Returns the words of the bits from `first` up to `end`, each with the mask of these bits.
    fn words(&self, first: u64, end: u64) -> impl Iterator<Item = (&Cell<u64>, u64)> {
        (first / 64..end.div_ceil(64)).map(move |word| {
            let below = |index: u64| ((1_u128 << index.saturating_sub(64 * word).min(64)) - 1) as u64;
            (&self.0[word as usize], below(end) & !below(first))
        })
    }

    pub(super) fn set(&self, position: u64) {
        let index = self.index_of(position);
        self.0[index as usize / 64].update(|word| word | 1 << (index % 64));
    }

    pub(super) fn is_set(&self, position: u64) -> bool {
        let index = self.index_of(position);
        self.0[index as usize / 64].get() & 1 << (index % 64) != 0
    }

    /// Clears the bits that the hand has left on its way between two positions; `None`: to the end.
    pub(super) fn clear(&self, from: u64, to: Option<u64>) {
        let end = to.map_or(self.len(), |to| self.index_of(to));
        self.words(self.index_of(from), end).for_each(|(word, mask)| word.update(|word| word & !mask));
    }

    /// Grows to the bits for this number of keys. Each position keeps its state.
    pub(super) fn fit(&mut self, keys: u64) {
        let len = keys.saturating_mul(BITS_PER_KEY).min(USE_BITS_MAX).next_power_of_two();
        if len <= self.len() {
            return;
        }
        let (grown, factor) = (Self::with_len(len), len / self.len());
        for (word, first) in self.0.iter().zip((0_u64..).step_by(64)) {
            let mut left = word.get();
            while left != 0 {
                let from = (first + u64::from(left.trailing_zeros())) * factor;
                grown.words(from, from + factor).for_each(|(word, mask)| word.update(|word| word | mask));
                left &= left - 1;
            }
        }
        *self = grown;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn used_key_keeps_its_bit_through_growth_until_the_hand_passes(
            used in proptest::collection::vec(any::<u64>(), 1..40), keys in 0..20_000_u64, hand: u64,
        ) {
            let mut bits = UseBits::default();
            used.iter().for_each(|position| bits.set(*position));
            bits.fit(keys);
            bits.clear(0, Some(hand));
            for position in used {
                prop_assert_eq!(bits.is_set(position), bits.index_of(position) >= bits.index_of(hand));
            }
            bits.clear(hand, None);
            prop_assert!(bits.0.iter().all(|word| word.get() == 0));
        }
    }
}
