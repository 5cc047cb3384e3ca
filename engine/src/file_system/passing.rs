//! Lets work that passes through a whole file leave the page cache as it was.
//!
//! Invariant: only pages that a read has brought in itself are dropped after it. Where the system does not
//! show its cache, a read is an ordinary one.

use std::io;
use std::ops::Range;

use super::mapping::missing_pages;
use super::{FileHandle, platform};

/// Fills the buffer from this offset on. Returns whether the page cache lacked most of these bytes.
pub(crate) fn read_in_passing(handle: &dyn FileHandle, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
    let missing = handle.as_file().map_or_else(Vec::new, |file| {
        // Readahead would bring in pages that the next call takes for those of clients.
        platform::expect_random_reads(file);
        missing_pages(file, offset, buffer.len())
    });
    handle.read_exact_at(buffer, offset)?;
    let missing_bytes: u64 = missing.iter().map(|pages| pages.end - pages.start).sum();
    missing.into_iter().for_each(|pages| evict(handle, pages));
    Ok(2 * missing_bytes > buffer.len() as u64)
}

/// Returns whether a read of these bytes would wait for the disk.
pub(crate) fn is_cold(handle: &dyn FileHandle, offset: u64, len: usize) -> bool {
    let is_missing = |file| !missing_pages(file, offset, len).is_empty();
    handle.as_file().map_or_else(|| !handle.is_cached(offset, len), is_missing)
}

/// Starts to read these bytes into the page cache.
pub(crate) fn read_ahead(handle: &dyn FileHandle, offset: u64, len: u64) {
    match handle.as_file() {
        Some(file) => platform::read_ahead(file, offset, len),
        None => handle.load(offset, len as usize),
    }
}

/// Drops the pages of these bytes from the page cache, except for dirty and mapped ones.
pub(crate) fn evict(handle: &dyn FileHandle, bytes: Range<u64>) {
    if let Some(file) = handle.as_file() {
        platform::evict(file, bytes);
    }
}
