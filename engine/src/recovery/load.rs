//! Fills the keydir from the hints of all files, one block of partitions at a time.
//!
//! A record needs five times the memory of its entry while it is loaded. So a partition that has much of the
//! store is loaded in passes, each with a range of positions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Source, THREADS, in_parallel};
use crate::data_file::{DataFile, Location};
use crate::directory::Directory;
use crate::error::OpenError;
use crate::format::Bad;
use crate::format::hint::{HintEntry, SectionHead, section_entries};
use crate::hints::hint_file::HintSource;
use crate::keydir::table::{Entry, Fingerprint};
use crate::keydir::{Keydir, Sorted, position_of};
use crate::slots::{PARTITIONS, Partition};
use crate::spaces::space_of;

/// Approximate memory of one block's sections.
const BLOCK_BYTES: u64 = 32 << 20;
/// Bytes of sections up to which one thread loads them all: starting others would take longer.
const ONE_BLOCK_BYTES_MAX: u64 = 32 << 10;

/// Part of `max_file_size` that a pass loads. A start needs the memory for the hints of such a file anyway.
const PASS_FILE_PARTS: u64 = 16;
/// Bytes of sections that a pass may always load.
const PASS_BYTES: u64 = 2 << 20;
/// Upper bound of the passes of one partition. Each reads all its sections. A partition that would need more
/// loads more in each.
const PASSES_MAX: u64 = 32;

/// The sections of a block, by file.
type Block = Vec<Vec<(SectionHead, Vec<u8>)>>;

/// A record of a partition, with the index of its source.
pub(crate) struct Found<'a> {
    position: u64,
    pub(crate) entry: HintEntry<'a>,
    pub(crate) source: usize,
}

/// Result of loading one block.
enum BlockLoaded {
    /// The highest version in the block.
    Whole(u64),
    /// Indices of the files whose hints are invalid.
    BadHints(Vec<usize>),
}

/// Loads all partitions. Returns the highest version of all records or, inside `Ok`, the indices of the files
/// whose hint is invalid. In that case the loaded content is invalid too.
pub(super) fn load(
    directory: &Directory,
    keydir: &Keydir,
    sources: &[Source],
    max_file_size: u64,
) -> Result<Result<u64, BTreeSet<usize>>, OpenError> {
    // An attempt that met a bad hint may have counted already.
    sources.iter().for_each(|source| source.file.saved_bytes.store(0, Ordering::Relaxed));
    let bytes: u64 = sources.iter().map(|source| source.hint.bytes()).sum();
    let pass_bytes = PASS_BYTES.max(max_file_size / PASS_FILE_PARTS).max(bytes / (2 * PASSES_MAX));
    let passes_of = |partition: usize| {
        let own: u64 = sources.iter().map(|source| source.hint.bytes_of(partition)).sum();
        (own / pass_bytes).next_power_of_two().min(PASSES_MAX)
    };
    let passes = Vec::from_iter((0..PARTITIONS.into()).map(passes_of));
    let mut blocks = Vec::new();
    for block in blocks_of(bytes) {
        // All threads together hold the memory of one block.
        let step = if bytes > PASS_BYTES { block.len().div_ceil(*THREADS) } else { block.len() };
        let partitions = Vec::from_iter(block);
        let runs =
            partitions.chunk_by(|a, b| passes[*a] == 1 && passes[*b] == 1).flat_map(|run| run.chunks(step));
        blocks.extend(runs.map(|run| run[0]..run[0] + run.len()));
    }
    let loaded = in_parallel(blocks.len(), |block| {
        let partitions = blocks[block].clone();
        match passes[partitions.start] {
            1 => load_block(directory, keydir, sources, partitions),
            passes => Ok(load_in_passes(directory, keydir, sources, partitions.start, passes)),
        }
    })?;
    let mut highest_version = 0;
    let mut bad = BTreeSet::new();
    for block in loaded {
        match block {
            BlockLoaded::Whole(version) => highest_version = highest_version.max(version),
            BlockLoaded::BadHints(indices) => bad.extend(indices),
        }
    }
    Ok(if bad.is_empty() { Ok(highest_version) } else { Err(bad) })
}

/// Returns the partitions in blocks, for this many bytes of sections in total.
pub(crate) fn blocks_of(bytes: u64) -> Vec<Range<usize>> {
    let least = if bytes > ONE_BLOCK_BYTES_MAX { 16 } else { 1 };
    let blocks = (bytes / BLOCK_BYTES + 1).next_power_of_two().clamp(least, PARTITIONS.into()) as usize;
    let step = usize::from(PARTITIONS) / blocks;
    (0..blocks).map(|block| block * step..(block + 1) * step).collect()
}

fn load_block(
    directory: &Directory,
    keydir: &Keydir,
    sources: &[Source],
    partitions: Range<usize>,
) -> Result<BlockLoaded, OpenError> {
    let mut block: Block = Vec::with_capacity(sources.len());
    let mut bad = Vec::new();
    for source in sources {
        match source.hint.read(&**directory.file_system(), partitions.clone()) {
            Ok(sections) => block.push(sections),
            Err(error) => {
                tracing::warn!(%error, "cannot read a hint file; scanning its data file");
                bad.push(source.index);
                block.push(Vec::new());
            }
        }
    }
    let mut highest_version = 0;
    for (at, partition) in partitions.enumerate() {
        match load_partition(keydir, sources, &block, at, partition as Partition, Keydir::load) {
            Ok(version) => highest_version = highest_version.max(version),
            Err(indices) => bad.extend(indices),
        }
    }
    Ok(if bad.is_empty() { BlockLoaded::Whole(highest_version) } else { BlockLoaded::BadHints(bad) })
}

/// Loads one partition. `passes` is a power of two.
fn load_in_passes(
    directory: &Directory,
    keydir: &Keydir,
    sources: &[Source],
    partition: usize,
    passes: u64,
) -> BlockLoaded {
    let mut highest_version = 0;
    for pass in 0..passes {
        let is_wanted = |key: &[u8]| position_of(key) >> (u64::BITS - passes.ilog2()) == pass;
        let mut block = Block::new();
        let mut bad = Vec::new();
        for source in sources {
            match source.hint.read_part(&**directory.file_system(), partition, is_wanted) {
                Ok(part) => block.push(vec![part]),
                Err(error) => {
                    tracing::warn!(%error, "cannot read a hint file; scanning its data file");
                    bad.push(source.index);
                }
            }
        }
        if !bad.is_empty() {
            return BlockLoaded::BadHints(bad);
        }
        let store = if pass == 0 { Keydir::load } else { Keydir::load_more };
        match load_partition(keydir, sources, &block, 0, partition as Partition, store) {
            Ok(version) => highest_version = highest_version.max(version),
            Err(bad) => return BlockLoaded::BadHints(bad),
        }
    }
    BlockLoaded::Whole(highest_version)
}

/// Loads the newest record of each key into the keydir. Returns the highest version of any record.
fn load_partition(
    keydir: &Keydir,
    sources: &[Source],
    block: &Block,
    at: usize,
    partition: Partition,
    store: impl Fn(&Keydir, Partition, &Sorted, u64, Vec<Box<[u8]>>),
) -> Result<u64, Vec<usize>> {
    let mut found = Vec::new();
    let mut bad = Vec::new();
    for (index, (source, sections)) in sources.iter().zip(block).enumerate() {
        let Some((head, bytes)) = sections.get(at) else { continue };
        let before = found.len();
        let collected = collect(&source.hint, head, bytes, index, &mut found);
        let bounds = found.iter().skip(before).filter_map(|found| found.entry.bound);
        source.file.raise_bound(bounds.max().unwrap_or(0));
        if source.file.kind.is_packed() {
            let saved = found.iter().skip(before).map(|found| u64::from(found.entry.saved_bytes));
            source.file.saved_bytes.fetch_add(saved.sum(), Ordering::Relaxed);
        }
        if let Err(reason) = collected {
            let file = source.file.path.display();
            match reason {
                // The checksum of its section holds.
                Bad::Kind(_) => {
                    tracing::info!(%file, "a newer release wrote a hint file; scanning its data file")
                }
                _ => tracing::warn!(%file, %reason, "a hint file is damaged; scanning its data file"),
            }
            bad.push(source.index);
        }
    }
    if !bad.is_empty() {
        return Err(bad);
    }
    let highest_version = found.iter().map(|found| found.entry.version).max().unwrap_or(0);
    let era = keydir.era(partition);
    found.retain(|found| found.entry.era == era);
    let highest_of_era = found.iter().map(|found| found.entry.version).max().unwrap_or(0);
    let mut entries = Sorted::from(Vec::with_capacity(found.len()));
    let mut keys = Vec::new();
    for (newest, older) in newest_of_each_key(&mut found, |found| id_of(sources, found)) {
        let Some(entry) = keydir_entry(sources, newest) else { continue };
        match newest.entry.bound {
            Some(bound) => older.iter().for_each(|older| lower_reach(sources, older, bound)),
            None if keydir.orders(newest.entry.key) => keys.push(newest.entry.key.into()),
            None => {}
        }
        entries.push(space_of(newest.entry.key), entry, newest.entry.expiry_ms);
    }
    store(keydir, partition, &entries, highest_of_era, keys);
    Ok(highest_version)
}

/// Returns the newest record of each key, with its other records. Equal versions are copies of the same
/// record: then the copy in the file with the highest id is chosen, because a merge may be removing the
/// others.
pub(crate) fn newest_of_each_key<'f, 'a>(
    found: &'f mut [Found<'a>],
    file_id_of: impl Fn(&Found<'a>) -> u64,
) -> impl Iterator<Item = (&'f Found<'a>, &'f [Found<'a>])> {
    found.sort_unstable_by(|a, b| {
        let rank = |found: &Found<'a>| (found.entry.version, file_id_of(found));
        a.position
            .cmp(&b.position)
            .then_with(|| a.entry.key.cmp(b.entry.key))
            .then_with(|| rank(b).cmp(&rank(a)))
    });
    found.chunk_by(|a, b| a.entry.key == b.entry.key).filter_map(<[_]>::split_first)
}

/// Adds the records of a section to `found`.
pub(crate) fn collect<'a>(
    hint: &HintSource,
    head: &SectionHead,
    bytes: &'a [u8],
    source: usize,
    found: &mut Vec<Found<'a>>,
) -> Result<(), Bad> {
    for entry in section_entries(head, bytes)? {
        let entry = entry?;
        if !hint.allows(&entry) {
            return Err(Bad::Fields);
        }
        found.push(Found { position: position_of(entry.key), entry, source });
    }
    Ok(())
}

fn file_of<'a>(sources: &'a [Source], found: &Found<'_>) -> Option<&'a Arc<DataFile>> {
    sources.get(found.source).map(|source| &source.file)
}

fn id_of(sources: &[Source], found: &Found<'_>) -> u64 {
    file_of(sources, found).map_or(0, |file| file.id)
}

fn keydir_entry(sources: &[Source], found: &Found<'_>) -> Option<Entry> {
    let HintEntry { version, offset, bound, expires, .. } = found.entry;
    let at = Location { file: file_of(sources, found)?.slot, offset, len: found.entry.plain_len() };
    let entry = Entry::new(found.position, version, at, bound.is_some()).with_expiry(expires);
    Some(entry.with_fingerprint(Fingerprint::of(found.entry.key)))
}

/// Lowers the reach of a file that holds an older record of a tombstone's key, if its id is above the
/// tombstone's bound.
fn lower_reach(sources: &[Source], older: &Found<'_>, bound: u64) {
    if let Some(file) = file_of(sources, older).filter(|file| file.id > bound) {
        file.lower_reach(bound);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::options::Options;
    use crate::record::Record;
    use crate::replicated::Store;
    use crate::slots::partition_of;

    #[test]
    fn partition_that_is_loaded_in_passes_is_as_it_was_also_with_a_damaged_hint() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options { background: false, max_file_size: 4 << 20, ..Options::new(directory.path()) };
        let record = |version: u64| Record {
            key: format!("{{a}}{:01000}", version % 7_001).into(),
            version,
            expiry_ms: u64::from(version % 5 == 1) << 60,
            user_flags: 0,
            value: (!version.is_multiple_of(5)).then(Bytes::new),
        };
        let last = 5 * PASS_BYTES / 1_000;
        let (store, _) = Store::open(options.clone()).unwrap();
        for records in Vec::from_iter((1..=last).map(record)).chunks(500) {
            store.apply(records.to_vec()).unwrap();
        }
        let stats = store.partition_stats(partition_of(b"{a}"));
        drop(store);
        let reopen = || {
            let (store, recovery) = Store::open(options.clone()).unwrap();
            assert_eq!(store.partition_stats(partition_of(b"{a}")), stats);
            assert!((last - 7_000..=last).map(record).all(|it| store.read(&it.key).unwrap() == Some(it)));
            recovery.scanned_files
        };
        reopen();
        assert_eq!(reopen(), 1);
        let mut paths = std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
        let hint = paths.find(|path| path.extension().is_some_and(|it| it == "hint")).unwrap();
        let mut bytes = std::fs::read(&hint).unwrap();
        bytes[1 << 20] ^= 1;
        std::fs::write(hint, bytes).unwrap();
        assert_eq!(reopen(), 2);
    }
}
