//! The register and rank of an element in a HyperLogLog, and the estimate from all registers.
//!
//! The hash is fixed by the sketches that Redis has stored. The estimator is that of Ertl, "New cardinality
//! estimation algorithms for HyperLogLog sketches", 2017.

/// Bits of a hash that select the register.
const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// Highest value that an element gives a register.
const TOP_RANK: usize = (u64::BITS - INDEX_BITS) as usize + 1;

/// Appleby's MurmurHash64A, with Redis's seed.
fn hash(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |bits: u64| bits ^ bits >> 47;
    let (words, tail) = bytes.as_chunks();
    let mut state = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let mixed = fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        state = (state ^ mixed).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        state = (state ^ word).wrapping_mul(FACTOR);
    }
    fold(fold(state).wrapping_mul(FACTOR))
}

/// Returns the register of an element, and its rank: the place of the first 1 in the rest of its hash.
pub(super) fn observe(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    (hash as usize % REGISTERS, ((hash >> INDEX_BITS).trailing_zeros() + 1).min(TOP_RANK as u32) as u8)
}

/// Adds terms to a sum until they no longer change it.
fn series(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + next_term();
        if next == sum {
            return sum;
        }
        sum = next;
    }
}

/// Returns the correction for the share of the registers that are 0.
fn sigma(share: f64) -> f64 {
    let (mut power, mut weight) = (share, 0.5);
    series(share, || {
        (power, weight) = (power * power, weight * 2.0);
        power * weight
    })
}

/// Returns the correction for the share of the registers that are below the highest rank.
fn tau(share: f64) -> f64 {
    let (mut root, mut weight) = (share, 1.0);
    let sum = series(1.0 - share, || {
        (root, weight) = (root.sqrt(), weight / 2.0);
        -(1.0 - root) * (1.0 - root) * weight
    });
    sum / 3.0
}

/// Returns the estimated number of distinct elements.
pub(super) fn cardinality(registers: &[u8]) -> u64 {
    let mut histogram = [0u32; 256];
    // Most groups of a small set are empty. A check for overflow would double the work of the others.
    for group in registers.as_chunks::<8>().0 {
        if *group == [0; 8] {
            histogram[0] += 8;
            continue;
        }
        for rank in group.map(usize::from) {
            histogram[rank] = histogram[rank].wrapping_add(1);
        }
    }
    if histogram[0] as usize == REGISTERS {
        return 0;
    }
    let all = REGISTERS as f64;
    let saturated = all * tau(1.0 - f64::from(histogram[TOP_RANK]) / all);
    let ranked = histogram[1..TOP_RANK].iter().rev().fold(saturated, |sum, n| (sum + f64::from(*n)) / 2.0);
    let sum = ranked + all * sigma(f64::from(histogram[0]) / all);
    (std::f64::consts::LOG2_E / 2.0 * all * all / sum).round() as u64
}
