//! The lists that a snapshot has of itself: its marker names its files, and its hints name their records.
//!
//! With them, an owner removes a snapshot without touching other files, and finds out which records of a
//! damaged snapshot are still the newest of their keys. Nothing here writes to a snapshot.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::directory::{MARKER_NAME, data_name, eras_name, hint_name, list, read_eras};
use crate::error::{MergeError, OpenError, SnapshotError};
use crate::file_system::{FileSystem, OpenMode};
use crate::format::hint::{HINT_HEADER_LEN, HintHeader, section_entries};
use crate::format::marker::Marker;
use crate::format::{Era, Eras};
use crate::keydir::{digest_of, position_of};
use crate::record::InventoryEntry;
use crate::replicated::Store;
use crate::slots::Partition;
use crate::snapshot::read_marker;

/// Name of the file that marks a directory as a snapshot.
pub const MARKER: &str = MARKER_NAME;

/// Returns the names that the files of a complete snapshot have. Hints among them need not exist.
///
/// # Errors
/// The marker is missing, partial or damaged, or cannot be read.
pub fn snapshot_files(file_system: &dyn FileSystem, path: &Path) -> Result<Vec<String>, SnapshotError> {
    match read_marker(file_system, path)? {
        Some(Marker::Complete(listed)) => {
            let numbered = listed.iter().flat_map(|file| [data_name(file.id), hint_name(file.id)]);
            Ok(numbered.chain([eras_name(), MARKER_NAME].map(str::to_owned)).collect())
        }
        Some(Marker::Partial) => {
            Err(SnapshotError::NotWhole { path: path.to_owned(), reason: "it was not completed".to_owned() })
        }
        None => Err(SnapshotError::NoSnapshot { path: path.to_owned() }),
    }
}

/// Returns the names in a directory that have the form of a data, hint or eras file, or of a temporary file
/// of the engine.
///
/// # Errors
/// The directory cannot be read.
pub fn files_by_name(file_system: &dyn FileSystem, path: &Path) -> Result<Vec<String>, OpenError> {
    let (listing, leftovers) = list(file_system, path)?;
    let numbered = listing.data.into_iter().map(data_name).chain(listing.hints.into_iter().map(hint_name));
    Ok([eras_name().to_owned()].into_iter().chain(numbered).chain(leftovers).collect())
}

/// Returns name and content of an eras file by which no partition was dropped, if that of this directory is
/// missing or damaged.
pub fn substitute_for_eras(file_system: &dyn FileSystem, path: &Path) -> Option<(&'static str, Vec<u8>)> {
    let is_whole = matches!(read_eras(file_system, path), Ok(Some(_)));
    (!is_whole).then(|| (eras_name(), Eras::new().encode()))
}

impl Store {
    /// Completes the active file and writes the missing hints, so that the next snapshot has a hint for each
    /// data file.
    ///
    /// # Errors
    /// The disk failed. No record is lost.
    pub fn write_all_hints(&self) -> Result<(), MergeError> {
        self.0.log.seal_active()?;
        crate::merge::run_once(&self.0, &|| false).map(drop)
    }
}

/// The readable hints of a directory, whether their data files exist or not.
#[derive(Debug)]
pub struct Hints {
    file_system: Arc<dyn FileSystem>,
    files: Vec<(PathBuf, HintHeader)>,
    /// The eras by partition.
    eras: Vec<Era>,
}

impl Hints {
    /// Reads the headers of the hints with these names. Skips other names, and hints that cannot be read.
    pub fn open(file_system: Arc<dyn FileSystem>, path: &Path, names: &[String]) -> Self {
        let header = |name: &String| {
            let (path, mut bytes) = (path.join(name), vec![0; HINT_HEADER_LEN]);
            let file = file_system.open(&path, OpenMode::Read).ok()?;
            file.read_exact_at(&mut bytes, 0).ok()?;
            Some((path, HintHeader::decode(&bytes).ok()?))
        };
        let files = names.iter().filter_map(header).collect();
        let eras = read_eras(&*file_system, path).ok().flatten().unwrap_or_else(Eras::new).eras;
        Self { file_system, files, eras }
    }

    /// Returns the newest entry of each live key of a partition, among `known` and those of the hints, and
    /// the digest of these entries. Skips the damaged parts of hints: only the digest shows whether any entry
    /// is missing.
    pub fn live(&self, partition: Partition, mut known: Vec<InventoryEntry>) -> (Vec<InventoryEntry>, u64) {
        for (path, header) in &self.files {
            known.extend(self.section(path, header, partition.into()).unwrap_or_default());
        }
        known.sort_unstable_by_key(|entry| (entry.position, Reverse(entry.version)));
        known.dedup_by_key(|entry| entry.position);
        known.retain(|entry| !entry.tombstone);
        let terms = known.iter().map(|entry| digest_of(entry.position, entry.version));
        let digest = terms.fold(0, u64::wrapping_add);
        (known, digest)
    }

    fn section(&self, path: &Path, header: &HintHeader, partition: usize) -> Option<Vec<InventoryEntry>> {
        let head = header.sections.get(partition).filter(|head| head.entries > 0)?;
        let before: u64 = header.sections.iter().take(partition).map(|head| u64::from(head.bytes)).sum();
        let (file, at) = (self.file_system.open(path, OpenMode::Read).ok()?, HINT_HEADER_LEN as u64 + before);
        let is_within = at + u64::from(head.bytes) <= file.len().ok()?;
        let mut bytes = is_within.then(|| vec![0; head.bytes as usize])?;
        file.read_exact_at(&mut bytes, at).ok()?;
        let mut entries = Vec::new();
        for entry in section_entries(head, &bytes).ok()? {
            let entry = entry.ok()?;
            if Some(&entry.era) == self.eras.get(partition) {
                let (position, tombstone) = (position_of(entry.key), entry.bound.is_some());
                entries.push(InventoryEntry { position, version: entry.version, tombstone });
            }
        }
        Some(entries)
    }
}
