//! Reads cold records for a thread that must not wait, and chooses which of them fill the page cache.

use std::fs::File;
use std::io;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{Content, DataFile, FileTable, Location, Stored};
use crate::file_system::batch::{direct_step, open_direct};
use crate::file_system::open_reads::OpenReads;

/// One in so many reads of a busy thread fills the page cache, so that popular records are soon cached.
const READS_PER_ADMISSION: u64 = 16;

/// A second descriptor of a data file, whose reads bypass the page cache.
#[derive(Debug)]
pub(super) struct Direct {
    file: File,
    step: usize,
}

impl DataFile {
    /// Returns the number of descriptors of an open file.
    pub(super) fn descriptors(&self) -> usize {
        let has_direct = |content: &Content| matches!(content.direct.get(), Some(Some(_)));
        1 + usize::from(self.content.load().as_deref().is_some_and(has_direct))
    }
}

/// A record that is being read.
pub(crate) struct Started<T> {
    file: Arc<DataFile>,
    /// Keeps the descriptor open.
    _content: Arc<Content>,
    offset: u32,
    tag: T,
}

/// The records that one thread is reading.
pub(crate) struct RecordReads<T> {
    pub(crate) open: OpenReads<Started<T>>,
    reads: u64,
}

impl<T> RecordReads<T> {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { open: OpenReads::new()?, reads: 0 })
    }

    /// Queues the read of a record. Returns the tag if there is no room, or the file is not open.
    pub(crate) fn push(&mut self, files: &FileTable, at: Location, is_busy: bool, tag: T) -> Option<T> {
        let Some(file) = files.get(at.file).filter(|_| files.has_room()) else { return Some(tag) };
        let Some(content) = file.content.load_full() else { return Some(tag) };
        let Some(cached) = content.handle.as_file() else { return Some(tag) };
        let open = || {
            let has_room = 2 * files.counts().0 <= files.max_open;
            let file = has_room.then(|| open_direct(&file.path))??;
            Some(Direct { step: direct_step(&file), file })
        };
        self.reads += 1;
        // Hashed, so that keys that are read in a cycle all get their turn.
        let bypasses = is_busy && !xxh3_64(&self.reads.to_le_bytes()).is_multiple_of(READS_PER_ADMISSION);
        let (source, step) = match bypasses.then(|| content.direct.get_or_init(open)) {
            Some(Some(direct)) => (&direct.file, direct.step),
            _ => (cached, 1),
        };
        let extent = file.extent(at);
        let started = Started { file, _content: Arc::clone(&content), offset: at.offset, tag };
        self.open.push(source, extent, step, started).map(|refused| refused.tag)
    }

    /// Returns a read that has ended, and its record if that is whole.
    pub(crate) fn pop(&mut self) -> Option<(T, Option<Stored>)> {
        let (Started { file, offset, tag, .. }, bytes) = self.open.pop()?;
        Some((tag, Stored::verify(&file, offset, bytes).ok()))
    }
}
