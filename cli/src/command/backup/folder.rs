//! The directory of a cluster's backups.
//!
//! ```text
//! records/   a store with the newest records; the next backup continues it
//! 7/         backup 7: a snapshot of that store, which shares its files, compressed, by hard links
//! 7.json     its description, written last: without it, backup 7 is not complete
//! ```

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use caskade_engine::inspect::{InspectOptions, inspect_on};
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::snapshot::{restore_on, restore_readable};
use caskade_engine::{Options, SyncPolicy};
use tempfile::{NamedTempFile, TempDir};

use super::description::{Description, sort_by_time};
use crate::compressed::file_system;

const RECORDS: &str = "records";
/// Bytes of records that are read together.
const PAGE_BYTES: u64 = 1 << 20;

/// A complete backup in a directory.
pub(super) struct Backup {
    pub(super) number: u32,
    pub(super) description: Description,
    /// The folder with its files.
    pub(super) path: PathBuf,
}

impl Backup {
    /// Reads all files, and compares them with the description.
    ///
    /// # Errors
    /// The backup is damaged.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        let all = InspectOptions { verify: true, ..InspectOptions::default() };
        ensure!(!inspect_on(&file_system(), &self.path, &all)?.is_damaged(), "the backup is damaged");
        Ok(())
    }

    /// Returns the names of its files, in order.
    pub(super) fn files(&self) -> anyhow::Result<Vec<String>> {
        let mut names = file_system().list(&self.path)?;
        names.sort_unstable();
        Ok(names)
    }
}

/// A backup whose files are being written into a directory.
pub(super) struct Receiving {
    /// Its number there.
    pub(super) number: u32,
    /// The folder for its files, which may have some from an interrupted attempt.
    pub(super) path: PathBuf,
    /// Whether the directory has this backup already, and it is whole.
    pub(super) is_complete: bool,
}

/// A directory with backups.
pub(super) struct Folder(PathBuf);

impl Folder {
    /// Opens a directory, which must exist.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        fs::read_dir(path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Self(path.to_owned()))
    }

    /// Opens a directory, or creates it for this user only.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        Self::open(path)
    }

    /// Returns the complete backups, by number.
    pub(super) fn list(&self) -> anyhow::Result<Vec<(u32, Description)>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_suffix(".json")?.parse().ok());
            if let Some(number) = number {
                found.push((number, self.describe(number)?));
            }
        }
        sort_by_time(&mut found, |(number, description)| (*number, description));
        Ok(found)
    }

    /// Returns a backup: the one of this number, or the newest.
    pub(super) fn choose(&self, number: Option<u32>) -> anyhow::Result<Backup> {
        let (number, description) = match number {
            Some(number) => (number, self.describe(number)?),
            None => self.list()?.pop().with_context(|| {
                format!("{} has no backup; `caskctl backup create` makes one", self.0.display())
            })?,
        };
        Ok(Backup { number, description, path: self.snapshot(number) })
    }

    fn describe(&self, number: u32) -> anyhow::Result<Description> {
        let path = self.description(number);
        let text = fs::read(&path)
            .with_context(|| format!("there is no backup {number}: cannot read {}", path.display()))?;
        Description::decode(&text).with_context(|| format!("cannot use {}", path.display()))
    }

    /// Makes a folder for a backup that has this number elsewhere.
    pub(super) fn receive(&self, number: u32, description: &Description) -> anyhow::Result<Receiving> {
        let is_complete = self.description(number).exists();
        ensure!(
            !is_complete || self.describe(number)?.identity() == description.identity(),
            "the directory has a backup {number} already"
        );
        let path = self.snapshot(number);
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Receiving { number, path, is_complete })
    }

    /// Completes a backup whose files are written and synced.
    pub(super) fn complete(&self, received: &Receiving, description: &Description) -> anyhow::Result<()> {
        fs::File::open(&received.path)?.sync_all()?;
        self.describe_as(received.number, description)
    }

    /// Opens the store with the newest records. A damaged one is removed: the backup then copies everything.
    pub(super) fn open_records(&self) -> anyhow::Result<Store> {
        let path = self.0.join(RECORDS);
        if path.exists() && !is_sound(&path)? {
            fs::remove_dir_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
        Ok(Store::open_on(file_system(), Options { sync: SyncPolicy::Never, ..Options::new(&path) })?.0)
    }

    /// Makes a backup of the present content of `records`, and returns its number.
    pub(super) fn add(&self, records: &Store, description: &Description) -> anyhow::Result<u32> {
        let number = self.numbers()?.into_iter().max().unwrap_or(0) + 1;
        records.snapshot(&self.snapshot(number))?;
        self.describe_as(number, description)?;
        Ok(number)
    }

    /// Completes a backup whose snapshot is complete.
    fn describe_as(&self, number: u32, description: &Description) -> anyhow::Result<()> {
        let mut file = NamedTempFile::new_in(&self.0)?;
        file.write_all(&description.encode()?)?;
        file.as_file().sync_all()?;
        file.persist(self.description(number))?;
        fs::File::open(&self.0)?.sync_all()?;
        Ok(())
    }

    /// Returns the numbers of all backups, complete or not.
    fn numbers(&self) -> io::Result<Vec<u32>> {
        let names = fs::read_dir(&self.0)?.map(|entry| Ok(entry?.file_name()));
        let names = names.collect::<io::Result<Vec<_>>>()?;
        Ok(names.iter().filter_map(|name| name.to_str()?.trim_end_matches(".json").parse().ok()).collect())
    }

    /// Opens the records of a backup. Those of an older one are copied first, into a directory that is
    /// removed with the returned guard: a store writes to its files, which backups share.
    pub(super) fn open_backup(
        &self,
        number: u32,
        description: &Description,
    ) -> anyhow::Result<(Store, Option<TempDir>)> {
        let newest = self.0.join(RECORDS);
        if newest.exists() && is_sound(&newest)? {
            let (records, _) = Store::open_on(file_system(), Options::new(newest))?;
            if description.has_the_keys_of(&records) {
                return Ok((records, None));
            }
        }
        let copy = TempDir::with_prefix_in("restoring-", &self.0)?;
        let damaged = "the backup is damaged; nothing was written; `caskctl backup verify` names the places, \
                       and --damaged restores the other keys";
        restore_on(&file_system(), &self.snapshot(number), copy.path()).context(damaged)?;
        ensure!(is_sound(copy.path())?, damaged);
        let (records, _) = Store::open(Options::new(copy.path()))?;
        ensure!(description.has_the_keys_of(&records), damaged);
        Ok((records, Some(copy)))
    }

    /// Opens what is left of a damaged backup, like [`Folder::open_backup`]. Returns the number of missing
    /// keys, too.
    pub(super) fn open_damaged(
        &self,
        number: u32,
        description: &Description,
    ) -> anyhow::Result<(Store, Option<TempDir>, u64)> {
        let copy = TempDir::with_prefix_in("restoring-", &self.0)?;
        restore_readable(&file_system(), &self.snapshot(number), copy.path())?;
        let (records, _) = Store::open(Options::new(copy.path()))?;
        let mut keys = 0;
        for partition in all_partitions() {
            let mut after = Some(0);
            while let Some(from) = after {
                let (page, _) = records.readable_changes(partition, from, PAGE_BYTES);
                keys += page.records.iter().filter(|record| record.value.is_some()).count() as u64;
                after = page.more.then_some(page.up_to);
            }
        }
        Ok((records, Some(copy), description.keys.saturating_sub(keys)))
    }

    /// Removes all backups but the newest `keep`, and what incomplete ones left. Returns their numbers.
    pub(super) fn purge(&self, keep: usize) -> anyhow::Result<Vec<u32>> {
        let complete: Vec<u32> = self.list()?.into_iter().map(|(number, _)| number).collect();
        let kept = complete.get(complete.len().saturating_sub(keep)..).unwrap_or_default();
        let mut removed: Vec<u32> =
            self.numbers()?.into_iter().filter(|number| !kept.contains(number)).collect();
        removed.sort_unstable();
        removed.dedup();
        for number in &removed {
            // The description first: without it, the rest is no backup.
            for removal in
                [fs::remove_file(self.description(*number)), fs::remove_dir_all(self.snapshot(*number))]
            {
                if let Err(error) = removal
                    && error.kind() != io::ErrorKind::NotFound
                {
                    return Err(error).with_context(|| format!("cannot remove backup {number}"));
                }
            }
        }
        Ok(removed)
    }

    /// Returns the path of a backup's snapshot.
    pub(super) fn snapshot(&self, number: u32) -> PathBuf {
        self.0.join(number.to_string())
    }

    fn description(&self, number: u32) -> PathBuf {
        self.0.join(format!("{number}.json"))
    }
}

impl Description {
    /// Returns whether a store has exactly the keys and versions of this backup.
    fn has_the_keys_of(&self, records: &Store) -> bool {
        let digests = all_partitions().map(|partition| records.partition_stats(partition).digest);
        digests.eq(self.partitions.iter().map(|state| state.digest))
    }
}

/// Returns whether every record of a store has a valid checksum.
fn is_sound(path: &Path) -> anyhow::Result<bool> {
    // Opening cuts off the torn tail of an interrupted backup, but it trusts hint files.
    let (store, recovery) = Store::open_on(file_system(), Options::new(path))?;
    store.close()?;
    let all = InspectOptions { verify: true, ..InspectOptions::default() };
    Ok(!recovery.is_damaged() && !inspect_on(&file_system(), path, &all)?.is_damaged())
}
