//! The records that condemn single pages of a tree. The key of each has the tree id and a page number.
//!
//! ```text
//! subtree:  | height |
//! pages:    | 255 | number | number | ...        protocol 3; numbers are varints
//! reserve:  | 254 | first number |               protocol 3
//! ```

use bytes::Bytes;

use crate::varint::{self, Reader};

const PAGES: u8 = 255;
const RESERVE: u8 = 254;

/// The value of a scrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scrap {
    /// The page of its key, which has this height, and all below it.
    Subtree(u8),
    /// These pages.
    Pages(Vec<u64>),
    /// The pages from this number up to that of its key, which a transaction writes before its commit. Those
    /// that the head has not allocated are garbage once the key is unlocked.
    Reserve(u64),
}

impl Scrap {
    /// Reads a scrap; `None` if the bytes are none.
    pub fn decode(value: &Bytes) -> Option<Self> {
        let mut reader = Reader::new(value);
        match reader.array()? {
            [PAGES] => std::iter::from_fn(|| (!reader.is_at_end()).then(|| reader.number()))
                .collect::<Option<_>>()
                .map(Self::Pages),
            [RESERVE] => reader.number().map(Self::Reserve),
            [height] => Some(Self::Subtree(height)),
        }
    }

    /// Returns its bytes.
    pub fn encode(&self) -> Bytes {
        let (mut out, numbers) = match self {
            Self::Subtree(height) => (vec![*height], &[][..]),
            Self::Pages(numbers) => (vec![PAGES], &numbers[..]),
            Self::Reserve(first) => (vec![RESERVE], std::slice::from_ref(first)),
        };
        numbers.iter().for_each(|number| varint::put(&mut out, *number));
        out.into()
    }
}
