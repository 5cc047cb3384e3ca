//! The records that a merge drops, on their way into the history.
//!
//! They must be in complete history files before the inputs of the merge are removed. All files of one run
//! get the same time, and are removed together: one may have the tombstone of an older record in another. A
//! failure here, such as a full disk, never fails the merge: the store then starts a new history.

use super::output::Output;
use super::space;
use crate::core::Core;
use crate::data_file::{DataFile, Unpacker};
use crate::directory::PastId;
use crate::error::IoError;
use crate::format::hint::section_entries;
use crate::format::standing::Standing;
use crate::format::{Era, Parsed};
use crate::hints::hint_file::{HintSource, write_hint};
use crate::history::HistoryFile;
use crate::recovery::load::blocks_of;
use crate::slots::partition_of;

/// Receiver of the records that one run drops.
pub(super) struct Dropped<'a> {
    core: &'a Core,
    /// Whether all dropped records were kept so far. It stays `false` where space is low, and while the time
    /// is not known.
    keeps: bool,
    /// Files with copies of dropped records; only the last one has room.
    outputs: Vec<Output>,
    /// Inputs without live records: they get a second name.
    dead: Vec<&'a DataFile>,
}

impl<'a> Dropped<'a> {
    pub(super) fn new(core: &'a Core) -> Self {
        let keeps = core.history.is_kept() && core.history.now_ms().is_some() && !core.merges.is_space_low();
        Self { core, keeps, outputs: Vec::new(), dead: Vec::new() }
    }

    /// Keeps a record, unless its partition was dropped since.
    pub(super) fn take(&mut self, unpacker: &Unpacker, offset: u64, record: &Parsed<'_>, bound: Option<u64>) {
        if self.keeps && is_of_present_partition(self.core, record.key, record.header.era) {
            match unpacker.with_plain(offset, record, |plain| self.copy(plain, bound)) {
                Ok(copied) => self.note(copied),
                Err(_) => self.note_damage(),
            }
        }
    }

    /// Keeps a file without live records, if it has records of present partitions.
    pub(super) fn take_file(&mut self, file: &'a DataFile) {
        if self.keeps && has_present_records(self.core, file) {
            self.dead.push(file);
        }
    }

    /// Notes that former records are damaged, or were restored with a later time.
    pub(super) fn note_damage(&mut self) {
        self.keeps = false;
    }

    /// Completes the history before the inputs are removed.
    pub(super) fn finish(&mut self) {
        let kept = self.keep();
        self.note(kept);
        if !self.keeps {
            self.core.history.restart();
        }
    }

    fn keep(&mut self) -> Result<(), IoError> {
        // A run without a known time keeps nothing.
        let Some(until_ms) = self.core.history.now_ms() else { return Ok(()) };
        self.link_dead(until_ms)?;
        while let Some(output) = self.outputs.pop() {
            self.complete(output, until_ms)?;
        }
        Ok(())
    }

    /// Removes the unfinished files of a failed run.
    pub(super) fn discard(&mut self) {
        self.outputs.drain(..).for_each(|output| output.discard(&self.core.directory));
    }

    fn note(&mut self, result: Result<(), IoError>) {
        if let Err(error) = result {
            tracing::warn!(%error, "a compaction cannot keep the records that it drops: the store \
                removes the history and starts a new one; no present data is affected");
            self.keeps = false;
            self.discard();
        }
    }

    fn copy(&mut self, record: &Parsed<'_>, bound: Option<u64>) -> Result<(), IoError> {
        let (len, limit) = (record.header.record_len(), space::output_limit(self.core));
        if !self.outputs.last().is_some_and(|output| output.has_room(len, limit)) {
            self.outputs.push(Output::begin(&self.core.directory, None, || 0)?);
        }
        if let Some(output) = self.outputs.last_mut() {
            output.push(record, bound, true)?;
        }
        self.core.options.budget.take(len);
        Ok(())
    }

    /// Gives the files without live records a second name, durably.
    fn link_dead(&self, until_ms: u64) -> Result<(), IoError> {
        let directory = &self.core.directory;
        let linked = self.dead.iter().map(|file| {
            let id = PastId { until_ms, file_id: file.id };
            directory.link(&directory.data_path(file.id), &directory.past_path(id))?;
            directory.link(&directory.hint_path(file.id), &directory.past_hint_path(id))?;
            Ok(HistoryFile { id, bytes: file.len() })
        });
        let linked = linked.collect::<Result<Vec<_>, IoError>>()?;
        if !linked.is_empty() {
            directory.sync()?;
        }
        linked.into_iter().for_each(|file| self.core.history.add(file));
        Ok(())
    }

    fn complete(&self, output: Output, until_ms: u64) -> Result<(), IoError> {
        let directory = &self.core.directory;
        let (header, bytes) = output.complete_as_history(directory, until_ms)?;
        let id = PastId { until_ms, file_id: header.id };
        let paths = (&*directory.past_path(id), &*directory.past_hint_path(id));
        // A file without a hint is read as a whole.
        if let Err(error) = write_hint(directory, paths, &header, bytes, &|| self.core.merges.stopped()) {
            tracing::warn!(%error, "cannot write the hint of a history file; looking back takes longer");
        }
        self.core.history.add(HistoryFile { id, bytes });
        Ok(())
    }
}

/// Returns whether the partition of a record was not dropped since its append.
fn is_of_present_partition(core: &Core, key: &[u8], era: Era) -> bool {
    Standing::of(era, core.keydir.era(partition_of(key))).is_some()
}

/// Returns whether a file with a hint has a record of a partition that was not dropped since.
fn has_present_records(core: &Core, file: &DataFile) -> bool {
    let file_system = &**core.directory.file_system();
    let path = core.directory.hint_path(file.id);
    let Ok(hint) = HintSource::open(file_system, &path, &file.header(), file.len()) else { return true };
    blocks_of(hint.bytes()).into_iter().any(|block| {
        let Ok(sections) = hint.read(file_system, block) else { return true };
        sections.iter().any(|(head, bytes)| {
            let Ok(mut entries) = section_entries(head, bytes) else { return true };
            // The records of a partition that is present again may follow those of an earlier era.
            entries.any(|entry| entry.is_ok_and(|entry| is_of_present_partition(core, entry.key, entry.era)))
        })
    })
}
