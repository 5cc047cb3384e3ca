//! Doubles as text, as Redis 7.4 reads and prints scores. No function returns a NaN.

mod digits;

use caskade_kv::{Reply, Stop};

/// Whole numbers up to this magnitude are printed with all their digits.
const ALL_DIGITS: f64 = (1u64 << 62) as f64;

/// Parses a number such as a score. `None` also after a blank, and beyond the range of doubles.
pub fn parse(text: &[u8]) -> Option<f64> {
    let (value, is_in_range) = nearest(text)?;
    is_in_range.then_some(value)
}

/// Parses an argument as [`parse`] does.
///
/// # Errors
/// It is no number.
pub(crate) fn argument(text: &[u8]) -> Result<f64, Stop> {
    parse(text).ok_or_else(|| "ERR value is not a valid float".into())
}

/// Parses a number as Redis does for bounds: it ends at a zero byte, blanks may precede it, it may be beyond
/// the range of doubles, and the empty text is 0.
pub(crate) fn lenient(text: &[u8]) -> Option<f64> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
    if text.is_empty() {
        return Some(0.0);
    }
    let start = text.iter().position(|byte| !b" \t\n\x0b\x0c\r".contains(byte))?;
    Some(nearest(text.get(start..)?)?.0)
}

/// Returns the nearest double, and whether the number has not become 0 or infinite by that.
fn nearest(text: &[u8]) -> Option<(f64, bool)> {
    let text = std::str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (value, digits, exponent_marks) = match unsigned.strip_prefix("0x").or(unsigned.strip_prefix("0X")) {
        Some(hex) if text.starts_with('-') => (-hexadecimal(hex)?, hex, ['p', 'P']),
        Some(hex) => (hexadecimal(hex)?, hex, ['p', 'P']),
        None => (text.parse().ok().filter(|value: &f64| !value.is_nan())?, unsigned, ['e', 'E']),
    };
    let is_in_range = match value {
        0.0 => digits.split(exponent_marks).next()?.bytes().all(|byte| b"0.".contains(&byte)),
        _ => value.is_finite() || unsigned.starts_with(['i', 'I']),
    };
    Some((value, is_in_range))
}

/// Parses what follows `0x` in C's notation, such as `1.8p3`.
fn hexadecimal(text: &str) -> Option<f64> {
    let (digits, exponent) = text.split_once(['p', 'P']).unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut exponent = i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64;
    let mut mantissa = (whole.len() + fraction.len() > 0).then_some(0u64)?;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = u64::from(digit.to_digit(16)?);
        if mantissa >> 60 == 0 {
            mantissa = mantissa << 4 | digit;
        } else {
            // The lowest bit keeps what the rounding must know of the further digits.
            (mantissa, exponent) = (mantissa | u64::from(digit != 0), exponent + 4);
        }
    }
    // In two factors, since the power alone can be out of range.
    let exponent = exponent.clamp(-2000, 2000) as i32;
    Some(mantissa as f64 * 2f64.powi(exponent / 2) * 2f64.powi(exponent - exponent / 2))
}

/// Prints a number so that [`parse`] returns it exactly.
pub fn print(value: f64) -> String {
    let (sign, magnitude) = (if value.is_sign_negative() { "-" } else { "" }, value.abs());
    if !value.is_finite() {
        return format!("{sign}inf");
    }
    if magnitude <= ALL_DIGITS && magnitude.fract() == 0.0 {
        return [sign, (magnitude as u64).format_into(&mut core::fmt::NumBuffer::new())].concat();
    }
    let (digits, scale) = digits::of(magnitude);
    let digits = digits.to_string();
    // The number of the digits before the decimal point, and the exponent in scientific notation.
    let point = digits.len() as i32 + scale;
    let exponent = point - 1;
    if (0..8).contains(&scale) {
        format!("{sign}{digits}{}", "0".repeat(scale as usize))
    } else if scale < 0 && (scale > -7 || exponent.abs() < 4) {
        match digits.split_at(point.max(0) as usize) {
            ("", _) => format!("{sign}0.{}{digits}", "0".repeat(-point as usize)),
            (whole, fraction) => format!("{sign}{whole}.{fraction}"),
        }
    } else {
        let (first, rest) = digits.split_at(1);
        format!("{sign}{first}{}{rest}e{exponent:+}", if rest.is_empty() { "" } else { "." })
    }
}

/// Returns a number as a reply.
pub(crate) fn reply(value: f64) -> Reply {
    Reply::Decimal(print(value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_are_printed_as_redis_prints_them() {
        let printed = "0 -0 inf -inf 3 -1.5 0.1 0.30000000000000004 0.000001 1e-7 1.5e-7 1234.1234567 \
                       1.23451234567e+4 4611686018427387904 1e+19 99999999999999990000000 5e-324 \
                       1.7976931348623157e+308";
        for text in printed.split(' ') {
            assert_eq!(parse(text.as_bytes()).map(print).as_deref(), Some(text));
        }
    }

    #[test]
    fn scores_are_strict_and_bounds_are_lenient() {
        for (text, value) in [("+1.", 1.0), (".5E1", 5.0), ("-0x1.8p3", -12.0), ("0XfF", 255.0), ("0e9", 0.0)]
        {
            assert_eq!(parse(text.as_bytes()), Some(value), "{text}");
        }
        assert_eq!(parse(b"-Infinity"), Some(f64::NEG_INFINITY));
        for wrong in ["", " 1", "1 ", "nan", "1e999", "1e-999", "0x", "0x1p", "0x1p9999", "1\0", "--1", "e"] {
            assert_eq!(parse(wrong.as_bytes()), None, "{wrong}");
        }
        assert_eq!([&b""[..], b" \t1\0x"].map(lenient), [Some(0.0), Some(1.0)]);
        assert_eq!([&b"1e999"[..], b" ", b"nan"].map(lenient), [Some(f64::INFINITY), None, None]);
    }

    proptest! {
        #[test]
        fn every_number_is_read_back_exactly(bits: u64) {
            let value = f64::from_bits(bits);
            prop_assume!(!value.is_nan());
            prop_assert_eq!(parse(print(value).as_bytes()).map(f64::to_bits), Some(bits));
        }
    }
}
