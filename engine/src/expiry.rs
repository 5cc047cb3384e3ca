//! The two kinds of a record's expiry.
//!
//! ```text
//! 0                          the record does not expire
//! 0xCA5C 16 | Unix time 48   an *absolute* expiry
//! any other number           a time of the owner's clock
//! ```
//! An owner whose clock never steps can fall behind Unix time, or get ahead of it. An absolute expiry then
//! keeps its Unix time, and any other one its remaining length. All times are milliseconds since 1970.

/// Bits of the Unix time of an absolute expiry. They last until the year 10889.
const TIME_BITS: u32 = 48;
/// The bits above these. No number that programs use for "never" begins with them.
const MARK: u64 = 0xCA5C;

/// Returns the absolute expiry at a Unix time; `None` for 0, and for a time that does not fit.
#[inline]
pub fn absolute(unix_ms: u64) -> Option<u64> {
    (1..1 << TIME_BITS).contains(&unix_ms).then_some(MARK << TIME_BITS | unix_ms)
}

/// Returns the Unix time of an expiry, if it is absolute.
#[inline]
pub fn unix_ms(expiry: u64) -> Option<u64> {
    (expiry >> TIME_BITS == MARK).then_some(expiry & ((1 << TIME_BITS) - 1))
}

/// Returns the time of an expiry on a clock of which Unix time is `ahead_ms` ahead. Only 0 gives 0.
#[inline]
pub fn due_ms(expiry: u64, ahead_ms: i64) -> u64 {
    unix_ms(expiry).map_or(expiry, |unix_ms| unix_ms.saturating_sub_signed(ahead_ms).max(1))
}

/// Returns whether an expiry has passed at `now_ms` of such a clock.
#[inline]
pub fn has_passed(expiry: u64, now_ms: u64, ahead_ms: i64) -> bool {
    expiry != 0 && due_ms(expiry, ahead_ms) <= now_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_absolute_expiry_follows_unix_time() {
        assert_eq!(absolute(9_000), Some(0xCA5C_0000_0000_2328));
        assert_eq!(
            [-2_000, 0, 2_000, 10_000].map(|ms| due_ms(absolute(9_000).unwrap(), ms)),
            [11_000, 9_000, 7_000, 1]
        );
        for expiry in [0, 9_000, i64::MAX as u64, (1 << 63) + 9_000, u64::MAX] {
            assert_eq!(due_ms(expiry, 2_000), expiry);
        }
        assert_eq!([0, 1 << TIME_BITS].map(absolute), [None; 2]);
    }
}
