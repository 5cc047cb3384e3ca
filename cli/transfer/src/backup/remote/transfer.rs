//! Copies a backup between a directory and an object store. Each direction checks the backup, copies what the
//! other side lacks, and completes it last; so an interrupted copy continues when it is repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::{Options, SyncPolicy};
use sha2::{Digest as _, Sha256};

use super::super::bucket::{Bucket, Listed, Put, Sum};
use super::super::folder::{Backup, Folder};
use super::super::records::Records;
use super::catalog::{Catalog, publish};
use super::manifest::{BackupFile, FILES, Manifest, is_name_of_object, random_id};
use super::notes::{self, Activity, Claim, Note};
use super::objects::{Objects, Pace, fetch};
use super::verify;
use crate::compressed::{OWNER_NAME, file_system};
use crate::output::bytes_bar;

/// Bytes of a file that are read at a time.
const STEP_BYTES: u64 = 1 << 20;
/// The folder, within that of a backup, in which a download makes files of segments.
const BUILDING: &str = "building";

/// Result of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Transferred {
    /// Number of the backup at its destination.
    pub(super) number: u32,
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// Files that were there before.
    pub(super) known: u64,
    /// Files that were there before, and damaged.
    pub(super) mended: u64,
}

/// Copies a backup into the object store. With `trusts`, an object of the right length is not read.
pub(super) fn upload(
    bucket: &Arc<Bucket>,
    backup: &Backup,
    budget: &Budget,
    trusts: bool,
) -> anyhow::Result<Transferred> {
    let catalog = Catalog::read(bucket)?;
    if catalog.find(&backup.description).is_none() {
        catalog.check_cluster(bucket, &backup.description.cluster_id)?;
    }
    // The sums come first: a bit that flips after the check then fails the transfer.
    let describe = |name: String| {
        let path = backup.path.join(&name);
        let (bytes, sum) = sum_of(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok((BackupFile { name, bytes, sum: hex::encode(sum), copy: None }, sum))
    };
    let files = backup.files()?.into_iter().map(describe).collect::<anyhow::Result<Vec<_>>>()?;
    backup.check()?;
    let named =
        catalog.backups.iter().flat_map(|(_, manifest)| manifest.objects()).map(|it| it.name).collect();
    let mut claim = Claim::begin(bucket, Note { activity: Activity::Writing, ..Note::default() })?;
    let send = || {
        let bar = bytes_bar("upload", files.iter().map(|(file, _)| file.bytes).sum());
        let (doomed, there) = (notes::doomed(&notes::read(bucket)?), bucket.list(FILES)?);
        let (pace, done) = (Pace { budget, bar: &bar }, Transferred::default());
        let mut upload = Upload { bucket, pace, trusts, doomed, there, named, done };
        let mut sent = Vec::new();
        for (file, sum) in files {
            claim.renew()?;
            sent.push(upload.send(&backup.path, file, sum)?);
        }
        let manifest = Manifest { description: backup.description.clone(), files: Some(sent), chain: None };
        Ok(Transferred { number: publish(bucket, &claim, &manifest, Some(backup.number))?, ..upload.done })
    };
    let done = send();
    claim.end(None);
    done
}

struct Upload<'a> {
    bucket: &'a Bucket,
    pace: Pace<'a>,
    trusts: bool,
    /// Objects that a purge may remove at any moment.
    doomed: BTreeSet<String>,
    there: BTreeMap<String, Listed>,
    /// Objects that manifests name.
    named: BTreeSet<String>,
    done: Transferred,
}

impl Upload<'_> {
    /// Makes the store have a file, and returns it with the name of its object.
    fn send(&mut self, directory: &Path, mut file: BackupFile, sum: Sum) -> anyhow::Result<BackupFile> {
        let (plain, before) = (file.object().name, self.pace.bar.position());
        let copies = self.there.range(plain.clone()..).take_while(|(name, _)| name.starts_with(&plain));
        let mut damaged = None;
        for (name, listed) in
            copies.filter(|(name, _)| is_name_of_object(name) && !self.doomed.contains(*name))
        {
            // The object of another program may vanish, and must not be replaced.
            if !self.named.contains(name) && self.bucket.marker(name)?.is_none() {
                continue;
            }
            file.copy = name.split_once('.').map(|(_, copy)| copy.to_owned());
            let read = || fetch(self.bucket, &file.object(), self.pace, || Ok(io::sink()), |_, _| {});
            if listed.bytes == file.bytes && (self.trusts || read()?) {
                self.pace.bar.set_position(before + file.bytes);
                self.done.known += 1;
                return Ok(file);
            }
            // To replace it mends the other backups that have it, too.
            damaged = Some(name);
            break;
        }
        if damaged.is_none() && (self.there.contains_key(&plain) || self.doomed.contains(&plain)) {
            file.copy = Some(random_id());
        }
        let name = file.object().name;
        let put = Put { name: &name, bytes: file.bytes, sum, marker: "file", only_new: false };
        self.bucket.put(put, || {
            self.pace.bar.set_position(before);
            Ok(self.pace.of(File::open(directory.join(&file.name))?))
        })?;
        self.done.mended += u64::from(damaged.is_some());
        (self.done.files, self.done.bytes) = (self.done.files + 1, self.done.bytes + file.bytes);
        Ok(file)
    }
}

/// Copies a backup, which has these objects, into a directory.
pub(super) fn download(
    objects: &Arc<Objects>,
    number: u32,
    manifest: &Manifest,
    folder: &Folder,
) -> anyhow::Result<Transferred> {
    let receiving = folder.receive(number, &manifest.description)?;
    let (count, bytes) = (objects.all().len() as u64, objects.all().map(|object| object.bytes).sum());
    let mut done = Transferred { number: receiving.number, ..Transferred::default() };
    if receiving.is_complete {
        return Ok(Transferred { known: count, ..done });
    }
    if manifest.chain.is_some() {
        build(&*verify::open(objects, number, manifest, false)?.records, &receiving.path)?;
        (done.files, done.bytes) = (count, bytes);
    }
    let bar = bytes_bar("download", bytes);
    // Release 8164da6 uploads every file of a folder, and so the marker of another directory too.
    for (index, file) in manifest.files.iter().flatten().enumerate().filter(|(_, it)| it.name != OWNER_NAME) {
        let path = receiving.path.join(&file.name);
        if sum_of(&path).is_ok_and(|(_, sum)| hex::encode(sum) == file.sum) {
            bar.inc(file.bytes);
            done.known += 1;
            continue;
        }
        // Other backups may share the file that is there, by a hard link.
        let create = || remove(fs::remove_file(&path)).and_then(|()| File::create_new(&path));
        let is_whole = objects.copy(index, &bar, create)?;
        ensure!(is_whole, "{} is damaged or missing in the object store", file.object().name);
        File::open(&path)?.sync_all()?;
        (done.files, done.bytes) = (done.files + 1, done.bytes + file.bytes);
    }
    folder.complete(&receiving, &manifest.description)?;
    Ok(done)
}

/// Writes records as the files of a snapshot into a directory.
fn build(records: &dyn Records, directory: &Path) -> anyhow::Result<()> {
    let building = directory.join(BUILDING);
    // An interrupted download left it.
    remove(fs::remove_dir_all(&building))?;
    let fill = || {
        let options = Options { sync: SyncPolicy::Never, ..Options::new(building.join("records")) };
        let (store, _) = Store::open_on(file_system(), options)?;
        for page in all_partitions().flat_map(|partition| records.pages(partition)) {
            store.apply(page?)?;
        }
        store.write_all_hints()?;
        store.snapshot(&building.join("snapshot"))?;
        store.close()?;
        for entry in fs::read_dir(building.join("snapshot"))? {
            let entry = entry?;
            fs::rename(entry.path(), directory.join(entry.file_name()))?;
        }
        anyhow::Ok(())
    };
    let filled = fill();
    filled.and(remove(fs::remove_dir_all(&building)).map_err(Into::into))
}

/// Returns the result of a removal, for which a missing name is no failure.
fn remove(removal: io::Result<()>) -> io::Result<()> {
    removal.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// Returns length and SHA-256 of a file.
fn sum_of(path: &Path) -> io::Result<(u64, Sum)> {
    let (file, mut hash, mut bytes, mut step) = (File::open(path)?, Sha256::new(), 0, Vec::new());
    while (&file).take(STEP_BYTES).read_to_end(&mut step)? > 0 {
        hash.update(&step);
        bytes += step.len() as u64;
        step.clear();
    }
    Ok((bytes, hash.finalize().into()))
}
