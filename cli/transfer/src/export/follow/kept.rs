//! Keeps the last whole moment of the local copy while a pull changes the copy.
//!
//! If the source is lost within a pull, the target is compared with that moment and mended from it. The store
//! only appends to its files, replaces them, or removes them. So a hard link and a length preserve a file,
//! and the links of all files are what a crash at that instant would have left. A link is named
//! `INODE-LENGTH-NAME`. The checksum of the moment decides whether the links are complete.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use caskade_client::private;

use super::RECORDS;
use super::copy::LocalCopy;
use super::state::Moment;

/// The folder of the links, in the directory.
const KEPT: &str = "kept";
/// The folder of a store that was made from the links.
const RESTORED: &str = "restored";
/// Maximum number of attempts to link the files while merges replace them.
const ATTEMPTS_MAX: u32 = 10;

/// Links the files of a copy that no pull changes, durably. Blocks.
pub(super) fn keep(directory: &Path) -> io::Result<()> {
    let kept = directory.join(KEPT);
    let records = directory.join(RECORDS);
    fs::create_dir_all(&kept)?;
    let attempt = || {
        let files = files(&records)?;
        link(files.clone(), &kept)?;
        Ok(files == self::files(&records)?)
    };
    for _ in 0..ATTEMPTS_MAX {
        match attempt() {
            Ok(true) => return Ok(()),
            Err::<_, io::Error>(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Err(io::Error::other("its files keep changing"))
}

/// Returns the files of a store, by the names of their links.
fn files(records: &Path) -> io::Result<BTreeMap<String, PathBuf>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(records)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != "lock" && !name.ends_with(".tmp") {
            let metadata = entry.metadata()?;
            if metadata.is_file() {
                files.insert(format!("{}-{}-{name}", metadata.ino(), metadata.len()), entry.path());
            }
        }
    }
    Ok(files)
}

/// Makes the folder have exactly these links.
fn link(mut missing: BTreeMap<String, PathBuf>, kept: &Path) -> io::Result<()> {
    let mut is_changed = false;
    for entry in fs::read_dir(kept)? {
        let entry = entry?;
        if missing.remove(&*entry.file_name().to_string_lossy()).is_none() {
            fs::remove_file(entry.path())?;
            is_changed = true;
        }
    }
    for (name, path) in &missing {
        fs::hard_link(path, kept.join(name))?;
    }
    if is_changed || !missing.is_empty() { File::open(kept)?.sync_all() } else { Ok(()) }
}

/// Returns a copy that has a moment; `None` if the links are of another one. Copies the files, and blocks.
pub(super) fn restore(directory: &Path, moment: &Moment) -> anyhow::Result<Option<LocalCopy>> {
    let restored = directory.join(RESTORED);
    let copy_files = || {
        discard(directory)?;
        fs::create_dir(&restored)?;
        for entry in fs::read_dir(directory.join(KEPT))? {
            let entry = entry?;
            let link = entry.file_name().to_string_lossy().into_owned();
            let [_, len, name] = link.splitn(3, '-').collect::<Vec<_>>()[..] else { continue };
            let mut file = private::options().create_new(true).open(restored.join(name))?;
            io::copy(&mut File::open(entry.path())?.take(len.parse().unwrap_or(0)), &mut file)?;
        }
        io::Result::Ok(())
    };
    match copy_files() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        copied => {
            copied.with_context(|| format!("cannot copy the last snapshot to {}", restored.display()))?
        }
    }
    let copy = LocalCopy::open(&restored, moment.databases.clone())?;
    Ok((copy.checksum() == moment.checksum).then_some(copy))
}

/// Removes the files of [`restore`].
pub(super) fn discard(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory.join(RESTORED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
