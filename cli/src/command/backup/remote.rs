//! Backups in an object store.
//!
//! ```text
//! files/SUM   a file of one or more backups, by the SHA-256 of its content
//! 7.json      backup 7: its description, and names and sums of its files; written last
//! ```
//!
//! So a backup transfers only files that none before it has, and an interrupted one continues. One machine
//! at a time may write to a place: the removal of old backups also removes files that no backup names yet.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::thread;

use anyhow::{Context as _, bail, ensure};
use caskade_engine::inspect::Sample;
use caskade_engine::options::Budget;
use caskade_tui::target::TargetArgs;
use caskade_tui::units;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tokio::task::block_in_place;

use super::bucket::Bucket;
use super::description::Description;
use super::folder::Folder;
use super::listing;
use crate::args::{BackupCommand, BucketUrl, TransferArgs};
use crate::exit::Exit;
use crate::output::{Output, bytes_bar};

const FILES: &str = "files/";
/// Bytes that are read at a time.
const STEP_BYTES: usize = 64 << 10;

/// Runs one command on the backups in an object store.
pub(super) async fn run(
    url: &BucketUrl,
    command: &BackupCommand,
    _target: &TargetArgs,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    match command {
        BackupCommand::Create(_) | BackupCommand::Restore(_) => {
            bail!("name a directory; `caskctl backup upload` and `download` copy its backups")
        }
        BackupCommand::List { .. } => {
            listing::print(&block_in_place(|| Remote::open(url, 0)?.list())?, &[], out)
        }
        BackupCommand::Verify { number, sample, .. } => {
            let sample = Sample { percent: *sample, seed: rand::random() };
            block_in_place(|| verify_remote(&Remote::open(url, 0)?, *number, sample, out))
        }
        BackupCommand::Purge { keep, .. } => {
            listing::print_removed(&block_in_place(|| Remote::open(url, 0)?.purge(*keep as usize))?, out)
        }
        BackupCommand::Upload { directory, transfer } => transferred("uploaded", transfer, out, |remote| {
            let failed =
                "the backup is not uploaded; former ones are unchanged; repeat the command to continue";
            remote.upload(&Folder::open(directory)?, transfer.number).context(failed)
        }),
        BackupCommand::Download { directory, transfer } => {
            transferred("downloaded", transfer, out, |remote| {
                remote.download(&Folder::create(directory)?, transfer.number)
            })
        }
    }
}

/// Copies a backup, and prints what was `done`.
fn transferred(
    done: &str,
    args: &TransferArgs,
    out: &mut Output,
    copy: impl FnOnce(&Remote) -> anyhow::Result<(u32, Transferred)>,
) -> anyhow::Result<Exit> {
    let (number, Transferred { files, bytes, known }) =
        block_in_place(|| copy(&Remote::open(&args.url, args.bytes_per_s)?))?;
    let size = units::bytes(bytes as f64);
    out.either(
        &format!("backup {number}: {done} {files} files, {size}; {known} were there already"),
        &json!({ "number": number, "files": files, "bytes": bytes, "known": known }),
    )?;
    out.flush()?;
    Ok(Exit::Done)
}

fn verify_remote(
    remote: &Remote,
    number: Option<u32>,
    sample: Sample,
    out: &mut Output,
) -> anyhow::Result<Exit> {
    let (number, read, damaged) = remote.verify(number, sample)?;
    let mut text = format!("backup {number}: read {} files, {}", read.files, units::bytes(read.bytes as f64));
    if damaged.is_empty() {
        text.push_str("; all are whole");
    }
    damaged.iter().for_each(|name| text.push_str(&format!("\ndamaged or missing: {name}")));
    out.either(
        &text,
        &json!({ "number": number, "files": read.files, "bytes": read.bytes, "damaged": damaged }),
    )?;
    out.flush()?;
    Ok(Exit::yes(damaged.is_empty()))
}

/// A file of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackupFile {
    name: String,
    bytes: u64,
    /// SHA-256 of its content, in hexadecimal digits.
    sum: String,
}

impl BackupFile {
    fn object(&self) -> String {
        format!("{FILES}{}", self.sum)
    }
}

/// The object that describes a backup.
#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    description: Description,
    files: Vec<BackupFile>,
}

/// Result of a transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Transferred {
    pub(super) files: u64,
    pub(super) bytes: u64,
    /// Files that were there before.
    pub(super) known: u64,
}

/// A place for backups in an object store.
pub(super) struct Remote {
    bucket: Bucket,
    budget: Budget,
}

impl Remote {
    /// Returns the place; transfers use at most this many bytes a second, 0: no limit.
    pub(super) fn open(url: &BucketUrl, bytes_per_s: u64) -> anyhow::Result<Self> {
        Ok(Self { bucket: Bucket::open(url)?, budget: Budget::new(bytes_per_s) })
    }

    /// Returns the numbers of the backups, ascending.
    fn numbers(&self) -> anyhow::Result<Vec<u32>> {
        let names = self.bucket.list("")?;
        let mut numbers: Vec<u32> =
            names.keys().filter_map(|name| name.strip_suffix(".json")?.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn manifest(&self, number: u32) -> anyhow::Result<Manifest> {
        let name = object_of(number);
        let manifest: Manifest = serde_json::from_slice(&self.bucket.read(&name)?)
            .with_context(|| format!("{name} is damaged, or of another program"))?;
        // Names come from outside: none may lead out of the backup's directory.
        let is_plain = |file: &BackupFile| Path::new(&file.name).file_name() == Some(file.name.as_ref());
        ensure!(manifest.files.iter().all(is_plain), "{name} has wrong names of files");
        manifest.description.check(true).with_context(|| format!("cannot use {name}"))?;
        Ok(manifest)
    }

    /// Returns a backup: the one of this number, or the newest.
    fn choose(&self, number: Option<u32>) -> anyhow::Result<(u32, Manifest)> {
        let newest =
            || self.numbers()?.pop().context("there is no backup; `caskctl backup upload` sends one");
        let number = number.map_or_else(newest, Ok)?;
        Ok((number, self.manifest(number)?))
    }

    /// Returns the complete backups, by number.
    pub(super) fn list(&self) -> anyhow::Result<Vec<(u32, Description)>> {
        let numbers = self.numbers()?.into_iter();
        numbers.map(|number| Ok((number, self.manifest(number)?.description))).collect()
    }

    /// Copies a backup from a directory into the object store.
    pub(super) fn upload(&self, folder: &Folder, number: Option<u32>) -> anyhow::Result<(u32, Transferred)> {
        let backup = folder.choose(number)?;
        backup.check()?;
        let files = files_of(&backup.path, backup.files()?)?;
        let (number, description, snapshot) = (backup.number, backup.description.clone(), &backup.path);
        let mut done = Transferred::default();
        if self.numbers()?.contains(&number) {
            let is_same = self.manifest(number)?.files == files;
            ensure!(is_same, "there is another backup {number} already; upload to another place");
            done.known = files.len() as u64;
            return Ok((number, done));
        }
        let known = self.bucket.list(FILES)?;
        let (known, new): (Vec<_>, Vec<_>) =
            files.iter().partition(|file| known.get(&file.sum) == Some(&file.bytes));
        done.known = known.len() as u64;
        let bar = bytes_bar("upload", new.iter().map(|file| file.bytes).sum());
        for file in new {
            let open = || {
                bar.set_position(done.bytes);
                Ok(Paced { inner: File::open(snapshot.join(&file.name))?, budget: &self.budget, bar: &bar })
            };
            self.bucket.put(&file.object(), file.bytes, open)?;
            done.files += 1;
            done.bytes += file.bytes;
        }
        let manifest = serde_json::to_vec(&Manifest { description, files })?;
        self.bucket.put(&object_of(number), manifest.len() as u64, || Ok(&manifest[..]))?;
        Ok((number, done))
    }

    /// Copies a backup from the object store into a directory.
    pub(super) fn download(
        &self,
        folder: &Folder,
        number: Option<u32>,
    ) -> anyhow::Result<(u32, Transferred)> {
        let (number, Manifest { description, files }) = self.choose(number)?;
        let receiving = folder.receive(number, &description)?;
        let (number, snapshot) = (receiving.number, &receiving.path);
        ensure!(!receiving.is_complete, "the directory has a backup {number} already");
        let mut done = Transferred::default();
        let bar = bytes_bar("download", files.iter().map(|file| file.bytes).sum());
        for file in &files {
            let path = snapshot.join(&file.name);
            // An interrupted download left it.
            if fs::metadata(&path).is_ok_and(|found| found.len() == file.bytes) && sum_of(&path)? == file.sum
            {
                done.known += 1;
                continue;
            }
            let sum = self.read(file, &bar, || File::create(&path))?;
            File::open(&path)?.sync_all()?;
            ensure!(sum == file.sum, "{} is damaged in the object store", file.object());
            done.files += 1;
            done.bytes += file.bytes;
        }
        folder.complete(&receiving, &description)?;
        Ok((number, done))
    }

    /// Reads a sample of the files of a backup, and checks the sizes of all. Returns its number, the files
    /// read, and the names of the damaged ones.
    pub(super) fn verify(
        &self,
        number: Option<u32>,
        sample: Sample,
    ) -> anyhow::Result<(u32, Transferred, Vec<String>)> {
        let (number, Manifest { files, .. }) = self.choose(number)?;
        let (mut done, mut damaged) = (Transferred::default(), Vec::new());
        let there = self.bucket.list(FILES)?;
        let chosen = || files.iter().enumerate().map(|(index, file)| (sample.has(index, files.len()), file));
        let bar = bytes_bar("verify", chosen().filter_map(|(reads, file)| reads.then_some(file.bytes)).sum());
        for (reads, file) in chosen() {
            let is_there = there.get(&file.sum) == Some(&file.bytes);
            if !is_there || reads && self.read(file, &bar, || Ok(io::sink()))? != file.sum {
                damaged.push(file.object());
            }
            if reads {
                done.files += 1;
                done.bytes += file.bytes;
            }
        }
        Ok((number, done, damaged))
    }

    /// Copies the content of a file, and returns its sum.
    fn read<W: Write>(
        &self,
        file: &BackupFile,
        bar: &ProgressBar,
        open: impl Fn() -> io::Result<W>,
    ) -> anyhow::Result<String> {
        let before = bar.position();
        self.bucket.get(&file.object(), |content| {
            bar.set_position(before);
            copy(&mut Paced { inner: content, budget: &self.budget, bar }, &mut open()?)
        })
    }

    /// Removes all backups but the newest `keep`, and the files that no other one has. Returns their numbers.
    pub(super) fn purge(&self, keep: usize) -> anyhow::Result<Vec<u32>> {
        let mut removed = self.numbers()?;
        let kept = removed.split_off(removed.len().saturating_sub(keep));
        let mut needed = BTreeSet::new();
        for number in kept {
            needed.extend(self.manifest(number)?.files.into_iter().map(|file| file.sum));
        }
        for number in &removed {
            self.bucket.remove(&object_of(*number))?;
        }
        for sum in self.bucket.list(FILES)?.keys().filter(|sum| !needed.contains(*sum)) {
            self.bucket.remove(&format!("{FILES}{sum}"))?;
        }
        Ok(removed)
    }
}

/// Returns the name of the object that describes a backup.
fn object_of(number: u32) -> String {
    format!("{number}.json")
}

/// Content that is read at the pace of a budget.
struct Paced<'a, R> {
    inner: R,
    budget: &'a Budget,
    bar: &'a ProgressBar,
}

impl<R: Read> Read for Paced<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.inner.read(buffer)?;
        thread::sleep(self.budget.take(bytes as u64));
        self.bar.inc(bytes as u64);
        Ok(bytes)
    }
}

/// Returns lengths and sums of these files of a directory.
fn files_of(directory: &Path, names: Vec<String>) -> anyhow::Result<Vec<BackupFile>> {
    let describe = |name: String| {
        let path = directory.join(&name);
        let sum = sum_of(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(BackupFile { name, bytes: fs::metadata(&path)?.len(), sum })
    };
    names.into_iter().map(describe).collect()
}

fn sum_of(path: &Path) -> io::Result<String> {
    copy(&mut File::open(path)?, &mut io::sink())
}

/// Copies all bytes, and returns their SHA-256 in hexadecimal digits.
fn copy(from: &mut dyn Read, to: &mut dyn Write) -> io::Result<String> {
    let (mut hash, mut buffer) = (Sha256::new(), vec![0; STEP_BYTES]);
    loop {
        let bytes = match from.read(&mut buffer) {
            Ok(0) => break,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            read => read?,
        };
        let read = buffer.get(..bytes).unwrap_or_default();
        hash.update(read);
        to.write_all(read)?;
    }
    to.flush()?;
    Ok(hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect())
}
