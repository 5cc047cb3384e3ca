//! The arguments of the commands that list fields after the word FIELDS, with the errors of Redis 8. It
//! accepts all that Redis 7.4 does, and also options after the fields.

use bytes::Bytes;
use caskade_kv::{Stop, View};

use crate::arguments::counts::at_least;
use crate::arguments::{Unit, arg, integer, invalid_expiry, is, wrong_arity};

/// Latest deadline of a field, in milliseconds since 1970.
pub(crate) const DEADLINE_MS_MAX: u64 = (1 << 46) - 1;

/// Returns the fields of a command that has no options: `key FIELDS numfields field...`.
pub(super) fn plain_fields(args: &[Bytes]) -> Result<&[Bytes], Stop> {
    match args {
        [_, _, word, count, names @ ..] if is(word, "fields") => {
            if at_least(1, count, "ERR Number of fields must be a positive integer")? != names.len() as u64 {
                return Err("ERR The `numfields` parameter must match the number of arguments".into());
            }
            Ok(names)
        }
        _ => Err("ERR Mandatory argument FIELDS is missing or not at the right position".into()),
    }
}

/// Parses a deadline, and returns the expiry to store. It may be past.
pub(super) fn deadline(unit: Unit, text: &[u8], command: &Bytes, view: &View<'_>) -> Result<u64, Stop> {
    let number = u64::try_from(integer(text)?).map_err(|_| "ERR invalid expire time, must be >= 0")?;
    let (factor, origin_ms) = scale(unit, view.unix_ms());
    let at_ms = number.saturating_mul(factor).saturating_add(origin_ms);
    if at_ms > DEADLINE_MS_MAX {
        return Err(invalid_expiry(&String::from_utf8_lossy(command)));
    }
    Ok(match unit {
        Unit::Seconds | Unit::Millis => view.correction().to_cluster_ms(at_ms),
        Unit::UnixSeconds | Unit::UnixMillis => view.correction().absolute(at_ms),
    })
}

/// Returns the milliseconds of a unit, and the time from which it counts.
pub(super) fn scale(unit: Unit, now_ms: u64) -> (u64, u64) {
    match unit {
        Unit::Seconds => (1000, now_ms),
        Unit::Millis => (1, now_ms),
        Unit::UnixSeconds => (1000, 0),
        Unit::UnixMillis => (1, 0),
    }
}

fn unknown(word: &[u8]) -> Stop {
    // As in Redis, the word ends at a zero byte, and cannot end the line of the reply.
    let word = word.split(|byte| *byte == 0).next().unwrap_or_default();
    let word = String::from_utf8_lossy(word).trim_end_matches(['\r', '\n']).replace(['\r', '\n'], " ");
    format!("ERR unknown argument: {word}").into()
}

const REPEATED: &str = "ERR FIELDS keyword specified multiple times";
const MISSING: &str = "ERR missing FIELDS argument";

/// Parses the `numfields` of a command with options, which has 31 bits.
fn field_count(text: &[u8], error: &'static str) -> Result<u64, Stop> {
    let count = at_least(1, text, error)?;
    if i32::try_from(count).is_ok() { Ok(count) } else { Err(error.into()) }
}

/// Divides the words after `numfields` into the fields, of `width` words each, and the rest.
fn split(words: &[Bytes], count: u64, width: u64) -> Result<(&[Bytes], &[Bytes]), Stop> {
    let len = usize::try_from(count.saturating_mul(width)).unwrap_or(usize::MAX);
    words.split_at_checked(len).ok_or_else(|| "ERR wrong number of arguments".into())
}

/// The condition of HEXPIRE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    Unset,
    Set,
    Later,
    Sooner,
}

impl Condition {
    /// Returns whether a field with the former deadline may get the new one. None counts as the latest.
    pub(super) fn allows(self, former_ms: Option<u64>, new_ms: u64) -> bool {
        match self {
            Self::Unset => former_ms.is_none(),
            Self::Set => former_ms.is_some(),
            Self::Later => former_ms.is_some_and(|former_ms| new_ms > former_ms),
            Self::Sooner => former_ms.is_none_or(|former_ms| new_ms < former_ms),
        }
    }
}

/// Reads the words after the time of HEXPIRE.
pub(super) fn condition_and_fields(mut words: &[Bytes]) -> Result<(Option<Condition>, &[Bytes]), Stop> {
    let (mut condition, mut names, mut is_ambiguous) = (None, None, false);
    while let [word, rest @ ..] = words {
        words = rest;
        let named = match (&word.to_ascii_lowercase()[..], rest) {
            (b"fields", _) if names.is_some() => return Err(REPEATED.into()),
            (b"fields", [count, rest @ ..]) if !rest.is_empty() => {
                let count = field_count(count, "ERR Parameter `numFields` should be greater than 0")?;
                let (listed, rest) = split(rest, count, 1)?;
                (names, words) = (Some(listed), rest);
                continue;
            }
            (b"fields", _) => {
                return Err("ERR FIELDS requires at least numfields and one field argument".into());
            }
            (b"nx", _) => Condition::Unset,
            (b"xx", _) => Condition::Set,
            (b"gt", _) => Condition::Later,
            (b"lt", _) => Condition::Sooner,
            _ => return Err(unknown(word)),
        };
        is_ambiguous |= condition.replace(named).is_some_and(|former| former != named);
    }
    let names = names.ok_or(MISSING)?;
    if is_ambiguous { Err("ERR Multiple condition flags specified".into()) } else { Ok((condition, names)) }
}

/// The effect of HGETEX or HSETEX on the deadlines of its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Keep,
    Remove,
    /// A deadline, which may be past.
    To(u64),
}

/// The arguments of HGETEX or HSETEX.
#[derive(Debug)]
pub(super) struct Options<'a> {
    pub(super) change: Change,
    /// Whether all fields must be present (FXX) or absent (FNX).
    pub(super) present: Option<bool>,
    /// Names; of HSETEX, each with its value.
    pub(super) fields: &'a [Bytes],
}

impl<'a> Options<'a> {
    /// Reads all arguments. `sets`: the command is HSETEX.
    pub(super) fn read(args: &'a [Bytes], sets: bool, view: &View<'_>) -> Result<Self, Stop> {
        let (default, other, other_word) = if sets {
            (Change::Remove, Change::Keep, "KEEPTTL")
        } else {
            (Change::Keep, Change::Remove, "PERSIST")
        };
        let (mut change, mut present, mut fields) = (None, None, None);
        let mut words = args.get(2..).unwrap_or_default();
        while let [word, rest @ ..] = words {
            words = rest;
            let unit = Unit::of_option(word);
            if is(word, "fields") {
                if fields.is_some() {
                    return Err(REPEATED.into());
                }
                let (count, rest) =
                    rest.split_first().ok_or_else(|| wrong_arity(if sets { "hsetex" } else { "hgetex" }))?;
                let count = field_count(count, "ERR invalid number of fields")?;
                let (listed, rest) = split(rest, count, 1 + u64::from(sets))?;
                (fields, words) = (Some(listed), rest);
            } else if unit.is_some() || is(word, other_word) {
                if change.is_some() {
                    let text = format!("ERR Only one of EX, PX, EXAT, PXAT or {other_word} arguments");
                    return Err(format!("{text} can be specified").into());
                }
                change = Some(other);
                if let Some(unit) = unit {
                    let (time, rest) = rest.split_first().ok_or("ERR missing expire time")?;
                    (change, words) = (Some(Change::To(deadline(unit, time, arg(args, 0), view)?)), rest);
                }
            } else if sets && (is(word, "fxx") || is(word, "fnx")) {
                if present.replace(is(word, "fxx")).is_some() {
                    return Err("ERR Only one of FXX or FNX arguments can be specified".into());
                }
            } else {
                return Err(unknown(word));
            }
        }
        Ok(Self { change: change.unwrap_or(default), present, fields: fields.ok_or(MISSING)? })
    }
}
