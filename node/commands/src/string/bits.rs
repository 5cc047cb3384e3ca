//! The arguments of the commands that change bits, for the front end and for the import of append-only files.
//!
//! Rejects what Redis rejects, with its errors. The caller limits offsets: `check` gets the index of the byte
//! that an offset names.

use caskade_kv::{Bitwise, Field, FieldAction, Overflow, Stop, parse_integer};

use crate::arguments::{integer, is, syntax_error};
use crate::spec::keys::Arguments;

/// Redis's error for an offset that is no number, or beyond the longest string.
pub const INVALID_OFFSET: &str = "ERR bit offset is not an integer or out of range";

/// Parses the offset of a bit. With `#` the number counts fields of `field_bits` bits.
///
/// # Errors
/// The text is no offset, or `check` rejects it.
pub fn offset<E: From<Stop>>(
    text: &[u8],
    field_bits: Option<u8>,
    check: impl Fn(u64) -> Result<(), E>,
) -> Result<u64, E> {
    let (text, step) = match (text.strip_prefix(b"#"), field_bits) {
        (Some(text), Some(bits)) => (text, u64::from(bits)),
        _ => (text, 1),
    };
    let number = parse_integer(text).and_then(|number| u64::try_from(number).ok());
    let offset = number.and_then(|number| number.checked_mul(step));
    let offset = offset.ok_or_else(|| Stop::from(INVALID_OFFSET))?;
    check(offset / 8)?;
    Ok(offset)
}

/// Parses the bit of SETBIT.
///
/// # Errors
/// The text is neither 0 nor 1.
pub fn bit(text: &[u8]) -> Result<bool, Stop> {
    match text {
        b"0" => Ok(false),
        b"1" => Ok(true),
        _ => Err("ERR bit is not an integer or out of range".into()),
    }
}

/// Returns the operation of BITOP that a word names.
pub fn bitwise(word: &[u8]) -> Option<Bitwise> {
    let all = [("and", Bitwise::And), ("or", Bitwise::Or), ("xor", Bitwise::Xor), ("not", Bitwise::Not)];
    all.into_iter().find(|(name, _)| is(word, name)).map(|(_, how)| how)
}

/// Parses the operations of BITFIELD: the arguments after its key.
///
/// # Errors
/// An operation is malformed, or `check` rejects its offset.
pub fn fields<E: From<Stop>>(
    args: impl Arguments,
    check: impl Fn(u64) -> Result<(), E>,
) -> Result<Vec<Field>, E> {
    let mut fields = Vec::new();
    let mut overflow = Overflow::Wrap;
    let mut index = 0;
    while index < args.count() {
        let begins = |name: &str, more: usize| index + more < args.count() && is(args.at(index), name);
        if begins("overflow", 1) {
            overflow = overflow_named(args.at(index + 1))?;
            index += 2;
            continue;
        }
        let more = if begins("get", 2) {
            2
        } else if begins("set", 3) || begins("incrby", 3) {
            3
        } else {
            return Err(syntax_error().into());
        };
        let (signed, bits) = field_type(args.at(index + 1))?;
        let offset = offset(args.at(index + 2), Some(bits), &check)?;
        let action = match more {
            2 => FieldAction::Get,
            _ if begins("set", 3) => FieldAction::Set(integer(args.at(index + 3))?, overflow),
            _ => FieldAction::Add(integer(args.at(index + 3))?, overflow),
        };
        fields.push(Field { signed, bits, offset, action });
        index += 1 + more;
    }
    Ok(fields)
}

fn overflow_named(word: &[u8]) -> Result<Overflow, Stop> {
    let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    let named = all.into_iter().find(|(name, _)| is(word, name));
    named.map(|(_, overflow)| overflow).ok_or_else(|| "ERR Invalid OVERFLOW type specified".into())
}

fn field_type(text: &[u8]) -> Result<(bool, u8), Stop> {
    const INVALID: &str =
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
    let (signed, most) = match text.first() {
        Some(b'i') => (true, 64),
        Some(b'u') => (false, 63),
        _ => return Err(INVALID.into()),
    };
    let bits = parse_integer(text.get(1..).unwrap_or_default()).filter(|bits| (1..=most).contains(bits));
    bits.and_then(|bits| u8::try_from(bits).ok()).map(|bits| (signed, bits)).ok_or_else(|| INVALID.into())
}
