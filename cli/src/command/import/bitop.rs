//! BITOP on the strings of a [`Stage`]. The operations that only Redis 8 has are composed of the nodes' four.
//!
//! The sources are read one at a time, so that memory does not grow with their number.

use caskade_commands::bits::bitwise;
use caskade_kv::Bitwise::{self, And, Not, Or, Xor};
use caskade_kv::combine_bits;

use super::stage::{Content, Stage, strings};

/// The strings of one database.
pub(super) struct Sources<'a> {
    pub(super) stage: &'a Stage,
    pub(super) database: u64,
    /// The content of a source that is unknown, which makes the result unknown.
    pub(super) unknown: Option<Content>,
}

impl Sources<'_> {
    /// Returns the result of an operation, by its lower-case name; `None` if there is no such operation.
    pub(super) fn combine(&mut self, operation: &str, keys: &[Vec<u8>]) -> anyhow::Result<Option<Vec<u8>>> {
        let Some((first, later)) = keys.split_first() else { return Ok(None) };
        let first = self.read(first)?;
        Ok(Some(match (bitwise(operation.as_bytes()), operation) {
            (Some(Not), _) => combine_bits(Not, &[&first]),
            (Some(how), _) => self.fold(how, first, later)?,
            (None, "diff") => without(&first, &self.fold(Or, Vec::new(), later)?),
            (None, "diff1") => without(&self.fold(Or, Vec::new(), later)?, &first),
            (None, "andor") => combine_bits(And, &[&first, &self.fold(Or, Vec::new(), later)?]),
            (None, "one") => self.in_one_only(first, later)?,
            (None, _) => return Ok(None),
        }))
    }

    fn read(&mut self, key: &[u8]) -> anyhow::Result<Vec<u8>> {
        let Some(entry) = self.stage.get(self.database, key)? else { return Ok(Vec::new()) };
        match entry.content {
            Content::String(value) => return Ok(value),
            Content::Paged(head) => return strings::whole(&self.stage.spill, head, entry.user_flags),
            content @ Content::Unknown(_) => self.unknown = Some(content),
            // The command has succeeded, so a value of another type was emptied before.
            _ => {}
        }
        Ok(Vec::new())
    }

    fn fold(&mut self, how: Bitwise, first: Vec<u8>, later: &[Vec<u8>]) -> anyhow::Result<Vec<u8>> {
        later.iter().try_fold(first, |result, key| Ok(combine_bits(how, &[&result, &self.read(key)?])))
    }

    /// Returns the bits that exactly one source has.
    fn in_one_only(&mut self, first: Vec<u8>, later: &[Vec<u8>]) -> anyhow::Result<Vec<u8>> {
        let mut in_any = first;
        let mut in_several = Vec::new();
        for key in later {
            let source = self.read(key)?;
            in_several = combine_bits(Or, &[&in_several, &combine_bits(And, &[&in_any, &source])]);
            in_any = combine_bits(Or, &[&in_any, &source]);
        }
        Ok(without(&in_any, &in_several))
    }
}

/// Returns the bits of `value` that `other` lacks. NOT would not do: it ends where `other` ends.
fn without(value: &[u8], other: &[u8]) -> Vec<u8> {
    combine_bits(Xor, &[value, &combine_bits(And, &[value, other])])
}
