//! Reads many stretches of real files at once, each by one request, through the page cache or past it.
//!
//! A failed read yields no bytes, and a short one fewer: the caller checks them, and reads again in the
//! ordinary way to learn the cause.

use std::fs::{File, OpenOptions};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{Advice, AtFlags, StatxFlags, fadvise, statx};

use super::uring::{self, Transfer};

/// Alignment of the memory, offset and length of a direct read: a multiple of the usual sizes of sectors.
const BLOCK_BYTES: usize = 4 << 10;

/// Opens a file for reads that pass the page cache by; `None` if that fails or its file system has none.
pub(crate) fn open_direct(path: &Path) -> Option<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path).ok()
}

/// Returns the least alignment of direct reads that a file is known to allow.
pub(crate) fn direct_step(file: &File) -> usize {
    let stated = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN);
    let step = stated.map_or(0, |stated| stated.stx_dio_offset_align.max(stated.stx_dio_mem_align));
    if step == 0 { BLOCK_BYTES } else { step as usize }
}

/// One read of a batch.
pub(crate) struct Read<'a> {
    file: &'a File,
    is_direct: bool,
    buffer: Vec<u8>,
    /// The part of the buffer that the request fills, and its offset in the file.
    room: Range<usize>,
    offset: u64,
    /// Index of the first wanted byte in the buffer.
    wanted: usize,
}

impl<'a> Read<'a> {
    /// Prepares a read. `is_direct`: the file is from [`open_direct`].
    pub(crate) fn new(file: &'a File, offset: u64, len: usize, is_direct: bool) -> Self {
        let step = if is_direct { BLOCK_BYTES } else { 1 };
        let before = offset as usize % step;
        let len = (before + len).next_multiple_of(step);
        let buffer = vec![0; len + step - 1];
        let start = buffer.as_ptr().addr().wrapping_neg() % step;
        let (room, offset) = (start..start + len, offset - before as u64);
        Self { file, is_direct, buffer, room, offset, wanted: start + before }
    }

    fn transfer(&mut self) -> Transfer<'_> {
        Transfer::Read(self.file.as_fd(), &mut self.buffer[self.room.clone()], self.offset)
    }
}

/// Performs the reads, and returns the bytes of each from its offset on; there may be more than it wanted.
pub(crate) fn read_all(mut reads: Vec<Read<'_>>) -> impl Iterator<Item = Bytes> {
    let counts = uring::perform(&mut Vec::from_iter(reads.iter_mut().map(Read::transfer)));
    let counts = counts.unwrap_or_else(|| {
        // The advice starts the requests, so that they overlap.
        for read in reads.iter().filter(|read| !read.is_direct) {
            let _ =
                fadvise(read.file, read.offset, NonZeroU64::new(read.room.len() as u64), Advice::WillNeed);
        }
        reads
            .iter_mut()
            .map(|read| read.file.read_at(&mut read.buffer[read.room.clone()], read.offset))
            .collect()
    });
    reads.into_iter().zip(counts).map(|(read, count)| {
        let end = read.room.start + count.unwrap_or(0);
        Bytes::from(read.buffer).slice(read.wanted.min(end)..end)
    })
}
