//! Redis's file format (RDB). The values of collections are in `caskade_commands::dump`.
//!
//! ```text
//! file:    "REDIS0006" | 0xfe 0: database 0 | entry ... | 0xff | crc64 u64 of everything before it
//! entry:   [0xfc, expiry u64 in milliseconds since 1970] | type u8 = 0 | key | value
//! string:  length, bytes  |  an integer  |  LZF: compressed length, length, compressed bytes
//! ```
//! Integers are little-endian, but lengths of strings big-endian. [`RdbReader`] reads what later versions of
//! Redis add to this.

mod input;
mod read;
mod skip;

use std::borrow::Cow;

use crc::{CRC_64_REDIS, Crc, Digest, Table};

pub use self::input::RdbInput;
pub use self::read::{RdbEntry, RdbExtras, RdbKey, RdbReader, RdbValue};

pub(crate) static CRC_64: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
/// Type of a string.
pub(crate) const STRING: u8 = 0;
/// Version of the format for strings: that of Redis 2.6, which all later ones read.
pub const VERSION: u16 = 6;
/// The name of the type of a set whose members have expiries.
pub const EXPIRING_SET: &str = "set with expiring members";
/// First bytes of the encodings of integers and compressed strings.
const INT_8: u8 = 0xc0;
const INT_16: u8 = 0xc1;
const INT_32: u8 = 0xc2;
const LZF: u8 = 0xc3;
/// Longest value of a node in bytes: a compressed string may claim any length.
// docs/limits.md#keys-and-values: Value size, also uncompressed in RESTORE; `max_value_bytes` can lower it |
// error
const VALUE_BYTES_MAX: usize = 64 << 20;

/// Encodes a file that a Redis server loads. The caller writes the returned bytes one after the other.
pub struct RdbEncoder(Digest<'static, u64, Table<16>>);

impl RdbEncoder {
    /// Begins a file, and returns its first bytes.
    #[must_use]
    pub fn begin() -> (Self, Vec<u8>) {
        Self::begin_version(VERSION)
    }

    /// Begins a file whose values need this version of the format, and returns its first bytes.
    #[must_use]
    pub fn begin_version(version: u16) -> (Self, Vec<u8>) {
        let mut file = Self(CRC_64.digest());
        let mut first = format!("REDIS{version:04}").into_bytes();
        first.extend_from_slice(&[0xfe, 0]);
        let first = file.count(first);
        (file, first)
    }

    /// Returns the bytes of a key and its value. `expiry_ms`: milliseconds since 1970; 0: none.
    pub fn entry(&mut self, key: &[u8], value: &[u8], expiry_ms: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(key.len() + value.len() + 24);
        put_key(&mut out, key, STRING, expiry_ms);
        put_string(&mut out, value);
        self.count(out)
    }

    /// Returns the bytes after which the keys are of this database.
    pub fn select(&mut self, database: u64) -> Vec<u8> {
        let mut out = vec![0xfe];
        put_length(&mut out, database);
        self.count(out)
    }

    /// Returns the bytes of a library of functions.
    pub fn library(&mut self, code: &[u8]) -> Vec<u8> {
        let mut out = vec![0xf5];
        put_string(&mut out, code);
        self.count(out)
    }

    /// Returns the bytes of a key whose value follows in parts, through [`RdbEncoder::count`].
    pub fn key(&mut self, key: &[u8], encoding: u8, expiry_ms: u64) -> Vec<u8> {
        let mut out = Vec::new();
        put_key(&mut out, key, encoding, expiry_ms);
        self.count(out)
    }

    /// Returns the last bytes of the file.
    #[must_use]
    pub fn end(mut self) -> Vec<u8> {
        let mut out = self.count(vec![0xff]);
        out.extend_from_slice(&self.0.finalize().to_le_bytes());
        out
    }

    /// Adds the next bytes of the file to its checksum, and returns them.
    pub fn count(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        self.0.update(&bytes);
        bytes
    }
}

fn put_key(out: &mut Vec<u8>, key: &[u8], encoding: u8, expiry_ms: u64) {
    if expiry_ms != 0 {
        out.push(0xfc);
        out.extend_from_slice(&expiry_ms.to_le_bytes());
    }
    out.push(encoding);
    put_string(out, key);
}

/// Appends a string: as an integer where Redis does, never compressed.
pub fn put_string(out: &mut Vec<u8>, value: &[u8]) {
    match integer(value) {
        Some(number) => put_integer(out, number),
        None => {
            put_length(out, value.len() as u64);
            out.extend_from_slice(value);
        }
    }
}

/// Returns the number that Redis writes in place of this text: one that fits 32 bits and has no other form.
fn integer(value: &[u8]) -> Option<i32> {
    let number: i32 = std::str::from_utf8(value).ok().filter(|text| text.len() <= 11)?.parse().ok()?;
    (number.to_string().as_bytes() == value).then_some(number)
}

fn put_integer(out: &mut Vec<u8>, number: i32) {
    if let Ok(number) = i8::try_from(number) {
        out.push(INT_8);
        out.extend_from_slice(&number.to_le_bytes());
    } else if let Ok(number) = i16::try_from(number) {
        out.push(INT_16);
        out.extend_from_slice(&number.to_le_bytes());
    } else {
        out.push(INT_32);
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Appends a length, or another number in its form.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend_from_slice(&(0x4000 | length as u16).to_be_bytes()),
        0x4000..=0xffff_ffff => {
            out.push(0x80);
            out.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            out.push(0x81);
            out.extend_from_slice(&length.to_be_bytes());
        }
    }
}

/// The bytes that are not read yet.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*byte)
    }

    fn chunk<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (chunk, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*chunk)
    }

    fn bytes(&mut self, length: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Returns a string, also one that is written as an integer or compressed.
    pub(crate) fn string(&mut self) -> Option<Cow<'a, [u8]>> {
        let digits = |number: i32| Some(Cow::Owned(number.to_string().into_bytes()));
        match *self.0.first()? {
            INT_8 => self.chunk().and_then(|[_, number]| digits(i8::from_le_bytes([number]).into())),
            INT_16 => self.chunk().and_then(|[_, a, b]| digits(i16::from_le_bytes([a, b]).into())),
            INT_32 => self.chunk().and_then(|[_, a, b, c, d]| digits(i32::from_le_bytes([a, b, c, d]))),
            LZF => {
                self.byte()?;
                let (compressed, length) = (self.length()?, self.length()?);
                decompress(self.bytes(compressed)?, length).map(Cow::Owned)
            }
            _ => {
                let length = self.length()?;
                self.bytes(length).map(Cow::Borrowed)
            }
        }
    }

    fn length(&mut self) -> Option<usize> {
        let first = self.byte()?;
        match first {
            0..0x40 => Some(first.into()),
            0x40..0x80 => Some(usize::from(first & 0x3f) << 8 | usize::from(self.byte()?)),
            0x80 => self.chunk().map(|bytes| u32::from_be_bytes(bytes) as usize),
            0x81 => self.chunk().and_then(|bytes| u64::from_be_bytes(bytes).try_into().ok()),
            _ => None,
        }
    }
}

/// Decompresses LZF (Marc Lehmann, liblzf): literal runs, and copies of earlier output. `None` if the bytes
/// are not LZF of this length.
fn decompress(compressed: &[u8], length: usize) -> Option<Vec<u8>> {
    if length > VALUE_BYTES_MAX {
        return None;
    }
    let mut reader = Reader(compressed);
    let mut out = Vec::with_capacity(length.min(compressed.len().saturating_mul(4)));
    while let Some(control) = reader.byte() {
        let control = usize::from(control);
        if control < 0x20 {
            out.extend_from_slice(reader.bytes(control + 1)?);
        } else {
            let mut run = control >> 5;
            if run == 7 {
                run += usize::from(reader.byte()?);
            }
            let back = (control & 0x1f) << 8 | usize::from(reader.byte()?);
            let from = out.len().checked_sub(back + 1)?;
            if out.len() + run + 2 > length {
                return None;
            }
            // The copy may include bytes that it has just written.
            for at in from..from + run + 2 {
                out.push(*out.get(at)?);
            }
        }
    }
    (out.len() == length).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_strings_are_bounded_by_the_length_they_claim() {
        // "a", then 8 bytes from one back.
        assert_eq!(decompress(&[0, b'a', 0xc0, 0], 9).as_deref(), Some(&b"aaaaaaaaa"[..]));
        assert_eq!(decompress(&[0, b'a', 0xc0, 0], 8), None);
        assert_eq!(decompress(&[0, b'a', 0xc0, 1], 9), None, "from before the begin");
        assert_eq!(decompress(&[5, b'a'], 6), None, "cut");
        assert_eq!(decompress(&[], usize::MAX), None);
    }
}
