//! Byte layout of a segment: an object with records of a backup. Integers are little-endian.
//!
//! ```text
//! segment: | magic 8 | random 16 | block | block | ...
//! block:   | crc32 u32 | partition u16 | stored bytes u32 | original bytes u32 | its records, compressed |
//! record:  | key bytes u16 | value bytes u32 | version u64 | expiry u64 | flags u64 | key | value |
//! ```
//!
//! The last byte of the magic is the version. The random bytes give each segment a checksum, and so a name,
//! of its own. A block's checksum is of all its bytes after it. A tombstone has 2^32 - 1 as its value bytes.

use std::ops::Range;

use anyhow::Context as _;
use bytes::{Buf as _, BufMut as _, Bytes};
use caskade_engine::Record;
use caskade_engine::slots::Partition;

use crate::blocks::{compress, decompress};

const MAGIC: [u8; 8] = *b"CKADSEG\x01";
/// Bytes of a segment before its first block.
const SEGMENT_HEAD_LEN: usize = MAGIC.len() + size_of::<u128>();
const CRC_LEN: usize = size_of::<u32>();
/// Bytes of a block before its records.
const BLOCK_HEAD_LEN: usize = CRC_LEN + 2 + 4 + 4;
const TOMBSTONE: u32 = u32::MAX;
/// Bytes of records at which a block ends.
const BLOCK_BYTES: usize = 256 << 10;

/// Returns the bytes with which a new segment begins.
pub(super) fn begin() -> Vec<u8> {
    [&MAGIC[..], &rand::random::<u128>().to_le_bytes()].concat()
}

/// Returns records of a partition as blocks.
pub(super) fn encode(partition: Partition, records: &[Record]) -> anyhow::Result<Vec<u8>> {
    let (mut blocks, mut plain) = (Vec::new(), Vec::new());
    for (index, record) in records.iter().enumerate() {
        let value_len = record.value.as_ref().map_or(Ok(TOMBSTONE), |value| value.len().try_into());
        plain.put_u16_le(record.key.len().try_into().context("a key is too long")?);
        plain.put_u32_le(value_len.context("a value is too long")?);
        [record.version, record.expiry_ms, record.user_flags].into_iter().for_each(|it| plain.put_u64_le(it));
        plain.extend_from_slice(&record.key);
        plain.extend_from_slice(record.value.as_deref().unwrap_or_default());
        if plain.len() >= BLOCK_BYTES || index + 1 == records.len() {
            let stored = compress(&plain)?;
            let mut block = partition.to_le_bytes().to_vec();
            block.put_u32_le(stored.len().try_into()?);
            block.put_u32_le(plain.len().try_into()?);
            block.extend_from_slice(&stored);
            blocks.put_u32_le(crc32fast::hash(&block));
            blocks.extend_from_slice(&block);
            plain.clear();
        }
    }
    Ok(blocks)
}

/// Returns the places of a segment's blocks. After a damaged length they are wrong, and [`decode`] rejects
/// them.
pub(super) fn blocks(segment: &[u8]) -> impl Iterator<Item = Range<usize>> {
    let mut at = SEGMENT_HEAD_LEN;
    std::iter::from_fn(move || {
        let stored = segment.get(at + CRC_LEN + 2..)?.try_get_u32_le().ok()?;
        let block = at..segment.len().min(at + BLOCK_HEAD_LEN + stored as usize);
        at = block.end;
        Some(block)
    })
}

/// Returns partition and records of a block; `None` if it is damaged.
pub(super) fn decode(mut block: &[u8]) -> Option<(Partition, Vec<Record>)> {
    if block.try_get_u32_le().ok()? != crc32fast::hash(block) {
        return None;
    }
    let (partition, _stored) = (block.try_get_u16_le().ok()?, block.try_get_u32_le().ok()?);
    let len = block.try_get_u32_le().ok()? as usize;
    let mut plain = Bytes::from(decompress(block, len).filter(|plain| plain.len() == len)?);
    let mut records = Vec::new();
    while !plain.is_empty() {
        let (key_len, value_len) = (plain.try_get_u16_le().ok()?, plain.try_get_u32_le().ok()?);
        let mut number = || plain.try_get_u64_le().ok();
        let (version, expiry_ms, user_flags) = (number()?, number()?, number()?);
        let mut take = |len: usize| (len <= plain.len()).then(|| plain.split_to(len));
        let key = take(key_len.into())?;
        let value = if value_len == TOMBSTONE { None } else { Some(take(value_len as usize)?) };
        records.push(Record { key, version, expiry_ms, user_flags, value });
    }
    Some((partition, records))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &[u8], value: Option<Vec<u8>>) -> Record {
        let (key, value) = (Bytes::copy_from_slice(key), value.map(Bytes::from));
        Record { key, version: 1 << 40, expiry_ms: 7, user_flags: 9, value }
    }

    fn read(segment: &[u8]) -> Vec<Record> {
        blocks(segment).filter_map(|block| decode(&segment[block])).flat_map(|(_, records)| records).collect()
    }

    #[test]
    fn records_read_back_and_no_flipped_bit_or_cut_yields_another_one() {
        let small = [record(b"", Some(Vec::new())), record(b"gone", None), record(b"k", Some(vec![1; 99]))];
        let large = [record(&[b'k'; 65_535], Some(vec![0; 8 << 20])), record(b"after", None)];
        assert_eq!(read(&[begin(), encode(5, &large).unwrap()].concat()), large);
        let whole = [begin(), encode(5, &small[..2]).unwrap(), encode(6, &small[2..]).unwrap()].concat();
        assert_eq!(read(&whole), small);
        for bit in SEGMENT_HEAD_LEN * 8..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for found in [read(&flipped), read(&whole[..bit / 8])] {
                assert!(found.len() < small.len() && found.iter().all(|it| small.contains(it)), "bit {bit}");
            }
        }
    }
}
