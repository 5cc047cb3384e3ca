//! The bytes of a node: shared with its record until the first change, and then edited in place.

use std::ops::{Deref, Range};

use bytes::Bytes;

#[derive(Clone, Debug)]
pub(super) enum Buffer {
    Shared(Bytes),
    Own(Vec<u8>),
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Shared(bytes) => bytes,
            Self::Own(bytes) => bytes,
        }
    }
}

impl Buffer {
    #[inline]
    pub(super) fn slice(&self, range: Range<usize>) -> Bytes {
        match self {
            _ if range.is_empty() => Bytes::new(),
            Self::Shared(bytes) => bytes.slice(range),
            Self::Own(bytes) => Bytes::copy_from_slice(&bytes[range]),
        }
    }

    /// Replaces a range by these parts, and returns their length.
    pub(super) fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) -> usize {
        let (added, old_len) = (parts.iter().map(|part| part.len()).sum::<usize>(), self.len());
        let new_len = old_len - range.len() + added;
        match self {
            Self::Shared(shared) => {
                let mut own = Vec::with_capacity(new_len);
                own.extend_from_slice(&shared[..range.start]);
                parts.iter().for_each(|part| own.extend_from_slice(part));
                own.extend_from_slice(&shared[range.end..]);
                *self = Self::Own(own);
            }
            Self::Own(own) => {
                if new_len != old_len {
                    own.resize(new_len.max(old_len), 0);
                    own.copy_within(range.end..old_len, range.start + added);
                    own.truncate(new_len);
                }
                let mut at = range.start;
                for part in parts {
                    own[at..at + part.len()].copy_from_slice(part);
                    at += part.len();
                }
            }
        }
        added
    }

    /// Returns the bytes for a record.
    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Shared(bytes) => bytes,
            Self::Own(own) => own.into_boxed_slice().into(),
        }
    }
}
