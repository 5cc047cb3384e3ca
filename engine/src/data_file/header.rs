//! Reads the header of a record without its value, and so without a check of its checksum.

use super::{FileTable, Location};
use crate::error::ReadError;
use crate::format::{Header, RECORD_HEADER_LEN};

impl FileTable {
    /// Returns the header at this place as it is on disk. It may be damaged, so it must decide nothing.
    pub(crate) fn read_header_unverified(&self, at: Location) -> Result<Header, ReadError> {
        self.with_file(at, |file| {
            let mut bytes = Vec::new();
            self.read_bytes(file, at.offset, RECORD_HEADER_LEN as u32, &mut bytes)?;
            Header::decode(&bytes).map_err(|bad| file.damaged(at.offset, bad))
        })
    }
}
