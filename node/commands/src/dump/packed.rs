//! The strings in which Redis packs small collections, and parts of large ones.
//!
//! ```text
//! listpack:  bytes u32 | count u16 | (item | its length, readable backwards)* | 0xff
//! ziplist:   bytes u32 | last item's offset u32 | count u16 | (length of the item before | item)* | 0xff
//! zipmap:    count u8 | (length | name | length | spare u8 | value | spare bytes)* | 0xff
//! intset:    width u32 | count u32 | integers
//! ```
//! An item is a string or an integer, which is returned as its digits. A count with all bits set is unknown.
//! Rejects a wrong size, count or end.

use bytes::{Buf as _, Bytes};

const END: u8 = 0xff;
/// First byte of a length that has 4 further ones.
const LONG: u8 = 0xfe;

/// The layout of a packed string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

/// The items of a packed string that are not read yet. Each method returns `None` for damage.
pub(super) struct Items {
    layout: Layout,
    rest: Bytes,
    /// Number of all items, if the header has it.
    count: Option<u64>,
    read: u64,
    /// Bytes of each integer of an intset.
    width: usize,
}

impl Items {
    pub(super) fn open(layout: Layout, bytes: Bytes) -> Option<Self> {
        let len = bytes.len();
        let mut items = Self { layout, rest: bytes, count: None, read: 0, width: 0 };
        items.count = match layout {
            Layout::Listpack | Layout::Ziplist => {
                items.unsigned(4).filter(|stated| *stated == len)?;
                items.take(if layout == Layout::Ziplist { 4 } else { 0 })?;
                Some(items.unsigned(2)? as u64).filter(|count| *count < u16::MAX.into())
            }
            Layout::Zipmap => {
                Some(items.byte()?).filter(|pairs| *pairs < LONG).map(|pairs| 2 * u64::from(pairs))
            }
            Layout::Intset => {
                items.width = items.unsigned(4).filter(|width| [2, 4, 8].contains(width))?;
                Some(items.unsigned(4)? as u64)
            }
        };
        Some(items)
    }

    /// Returns whether another item follows.
    pub(super) fn has_more(&self) -> Option<bool> {
        let is_at_end = match self.layout {
            Layout::Intset => self.rest.is_empty(),
            _ => self.rest == [END][..],
        };
        (!is_at_end || self.count.is_none_or(|count| count == self.read)).then_some(!is_at_end)
    }

    /// Returns the next item, which must exist.
    pub(super) fn item(&mut self) -> Option<Bytes> {
        self.read += 1;
        match self.layout {
            Layout::Listpack => self.of_listpack(),
            Layout::Ziplist => self.of_ziplist(),
            Layout::Zipmap => self.of_zipmap(),
            Layout::Intset => self.signed(self.width),
        }
    }

    /// Returns the next item, which must be an integer.
    pub(super) fn integer(&mut self) -> Option<i64> {
        caskade_kv::parse_integer(&self.item()?)
    }

    fn of_listpack(&mut self) -> Option<Bytes> {
        let (before, first) = (self.rest.len(), self.byte()?);
        let with_next = |items: &mut Self, mask: u8| Some(u16::from_be_bytes([first & mask, items.byte()?]));
        let item = match first {
            0..0x80 => digits(first.into()),
            0x80..0xc0 => self.take((first & 0x3f).into())?,
            // 13 bits, of which the highest is the sign.
            0xc0..0xe0 => digits(((with_next(self, 0x1f)? << 3).cast_signed() >> 3).into()),
            0xe0..0xf0 => with_next(self, 0x0f).and_then(|len| self.take(len.into()))?,
            0xf0 => self.unsigned(4).and_then(|len| self.take(len))?,
            0xf1..=0xf3 => self.signed(usize::from(first - 0xef))?,
            0xf4 => self.signed(8)?,
            _ => return None,
        };
        let (len, mut stated) = (before - self.rest.len(), 0);
        // Some servers begin a length whose bits are all set with a byte of zeros.
        while stated < len {
            stated = stated << 7 | usize::from(self.byte()? & 0x7f);
        }
        (stated == len).then_some(item)
    }

    fn of_ziplist(&mut self) -> Option<Bytes> {
        self.length()?;
        match self.byte()? {
            first @ 0..0x40 => self.take(first.into()),
            first @ 0x40..0x80 => {
                let len = u16::from_be_bytes([first & 0x3f, self.byte()?]);
                self.take(len.into())
            }
            0x80..0xc0 => self.rest.try_get_u32().ok().and_then(|len| self.take(len as usize)),
            0xc0 => self.signed(2),
            0xd0 => self.signed(4),
            0xe0 => self.signed(8),
            0xf0 => self.signed(3),
            0xfe => self.signed(1),
            first @ 0xf1..=0xfd => Some(digits((first - 0xf1).into())),
            _ => None,
        }
    }

    fn of_zipmap(&mut self) -> Option<Bytes> {
        let (len, is_value) = (self.length()?, self.read.is_multiple_of(2));
        let spare = if is_value { self.byte()? } else { 0 };
        let item = self.take(len)?;
        self.take(spare.into()).map(|_| item)
    }

    fn length(&mut self) -> Option<usize> {
        match self.byte()? {
            END => None,
            LONG => self.unsigned(4),
            len => Some(len.into()),
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.try_get_u8().ok()
    }

    fn unsigned(&mut self, width: usize) -> Option<usize> {
        self.rest.try_get_uint_le(width).ok()?.try_into().ok()
    }

    fn signed(&mut self, width: usize) -> Option<Bytes> {
        let unused = 64 - 8 * width;
        Some(digits((self.rest.try_get_uint_le(width).ok()? << unused).cast_signed() >> unused))
    }

    fn take(&mut self, len: usize) -> Option<Bytes> {
        (len <= self.rest.len()).then(|| self.rest.split_to(len))
    }
}

fn digits(number: i64) -> Bytes {
    number.to_string().into()
}

/// A listpack that is being written.
#[derive(Default)]
pub(super) struct Listpack {
    items: Vec<u8>,
    count: usize,
}

impl Listpack {
    pub(super) fn integer(&mut self, number: i64) {
        match (u8::try_from(number), i16::try_from(number), i32::try_from(number)) {
            (Ok(small @ 0..0x80), ..) => self.add(&[small], &[]),
            (_, Ok(number), _) => self.add(&[0xf1], &number.to_le_bytes()),
            (.., Ok(number)) => self.add(&[0xf3], &number.to_le_bytes()),
            _ => self.add(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, text: &[u8]) {
        match text.len() {
            len @ 0..0x40 => self.add(&[0x80 | len as u8], text),
            len @ 0x40..0x1000 => self.add(&(0xe000 | len as u16).to_be_bytes(), text),
            len => self.add(&[&[0xf0][..], &(len as u32).to_le_bytes()].concat(), text),
        }
    }

    fn add(&mut self, first: &[u8], rest: &[u8]) {
        self.items.extend_from_slice(first);
        self.items.extend_from_slice(rest);
        let len = first.len() + rest.len();
        // Redis computes the number of these bytes from the length, with exactly these bounds. Redis 8.8 and
        // Valkey 9.1 begin one later, and so misread such an item in the dumps of older servers, too.
        let further =
            [128, (1 << 14) - 1, (1 << 21) - 1, (1 << 28) - 1].iter().filter(|from| len >= **from).count();
        self.items.push((len >> (7 * further)) as u8);
        self.items.extend((0..further).rev().map(|place| 0x80 | (len >> (7 * place)) as u8));
        self.count += 1;
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let bytes = (self.items.len() + size_of::<u32>() + size_of::<u16>() + 1) as u32;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&bytes.to_le_bytes()[..], &count.to_le_bytes(), &self.items, &[END]].concat()
    }
}
