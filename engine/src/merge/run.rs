//! One run of a merge: copies the live records of its inputs, and removes the inputs all at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::dropped::Dropped;
use super::hints::write_hints_for_lookups;
use super::output::Output;
use super::packer::{Packed, Packer};
use super::packing::Packs;
use super::replaced::ReplacedRecords;
use super::select::reach_of_others;
use super::space;
use crate::core::Core;
use crate::data_file::file_scan::{Bounds, End};
use crate::data_file::{DataFile, FileSlot, Location, Packing, Unpacker, open_to_read};
use crate::error::{MergeError, ReadError};
use crate::file_system::FileHandle;
use crate::format::{ERAS_REMOVED_MAX, Kind, Parsed, bound_of};
use crate::hints::hint_file::{Visited, entry_of, scanner_of, visit_next};
use crate::keydir::table::Entry;
use crate::keydir::{Candidate, position_of};
use crate::mutation::drops_tombstones_by_age;
use crate::record::Version;
use crate::slots::{Partition, all_partitions, partition_of};
use crate::task::Merged;

/// Bytes read between two checks of the budget.
const STEP_BYTES: u64 = 256 << 10;

/// One run of a merge.
pub(super) struct Run<'a> {
    core: &'a Core,
    inputs: &'a [Arc<DataFile>],
    /// The lowest reach of all other files: tombstones of lower bounds hide nothing outside the inputs.
    reach: u64,
    /// The version up to which each partition is clean, as at the beginning of the run; by partition.
    clean: Vec<Version>,
    output: Option<Output>,
    /// Whether the run may pack. It has a packer only if its sample shows a gain.
    may_pack: bool,
    packer: Option<Packer>,
    dropped: Dropped<'a>,
    replaced: ReplacedRecords<'a>,
    merged: Merged,
    input_records: u64,
    bytes_done: u64,
    /// Bytes that were copied since the last wait for the budget.
    bytes_unbooked: u64,
}

impl<'a> Run<'a> {
    pub(super) fn new(core: &'a Core, inputs: &'a [Arc<DataFile>], packs: Packs) -> Self {
        let clean_up_to = |partition| core.merges.clean_up_to(core.replicated, partition);
        Self {
            core,
            inputs,
            reach: reach_of_others(core, inputs),
            clean: all_partitions().map(clean_up_to).collect(),
            output: None,
            may_pack: inputs.iter().any(|file| packs.covers(file)),
            packer: None,
            dropped: Dropped::new(core),
            replaced: ReplacedRecords::new(core),
            merged: Merged::default(),
            input_records: 0,
            bytes_done: 0,
            bytes_unbooked: 0,
        }
    }

    /// Copies the live records of the inputs, and removes the inputs.
    pub(super) fn run(mut self) -> Result<Merged, MergeError> {
        let replaced = self.copy().and_then(|()| self.remove_inputs());
        // These are unfinished only after a failure, or where the inputs stay.
        if let Some(output) = self.output.take() {
            output.discard(&self.core.directory);
        }
        self.dropped.discard();
        replaced.map(|()| self.merged)
    }

    /// Removes the inputs after their live records were copied, unless one is damaged.
    fn remove_inputs(&mut self) -> Result<(), MergeError> {
        let records = &self.core.log.counters().records;
        records.fetch_add(self.merged.records_copied, Ordering::Relaxed);
        if self.inputs.iter().any(|file| file.is_damaged()) {
            // The damaged input stays, and may hold older records of keys whose tombstones were not copied.
            // So all inputs stay.
            self.merged.bytes_freed = 0;
            return Ok(());
        }
        let gone = self.inputs;
        self.check_nothing_live(gone)?;
        // Records that replaced uncopied ones may not be durable yet, where appends are not synced at once. A
        // power loss must not take both.
        self.core.log.sync()?;
        self.dropped.finish();
        let freed: u64 = gone.iter().map(|file| file.len()).sum();
        self.remove(gone)?;
        self.merged.files = gone.len() as u64;
        self.merged.bytes_freed = freed.saturating_sub(self.merged.bytes_freed);
        records.fetch_sub(self.input_records, Ordering::Relaxed);
        Ok(())
    }

    /// Copies the live records of all inputs.
    fn copy(&mut self) -> Result<(), MergeError> {
        let inputs = self.inputs;
        self.packer = self.may_pack.then(|| Packer::train(self.core, inputs)).flatten();
        for input in inputs {
            self.replaced.judge();
            if let Some(records) = space::records_of_dead(self.core, input)
                && self.replaced.note_by_hint(input, &mut self.merged)?
            {
                self.input_records += records;
                self.dropped.take_file(input);
                continue;
            }
            let handle = open_to_read(&**self.core.directory.file_system(), &input.path)?;
            let unpacker = Unpacker::new(&handle, &input.path, &input.header(), input.len());
            let mut records = 0;
            let mut seen = 0;
            let end = visit_prefetched(self.core, input, &handle, |visited, is_cold| match visited {
                Visited::Record(offset, record) => {
                    records += 1;
                    if offset - seen >= STEP_BYTES {
                        self.pace(offset - seen)?;
                        seen = offset;
                    }
                    self.take(input, &unpacker, offset, record, is_cold)
                }
                Visited::Bad { offset, bytes, reason } => {
                    // More of it may have been damaged since it was healed.
                    if !input.is_healed() || !self.core.records_within(input, offset, bytes).is_empty() {
                        input.found_damaged(offset, &reason.to_string());
                    }
                    self.dropped.note_damage();
                    Ok(())
                }
            })?;
            if !end.ends_marked && !input.is_damaged() && !input.is_healed() {
                input.found_damaged(end.offset, "the end mark of the file is missing");
            }
            if !input.is_damaged() {
                self.input_records += records;
            }
            self.pace(input.len().saturating_sub(seen))?;
        }
        self.complete_output()?;
        self.replaced.copy_needed(&mut self.merged)
    }

    /// Waits for the budget, updates the progress of the run, and writes the hints that lookups want.
    fn pace(&mut self, bytes: u64) -> Result<(), MergeError> {
        self.bytes_done += bytes;
        if let Some(status) = &mut *self.core.merges.status.lock() {
            status.bytes_done = self.bytes_done;
        }
        let (merges, bytes) = (&self.core.merges, bytes + std::mem::take(&mut self.bytes_unbooked));
        let are_hints_wanted = || merges.are_hints_wanted.load(Ordering::Acquire);
        // While space is low nothing is booked: other users of the budget would have to wait for it later.
        if !merges.is_space_low() {
            let ends_wait = || merges.stopped() || merges.is_space_low() || are_hints_wanted();
            self.core.options.budget.wait(bytes, &ends_wait);
        }
        if are_hints_wanted() {
            write_hints_for_lookups(self.core);
        }
        if self.core.merges.stopped() { Err(MergeError::Stopped) } else { Ok(()) }
    }

    /// Copies a record if it is live.
    fn take(
        &mut self,
        input: &'a DataFile,
        unpacker: &Unpacker,
        offset: u64,
        record: &Parsed<'_>,
        is_cold: bool,
    ) -> Result<(), MergeError> {
        let partition = partition_of(record.key);
        let position = position_of(record.key);
        // Files are below 4 GiB.
        let here = (input.slot, offset as u32);
        let bound = (record.header.kind == Kind::Tombstone).then(|| bound_of(input.id, record.value));
        let newest = self.core.keydir.newest_unless_at(partition, record.header.era, position, here);
        let is_dead = newest.is_some();
        if newest.is_some_and(|newest| self.replaced.concerns(partition, newest)) {
            self.replaced.note(input, &entry_of(input.id, offset, record), &mut self.merged)?;
        }
        if is_dead || self.is_dropped(partition, record.header.version, bound) {
            self.dropped.take(unpacker, offset, record, bound);
            return Ok(());
        }
        match unpacker.with_plain(offset, record, |plain| self.copy_live(plain, bound, is_cold)) {
            Ok(copied) => copied,
            Err(ReadError::Io(error)) => Err(error.into()),
            Err(ReadError::Damaged { offset, reason, .. }) => {
                input.flag_damaged(offset, &reason);
                Ok(())
            }
        }
    }

    /// Appends a record that is not packed to the output, and packs it if that pays.
    fn copy_live(&mut self, plain: &Parsed<'_>, bound: Option<u64>, is_cold: bool) -> Result<(), MergeError> {
        let packed = self.packer.as_mut().and_then(|packer| packer.pack(plain));
        let record = &packed.as_ref().map_or(*plain, Packed::as_parsed);
        let len = record.header.record_len();
        if self.output.as_ref().is_some_and(|output| !output.has_room(len, space::output_limit(self.core))) {
            self.complete_output()?;
        }
        let dictionary = self.packer.as_ref().map(|packer| &packer.dictionary[..]);
        let output = match &mut self.output {
            Some(output) => output,
            none => none
                .insert(Output::begin(&self.core.directory, dictionary, || self.core.log.settled_below())?),
        };
        output.push(record, bound, is_cold)?;
        self.merged.records_copied += 1;
        self.bytes_unbooked += len;
        Ok(())
    }

    /// Returns whether this is a tombstone that is not needed any more.
    fn is_dropped(&self, partition: Partition, version: Version, bound: Option<u64>) -> bool {
        let clean = self.clean.get(usize::from(partition)).copied().unwrap_or(0);
        let unneeded = |bound| version <= clean && bound < self.reach;
        bound.is_some_and(|bound| unneeded(bound) || drops_tombstones_by_age())
    }

    /// Makes the output durable and points the keydir to it.
    fn complete_output(&mut self) -> Result<(), MergeError> {
        let Some(output) = self.output.take() else { return Ok(()) };
        let core = self.core;
        let (file, handle) = output.complete(&core.directory, &core.files)?;
        if self.may_pack {
            *file.packing.lock() = Packing::Settled;
        }
        if file.kind.is_packed() {
            let saved_bytes = file.saved_bytes.load(Ordering::Relaxed);
            tracing::info!(file = %file.path.display(), saved_bytes, "wrote a compressed data file");
        }
        self.merged.outputs += 1;
        // Counts written bytes until the end of the run, which subtracts them from the freed ones.
        self.merged.bytes_freed += file.len();
        let is_input = |slot: FileSlot| self.inputs.iter().any(|input| input.slot == slot);
        visit_prefetched(core, &file, &handle, |visited, _| match visited {
            Visited::Record(offset, record) => {
                relocate(core, &file, offset, record, is_input);
                Ok(())
            }
            // The output cannot be read back. The inputs are kept, because the keydir still points to them.
            Visited::Bad { offset, reason, .. } => {
                file.found_damaged(offset, &reason.to_string());
                Err(MergeError::Unverified { path: file.path.clone() })
            }
        })?;
        Ok(())
    }

    /// Checks that no live record is left in the inputs: the uncopied ones must be dead, or tombstones to
    /// drop.
    fn check_nothing_live(&self, gone: &[Arc<DataFile>]) -> Result<(), MergeError> {
        for file in gone {
            if self.core.keydir.figures().of(file.slot).live_bytes > 0 {
                return Err(MergeError::StillLive { path: file.path.clone() });
            }
        }
        Ok(())
    }

    /// Removes all of the inputs, or none.
    fn remove(&mut self, gone: &[Arc<DataFile>]) -> Result<(), MergeError> {
        let ids = gone.iter().map(|file| file.id).collect();
        let removed = remove_files(self.core, ids, || {
            self.drop_tombstones(gone);
            gone.iter().for_each(|file| self.core.files.remove(file));
        });
        match removed {
            Err(error) if error.is_no_space() && space::remove_dead(self.core, gone)? => Ok(()),
            removed => removed,
        }
    }

    /// Removes from the keydir the tombstones that are still in the inputs: those that were not copied. It
    /// cannot fail: the inputs are given up already, and nothing may point to them.
    fn drop_tombstones(&mut self, gone: &[Arc<DataFile>]) {
        let keydir = &self.core.keydir;
        if gone.iter().all(|file| keydir.figures().of(file.slot).tombstone_bytes == 0) {
            return;
        }
        let is_gone = |slot: FileSlot| gone.iter().any(|file| file.slot == slot);
        for partition in all_partitions() {
            for tombstone in keydir.tombstones_in(partition, is_gone) {
                let dropped = keydir.remove_tombstone(partition, &tombstone);
                self.merged.tombstones_dropped += u64::from(dropped);
            }
        }
    }
}

/// Calls `visit` for every item of a complete file, and with whether that part of the file is cold.
/// Prefetches the keydir's entries of the next records: their order is random, so each lookup would wait for
/// memory.
pub(super) fn visit_prefetched(
    core: &Core,
    file: &DataFile,
    handle: &Arc<dyn FileHandle>,
    mut visit: impl FnMut(Visited<'_>, bool) -> Result<(), MergeError>,
) -> Result<End, MergeError> {
    let mut scanner = scanner_of(handle, &file.path, &file.header(), file.len()).in_passing();
    let mut prefetched_to = 0;
    loop {
        if scanner.offset() >= prefetched_to {
            let (keys, end) = scanner.peek_keys();
            core.keydir.prefetch_entries(keys.iter().map(|key| (partition_of(key), position_of(key))));
            prefetched_to = end;
        }
        let is_cold = scanner.was_cold();
        if let Some(end) = visit_next(&mut scanner, Bounds::Sealed, &mut |item| visit(item, is_cold))? {
            return Ok(end);
        }
    }
}

fn entry_at(file: &DataFile, offset: u64, record: &Parsed<'_>) -> Entry {
    let at = Location { file: file.slot, offset: offset as u32, len: record.plain_len() as u32 };
    let is_tombstone = record.header.kind == Kind::Tombstone;
    Entry::new(position_of(record.key), record.header.version, at, is_tombstone)
        .with_expiry(record.header.expiry_ms != 0)
}

fn relocate(
    core: &Core,
    output: &DataFile,
    offset: u64,
    record: &Parsed<'_>,
    is_input: impl Fn(FileSlot) -> bool,
) {
    let copy = Candidate {
        partition: partition_of(record.key),
        era: record.header.era,
        key: record.key,
        entry: entry_at(output, offset, record),
        expiry_ms: record.header.expiry_ms,
    };
    core.keydir.relocate(&core.files, &copy, is_input);
}

/// Declares durably that these data files are not needed, calls `gone`, and removes them.
pub(crate) fn remove_files(core: &Core, ids: Vec<u64>, gone: impl FnOnce()) -> Result<(), MergeError> {
    let mut eras = core.eras.lock();
    let mut next = eras.clone();
    // The list may include files of an earlier run that could not be removed yet.
    next.removed.extend(ids);
    if next.removed.len() > ERAS_REMOVED_MAX {
        return Err(MergeError::NotRemoved { files: eras.removed.len() });
    }
    let highest = next.removed.iter().max().copied().unwrap_or(0);
    next.file_id_floor = next.file_id_floor.max(highest);
    next.version_floor = next.version_floor.max(core.highest_version());
    if core.replicated {
        note_collected(core, &next.removed, &mut next.collected);
    }
    // Either eras file may be on disk after a failure: no current record is in these files any more.
    core.directory.store_eras(&next).map_err(|failed| failed.error)?;
    *eras = next;
    // Before the tombstones leave the keydir: a reader of changes that misses one finds its version here.
    core.merges.set_collected(&eras.collected);
    gone();
    match core.directory.remove_files(&eras.removed) {
        Ok(()) => eras.removed.clear(),
        Err(error) => {
            tracing::warn!(%error, "cannot remove compacted data files; the next compaction or start \
                                    retries");
        }
    }
    Ok(())
}

/// Raises the version of each partition to that of its newest tombstone in the files with these ids.
fn note_collected(core: &Core, ids: &[u64], collected: &mut [Version]) {
    let files = core.files.all();
    let slots = files.iter().filter(|file| ids.contains(&file.id)).map(|file| file.slot);
    let slots: Vec<FileSlot> =
        slots.filter(|slot| core.keydir.figures().of(*slot).tombstone_bytes > 0).collect();
    if slots.is_empty() {
        return;
    }
    for (partition, newest) in all_partitions().zip(collected) {
        let tombstones = core.keydir.tombstones_in(partition, |slot| slots.contains(&slot));
        *newest = tombstones.iter().map(|tombstone| tombstone.version()).fold(*newest, Version::max);
    }
}
