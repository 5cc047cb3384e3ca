//! The effects of Redis's commands on the bits of a string: SETBIT, BITFIELD and BITOP.
//!
//! Bit 0 is the highest bit of the first byte. Each function returns `None` for arguments that Redis rejects.

/// Bits of Redis's longest string.
const BITS_MAX: usize = 1 << 32;

fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Lengthens a string with zeros, so that it has the bits before `end`.
fn grow(value: &mut Vec<u8>, end: usize) -> Option<()> {
    (end <= BITS_MAX + 64).then(|| value.resize(value.len().max(end.div_ceil(8)), 0))
}

fn set(value: &mut [u8], bit: usize, is_set: bool) -> Option<()> {
    let (byte, mask) = (value.get_mut(bit / 8)?, 0x80 >> (bit % 8));
    *byte = if is_set { *byte | mask } else { *byte & !mask };
    Some(())
}

pub(super) fn setbit(value: &mut Vec<u8>, offset: &[u8], bit: &[u8]) -> Option<()> {
    let offset: usize = number(offset)?;
    grow(value, offset.checked_add(1)?)?;
    set(value, offset, number::<u8>(bit)? == 1)
}

/// An integer within a string.
struct Field {
    offset: usize,
    bits: usize,
    is_signed: bool,
}

impl Field {
    /// Parses a type such as `i5`, and an offset in bits or, after `#`, in fields.
    fn of(kind: &[u8], offset: &[u8]) -> Option<Self> {
        let (sign, bits) = kind.split_first()?;
        let bits: usize = number(bits).filter(|bits| (1..=64).contains(bits))?;
        let offset = match offset.strip_prefix(b"#") {
            Some(fields) => number::<usize>(fields)?.checked_mul(bits)?,
            None => number(offset)?,
        };
        (offset < BITS_MAX).then_some(Self { offset, bits, is_signed: sign.eq_ignore_ascii_case(&b'i') })
    }

    fn read(&self, value: &[u8]) -> i128 {
        let bit = |at: usize| value.get(at / 8).map_or(0, |byte| i128::from(byte >> (7 - at % 8) & 1));
        let raw = (self.offset..self.offset + self.bits).fold(0, |raw, at| raw << 1 | bit(at));
        if self.is_signed && raw >> (self.bits - 1) == 1 { raw - (1 << self.bits) } else { raw }
    }

    /// Writes a number, by the rule for one that does not fit: `wrap`, `sat` or `fail`.
    fn write(&self, value: &mut [u8], number: i128, overflow: &[u8]) -> Option<()> {
        let low = if self.is_signed { -(1 << (self.bits - 1)) } else { 0 };
        let nearest = number.clamp(low, low + (1 << self.bits) - 1);
        let number = match overflow {
            b"fail" if nearest != number => return Some(()),
            b"sat" => nearest,
            _ => number,
        };
        (0..self.bits)
            .try_for_each(|at| set(value, self.offset + at, number >> (self.bits - 1 - at) & 1 == 1))
    }
}

pub(super) fn bitfield(value: &mut Vec<u8>, operations: &[Vec<u8>]) -> Option<()> {
    let (mut words, mut overflow) = (operations.iter(), b"wrap".to_vec());
    while let Some(operation) = words.next().map(|word| word.to_ascii_lowercase()) {
        if operation == b"overflow" {
            overflow = words.next()?.to_ascii_lowercase();
            continue;
        }
        let field = Field::of(words.next()?, words.next()?)?;
        if operation == b"get" {
            continue;
        }
        let operand: i64 = number(words.next()?)?;
        grow(value, field.offset + field.bits)?;
        let result = match operation.as_slice() {
            b"incrby" => field.read(value) + i128::from(operand),
            b"set" if field.is_signed => operand.into(),
            // Redis takes a negative number for a very large one.
            b"set" => operand.cast_unsigned().into(),
            _ => return None,
        };
        field.write(value, result, &overflow)?;
    }
    Some(())
}

/// The bytes of the sources of BITOP at one place.
#[derive(Clone, Copy, Default)]
struct Column {
    first: u8,
    /// Bits that any later source has.
    later: u8,
    /// Bits that several sources have.
    several: u8,
    odd: u8,
    all: u8,
}

/// The sources of a BITOP, one after the other.
#[derive(Default)]
pub(super) struct Bitop {
    columns: Vec<Column>,
    has_first: bool,
}

impl Bitop {
    pub(super) fn add(&mut self, source: &[u8]) {
        self.columns.resize(self.columns.len().max(source.len()), Column::default());
        for (at, column) in self.columns.iter_mut().enumerate() {
            let byte = source.get(at).copied().unwrap_or(0);
            column.several |= byte & (column.first | column.later);
            column.odd ^= byte;
            if self.has_first {
                (column.later, column.all) = (column.later | byte, column.all & byte);
            } else {
                (column.first, column.all) = (byte, byte);
            }
        }
        self.has_first = true;
    }

    pub(super) fn result(&self, operation: &[u8]) -> Option<Vec<u8>> {
        let byte: fn(&Column) -> u8 = match operation.to_ascii_lowercase().as_slice() {
            b"and" => |column| column.all,
            b"or" => |column| column.first | column.later,
            b"xor" => |column| column.odd,
            b"not" => |column| !column.first,
            b"diff" => |column| column.first & !column.later,
            b"diff1" => |column| !column.first & column.later,
            b"andor" => |column| column.first & column.later,
            b"one" => |column| (column.first | column.later) & !column.several,
            _ => return None,
        };
        Some(self.columns.iter().map(byte).collect())
    }
}
