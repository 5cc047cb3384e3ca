//! Long writes that a sync follows: the disk takes each piece while the next is copied to the page cache.
//!
//! Invariant: this makes nothing durable, and consumes no error of the disk; both are left to the sync.

#![expect(unsafe_code, reason = "rustix lacks sync_file_range")]

use std::io;
use std::os::fd::AsRawFd;

use super::FileHandle;

/// Pieces end at multiples of this offset, so that no page is written twice.
const PIECE_BYTES: usize = 512 << 10;

/// Writes all of the bytes, like [`FileHandle::write_all_at`].
pub(crate) fn write_before_sync(
    handle: &dyn FileHandle,
    mut bytes: &[u8],
    mut offset: u64,
) -> io::Result<()> {
    while let Some(file) = handle.as_file().filter(|_| bytes.len() > PIECE_BYTES) {
        let (piece, rest) = bytes.split_at(PIECE_BYTES - offset as usize % PIECE_BYTES);
        handle.write_all_at(piece, offset)?;
        let len = piece.len() as u64;
        let (start, count) = (offset.cast_signed(), len.cast_signed());
        // SAFETY: the descriptor is open, and the call takes no memory. A refusal costs only speed.
        unsafe { libc::sync_file_range(file.as_raw_fd(), start, count, libc::SYNC_FILE_RANGE_WRITE) };
        (bytes, offset) = (rest, offset + len);
    }
    handle.write_all_at(bytes, offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_make_up_the_write_at_any_offset_and_length() {
        let around = [0, 1, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 3 * PIECE_BYTES];
        let bytes = Vec::from_iter((0..3 * PIECE_BYTES).map(|at| (at % 251) as u8));
        for offset in around {
            for &len in &around[1..] {
                let file = tempfile::NamedTempFile::new().unwrap();
                write_before_sync(file.as_file(), &bytes[..len], offset as u64).unwrap();
                assert!(std::fs::read(file.path()).unwrap()[offset..] == bytes[..len], "{len} at {offset}");
            }
        }
    }
}
