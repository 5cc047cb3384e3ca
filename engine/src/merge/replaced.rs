//! Copies the replaced records that the [kept states](crate::history::kept_states) need, before a merge
//! removes them.
//!
//! The copies get files of their own, which are dead as soon as the owner has confirmed their successors.
//! Invariants: a record is judged as late as possible, so a run under steady writes copies hardly any. No
//! record is copied whose tombstone the run may drop, because a start would revive it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::output::Output;
use super::run::visit_prefetched;
use super::space;
use crate::core::Core;
use crate::data_file::{DataFile, Unpacker, open_to_read};
use crate::error::{IoError, MergeError, ReadError};
use crate::format::hint::{HintEntry, section_entries};
use crate::format::{Kind, Parsed, bound_of};
use crate::hints::hint_file::{HintSource, Visited, entry_of};
use crate::history::kept_states::{KeptBytes, KeptInFile, KeptStates, ReplacedRecord};
use crate::keydir::position_of;
use crate::record::Version;
use crate::recovery::load::blocks_of;
use crate::slots::{Partition, all_partitions, partition_of};
use crate::stretches::STRETCH_BYTES_MAX;
use crate::task::Merged;

/// Number of further candidates after which all are judged again.
const JUDGED_EVERY: usize = 1 << 10;
/// Number of needed candidates from which they are copied, so that their list stays small.
const NEEDED_RECORDS_MAX: usize = 1 << 15;

/// A replaced record that a kept state may need.
#[derive(Clone, Copy)]
struct NeededRecord<'a> {
    file: &'a DataFile,
    offset: u32,
    len: u32,
    /// Bytes of its copy, which is not packed.
    plain_len: u32,
    partition: Partition,
    versions: ReplacedRecord,
    /// The newest state that may have it.
    state: Version,
}

impl NeededRecord<'_> {
    fn end(&self) -> u64 {
        u64::from(self.offset) + u64::from(self.len)
    }
}

/// The replaced records of one run.
pub(super) struct ReplacedRecords<'a> {
    core: &'a Core,
    /// By partition.
    states: Vec<KeptStates>,
    /// By partition, position, and the oldest state that may have the record.
    needed: BTreeMap<(Partition, u64, Version), NeededRecord<'a>>,
    judged_at_len: usize,
    /// Whether the records are only counted.
    only_measures: bool,
}

/// Returns the kept states of a partition, none of which has a record whose tombstone may be dropped. All
/// copies have had the clean version, so a needed state below it equals the one at it.
fn states_of(core: &Core, partition: Partition) -> KeptStates {
    let clean = core.merges.clean_up_to(core.replicated, partition);
    let mut states = core.merges.kept_states.of(partition);
    for state in states.earlier.iter_mut().chain([&mut states.confirmed]) {
        *state = clean.max(*state);
    }
    states
}

/// Returns the bytes of a file's replaced records that are known to be needed.
pub(super) fn needed_bytes(core: &Core, file: &DataFile) -> u64 {
    let is_needed = |share: &&KeptBytes| {
        // A partition that was dropped since has no newer record.
        share.state < core.keydir.stats(share.partition).highest_version
            && states_of(core, share.partition).contains(share.state)
    };
    file.kept.lock().shares.iter().filter(is_needed).map(|share| share.bytes).sum()
}

/// Returns whether any partition has a write after its oldest kept state.
pub(super) fn may_be_needed(core: &Core) -> bool {
    all_partitions().any(|it| core.keydir.stats(it).highest_version > states_of(core, it).first_from(0))
}

/// Finds the needed records of these files, so that [`needed_bytes`] knows them.
pub(super) fn measure(core: &Core, files: &[Arc<DataFile>]) -> Result<(), MergeError> {
    let mut replaced = ReplacedRecords { only_measures: true, ..ReplacedRecords::new(core) };
    let unused = &mut Merged::default();
    replaced.judge();
    for file in files.iter().filter(|file| !file.kept.lock().is_whole_file) {
        if replaced.note_by_hint(file, unused)? {
            continue;
        }
        let handle = open_to_read(&**core.directory.file_system(), &file.path)?;
        visit_prefetched(core, file, &handle, |visited, _| match visited {
            Visited::Record(offset, record) => {
                replaced.note(file, &entry_of(file.id, offset, record), unused)
            }
            // The run reports it.
            Visited::Bad { .. } => Ok(()),
        })?;
    }
    replaced.take_needed();
    Ok(())
}

impl<'a> ReplacedRecords<'a> {
    pub(super) fn new(core: &'a Core) -> Self {
        Self { core, states: Vec::new(), needed: BTreeMap::new(), judged_at_len: 0, only_measures: false }
    }

    /// Asks the owner for the kept states, and forgets the records that they do not need. Call it before each
    /// input.
    pub(super) fn judge(&mut self) {
        self.states = all_partitions().map(|partition| states_of(self.core, partition)).collect();
        self.needed.retain(|_, record| {
            let state = self.states[usize::from(record.partition)].needing(record.versions);
            state.map(|state| record.state = state).is_some()
        });
        self.judged_at_len = 2 * self.needed.len() + JUDGED_EVERY;
    }

    /// Returns whether a key whose newest record has this version may have a needed one.
    #[inline]
    pub(super) fn concerns(&self, partition: Partition, newest: Version) -> bool {
        self.states.get(usize::from(partition)).is_some_and(|states| newest > states.first_from(0))
    }

    /// Notes a record if it is replaced, and may be needed.
    pub(super) fn note(
        &mut self,
        file: &'a DataFile,
        entry: &HintEntry<'_>,
        merged: &mut Merged,
    ) -> Result<(), MergeError> {
        if self.only_measures && self.needed.len() >= NEEDED_RECORDS_MAX {
            return Ok(());
        }
        let partition = partition_of(entry.key);
        let position = position_of(entry.key);
        let present = self.core.keydir.entries_at(partition, position);
        // Where keys share a position, the successor is not known. Keeping a record could then revive it.
        let [newest] = present.as_slice() else { return Ok(()) };
        let newest = newest.version();
        let version = entry.version;
        if version >= newest
            || entry.era != self.core.keydir.era(partition)
            || !self.concerns(partition, newest)
        {
            return Ok(());
        }
        let states = &self.states[usize::from(partition)];
        let successor_max = newest.min(file.kept.lock().successor_max(partition));
        let versions = ReplacedRecord { version, successor_max, newest };
        let Some(state) = states.needing(versions) else { return Ok(()) };
        let HintEntry { offset, len, .. } = *entry;
        let mut record =
            NeededRecord { file, offset, len, plain_len: entry.plain_len(), partition, versions, state };
        let known = self.needed.entry((partition, position, states.first_from(version))).or_insert(record);
        if known.versions.version < version {
            // The newest record of a hot key is never confirmed, but the one of the first look soon is.
            record.versions.successor_max = successor_max.min(known.versions.newest);
            record.versions.newest = known.versions.newest;
            *known = record;
        }
        if self.needed.len() >= self.judged_at_len {
            self.judge();
            if self.needed.len() >= NEEDED_RECORDS_MAX && !self.only_measures {
                self.copy_needed(merged)?;
            }
        }
        Ok(())
    }

    /// Notes the replaced records of a file by its hint. Returns `false` if that cannot be read.
    pub(super) fn note_by_hint(
        &mut self,
        file: &'a DataFile,
        merged: &mut Merged,
    ) -> Result<bool, MergeError> {
        let core = self.core;
        if !may_be_needed(core) {
            return Ok(true);
        }
        let file_system = &**core.directory.file_system();
        let path = core.directory.hint_path(file.id);
        let Ok(hint) = HintSource::open(file_system, &path, &file.header(), file.len()) else {
            return Ok(false);
        };
        for block in blocks_of(hint.bytes()) {
            let Ok(sections) = hint.read(file_system, block) else { return Ok(false) };
            for (head, bytes) in &sections {
                let Ok(entries) = section_entries(head, bytes) else { return Ok(false) };
                for entry in entries {
                    match entry {
                        Ok(entry) if hint.allows(&entry) => self.note(file, &entry, merged)?,
                        _ => return Ok(false),
                    }
                }
            }
        }
        Ok(true)
    }

    /// Returns the noted records that are still needed, in the order of the files. Tells each file about its
    /// own, so that the next selection knows their size.
    fn take_needed(&mut self) -> Vec<NeededRecord<'a>> {
        self.judge();
        let mut records = Vec::from_iter(std::mem::take(&mut self.needed).into_values());
        records.sort_unstable_by_key(|record| (record.file.id, record.offset));
        for of_file in records.chunk_by(|one, other| one.file.id == other.file.id) {
            *of_file[0].file.kept.lock() =
                KeptInFile { shares: self.shares_of(of_file), is_whole_file: false };
        }
        records
    }

    /// Copies the noted records that are still needed, durably. Adds the written bytes to `bytes_freed`, like
    /// every output of a run.
    pub(super) fn copy_needed(&mut self, merged: &mut Merged) -> Result<(), MergeError> {
        if self.needed.is_empty() {
            return Ok(());
        }
        let records = self.take_needed();
        // The selection of the inputs may not have known these records.
        space::make_room(self.core, records.iter().map(|record| u64::from(record.plain_len)).sum())?;
        let mut left = &records[..];
        while !left.is_empty() {
            // The tombstones of these keys must wait for the copies, as they did for the inputs.
            let reach = left.iter().map(|it| it.file.reach()).fold(self.core.log.settled_below(), u64::min);
            let mut output = Output::begin(&self.core.directory, None, || reach)?;
            let copied = match self.fill(&mut output, &mut left) {
                Ok(copied) => copied,
                Err(error) => {
                    output.discard(&self.core.directory);
                    return Err(error.into());
                }
            };
            let (file, _) = output.complete(&self.core.directory, &self.core.files)?;
            *file.kept.lock() = KeptInFile { shares: self.shares_of(&copied), is_whole_file: true };
            merged.outputs += 1;
            merged.records_copied += copied.len() as u64;
            merged.bytes_freed += file.len();
        }
        Ok(())
    }

    /// Moves records from the front of `left` into an output, until that is full. Returns those that it has.
    fn fill(
        &self,
        output: &mut Output,
        left: &mut &[NeededRecord<'a>],
    ) -> Result<Vec<NeededRecord<'a>>, IoError> {
        let mut copied = Vec::new();
        let mut stretch = Vec::new();
        for of_file in left.chunk_by(|one, other| one.file.id == other.file.id) {
            let file = of_file[0].file;
            let handle = open_to_read(&**self.core.directory.file_system(), &file.path)?;
            let unpacker = Unpacker::new(&handle, &file.path, &file.header(), file.len());
            let mut start = 0;
            stretch.clear();
            for (place, needed) in of_file.iter().enumerate() {
                if !output.has_room(needed.plain_len.into(), space::output_limit(self.core)) {
                    return Ok(copied);
                }
                *left = &left[1..];
                if needed.end() > start + stretch.len() as u64 {
                    start = needed.offset.into();
                    let near = of_file[place..]
                        .iter()
                        .take_while(|it| it.end() - start <= u64::from(STRETCH_BYTES_MAX));
                    stretch.resize((near.last().unwrap_or(needed).end() - start) as usize, 0);
                    let read = handle.read_exact_at(&mut stretch, start);
                    read.map_err(|error| IoError::new("read", &file.path, error))?;
                }
                let bytes =
                    &stretch[(u64::from(needed.offset) - start) as usize..(needed.end() - start) as usize];
                // Nothing can restore a damaged record that was replaced, so it does not stop the merge.
                let Ok(record) = Parsed::parse(bytes, file.salt) else { continue };
                let bound = (record.header.kind == Kind::Tombstone).then(|| bound_of(file.id, record.value));
                match unpacker.with_plain(needed.offset.into(), &record, |it| output.push(it, bound, true)) {
                    Ok(pushed) => pushed?,
                    Err(ReadError::Io(error)) => return Err(error),
                    Err(ReadError::Damaged { .. }) => continue,
                }
                copied.push(*needed);
            }
        }
        Ok(copied)
    }

    /// Sums records by their states. The unconfirmed states of a partition count as one.
    fn shares_of(&self, records: &[NeededRecord<'_>]) -> Vec<KeptBytes> {
        let mut shares = BTreeMap::new();
        for &NeededRecord { partition, state, plain_len, .. } in records {
            let confirmed = self.states[usize::from(partition)].confirmed;
            let empty = KeptBytes { partition, state, bytes: 0 };
            let share = shares.entry((partition, state.min(confirmed))).or_insert(empty);
            share.state = share.state.max(state);
            share.bytes += u64::from(plain_len);
        }
        shares.into_values().collect()
    }
}
