//! Arguments that many commands have: numbers and times, with Redis's errors.

pub(crate) mod counts;
pub mod inline;

use std::ops::Range;

use bytes::Bytes;
use caskade_kv::refusals::Refused;
use caskade_kv::{Deadline, ELEMENTS_MAX, ExpireCondition, Reply, Stop, parse_integer, shrunk};

/// Returns Redis's error for options that do not fit.
pub fn syntax_error() -> Stop {
    Refused::SYNTAX.0.into()
}

/// Parses an integer.
///
/// # Errors
/// The text is no integer of 64 bits.
pub fn integer(text: &[u8]) -> Result<i64, Stop> {
    parse_integer(text).ok_or_else(|| "ERR value is not an integer or out of range".into())
}

/// Returns argument `index`; empty if there is none. The arity of a command guarantees the first ones.
pub fn arg(args: &[Bytes], index: usize) -> &Bytes {
    static EMPTY: Bytes = Bytes::new();
    args.get(index).unwrap_or(&EMPTY)
}

/// Returns whether an argument is this lower-case word, in any case.
pub fn is(argument: &[u8], word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

/// Returns Redis's error for a number of arguments that does not fit.
pub fn wrong_arity(command: &str) -> Stop {
    format!("ERR wrong number of arguments for '{command}' command").into()
}

/// Returns the ranks from a first to a last index, both inclusive, among `len` elements. Negative indices
/// count from the end.
pub fn ranks(first: i64, last: i64, len: u64) -> Range<u64> {
    let from_start = |index: i64| i128::from(index) + if index < 0 { i128::from(len) } else { 0 };
    let within = |rank: i128| rank.clamp(0, len.into()) as u64;
    let start = within(from_start(first));
    start..within(from_start(last) + 1).max(start)
}

/// Checks the number of the elements that a command is about to return or store.
///
/// # Errors
/// They are more than one command may.
pub fn check_count(count: u64) -> Result<(), Stop> {
    if count > shrunk(ELEMENTS_MAX) { Err(Stop::too_large()) } else { Ok(()) }
}

/// Returns a count as a reply.
pub fn number(count: u64) -> Reply {
    Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
}

/// Returns the reply `OK`.
pub fn ok() -> Reply {
    Reply::Status("OK".into())
}

/// Returns Redis's error for a time that is out of range.
pub fn invalid_expiry(command: &str) -> Stop {
    format!("ERR invalid expire time in '{command}' command").into()
}

/// Parses the options NX, XX, GT and LT of EXPIRE and its relatives.
///
/// # Errors
/// An option is unknown, or two exclude each other.
pub fn expire_condition<'a>(options: impl Iterator<Item = &'a [u8]>) -> Result<ExpireCondition, Stop> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in options {
        let flags = [("nx", &mut nx), ("xx", &mut xx), ("gt", &mut gt), ("lt", &mut lt)];
        let named = flags.into_iter().find(|(name, _)| option.eq_ignore_ascii_case(name.as_bytes()));
        let Some((_, flag)) = named else {
            return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(option)).into());
        };
        *flag = true;
    }
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    Ok(match (nx, xx, gt, lt) {
        (true, ..) => ExpireCondition::None,
        (_, _, true, _) => ExpireCondition::Later,
        (_, true, _, true) => ExpireCondition::SoonerThanSome,
        (_, _, _, true) => ExpireCondition::Sooner,
        (_, true, ..) => ExpireCondition::Some,
        _ => ExpireCondition::Always,
    })
}

/// Unit and origin of an expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds from now.
    Seconds,
    /// Milliseconds from now.
    Millis,
    /// Seconds since 1970.
    UnixSeconds,
    /// Milliseconds since 1970.
    UnixMillis,
}

impl Unit {
    /// Returns the unit that an option of SET names.
    pub fn of_option(text: &[u8]) -> Option<Self> {
        let options: [(&[u8], Self); 4] = [
            (b"ex", Self::Seconds),
            (b"px", Self::Millis),
            (b"exat", Self::UnixSeconds),
            (b"pxat", Self::UnixMillis),
        ];
        options.into_iter().find(|(name, _)| text.eq_ignore_ascii_case(name)).map(|(_, unit)| unit)
    }

    /// Returns the deadline that a number means; it may be in the past. `None` if it is out of Redis's range.
    ///
    /// A relative time stays relative. `now_ms` only detects sums that do not fit 64 bits, as in Redis.
    pub fn deadline(self, number: i64, now_ms: u64) -> Option<Deadline> {
        let millis = match self {
            Self::Seconds | Self::UnixSeconds => number.checked_mul(1000)?,
            Self::Millis | Self::UnixMillis => number,
        };
        match self {
            Self::Seconds | Self::Millis => {
                millis.checked_add(i64::try_from(now_ms).ok()?)?;
                Some(Deadline::In(u64::try_from(millis).unwrap_or(0)))
            }
            // A negative time means the same as the first millisecond of 1970: it is in the past.
            Self::UnixSeconds | Self::UnixMillis => {
                Some(Deadline::At(u64::try_from(millis).unwrap_or(1).max(1)))
            }
        }
    }

    /// Parses the deadline of a written value.
    ///
    /// # Errors
    /// The number is not positive or out of range.
    pub fn positive(self, text: &[u8], command: &str, now_ms: u64) -> Result<Deadline, Stop> {
        let number = integer(text)?;
        self.deadline(number, now_ms).filter(|_| number > 0).ok_or_else(|| invalid_expiry(command))
    }
}
