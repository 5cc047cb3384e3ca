//! Selection of a merge's inputs: the files with the largest share of dead bytes, as far as there is room for
//! their live records.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::packing::Packs;
use super::replaced::needed_bytes;
use super::space::{self, LOW_TRIGGER};
use crate::core::Core;
use crate::data_file::{DataFile, FileSlot};
use crate::error::MergeError;
use crate::format::FileKind;
use crate::slots::all_partitions;

/// Limit of the files that one run merges.
const INPUTS_MAX: usize = 64;

/// Limit of the live bytes that one run copies, in data files, so that the inputs are removed soon.
const RUN_FILES: u64 = 4;

/// Limit of the bytes of due files that get no hint. After a crash the start scans these files.
pub(crate) const UNHINTED_BYTES_MAX: u64 = 1 << 30;

/// Percent of a file's bytes that are dead, below which even a roomy store does not merge it.
const ROOMY_TRIGGER: u64 = 25;
/// Highest trigger with which a store counts as roomy. A higher one trades space for fewer merges.
const ROOMY_UP_TO: u64 = 50;

/// Bytes of old files that are worth copying for each byte of the tombstones that wait for them.
const COPIED_PER_TOMBSTONE_BYTE: u64 = 20;

/// Files that are only packed or unpacked may take one part in this many of the room.
const OPTIONAL_ROOM_SHARE: u64 = 2;

/// Which files are due.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Due {
    /// The files that meet the options' triggers.
    ByTriggers,
    /// All files with dead bytes, or to be packed or unpacked: log files with ids below `below`,
    /// merged files with ids up to `up_to`.
    AnyDead { below: u64, up_to: u64 },
}

impl Due {
    pub(super) fn is_complete(self) -> bool {
        matches!(self, Self::AnyDead { .. })
    }
}

/// A file that may be merged.
struct Candidate {
    file: Arc<DataFile>,
    /// Bytes that would be copied.
    kept: u64,
    dead: u64,
    /// Whether it is due whatever its dead bytes: it is healed, or tombstones wait for it.
    is_awaited: bool,
    /// Whether it is due only to be packed or unpacked.
    is_optional: bool,
}

impl Candidate {
    fn dead_percent(&self) -> u64 {
        self.dead * 100 / self.file.len().max(1)
    }
}

/// Returns the lowest reach of all files except these.
pub(super) fn reach_of_others(core: &Core, inputs: &[Arc<DataFile>]) -> u64 {
    let is_other = |file: &&Arc<DataFile>| !inputs.iter().any(|input| input.slot == file.slot);
    let others = core.files.all();
    let reaches = others.iter().filter(is_other).map(|file| file.reach());
    reaches.chain(core.merges.unreadable.lock().iter().copied()).min().unwrap_or(u64::MAX)
}

/// Returns the inputs of the next run, sorted by id; empty if nothing is due.
pub(super) fn select(core: &Core, due: Due, packs: Packs) -> Result<Vec<Arc<DataFile>>, MergeError> {
    let mut due_files = due_files(core, due, packs);
    if due_files.iter().any(|candidate| candidate.is_optional) {
        // Such a file must neither fill the disk, nor fail a merge for lack of room.
        let room = space::room_to_copy(core, core.space()?) / OPTIONAL_ROOM_SHARE;
        let mut kept = 0;
        due_files.retain(|candidate| {
            let fits = !candidate.is_optional || kept + candidate.kept <= room;
            kept += if fits && candidate.is_optional { candidate.kept } else { 0 };
            fits
        });
    }
    if due_files.is_empty() {
        return Ok(Vec::new());
    }
    due_files.sort_by_key(|candidate| (std::cmp::Reverse(candidate.dead_percent()), candidate.file.id));
    // Files without live records are merged first: they need no room, not even for an output.
    let is_dead = |candidate: &Candidate| candidate.kept == 0 && space::is_dead(core, &candidate.file);
    if due_files.iter().any(is_dead) {
        due_files.retain(is_dead);
        let mut dead: Vec<_> = due_files.into_iter().map(|candidate| candidate.file).collect();
        dead.truncate(INPUTS_MAX);
        dead.sort_unstable_by_key(|file| file.id);
        return Ok(dead);
    }
    if !core.merges.is_space_low() {
        prefer_oldest_awaited(&mut due_files);
    }
    let space = core.space()?;
    let room = space::room_to_copy(core, space);
    let most = space::output_limit(core).saturating_mul(RUN_FILES);
    let least = due_files.iter().map(|candidate| candidate.kept).min().unwrap_or(0);
    let mut inputs = Vec::new();
    let mut kept = 0;
    for candidate in due_files {
        let with = kept + candidate.kept;
        if inputs.len() < INPUTS_MAX && with <= room && (with <= most || inputs.is_empty()) {
            kept = with;
            inputs.push(candidate.file);
        }
    }
    if inputs.is_empty() {
        // The next attempt, which is not made at once, may find more room.
        core.merges.copied_max.store(u64::MAX, Ordering::Relaxed);
        return Err(MergeError::NoRoom {
            needed: least + space.free_bytes.saturating_sub(room),
            free: space.free_bytes,
        });
    }
    inputs.sort_unstable_by_key(|file| file.id);
    Ok(inputs)
}

/// Moves the oldest awaited file to the front. Under steady writes, deader files would always precede it.
fn prefer_oldest_awaited(due_files: &mut [Candidate]) {
    let awaited = due_files.iter().enumerate().filter(|(_, candidate)| candidate.is_awaited);
    let oldest = awaited.min_by_key(|(_, candidate)| candidate.file.reach()).map(|(place, _)| place);
    if let Some(front) = oldest.and_then(|place| due_files.get_mut(..=place)) {
        front.rotate_right(1);
    }
}

/// Returns the bytes that a merge of a file frees, if it drops `dropped` bytes of tombstones.
pub(crate) fn dead_bytes(core: &Core, file: &DataFile, dropped: u64) -> u64 {
    let kept = file.stored_share(newest_bytes(core, file, dropped) + needed_bytes(core, file));
    file.len().saturating_sub(kept + file.kind.frame_len())
}

/// Returns the bytes that a merge of a file writes, if it drops `dropped` bytes of tombstones.
pub(super) fn copied_bytes(core: &Core, file: &DataFile, dropped: u64, packs: Packs) -> u64 {
    let newest = newest_bytes(core, file, dropped);
    needed_bytes(core, file) + if packs.covers(file) { file.stored_share(newest) } else { newest }
}

fn newest_bytes(core: &Core, file: &DataFile, dropped: u64) -> u64 {
    let figures = core.keydir.figures().of(file.slot);
    figures.live_bytes + figures.tombstone_bytes.saturating_sub(dropped)
}

/// Returns the ids of files whose hints a merge would remove at once.
pub(super) fn needing_no_hint(core: &Core) -> Vec<u64> {
    // A history keeps a dead file together with its hint.
    if core.history.is_kept() || !core.files.all().iter().any(|file| file.lacks_hint()) {
        return Vec::new();
    }
    let mut bytes = 0;
    let is_within_limit = |file: &Arc<DataFile>| {
        bytes += file.len();
        bytes <= UNHINTED_BYTES_MAX
    };
    let due =
        due_files(core, Due::ByTriggers, Packs::PackedFiles).into_iter().map(|candidate| candidate.file);
    due.filter(|file| file.lacks_hint()).take_while(is_within_limit).map(|file| file.id).collect()
}

fn due_files(core: &Core, due: Due, packs: Packs) -> Vec<Candidate> {
    if !core.merges.kept_states.is_known() {
        return Vec::new();
    }
    let files = core.files.all();
    let (collectable, waiting) = clean_tombstone_bytes(core, &files);
    let candidate = |file: &Arc<DataFile>| {
        let dropped = collectable.get(&file.slot).copied().unwrap_or(0);
        let kept = copied_bytes(core, file, dropped, packs);
        let dead = dead_bytes(core, file, dropped);
        Candidate { file: file.clone(), kept, dead, is_awaited: file.is_healed(), is_optional: false }
    };
    let is_meant = |file: &&Arc<DataFile>| match due {
        Due::AnyDead { below, up_to } => file.id < if file.kind == FileKind::Log { below } else { up_to + 1 },
        Due::ByTriggers => true,
    };
    let free = files.iter().filter(|file| file.may_merge()).filter(is_meant);
    let all: Vec<Candidate> = free.clone().map(candidate).collect();
    let mut due_files: Vec<Candidate> = match due {
        // A healed file has no dead bytes if only a copy of its dictionary was damaged.
        Due::AnyDead { .. } => all.into_iter().filter(|it| it.dead > 0 || it.is_awaited).collect(),
        Due::ByTriggers => triggered(core, all, reach_in_the_way(core, &files, &waiting)),
    };
    for file in free.filter(|file| packs.rewrites(file, due.is_complete())) {
        if !due_files.iter().any(|other| other.file.id == file.id) {
            due_files.push(Candidate { is_optional: true, ..candidate(file) });
        }
    }
    due_files
}

/// Returns the reach up to which files are due because so many tombstones wait for them. Their outputs have
/// a reach above the bounds of these tombstones, so the merges end.
fn reach_in_the_way(core: &Core, files: &[Arc<DataFile>], waiting: &[(u64, u64)]) -> Option<u64> {
    if !core.merges.frees_tombstones.load(Ordering::Relaxed) {
        return None;
    }
    // The copies of needed records would have the same reach.
    let free = Vec::from_iter(
        files.iter().filter(|file| file.may_merge() && needed_bytes(core, file) == 0).cloned(),
    );
    let staying = reach_of_others(core, &free).min(core.log.settled_below());
    let freed = waiting.iter().filter(|(bound, _)| *bound < staying);
    let highest = freed.clone().map(|(bound, _)| *bound).max()?;
    let copied: u64 = free.iter().filter(|file| file.reach() <= highest).map(|file| file.len()).sum();
    (copied / COPIED_PER_TOMBSTONE_BYTE <= freed.map(|(_, bytes)| bytes).sum()).then_some(highest)
}

fn triggered(core: &Core, all: Vec<Candidate>, reach_in_the_way: Option<u64>) -> Vec<Candidate> {
    let policy = core.merges.policy();
    // Any two small files fit into one, so each such merge leaves fewer files, and the merges end.
    let small = policy.small_file.min(core.options.max_file_size / 2);
    // Needed records would get a file of their own again.
    let is_small =
        |candidate: &Candidate| candidate.file.len() < small && needed_bytes(core, &candidate.file) == 0;
    let urgent = core.merges.is_urgent() || space::is_bloated(core);
    let trigger = u64::from(policy.trigger).min(if urgent { LOW_TRIGGER } else { 100 });
    // A single small file would only be copied.
    let several_small = all.iter().filter(|candidate| is_small(candidate)).count() > 1;
    let is_in_the_way = |file: &DataFile| reach_in_the_way.is_some_and(|reach| file.reach() <= reach);
    let deadest =
        all.iter().filter(|it| it.dead_percent() >= ROOMY_TRIGGER).max_by_key(|it| it.dead_percent());
    let deadest = deadest
        .filter(|_| trigger <= ROOMY_UP_TO && space::is_roomy(core))
        .map(|candidate| candidate.file.id);
    all.into_iter()
        .map(|it| Candidate { is_awaited: it.is_awaited || is_in_the_way(&it.file), ..it })
        .filter(|candidate| {
            candidate.is_awaited
                || candidate.dead > 0 && candidate.dead_percent() >= trigger
                || deadest == Some(candidate.file.id)
                || candidate.dead >= policy.trigger_bytes
                || several_small && is_small(candidate)
        })
        .collect()
}

/// Returns the bytes of tombstones, by file, that a merge of that file alone would drop. Returns also bound
/// and bytes of those that wait only for older files.
fn clean_tombstone_bytes(core: &Core, files: &[Arc<DataFile>]) -> (HashMap<FileSlot, u64>, Vec<(u64, u64)>) {
    let (mut bytes, mut waiting) = (HashMap::new(), Vec::new());
    if files.iter().all(|file| core.keydir.figures().of(file.slot).tombstone_bytes == 0) {
        return (bytes, waiting);
    }
    for partition in all_partitions() {
        let clean = core.merges.clean_up_to(core.replicated, partition);
        if clean > 0 {
            core.keydir.collectable(partition, clean, |file, len| {
                *bytes.entry(file).or_insert(0) += u64::from(len);
            });
        }
    }
    // The two lowest reaches suffice: the lowest reach of all files but one is one of them.
    let mut reaches: Vec<(u64, FileSlot)> = files.iter().map(|file| (file.reach(), file.slot)).collect();
    reaches.extend(core.merges.unreadable.lock().iter().map(|&id| (id, 0)));
    reaches.sort_unstable();
    for file in files {
        let of_others = reaches.iter().find(|(_, slot)| *slot != file.slot);
        if of_others.is_some_and(|(reach, _)| *reach <= file.bound()) {
            waiting.extend(bytes.remove(&file.slot).map(|bytes| (file.bound(), bytes)));
        }
    }
    (bytes, waiting)
}
