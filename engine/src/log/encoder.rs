//! Encodes records: one alone, or several as one batch.

use crate::data_file::Location;
use crate::format::{
    BOUND_OF_LOG_FILE, FLAG_IN_BATCH, Header, Kind, Salt, begin_batch, encode_record, end_batch,
};
use crate::log::record::{Appended, Stamp, Unwritten};
use crate::record::Record;

/// Encoder of the records of one store.
pub(super) struct Encoder<'a> {
    /// Seed of the checksums.
    pub(super) salt: Salt,
    /// Time of writing that each record carries, in milliseconds since 1970; 0: none.
    pub(super) written_ms: u64,
    /// The times of the first records, in place of that one.
    pub(super) stamps: &'a [Stamp],
}

impl Encoder<'_> {
    /// Appends the records to the buffer, as one batch if there are several; stores their offsets in them.
    pub(super) fn encode(&self, buffer: &mut Vec<u8>, records: &mut [Unwritten<'_>]) {
        let count = records.len();
        let batch = self.begin(buffer, count);
        for record in records {
            record.at = self.encode_one(buffer, record, self.written_ms, batch.is_some());
        }
        self.end(buffer, batch, count);
    }

    /// Appends the records of an append with a callback, like [`Self::encode`]. Returns `appended` with their
    /// offsets.
    pub(super) fn encode_for(
        &self,
        buffer: &mut Vec<u8>,
        records: &[Record],
        mut appended: Appended,
    ) -> Appended {
        let batch = self.begin(buffer, records.len());
        for (index, (record, appended)) in records.iter().zip(&mut appended.records).enumerate() {
            let written_ms = self.stamps.get(index).map_or(self.written_ms, |stamp| stamp.written_ms);
            appended.at = self.encode_one(buffer, &appended.unwritten(record), written_ms, batch.is_some());
        }
        self.end(buffer, batch, records.len());
        appended
    }

    /// Leaves room for a batch header if there are several records; returns its offset.
    fn begin(&self, buffer: &mut Vec<u8>, count: usize) -> Option<usize> {
        (count > 1).then(|| begin_batch(buffer))
    }

    fn end(&self, buffer: &mut [u8], batch: Option<usize>, count: usize) {
        if let Some(start) = batch {
            end_batch(buffer, self.salt, start, count);
        }
    }

    fn encode_one(
        &self,
        buffer: &mut Vec<u8>,
        record: &Unwritten<'_>,
        written_ms: u64,
        in_batch: bool,
    ) -> Location {
        let offset = buffer.len();
        let header = Header {
            kind: if record.value.is_none() { Kind::Tombstone } else { Kind::Value },
            flags: if in_batch { FLAG_IN_BATCH } else { 0 },
            key_len: 0,
            value_len: 0,
            user_flags: record.user_flags,
            version: record.version,
            expiry_ms: record.expiry_ms,
            era: record.era,
            written_ms,
        };
        encode_record(buffer, self.salt, header, record.key, record.value.unwrap_or(&BOUND_OF_LOG_FILE));
        Location { file: 0, offset: offset as u32, len: (buffer.len() - offset) as u32 }
    }
}
