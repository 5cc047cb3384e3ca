//! The end of a certificate's validity, read from its DER form (RFC 5280, 4.1). Pure.
//!
//! Everything else of a certificate is the concern of rustls.

/// Tags of the elements on the way to the time.
const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xA0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns the second since 1970 at which a certificate ends; `None` if it cannot be read.
pub(super) fn end_s(certificate: &[u8]) -> Option<u64> {
    let (_, certificate, _) = element(certificate).filter(|(tag, ..)| *tag == SEQUENCE)?;
    let (_, mut fields, _) = element(certificate).filter(|(tag, ..)| *tag == SEQUENCE)?;
    if let Some((VERSION, _, rest)) = element(fields) {
        fields = rest;
    }
    // Serial number, signature, issuer.
    for _ in 0..3 {
        (_, _, fields) = element(fields)?;
    }
    let (_, validity, _) = element(fields)?;
    let (_, _, not_after) = element(validity)?;
    let (tag, text, _) = element(not_after)?;
    seconds(tag, text)
}

/// Splits the first element off: its tag, its content, and the bytes after it.
fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match first {
        0..=0x7F => (usize::from(first), rest),
        // The length is in the next one to four bytes.
        0x81..=0x84 => {
            let (length, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((tag, content, rest))
}

/// Parses `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`.
fn seconds(tag: u8, text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    let (year, rest) = text.split_at_checked(text.len().checked_sub(10)?)?;
    let year: i64 = year.parse().ok()?;
    let year = match tag {
        UTC_TIME if year < 50 => year + 2000,
        UTC_TIME => year + 1900,
        GENERALIZED_TIME => year,
        _ => return None,
    };
    let part = |at: usize| rest.get(at..at + 2)?.parse::<i64>().ok();
    let (month, day) = (part(0)?, part(2)?);
    let of_day = part(4)? * 3600 + part(6)? * 60 + part(8)?;
    u64::try_from(days(year, month, day) * 86_400 + of_day).ok()
}

/// Returns the days from 1970-01-01 to a date of the Gregorian calendar (`days_from_civil`, Howard Hinnant).
fn days(year: i64, month: i64, day: i64) -> i64 {
    // Years begin in March, so that a leap day is the last day of one.
    let year = if month <= 2 { year - 1 } else { year };
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    year * 365 + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400) + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_both_forms_are_read() {
        assert_eq!(seconds(UTC_TIME, b"700101000000Z"), Some(0));
        assert_eq!(seconds(UTC_TIME, b"240229235959Z"), Some(1_709_251_199));
        assert_eq!(seconds(GENERALIZED_TIME, b"20500101000000Z"), Some(2_524_608_000));
        assert_eq!(seconds(GENERALIZED_TIME, b"99991231235959Z"), Some(253_402_300_799));
        for bad in ["", "Z", "7001010000Z", "700101000000", "19xx0101000000Z", "690101000000Z"] {
            assert_eq!(seconds(GENERALIZED_TIME, bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn end_of_a_certificate_is_found_and_a_cut_one_has_none() {
        let mut asked = rcgen::CertificateParams::new(["db1".to_owned()]).unwrap();
        for (year, end_s) in [(2031, 1_924_992_000), (2061, 2_871_763_200)] {
            asked.not_after = rcgen::date_time_ymd(year, 1, 1);
            let made = asked.clone().self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(super::end_s(made.der()), Some(end_s));
            for cut in 0..made.der().len() {
                assert_eq!(super::end_s(&made.der()[..cut]), None);
            }
        }
    }
}
