//! Byte layout of all files of a store; no other module knows it. All integers are little-endian.
//!
//! ```text
//! data file:  | file header | record | record | ... | zeros, if preallocated |
//!
//! file header
//! | magic 8 | format version 4 | kind 4 | file id 8 | salt 8 | crc 4 |
//!   kind: 0 = log (written by appends), 1 = merged (written by a merge); `packed` has another one
//!
//! record
//! | crc 4 | kind 1 | flags 1 | key len 2 | value len 4 | user flags 4 | version 8 | expiry 8 | era 4 | key |
//! value |
//!
//! kind 1 value      the key's value
//!      2 tombstone  value = its bound, a file id (8); 0 stands for the id of its own file. A file may hold
//!                   an older record of the key only if its id or its reach is at most the bound: see `merge`
//!      3 batch      no key; user flags = number of records, value = those records, whole, flagged IN_BATCH:
//!                   all of them are valid or none; each can be read alone by its position
//!      4 mark       no key, no value; version = offset below which this file was durable before the mark was
//!                   written, expiry = salt ^ the mark's own offset
//!                   a complete file ends with a mark that covers all before it, so that a cut is detected
//!      5 head       a value whose user flags also have `HEAD`, for which the fields have no bit
//!
//! flags bit 0       IN_BATCH: valid only within its batch
//!       bit 1       TIMED: the value is followed by the time of the append (8), in milliseconds since 1970;
//!                   value len includes it
//!       bits 2 to 7  the highest bits of the user flags
//!
//! era   bits 30, 31  set in records that only the history has: see `standing`
//!
//! eras file
//! | magic 8 | format version 4 | file id floor 8 | version floor 8 | era 4 x 1024 | removed file id 8 x n |
//! | separator 8 | newest collected tombstone 8 x 1024 | crc 4 |
//!
//!   the separator (all bits set) and the versions after it are absent while all these versions are 0
//!   its format version is 2; version 1, in the same layout, is that of stores without heads and pages
//!
//! ids file
//! | magic 8 | file id ceiling 8 | crc 4 |
//!
//!   no file of the store ever had an id above the ceiling; a file above it that is no data file is foreign
//!
//! history
//! | magic 8 | time to keep it 8 | limit of its bytes 8 | complete since 8 | files gone up to 8 | crc 4 |
//! ```
//!
//! A record's crc is the CRC-32 of all bytes after it, started from the low half of its file's salt. The salt
//! is random. So no value, whatever bytes a client writes, can pass as a record or a mark when a damaged file
//! is searched for the next whole record. This module does no I/O, and rejects everything that deviates from
//! the layout.

pub(crate) mod first_release;
#[cfg(any(test, feature = "internals"))]
pub(crate) mod fix_checksums;
pub(crate) mod hint;
pub(crate) mod marker;
pub(crate) mod packed;
pub(crate) mod standing;

use std::fmt;

use crate::slots::PARTITIONS;

/// Number of times that a partition was dropped.
pub(crate) type Era = u32;

/// Flag of a record that is the head of a collection, and no string. It lies above
/// [`USER_FLAGS_MAX`](crate::USER_FLAGS_MAX), so no client can set it.
pub const HEAD: u64 = 1 << 38;

/// Version of the layout; files of another version are rejected.
pub(crate) const FORMAT_VERSION: u32 = 1;
/// Version of the eras file.
const ERAS_VERSION: u32 = 2;

const FILE_MAGIC: [u8; 8] = *b"CKADDATA";
const FILE_VERSION_AT: usize = FILE_MAGIC.len();
const FILE_KIND_AT: usize = FILE_VERSION_AT + size_of::<u32>();
const FILE_ID_AT: usize = FILE_KIND_AT + size_of::<u32>();
const FILE_SALT_AT: usize = FILE_ID_AT + size_of::<u64>();
const FILE_CRC_AT: usize = FILE_SALT_AT + size_of::<u64>();
/// Bytes of a data file's header: the offset of its first record.
pub(crate) const FILE_HEADER_LEN: usize = FILE_CRC_AT + size_of::<u32>();

/// Bytes of a record's checksum, its first field.
pub(crate) const CRC_LEN: usize = size_of::<u32>();
const KIND_AT: usize = CRC_LEN;
const FLAGS_AT: usize = KIND_AT + size_of::<u8>();
const KEY_LEN_AT: usize = FLAGS_AT + size_of::<u8>();
const VALUE_LEN_AT: usize = KEY_LEN_AT + size_of::<u16>();
const USER_FLAGS_AT: usize = VALUE_LEN_AT + size_of::<u32>();
const VERSION_AT: usize = USER_FLAGS_AT + size_of::<u32>();
const EXPIRY_AT: usize = VERSION_AT + size_of::<u64>();
const ERA_AT: usize = EXPIRY_AT + size_of::<u64>();
/// Bytes of a record before its key.
pub(crate) const RECORD_HEADER_LEN: usize = ERA_AT + size_of::<u32>();
/// Bytes of a mark.
pub(crate) const MARK_LEN: usize = RECORD_HEADER_LEN;
/// Bytes of a tombstone's value.
pub(crate) const TOMBSTONE_VALUE_LEN: usize = size_of::<u64>();

/// Value of a tombstone in a log file: its bound is the id of that file.
pub(crate) const BOUND_OF_LOG_FILE: [u8; TOMBSTONE_VALUE_LEN] = [0; TOMBSTONE_VALUE_LEN];

/// Returns the bound of a tombstone with this value in the file with this id.
pub(crate) fn bound_of(file_id: u64, value: &[u8]) -> u64 {
    match array_at(value, 0).map_or(0, u64::from_le_bytes) {
        0 => file_id,
        bound => bound,
    }
}

/// Limit of a value record's length in bytes: the keydir stores lengths up to 2^31.
const RECORD_LEN_MAX: u64 = (1 << 31) - 1;

/// Highest valid file id, far below the point where increments would overflow.
pub(crate) const FILE_ID_MAX: u64 = 1 << 62;

/// First bytes of an eras file.
pub(crate) const ERAS_MAGIC: [u8; 8] = *b"CKADERAS";
const ERAS_VERSION_AT: usize = ERAS_MAGIC.len();
const ERAS_FLOOR_AT: usize = ERAS_VERSION_AT + size_of::<u32>();
const ERAS_VERSION_FLOOR_AT: usize = ERAS_FLOOR_AT + size_of::<u64>();
const ERAS_AT: usize = ERAS_VERSION_FLOOR_AT + size_of::<u64>();
const ERAS_REMOVED_AT: usize = ERAS_AT + PARTITIONS as usize * size_of::<Era>();
/// Limit of the files that one eras file lists as removed. Beyond it, the merge fails and is tried again.
pub(crate) const ERAS_REMOVED_MAX: usize = 1024;
/// End of the list of removed files, if versions follow; no file has this id.
const ERAS_SEPARATOR: u64 = u64::MAX;
/// Bytes of the longest eras file.
pub(crate) const ERAS_LEN_MAX: usize =
    ERAS_REMOVED_AT + (ERAS_REMOVED_MAX + 1 + PARTITIONS as usize) * size_of::<u64>() + size_of::<u32>();

/// First bytes of an ids file.
const IDS_MAGIC: [u8; 8] = *b"CASKIDS1";
const IDS_LEN: usize = IDS_MAGIC.len() + size_of::<u64>() + size_of::<u32>();

/// Encodes the ids file of a store in which no file has an id above the ceiling.
pub(crate) fn encode_ids(ceiling: u64) -> [u8; IDS_LEN] {
    let mut bytes = [0; IDS_LEN];
    put(&mut bytes, 0, IDS_MAGIC);
    put(&mut bytes, IDS_MAGIC.len(), ceiling.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..IDS_LEN - size_of::<u32>()]);
    put(&mut bytes, IDS_LEN - size_of::<u32>(), crc.to_le_bytes());
    bytes
}

/// Returns the ceiling in an ids file; `None` for any other bytes.
pub(crate) fn decode_ids(bytes: &[u8]) -> Option<u64> {
    let (body, crc) = bytes.split_last_chunk()?;
    let whole = bytes.len() == IDS_LEN && u32::from_le_bytes(*crc) == crc32fast::hash(body);
    u64_at(body, IDS_MAGIC.len()).filter(|_| whole && body.starts_with(&IDS_MAGIC))
}

/// First bytes of the file with the extent of the history.
const HISTORY_MAGIC: [u8; 8] = *b"CASKPAST";
const HISTORY_LEN: usize = HISTORY_MAGIC.len() + 4 * size_of::<u64>() + size_of::<u32>();

/// Encodes the extent of the history: milliseconds to keep it, limit of its bytes, time since it is complete,
/// and time up to which its files were removed.
pub(crate) fn encode_history(extent: [u64; 4]) -> [u8; HISTORY_LEN] {
    let mut bytes = [0; HISTORY_LEN];
    put(&mut bytes, 0, HISTORY_MAGIC);
    for (number, at) in extent.iter().zip((HISTORY_MAGIC.len()..).step_by(size_of::<u64>())) {
        put(&mut bytes, at, number.to_le_bytes());
    }
    let crc = crc32fast::hash(&bytes[..HISTORY_LEN - size_of::<u32>()]);
    put(&mut bytes, HISTORY_LEN - size_of::<u32>(), crc.to_le_bytes());
    bytes
}

/// Returns the numbers that [`encode_history`] wrote; `None` for any other bytes.
pub(crate) fn decode_history(bytes: &[u8]) -> Option<[u64; 4]> {
    if bytes.len() != HISTORY_LEN || !bytes.starts_with(&HISTORY_MAGIC) || !ends_with_crc(bytes) {
        return None;
    }
    let number = |index: usize| u64_at(bytes, HISTORY_MAGIC.len() + index * size_of::<u64>());
    Some([number(0)?, number(1)?, number(2)?, number(3)?])
}

/// Flag of a record that is valid only within its batch.
pub(crate) const FLAG_IN_BATCH: u8 = 1;
/// Flag of a record whose value is followed by a time.
const FLAG_TIMED: u8 = 2;
/// Place of the highest bits of the user flags in the byte of the flags.
const HIGH_USER_FLAGS_AT: u32 = 2;
/// Number of the lowest bits of the user flags, which have a field of their own.
const LOW_USER_FLAGS: u32 = u32::BITS;
/// Bytes of that time.
pub(crate) const TIME_LEN: usize = size_of::<u64>();

/// Random number of a file: see the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Salt(pub(crate) u64);

impl Salt {
    pub(crate) fn hasher(self) -> crc32fast::Hasher {
        crc32fast::Hasher::new_with_initial(self.0 as u32)
    }

    fn crc(self, bytes: &[u8]) -> u32 {
        let mut hasher = self.hasher();
        hasher.update(bytes);
        hasher.finalize()
    }
}

/// The writer of a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// Appends. The newest file of this kind is the active file.
    Log,
    /// A merge. Such a file is never appended to.
    Merged,
    /// A merge that [packs](packed) values.
    Packed { dictionary_len: u32 },
}

/// The header of a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) kind: FileKind,
    pub(crate) id: u64,
    pub(crate) salt: Salt,
}

/// Reason why bytes are not the expected structure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bad {
    Short,
    Magic,
    /// A file of a build before the first release.
    Former,
    FormatVersion(u32),
    Checksum,
    Kind(u32),
    Fields,
}

impl fmt::Display for Bad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short => f.write_str("it ends too early"),
            Self::Magic => f.write_str("it does not begin with the expected magic bytes"),
            Self::Former => {
                f.write_str("a build before the first release wrote it; this build cannot read it")
            }
            Self::FormatVersion(version) if *version > FORMAT_VERSION => {
                write!(
                    f,
                    "a newer release wrote it: its format version is {version}, which this build cannot read"
                )
            }
            Self::FormatVersion(version) => {
                write!(f, "its format version is {version}, which this build cannot read")
            }
            Self::Checksum => f.write_str("its checksum is wrong"),
            Self::Kind(kind) => write!(f, "its kind {kind} is unknown"),
            Self::Fields => f.write_str("its fields contradict each other"),
        }
    }
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    array_at(bytes, at).map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    array_at(bytes, at).map(u64::from_le_bytes)
}

fn put<const N: usize>(bytes: &mut [u8], at: usize, field: [u8; N]) {
    bytes[at..at + N].copy_from_slice(&field);
}

/// The magic of a kind of file, and the one that the first release gave it.
type Magics = ([u8; 8], [u8; 8]);

/// Returns the version of a file's layout; a file of the first release has the present one. `crc_holds`: its
/// checksum is valid, so that another magic is no damage.
fn version_of(bytes: &[u8], (magic, first_magic): Magics, crc_holds: bool) -> Result<u32, Bad> {
    if bytes.starts_with(&magic) {
        u32_at(bytes, magic.len()).ok_or(Bad::Short)
    } else if crc_holds && first_release::begins(bytes, first_magic) {
        Ok(FORMAT_VERSION)
    } else if crc_holds && bytes.starts_with(&first_magic) {
        Err(Bad::Former)
    } else {
        Err(Bad::Magic)
    }
}

/// Returns the bytes of a small file before its checksum, if magic, checksum and version are valid.
fn checked_body(bytes: &[u8], magics: Magics) -> Result<&[u8], Bad> {
    let crc_holds = ends_with_crc(bytes);
    match version_of(bytes, magics, crc_holds)? {
        _ if !crc_holds => Err(Bad::Checksum),
        FORMAT_VERSION => bytes.split_last_chunk::<CRC_LEN>().map(|(body, _)| body).ok_or(Bad::Short),
        version => Err(Bad::FormatVersion(version)),
    }
}

/// Returns whether the last 4 bytes are the checksum of those before them.
fn ends_with_crc(bytes: &[u8]) -> bool {
    bytes.split_last_chunk().is_some_and(|(body, crc)| u32::from_le_bytes(*crc) == crc32fast::hash(body))
}

impl FileHeader {
    pub(crate) fn encode(&self) -> [u8; FILE_HEADER_LEN] {
        let mut bytes = [0; FILE_HEADER_LEN];
        put(&mut bytes, 0, FILE_MAGIC);
        let (version, kind) = self.kind.encode();
        put(&mut bytes, FILE_VERSION_AT, version.to_le_bytes());
        put(&mut bytes, FILE_KIND_AT, kind.to_le_bytes());
        put(&mut bytes, FILE_ID_AT, self.id.to_le_bytes());
        put(&mut bytes, FILE_SALT_AT, self.salt.0.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..FILE_CRC_AT]);
        put(&mut bytes, FILE_CRC_AT, crc.to_le_bytes());
        bytes
    }

    /// Decodes a header. Checks the version before the checksum, because another format may compute its
    /// checksum differently.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Bad> {
        let bytes: &[u8; FILE_HEADER_LEN] = bytes.first_chunk().ok_or(Bad::Short)?;
        let crc_holds = u32_at(bytes, FILE_CRC_AT) == Some(crc32fast::hash(&bytes[..FILE_CRC_AT]));
        let version = version_of(bytes, (FILE_MAGIC, first_release::FILE_MAGIC), crc_holds)?;
        // A flipped bit in the version field is damage; a later format keeps the checksum of this header.
        if !crc_holds {
            return Err(Bad::Checksum);
        }
        let kind = FileKind::decode(version, u32_at(bytes, FILE_KIND_AT).ok_or(Bad::Short)?)?;
        let id = u64_at(bytes, FILE_ID_AT).ok_or(Bad::Short)?;
        let salt = Salt(u64_at(bytes, FILE_SALT_AT).ok_or(Bad::Short)?);
        Ok(Self { kind, id, salt })
    }
}

/// Kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Value = 1,
    Tombstone = 2,
    Batch = 3,
    Mark = 4,
    Packed = 6,
    Dictionary = 8,
}

/// Kind on disk of a [`Kind::Value`] that is a head.
const KIND_OF_HEAD: u8 = 5;
/// The same of a [`Kind::Packed`].
const KIND_OF_PACKED_HEAD: u8 = 7;

/// The fixed part of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: Kind,
    pub(crate) flags: u8,
    pub(crate) key_len: u16,
    pub(crate) value_len: u32,
    pub(crate) user_flags: u64,
    pub(crate) version: u64,
    pub(crate) expiry_ms: u64,
    pub(crate) era: Era,
    /// Time of the append; 0 for a record without one. It is behind the value, so [`Header::decode`] does not
    /// read it.
    pub(crate) written_ms: u64,
}

impl Header {
    /// Returns the bytes of the whole record.
    pub(crate) fn record_len(&self) -> u64 {
        RECORD_HEADER_LEN as u64 + u64::from(self.key_len) + u64::from(self.value_len)
    }

    /// Returns the bytes of the record without the time behind the value.
    pub(crate) fn content_len(&self) -> u64 {
        self.record_len() - self.time_len() as u64
    }

    /// Returns the header that the record would have with an empty value, and without a time.
    pub(crate) fn without_value(self) -> Self {
        Self { flags: self.flags & !FLAG_TIMED, value_len: 0, ..self }
    }

    /// Returns the bytes of the time behind the value.
    fn time_len(&self) -> usize {
        if self.flags & FLAG_TIMED == 0 { 0 } else { TIME_LEN }
    }

    /// Returns whether the record is valid only within its batch.
    pub(crate) fn in_batch(&self) -> bool {
        self.flags & FLAG_IN_BATCH != 0
    }

    pub(crate) fn encode(&self) -> [u8; RECORD_HEADER_LEN] {
        let mut bytes = [0; RECORD_HEADER_LEN];
        bytes[KIND_AT] = match self.kind {
            Kind::Value if self.user_flags & HEAD != 0 => KIND_OF_HEAD,
            Kind::Packed if self.user_flags & HEAD != 0 => KIND_OF_PACKED_HEAD,
            kind => kind as u8,
        };
        bytes[FLAGS_AT] = self.flags | ((self.user_flags >> LOW_USER_FLAGS) as u8) << HIGH_USER_FLAGS_AT;
        put(&mut bytes, KEY_LEN_AT, self.key_len.to_le_bytes());
        put(&mut bytes, VALUE_LEN_AT, self.value_len.to_le_bytes());
        put(&mut bytes, USER_FLAGS_AT, (self.user_flags as u32).to_le_bytes());
        put(&mut bytes, VERSION_AT, self.version.to_le_bytes());
        put(&mut bytes, EXPIRY_AT, self.expiry_ms.to_le_bytes());
        put(&mut bytes, ERA_AT, self.era.to_le_bytes());
        bytes
    }

    /// Decodes the fixed part; its fields are not reliable until the checksum is verified.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Bad> {
        let bytes: &[u8; RECORD_HEADER_LEN] = bytes.first_chunk().ok_or(Bad::Short)?;
        let (kind, head) = match bytes[KIND_AT] {
            1 => (Kind::Value, 0),
            2 => (Kind::Tombstone, 0),
            3 => (Kind::Batch, 0),
            4 => (Kind::Mark, 0),
            KIND_OF_HEAD => (Kind::Value, HEAD),
            6 => (Kind::Packed, 0),
            KIND_OF_PACKED_HEAD => (Kind::Packed, HEAD),
            8 => (Kind::Dictionary, 0),
            kind => return Err(Bad::Kind(kind.into())),
        };
        let low = u32_at(bytes, USER_FLAGS_AT).ok_or(Bad::Short)?;
        let high = bytes[FLAGS_AT] >> HIGH_USER_FLAGS_AT;
        let header = Self {
            kind,
            flags: bytes[FLAGS_AT] & (FLAG_IN_BATCH | FLAG_TIMED),
            key_len: array_at(bytes, KEY_LEN_AT).map(u16::from_le_bytes).ok_or(Bad::Short)?,
            value_len: u32_at(bytes, VALUE_LEN_AT).ok_or(Bad::Short)?,
            user_flags: head | u64::from(high) << LOW_USER_FLAGS | u64::from(low),
            version: u64_at(bytes, VERSION_AT).ok_or(Bad::Short)?,
            expiry_ms: u64_at(bytes, EXPIRY_AT).ok_or(Bad::Short)?,
            era: u32_at(bytes, ERA_AT).ok_or(Bad::Short)?,
            written_ms: 0,
        };
        let content_len = (header.value_len as usize).checked_sub(header.time_len());
        let fits = match kind {
            Kind::Value => content_len.is_some() && header.record_len() <= RECORD_LEN_MAX,
            Kind::Tombstone => content_len == Some(TOMBSTONE_VALUE_LEN),
            Kind::Packed => content_len.is_some() && !header.in_batch(),
            Kind::Batch | Kind::Dictionary => bytes[FLAGS_AT] == 0 && header.key_len == 0,
            Kind::Mark => bytes[FLAGS_AT] == 0 && header.key_len == 0 && header.value_len == 0,
        };
        if fits { Ok(header) } else { Err(Bad::Fields) }
    }
}

/// A whole record with a verified checksum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Parsed<'a> {
    pub(crate) header: Header,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> Parsed<'a> {
    /// Parses the record at the beginning of `bytes`; more bytes may follow.
    pub(crate) fn parse(bytes: &'a [u8], salt: Salt) -> Result<Self, Bad> {
        let header = Header::decode(bytes)?;
        let len = usize::try_from(header.record_len()).map_err(|_| Bad::Short)?;
        let record = bytes.get(..len).ok_or(Bad::Short)?;
        if u32_at(record, 0) != Some(salt.crc(record.get(CRC_LEN..).ok_or(Bad::Short)?)) {
            return Err(Bad::Checksum);
        }
        Self::split(record, header)
    }

    /// Splits a record whose checksum was verified before.
    pub(crate) fn split(record: &'a [u8], mut header: Header) -> Result<Self, Bad> {
        let body = record.get(RECORD_HEADER_LEN..).ok_or(Bad::Short)?;
        let (key, mut value) = body.split_at_checked(header.key_len.into()).ok_or(Bad::Short)?;
        if header.time_len() > 0 {
            let (content, time) = value.split_last_chunk().ok_or(Bad::Short)?;
            (value, header.written_ms) = (content, u64::from_le_bytes(*time));
            if header.written_ms == 0 {
                return Err(Bad::Fields);
            }
        }
        Ok(Self { header, key, value })
    }

    /// Returns the offset below which the file was durable, if this is a mark written at `offset` of this
    /// file.
    pub(crate) fn mark_at(&self, offset: u64, salt: Salt) -> Option<u64> {
        let is_mark = self.header.kind == Kind::Mark
            && self.header.expiry_ms == salt.0 ^ offset
            && self.header.version <= offset;
        is_mark.then_some(self.header.version)
    }

    /// Returns the records of a batch, each with its offset in the frame.
    pub(crate) fn members(&self, salt: Salt) -> Result<Vec<(usize, Parsed<'a>)>, Bad> {
        self.members_by(|bytes| Parsed::parse(bytes, salt))
    }

    /// Returns the records of a batch that [`Self::members`] has accepted, without comparing checksums again.
    pub(crate) fn checked_members(&self) -> Vec<(usize, Parsed<'a>)> {
        let first = |bytes: &'a [u8]| {
            let header = Header::decode(bytes)?;
            Parsed::split(bytes.get(..header.record_len() as usize).ok_or(Bad::Short)?, header)
        };
        self.members_by(first).unwrap_or_default()
    }

    fn members_by(&self, parse: impl Fn(&'a [u8]) -> Result<Self, Bad>) -> Result<Vec<(usize, Self)>, Bad> {
        let mut members = Vec::new();
        let mut rest = self.value;
        let mut offset = RECORD_HEADER_LEN;
        while !rest.is_empty() {
            let member = parse(rest)?;
            if !member.header.in_batch() {
                return Err(Bad::Fields);
            }
            let len = member.header.record_len() as usize;
            members.push((offset, member));
            offset += len;
            rest = rest.get(len..).ok_or(Bad::Short)?;
        }
        if members.len() as u64 == self.header.user_flags { Ok(members) } else { Err(Bad::Fields) }
    }
}

/// Appends one record to `buffer`. `header` holds all fields except the lengths, which must fit their fields,
/// and the flag of the time.
pub(crate) fn encode_record(buffer: &mut Vec<u8>, salt: Salt, mut header: Header, key: &[u8], value: &[u8]) {
    let start = buffer.len();
    header.flags = header.flags & !FLAG_TIMED | if header.written_ms == 0 { 0 } else { FLAG_TIMED };
    header.key_len = key.len() as u16;
    header.value_len = (value.len() + header.time_len()) as u32;
    // With room for short records behind it, each of which would otherwise copy a large one.
    buffer.reserve(header.record_len() as usize + value.len() / 32);
    buffer.extend_from_slice(&header.encode());
    buffer.extend_from_slice(key);
    buffer.extend_from_slice(value);
    if header.written_ms != 0 {
        buffer.extend_from_slice(&header.written_ms.to_le_bytes());
    }
    seal(&mut buffer[start..], salt);
}

/// Begins a batch; the caller appends its records and passes the returned offset to [`end_batch`].
pub(crate) fn begin_batch(buffer: &mut Vec<u8>) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; RECORD_HEADER_LEN]);
    start
}

/// Ends the batch that begins at `start`.
pub(crate) fn end_batch(buffer: &mut [u8], salt: Salt, start: usize, records: usize) {
    let frame = &mut buffer[start..];
    let header = Header {
        value_len: (frame.len() - RECORD_HEADER_LEN) as u32,
        user_flags: records as u64,
        ..blank(Kind::Batch)
    };
    put(frame, 0, header.encode());
    seal(frame, salt);
}

/// Returns a mark to be written at `offset`; it states that all bytes below `durable` are durable.
pub(crate) fn encode_mark(salt: Salt, offset: u64, durable: u64) -> [u8; MARK_LEN] {
    let header = Header { version: durable, expiry_ms: salt.0 ^ offset, ..blank(Kind::Mark) };
    let mut bytes = header.encode();
    seal(&mut bytes, salt);
    bytes
}

fn blank(kind: Kind) -> Header {
    Header {
        kind,
        flags: 0,
        key_len: 0,
        value_len: 0,
        user_flags: 0,
        version: 0,
        expiry_ms: 0,
        era: 0,
        written_ms: 0,
    }
}

fn seal(record: &mut [u8], salt: Salt) {
    let crc = salt.crc(&record[CRC_LEN..]);
    put(record, 0, crc.to_le_bytes());
}

/// Content of the eras file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Eras {
    /// Highest file id that a removed file may have had.
    pub(crate) file_id_floor: u64,
    /// Upper bound of the versions of removed records: the store assigns only higher ones.
    pub(crate) version_floor: u64,
    /// The era of each partition.
    pub(crate) eras: Vec<Era>,
    /// Files that a merge has replaced, all at once. A start does not read those that still exist, but
    /// removes them.
    pub(crate) removed: Vec<u64>,
    /// Version of the newest tombstone that merges have dropped, by partition; 0: none.
    pub(crate) collected: Vec<u64>,
}

impl Eras {
    /// Creates the eras of an empty store.
    pub(crate) fn new() -> Self {
        Self {
            file_id_floor: 0,
            version_floor: 0,
            eras: vec![0; PARTITIONS.into()],
            removed: Vec::new(),
            collected: vec![0; PARTITIONS.into()],
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        debug_assert!(self.removed.len() <= ERAS_REMOVED_MAX);
        let mut bytes = Vec::with_capacity(ERAS_LEN_MAX);
        bytes.extend_from_slice(&ERAS_MAGIC);
        bytes.extend_from_slice(&ERAS_VERSION.to_le_bytes());
        bytes.extend_from_slice(&self.file_id_floor.to_le_bytes());
        bytes.extend_from_slice(&self.version_floor.to_le_bytes());
        for era in &self.eras {
            bytes.extend_from_slice(&era.to_le_bytes());
        }
        for id in &self.removed {
            bytes.extend_from_slice(&id.to_le_bytes());
        }
        if self.collected.iter().any(|version| *version > 0) {
            bytes.extend_from_slice(&ERAS_SEPARATOR.to_le_bytes());
            bytes.extend(self.collected.iter().flat_map(|version| version.to_le_bytes()));
        }
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns whether these bytes begin like those of [`Eras::encode`].
    pub(crate) fn has_present_format(bytes: &[u8]) -> bool {
        bytes.strip_prefix(&ERAS_MAGIC).is_some_and(|rest| rest.starts_with(&ERAS_VERSION.to_le_bytes()))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Bad> {
        if bytes.len() > ERAS_LEN_MAX {
            return Err(Bad::Fields);
        }
        let body = match checked_body(bytes, (ERAS_MAGIC, first_release::ERAS_MAGIC)) {
            Err(Bad::FormatVersion(ERAS_VERSION)) => &bytes[..bytes.len() - CRC_LEN],
            checked => checked?,
        };
        let file_id_floor = u64_at(body, ERAS_FLOOR_AT).ok_or(Bad::Short)?;
        let version_floor = u64_at(body, ERAS_VERSION_FLOOR_AT).ok_or(Bad::Short)?;
        let (eras, _) = body.get(ERAS_AT..ERAS_REMOVED_AT).ok_or(Bad::Short)?.as_chunks();
        let (numbers, rest) = body.get(ERAS_REMOVED_AT..).ok_or(Bad::Short)?.as_chunks();
        let mut after_eras = numbers.iter().map(|number| u64::from_le_bytes(*number));
        let removed: Vec<u64> = after_eras.by_ref().take_while(|id| *id != ERAS_SEPARATOR).collect();
        let mut collected: Vec<u64> = after_eras.collect();
        let is_whole = removed.len() == numbers.len()
            || collected.len() == usize::from(PARTITIONS) && collected.iter().any(|version| *version > 0);
        collected.resize(PARTITIONS.into(), 0);
        if !rest.is_empty() || !is_whole || removed.len() > ERAS_REMOVED_MAX || file_id_floor > FILE_ID_MAX {
            return Err(Bad::Fields);
        }
        Ok(Self {
            file_id_floor,
            version_floor,
            eras: eras.iter().map(|era| Era::from_le_bytes(*era)).collect(),
            removed,
            collected,
        })
    }
}

#[cfg(test)]
mod tests;
