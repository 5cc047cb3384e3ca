//! Byte layout of a packed file: a merged file whose values may be compressed.
//!
//! ```text
//! packed file: | file header | dictionary | record | record | ... | dictionary | mark |
//!
//! file header   format version 2; kind = 2 + 256 * bytes of the dictionary
//! record kind 6 packed value   value = one zstd frame (RFC 8878) that states the length of its content
//!             7 packed head    the same, for a head
//!             8 dictionary     no key; value = the zstd dictionary of all frames, which may be empty
//! ```
//!
//! The header and the length of the file locate both copies of the dictionary, so neither depends on the
//! other. Rejects frames that state no length, or one above [`PACKED_VALUE_BYTES_MAX`].

use zstd::zstd_safe::get_frame_content_size;

use super::{
    Bad, FILE_HEADER_LEN, FORMAT_VERSION, FileHeader, FileKind, Kind, MARK_LEN, Parsed, RECORD_HEADER_LEN,
    blank, encode_record,
};

/// Format version of a packed file. Other files keep theirs, so that older releases read them.
const PACKED_VERSION: u32 = 2;
/// Longest value that is packed. A read may unpack it under the lock of its partition.
// docs/limits.md#keys-and-values: Value size that compaction compresses | stored uncompressed
pub(crate) const PACKED_VALUE_BYTES_MAX: usize = 128 << 10;
/// Longest dictionary.
pub(crate) const DICTIONARY_BYTES_MAX: usize = 64 << 10;

const KIND_OF_PACKED_FILE: u32 = 2;
/// Lowest bit of the dictionary's length in the kind of a file.
const DICTIONARY_LEN_AT: u32 = 8;

impl FileKind {
    /// Returns the fields of a file's header: format version and kind.
    pub(super) fn encode(self) -> (u32, u32) {
        match self {
            Self::Log => (FORMAT_VERSION, 0),
            Self::Merged => (FORMAT_VERSION, 1),
            Self::Packed { dictionary_len } => {
                (PACKED_VERSION, KIND_OF_PACKED_FILE | dictionary_len << DICTIONARY_LEN_AT)
            }
        }
    }

    pub(super) fn decode(version: u32, kind: u32) -> Result<Self, Bad> {
        let dictionary_len = (kind >> DICTIONARY_LEN_AT).min(DICTIONARY_BYTES_MAX as u32);
        let all = [Self::Log, Self::Merged, Self::Packed { dictionary_len }];
        all.into_iter().find(|it| it.encode() == (version, kind)).ok_or(match version {
            FORMAT_VERSION => Bad::Kind(kind),
            _ => Bad::FormatVersion(version),
        })
    }

    pub(crate) fn is_packed(self) -> bool {
        matches!(self, Self::Packed { .. })
    }

    /// Returns the bytes of one record with the dictionary; 0 for a file that is not packed.
    pub(crate) fn dictionary_record_len(self) -> u64 {
        match self {
            Self::Packed { dictionary_len } => RECORD_HEADER_LEN as u64 + u64::from(dictionary_len),
            Self::Log | Self::Merged => 0,
        }
    }

    /// Returns the bytes of a complete file that has no record of a key.
    pub(crate) fn frame_len(self) -> u64 {
        (FILE_HEADER_LEN + MARK_LEN) as u64 + 2 * self.dictionary_record_len()
    }

    /// Returns the offsets of both copies of the dictionary in a file of this length.
    pub(crate) fn dictionary_offsets(self, file_len: u64) -> [u64; 2] {
        [FILE_HEADER_LEN as u64, file_len.saturating_sub(MARK_LEN as u64 + self.dictionary_record_len())]
    }
}

/// Returns the record with the dictionary of a file.
pub(crate) fn encode_dictionary(file: &FileHeader, dictionary: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_record(&mut bytes, file.salt, blank(Kind::Dictionary), &[], dictionary);
    bytes
}

/// Returns the dictionary in these bytes, if they are exactly one whole record with it.
pub(crate) fn decode_dictionary<'a>(file: &FileHeader, bytes: &'a [u8]) -> Option<&'a [u8]> {
    let record = Parsed::parse(bytes, file.salt).ok()?;
    let is_it = record.header.kind == Kind::Dictionary && record.header.record_len() == bytes.len() as u64;
    is_it.then_some(record.value)
}

impl Parsed<'_> {
    /// Returns the length of the value in a packed record.
    pub(crate) fn unpacked_len(&self) -> Result<usize, Bad> {
        let stated = get_frame_content_size(self.value).ok().flatten().ok_or(Bad::Fields)?;
        let is_possible = stated > self.value.len() as u64 && stated <= PACKED_VALUE_BYTES_MAX as u64;
        if is_possible { Ok(stated as usize) } else { Err(Bad::Fields) }
    }

    /// Returns the bytes by which packing has shortened the record.
    pub(crate) fn saved_bytes(&self) -> u32 {
        match self.header.kind {
            Kind::Packed => self.unpacked_len().map_or(0, |len| (len - self.value.len()) as u32),
            _ => 0,
        }
    }

    /// Returns the bytes of the whole record when it is not packed.
    pub(crate) fn plain_len(&self) -> u64 {
        self.header.record_len() + u64::from(self.saved_bytes())
    }
}
