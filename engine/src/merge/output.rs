//! A data file or history file that a merge writes, under a temporary name until it is complete.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::data_file::{DataFile, FileTable};
use crate::directory::{Directory, PastId};
use crate::error::IoError;
use crate::file_system::FileHandle;
use crate::file_system::passing::evict;
use crate::format::packed::encode_dictionary;
use crate::format::{FileHeader, FileKind, Header, Kind, MARK_LEN, Parsed, encode_mark, encode_record};
use crate::log::{random_salt, too_many_files};

/// Bytes buffered before they are written.
const BUFFER_BYTES: usize = 1 << 20;
/// Bytes that are synced together. The syncs of clients wait behind them.
const SYNCED_BYTES: u64 = 4 << 20;

pub(super) struct Output {
    header: FileHeader,
    handle: Arc<dyn FileHandle>,
    /// Bytes written so far, and bytes that wait to be written.
    written: u64,
    buffer: Vec<u8>,
    reach: u64,
    /// The highest bound of its tombstones.
    bound: u64,
    /// Bytes in the buffer whose originals were cold.
    cold_bytes: u64,
    /// Written stretches of mostly such bytes, which the page cache still has.
    cold: Vec<Range<u64>>,
    /// The record with the dictionary; empty if the file is not packed.
    dictionary: Vec<u8>,
    saved_bytes: u64,
}

impl Output {
    /// Begins an output. `settled_below` returns the lowest file that holds anything unpublished; it is
    /// called after the output's id was allocated.
    /// With a dictionary it takes packed records too.
    pub(super) fn begin(
        directory: &Directory,
        dictionary: Option<&[u8]>,
        settled_below: impl FnOnce() -> u64,
    ) -> Result<Self, IoError> {
        let kind =
            dictionary.map_or(FileKind::Merged, |it| FileKind::Packed { dictionary_len: it.len() as u32 });
        let header = FileHeader { kind, id: directory.allocate_id()?, salt: random_salt() };
        let reach = settled_below().min(header.id);
        let handle = directory.create_temporary(&directory.data_path(header.id))?;
        let dictionary = dictionary.map(|it| encode_dictionary(&header, it)).unwrap_or_default();
        let buffer = [&header.encode()[..], &dictionary].concat();
        Ok(Self {
            header,
            handle,
            written: 0,
            buffer,
            reach,
            bound: 0,
            cold_bytes: 0,
            cold: Vec::new(),
            dictionary,
            saved_bytes: 0,
        })
    }

    /// Returns whether a record of this length fits into a file of at most `max_file_size`. A single record
    /// always fits.
    pub(super) fn has_room(&self, len: u64, max_file_size: u64) -> bool {
        let end = self.written + (self.buffer.len() + self.dictionary.len() + MARK_LEN) as u64;
        end == self.header.kind.frame_len() || end + len <= max_file_size
    }

    /// Appends a copy of the record outside any batch; `bound` is that of a tombstone. The copies of cold
    /// records become cold too.
    pub(super) fn push(
        &mut self,
        record: &Parsed<'_>,
        bound: Option<u64>,
        is_cold: bool,
    ) -> Result<(), IoError> {
        self.cold_bytes += if is_cold { record.header.record_len() } else { 0 };
        debug_assert!(record.header.kind != Kind::Packed || self.header.kind.is_packed());
        self.saved_bytes += u64::from(record.saved_bytes());
        let header = Header { flags: 0, ..record.header };
        debug_assert_eq!(bound.is_some(), header.kind == Kind::Tombstone);
        self.bound = self.bound.max(bound.unwrap_or(0));
        let bound = bound.map(u64::to_le_bytes);
        let value = bound.as_ref().map_or(record.value, |bound| bound);
        encode_record(&mut self.buffer, self.header.salt, header, record.key, value);
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), IoError> {
        let failed = |e| IoError::new("write", format!("data file {}", self.header.id), e);
        self.handle.write_all_at(&self.buffer, self.written).map_err(failed)?;
        let len = self.buffer.len() as u64;
        if 2 * std::mem::take(&mut self.cold_bytes) > len {
            self.cold.push(self.written..self.written + len);
        }
        self.written += len;
        self.buffer.clear();
        if self.written % SYNCED_BYTES < len {
            self.handle.sync_data().map_err(failed)?;
            self.evict_cold();
        }
        Ok(())
    }

    /// Drops the cold stretches from the page cache; they must be synced.
    fn evict_cold(&mut self) {
        self.cold.drain(..).for_each(|bytes| evict(&*self.handle, bytes));
    }

    /// Adds it to the data files; nothing points to it yet.
    pub(super) fn complete(
        mut self,
        directory: &Directory,
        files: &FileTable,
    ) -> Result<(Arc<DataFile>, Arc<dyn FileHandle>), IoError> {
        let path = directory.data_path(self.header.id);
        let completed = self.write_end(directory).and_then(|()| directory.put_in_place(&path));
        let completed = completed.and_then(|()| {
            let new = |slot| DataFile::sealed(slot, path.clone(), &self.header, self.written);
            files.insert(new).ok_or_else(|| too_many_files(&path))
        });
        match completed {
            Ok(file) => {
                file.lower_reach(self.reach);
                file.raise_bound(self.bound);
                file.saved_bytes.store(self.saved_bytes, Ordering::Relaxed);
                Ok((file, self.handle))
            }
            Err(error) => {
                let _ = directory.remove(&path);
                self.discard(directory);
                Err(error)
            }
        }
    }

    /// Puts it in place as a history file; returns its header and its length.
    pub(super) fn complete_as_history(
        mut self,
        directory: &Directory,
        until_ms: u64,
    ) -> Result<(FileHeader, u64), IoError> {
        let path = directory.past_path(PastId { until_ms, file_id: self.header.id });
        let completed = self.write_end(directory);
        let temporary = directory.data_path(self.header.id);
        let completed = completed.and_then(|()| directory.put_in_other_place(&temporary, &path));
        match completed {
            Ok(()) => Ok((self.header, self.written)),
            Err(error) => {
                self.discard(directory);
                Err(error)
            }
        }
    }

    /// Writes the rest and the end mark. The mark may reach the disk only after the bytes that it covers are
    /// durable.
    fn write_end(&mut self, directory: &Directory) -> Result<(), IoError> {
        let path = directory.data_path(self.header.id);
        let failed = |action| {
            let path = path.clone();
            move |e| IoError::new(action, path, e)
        };
        self.buffer.append(&mut self.dictionary);
        self.flush()?;
        self.handle.sync_data().map_err(failed("sync"))?;
        self.evict_cold();
        self.buffer.extend_from_slice(&encode_mark(self.header.salt, self.written, self.written));
        self.flush()?;
        self.handle.sync_all().map_err(failed("sync"))
    }

    /// Removes the temporary file.
    pub(super) fn discard(self, directory: &Directory) {
        directory.remove_temporary(&directory.data_path(self.header.id));
    }
}
