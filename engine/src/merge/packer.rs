//! Packs the values of a merge, with a dictionary that it trains on a sample of their live records.

use std::sync::Arc;

use bytes::Bytes;
use zstd::bulk::Compressor;
use zstd::zstd_safe::CParameter;

use super::space;
use crate::core::Core;
use crate::data_file::{Caching, DataFile, Location, Stored};
use crate::format::packed::{DICTIONARY_BYTES_MAX, PACKED_VALUE_BYTES_MAX};
use crate::format::{FileKind, Header, Kind, Parsed, RECORD_HEADER_LEN};
use crate::slots::all_partitions;

/// The default level of zstd. Higher ones gain little on short values.
const LEVEL: i32 = 3;
/// A record is packed if that saves one in so many of its bytes.
const SAVED_SHARE: u64 = 8;
/// Length below which a value cannot pay for the header of its frame.
const VALUE_BYTES_MIN: usize = 24;

/// Expected bytes of a sample.
const SAMPLE_BYTES: u64 = 2 << 20;
/// Limit of the records of a sample, each of which may take a request to the disk.
const SAMPLE_RECORDS_MAX: usize = 2048;
/// Records of a sample that are read at once.
const READ_TOGETHER: usize = 64;
/// One in so many records of a sample measures the gain, and is kept out of the dictionary for that.
const TRIED_EVERY: usize = 4;

/// Bytes of records for each byte of a dictionary, which a file has twice.
const BYTES_PER_DICTIONARY_BYTE: u64 = 64;
/// Length below which a dictionary is not worth its training.
const DICTIONARY_BYTES_MIN: usize = 1 << 10;

/// The compressor of one run.
pub(super) struct Packer {
    compressor: Compressor<'static>,
    pub(super) dictionary: Bytes,
    /// Estimate of the bytes that it saves in the sampled files, less those of its dictionary.
    pub(super) saves_bytes: u64,
}

impl Packer {
    /// Creates the packer for the live records of these files; `None` if a sample shows no gain. Blocks.
    pub(super) fn train(core: &Core, files: &[Arc<DataFile>]) -> Option<Self> {
        let (sample, packable_bytes) = sample(core, files);
        let dictionary_len = packable_bytes.min(space::output_limit(core)) / BYTES_PER_DICTIONARY_BYTE;
        let dictionary = dictionary_of(&sample, DICTIONARY_BYTES_MAX.min(dictionary_len as usize));
        let mut compressor = Compressor::with_dictionary(LEVEL, &dictionary).ok()?;
        // A file has one dictionary, so no frame needs to name it.
        compressor.set_parameter(CParameter::DictIdFlag(false)).ok()?;
        let step = if dictionary.is_empty() { 1 } else { TRIED_EVERY };
        let kind = FileKind::Packed { dictionary_len: dictionary.len() as u32 };
        let mut packer = Self { compressor, dictionary: dictionary.into(), saves_bytes: 0 };
        let mut tried_bytes: u64 = 0;
        let mut saved_bytes: u64 = 0;
        for record in sample.iter().step_by(step).map(Stored::as_parsed) {
            tried_bytes += record.header.record_len();
            saved_bytes += packer.pack(&record).map_or(0, |it| record.value.len() - it.frame.len()) as u64;
        }
        let saves_bytes = (packable_bytes * saved_bytes).checked_div(tried_bytes)?;
        packer.saves_bytes = saves_bytes.saturating_sub(2 * kind.dictionary_record_len());
        (packer.saves_bytes > 0).then_some(packer)
    }

    /// Packs a record; `None` if it stays as it is.
    pub(super) fn pack<'a>(&mut self, record: &Parsed<'a>) -> Option<Packed<'a>> {
        if !is_packable(record) {
            return None;
        }
        let frame = self.compressor.compress(record.value).ok()?;
        let saved = record.value.len().checked_sub(frame.len())?;
        let value_len = record.header.value_len - saved as u32;
        let header = Header { kind: Kind::Packed, value_len, ..record.header };
        let packed = Packed { header, key: record.key, frame };
        (saved as u64 * SAVED_SHARE >= record.header.record_len()).then_some(packed)
    }
}

/// A record whose value was packed.
pub(super) struct Packed<'a> {
    header: Header,
    key: &'a [u8],
    frame: Vec<u8>,
}

impl Packed<'_> {
    pub(super) fn as_parsed(&self) -> Parsed<'_> {
        Parsed { header: self.header, key: self.key, value: &self.frame }
    }
}

fn is_packable(record: &Parsed<'_>) -> bool {
    record.header.kind == Kind::Value
        && (VALUE_BYTES_MIN..=PACKED_VALUE_BYTES_MAX).contains(&record.value.len())
}

/// Returns a dictionary of at most this length; an empty one if the sample is too small for it.
fn dictionary_of(sample: &[Stored], len: usize) -> Vec<u8> {
    if len < DICTIONARY_BYTES_MIN {
        return Vec::new();
    }
    let untried = sample.chunks(TRIED_EVERY).flat_map(|records| records.iter().skip(1));
    let values: Vec<&[u8]> = untried.map(|record| record.as_parsed().value).collect();
    zstd::dict::from_samples(&values, len).unwrap_or_default()
}

/// Returns a uniform sample of the live records of these files that may be packed, and an estimate of the
/// bytes of all of them. Positions are hashes, so the lowest ones of each partition are such a sample.
fn sample(core: &Core, files: &[Arc<DataFile>]) -> (Vec<Stored>, u64) {
    let live_bytes: u64 = files.iter().map(|file| core.keydir.figures().of(file.slot).live_bytes).sum();
    if live_bytes == 0 {
        return (Vec::new(), 0);
    }
    let mut last_position = (u64::MAX / live_bytes).saturating_mul(SAMPLE_BYTES);
    // The length of the key is not known yet.
    let lens = RECORD_HEADER_LEN + VALUE_BYTES_MIN..=PACKED_VALUE_BYTES_MAX + usize::from(u16::MAX);
    let mut places: Vec<(u64, Location)> = Vec::new();
    for partition in all_partitions() {
        let mut next = (core.keydir.stats(partition).live_keys > 0).then_some(0);
        while let Some(from) = next.filter(|from| *from <= last_position) {
            next = core.keydir.step(partition, from, |entry| {
                let at = entry.location();
                let is_wanted = entry.position <= last_position
                    && !entry.is_tombstone()
                    && lens.contains(&(at.len as usize))
                    && files.iter().any(|file| file.slot == at.file);
                places.extend(is_wanted.then_some((entry.position, at)));
            });
        }
    }
    places.sort_unstable_by_key(|(position, _)| *position);
    if let Some((position, _)) = places.get(SAMPLE_RECORDS_MAX) {
        last_position = *position;
    }
    let places = Vec::from_iter(places.into_iter().take(SAMPLE_RECORDS_MAX).map(|(_, at)| at));
    core.options.budget.take(places.iter().map(|at| u64::from(at.len)).sum());
    let together = places.chunks(READ_TOGETHER).take_while(|_| !core.merges.stopped());
    let read = together.flat_map(|places| core.files.read_all(places, Caching::Background)).flatten();
    let sample = Vec::from_iter(read.filter(|it| is_packable(&it.as_parsed())).map(|it| it.detached()));
    let sample_bytes: u64 = sample.iter().map(|record| record.header.record_len()).sum();
    let all_bytes = u128::from(sample_bytes) * u128::from(u64::MAX) / u128::from(last_position.max(1));
    (sample, all_bytes.min(live_bytes.into()) as u64)
}
