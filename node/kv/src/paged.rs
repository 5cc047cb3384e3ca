//! The actions on a string in pages. Each is evaluated on the bytes that it touches, as if they were a plain
//! string, so that there is one definition of its meaning. [`edit`] does the same for a string in memory.

#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use caskade_engine::spaces::TreeId;

use crate::collection::string::{PAGED, Paged};
pub use crate::collection::string::{is_paged, len, plain_flags, whole};
use crate::collection::{Source, Writes};
use crate::effects::Evaluated;
use crate::{
    Action, ActionError, At, BitRange, BitRangeUnit, Effect, Entry, Field, Flaw, NewEntry, Outcome, Stop,
    bits, sized,
};

/// Length above which a string gets pages when it is changed in part. A HyperLogLog is shorter.
const PLAIN_BYTES_MAX: u64 = 16 << 10;
/// Bytes that a count or a search of bits reads at a time.
const SEARCHED_BYTES: u64 = 64 << 10;

/// Returns whether an action on this live record reads or writes the pages of a string. `may_divide` returns
/// whether a plain string may get pages.
#[inline]
pub fn needs_pages(action: &Action, live: Option<&Entry>, may_divide: impl FnOnce() -> bool) -> bool {
    let (user_flags, value) = live.map_or((0, &[][..]), |entry| (entry.user_flags, &entry.value[..]));
    let action = match action {
        Action::IfVersion(version, inner) if live.is_some_and(|entry| entry.version == *version) => inner,
        action => action,
    };
    if user_flags & PAGED != 0 {
        return is_paged(user_flags) && (!action.takes_any_type() || *action == Action::ReadWhole);
    }
    let end = match action {
        Action::SetBit(offset, set)
            if offset / 8 >= value.len() as u64 || bits::bit(value, *offset) != *set =>
        {
            offset / 8 + 1
        }
        Action::SetRange { offset, value } if !value.is_empty() => offset.saturating_add(value.len() as u64),
        Action::Extend { value: added, before: false, .. } if live.is_some() => {
            (value.len() + added.len()) as u64
        }
        Action::Fields(fields) if action.writes() => end_of(fields),
        _ => return false,
    };
    end.max(value.len() as u64) > sized(PLAIN_BYTES_MAX, 64) && may_divide()
}

fn end_of(fields: &[Field]) -> u64 {
    fields.iter().filter(|field| field.writes()).map(Field::end_bytes).max().unwrap_or(0)
}

/// Evaluates an action that [`needs_pages`]. Returns the effect on its key with the answer, and the further
/// records.
pub(crate) fn evaluate(
    (key, action): (&Bytes, &Action),
    live: Option<&Entry>,
    at: &At,
    source: &dyn Source,
    new_id: impl FnOnce() -> TreeId,
) -> Result<(Evaluated, Writes), Stop> {
    let action = if let Action::IfVersion(_, inner) = action { inner } else { action };
    let mut like =
        live.cloned().unwrap_or(Entry { value: Bytes::new(), user_flags: 0, expiry_ms: 0, version: 0 });
    let string = if is_paged(like.user_flags) {
        Paged::open(key, &like.clone().into(), source)?
    } else {
        like.expiry_ms *= u64::from(!Flaw::PagingDropsExpiry.is_planted());
        Paged::of(key, &like.value, source)?
    };
    like.user_flags = plain_flags(like.user_flags);
    let mut parts = Parts { string, like, at, is_changed: false };
    let outcome = match parts.evaluate(action) {
        Ok(Some(outcome)) => outcome,
        Ok(None) => return Ok((parts.evaluate_whole(action)?, Writes::new())),
        Err(Error::Action(error)) => return Ok((Err(error), Writes::new())),
        Err(Error::Stop(stop)) => return Err(stop),
    };
    if !parts.is_changed {
        return Ok((Ok((Effect::Nothing, outcome)), Writes::new()));
    }
    let mut writes = parts.string.finish((parts.like.user_flags, parts.like.expiry_ms), new_id);
    Ok((Ok((writes.remove(0).1.into(), outcome)), writes))
}

/// Applies SETBIT, SETRANGE, APPEND or BITFIELD to a string in memory, without a copy of its other bytes.
/// Returns whether the action is one of these and has succeeded; if not, a part of it may be applied.
pub fn edit(action: &Action, string: &mut Vec<u8>, at: &At) -> bool {
    let like = Entry { value: Bytes::new(), user_flags: 0, expiry_ms: 0, version: 0 };
    matches!(Parts { string, like, at, is_changed: false }.evaluate(action), Ok(Some(_)))
}

/// A string whose parts are read and written without the rest.
trait Text {
    fn len(&self) -> u64;

    /// Returns those bytes of a range that the string has.
    fn read(&self, range: Range<u64>) -> Result<Bytes, Stop>;

    /// Overwrites bytes. The string grows with zeros as needed.
    fn write(&mut self, offset: u64, part: &[u8]) -> Result<(), Stop>;
}

impl Text for Paged<'_> {
    fn len(&self) -> u64 {
        Paged::len(self)
    }

    fn read(&self, range: Range<u64>) -> Result<Bytes, Stop> {
        Paged::read(self, range)
    }

    fn write(&mut self, offset: u64, part: &[u8]) -> Result<(), Stop> {
        Paged::write(self, offset, part)
    }
}

impl Text for &mut Vec<u8> {
    fn len(&self) -> u64 {
        Vec::len(self) as u64
    }

    fn read(&self, range: Range<u64>) -> Result<Bytes, Stop> {
        let end = range.end.min(Text::len(self));
        Ok(Bytes::copy_from_slice(&self[range.start.min(end) as usize..end as usize]))
    }

    fn write(&mut self, offset: u64, part: &[u8]) -> Result<(), Stop> {
        let end = offset as usize + part.len();
        self.resize(Vec::len(self).max(end), 0);
        self[offset as usize..end].copy_from_slice(part);
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Action(#[from] ActionError),
    #[error(transparent)]
    Stop(#[from] Stop),
}

/// The evaluation of one action.
struct Parts<'a, T> {
    string: T,
    /// The key's record, with the flags that clients see.
    like: Entry,
    at: &'a At,
    is_changed: bool,
}

impl<T: Text> Parts<'_, T> {
    /// Returns `None` if the action has to see the whole string.
    fn evaluate(&mut self, action: &Action) -> Result<Option<Outcome>, Error> {
        let len = self.string.len();
        Ok(Some(match *action {
            Action::ReadBit(offset) => self.on(offset / 8..offset / 8 + 1, &Action::ReadBit(offset % 8))?,
            Action::SetBit(offset, set) => {
                self.on(offset / 8..offset / 8 + 1, &Action::SetBit(offset % 8, set))?
            }
            Action::SetRange { offset, ref value } => {
                self.on(offset..offset, &Action::SetRange { offset: 0, value: value.clone() })?;
                Outcome::Integer(self.string.len().cast_signed())
            }
            Action::Extend { before: false, .. } => {
                self.on(len..len, action)?;
                Outcome::Wrote { version: self.at.version, len: self.string.len() }
            }
            Action::Fields(ref fields) => {
                let mut numbers = Vec::with_capacity(fields.len());
                for field in fields {
                    let one = Action::Fields(vec![Field { offset: field.offset % 8, ..*field }]);
                    if let Outcome::Integers(number) = self.on(field.offset / 8..field.end_bytes(), &one)? {
                        numbers.extend(number);
                    }
                }
                Outcome::Integers(numbers)
            }
            Action::ReadRange(first, last) => {
                let range = bits::places(first, last, len).map_or(0..0, |(first, last)| first..last + 1);
                Outcome::Value(Some(self.string.read(range)?))
            }
            Action::CountBits(range) => {
                let mut count = 0;
                for (bytes, within) in pieces(bits::bits_of(len, range, bits::places)) {
                    count += bits::count(&self.string.read(bytes)?, Some(within));
                }
                Outcome::Integer(count.cast_signed())
            }
            Action::FindBit { bit, range, bounded } => {
                let ends = bits::bits_of(len, range, bits::clamped);
                for (bytes, within) in pieces(ends) {
                    if let Some(found) =
                        bits::find(&self.string.read(bytes.clone())?, bit, Some(within), true)
                    {
                        return Ok(Some(Outcome::Integer((8 * bytes.start + found).cast_signed())));
                    }
                }
                Outcome::Integer(
                    ends.filter(|_| !bit && !bounded).map_or(-1, |(_, last)| last.cast_signed() + 1),
                )
            }
            _ => return Ok(None),
        }))
    }

    /// Evaluates an action on these bytes, and writes what it makes of them in their place.
    fn on(&mut self, range: Range<u64>, action: &Action) -> Result<Outcome, Error> {
        let at = At { value_bytes_max: self.at.value_bytes_max.saturating_sub(range.start), ..*self.at };
        let part = Entry { value: self.string.read(range.clone())?, ..self.like };
        let (effect, outcome) = crate::evaluate(action, Some(&part), &at)?;
        if let Effect::Write { value, user_flags, .. } = effect {
            self.string.write(range.start, &value)?;
            (self.like.user_flags, self.is_changed) = (user_flags, true);
        }
        Ok(outcome)
    }

    fn evaluate_whole(self, action: &Action) -> Result<Evaluated, Stop> {
        let whole = Entry { value: self.string.read(0..u64::MAX)?, ..self.like };
        Ok(crate::evaluate(action, Some(&whole), self.at).map(|(effect, outcome)| match effect {
            // Only its expiry or its marks change.
            Effect::Write { value, user_flags, expiry_ms } if std::ptr::eq(&value[..], &whole.value[..]) => (
                Some(NewEntry { value: self.like.value, user_flags: user_flags | PAGED, expiry_ms }).into(),
                outcome,
            ),
            effect => (effect, outcome),
        }))
    }
}

/// Divides the bits from a first to a last one. Returns the bytes of each piece, and the bits among them.
fn pieces(ends: Option<(u64, u64)>) -> impl Iterator<Item = (Range<u64>, BitRange)> {
    let piece_bytes = sized(SEARCHED_BYTES, 50);
    ends.into_iter().flat_map(move |(first, last)| {
        (first / 8..=last / 8).step_by(piece_bytes as usize).map(move |byte| {
            let [start, end] = [first, last].map(|bit| bit.saturating_sub(8 * byte).cast_signed());
            (byte..(byte + piece_bytes).min(last / 8 + 1), BitRange { start, end, unit: BitRangeUnit::Bit })
        })
    })
}
