//! The fuzz target of packed files. It makes all checksums valid, so its bytes reach zstd.

use super::stores::{STORE, open, with_data_file};
use super::{SALT, input};
use crate::data_file::Stored;
use crate::error::ReadError;
use crate::format::packed::{PACKED_VALUE_BYTES_MAX, encode_dictionary};
use crate::format::{FileHeader, FileKind, Header, Kind, encode_mark, encode_record};

const KEY: &[u8] = b"packed";

/// Tests a packed file with one record. The bytes are: length of the dictionary (2), dictionary, frame.
pub fn packed_file(bytes: &[u8]) {
    let Some((_, bytes)) = input(bytes) else { return };
    let Some((len, rest)) = bytes.split_first_chunk() else { return };
    let (dictionary, frame) = rest.split_at(rest.len().min(u16::from_le_bytes(*len).into()));
    let disk = with_data_file(&file_of(dictionary, frame), true, &mut Vec::new());
    let (store, found) = open(&disk, STORE).expect("it opens");
    let read = || match store.read(KEY) {
        Ok(record) => record,
        Err(ReadError::Damaged { .. }) => None,
        Err(error) => panic!("{error}"),
    };
    let served = read();
    match &served {
        Some(record) => {
            assert!(record.value.as_ref().is_some_and(|value| value.len() <= PACKED_VALUE_BYTES_MAX));
            assert!(record.stored_bytes() <= store.record_bytes(KEY), "more than a reader has reserved");
        }
        None => assert!(found.is_damaged() || !store.scrub(1, 0, u64::MAX).damaged.is_empty(), "no report"),
    }
    store.allow_compression();
    // The store is small, so this unpacks the file. A merge leaves damaged files out, or fails.
    let _ = store.merge();
    assert_eq!(read(), served, "merged");
}

fn file_of(dictionary: &[u8], frame: &[u8]) -> Vec<u8> {
    let kind = FileKind::Packed { dictionary_len: dictionary.len() as u32 };
    let header = FileHeader { kind, id: 1, salt: SALT };
    let dictionary = encode_dictionary(&header, dictionary);
    let mut file = [&header.encode()[..], &dictionary].concat();
    let record = Header { kind: Kind::Packed, ..Stored::of_name(KEY, 1, 0, 0).header };
    encode_record(&mut file, SALT, record, KEY, frame);
    file.extend(dictionary);
    file.extend(encode_mark(SALT, file.len() as u64, file.len() as u64));
    file
}

/// Returns a valid input, without its first byte.
pub(super) fn seed() -> Vec<u8> {
    let values = Vec::from_iter((0..200).map(|it| format!(r#"{{"user":{it},"roles":["reader","writer"]}}"#)));
    let dictionary = zstd::dict::from_samples(&values, 400).expect("there are enough values");
    let mut compressor = zstd::bulk::Compressor::with_dictionary(3, &dictionary).expect("it is valid");
    let frame = compressor.compress(values[..9].concat().as_bytes()).expect("there is memory");
    [&(dictionary.len() as u16).to_le_bytes()[..], &dictionary, &frame].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_that_states_a_huge_length_is_damage_before_anything_is_unpacked() {
        let is_damaged = |stated: u64| {
            // Magic, a single segment with a length of 8 bytes, and one block that repeats a byte 100 times.
            let frame = [&b"\x28\xb5\x2f\xfd\xe0"[..], &stated.to_le_bytes(), b"\x23\x03\x00x"].concat();
            let disk = with_data_file(&file_of(&[], &frame), true, &mut Vec::new());
            let (store, found) = open(&disk, STORE).unwrap();
            (found.is_damaged(), store.read(KEY).ok().flatten().and_then(|it| it.value).map(|it| it.len()))
        };
        assert_eq!(is_damaged(100), (false, Some(100)));
        assert_eq!(is_damaged(101), (false, None));
        assert_eq!(is_damaged(PACKED_VALUE_BYTES_MAX as u64 + 1), (true, None));
        assert_eq!(is_damaged(1 << 60), (true, None));
    }
}
