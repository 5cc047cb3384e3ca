//! Maps a key to its slot and partition exactly as Redis Cluster does, so that its clients can compute both.
//!
//! Pure. The checksum is CRC-16/XMODEM (polynomial 0x1021, initial value 0). It covers the key's hash tag, or
//! the whole key if it has no tag (Redis Cluster specification, "Hash tags").

use std::ops::Range;
use std::sync::LazyLock;

use crate::mutation;

/// A partition's number, `0..1024`.
pub type Partition = u16;

/// Number of partitions.
pub const PARTITIONS: u16 = 1024;

/// Number of slots; 16 consecutive slots make a partition.
pub const SLOTS: u16 = 16_384;

const _: () = assert!(SLOTS.is_power_of_two() && PARTITIONS.is_power_of_two());

/// Returns every partition.
pub fn all_partitions() -> Range<Partition> {
    0..mutation::partitions()
}

/// Returns the slot of a key, `0..16384`: the CRC-16 of its hash tag, or of the whole key if it has none.
pub fn slot_of(key: &[u8]) -> u16 {
    crc16(hash_tag(key)) & (SLOTS - 1)
}

/// Returns the partition of a key, `0..1024`.
pub fn partition_of(key: &[u8]) -> Partition {
    slot_of(key) / (SLOTS / mutation::partitions())
}

/// Returns the partition that all keys with this prefix share; `None` unless the prefix contains a whole hash
/// tag.
pub fn partition_of_prefix(prefix: &[u8]) -> Option<Partition> {
    (hash_tag(prefix).len() < prefix.len()).then(|| partition_of(prefix))
}

/// Prefix of the keys that nodes use for their own records. Nodes reject it in the requests of clients.
#[doc(hidden)]
pub const RESERVED: &[u8] = b"\0caskade:";

/// For each partition, a number whose digits are a hash tag of that partition.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![None; all_partitions().len()];
    let mut missing = tags.len();
    for number in 0_u32.. {
        if missing == 0 {
            break;
        }
        let place = usize::from(partition_of(number.to_string().as_bytes()));
        if let Some(tag @ None) = tags.get_mut(place) {
            *tag = Some(number);
            missing -= 1;
        }
    }
    tags.into_iter().flatten().collect()
});

/// Returns a number whose digits are a hash tag of a partition.
pub(crate) fn tag_of(partition: Partition) -> u32 {
    TAGS.get(usize::from(partition)).copied().unwrap_or_default()
}

/// Returns the reserved key of this name in a partition.
pub fn reserved_key(partition: Partition, name: &str) -> Vec<u8> {
    let tag = tag_of(partition);
    [RESERVED, format!("{name}{{{tag}}}").as_bytes()].concat()
}

/// Returns whether only nodes use this key.
pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED)
}

/// Returns the bytes between the first `{` and the first `}` after it, unless there are none; otherwise the
/// key.
fn hash_tag(key: &[u8]) -> &[u8] {
    const OPEN: u8 = b'{';
    // Most keys have no tag. Whole words are searched without a branch for each byte.
    let has_brace = |word: &[u8; 8]| word.iter().fold(false, |found, byte| found | (*byte == OPEN));
    let rest = match key.strip_prefix(RESERVED) {
        // The keys of pages, and of all databases but the first.
        Some([b'a'..=b'z', OPEN, rest @ ..]) => rest,
        _ if key.last_chunk().is_some_and(|last| !has_brace(last))
            && !key.as_chunks().0.iter().any(has_brace) =>
        {
            return key;
        }
        _ => match key.iter().position(|&byte| byte == OPEN) {
            Some(open) => &key[open + 1..],
            None => return key,
        },
    };
    match rest.iter().position(|&byte| byte == b'}') {
        Some(len) if len > 0 => rest.get(..len).unwrap_or(key),
        _ => key,
    }
}

/// Returns the checksum. Takes four bytes a step, whose look-ups do not wait for each other ("slicing",
/// Kounavis and Berry 2005).
fn crc16(bytes: &[u8]) -> u16 {
    let (chunks, rest) = bytes.as_chunks();
    let of = |zeros: usize, byte: u8| TABLES[zeros][usize::from(byte)];
    let crc = chunks.iter().fold(0, |crc: u16, &[a, b, c, d]| {
        of(3, (crc >> 8) as u8 ^ a) ^ of(2, crc as u8 ^ b) ^ of(1, c) ^ of(0, d)
    });
    rest.iter().fold(crc, |crc, &byte| (crc << 8) ^ of(0, (crc >> 8) as u8 ^ byte))
}

static TABLES: [[u16; 256]; 4] = [table(0), table(1), table(2), table(3)];

/// Returns the checksum of each byte followed by this many zero bytes.
const fn table(zeros: usize) -> [u16; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 * (1 + zeros) {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_a_reserved_key() {
        for partition in all_partitions() {
            let key = reserved_key(partition, "name");
            assert!(is_reserved(&key) && partition_of(&key) == partition, "{partition}");
        }
        assert!(!is_reserved(b"caskade:") && !is_reserved(b""));
    }

    #[test]
    fn slots_are_those_of_redis_cluster() {
        // The check value of CRC-16/XMODEM, and results of CLUSTER KEYSLOT.
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(slot_of(b"foo"), 12182);
        assert_eq!(slot_of(b"somekey"), 11058);
        assert_eq!(slot_of(b""), 0);
    }

    #[test]
    fn only_the_first_whole_hash_tag_counts() {
        assert_eq!(slot_of(b"foo{hash_tag}"), slot_of(b"hash_tag"));
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
        assert_eq!(hash_tag(b"{"), b"{");
    }

    #[test]
    fn prefix_with_a_whole_hash_tag_is_in_one_partition() {
        assert_eq!(partition_of_prefix(b"user:{42}"), Some(partition_of(b"user:{42}:name")));
        for prefix in [&b""[..], b"user:", b"user:{42", b"user:{}"] {
            assert_eq!(partition_of_prefix(prefix), None);
        }
    }
}
