//! The records in the snapshot of a backup: the one check of `verify`, `restore` and `create`, and the
//! rescue of a damaged backup. Nothing here writes to the snapshot.
//!
//! A backup is whole if every record has a valid checksum, and the keys and versions of each partition have
//! the digest in the description, and each collection has all its pages. Of a damaged one, only partitions
//! are restored whose digest can still be computed, from records and hints. In any other, a lost record may
//! have replaced or deleted any key.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use caskade_engine::OpenError;
use caskade_engine::error::SnapshotError;
use caskade_engine::inspect::{InspectError, Inspection, Sample};
use caskade_engine::replicated::listed::{Hints, files_by_name, snapshot_files};
use caskade_engine::replicated::{InventoryEntry, Store};
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::spaces::is_internal;
use caskade_engine::testing::FileSystem;
use serde_json::json;

use super::description::Description;
use super::records::{BATCH_BYTES, Pages, Records};
use super::restore::Opened;
use super::trees::Broken;
use crate::collections::names::NAMED_MAX;
use crate::exit::Exit;
use crate::output::{Output, count};
use crate::read_only;
use crate::store::inspect;

/// Begins of the remarks of an inspection that hold for the directory of a node only.
const FOR_NODES: [&str; 2] = ["; put the file back", "; a node refuses"];

/// Result of checking a backup.
#[derive(Default)]
pub(super) struct Checked {
    /// The state of its files; `None`: it is unknown which files it has.
    inspection: Option<Inspection>,
    /// Its damage, in words.
    problems: Vec<String>,
    /// Its records, if its files are whole.
    store: Option<Store>,
    /// Its collections that lack a page, if it has no other damage.
    pub(super) broken: Broken,
}

impl Checked {
    /// Creates the result for a backup that has this problem.
    pub(super) fn damaged(problem: &impl ToString) -> Self {
        Self { problems: vec![problem.to_string()], ..Self::default() }
    }

    pub(super) fn is_whole(&self) -> bool {
        self.problems.is_empty()
    }

    /// Returns the records of a whole backup.
    ///
    /// # Errors
    /// The first problem of a damaged one.
    pub(super) fn whole(self) -> anyhow::Result<Store> {
        match (self.problems.first(), self.store) {
            (None, Some(store)) => Ok(store),
            (problem, _) => bail!("{}", problem.map_or("its records cannot be read", String::as_str)),
        }
    }

    /// Prints the result, and returns whether the backup is whole.
    pub(super) fn print(&self, out: &mut Output) -> anyhow::Result<Exit> {
        let mut json = self.inspection.as_ref().map_or_else(|| json!({ "damage": [] }), inspect::json_of);
        json["damaged"] = (!self.is_whole()).into();
        json["problems"] = json!(self.problems);
        json["damaged_collections"] = self.broken.keys.json(NAMED_MAX);
        let mut lines = Vec::from_iter(self.inspection.as_ref().map(|found| inspect::text(found, true)));
        lines.extend(self.problems.iter().map(|problem| format!("the backup is damaged: {problem}")));
        let text = lines.join("\n");
        // Records with valid checksums do not make a backup whole.
        let fits = |line: &&str| self.is_whole() || !tells_of_no_damage(line);
        let lines: Vec<&str> = text.lines().filter(fits).map(without_advice_for_nodes).collect();
        out.either(lines.join("\n").trim_end(), &json)?;
        out.flush()?;
        Ok(Exit::yes(self.is_whole()))
    }
}

fn tells_of_no_damage(line: &str) -> bool {
    line.strip_prefix("damage ").is_some_and(|verdict| verdict.trim_start().starts_with("none"))
}

fn without_advice_for_nodes(line: &str) -> &str {
    FOR_NODES.iter().find_map(|begin| line.split_once(*begin)).map_or(line, |(fact, _)| fact)
}

/// Reads a sample of the data files of a backup, and compares all its keys with its description.
///
/// # Errors
/// The file system failed, so it is unknown whether the backup is whole.
pub(super) fn check(
    files: &Arc<dyn FileSystem>,
    path: &Path,
    description: &Description,
    sample: Sample,
) -> anyhow::Result<Checked> {
    let mut checked = check_files(files, path, sample)?;
    checked.problems.extend(checked.store.as_ref().and_then(|store| difference(store, description)));
    if let Some(store) = checked.store.as_ref().filter(|_| checked.is_whole() && sample.percent >= 100) {
        checked.broken = Broken::find(store, description)?;
        checked.problems.extend(checked.broken.problem());
    }
    Ok(checked)
}

/// Checks a snapshot like [`check`], without a description.
pub(super) fn check_files(
    files: &Arc<dyn FileSystem>,
    path: &Path,
    sample: Sample,
) -> anyhow::Result<Checked> {
    let names = match snapshot_files(&**files, path) {
        Err(error @ SnapshotError::Io(_)) => return Err(error.into()),
        Err(damage) => return Ok(Checked::damaged(&damage)),
        Ok(names) => names,
    };
    let inspection = match inspect::read(files, path, Some(sample)) {
        Err(error @ InspectError::Open(OpenError::Io(_))) => return Err(error.into()),
        Err(damage) => return Ok(Checked::damaged(&damage)),
        Ok(inspection) => inspection,
    };
    let mut checked = Checked::default();
    if inspection.is_damaged() {
        let place = inspection.damage.first().map(|damage| &damage.stretch);
        let place = place.map(|place| format!("{}: {}", place.path.display(), place.reason));
        let hint = || "a hint file does not match its data file".to_owned();
        checked.problems.push(place.or_else(|| inspection.refusal.clone()).unwrap_or_else(hint));
    } else {
        match read_only::open_files(files, path, &names) {
            Err(error @ OpenError::Io(_)) => return Err(error.into()),
            Err(damage) => checked.problems.push(damage.to_string()),
            Ok((store, recovery)) => match recovery.quarantined.first() {
                Some(place) => checked.problems.push(format!("{}: {}", place.path.display(), place.reason)),
                None => checked.store = Some(store),
            },
        }
    }
    Ok(Checked { inspection: Some(inspection), ..checked })
}

/// Returns how the keys and versions of a store differ from a description; `None` if they do not.
pub(super) fn difference(store: &Store, description: &Description) -> Option<String> {
    let digests = all_partitions().map(|partition| store.partition_stats(partition).digest);
    let other =
        digests.zip(&description.partitions).filter(|(digest, state)| *digest != state.digest).count();
    let keys = if description.counts_reserved_keys() { store.stats().live_keys } else { store.client_keys() };
    if other > 0 {
        Some(format!("the keys of {} partitions are not those in its description", count(other as u64)))
    } else {
        (keys != description.keys)
            .then(|| format!("it has {} keys instead of {}", count(keys), count(description.keys)))
    }
}

/// Opens a backup for a restore. With `damaged`, a damaged one yields the records that are provably the
/// newest of their keys.
///
/// # Errors
/// The file system failed, or the backup is damaged and `damaged` is false.
pub(super) fn open<'a>(
    files: &Arc<dyn FileSystem>,
    path: &Path,
    number: u32,
    description: &'a Description,
    damaged: bool,
) -> anyhow::Result<Opened<'a>> {
    let checked = check(files, path, description, Sample::default());
    if damaged && !checked.as_ref().is_ok_and(Checked::is_whole) {
        drop(checked);
        return rescue(files, path, number, description).context("nothing of the backup can be read");
    }
    let store = checked?.whole().context(
        "the backup is damaged; nothing was written; `caskctl backup verify` names the places, and --damaged \
         restores the other keys",
    )?;
    Ok(Opened { number, description, records: Arc::new(store), missing: 0, notes: Vec::new() })
}

fn rescue<'a>(
    files: &Arc<dyn FileSystem>,
    path: &Path,
    number: u32,
    description: &'a Description,
) -> anyhow::Result<Opened<'a>> {
    // Without the marker any file may count: the digests reject the records of a foreign one.
    let names = snapshot_files(&**files, path).or_else(|_| files_by_name(&**files, path))?;
    let remains = Remains {
        store: read_only::open_remains(files, path, &names)?,
        hints: Hints::open(Arc::clone(files), path, &names),
        digests: description.partitions.iter().map(|state| state.digest).collect(),
    };
    let (mut keys, mut unknown) = (0, 0);
    for partition in all_partitions() {
        let Some(entries) = remains.current(partition) else {
            unknown += 1;
            continue;
        };
        for page in pages_of(&remains.store, partition, entries, true) {
            let counts = |key: &[u8]| description.counts_reserved_keys() || !is_internal(key);
            keys += page?.iter().filter(|record| counts(&record.key)).count() as u64;
        }
    }
    let mut notes = Vec::new();
    if unknown > 0 {
        notes.push(format!(
            "{} partitions were left out: a lost record may have changed or deleted any of their keys",
            count(unknown)
        ));
    }
    if keys > description.keys {
        notes.push(format!(
            "the backup has more keys than the {} in its description",
            count(description.keys)
        ));
    }
    let missing = description.keys.saturating_sub(keys);
    Ok(Opened { number, description, records: Arc::new(remains), missing, notes })
}

impl Records for Store {
    fn pages(&self, partition: Partition) -> Pages<'_> {
        pages_of(self, partition, self.inventory(partition), false)
    }
}

/// The readable part of a damaged backup.
struct Remains {
    store: Store,
    hints: Hints,
    /// The digests of the description, by partition.
    digests: Vec<u64>,
}

impl Remains {
    /// Returns the entries of the live keys that a partition had; `None` if they are unknown.
    fn current(&self, partition: Partition) -> Option<Vec<InventoryEntry>> {
        let (entries, digest) = self.hints.live(partition, self.store.inventory(partition));
        (Some(&digest) == self.digests.get(usize::from(partition))).then_some(entries)
    }
}

impl Records for Remains {
    fn pages(&self, partition: Partition) -> Pages<'_> {
        pages_of(&self.store, partition, self.current(partition).unwrap_or_default(), true)
    }
}

/// Returns the records of these entries, without tombstones. An unreadable one is an error, unless
/// `skips_damaged`.
fn pages_of(
    store: &Store,
    partition: Partition,
    mut entries: Vec<InventoryEntry>,
    skips_damaged: bool,
) -> Pages<'_> {
    entries.retain(|entry| !entry.tombstone);
    // The files have the records in this order, so each compressed block is read once.
    entries.sort_unstable_by_key(|entry| entry.version);
    let mut entries = entries.into_iter();
    Box::new(std::iter::from_fn(move || {
        let (mut page, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(entry) = entries.next()
        {
            match store.read_version(partition, entry.position, entry.version) {
                Ok(Some(record)) => {
                    bytes += record.stored_bytes();
                    page.push(record);
                }
                Ok(None) | Err(_) if skips_damaged => {}
                unread => {
                    let cause =
                        unread.err().map_or_else(|| "a record is gone".to_owned(), |it| it.to_string());
                    return Some(Err(anyhow::anyhow!(
                        "the backup cannot be read any more ({cause}); the keys before this place are \
                         written; run `caskctl backup verify`"
                    )));
                }
            }
        }
        (!page.is_empty()).then_some(Ok(page))
    }))
}

#[cfg(test)]
mod tests {
    use caskade_engine::slots::reserved_key;
    use caskade_engine::{Options, Record};

    use super::super::description::PartitionState;
    use super::*;

    #[test]
    fn journal_of_transactions_counts_as_a_key_only_in_a_description_of_8164da6() {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = Store::open(Options::new(folder.path())).unwrap();
        for key in [b"a".to_vec(), reserved_key(7, "transactions")] {
            let value = Some(b"x".as_slice().into());
            store
                .apply(vec![Record { key: key.into(), version: 1, expiry_ms: 0, user_flags: 0, value }])
                .unwrap();
        }
        let state =
            |partition| PartitionState { version: 0, digest: store.partition_stats(partition).digest };
        let fits = |id: &str, keys| {
            let (id, partitions) = (id.to_owned(), all_partitions().map(state).collect());
            difference(&store, &Description { id, keys, partitions, ..Description::default() }).is_none()
        };
        assert_eq!([fits("a1", 1), fits("a1", 2), fits("", 1), fits("", 2)], [true, false, false, true]);
    }
}
