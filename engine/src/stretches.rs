//! Divides the records of a data file into stretches that one request reads.
//!
//! The unit of cost is the read of one small record.

use std::ops::Range;

use crate::data_file::{FileSlot, FileTable, Location, Stored};
use crate::keydir::position_of;
use crate::keydir::table::Entry;

/// Bytes whose transfer takes a cloud volume about as long as one further request.
pub(crate) const BYTES_PER_COST: u64 = 64 << 10;
/// Upper bound of the bytes of one read: cloud volumes count a longer one as several requests.
pub(crate) const STRETCH_BYTES_MAX: u32 = 256 << 10;
/// Factor by which a source must be cheaper than the reads of its records.
pub(crate) const GAIN_MIN: u64 = 2;

/// Something that names a record of a file.
pub(crate) trait Extent {
    /// Returns the offsets of the record's bytes.
    fn extent(&self) -> Range<u64>;
}

impl Extent for Entry {
    fn extent(&self) -> Range<u64> {
        let Location { offset, len, .. } = self.location();
        offset.into()..u64::from(offset) + u64::from(len)
    }
}

/// Divides the records of one file, which are sorted by offset, into those that one read covers.
pub(crate) fn stretches<T: Extent>(mut records: &[T]) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let start = records.first()?.extent().start;
        let fits = |record: &&T| record.extent().end - start <= STRETCH_BYTES_MAX.into();
        records.split_off(..records.iter().take_while(fits).count().max(1))
    })
}

/// Returns the offsets of the bytes that one read of a stretch covers.
pub(crate) fn extent_of(stretch: &[impl Extent]) -> Range<u64> {
    let start = stretch.first().map_or(0, |first| first.extent().start);
    start..stretch.iter().map(|record| record.extent().end).max().unwrap_or(0)
}

pub(crate) fn cost_of(stretch: &[impl Extent]) -> u64 {
    let Range { start, end } = extent_of(stretch);
    (end - start).div_ceil(BYTES_PER_COST)
}

/// Returns whether one read of a stretch is much cheaper than those of its records.
pub(crate) fn is_dense(stretch: &[impl Extent]) -> bool {
    GAIN_MIN * cost_of(stretch) <= stretch.len() as u64
}

/// Returns whether a record is the one that an entry means.
pub(crate) fn is_meant(entry: &Entry, stored: &Stored) -> bool {
    stored.header.version == entry.version() && position_of(stored.key()) == entry.position
}

/// Returns the sound records of a stretch. They share the memory of all its bytes.
pub(crate) fn read<'a>(files: &FileTable, stretch: &'a [Entry]) -> impl Iterator<Item = (&'a Entry, Stored)> {
    let records = files.read_dense(&Vec::from_iter(stretch.iter().map(Entry::location)));
    let found = stretch.iter().zip(records.unwrap_or_default());
    found.filter_map(|(entry, stored)| Some((entry, stored.filter(|stored| is_meant(entry, stored))?)))
}

/// Returns whether a sample of these records has one that is outside the page cache.
pub(crate) fn has_cold(files: &FileTable, entries: &[Entry], samples: usize) -> bool {
    entries.iter().step_by(entries.len().div_ceil(samples).max(1)).any(|it| files.is_cold(it.location()))
}

/// Returns the key by which entries have the order of the files.
pub(crate) fn place_of(entry: &Entry) -> (FileSlot, u32) {
    (entry.location().file, entry.location().offset)
}

/// Returns the records of those entries that lie in cold and dense stretches, for as long as `continues`.
/// The entries and the result are sorted by [`place_of`].
pub(crate) fn read_dense(
    files: &FileTable,
    entries: &[Entry],
    continues: impl Fn() -> bool,
) -> Vec<(Entry, Stored)> {
    /// Records of a stretch of which it examines whether they are cold.
    const SAMPLES: usize = 4;
    let all = entries.chunk_by(|a, b| a.location().file == b.location().file).flat_map(stretches);
    let worthy = all.filter(|it| is_dense(it) && has_cold(files, it, SAMPLES)).take_while(|_| continues());
    worthy
        .flat_map(|stretch| read(files, stretch))
        .map(|(entry, stored)| (*entry, stored.detached()))
        .collect()
}
