//! The bytes that a primary has sent and that are not applied yet, in files without names.
//!
//! Redis drops a replica that reads slowly, so one task appends while another reads. A file is freed as soon
//! as all its bytes are released.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use parking_lot::Mutex;

/// Bytes after which the next file begins, in a short spool.
const FILE_BYTES_MIN: u64 = 1 << 20;
/// In a long spool, a file ends when it has this fraction of all bytes. So a terabyte needs about 100 files.
const FILE_SHARE: u64 = 8;
/// Bytes that are read together.
const BUFFER_BYTES: usize = 256 << 10;

pub(super) struct Spool {
    directory: PathBuf,
    files: Mutex<Files>,
}

struct Files {
    /// The offsets of the bytes that are not released.
    held: Range<u64>,
    /// The offset of each file's first byte, and the file.
    open: VecDeque<(u64, File)>,
}

impl Spool {
    /// Creates a spool whose first byte has this offset.
    pub(super) fn new(directory: &Path, offset: u64) -> Self {
        Self {
            directory: directory.to_owned(),
            files: Mutex::new(Files { held: offset..offset, open: VecDeque::new() }),
        }
    }

    /// Returns the offsets of the bytes that are not released.
    pub(super) fn held(&self) -> Range<u64> {
        self.files.lock().held.clone()
    }

    pub(super) fn append(&self, bytes: &[u8]) -> anyhow::Result<()> {
        let failed = || format!("cannot keep the source's data in {}", self.directory.display());
        let Files { held, open } = &mut *self.files.lock();
        let file_bytes = FILE_BYTES_MIN.max((held.end - held.start) / FILE_SHARE);
        if open.back().is_none_or(|(first, _)| held.end - first >= file_bytes) {
            open.push_back((held.end, tempfile::tempfile_in(&self.directory).with_context(failed)?));
        }
        let (first, file) = open.back().with_context(failed)?;
        file.write_all_at(bytes, held.end - first).with_context(failed)?;
        held.end += bytes.len() as u64;
        Ok(())
    }

    /// Gives up the bytes before an offset.
    pub(super) fn release(&self, offset: u64) {
        let Files { held, open } = &mut *self.files.lock();
        held.start = offset;
        while open.get(1).is_some_and(|(first, _)| *first <= offset) {
            open.pop_front();
        }
    }

    /// Returns a reader of the bytes that it holds now, up to the offset `end`.
    pub(super) fn read_up_to(&self, end: u64) -> BufReader<Reader<'_>> {
        let held = self.held();
        BufReader::with_capacity(
            BUFFER_BYTES,
            Reader { spool: self, left: held.start..held.end.min(end), releases: false },
        )
    }

    /// Returns a reader that releases the bytes that it has read.
    pub(super) fn drain(&self) -> BufReader<Reader<'_>> {
        BufReader::with_capacity(BUFFER_BYTES, Reader { spool: self, left: self.held(), releases: true })
    }
}

pub(super) struct Reader<'a> {
    spool: &'a Spool,
    left: Range<u64>,
    releases: bool,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Range { start, end } = self.left;
        let wanted = buffer.len().min(end.saturating_sub(start) as usize);
        let len = match self.spool.files.lock().open.iter().rfind(|(first, _)| *first <= start) {
            Some((first, file)) => file.read_at(&mut buffer[..wanted], start - first)?,
            None => 0,
        };
        self.left.start += len as u64;
        if self.releases {
            self.spool.release(self.left.start);
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_read_back_across_files_and_released_files_are_closed() {
        let spool = Spool::new(&std::env::temp_dir(), 7);
        let bytes = Vec::from_iter(0..251).repeat(20_000);
        bytes.chunks(300_001).for_each(|chunk| spool.append(chunk).unwrap());
        let all = |mut reader: BufReader<Reader<'_>>| {
            let mut read = Vec::new();
            reader.read_to_end(&mut read).unwrap();
            read
        };
        spool.release(7 + 1_500_000);
        assert!(all(spool.read_up_to(7 + 4_000_000)) == bytes[1_500_000..4_000_000]);
        assert!(all(spool.drain()) == bytes[1_500_000..]);
        assert_eq!((spool.held().count(), spool.files.lock().open.len()), (0, 1));
    }
}
