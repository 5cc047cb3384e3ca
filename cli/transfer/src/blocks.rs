//! Compresses the blocks of backups with zstd, and also reads those of LZ4, which older backups have.
//!
//! No LZ4 block begins like a zstd frame: its first match would lie before its begin.

use std::io::{self, Read as _};

use zstd::bulk::Compressor;
use zstd::zstd_safe::{CParameter, MAGICNUMBER};

/// Name of the compression in the description of a backup.
pub(crate) const COMPRESSION: &str = "zstd";
/// The most that LZ4 shrinks its input.
const LZ4_RATIO: usize = 256;

/// Returns one frame, which ends with a checksum of these bytes.
pub(crate) fn compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut compressor = Compressor::new(zstd::DEFAULT_COMPRESSION_LEVEL)?;
    compressor.set_parameter(CParameter::ChecksumFlag(true))?;
    compressor.compress(bytes)
}

/// Returns the content of a block; `None` if it is damaged, or longer than `len_max`. It allocates only what
/// the block can yield, so `len_max` may be forged.
pub(crate) fn decompress(block: &[u8], len_max: usize) -> Option<Vec<u8>> {
    if !block.starts_with(&MAGICNUMBER.to_le_bytes()) {
        let mut bytes = vec![0; len_max.min(block.len() * LZ4_RATIO)];
        let len = lz4_flex::block::decompress_into(block, &mut bytes).ok()?;
        bytes.truncate(len);
        return Some(bytes);
    }
    let mut bytes = Vec::new();
    zstd::Decoder::with_buffer(block).ok()?.take(len_max as u64 + 1).read_to_end(&mut bytes).ok()?;
    (bytes.len() <= len_max).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_of_both_kinds_read_back_within_their_limit() {
        let bytes = b"a value that repeats, ".repeat(100);
        for block in [compress(&bytes).unwrap(), lz4_flex::block::compress(&bytes)] {
            assert_eq!(decompress(&block, bytes.len()).as_ref(), Some(&bytes));
            assert_eq!(decompress(&block, u32::MAX as usize).as_ref(), Some(&bytes));
            assert_eq!(decompress(&block, bytes.len() - 1), None);
        }
    }
}
