//! Keys and values of a benchmark, as pure functions of the seed and the key's number.
//!
//! A value is 8 bytes of hash of its key (cut if the value is shorter), then a slice of one random block.
//! Values are cheap to generate and compare, hard to compress, and differ from each other.

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use crate::args::Distribution;

/// Slices of the block begin within this many bytes.
const SHIFTS: u64 = 4096;

/// Keys and values of one benchmark.
pub(super) struct Dataset {
    seed: u64,
    size: usize,
    keyspace: u64,
    block: Vec<u8>,
    keys: Distribution,
    /// `None`: all values have `size` bytes.
    sizes: Option<Distribution>,
}

/// Returns the number below `bound`, or 0, that a random `draw` selects. Ignores the highest bit of the draw.
fn pick(distribution: Distribution, draw: u64, bound: u64) -> u64 {
    let (draw, bound) = (draw & (u64::MAX >> 1), bound.max(1));
    match distribution {
        Distribution::Uniform => draw % bound,
        // The inverse of the distribution function of the density 1/x, from 1 to bound + 1.
        Distribution::Zipf => {
            ((bound as f64 + 1.0).powf(draw as f64 / i64::MAX as f64) as u64).clamp(1, bound) - 1
        }
    }
}

impl Dataset {
    /// Creates `keyspace` keys with values of `size` bytes.
    pub(super) fn new(seed: u64, size: usize, keyspace: u64) -> Self {
        let mut block = vec![0; size + SHIFTS as usize];
        SmallRng::seed_from_u64(seed).fill_bytes(&mut block);
        Self { seed, size, keyspace: keyspace.max(1), block, keys: Distribution::Uniform, sizes: None }
    }

    /// Returns the dataset with these distributions of random keys and of the sizes of values.
    pub(super) fn distributed(self, keys: Distribution, sizes: Option<Distribution>) -> Self {
        Self { keys, sizes, ..self }
    }

    /// Returns a pseudorandom number, always the same for the same request.
    pub(super) fn draw(&self, request: u64) -> u64 {
        // SplitMix64's finalizer (Steele, Lea, Flood 2014): one step of a generator that needs no state.
        let mut x = request.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ self.seed;
        x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    /// Returns the key number of a request that visits all keys in order.
    pub(super) fn in_order(&self, request: u64) -> u64 {
        request % self.keyspace
    }

    /// Returns the key number of a request that takes a random key.
    pub(super) fn at_random(&self, request: u64) -> u64 {
        pick(self.keys, self.draw(request), self.keyspace)
    }

    /// Returns key number `number`.
    pub(super) fn key(&self, number: u64) -> String {
        format!("bench:{}:{number:012}", self.seed)
    }

    fn parts(&self, number: u64) -> ([u8; 8], &[u8]) {
        let hash = self.draw(!number);
        let start = (hash % SHIFTS) as usize;
        let body = self.block.get(start..start + self.size(number)).unwrap_or_default();
        (hash.to_le_bytes(), body)
    }

    /// Returns the size of the value of key number `number`, in bytes.
    pub(super) fn size(&self, number: u64) -> usize {
        let drawn = self.sizes.map(|sizes| 1 + pick(sizes, self.draw(!number), self.size as u64) as usize);
        drawn.unwrap_or(self.size).min(self.size)
    }

    /// Returns the value of key number `number`.
    pub(super) fn value(&self, number: u64) -> Vec<u8> {
        let (stamp, body) = self.parts(number);
        let mut value = body.to_vec();
        value.iter_mut().zip(stamp).for_each(|(byte, stamp)| *byte = stamp);
        value
    }

    /// Returns whether `value` is the value of key number `number`.
    pub(super) fn is_value(&self, number: u64, value: &[u8]) -> bool {
        let (stamp, body) = self.parts(number);
        let stamped = stamp.len().min(body.len());
        value.len() == body.len()
            && value.iter().zip(stamp).all(|(byte, stamp)| *byte == stamp)
            && value.get(stamped..) == body.get(stamped..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_different_keys_differ() {
        for size in [0, 1, 8, 9, 1000, 70_000] {
            let data = Dataset::new(7, size, 100);
            assert_eq!(data.value(3).len(), size);
            assert!(data.is_value(3, &data.value(3)));
            assert_eq!(Dataset::new(7, size, 100).value(3), data.value(3));
            if size > 8 {
                assert!(!data.is_value(4, &data.value(3)), "size {size}");
                let mut torn = data.value(3);
                torn[size - 1] ^= 1;
                assert!(!data.is_value(3, &torn), "size {size}");
                assert!(!data.is_value(3, &data.value(3)[1..]));
            }
        }
    }

    #[test]
    fn zipf_gives_each_decade_of_keys_the_same_share() {
        let data = Dataset::new(1, 100, 999).distributed(Distribution::Zipf, Some(Distribution::Uniform));
        for decade in [0..9, 9..99, 99..999] {
            let count = (0..30_000).filter(|request| decade.contains(&data.at_random(*request))).count();
            assert!((9_500..10_500).contains(&count), "{decade:?}: {count}");
        }
        assert!((0..999).all(|key| data.is_value(key, &data.value(key))));
        assert!((45_000..55_000).contains(&(0..999).map(|key| data.value(key).len()).sum::<usize>()));
    }

    #[test]
    fn requests_stay_within_the_keyspace() {
        let data = Dataset::new(1, 8, 10);
        assert!((0..1000).all(|request| data.in_order(request) < 10 && data.at_random(request) < 10));
        assert_eq!(
            (0..10).map(|request| data.in_order(request)).collect::<Vec<_>>(),
            (0..10).collect::<Vec<_>>()
        );
    }
}
