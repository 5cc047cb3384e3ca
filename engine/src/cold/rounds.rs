//! Lets a reader take the changes of many partitions in *rounds*, each from few stretches of the files.
//!
//! A partition has a thousandth of each file, so a reader of one partition after the other needs a request
//! for each record. But the files have the records of a partition mostly in the order of their versions. So
//! the next changes of all partitions lie together, as long as no partition runs ahead of the others.
//!
//! Invariant: a round only advises. Its reader gets pages like any other.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::core::Core;
use crate::data_file::FileSlot;
use crate::keydir::table::Entry;
use crate::read_ahead::rounds::Round;
use crate::record::Version;
use crate::slots::Partition;
use crate::stretches::{STRETCH_BYTES_MAX, place_of, read_dense};

/// Upper bound of the memory of one round.
const ROUND_BYTES_MAX: u64 = 64 << 20;
/// Its lower bound.
const ROUND_BYTES_MIN: u64 = 4 << 20;
/// Cacheable bytes for each byte of a round.
const CACHEABLE_PER_BYTE: u64 = 16;
/// Memory of a kept record beside its bytes.
const RECORD_OVERHEAD_BYTES: u64 = 160;
/// Upper bound of the areas of one round: about a second of a cloud volume.
const AREAS_MAX: usize = 512;
/// Lower bound of the changes that are listed of a partition, for one whose records lie side by side.
const LISTED_MIN: u64 = 64;
/// Factor by which an area may have fewer listed records than a usual one, and still be chosen.
const SPARSE_FACTOR: usize = 4;
/// Time after which the listing ends, and again the reading, because a client waits.
const STAGE_MAX: Duration = Duration::from_secs(3);

/// The part of one partition in a round.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Portion {
    /// Number of the changes that the reader should take now.
    pub changes: u64,
    /// The highest version of the partition.
    pub newest: Version,
    /// Number of all its records, tombstones included.
    pub records: u64,
}

/// Chooses the next round of a reader that has these partitions up to these versions, and reads its cold
/// records. Returns `None` if the store fits into the page cache. Blocks.
pub(crate) fn next_round(core: &Core, asked: &[(Partition, Version)]) -> Option<Vec<Portion>> {
    let cacheable = core.files.cacheable_bytes_if_exceeded()?;
    let bytes = match core.directory.file_system().models_cache() {
        // The small stores of tests need several rounds, too.
        true => cacheable.max(1),
        false => bytes_ahead(core),
    };
    let _making = core.rounds.making.lock();
    core.rounds.make_room(asked);
    let mut portions = Vec::from_iter(asked.iter().map(|(partition, _)| {
        let stats = core.keydir.stats(*partition);
        Portion { changes: 0, newest: stats.highest_version, records: stats.live_keys + stats.tombstones }
    }));
    // The searches that it has ended are kept, so the reader's next call gets further.
    let Some(mut listed) = list(core, asked, &portions, bytes) else { return Some(portions) };
    let counts = choose(&listed, bytes);
    let mut end = None;
    for (((portion, entries), count), (partition, _)) in
        portions.iter_mut().zip(&mut listed).zip(counts).zip(asked)
    {
        // A page shows the reader that nothing is left, or leads it past records that were replaced.
        portion.changes = if entries.is_empty() { LISTED_MIN } else { count as u64 };
        entries.truncate(count);
        end = entries.last().map(|last| (*partition, last.version())).or(end);
    }
    if let Some(end) = end {
        let mut entries = Vec::from_iter(listed.into_iter().flatten());
        entries.sort_unstable_by_key(place_of);
        core.rounds.keep(Round { records: read_dense(&core.files, &entries, in_time(core)), end });
    }
    Some(portions)
}

/// Returns the memory for the values that a walk reads ahead.
pub(crate) fn bytes_ahead(core: &Core) -> u64 {
    let is_short = core.merges.memory_short.load(Ordering::Relaxed);
    let share = if is_short { 0 } else { core.files.cacheable_bytes() / CACHEABLE_PER_BYTE };
    share.clamp(ROUND_BYTES_MIN, ROUND_BYTES_MAX)
}

/// Starts a timer. The returned function is true until [`STAGE_MAX`] has passed, and always in a model.
fn in_time(core: &Core) -> impl Fn() -> bool {
    let is_model = core.directory.file_system().models_cache();
    let began = Instant::now();
    move || is_model || began.elapsed() < STAGE_MAX
}

/// Returns the next changes of each partition, for about two rounds; `None` if the time is over.
fn list(
    core: &Core,
    asked: &[(Partition, Version)],
    portions: &[Portion],
    round_bytes: u64,
) -> Option<Vec<Vec<Entry>>> {
    let records = portions.iter().map(|portion| portion.records).sum::<u64>().max(1);
    let bytes: u64 = asked.iter().map(|(partition, _)| core.keydir.stats(*partition).live_bytes).sum();
    let wanted = 2 * round_bytes / (bytes / records + RECORD_OVERHEAD_BYTES);
    let continues = in_time(core);
    let entries_of = |(&(partition, after), portion): (&(Partition, Version), &Portion)| {
        let most = (wanted * portion.records / records).max(LISTED_MIN) as usize;
        let following = continues().then(|| core.keydir.search_following(partition, after, most))?;
        let entry = |(version, position)| core.keydir.version_at(partition, position, version).1;
        Some(following.entries.into_iter().filter_map(entry).take(most).collect())
    };
    asked.iter().zip(portions).map(entries_of).collect()
}

/// A listed change: the *area* of the files that has it, its list, and its place there.
type Change = ((FileSlot, u32), u32, u32);

/// Returns how many of the first entries of each list make a round of at most about `bytes_max`.
///
/// It takes the areas whose records come soonest in their lists, and with each record those before it. An
/// area with few listed records is passed over: a partition that is ahead then waits for the others.
fn choose(listed: &[Vec<Entry>], bytes_max: u64) -> Vec<usize> {
    let mut changes = Vec::<Change>::new();
    for (list, entries) in (0..).zip(listed) {
        let area = |entry: &Entry| (entry.location().file, entry.location().offset / STRETCH_BYTES_MAX);
        changes.extend((0..).zip(entries).map(|(place, entry)| (area(entry), list, place)));
    }
    changes.sort_unstable();
    let mut areas = Vec::from_iter(changes.chunk_by(|a, b| a.0 == b.0));
    // Half of the changes are in areas that have at least so many.
    areas.sort_by_key(|area| area.len());
    let mut sizes = areas.iter().flat_map(|area| std::iter::repeat_n(area.len(), area.len()));
    let usual = sizes.nth(changes.len() / 2).unwrap_or(0);
    areas.retain(|area| area.len() * SPARSE_FACTOR >= usual);
    let lateness = |&(_, list, place): &Change| ((place as usize) << 16) / listed[list as usize].len();
    areas.sort_by_cached_key(|area| area.iter().map(lateness).sum::<usize>() / area.len());

    let mut counts = vec![0; listed.len()];
    let mut bytes = 0;
    for &(_, list, place) in areas.into_iter().take(AREAS_MAX).flatten() {
        let count = &mut counts[list as usize];
        while *count <= place as usize && bytes < bytes_max {
            bytes += u64::from(listed[list as usize][*count].location().len) + RECORD_OVERHEAD_BYTES;
            *count += 1;
        }
    }
    counts
}
