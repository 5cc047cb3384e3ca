//! Reads one data file record by record, and finds the next whole record after damage.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::IoError;
use crate::file_system::FileHandle;
use crate::file_system::passing::read_in_passing;
use crate::format::{Bad, FILE_HEADER_LEN, FileHeader, Header, Kind, Parsed, RECORD_HEADER_LEN, Salt};

const WINDOW_BYTES: usize = 1 << 20;

/// Limit of the bytes that searches for the next whole record may checksum. A damaged file full of apparent
/// long records must not delay the start without bound. Beyond the limit the rest of the file is quarantined.
const SEARCH_BYTES_MAX: u64 = 1 << 30;

/// Bytes of records whose keys [`Scanner::peek_keys`] returns at once.
const PEEKED_BYTES: u64 = 8 << 10;

/// The part of a file in which invalid bytes are damage, not a torn tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bounds {
    /// All of the file was synced.
    Sealed,
    /// The bytes that a mark covers were synced; the bytes after it may be torn.
    Active,
}

/// The next item in a file.
#[derive(Debug)]
pub(crate) enum Found<'a> {
    /// A whole record other than a mark or a dictionary; the members of a batch were checked too.
    Record { offset: u64, record: Parsed<'a> },
    /// Bytes that are not a whole record.
    Bad { offset: u64, bytes: u64, reason: Bad },
    /// The end of the records.
    End(End),
}

/// The end of a file's records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    /// Offset of the end.
    pub(crate) offset: u64,
    /// The highest offset up to which a mark states that the file was durable.
    pub(crate) marked: u64,
    /// Whether the last record is a mark that covers all records before it.
    pub(crate) ends_marked: bool,
    /// Bytes after the end that are not zero, counted up to the last one.
    pub(crate) cut_bytes: u64,
}

/// Reader of one file, beginning with its first record.
#[derive(Debug)]
pub(crate) struct Scanner {
    window: Window,
    salt: Salt,
    is_packed: bool,
    len: u64,
    offset: u64,
    /// The highest offset up to which a mark states that the file was durable.
    marked: u64,
    /// Whether the last record was a mark that covers all records before it.
    ends_marked: bool,
    search_bytes_left: u64,
}

impl Scanner {
    pub(crate) fn new(file: Arc<dyn FileHandle>, path: &Path, header: &FileHeader, len: u64) -> Self {
        let start = FILE_HEADER_LEN as u64;
        let (path, bytes) = (path.to_owned(), Vec::new());
        let window =
            Window { file, path, len, ahead_end: len, start: 0, bytes, is_passing: false, was_cold: false };
        Self {
            window,
            salt: header.salt,
            is_packed: header.kind.is_packed(),
            len,
            offset: start,
            marked: start,
            ends_marked: false,
            search_bytes_left: SEARCH_BYTES_MAX,
        }
    }

    /// Makes its reads leave the page cache as it was, as background work must.
    pub(crate) fn in_passing(mut self) -> Self {
        self.window.is_passing = true;
        self
    }

    /// Returns whether the page cache lacked most of the bytes that were last read in passing.
    pub(crate) fn was_cold(&self) -> bool {
        self.window.was_cold
    }

    /// Continues at this offset, where a record must begin, or at the first record if that is later. Reads
    /// ahead only within `bytes` from there: the caller stops at the first record after them.
    pub(crate) fn go_to(&mut self, offset: u64, bytes: u64) {
        self.offset = offset.max(FILE_HEADER_LEN as u64);
        self.window.ahead_end = self.offset.saturating_add(bytes).min(self.len);
    }

    /// Returns the offset of the next record.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the keys of the next records that are in memory, and the offset after them. A batch is never
    /// cut. Verifies nothing, so the keys serve only to prefetch.
    pub(crate) fn peek_keys(&self) -> (Vec<&[u8]>, u64) {
        let (mut keys, mut at, mut end) = (Vec::new(), self.offset, self.offset + PEEKED_BYTES);
        while at < end
            && let Some(bytes) = self.window.loaded_from(at)
            && let Ok(header) = Header::decode(bytes)
        {
            if header.kind == Kind::Batch {
                end = end.max(at + header.record_len());
                at += RECORD_HEADER_LEN as u64;
            } else {
                keys.extend(bytes.get(RECORD_HEADER_LEN..RECORD_HEADER_LEN + usize::from(header.key_len)));
                at += header.record_len();
            }
        }
        (keys, at)
    }

    pub(crate) fn next(&mut self, bounds: Bounds) -> Result<Found<'_>, IoError> {
        loop {
            let at = self.offset;
            if at >= self.len {
                return Ok(self.end(0));
            }
            match self.check(at)? {
                Ok(header) => {
                    self.offset = at + header.record_len();
                    self.ends_marked = header.kind == Kind::Mark && self.marked == at;
                    if !matches!(header.kind, Kind::Mark | Kind::Dictionary) {
                        return self.record(at, &header);
                    }
                }
                Err(reason) => {
                    if bounds == Bounds::Active && self.marked <= at {
                        let used_end = self.find_marks(at)?;
                        if self.marked <= at {
                            let cut_bytes = used_end.saturating_sub(at);
                            return Ok(self.end(cut_bytes));
                        }
                    }
                    self.ends_marked = false;
                    self.offset = self.next_whole(at + 1)?.unwrap_or(self.len);
                    return Ok(Found::Bad { offset: at, bytes: self.offset - at, reason });
                }
            }
        }
    }

    fn end(&self, cut_bytes: u64) -> Found<'_> {
        let Self { offset, marked, ends_marked, .. } = *self;
        Found::End(End { offset, marked, ends_marked, cut_bytes })
    }

    /// Returns the record at `at`, which was checked and is still in the window.
    fn record(&mut self, at: u64, header: &Header) -> Result<Found<'_>, IoError> {
        let bytes = self.window.bytes(at, header.record_len() as usize)?;
        Ok(match Parsed::split(bytes, *header) {
            Ok(record) => Found::Record { offset: at, record },
            Err(reason) => Found::Bad { offset: at, bytes: header.record_len(), reason },
        })
    }

    /// Returns the header if a whole record begins at `at`; stores the offset that a mark covers.
    fn check(&mut self, at: u64) -> Result<Result<Header, Bad>, IoError> {
        let header = match Header::decode(self.window.bytes(at, RECORD_HEADER_LEN)?) {
            Ok(header) => header,
            Err(bad) => return Ok(Err(bad)),
        };
        if header.record_len() > self.len - at {
            return Ok(Err(Bad::Short));
        }
        let record = match Parsed::parse(self.window.bytes(at, header.record_len() as usize)?, self.salt) {
            Ok(record) => record,
            Err(bad) => return Ok(Err(bad)),
        };
        let whole = match header.kind {
            Kind::Value | Kind::Tombstone => !header.in_batch(),
            Kind::Packed => self.is_packed && record.unpacked_len().is_ok(),
            Kind::Dictionary => self.is_packed,
            Kind::Batch => record.members(self.salt).is_ok(),
            Kind::Mark => match record.mark_at(at, self.salt) {
                Some(durable) => {
                    self.marked = self.marked.max(durable);
                    true
                }
                None => false,
            },
        };
        Ok(if whole { Ok(header) } else { Err(Bad::Fields) })
    }

    /// Checks all marks from `from` on; returns the end of the bytes that are not zero.
    fn find_marks(&mut self, from: u64) -> Result<u64, IoError> {
        let mut used_end = from;
        let mut at = from;
        while at < self.len {
            let chunk = self.window.bytes(at, WINDOW_BYTES)?;
            let chunk_len = chunk.len();
            if let Some(last) = chunk.iter().rposition(|&byte| byte != 0) {
                used_end = at + last as u64 + 1;
                for mark in candidates(chunk, |header| header.kind == Kind::Mark) {
                    // A valid mark raises `self.marked`.
                    let _ = self.check(at + mark as u64)?;
                }
            }
            at += advance(chunk_len);
        }
        Ok(used_end)
    }

    /// Returns the offset of the first whole record from `from` on.
    fn next_whole(&mut self, from: u64) -> Result<Option<u64>, IoError> {
        let mut at = from;
        while at < self.len {
            let left = self.len - at;
            let chunk = self.window.bytes(at, WINDOW_BYTES)?;
            let chunk_len = chunk.len();
            for found in candidates(chunk, |header| !header.in_batch() && header.record_len() <= left) {
                let candidate = at + found as u64;
                let Ok(header) = Header::decode(self.window.bytes(candidate, RECORD_HEADER_LEN)?) else {
                    continue;
                };
                let Some(budget) = self.search_bytes_left.checked_sub(header.record_len()) else {
                    return Ok(None);
                };
                self.search_bytes_left = budget;
                if self.check(candidate)?.is_ok() {
                    return Ok(Some(candidate));
                }
            }
            at += advance(chunk_len);
        }
        Ok(None)
    }
}

/// Returns the offsets in the chunk of apparent headers for which `holds` returns true.
fn candidates(chunk: &[u8], holds: impl Fn(&Header) -> bool) -> Vec<usize> {
    let is_one = |(_, bytes): &(usize, &[u8])| Header::decode(bytes).is_ok_and(|header| holds(&header));
    chunk.windows(RECORD_HEADER_LEN).enumerate().filter(is_one).map(|(at, _)| at).collect()
}

/// Returns the step to the next chunk. Chunks overlap, so that a header across their border is found.
fn advance(chunk_len: usize) -> u64 {
    chunk_len.saturating_sub(RECORD_HEADER_LEN - 1).max(1) as u64
}

/// A part of the file in memory.
#[derive(Debug)]
struct Window {
    file: Arc<dyn FileHandle>,
    path: PathBuf,
    len: u64,
    /// Offset beyond which the window reads only the wanted bytes; at most `len`.
    ahead_end: u64,
    start: u64,
    bytes: Vec<u8>,
    is_passing: bool,
    was_cold: bool,
}

impl Window {
    /// Returns `wanted` bytes at `offset`; fewer only at the end of the file.
    fn bytes(&mut self, offset: u64, wanted: usize) -> Result<&[u8], IoError> {
        let wanted = wanted.min(usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX));
        let inside = offset >= self.start && offset + wanted as u64 <= self.start + self.bytes.len() as u64;
        if !inside {
            self.load(offset, wanted)?;
        }
        let from = (offset - self.start) as usize;
        Ok(self.bytes.get(from..from + wanted).unwrap_or_default())
    }

    /// Returns the bytes from `offset` on that are in memory; reads nothing.
    fn loaded_from(&self, offset: u64) -> Option<&[u8]> {
        self.bytes.get(usize::try_from(offset.checked_sub(self.start)?).ok()?..)
    }

    /// Moves the window to `offset`. Reads only the bytes that are not in memory: otherwise a large record
    /// would be read twice, first for its header.
    fn load(&mut self, offset: u64, wanted: usize) -> Result<(), IoError> {
        let ahead = self.ahead_end.saturating_sub(offset).min(WINDOW_BYTES as u64) as usize;
        let (loaded, kept) = (self.bytes.len(), self.loaded_from(offset).map_or(0, <[u8]>::len));
        self.bytes.copy_within(loaded - kept.., 0);
        // A buffer that doubles would take twice the memory of a large record.
        self.bytes.reserve_exact(wanted.max(ahead).saturating_sub(loaded));
        self.bytes.resize(wanted.max(ahead), 0);
        self.start = offset;
        let missing = self.bytes.get_mut(kept..).unwrap_or_default();
        let read = match self.is_passing {
            true => {
                read_in_passing(&*self.file, missing, offset + kept as u64).map(|cold| self.was_cold = cold)
            }
            false => self.file.read_exact_at(missing, offset + kept as u64),
        };
        read.map_err(|e| {
            // After a failed read the buffer holds neither the old part nor the new one.
            self.bytes.clear();
            IoError::new("read", &self.path, e)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::file_system::{FileSystem as _, OpenMode};
    use crate::testing::FaultyFileSystem;

    #[test]
    fn window_reads_no_byte_again_that_it_has() {
        let (disk, path, len) = (FaultyFileSystem::new(), Path::new("/file"), 3 * WINDOW_BYTES);
        let former: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        disk.write_file(path, &former).unwrap();
        let file = disk.open(path, OpenMode::ReadWrite).unwrap();
        let mut window = Window {
            is_passing: false,
            was_cold: false,
            file: file.clone(),
            path: path.to_owned(),
            len: len as u64,
            ahead_end: len as u64,
            start: 0,
            bytes: Vec::new(),
        };
        window.bytes(0, RECORD_HEADER_LEN).unwrap();
        file.write_all_at(&vec![255; len], 0).unwrap();
        let expected = [&former[100..WINDOW_BYTES], &[255; 107]].concat();
        assert!(window.bytes(100, WINDOW_BYTES + 7).unwrap() == expected);
        assert_eq!(window.bytes(len as u64 - 2, 5).unwrap(), [255; 2]);
    }
}
