//! Reads the present records of a store in the order of its files, in large requests.
//!
//! Invariant: a returned record has a valid checksum, and the keydir pointed to it during the call. A walk
//! is not complete. It misses records that are published or moved after its begin, and it passes over what it
//! cannot read. Its caller finds the missing ones by a comparison, and reads them by position.

use std::cell::Cell;
use std::sync::Arc;

use crate::core::Core;
use crate::data_file::file_scan::{Bounds, Scanner};
use crate::data_file::{DataFile, Unpacker, open_to_read, record_of};
use crate::error::IoError;
use crate::format::Parsed;
use crate::hints::hint_file::{Visited, scanner_of, visit_next};
use crate::keydir::file_stats::LiveBytes;
use crate::keydir::position_of;
use crate::record::{Record, Version};
use crate::replicated::Store;
use crate::slots::{Partition, partition_of};

/// Progress of a walk over the data files. It keeps at most one file open.
#[derive(Debug)]
pub struct FileWalk {
    /// The files that were not opened yet, with their lengths at the begin of the walk.
    files: std::vec::IntoIter<(Arc<DataFile>, u64)>,
    open: Option<OpenFile>,
}

type OpenFile = (Arc<DataFile>, Scanner, Unpacker);

/// Identity of a record within a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordId {
    /// Partition of its key.
    pub partition: Partition,
    /// Position of its key in that partition.
    pub position: u64,
    /// Its version.
    pub version: Version,
}

/// Result of one step of a [`FileWalk`].
#[derive(Debug, Default)]
pub struct Walked {
    /// The wanted records, tombstones included, each with its time as [`Store::read_timed`] returns it.
    pub records: Vec<(RecordId, Record, u64)>,
    /// Bytes of the file that the step has passed.
    pub bytes: u64,
}

impl Store {
    /// Begins a walk over the data files as they are now, the oldest first. Reads no disk.
    pub fn walk_files(&self) -> FileWalk {
        let with_len = |file: Arc<DataFile>| {
            let len = file.len();
            (file, len)
        };
        let files = Vec::from_iter(self.0.files.all().into_iter().map(with_len));
        FileWalk { files: files.into_iter(), open: None }
    }

    /// Reads about `bytes_min` bytes of one file, and returns its present records for which `wants` returns
    /// true; `None` after the last file. Blocks, and leaves the page cache as it was.
    pub fn continue_walk(
        &self,
        walk: &mut FileWalk,
        bytes_min: u64,
        wants: impl Fn(RecordId) -> bool,
    ) -> Option<Walked> {
        let core: &Core = &self.0;
        let open = walk.open.take().filter(|(file, ..)| has_present_records(core, file));
        let (file, mut scanner, unpacker) = open.or_else(|| walk.open_next(core))?;
        let from = scanner.offset();
        let mut records = Vec::new();
        // Unpacked bytes count too, because they take the memory.
        let end = Cell::new(from.saturating_add(bytes_min.max(1)));
        let mut take = |visited: Visited<'_>| {
            if let Visited::Record(offset, record) = visited {
                let id = id_of(record);
                if wants(id)
                    && is_present(core, id, &file, offset)
                    && let Ok(plain) = unpacker.with_plain(offset, record, record_of)
                {
                    records.push((id, plain, record.header.written_ms));
                    end.update(|end| end.saturating_sub(record.saved_bytes().into()));
                }
            }
            Ok(())
        };
        let continues = read_on(core, &mut scanner, &end, &mut take).unwrap_or_else(|error| {
            tracing::debug!(%error, "a walk passes over the rest of a data file");
            false
        });
        let bytes = scanner.offset() - from;
        walk.open = continues.then_some((file, scanner, unpacker));
        Some(Walked { records, bytes })
    }
}

impl FileWalk {
    fn open_next(&mut self, core: &Core) -> Option<OpenFile> {
        self.files.by_ref().filter(|(file, _)| has_present_records(core, file)).find_map(|(file, len)| {
            let handle = open_to_read(&**core.directory.file_system(), &file.path).ok()?;
            let scanner = scanner_of(&handle, &file.path, &file.header(), len).in_passing();
            let unpacker = Unpacker::new(&handle, &file.path, &file.header(), len);
            Some((file, scanner, unpacker))
        })
    }
}

/// Visits a file up to an offset, which may fall meanwhile. Returns whether the file has more.
fn read_on(
    core: &Core,
    scanner: &mut Scanner,
    end: &Cell<u64>,
    visit: &mut impl FnMut(Visited<'_>) -> Result<(), IoError>,
) -> Result<bool, IoError> {
    let mut prefetched_to = 0;
    while scanner.offset() < end.get() {
        if scanner.offset() >= prefetched_to {
            let (keys, after) = scanner.peek_keys();
            core.keydir.prefetch_entries(keys.iter().map(|key| (partition_of(key), position_of(key))));
            prefetched_to = after;
        }
        // The active file counts as sealed, because the scanner ends with its written bytes.
        if visit_next(scanner, Bounds::Sealed, visit)?.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

fn has_present_records(core: &Core, file: &Arc<DataFile>) -> bool {
    let exists = core.files.get(file.slot).is_some_and(|present| Arc::ptr_eq(&present, file));
    exists && core.keydir.figures().of(file.slot) != LiveBytes::default()
}

fn is_present(core: &Core, id: RecordId, file: &DataFile, offset: u64) -> bool {
    let (_, entry) = core.keydir.version_at(id.partition, id.position, id.version);
    entry
        .map(|entry| entry.location())
        .is_some_and(|at| at.file == file.slot && u64::from(at.offset) == offset)
}

fn id_of(record: &Parsed<'_>) -> RecordId {
    let version = record.header.version;
    RecordId { partition: partition_of(record.key), position: position_of(record.key), version }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use bytes::Bytes;

    use super::*;
    use crate::options::Options;

    fn record(key: u64, version: Version, value: Option<&str>) -> Record {
        let value = value.map(|value| Bytes::from(value.repeat(20)));
        Record { key: format!("key{key}").into(), version, expiry_ms: 7, user_flags: 3, value }
    }

    /// Returns a store with 100 values, of which ten are one batch.
    fn filled(directory: &tempfile::TempDir) -> (Store, Vec<Record>) {
        let mut options = Options::new(directory.path());
        options.background = false;
        let (store, _) = Store::open(options).unwrap();
        let records = Vec::from_iter((0..100).map(|key| record(key, key + 1, Some("value"))));
        store.apply(records[..10].to_vec()).unwrap();
        records[10..].iter().for_each(|record| store.apply(vec![record.clone()]).unwrap());
        (store, records)
    }

    fn rest(store: &Store, mut walk: FileWalk, wants: fn(RecordId) -> bool) -> Vec<Record> {
        let steps = std::iter::from_fn(|| store.continue_walk(&mut walk, 500, wants));
        steps.flat_map(|step| step.records).map(|(_, record, _)| record).collect()
    }

    #[test]
    fn walk_returns_each_wanted_present_record_once_in_the_order_of_the_files() {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut records) = filled(&directory);
        let deletion = Record { expiry_ms: 0, user_flags: 0, ..record(1, 102, None) };
        let newer = [record(0, 101, Some("newer")), deletion];
        store.apply(newer.to_vec()).unwrap();
        records.drain(..2);
        records.extend(newer);
        assert_eq!(rest(&store, store.walk_files(), |_| true), records);
        assert_eq!(rest(&store, store.walk_files(), |id| id.version > 100), records[98..]);
    }

    #[test]
    fn walk_returns_nothing_that_was_replaced_or_moved_after_its_begin() {
        let directory = tempfile::tempdir().unwrap();
        let (store, records) = filled(&directory);
        let before_write = store.walk_files();
        let before_merge = store.walk_files();
        store.apply(vec![record(99, 101, Some("newer"))]).unwrap();
        assert_eq!(rest(&store, before_write, |_| true), records[..99]);
        store.merge().unwrap();
        assert_eq!(rest(&store, before_merge, |_| true), []);
        assert_eq!(rest(&store, store.walk_files(), |_| true).len(), 100);
    }

    #[test]
    fn walk_passes_over_a_damaged_record() {
        let directory = tempfile::tempdir().unwrap();
        let (store, mut records) = filled(&directory);
        let path = store.0.files.all()[0].path.clone();
        let at = std::fs::read(&path).unwrap().windows(5).position(|bytes| bytes == b"key50").unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(b"!", at as u64 + 20).unwrap();
        records.remove(50);
        assert_eq!(rest(&store, store.walk_files(), |_| true), records);
    }
}
