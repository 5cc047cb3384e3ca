//! The store with a cluster's newest records, which each backup in a directory continues.
//!
//! Its folder is `records`, or `records-2` and so on if that name is not ours or of another cluster. An
//! update compares keys and versions only, so a takeover empties the store.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use caskade_api::Status;
use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use caskade_engine::replicated::listed::{MARKER, files_by_name};
use caskade_engine::{OpenError, Options, SyncPolicy};

use super::contents::difference;
use super::description::Description;
use super::folder::{Folder, files_of};
use super::owner::{Owner, is_real_folder, is_taken, remove_files};
use crate::client::Addr;
use crate::clock::block_in_place;
use crate::compressed::file_system;
use crate::mirror::continuity::{Era, is_continued, partitions_of_other_content, runs};
use crate::mirror::{self, Updated};
use crate::read_only;

/// Maximum number of names that are tried for the folder. Then no backup is made.
const NAMES_MAX: u32 = 100;
/// Number of small data files above which they are merged. Each backup adds one, and shares none that is
/// merged.
const SMALL_FILES_MAX: usize = 16;

/// The open store.
pub(super) struct Newest {
    pub(super) store: Store,
    path: PathBuf,
    owner: Owner,
}

impl Newest {
    /// Opens the store of this cluster, or creates it. Empties one that is damaged, of another generation,
    /// or from before the cluster has set its time.
    pub(super) fn open(
        folder: &Folder,
        status: &Status,
        earlier: &[(u32, Description)],
    ) -> anyhow::Result<Self> {
        let name = |count| if count == 1 { "records".to_owned() } else { format!("records-{count}") };
        let mut paths = (1..=NAMES_MAX).map(|count| folder.path.join(name(count)));
        let ours = paths.clone().filter(|path| is_real_folder(path)).find_map(|path| {
            let owner = Owner::read(&path).or_else(|| adopt(folder, &path, earlier))?;
            (owner.number.is_none() && owner.cluster_id == status.cluster_id).then_some((path, owner))
        });
        let new = Owner { cluster_id: status.cluster_id.clone(), era: Era::of(status), ..Owner::default() };
        let Some((path, owner)) = ours else {
            let path = paths.find(|path| !is_taken(path));
            let path =
                path.context("no name is left for the folder of the records; use another directory")?;
            new.create(&path)?;
            return Self::empty(path, new);
        };
        match Store::open_on(file_system(), options(&path)) {
            Ok((store, recovery)) if !recovery.is_damaged() && owner.era == new.era => {
                owner.write(&path)?;
                return Ok(Self { store, path, owner });
            }
            Err(error @ (OpenError::Locked { .. } | OpenError::Io(_))) => return Err(error.into()),
            unusable => drop(unusable),
        }
        Self::empty(path, new)
    }

    /// Removes all records, so that the next update copies everything. Backups keep the files they share.
    pub(super) fn clear(self) -> anyhow::Result<Self> {
        let Self { store, path, owner } = self;
        drop(store);
        Self::empty(path, owner)
    }

    fn empty(path: PathBuf, owner: Owner) -> anyhow::Result<Self> {
        let removed = remove_files(&path, files_by_name(&*file_system(), &path)?);
        removed.with_context(|| format!("cannot empty {}", path.display()))?;
        owner.write(&path)?;
        Ok(Self { store: Store::open_on(file_system(), options(&path))?.0, path, owner })
    }

    /// Makes the store equal to the cluster. `budget` limits the rate.
    pub(super) async fn update(
        &mut self,
        addr: &Addr,
        status: &Status,
        budget: &Budget,
    ) -> anyhow::Result<Updated> {
        let runs = runs(addr, status).await;
        let is_trusted = is_continued(&self.owner.runs, &runs) || self.store.stats().live_keys == 0;
        if is_trusted {
            self.trust(&runs)?;
        }
        let mut updated = mirror::update(addr, "backup", &self.store, budget).await?;
        if !is_trusted {
            let other = partitions_of_other_content(addr, "backup", &self.store, budget).await?;
            if !other.is_empty() {
                block_in_place(|| self.store.drop_partitions(&other))?;
                let before = updated.copied;
                updated = mirror::update(addr, "backup", &self.store, budget).await?;
                updated.copied.records += before.records;
                updated.copied.bytes += before.bytes;
            }
            self.trust(&runs)?;
        }
        Ok(updated)
    }

    /// Completes the store's files for a snapshot.
    pub(super) fn complete_files(&self) -> anyhow::Result<()> {
        // If a data file is lost, its hint names the keys that it had.
        self.store.write_all_hints()?;
        merge(&self.store, &self.path);
        Ok(())
    }

    /// Notes that the store has no record which these runs of the nodes contradict.
    fn trust(&mut self, runs: &[String]) -> anyhow::Result<()> {
        if runs.is_empty() || self.owner.runs == runs {
            return Ok(());
        }
        self.owner.runs = runs.to_vec();
        block_in_place(|| self.owner.write(&self.path))
    }
}

fn options(path: &Path) -> Options {
    // A reserve would add 16 MiB to each folder of backups, where a full disk only fails the next backup.
    Options { sync: SyncPolicy::Never, merge_small_file: 0, reserve_bytes: 0, ..Options::new(path) }
}

/// Runs the merges that are due. The engine's thread would begin them only in a slow backup, and the end of
/// the program would interrupt them.
fn merge(store: &Store, path: &Path) {
    let options = Options::new(path);
    let small = store.data_files().iter().filter(|file| file.bytes < options.merge_small_file).count();
    // A merge only saves space. The check of the backup reports a damaged file.
    if small > SMALL_FILES_MAX {
        let _ = store.set_merge_options(&options);
    }
    let _ = store.run_once();
}

/// Returns a marker for a store of release 8164da6, which writes none: if the store shares a file with a
/// backup, or has exactly its keys and versions.
fn adopt(folder: &Folder, path: &Path, earlier: &[(u32, Description)]) -> Option<Owner> {
    if path.join(MARKER).exists() {
        return None;
    }
    let inode = |path: PathBuf| fs::symlink_metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let shares_a_file = |(number, _): &&(u32, Description)| {
        let snapshot = folder.snapshot(*number);
        let is_shared =
            |name: &String| inode(path.join(name)).is_some_and(|it| Some(it) == inode(snapshot.join(name)));
        files_of(&snapshot).is_ok_and(|names| names.iter().any(is_shared))
    };
    let (_, description) = earlier.iter().rfind(shares_a_file).or_else(|| {
        let (_, newest) = earlier.last().filter(|(_, newest)| newest.keys > 0)?;
        let (store, _) = read_only::open(path).ok()?;
        earlier.last().filter(|_| difference(&store, newest).is_none())
    })?;
    Some(Owner {
        cluster_id: description.cluster_id.clone(),
        era: Era { generation: description.generation, correction_epoch: 0 },
        ..Owner::default()
    })
}

#[cfg(test)]
mod tests {
    use caskade_engine::Record;

    use super::*;

    /// Stores one record as a backup does, and returns the names of the data files that have any.
    fn back_up(path: &Path, key: u64, version: u64) -> Vec<String> {
        let store = Store::open_on(file_system(), options(path)).unwrap().0;
        let (key, value) = (key.to_string().into(), Some(vec![7; 1000].into()));
        store.apply(vec![Record { key, version, expiry_ms: 0, user_flags: 0, value }]).unwrap();
        let newest = Newest { store, path: path.to_owned(), owner: Owner::default() };
        newest.complete_files().unwrap();
        let files = newest.store.data_files().into_iter();
        files.filter(|file| !file.is_active).map(|file| file.name).collect()
    }

    #[test]
    fn backups_share_small_files_until_there_are_many() {
        let folder = tempfile::tempdir().unwrap();
        let files: Vec<_> = (1..=40).map(|key| back_up(folder.path(), key, key)).collect();
        assert!(files[..10].iter().all(|later| later.contains(&files[0][0])), "{files:?}");
        assert!(files.iter().all(|files| files.len() <= SMALL_FILES_MAX), "{files:?}");
    }

    #[test]
    fn quick_backup_drops_overwritten_records() {
        let folder = tempfile::tempdir().unwrap();
        let first = back_up(folder.path(), 1, 1);
        assert!(!back_up(folder.path(), 1, 2).contains(&first[0]));
    }
}
