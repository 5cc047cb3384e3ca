//! A record as it was read from a data file.

use bytes::{Buf as _, Bytes};

use super::{DataFile, Unpacker};
use crate::error::ReadError;
use crate::format::{Header, Kind, Parsed, RECORD_HEADER_LEN, bound_of};
use crate::record::Record;

/// The verified bytes of a record, never packed.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(crate) header: Header,
    pub(super) bytes: Bytes,
}

impl Stored {
    /// Returns the stand-in for a value of which only this is known. Its value is empty.
    pub(crate) fn of_name(key: &[u8], version: u64, expiry_ms: u64, user_flags: u64) -> Self {
        let (kind, key_len) = (Kind::Value, key.len() as u16);
        let header = Header {
            kind,
            flags: 0,
            key_len,
            value_len: 0,
            user_flags,
            version,
            expiry_ms,
            era: 0,
            written_ms: 0,
        };
        Self { header, bytes: [&[0; RECORD_HEADER_LEN], key].concat().into() }
    }

    /// Verifies the record with which these bytes from an offset of a file begin, and unpacks it.
    #[inline]
    pub(super) fn verify(
        file: &DataFile,
        unpacker: Option<&Unpacker>,
        offset: u32,
        bytes: Bytes,
    ) -> Result<Self, ReadError> {
        let parsed = Parsed::parse(&bytes, file.salt).map_err(|bad| match bad {
            crate::format::Bad::Short => file.damaged(offset, "the file ends within it"),
            bad => file.damaged(offset, bad),
        })?;
        if !matches!(parsed.header.kind, Kind::Value | Kind::Tombstone) {
            return match unpacker.filter(|_| parsed.header.kind == Kind::Packed) {
                Some(unpacker) => unpacker.unpack(offset.into(), &parsed),
                None => Err(file.damaged(offset, "another record is there")),
            };
        }
        let mut stored = Self { header: parsed.header, bytes };
        stored.bytes.truncate(stored.header.record_len() as usize);
        Ok(stored)
    }

    /// Returns the record in memory of its own, so that it keeps no larger buffer alive.
    pub(crate) fn detached(&self) -> Self {
        Self { header: self.header, bytes: Bytes::copy_from_slice(&self.bytes) }
    }

    pub(crate) fn as_parsed(&self) -> Parsed<'_> {
        let value = self.bytes.get(self.key_range().end..self.header.content_len() as usize);
        Parsed { header: self.header, key: self.key(), value: value.unwrap_or_default() }
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.bytes.get(self.key_range()).unwrap_or_default()
    }

    fn key_range(&self) -> std::ops::Range<usize> {
        RECORD_HEADER_LEN..RECORD_HEADER_LEN + usize::from(self.header.key_len)
    }

    /// Returns the bound of a tombstone that was read from the file with this id.
    pub(crate) fn bound(&self, file_id: u64) -> u64 {
        bound_of(file_id, self.bytes.get(self.key_range().end..).unwrap_or_default())
    }

    /// Returns the value without copying it; `None` for a tombstone.
    pub(crate) fn into_value(mut self) -> Option<Bytes> {
        let start = self.key_range().end;
        (self.header.kind == Kind::Value).then(|| {
            self.bytes.truncate(self.header.content_len() as usize);
            self.bytes.advance(start.min(self.bytes.len()));
            self.bytes
        })
    }

    pub(crate) fn into_record(self) -> Record {
        let range = self.key_range();
        let value = (self.header.kind == Kind::Value)
            .then(|| self.bytes.slice(range.end..self.header.content_len() as usize));
        Record {
            key: self.bytes.slice(range),
            version: self.header.version,
            expiry_ms: self.header.expiry_ms,
            user_flags: self.header.user_flags,
            value,
        }
    }
}

/// Returns a copy of a record that is not packed.
pub(crate) fn record_of(Parsed { header, key, value }: &Parsed<'_>) -> Record {
    debug_assert_ne!(header.kind, Kind::Packed);
    Record {
        key: Bytes::copy_from_slice(key),
        version: header.version,
        expiry_ms: header.expiry_ms,
        user_flags: header.user_flags,
        value: (header.kind != Kind::Tombstone).then(|| Bytes::copy_from_slice(value)),
    }
}
