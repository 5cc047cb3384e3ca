//! Reads an RDB file of any version as a stream: memory holds one value.
//!
//! Strings are returned. A value of another type is skipped, unless the caller decodes it from the
//! [`RdbInput`]. Rejects values that neither Redis 8.12 nor Valkey 9.2 nor an older version writes.

use std::io::{self, Read};

use super::STRING;
use super::input::RdbInput;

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
    /// A value that was skipped: its type in Redis's words, or `string over 64 MiB`.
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

/// A key of a file whose value is not read yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RdbKey {
    /// Number of the database.
    pub database: u64,
    /// The key.
    pub key: Vec<u8>,
    /// Expiry in milliseconds since 1970; 0: none.
    pub expiry_ms: u64,
    /// Redis's number for the type and encoding of the value.
    pub encoding: u8,
}

/// Reader of a file.
pub struct RdbReader<R> {
    input: RdbInput<R>,
    extras: RdbExtras,
    database: u64,
}

impl<R: Read> RdbReader<R> {
    /// Reads the begin of a file.
    ///
    /// # Errors
    /// The input is no RDB file, or cannot be read.
    pub fn open(input: R) -> io::Result<Self> {
        Ok(Self { input: RdbInput::of_file(input)?, extras: RdbExtras::default(), database: 0 })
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
        let Some(RdbKey { database, key, expiry_ms, encoding }) = self.next_key()? else { return Ok(None) };
        Ok(Some(RdbEntry { database, key, expiry_ms, value: self.value(encoding)? }))
    }

    /// Returns the next key without its value; `None` at the end of the file. The caller reads that value
    /// next, by [`RdbReader::value`] or from [`RdbReader::input`].
    ///
    /// # Errors
    /// Those of [`RdbReader::next_entry`].
    pub fn next_key(&mut self) -> io::Result<Option<RdbKey>> {
        self.next_key_after_libraries(&mut drop)
    }

    /// Returns as [`RdbReader::next_key`] does. Passes the code of each library of functions before that key
    /// to `library`; `None` for one over 64 MiB.
    ///
    /// # Errors
    /// Those of [`RdbReader::next_entry`].
    pub fn next_key_after_libraries(
        &mut self,
        library: &mut dyn FnMut(Option<Vec<u8>>),
    ) -> io::Result<Option<RdbKey>> {
        let mut expiry_ms = 0;
        loop {
            let input = &mut self.input;
            match input.byte()? {
                0xff => return input.end().map(|()| None),
                0xfe => self.database = input.length()?,
                0xfd => expiry_ms = (u64::from(u32::from_le_bytes(input.chunk()?)) * 1000).max(1),
                // A time up to 1970 has passed, too.
                0xfc => expiry_ms = i64::from_le_bytes(input.chunk()?).max(1).unsigned_abs(),
                0xfb => input.skip_lengths(2)?,
                0xfa => {
                    self.extras.has_slots |= input.string()?.is_some_and(|name| name == b"slot-info");
                    input.skip_strings(1)?;
                }
                0xf9 => input.skip(1)?,
                0xf8 => input.skip_lengths(1)?,
                0xf5 => {
                    self.extras.libraries += 1;
                    library(input.string()?);
                }
                0xf2 if input.has_templates() => input.add_template()?,
                0xf2 if input.may_have_commands() => return Err(input.command_of_sync()),
                // The next key is exempt from eviction.
                0xf1 if input.has_templates() => {}
                kind @ (0xf3 | 0xf4 | 0xf7) => self.skip_extra(kind)?,
                encoding if !input.is_known(encoding) => return Err(input.unknown(encoding)),
                encoding => {
                    if let Some(key) = input.string()? {
                        return Ok(Some(RdbKey { database: self.database, key, expiry_ms, encoding }));
                    }
                    self.value(encoding)?;
                    self.extras.long_keys += 1;
                    expiry_ms = 0;
                }
            }
        }
    }

    /// Reads the value of the last key if it is a string, and skips it otherwise.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn value(&mut self, encoding: u8) -> io::Result<RdbValue> {
        Ok(match encoding {
            STRING => self.input.string()?.map_or(RdbValue::Other("string over 64 MiB"), RdbValue::String),
            _ => RdbValue::Other(self.input.skip_value(encoding)?),
        })
    }

    /// Returns the bytes that are not read yet.
    pub fn input(&mut self) -> &mut RdbInput<R> {
        &mut self.input
    }

    /// Skips and counts a part that is no key.
    fn skip_extra(&mut self, kind: u8) -> io::Result<()> {
        let Self { input, extras, .. } = self;
        match kind {
            0xf7 => {
                extras.module_parts += 1;
                input.skip_lengths(3)?;
                input.skip_module()
            }
            0xf4 => {
                extras.has_slots = true;
                input.skip_lengths(3)
            }
            _ if input.is_valkey() => Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "the server was receiving slots when it saved the file, and had only a part of their keys",
            )),
            // Data that modules have attached to the next key.
            _ => (0..input.length()?).try_for_each(|_| {
                extras.module_parts += 1;
                input.skip(4)?;
                input.skip_module()
            }),
        }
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
