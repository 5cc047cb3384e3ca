//! Reads cold records for a thread that must not wait, and chooses which of them fill the page cache.

use std::io;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{Content, DataFile, Direct, FileTable, Location, Stored};
use crate::file_system::platform::OpenReads;

/// One in so many reads of a busy thread fills the page cache, so that popular records are soon cached.
const READS_PER_ADMISSION: u64 = 16;

/// A record that is being read.
pub(crate) struct Started<T> {
    file: Arc<DataFile>,
    /// Keeps the descriptors open.
    held: (Arc<Content>, Option<Arc<Direct>>),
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

    /// Queues the read of a record. Returns the tag if there is no room, or the file is not open with
    /// its dictionary.
    pub(crate) fn push(&mut self, files: &FileTable, at: Location, is_busy: bool, tag: T) -> Option<T> {
        let Some(file) = files.get(at.file).filter(|_| files.has_room()) else { return Some(tag) };
        let Some(content) = file.content.load_full() else { return Some(tag) };
        if content.unpacker.as_ref().is_some_and(|unpacker| !unpacker.is_prepared()) {
            return Some(tag);
        }
        let Some(cached) = content.handle.as_file() else { return Some(tag) };
        self.reads += 1;
        // Hashed, so that keys that are read in a cycle all get their turn.
        let bypasses = is_busy && !xxh3_64(&self.reads.to_le_bytes()).is_multiple_of(READS_PER_ADMISSION);
        // Opening a descriptor for each read would cost more than the bypass saves.
        let is_direct = bypasses && (content.direct.load().is_some() || files.fits_all_twice());
        let direct = is_direct.then(|| files.direct(&file, &content)).flatten();
        let (source, step) = direct.as_ref().map_or((cached, 1), |direct| (&direct.file, direct.step));
        let extent = file.extent(at);
        let started = Started { file, held: (Arc::clone(&content), direct.clone()), offset: at.offset, tag };
        self.open.push(source, extent, step, started).map(|refused| refused.tag)
    }

    /// Returns a read that has ended, and its record if that is whole.
    pub(crate) fn pop(&mut self) -> Option<(T, Option<Stored>)> {
        let (Started { file, held: (content, direct), offset, tag }, bytes) = self.open.pop()?;
        if direct.is_none() && !bytes.is_empty() {
            content.keep_cached(offset.into(), bytes.len());
        }
        Some((tag, Stored::verify(&file, content.unpacker.as_deref(), offset, bytes).ok()))
    }
}
