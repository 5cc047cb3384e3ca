//! Reads the temporary files of a spool.
//!
//! A file has *parts*, each with the records of adjacent points, so a walk reads one part after the other.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use crate::data_file::record_of;
use crate::file_system::FileHandle;
use crate::file_system::passing::read_in_passing;
use crate::format::{Parsed, Salt};
use crate::keydir::position_of;
use crate::record::{Record, Version};

/// Upper bound of the parts in memory. Together they take as much as a round.
pub(super) const LOADED_MAX: usize = 8;

/// A place in a walk: the number of partitions after that of the spool's begin, and an order within it.
pub(super) type Point = (u16, u128);

/// Records of adjacent points, in no order. Each follows the salt of the file that had it.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) first: Point,
    /// Its place in the file.
    pub(super) bytes: Range<u64>,
}

#[derive(Debug, Default)]
pub(super) struct SortedFile {
    /// It has no name, so it vanishes with the process. `None`: there was nothing to copy, or no way to.
    pub(super) file: Option<Arc<dyn FileHandle>>,
    pub(super) parts: Vec<Part>,
}

/// A part in memory.
#[derive(Debug)]
struct LoadedPart {
    /// Its file, and its number there.
    id: (Weak<dyn FileHandle>, usize),
    bytes: Vec<u8>,
    /// Position and version of each record, with its offset; sorted.
    index: Vec<(u64, Version, u32)>,
}

impl LoadedPart {
    /// Reads a part. It ends before a record that cannot be read.
    fn read(file: &Arc<dyn FileHandle>, number: usize, part: &Part) -> Self {
        let mut bytes = vec![0; (part.bytes.end - part.bytes.start) as usize];
        if read_in_passing(&**file, &mut bytes, part.bytes.start).is_err() {
            bytes.clear();
        }
        let mut index = Vec::new();
        let mut at = 0;
        while let Some(record) = parse(&bytes[at..]) {
            index.push((position_of(record.key), record.header.version, at as u32));
            at += size_of::<Salt>() + record.header.record_len() as usize;
        }
        index.sort_unstable();
        Self { id: (Arc::downgrade(file), number), bytes, index }
    }

    fn get(&self, position: u64, version: Option<Version>) -> Option<Record> {
        let place = self.index.partition_point(|it| (it.0, it.1) < (position, version.unwrap_or(0)));
        let is_it = |it: &&(u64, Version, u32)| it.0 == position && version.is_none_or(|own| own == it.1);
        let (.., offset) = self.index.get(place).filter(is_it)?;
        Some(record_of(&parse(&self.bytes[*offset as usize..])?))
    }
}

fn parse(bytes: &[u8]) -> Option<Parsed<'_>> {
    let (salt, record) = bytes.split_first_chunk()?;
    Parsed::parse(record, Salt(u64::from_le_bytes(*salt))).ok()
}

/// The parts in memory, the least recently used first.
#[derive(Debug, Default)]
pub(super) struct LoadedParts(VecDeque<LoadedPart>);

impl LoadedParts {
    /// Returns the record at a position from the part that has this point; without a version, any one.
    pub(super) fn get(
        &mut self,
        sorted: &SortedFile,
        point: Point,
        position: u64,
        version: Option<Version>,
    ) -> Option<Record> {
        let file = sorted.file.as_ref()?;
        let number = sorted.parts.partition_point(|part| part.first <= point).checked_sub(1)?;
        let is_it = |part: &LoadedPart| part.id.1 == number && part.id.0.ptr_eq(&Arc::downgrade(file));
        let part = self.0.iter().position(is_it).and_then(|place| self.0.remove(place));
        self.0.drain(..(self.0.len() + 1).saturating_sub(LOADED_MAX));
        self.0.push_back(part.unwrap_or_else(|| LoadedPart::read(file, number, &sorted.parts[number])));
        self.0.back()?.get(position, version)
    }

    pub(super) fn forget_removed(&mut self) {
        self.0.retain(|part| part.id.0.strong_count() > 0);
    }
}
