//! The decimal digits of a double by Grisu2 (Loitsch, "Printing floating-point numbers quickly and accurately
//! with integers", 2010).
//!
//! Redis uses this algorithm. The standard library finds other digits for some numbers, such as 1e23, and
//! clients compare scores as text.

use std::sync::LazyLock;

/// The powers of ten that scale a number have the exponents `FIRST_POWER + POWER_STEP * n`.
const FIRST_POWER: i32 = -348;
const POWER_STEP: i32 = 8;

/// For each exponent from `FIRST_POWER` to its opposite, the power of ten as 64 bits and a power of two.
static POWERS: LazyLock<Vec<(u64, i32)>> = LazyLock::new(|| {
    // With 124 bits, the errors of all steps stay far below the 64 that are kept.
    let normalized = |bits: u128, exponent: i32| {
        let shift = bits.leading_zeros();
        (bits << shift >> 4, exponent - shift as i32 + 4)
    };
    let powers = |next: fn(u128) -> u128| {
        let step = move |(bits, exponent): &(u128, i32)| Some(normalized(next(*bits), *exponent));
        let all = std::iter::successors(Some(normalized(1, 0)), step).take((1 - FIRST_POWER) as usize);
        all.map(|(bits, exponent)| (((bits + (1 << 59)) >> 60) as u64, exponent + 60)).collect::<Vec<_>>()
    };
    powers(|bits| bits / 10).into_iter().skip(1).rev().chain(powers(|bits| bits * 10)).collect()
});

/// Returns a power of ten whose product with 64 bits of this exponent has 32 to 60 bits of fraction: its
/// decimal exponent, its bits, and the number of the bits of that fraction.
fn scale_for(exponent: i32) -> (i32, u64, u32) {
    let estimate = (-f64::from(exponent + 87) * std::f64::consts::LOG10_2) as i32;
    let mut index = (estimate - FIRST_POWER) / POWER_STEP * POWER_STEP;
    loop {
        let (bits, power_exponent) = POWERS[index as usize];
        match -(exponent + power_exponent + 64) {
            61.. => index += POWER_STEP,
            ..32 => index -= POWER_STEP,
            fraction_bits => return (FIRST_POWER + index, bits, fraction_bits as u32),
        }
    }
}

/// Returns the digits of a positive, finite number, and the power of ten of the last one.
pub(super) fn of(value: f64) -> (u64, i32) {
    let (biased, fraction) = ((value.to_bits() >> 52) as i32, value.to_bits() & ((1 << 52) - 1));
    let mantissa = if biased == 0 { fraction } else { fraction | 1 << 52 };
    let shift = mantissa.leading_zeros();
    let (power, factor, fraction_bits) = scale_for(biased.max(1) - 1075 - shift as i32);
    let scaled = |bits: u64| (u128::from(bits) * u128::from(factor) + (1 << 63)) >> 64;
    // Every number between `low` and `high` is read as this double. The gap below a power of two is smaller.
    let (bits, half_gap) = (mantissa << shift, 1 << (shift - 1));
    let low = scaled(bits - if fraction == 0 { half_gap / 2 } else { half_gap }) + 1;
    let (mut high, mut exact) = (scaled(bits + half_gap) - 1, scaled(bits));
    let (mut width, mut place) = (high - low, 9);
    // The digits of `high` are taken up to the first place at which the rest fits the interval.
    let mut unit = 10u128.pow(9) << fraction_bits;
    while high % unit + u128::from(place < 0) > width {
        if place > 0 {
            unit /= 10;
        } else {
            (high, exact, width) = (high * 10, exact * 10, width * 10);
        }
        place -= 1;
    }
    let (mut digits, mut rest, distance) = (high / unit, high % unit, high - exact);
    while rest + unit <= width && (rest + unit).abs_diff(distance) < rest.abs_diff(distance) {
        (digits, rest) = (digits - 1, rest + unit);
    }
    (digits as u64, place - power)
}
