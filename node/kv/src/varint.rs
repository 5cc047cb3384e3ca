//! Unsigned numbers in LEB128, and a reader of bytes that consist of them.

use bytes::Bytes;

/// Appends a number.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Writes a number at `*at`, where there must be room, and moves behind it.
#[inline]
pub(crate) fn put_at(out: &mut [u8], at: &mut usize, mut number: u64) {
    while number >= 0x80 {
        (out[*at], *at, number) = (number as u8 | 0x80, *at + 1, number >> 7);
    }
    (out[*at], *at) = (number as u8, *at + 1);
}

/// Returns the number at `*at`, and moves behind it.
#[inline(always)]
pub(crate) fn take(bytes: &[u8], at: &mut usize) -> Option<u64> {
    let (number, len) = match *bytes.get(*at..)? {
        [low @ ..0x80, ..] => (low.into(), 1),
        [low, high @ ..0x80, ..] => (u64::from(low & 0x7f) | u64::from(high) << 7, 2),
        [low, middle, high @ ..0x80, ..] => {
            (u64::from(low & 0x7f) | u64::from(middle & 0x7f) << 7 | u64::from(high) << 14, 3)
        }
        ref long => take_long(long)?,
    };
    *at = at.wrapping_add(len);
    Some(number)
}

// Apart, so that the short cases are inlined into the loops over a page.
#[inline(never)]
fn take_long(bytes: &[u8]) -> Option<(u64, usize)> {
    let mut number = 0;
    for (place, byte) in bytes.iter().take(u64::BITS.div_ceil(7) as usize).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * place);
        if *byte < 0x80 {
            return Some((number, place + 1));
        }
    }
    None
}

/// Returns texts as one, each after its length.
pub fn pack<'t>(texts: impl Iterator<Item = &'t Bytes>) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        put(&mut out, text.len() as u64);
        out.extend_from_slice(text);
    }
    out
}

/// Returns the texts that [`pack`] was given; `None` for other bytes.
pub fn unpack(packed: &Bytes) -> Option<Vec<Bytes>> {
    let mut reader = Reader::new(packed);
    std::iter::from_fn(|| (!reader.is_at_end()).then(|| reader.counted())).collect()
}

/// The unread bytes of a record. Each method returns `None` if they end too early.
pub(crate) struct Reader<'a> {
    bytes: &'a Bytes,
    at: usize,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a Bytes) -> Self {
        Self { bytes, at: 0 }
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.at >= self.bytes.len()
    }

    pub(crate) fn number(&mut self) -> Option<u64> {
        take(self.bytes, &mut self.at)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let array = *self.bytes.get(self.at..)?.first_chunk()?;
        self.at += N;
        Some(array)
    }

    /// Reads a length, and that many bytes.
    pub(crate) fn counted(&mut self) -> Option<Bytes> {
        self.counted_slice().map(|slice| self.bytes.slice_ref(slice))
    }

    /// Reads like [`Reader::counted`], and shares no ownership.
    #[inline]
    pub(crate) fn counted_slice(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        let end = self.at.checked_add(len)?;
        self.bytes.get(std::mem::replace(&mut self.at, end)..end)
    }

    pub(crate) fn rest(self) -> Bytes {
        self.bytes.slice(self.at..)
    }
}
