//! The bytes of a node: shared with its record until the first change, and then edited in place.

use std::cmp::Ordering;
use std::ops::{Deref, Range};

use bytes::Bytes;

/// Bytes up to which a copy, or unused room, costs less than a second page.
const SHORT_BYTES: usize = 128;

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

    /// Returns a range that is about to be replaced. A short one does not keep the page shared.
    #[inline]
    pub(super) fn detached(&self, range: Range<usize>) -> Bytes {
        if (1..=SHORT_BYTES).contains(&range.len()) {
            Bytes::copy_from_slice(&self[range])
        } else {
            self.slice(range)
        }
    }

    /// Replaces a range by these parts, and returns their length.
    pub(super) fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) -> usize {
        let (added, old_len) = (parts.iter().map(|part| part.len()).sum::<usize>(), self.len());
        let new_len = old_len - range.len() + added;
        if let Self::Shared(shared) = self
            && added <= SHORT_BYTES
            && shared.is_unique()
        {
            // Its memory is in the processor's cache, and the header of its record leaves room to grow.
            *self = Self::Own(std::mem::take(shared).into());
        }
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

    /// Ends the changes in place, so that copies and slices share its bytes. Returns these.
    pub(super) fn freeze(&mut self) -> Bytes {
        let bytes = match self {
            Self::Shared(bytes) => return bytes.clone(),
            Self::Own(own) if own.capacity() - own.len() <= SHORT_BYTES => Bytes::from(std::mem::take(own)),
            Self::Own(own) => std::mem::take(own).into_boxed_slice().into(),
        };
        *self = Self::Shared(bytes.clone());
        bytes
    }
}

/// A key that is searched in pages. Most keys differ in their first 8 bytes, which are compared as a number.
#[derive(Clone, Copy)]
pub(super) struct Sought<'k> {
    key: &'k [u8],
    prefix: u64,
}

impl<'k> Sought<'k> {
    #[inline]
    pub(super) fn of(key: &'k [u8]) -> Self {
        let padded = || std::array::from_fn(|at| key.get(at).copied().unwrap_or(0));
        Self { key, prefix: u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded)) }
    }

    /// Compares a range of a page with the key.
    #[inline(always)]
    pub(super) fn order_of(self, page: &[u8], range: Range<usize>) -> Ordering {
        let behind = u64::MAX.unbounded_shr(u8::BITS * range.len().min(size_of::<u64>()) as u32);
        match page[range.start..].first_chunk().map(|bytes| u64::from_be_bytes(*bytes) & !behind) {
            Some(prefix) if prefix != self.prefix => prefix.cmp(&self.prefix),
            _ => page[range].cmp(self.key),
        }
    }
}
