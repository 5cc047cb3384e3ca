//! BITOP on the strings of a [`Stage`].
//!
//! The sources are read one at a time, so that memory does not grow with their number.

use caskade_commands::string::bit_sets::SetOperation;
use caskade_commands::string::bits::bitwise;
use caskade_kv::Bitwise::{self, Not};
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
        if let Some(how) = SetOperation::named(operation.as_bytes()) {
            return how.apply(keys.iter().map(|key| self.read(key))).map(Some);
        }
        let first = self.read(first)?;
        match bitwise(operation.as_bytes()) {
            Some(Not) => Ok(Some(combine_bits(Not, &[&first]))),
            how => how.map(|how| self.fold(how, first, later)).transpose(),
        }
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
}
