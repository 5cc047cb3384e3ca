//! Reads an RDB file of any version as a stream: memory holds one value.
//!
//! Strings are returned. Values of other types are skipped by their structure, of which each version of Redis
//! has added some. Rejects values that neither Redis 8.8 nor Valkey 9.1 nor an older version writes.

use std::io::{self, Read};

use crc::{Digest, Table};

use super::{CRC_64, INT_8, INT_16, INT_32, LZF, Reader, STRING, VALUE_BYTES_MAX, decompress};

/// Bytes that are skipped together.
const SKIPPED_BYTES: usize = 64 << 10;
/// Bytes of the id of an entry in a stream.
const STREAM_ID_LEN: u64 = 16;
/// First version with a checksum.
const CHECKSUM_SINCE: u32 = 5;
/// Newest known version of Redis's files: that of Redis 8.8.
const REDIS_NEWEST: u32 = 14;
/// Newest known version of the files that begin with `VALKEY`: that of Valkey 9.1.
const VALKEY_NEWEST: u32 = 80;

/// A key of a file, and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RdbEntry {
    /// Number of the database.
    pub database: u64,
    /// The key.
    pub key: Vec<u8>,
    /// Expiry in milliseconds since 1970; 0: none.
    pub expiry_ms: u64,
    /// The value.
    pub value: RdbValue,
}

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbValue {
    /// A string.
    String(Vec<u8>),
    /// A value that no node can hold: its type in Redis's words, or `string over 64 MiB`.
    Other(&'static str),
}

/// The content of a file besides its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RdbExtras {
    /// Number of libraries of functions.
    pub libraries: u64,
    /// Number of parts that modules saved outside of values.
    pub module_parts: u64,
    /// Number of keys whose name has more than 64 MiB; they are no entries.
    pub long_keys: u64,
    /// Whether the file names slots, as that of a server in a cluster does from Redis 7.4 and Valkey 8 on.
    pub has_slots: bool,
}

/// Reader of a file.
pub struct RdbReader<R> {
    input: R,
    version: u32,
    /// Whether the file has Valkey's format, in which the numbers after 21 have other meanings.
    is_valkey: bool,
    extras: RdbExtras,
    /// Number of bytes that were read.
    offset: u64,
    checksum: Digest<'static, u64, Table<16>>,
    database: u64,
}

impl<R: Read> RdbReader<R> {
    /// Reads the begin of a file.
    ///
    /// # Errors
    /// The input is no RDB file, or cannot be read.
    pub fn open(input: R) -> io::Result<Self> {
        let (checksum, extras) = (CRC_64.digest(), RdbExtras::default());
        let mut file = Self { input, version: 0, is_valkey: false, extras, offset: 0, checksum, database: 0 };
        let begin = file.take(9)?;
        file.is_valkey = begin.starts_with(b"VALKEY");
        let digits = begin.strip_prefix(b"REDIS").or_else(|| begin.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        file.version = version.ok_or_else(|| file.wrong("no RDB file begins so"))?;
        Ok(file)
    }

    /// Returns what the file has had so far besides its entries.
    pub fn extras(&self) -> RdbExtras {
        self.extras
    }

    /// Returns the next key; `None` at the end of the file.
    ///
    /// # Errors
    /// The file is damaged, or has a value of an unknown type. A wrong checksum shows at the end only.
    /// The kind of the error is `Unsupported` if the file may be sound.
    pub fn next_entry(&mut self) -> io::Result<Option<RdbEntry>> {
        let mut expiry_ms = 0;
        loop {
            match self.byte()? {
                0xff => return self.end().map(|()| None),
                0xfe => self.database = self.length()?,
                0xfd => expiry_ms = (u64::from(u32::from_le_bytes(self.chunk()?)) * 1000).max(1),
                // A time up to 1970 has passed, too.
                0xfc => expiry_ms = i64::from_le_bytes(self.chunk()?).max(1).unsigned_abs(),
                0xfb => self.skip_lengths(2)?,
                0xfa => {
                    self.extras.has_slots |= self.string()?.is_some_and(|name| name == b"slot-info");
                    self.skip_strings(1)?;
                }
                0xf9 => self.skip(1)?,
                0xf8 => self.skip_lengths(1)?,
                kind @ (0xf3..=0xf5 | 0xf7) => self.skip_extra(kind)?,
                kind if !self.is_known(kind) => return Err(self.unknown(kind)),
                kind => {
                    let key = self.string()?;
                    let value = match kind {
                        STRING => {
                            self.string()?.map_or(RdbValue::Other("string over 64 MiB"), RdbValue::String)
                        }
                        _ => RdbValue::Other(self.skip_value(kind)?),
                    };
                    if let Some(key) = key {
                        return Ok(Some(RdbEntry { database: self.database, key, expiry_ms, value }));
                    }
                    self.extras.long_keys += 1;
                    expiry_ms = 0;
                }
            }
        }
    }

    /// Skips and counts a part that is no key.
    fn skip_extra(&mut self, kind: u8) -> io::Result<()> {
        match kind {
            0xf7 => {
                self.extras.module_parts += 1;
                self.skip_lengths(3)?;
                self.skip_module()
            }
            0xf5 => {
                self.extras.libraries += 1;
                self.skip_strings(1)
            }
            0xf4 => {
                self.extras.has_slots = true;
                self.skip_lengths(3)
            }
            _ if self.is_valkey => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "the server was receiving slots when it saved the file, and had only a part of their keys",
            )),
            // Data that modules have attached to the next key.
            _ => (0..self.length()?).try_for_each(|_| {
                self.extras.module_parts += 1;
                self.skip(4)?;
                self.skip_module()
            }),
        }
    }

    fn is_known(&self, kind: u8) -> bool {
        matches!(kind, 0..=5 | 7 | 9..=21)
            || if self.is_valkey { kind == 22 } else { matches!(kind, 24..=28) }
    }

    /// Returns the error for an unknown type: damage, unless the file is of a later version.
    fn unknown(&self, kind: u8) -> io::Error {
        if self.version <= if self.is_valkey { VALKEY_NEWEST } else { REDIS_NEWEST } {
            return self.wrong("a value has an unknown type");
        }
        let text = format!(
            "the file has version {} of the format, which is newer than Redis 8.8 and Valkey 9.1, and a \
             value of the unknown type {kind}, at byte {}",
            self.version, self.offset
        );
        io::Error::new(io::ErrorKind::Unsupported, text)
    }

    /// Skips a value, and returns its type.
    fn skip_value(&mut self, kind: u8) -> io::Result<&'static str> {
        match kind {
            1 | 2 | 14 => self.skip_list(1)?,
            3 => self.skip_scores()?,
            4 => self.skip_list(2)?,
            5 => {
                for _ in 0..self.length()? {
                    self.skip_strings(1)?;
                    self.skip(8)?;
                }
            }
            7 => {
                self.skip_lengths(1)?;
                self.skip_module()?;
            }
            9..=13 | 16 | 17 | 20 => self.skip_strings(1)?,
            15 | 19 | 21 | 26 | 27 => self.skip_stream(kind)?,
            18 => {
                for _ in 0..self.length()? {
                    self.skip_lengths(1)?;
                    self.skip_strings(1)?;
                }
            }
            // Valkey's hash with an expiry for each field.
            22 => {
                for _ in 0..self.length()? {
                    self.skip_strings(2)?;
                    self.skip(8)?;
                }
            }
            24 => {
                self.skip(8)?;
                for _ in 0..self.length()? {
                    self.skip_lengths(1)?;
                    self.skip_strings(2)?;
                }
            }
            25 => {
                self.skip(8)?;
                self.skip_strings(1)?;
            }
            28 => self.skip_array()?,
            _ => return Err(self.unknown(kind)),
        }
        Ok(match kind {
            1 | 10 | 14 | 18 => "list",
            2 | 11 | 20 => "set",
            3 | 5 | 12 | 17 => "zset",
            15 | 19 | 21 | 26 | 27 => "stream",
            28 => "array",
            7 => "module",
            _ => "hash",
        })
    }

    /// Skips a list of groups of `strings`.
    fn skip_list(&mut self, strings: u64) -> io::Result<()> {
        (0..self.length()?).try_for_each(|_| self.skip_strings(strings))
    }

    /// Skips a sorted set with scores as text.
    fn skip_scores(&mut self) -> io::Result<()> {
        for _ in 0..self.length()? {
            self.skip_strings(1)?;
            match self.byte()? {
                // Not a number, and the infinities.
                253..=255 => {}
                len => self.skip(len.into())?,
            }
        }
        Ok(())
    }

    /// Skips a sparse array: an optional position of the next insertion, then index, tag and value of each
    /// element.
    fn skip_array(&mut self) -> io::Result<()> {
        let elements = self.length()?;
        if self.length()? != 0 {
            self.skip_lengths(1)?;
        }
        for _ in 0..elements {
            self.skip_lengths(1)?;
            match self.length()? {
                0 | 3 => self.skip_strings(1)?,
                1 | 2 => self.skip(8)?,
                _ => return Err(self.wrong("an element of an array has an unknown type")),
            }
        }
        Ok(())
    }

    fn skip_module(&mut self) -> io::Result<()> {
        loop {
            match self.length()? {
                0 => return Ok(()),
                1 | 2 => self.skip_lengths(1)?,
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => self.skip_strings(1)?,
                _ => return Err(self.wrong("the value of a module has an unknown part")),
            }
        }
    }

    fn skip_stream(&mut self, kind: u8) -> io::Result<()> {
        let (is_second, is_third) = (kind >= 19, kind >= 21);
        self.skip_list(2)?;
        self.skip_lengths(if is_second { 8 } else { 3 })?;
        for _ in 0..self.length()? {
            self.skip_strings(1)?;
            self.skip_lengths(if is_second { 3 } else { 2 })?;
            for _ in 0..self.length()? {
                self.skip(STREAM_ID_LEN + 8)?;
                self.skip_lengths(1)?;
            }
            for _ in 0..self.length()? {
                self.skip_strings(1)?;
                self.skip(if is_third { 16 } else { 8 })?;
                let pending = self.length()?;
                self.skip(pending.saturating_mul(STREAM_ID_LEN))?;
            }
            if kind >= 27 {
                // Entries that XNACK has released.
                let released = self.length()?;
                self.skip(released.saturating_mul(STREAM_ID_LEN))?;
            }
        }
        if kind >= 26 { self.skip_producers() } else { Ok(()) }
    }

    /// Skips the ids by which a stream recognises repeated entries: two settings, the ids of each producer,
    /// two counters.
    fn skip_producers(&mut self) -> io::Result<()> {
        self.skip_lengths(2)?;
        for _ in 0..self.length()? {
            self.skip_strings(1)?;
            for _ in 0..self.length()? {
                self.skip_strings(1)?;
                self.skip_lengths(2)?;
            }
        }
        self.skip_lengths(2)
    }

    /// Compares the checksum of the file. Redis writes 0 where checksums are off.
    fn end(&mut self) -> io::Result<()> {
        if self.version < CHECKSUM_SINCE {
            return Ok(());
        }
        let computed = self.checksum.clone().finalize();
        match u64::from_le_bytes(self.chunk()?) {
            0 => Ok(()),
            stored if stored == computed => Ok(()),
            _ => Err(self.wrong("the checksum of the file is wrong")),
        }
    }

    /// Returns a string; `None`, and skips it, if it is longer than any value of a node.
    fn string(&mut self) -> io::Result<Option<Vec<u8>>> {
        let first = self.byte()?;
        let number = match first {
            INT_8 => 1,
            INT_16 => 2,
            INT_32 => 4,
            LZF => {
                let (compressed, length) = (self.length()?, self.length()?);
                if length > VALUE_BYTES_MAX as u64 {
                    return self.skip(compressed).map(|()| None);
                }
                let bytes = self.take(compressed)?;
                let text = decompress(&bytes, length as usize);
                return text.map(Some).ok_or_else(|| self.wrong("a compressed string is damaged"));
            }
            _ => {
                let length = self.length_from(first)?;
                if length > VALUE_BYTES_MAX as u64 {
                    return self.skip(length).map(|()| None);
                }
                return self.take(length).map(Some);
            }
        };
        let mut bytes = vec![first];
        bytes.extend(self.take(number)?);
        Ok(Reader(&bytes).string().map(Into::into))
    }

    fn skip_strings(&mut self, count: u64) -> io::Result<()> {
        for _ in 0..count {
            let len = match self.byte()? {
                INT_8 => 1,
                INT_16 => 2,
                INT_32 => 4,
                LZF => {
                    let compressed = self.length()?;
                    self.skip_lengths(1)?;
                    compressed
                }
                first => self.length_from(first)?,
            };
            self.skip(len)?;
        }
        Ok(())
    }

    fn skip_lengths(&mut self, count: u64) -> io::Result<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn length(&mut self) -> io::Result<u64> {
        let first = self.byte()?;
        self.length_from(first)
    }

    /// Returns the length that begins with this byte.
    fn length_from(&mut self, first: u8) -> io::Result<u64> {
        let rest = match first {
            0..0x40 => 0,
            0x40..0x80 => 1,
            0x80 => 4,
            0x81 => 8,
            _ => return Err(self.wrong("a length has an unknown form")),
        };
        let mut bytes = vec![first];
        bytes.extend(self.take(rest)?);
        Reader(&bytes).length().map(|length| length as u64).ok_or_else(|| self.wrong("a length is too large"))
    }

    fn byte(&mut self) -> io::Result<u8> {
        self.chunk().map(|[byte]| byte)
    }

    fn chunk<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut chunk = [0; N];
        self.input.read_exact(&mut chunk).map_err(|error| self.cut(error))?;
        self.note(&chunk);
        Ok(chunk)
    }

    fn take(&mut self, len: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        // Grows with the input: a damaged length allocates nothing.
        let read = self.input.by_ref().take(len).read_to_end(&mut bytes)?;
        if (read as u64) < len {
            return Err(self.cut(io::ErrorKind::UnexpectedEof.into()));
        }
        self.note(&bytes);
        Ok(bytes)
    }

    fn skip(&mut self, mut len: u64) -> io::Result<()> {
        while len > 0 {
            let step = len.min(SKIPPED_BYTES as u64);
            self.take(step)?;
            len -= step;
        }
        Ok(())
    }

    fn note(&mut self, bytes: &[u8]) {
        self.checksum.update(bytes);
        self.offset += bytes.len() as u64;
    }

    fn cut(&self, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::UnexpectedEof { self.wrong("the file is cut") } else { error }
    }

    fn wrong(&self, what: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("{what}, at byte {}", self.offset))
    }
}

#[cfg(test)]
mod tests {
    use super::super::RdbEncoder;
    use super::*;

    fn file() -> Vec<u8> {
        let (mut encoder, mut file) = RdbEncoder::begin();
        file.extend(encoder.entry(b"a", b"text", 0));
        file.extend(encoder.entry(b"b", b"-70000", 12_345));
        file.extend(encoder.end());
        file
    }

    fn read(file: &[u8]) -> io::Result<Vec<RdbEntry>> {
        let mut reader = RdbReader::open(file)?;
        std::iter::from_fn(|| reader.next_entry().transpose()).collect()
    }

    #[test]
    fn strings_are_read_with_their_expiry() {
        let entry = |key: &[u8], value: &[u8], expiry_ms| RdbEntry {
            database: 0,
            key: key.to_vec(),
            expiry_ms,
            value: RdbValue::String(value.to_vec()),
        };
        assert_eq!(read(&file()).unwrap(), [entry(b"a", b"text", 0), entry(b"b", b"-70000", 12_345)]);
    }

    #[test]
    fn every_cut_and_every_flipped_bit_is_an_error() {
        let file = file();
        for len in 0..file.len() {
            assert!(read(&file[..len]).is_err(), "{len}");
        }
        for bit in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            // The digits of the version may become those of another one.
            assert!(read(&damaged).is_err() || bit / 8 < 9, "{bit}");
        }
    }
}
