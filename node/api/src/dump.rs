//! The formats of DUMP and RESTORE, and of FUNCTION DUMP and FUNCTION RESTORE.
//!
//! A value is written as Redis writes a string, so each side reads the other's dumps:
//!
//! ```text
//! type u8 = 0 | string, as in `rdb` | version u16 = 6 | crc64 u64 of everything before it
//! ```
//!
//! A value with the flags of a memcached client, which Redis has not, is written in a form of its own:
//!
//! ```text
//! "CASK" | version u8 = 1 or 2 | user flags u64 | value | crc32 u32 of everything before it
//! ```
//! Integers are little-endian. A collection has another type and value, which `caskade_commands::dump` reads.
//!
//! Release 13ac6ed wrote every value as version 1 of that form, with user flags of 4 bytes. So version 1 has
//! flags of 8 bytes only where [`is_version_1`] holds for them; other flags are written as version 2.
//!
//! Libraries of functions have Redis's form, too: their codes one after the other, then the end of a value.
//!
//! ```text
//! (245 | string, as in `rdb`)* | version u16 | crc64 u64 of everything before it
//! ```

use std::borrow::Cow;

use crate::rdb::{CRC_64, RdbInput, Reader, STRING, VERSION, put_string};

const FOOTER_LEN: usize = 2 + 8;

/// Type of the code of a library.
const LIBRARY: u8 = 245;

const OWN_MAGIC: &[u8] = b"CASK";
/// Number of the bits that a node sets in the user flags: 32 of the client, and two marks above them.
const NODE_FLAG_BITS: u32 = 34;
const OWN_CRC_LEN: usize = 4;

/// Encodes a value and its user flags.
pub fn encode(value: &[u8], user_flags: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 24);
    if user_flags != 0 {
        out.extend_from_slice(OWN_MAGIC);
        out.push(if is_version_1(user_flags) { 1 } else { 2 });
        out.extend_from_slice(&user_flags.to_le_bytes());
        out.extend_from_slice(value);
        let checksum = crc32fast::hash(&out);
        out.extend_from_slice(&checksum.to_le_bytes());
        return out;
    }
    out.push(STRING);
    put_string(&mut out, value);
    seal(out, VERSION)
}

/// Encodes the codes of libraries of functions.
pub fn encode_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(LIBRARY);
        put_string(&mut out, code);
    }
    seal(out, VERSION)
}

/// Decodes the codes of libraries of functions; `None` if the bytes are damaged, or contain anything else.
pub fn decode_libraries(dump: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut reader, mut codes) = (open(dump)?, Vec::new());
    while !reader.0.is_empty() {
        if reader.byte()? != LIBRARY {
            return None;
        }
        codes.push(reader.string()?.into_owned());
    }
    Some(codes)
}

/// Appends version and checksum.
pub fn seal(mut out: Vec<u8>, version: u16) -> Vec<u8> {
    out.extend_from_slice(&version.to_le_bytes());
    let checksum = CRC_64.checksum(&out);
    out.extend_from_slice(&checksum.to_le_bytes());
    out
}

/// Returns what is before version and checksum; `None` if the bytes are damaged.
fn open(dump: &[u8]) -> Option<Reader<'_>> {
    let (checked, checksum) = dump.split_last_chunk::<8>()?;
    if CRC_64.checksum(checked) != u64::from_le_bytes(*checksum) {
        return None;
    }
    Some(Reader(dump.get(..dump.len().checked_sub(FOOTER_LEN)?)?))
}

/// Returns the value of any type in a payload, its encoding first; `None` if the bytes are damaged.
pub fn input(dump: &[u8]) -> Option<RdbInput<&[u8]>> {
    let Reader(value) = open(dump)?;
    let version = u16::from_le_bytes(*dump.get(value.len()..)?.first_chunk()?);
    Some(RdbInput::of_payload(value, version.into()))
}

/// Decodes a value and its user flags; `None` if the bytes are damaged, or no string.
pub fn decode(dump: &[u8]) -> Option<(Cow<'_, [u8]>, u64)> {
    if let Some(own) = decode_own(dump) {
        return Some(own);
    }
    let mut reader = open(dump)?;
    if reader.byte()? != STRING {
        return None;
    }
    let value = reader.string()?;
    reader.0.is_empty().then_some((value, 0))
}

fn decode_own(dump: &[u8]) -> Option<(Cow<'_, [u8]>, u64)> {
    let (checked, checksum) = dump.split_last_chunk::<OWN_CRC_LEN>()?;
    let (version, rest) = checked.strip_prefix(OWN_MAGIC)?.split_first()?;
    if crc32fast::hash(checked) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let long = rest.split_first_chunk().map(|(flags, value)| (value, u64::from_le_bytes(*flags)));
    let short = || rest.split_first_chunk().map(|(flags, value)| (value, u32::from_le_bytes(*flags).into()));
    let (value, user_flags) = match version {
        1 => long.filter(|(_, flags)| is_version_1(*flags)).or_else(short)?,
        2 => long?,
        _ => return None,
    };
    Some((Cow::Borrowed(value), user_flags))
}

/// Returns whether these 8 bytes of a payload of version 1 are user flags: those of a memcached client, with
/// or without marks. Otherwise they are the flags and the first 4 bytes of a value of release 13ac6ed.
fn is_version_1(user_flags: u64) -> bool {
    user_flags as u32 != 0 && user_flags >> NODE_FLAG_BITS == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(hex: &str) -> Vec<u8> {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    }

    #[test]
    fn dumps_are_read_back_and_a_flipped_bit_is_found() {
        let long = vec![b'x'; 70_000];
        let values: [&[u8]; 9] =
            [b"", b"value", b"12", b"-129", b"70000", b"012", b"-0", b"2147483648", &long[..]];
        for (value, flags) in values.iter().flat_map(|value| [(*value, 0), (*value, 7)]) {
            let dump = encode(value, flags);
            assert_eq!(decode(&dump), Some((Cow::Borrowed(value), flags)));
            for bit in 0..dump.len().min(40) * 8 {
                let mut damaged = dump.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(decode(&damaged), None, "bit {bit}");
            }
        }
        assert_eq!(decode(b"short"), None);
        assert_eq!(decode(b""), None);
    }

    /// Returns a payload of version 1 with these bytes as its flags.
    fn version_1(flags: &[u8], value: &[u8]) -> Vec<u8> {
        let body = [b"CASK\x01", flags, value].concat();
        [&body[..], &crc32fast::hash(&body).to_le_bytes()].concat()
    }

    #[test]
    fn payloads_of_both_releases_are_read() {
        let texts: [&[u8]; 5] = [b"", b"a", b"abcd", b"a longer value", b"\x04\0\0\0binary"];
        let numbers: [&[u8]; 3] = [b"\0\0\0\0", b"\x01\0\0\0", b"\x03\0\0\0binary"];
        let flagged = texts.into_iter().flat_map(|value| [(value, 7), (value, u32::MAX)]);
        for (value, flags) in texts.into_iter().chain(numbers).map(|value| (value, 0)).chain(flagged) {
            let first = version_1(&flags.to_le_bytes(), value);
            assert_eq!(decode(&first), Some((Cow::Borrowed(value), flags.into())));
        }
        for value in texts.into_iter().chain(numbers) {
            for flags in [7, u64::from(u32::MAX), 3 << 32 | 7] {
                assert_eq!(encode(value, flags), version_1(&flags.to_le_bytes(), value));
            }
            for flags in [7, 3 << 32 | 7, 1 << 32, 1 << 37 | 7] {
                assert_eq!(decode(&encode(value, flags)), Some((Cow::Borrowed(value), flags)));
            }
        }
    }

    #[test]
    fn libraries_are_read_back_and_damage_is_found() {
        let codes: [&[u8]; 3] = [b"#!lua name=a\n1", b"", b"12"];
        let dump = encode_libraries(codes.into_iter());
        assert_eq!(decode_libraries(&dump).unwrap(), codes);
        assert!(decode_libraries(&encode_libraries(std::iter::empty())).unwrap().is_empty());
        for place in 0..dump.len() {
            let mut damaged = dump.clone();
            damaged[place] ^= 4;
            assert_eq!(decode_libraries(&damaged), None, "byte {place}");
        }
        assert_eq!(decode_libraries(&encode(b"value", 0)), None, "a value is no library");
    }

    #[test]
    fn dumps_of_redis_are_read() {
        // The examples of Redis's documentation of DUMP: the value 10, by Redis 2.6 and 7.
        for dump in ["00c00a0600f8723fc5fbfb5f28", "00c00a0a006e9f57450eae63bb"] {
            assert_eq!(decode(&of(dump)), Some((Cow::Borrowed(&b"10"[..]), 0)));
        }
        assert_eq!(encode(b"10", 0), of("00c00a0600f8723fc5fbfb5f28"));
    }
}
