//! The lengths and strings of which an RDB file, or a payload of DUMP, consists. Memory holds one string.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use crc::{Digest, Table};

use super::{CRC_64, INT_8, INT_16, INT_32, LZF, Reader, VALUE_BYTES_MAX, decompress};

/// Bytes that are skipped together.
const SKIPPED_BYTES: usize = 64 << 10;
/// First version with a checksum.
const CHECKSUM_SINCE: u32 = 5;
/// Newest known version of Redis's files: that of Redis 8.8.
const REDIS_NEWEST: u32 = 14;
/// First version that is Valkey's own.
const VALKEY_FIRST: u32 = 80;
/// Newest known version of the files that begin with `VALKEY`: that of Valkey 9.1.
const VALKEY_NEWEST: u32 = 80;
/// First versions with the types of Redis 8.10, of Redis 8.12 and of Valkey 9.2. Other servers have given
/// these numbers other meanings in older versions.
const TEMPLATES_SINCE: u32 = 15;
const EXPIRING_MEMBERS_SINCE: u32 = 17;
const PATH_HASHES_SINCE: u32 = 81;
/// First version of Valkey's format that may have commands between its keys.
const COMMANDS_SINCE: u32 = 81;

/// The bytes of a file or a payload that are not read yet.
pub struct RdbInput<R> {
    input: R,
    version: u32,
    is_valkey: bool,
    /// Number of bytes that were read.
    offset: u64,
    checksum: Digest<'static, u64, Table<16>>,
    /// The names of the fields that hashes share, by their id.
    templates: BTreeMap<u64, Arc<[Vec<u8>]>>,
}

impl<R: Read> RdbInput<R> {
    /// Begins to read the value in a payload of this version.
    pub(crate) fn of_payload(input: R, version: u32) -> Self {
        let (is_valkey, checksum) = (version >= VALKEY_FIRST, CRC_64.digest());
        Self { input, version, is_valkey, offset: 0, checksum, templates: BTreeMap::new() }
    }

    /// Reads the begin of a file.
    pub(super) fn of_file(input: R) -> io::Result<Self> {
        let mut file = Self::of_payload(input, 0);
        let begin = file.take(9)?;
        file.is_valkey = begin.starts_with(b"VALKEY");
        let digits = begin.strip_prefix(b"REDIS").or_else(|| begin.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        file.version = version.ok_or_else(|| file.wrong("no RDB file begins so"))?;
        Ok(file)
    }

    /// Returns whether it has Valkey's format, in which the encodings after 21 have other meanings.
    pub fn is_valkey(&self) -> bool {
        self.is_valkey
    }

    /// Returns whether a value of this type can be read or skipped.
    pub fn is_known(&self, kind: u8) -> bool {
        match (kind, self.is_valkey) {
            (0..=5 | 7 | 9..=22, _) | (23..=28, false) => true,
            (23, true) => self.version >= PATH_HASHES_SINCE,
            (29..=32, false) => self.has_templates(),
            (33..=36, false) => self.version >= EXPIRING_MEMBERS_SINCE,
            _ => false,
        }
    }

    pub(super) fn has_templates(&self) -> bool {
        !self.is_valkey && self.version >= TEMPLATES_SINCE
    }

    pub(super) fn may_have_commands(&self) -> bool {
        self.is_valkey && self.version >= COMMANDS_SINCE
    }

    /// Returns the error for such a command. The keys are wrong without it, so it cannot be skipped.
    pub(super) fn command_of_sync(&self) -> io::Error {
        let text = format!(
            "the file is a replica's copy from a forkless sync of Valkey, with a command between its keys at \
             byte {} (opcode 242); only a file of SAVE or BGSAVE can be read",
            self.offset
        );
        io::Error::new(io::ErrorKind::Unsupported, text)
    }

    /// Reads the names of the fields that later hashes share.
    pub(super) fn add_template(&mut self) -> io::Result<()> {
        let (id, count) = (self.length()?, self.length()?);
        let name = |_| self.string()?.ok_or_else(|| self.wrong("the name of a field has more than 64 MiB"));
        let names = (0..count).map(name).collect::<io::Result<Vec<_>>>()?;
        self.templates.insert(id, names.into());
        Ok(())
    }

    /// Returns the names of the fields of a template.
    ///
    /// # Errors
    /// The input has had none with this id.
    pub fn template(&self, id: u64) -> io::Result<Arc<[Vec<u8>]>> {
        self.templates.get(&id).cloned().ok_or_else(|| self.wrong("a hash names an unknown template"))
    }

    /// Returns the error for an unknown type: damage, unless the file is of a later version.
    pub(super) fn unknown(&self, kind: u8) -> io::Error {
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

    /// Compares the checksum of the file. Redis writes 0 where checksums are off.
    pub(super) fn end(&mut self) -> io::Result<()> {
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
    ///
    /// # Errors
    /// The input is damaged or cut.
    pub fn string(&mut self) -> io::Result<Option<Vec<u8>>> {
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

    pub(super) fn skip_strings(&mut self, count: u64) -> io::Result<()> {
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

    pub(super) fn skip_lengths(&mut self, count: u64) -> io::Result<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// Returns a length, or another number in its form.
    ///
    /// # Errors
    /// The input is damaged or cut.
    pub fn length(&mut self) -> io::Result<u64> {
        let first = self.byte()?;
        self.length_from(first)
    }

    /// Returns the length that begins with this byte.
    fn length_from(&mut self, first: u8) -> io::Result<u64> {
        match first {
            0..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            0x80 => self.chunk().map(|bytes| u32::from_be_bytes(bytes).into()),
            0x81 => self.chunk().map(u64::from_be_bytes),
            _ => Err(self.wrong("a length has an unknown form")),
        }
    }

    /// Returns the next byte.
    ///
    /// # Errors
    /// The input is damaged or cut.
    pub fn byte(&mut self) -> io::Result<u8> {
        self.chunk().map(|[byte]| byte)
    }

    /// Returns the next bytes.
    ///
    /// # Errors
    /// The input is damaged or cut.
    pub fn chunk<const N: usize>(&mut self) -> io::Result<[u8; N]> {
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

    pub(super) fn skip(&mut self, mut len: u64) -> io::Result<()> {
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

    /// Returns the error for damage at the present place.
    pub fn wrong(&self, what: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("{what}, at byte {}", self.offset))
    }
}
