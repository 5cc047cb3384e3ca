//! Loads cold records on a thread that does other work meanwhile.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use super::Loaded;
use crate::data_file::{FileTable, LARGE_BYTES, RecordReads};
use crate::keydir::table::Entry;
use crate::stretches::is_meant;

/// Returns whether a record of this length is short enough that its load does not hold up a thread.
pub fn suits_loader(bytes: u64) -> bool {
    bytes < u64::from(LARGE_BYTES)
}

/// The loads of one thread, each with a tag. No call waits for the disk; the descriptor becomes readable when
/// a load has ended.
pub struct Loader<T>(RecordReads<(Entry, T)>);

impl<T> Loader<T> {
    /// Creates a loader for the calling thread.
    ///
    /// # Errors
    /// io_uring is unavailable.
    pub fn new() -> io::Result<Self> {
        RecordReads::new().map(Self)
    }

    /// Returns whether a load must end before the next one is queued.
    pub fn is_full(&self) -> bool {
        self.0.open.is_full()
    }

    /// Queues the load of a record, or returns the tag.
    pub(crate) fn push(&mut self, files: &FileTable, entry: Entry, is_busy: bool, tag: T) -> Option<T> {
        self.0.push(files, entry.location(), is_busy, (entry, tag)).map(|(_, tag)| tag)
    }

    /// Starts the queued loads. Returns `false` if some need another call.
    #[must_use]
    pub fn submit(&mut self) -> bool {
        self.0.open.submit()
    }

    /// Returns a load that has ended. It has no record if it has failed.
    pub fn pop(&mut self) -> Option<(T, Loaded)> {
        let ((entry, tag), stored) = self.0.pop()?;
        let found = stored.filter(|stored| is_meant(&entry, stored)).map(|stored| (entry, stored));
        Some((tag, Loaded(found.into_iter().collect())))
    }
}

impl<T> AsRawFd for Loader<T> {
    fn as_raw_fd(&self) -> RawFd {
        self.0.open.as_raw_fd()
    }
}

impl<T> std::fmt::Debug for Loader<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loader").finish_non_exhaustive()
    }
}
