//! Numbers that a node keeps for its partitions, as a metadata entry of its store.
//!
//! ```text
//! | magic 8 | number 8 x n | crc 4 |
//! ```

use caskade_engine::replicated::Store;

/// Reads and decodes a metadata entry of the store; `None` if the store has no such entry. Blocks.
///
/// # Errors
/// The disk failed, or `decode` rejects the bytes.
pub(crate) fn read_metadata<T>(
    engine: &Store,
    name: &str,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<Option<T>, String> {
    let bytes = engine.read_metadata(name).map_err(|error| error.to_string())?;
    bytes.map(|bytes| decode(&bytes).ok_or_else(|| format!("`{name}.kept` is not valid"))).transpose()
}

/// Encodes the numbers, little-endian. The magic names the kind of the entry.
pub(crate) fn encode(magic: [u8; 8], numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    numbers.into_iter().for_each(|number| bytes.extend_from_slice(&number.to_le_bytes()));
    let crc = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes
}

/// Returns the numbers, if there are `count` of them; `None` for any other bytes.
pub(crate) fn decode(magic: [u8; 8], bytes: &[u8], count: usize) -> Option<Vec<u64>> {
    let (bytes, crc) = bytes.split_last_chunk::<4>()?;
    let (numbers, rest) = bytes.strip_prefix(&magic)?.as_chunks::<8>();
    let is_whole = crc32fast::hash(bytes) == u32::from_le_bytes(*crc);
    (is_whole && rest.is_empty() && numbers.len() == count)
        .then(|| numbers.iter().map(|number| u64::from_le_bytes(*number)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_they_were_written_and_damaged_ones_not_at_all() {
        let magic = *b"CASKTEST";
        let numbers: Vec<u64> = (0..100).map(|number| number * 7).collect();
        let mut bytes = encode(magic, numbers.iter().copied());
        assert_eq!(decode(magic, &bytes, 100), Some(numbers));
        assert_eq!(decode(magic, &bytes, 99), None);
        assert_eq!(decode(*b"CASKOTHR", &bytes, 100), None);
        bytes[100] ^= 1;
        assert_eq!(decode(magic, &bytes, 100), None);
        assert_eq!(decode(magic, b"short", 0), None);
    }
}
