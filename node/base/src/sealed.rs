//! The two layouts in which a node's small files have a checksum. The magic names the kind of the file.
//!
//! ```text
//! | magic 8 | body | crc of magic and body 4 |
//! | magic 8 | crc of the body 4 | body |
//! ```

/// Returns a body in the first layout.
pub fn encode(magic: [u8; 8], body: &[u8]) -> Vec<u8> {
    let mut bytes = [&magic, body].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Returns the body of the first layout; `None` for any other bytes.
pub fn decode(magic: [u8; 8], bytes: &[u8]) -> Option<&[u8]> {
    let (bytes, crc) = bytes.split_last_chunk()?;
    bytes.strip_prefix(&magic).filter(|_| crc32fast::hash(bytes) == u32::from_le_bytes(*crc))
}

/// Returns a body in the second layout.
pub fn encode_crc_first(magic: [u8; 8], body: &[u8]) -> Vec<u8> {
    [&magic[..], &crc32fast::hash(body).to_le_bytes(), body].concat()
}

/// Returns the body of the second layout; `None` for any other bytes.
pub fn decode_crc_first(magic: [u8; 8], bytes: &[u8]) -> Option<&[u8]> {
    let (crc, body) = bytes.strip_prefix(&magic)?.split_first_chunk()?;
    (crc32fast::hash(body) == u32::from_le_bytes(*crc)).then_some(body)
}

/// Returns numbers, little-endian, in the first layout.
pub fn encode_numbers(magic: [u8; 8], numbers: impl IntoIterator<Item = u64>) -> Vec<u8> {
    encode(magic, &Vec::from_iter(numbers.into_iter().flat_map(u64::to_le_bytes)))
}

/// Returns these numbers, if there are `count` of them; `None` for any other bytes.
pub fn decode_numbers(magic: [u8; 8], bytes: &[u8], count: usize) -> Option<Vec<u64>> {
    let (numbers, []) = decode(magic, bytes)?.as_chunks() else { return None };
    (numbers.len() == count).then(|| numbers.iter().copied().map(u64::from_le_bytes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_they_were_written_and_damaged_ones_not_at_all() {
        let magic = *b"CASKTEST";
        let numbers: Vec<u64> = (0..100).map(|number| number * 7).collect();
        let mut bytes = encode_numbers(magic, numbers.iter().copied());
        assert_eq!(decode_numbers(magic, &bytes, 100), Some(numbers));
        assert_eq!(decode_numbers(magic, &bytes, 99), None);
        assert_eq!(decode_numbers(*b"CASKOTHR", &bytes, 100), None);
        bytes[100] ^= 1;
        assert_eq!(decode_numbers(magic, &bytes, 100), None);
        assert_eq!(decode_numbers(magic, b"short", 0), None);
    }
}
