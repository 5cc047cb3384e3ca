//! A temporary file whose space is used again, so that its size follows the data and not their changes.
//!
//! The file has no name, and so vanishes however the process ends. New bytes take the smallest gap that fits
//! them. Invariant: no two gaps touch each other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Bytes that are appended to the file together.
const TAIL_BYTES: usize = 1 << 20;
/// Unit in which space is taken, in bytes. Smaller gaps would only fill the memory.
const GRAIN_BYTES: u64 = 8;

/// The place of some bytes in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Extent {
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

#[derive(Default)]
pub(crate) struct Scratch {
    /// The directory of the file; `None`: that of `TMPDIR`.
    pub(crate) directory: Option<PathBuf>,
    /// `None` until the first write.
    file: Option<File>,
    file_bytes: u64,
    /// The bytes that follow those of the file. No extent has bytes of both.
    tail: Vec<u8>,
    /// The length of each gap, by its offset.
    gaps: BTreeMap<u64, u64>,
    /// Length and offset of each gap.
    gaps_by_len: BTreeSet<(u64, u64)>,
}

impl Scratch {
    pub(crate) fn new(directory: Option<&Path>) -> Self {
        Self { directory: directory.map(Path::to_owned), ..Self::default() }
    }

    /// Stores bytes, and returns their place.
    pub(crate) fn put(&mut self, bytes: &[u8]) -> io::Result<Extent> {
        let len = bytes.len() as u64;
        let offset = self.allocate(len.next_multiple_of(GRAIN_BYTES));
        self.write(offset, bytes).map_err(|error| self.explain(&error))?;
        Ok(Extent { offset, len })
    }

    pub(crate) fn read(&self, Extent { offset, len }: Extent) -> io::Result<Vec<u8>> {
        if let Some(at) = offset.checked_sub(self.file_bytes) {
            return Ok(self.tail[at as usize..][..len as usize].to_vec());
        }
        let (file, mut bytes) = (self.file.as_ref().ok_or(io::ErrorKind::NotFound)?, vec![0; len as usize]);
        file.read_exact_at(&mut bytes, offset).map_err(|error| self.explain(&error))?;
        Ok(bytes)
    }

    /// Makes the space of an extent available again.
    pub(crate) fn free(&mut self, Extent { mut offset, len }: Extent) {
        let mut end = offset + len.next_multiple_of(GRAIN_BYTES);
        end += self.take_gap(end);
        if let Some((&before, &len)) = self.gaps.range(..offset).next_back()
            && before + len == offset
        {
            offset -= self.take_gap(before);
        }
        self.add_gap(offset, end - offset);
    }

    /// Returns the size of the file, with its gaps.
    pub(crate) fn bytes(&self) -> u64 {
        self.file_bytes + self.tail.len() as u64
    }

    fn allocate(&mut self, room: u64) -> u64 {
        if let Some(&(len, offset)) = self.gaps_by_len.range((room, 0)..).next() {
            self.take_gap(offset);
            self.add_gap(offset + room, len - room);
            return offset;
        }
        self.tail.extend_from_slice(&vec![0; room as usize]);
        self.bytes() - room
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if let Some(at) = offset.checked_sub(self.file_bytes) {
            self.tail[at as usize..][..bytes.len()].copy_from_slice(bytes);
            return if self.tail.len() < TAIL_BYTES { Ok(()) } else { self.write_tail() };
        }
        if offset + bytes.len() as u64 > self.file_bytes {
            self.write_tail()?;
        }
        self.file()?.write_all_at(bytes, offset)
    }

    fn write_tail(&mut self) -> io::Result<()> {
        let (tail, offset) = (std::mem::take(&mut self.tail), self.file_bytes);
        self.file_bytes += tail.len() as u64;
        self.file()?.write_all_at(&tail, offset)
    }

    fn file(&mut self) -> io::Result<&File> {
        Ok(match &mut self.file {
            Some(file) => file,
            none => {
                none.insert(self.directory.as_ref().map_or_else(tempfile::tempfile, tempfile::tempfile_in)?)
            }
        })
    }

    /// Removes the gap at an offset, and returns its length; 0 if none begins there.
    fn take_gap(&mut self, offset: u64) -> u64 {
        let len = self.gaps.remove(&offset).unwrap_or(0);
        self.gaps_by_len.remove(&(len, offset));
        len
    }

    fn add_gap(&mut self, offset: u64, len: u64) {
        if len > 0 {
            self.gaps.insert(offset, len);
            self.gaps_by_len.insert((len, offset));
        }
    }

    fn explain(&self, error: &io::Error) -> io::Error {
        io::Error::other(match &self.directory {
            Some(directory) => format!("cannot keep the keys in {}: {error}", directory.display()),
            None => {
                format!("cannot keep the keys in a temporary file: {error}; TMPDIR selects another directory")
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn growing_values_read_back_and_the_file_stays_near_their_size() {
        let (mut scratch, mut random) = (Scratch::default(), StdRng::seed_from_u64(1));
        let mut model = BTreeMap::<u32, (Extent, Vec<u8>)>::new();
        for step in 1..20_000 {
            let key = random.random_range(0..400);
            if let Some((extent, bytes)) = model.remove(&key) {
                assert_eq!(scratch.read(extent).unwrap(), bytes);
                scratch.free(extent);
            }
            let bytes = vec![step as u8; random.random_range(1..=step)];
            model.insert(key, (scratch.put(&bytes).unwrap(), bytes));
        }
        let live: u64 = model.values().map(|(extent, _)| extent.len).sum();
        assert!(scratch.file_bytes > 0 && scratch.bytes() < live * 3 / 2, "{} for {live}", scratch.bytes());
        model.values().for_each(|(extent, _)| scratch.free(*extent));
        assert_eq!(scratch.gaps, BTreeMap::from([(0, scratch.bytes())]));
    }
}
