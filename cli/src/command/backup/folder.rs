//! The directory of a cluster's backups.
//!
//! ```text
//! records/   a store with the newest records; the next backup continues it
//! 7/         backup 7: a snapshot of that store, which shares its files, compressed, by hard links
//! 7.json     its description, written last: without it, backup 7 is not complete
//! ```

use std::fmt::Display;
use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use caskade_api::MemberStatus;
use caskade_engine::inspect::{InspectOptions, inspect_on};
use caskade_engine::replicated::Store;
use caskade_engine::slots::{Partition, all_partitions};
use caskade_engine::snapshot::{restore_on, restore_readable};
use caskade_engine::{Options, SyncPolicy};
use serde::{Deserialize, Serialize};
use tempfile::{NamedTempFile, TempDir};

use crate::compressed::{COMPRESSION, file_system};

const RECORDS: &str = "records";
/// Bytes of records that are read together.
const PAGE_BYTES: u64 = 1 << 20;
/// Version of the directory's layout and of [`Description`].
const FORMAT: u32 = 1;

/// The description of one backup.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Description {
    pub(super) format: u32,
    /// Compression of the snapshot's data files; a file that would not shrink is as it was.
    pub(super) compression: String,
    /// Times on the clock of this machine, in milliseconds since 1970.
    pub(super) began_ms: u64,
    pub(super) ended_ms: u64,
    /// Id of the cluster, and the number of its takeovers.
    pub(super) cluster_id: String,
    pub(super) generation: u32,
    /// Version of the node that described the cluster.
    pub(super) build: String,
    pub(super) replication_factor: u8,
    pub(super) members: Vec<MemberStatus>,
    /// Settings, users, functions and ring, each as a node answered it: for the operator who builds the
    /// cluster again. A restore does not apply them.
    #[serde(default)]
    pub(super) setup: serde_json::Map<String, serde_json::Value>,
    pub(super) keys: u64,
    /// Bytes of the keys' records.
    pub(super) bytes: u64,
    pub(super) partitions: Vec<PartitionState>,
}

/// The state of a partition that a backup has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PartitionState {
    /// Version of its last write.
    pub(super) version: u64,
    /// Digest of keys and versions, as the primary computed it at that version.
    pub(super) digest: u64,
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
        found.sort_unstable_by_key(|(number, _)| *number);
        Ok(found)
    }

    /// Returns a backup: the one of this number, or the newest.
    pub(super) fn choose(&self, number: Option<u32>) -> anyhow::Result<(u32, Description)> {
        match number {
            Some(number) => Ok((number, self.describe(number)?)),
            None => self.list()?.pop().with_context(|| {
                format!("{} has no backup; `caskctl backup create` makes one", self.0.display())
            }),
        }
    }

    fn describe(&self, number: u32) -> anyhow::Result<Description> {
        let path = self.description(number);
        let text = fs::read(&path)
            .with_context(|| format!("there is no backup {number}: cannot read {}", path.display()))?;
        let found: Description = serde_json::from_slice(&text)
            .with_context(|| format!("{} is damaged, or of another program", path.display()))?;
        found.check_format(&path.display())?;
        Ok(found)
    }

    /// Returns whether this backup is complete.
    pub(super) fn has(&self, number: u32) -> bool {
        self.description(number).exists()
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
    pub(super) fn describe_as(&self, number: u32, description: &Description) -> anyhow::Result<()> {
        let mut file = NamedTempFile::new_in(&self.0)?;
        file.write_all(&serde_json::to_vec_pretty(description)?)?;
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
    /// Describes the records of a store, of a cluster with this status.
    pub(super) fn of(records: &Store, status: caskade_api::Status, began_ms: u64, ended_ms: u64) -> Self {
        let stats = records.stats();
        Self {
            format: FORMAT,
            compression: COMPRESSION.to_owned(),
            began_ms,
            ended_ms,
            cluster_id: status.cluster_id,
            generation: status.generation,
            build: status.build,
            replication_factor: status.replication_factor,
            members: status.members,
            setup: serde_json::Map::new(),
            keys: stats.live_keys,
            bytes: stats.live_bytes,
            partitions: all_partitions().map(|partition| state_of(records, partition)).collect(),
        }
    }

    /// Checks that this program reads the format. `name` is where the description is.
    pub(super) fn check_format(&self, name: &impl Display) -> anyhow::Result<()> {
        let format = self.format;
        ensure!(format == FORMAT, "{name} has format {format}; this caskctl reads format {FORMAT}");
        Ok(())
    }

    /// Returns whether a store has exactly the keys and versions of this backup.
    fn has_the_keys_of(&self, records: &Store) -> bool {
        let digests = all_partitions().map(|partition| state_of(records, partition).digest);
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

fn state_of(records: &Store, partition: Partition) -> PartitionState {
    let stats = records.partition_stats(partition);
    PartitionState { version: stats.highest_version, digest: stats.digest }
}

#[cfg(test)]
mod tests {
    use caskade_engine::Record;
    use caskade_engine::slots::partition_of;

    use super::*;

    fn write(records: &Store, key: &'static str, value: &'static str, version: u64) {
        let value = (!value.is_empty()).then(|| value.as_bytes().into());
        let record = Record { key: key.as_bytes().into(), version, expiry_ms: 0, user_flags: 0, value };
        records.apply(vec![record]).unwrap();
    }

    #[test]
    fn each_backup_keeps_its_state_and_old_ones_can_be_removed() {
        let directory = tempfile::tempdir().unwrap();
        let folder = Folder::create(&directory.path().join("backups")).unwrap();
        assert!(folder.choose(None).unwrap_err().to_string().contains("has no backup"));
        for (number, value) in [(1, "old"), (2, "new")] {
            let records = folder.open_records().unwrap();
            write(&records, "a", value, number);
            let description = Description::of(&records, caskade_api::Status::default(), 1, 2);
            assert_eq!(u64::from(folder.add(&records, &description).unwrap()), number);
        }
        for (number, value, is_copied) in [(1, "old", true), (2, "new", false)] {
            let (_, description) = folder.choose(Some(number)).unwrap();
            assert_eq!(description.keys, 1);
            let (records, copy) = folder.open_backup(number, &description).unwrap();
            let found = records.read(b"a").unwrap().unwrap();
            assert_eq!((found.value.as_deref(), copy.is_some()), (Some(value.as_bytes()), is_copied));
            assert_eq!(description.partitions[usize::from(partition_of(b"a"))].version, u64::from(number));
        }
        // An incomplete one is no backup, and its number is not used again.
        fs::create_dir(folder.snapshot(3)).unwrap();
        assert_eq!(folder.choose(None).unwrap().0, 2);
        assert_eq!(folder.purge(1).unwrap(), [1, 3]);
        assert_eq!(folder.list().unwrap().len(), 1);
    }
}
