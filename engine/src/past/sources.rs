//! Reads the records of one partition in all files that may hold former ones.
//!
//! A lookup reads the hints of the partition, or the whole file where there is no hint. It takes no lock, so
//! merges and writes continue. A merge puts records into the history before it removes them from the data
//! files, and the history files are listed last: so a lookup misses none. When a file is gone before it was
//! read, the lookup begins again.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::core::Core;
use crate::data_file::file_scan::Bounds;
use crate::data_file::{Unpacker, open_to_read, record_of};
use crate::error::{IoError, ReadError};
use crate::file_system::{FileHandle, passing};
use crate::format::hint::{HintEntry, section_entries};
use crate::format::standing::Standing;
use crate::format::{Bad, Era, FILE_HEADER_LEN, FileHeader, Parsed};
use crate::hints::active_hints::HINTED_BYTES_MAX;
use crate::hints::hint_file::{HintSource, Visited, entry_of, scanner_of, visit};
use crate::keydir::position_of;
use crate::merge::write_missing_hints;
use crate::record::{Record, Version};
use crate::slots::{Partition, partition_of};

/// Limit of the attempts of a lookup whose files are removed meanwhile.
const ATTEMPTS_MAX: u32 = 16;

/// A file that may hold former records.
#[derive(Debug)]
struct Source {
    path: PathBuf,
    hint: PathBuf,
    header: FileHeader,
    len: u64,
    bounds: Bounds,
    /// The encoded hint entries of the partition, if they are in memory.
    section: Option<Vec<u8>>,
}

/// Place of a record.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    source: Arc<Source>,
    pub(super) offset: u32,
    pub(super) len: u32,
    /// Bytes of the record when it is not packed.
    pub(super) plain_len: u32,
    /// Whether its hint says that it is a head.
    pub(super) is_head: bool,
}

/// The files of a lookup in one partition.
pub(crate) struct Sources<'a> {
    core: &'a Core,
    partition: Partition,
    /// Era of the partition when the files were listed.
    pub(crate) era: Era,
    files: Vec<Arc<Source>>,
}

impl<'a> Sources<'a> {
    /// Lists the files for a lookup that reads the whole active file.
    pub(crate) fn list(core: &'a Core, partition: Partition) -> Result<Self, ReadError> {
        Self::with(core, partition, false)
    }

    /// Lists the files for one of many lookups while writes continue: they share the active file's hints.
    pub(crate) fn list_for_many(core: &'a Core, partition: Partition) -> Result<Self, ReadError> {
        let files = core.files.all();
        let is_large = files.iter().any(|file| file.is_active() && file.len() > HINTED_BYTES_MAX);
        let is_small = !is_large || core.log.seal_active().is_ok();
        write_missing_hints(core);
        Self::with(core, partition, is_small)
    }

    /// Lists first the data files, then the history files.
    fn with(core: &'a Core, partition: Partition, hints_active: bool) -> Result<Self, ReadError> {
        let (directory, era, mut files) = (&core.directory, core.keydir.era(partition), Vec::new());
        let file_system = &**directory.file_system();
        for file in core.files.all() {
            let bounds = if file.is_active() { Bounds::Active } else { Bounds::Sealed };
            let is_hinted = hints_active && bounds == Bounds::Active;
            let section = is_hinted.then(|| core.active_hints.section(file_system, &file, partition));
            let (path, hint, section) =
                (file.path.clone(), directory.hint_path(file.id), section.transpose()?);
            files.push(Source { path, hint, header: file.header(), len: file.len(), bounds, section });
        }
        for file in core.history.files() {
            let path = directory.past_path(file.id);
            let mut header = [0; FILE_HEADER_LEN];
            let handle = open_to_read(file_system, &path)?;
            handle.read_exact_at(&mut header, 0).map_err(|e| IoError::new("read", &path, e))?;
            // An answer without this file would show changed keys as unchanged, or as created.
            let header = FileHeader::decode(&header).map_err(|bad| damaged(path.clone(), 0, bad))?;
            let hint = directory.past_hint_path(file.id);
            files.push(Source { path, hint, header, len: file.bytes, bounds: Bounds::Sealed, section: None });
        }
        Ok(Self { core, partition, era, files: files.into_iter().map(Arc::new).collect() })
    }

    /// Calls `note` with every record of the partition, and returns what it has made of the result of `new`.
    /// An own record that was declared void has the standing [`Standing::Void`].
    pub(crate) fn fold<T>(
        &self,
        new: impl Fn() -> T,
        note: impl Fn(&mut T, Place, &HintEntry<'_>, Standing),
    ) -> Result<T, ReadError> {
        let mut voids = BTreeSet::<Version>::new();
        let mut folded = new();
        self.visit(|place, entry, standing| match standing {
            Standing::Void => drop(voids.insert(entry.version)),
            _ => note(&mut folded, place, entry, standing),
        })?;
        if voids.is_empty() {
            return Ok(folded);
        }
        // A record may have come before the declaration.
        folded = new();
        self.visit(|place, entry, standing| match standing {
            Standing::Void => {}
            Standing::Own if voids.contains(&entry.version) => {
                note(&mut folded, place, entry, Standing::Void)
            }
            _ => note(&mut folded, place, entry, standing),
        })?;
        Ok(folded)
    }

    fn visit(&self, mut show: impl FnMut(Place, &HintEntry<'_>, Standing)) -> Result<(), ReadError> {
        let Self { core, partition, era, .. } = *self;
        for source in &self.files {
            let mut show = |entry: &HintEntry<'_>| {
                if let Some(standing) = Standing::of(entry.era, era) {
                    let HintEntry { offset, len, .. } = *entry;
                    let is_head = entry.user_flags & crate::HEAD != 0;
                    let plain_len: u32 = entry.plain_len();
                    show(
                        Place { source: Arc::clone(source), offset, len, plain_len, is_head },
                        entry,
                        standing,
                    );
                }
            };
            if let Some(mut rest) = source.section.as_deref() {
                while let Ok((entry, after)) = HintEntry::decode(rest) {
                    show(&entry);
                    rest = after;
                }
            } else if !source.visit_hint(core, partition, &mut show) {
                source.visit_records(core, partition, &mut show)?;
            }
        }
        Ok(())
    }

    /// Returns whether a record is an own one that is newer than the published one of its key: it is not on
    /// all copies, and may never be acknowledged.
    pub(crate) fn is_unpublished(&self, entry: &HintEntry<'_>, standing: Standing) -> bool {
        standing == Standing::Own && {
            let present = self.core.keydir.entries_at(self.partition, position_of(entry.key));
            let newest = present.as_slice().iter().map(|entry| entry.version()).max();
            newest.is_some_and(|newest| entry.version > newest)
        }
    }
}

impl Source {
    /// Calls `show` with the entries of a partition in the hint; returns `false` if there is no valid hint.
    fn visit_hint(&self, core: &Core, partition: Partition, show: &mut impl FnMut(&HintEntry<'_>)) -> bool {
        let file_system = &**core.directory.file_system();
        let partition = usize::from(partition);
        let Ok(hint) = HintSource::open(file_system, &self.hint, &self.header, self.len) else {
            return false;
        };
        let Ok(sections) = hint.read(file_system, partition..partition + 1) else { return false };
        let [(head, bytes)] = &sections[..] else { return false };
        let entries = section_entries(head, bytes).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let Ok(entries) = entries else { return false };
        let is_valid = entries.iter().all(|entry| hint.allows(entry));
        if is_valid {
            entries.iter().for_each(show);
        }
        is_valid
    }

    /// Calls `show` with the entries of a partition after reading the whole file.
    ///
    /// # Errors
    /// A part of the file is damaged: a record of the partition may have been in it.
    fn visit_records(
        &self,
        core: &Core,
        partition: Partition,
        show: &mut impl FnMut(&HintEntry<'_>),
    ) -> Result<(), ReadError> {
        let handle: Arc<dyn FileHandle> = open_to_read(&**core.directory.file_system(), &self.path)?;
        let mut scanner = scanner_of(&handle, &self.path, &self.header, self.len);
        visit(&mut scanner, self.bounds, |visited| match visited {
            Visited::Record(offset, record) => {
                if partition_of(record.key) == partition {
                    show(&entry_of(self.header.id, offset, record));
                }
                Ok(())
            }
            Visited::Bad { offset, reason, .. } => Err(damaged(self.path.clone(), offset, reason)),
        })
        .map(drop)
    }
}

impl Place {
    pub(super) fn file(&self) -> &FileHeader {
        &self.source.header
    }

    pub(super) fn open(&self, core: &Core) -> Result<Arc<dyn FileHandle>, IoError> {
        open_to_read(&**core.directory.file_system(), &self.source.path)
    }

    pub(super) fn is_cold(&self, core: &Core) -> bool {
        self.open(core).is_ok_and(|file| passing::is_cold(&*file, self.offset.into(), self.len as usize))
    }

    /// Reads the record.
    pub(crate) fn read(&self, core: &Core) -> Result<Record, ReadError> {
        let (Source { path, header, .. }, offset, len) = (&*self.source, self.offset, self.len);
        let mut bytes = vec![0; len as usize];
        let file = self.open(core)?;
        file.read_exact_at(&mut bytes, offset.into()).map_err(|e| IoError::new("read", path, e))?;
        let parsed = Parsed::parse(&bytes, header.salt);
        let parsed = parsed.map_err(|bad| damaged(path.clone(), offset.into(), bad))?;
        self.unpacker(core, &file).with_plain(offset.into(), &parsed, record_of)
    }

    /// Returns the unpacker of its open file: if possible one that has read the dictionary before.
    pub(super) fn unpacker(&self, core: &Core, file: &Arc<dyn FileHandle>) -> Arc<Unpacker> {
        let Source { path, header, len, .. } = &*self.source;
        let shared = header.kind.is_packed().then(|| core.files.unpacker_of(header)).flatten();
        shared.unwrap_or_else(|| Arc::new(Unpacker::new(file, path, header, *len)))
    }
}

fn damaged(path: PathBuf, offset: u64, reason: Bad) -> ReadError {
    ReadError::Damaged { path, offset, reason: reason.to_string() }
}

/// Repeats a lookup while its files are removed before it has read them.
pub(crate) fn retry<T>(mut look_up: impl FnMut() -> Result<T, ReadError>) -> Result<T, ReadError> {
    let mut attempt = 1;
    loop {
        match look_up() {
            Err(ReadError::Io(error))
                if error.source.kind() == io::ErrorKind::NotFound && attempt < ATTEMPTS_MAX =>
            {
                attempt += 1;
            }
            result => return result,
        }
    }
}
