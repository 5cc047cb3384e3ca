//! The marker that proves that `caskctl backup` made a folder, and the removal of such a folder's files.
//!
//! The marker is the first file of its folder, and the last one that is removed. It names the backup, so a
//! copy of the folder under another number belongs to the person who made it. A symbolic link is never ours.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use super::description::{Description, check_seal, seal};
use crate::compressed::OWNER_NAME;
use crate::mirror::continuity::Era;

/// Name of a small file while it is written.
const TEMPORARY_NAME: &str = "backup-owner.tmp";
/// Name of a description inside the folder of its backup: before the backup is complete, and during its
/// removal.
pub(super) const PENDING_NAME: &str = "backup-description.tmp";
/// Longest description or marker, in bytes.
// docs/limits.md#administration-and-monitoring: Manifest of a backup in a directory | no backup is made
const DOCUMENT_BYTES_MAX: u64 = 64 << 20;

/// The content of a marker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) cluster_id: String,
    #[serde(flatten)]
    pub(super) era: Era,
    /// Number of the backup; `None`: the folder has the newest records.
    pub(super) number: Option<u32>,
    /// [`Description::identity`] and [`Description::order_ms`] of the backup.
    pub(super) identity: String,
    pub(super) order_ms: u64,
    /// CRC-32 of each file when the backup passed its check; empty before.
    pub(super) files: BTreeMap<String, u32>,
    /// Of the newest records: the `run_id` of each node at the last time that they equalled the cluster.
    pub(super) runs: Vec<String>,
}

impl Owner {
    /// Creates the marker of a backup.
    pub(super) fn of(number: u32, description: &Description) -> Self {
        Self {
            cluster_id: description.cluster_id.clone(),
            era: Era { generation: description.generation, correction_epoch: 0 },
            number: Some(number),
            identity: description.identity(),
            order_ms: description.order_ms(),
            ..Self::default()
        }
    }

    /// Returns the marker of a folder; `None` if it has no whole one.
    pub(super) fn read(folder: &Path) -> Option<Self> {
        let text = read_document(&folder.join(OWNER_NAME)).ok()?;
        check_seal(&text).ok().filter(|is_sealed| *is_sealed)?;
        serde_json::from_slice(&text).ok()
    }

    /// Creates a folder, which must not exist, with this marker.
    pub(super) fn create(&self, folder: &Path) -> anyhow::Result<()> {
        let created = DirBuilder::new().mode(0o700).create(folder);
        created.with_context(|| format!("cannot create {}", folder.display()))?;
        self.write(folder)
    }

    /// Writes this marker into a folder, durably.
    pub(super) fn write(&self, folder: &Path) -> anyhow::Result<()> {
        write_document(folder, &folder.join(OWNER_NAME), &seal(self)?)
    }
}

/// Returns whether a path is a folder, and no symbolic link to one.
pub(super) fn is_real_folder(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// Returns whether anything has this name, even a symbolic link that leads nowhere.
pub(super) fn is_taken(path: &Path) -> bool {
    !fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// Reads a description or a marker, of which at most [`DOCUMENT_BYTES_MAX`] bytes count.
pub(super) fn read_document(path: &Path) -> io::Result<Vec<u8>> {
    // Opening a named pipe would wait for ever.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is no file"));
    }
    let mut text = Vec::new();
    File::open(path)?.take(DOCUMENT_BYTES_MAX).read_to_end(&mut text)?;
    Ok(text)
}

/// Writes a small file as a whole, durably. Its temporary file is in `folder`, which must be ours.
pub(super) fn write_document(folder: &Path, path: &Path, text: &[u8]) -> anyhow::Result<()> {
    let write = || {
        if text.len() as u64 > DOCUMENT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        remove_files(folder, [TEMPORARY_NAME])?;
        let temporary = folder.join(TEMPORARY_NAME);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(text)?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        File::open(path.parent().unwrap_or(folder))?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Removes the regular files of a folder that have these names.
pub(super) fn remove_files(folder: &Path, names: impl IntoIterator<Item: AsRef<Path>>) -> io::Result<()> {
    for name in names {
        let path = folder.join(name);
        match fs::symlink_metadata(&path) {
            Ok(found) if found.is_file() => fs::remove_file(path)?,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Removes the marker of a folder, and the folder if that is empty then. Returns whether it is gone.
pub(super) fn give_up(folder: &Path) -> io::Result<bool> {
    remove_files(folder, [TEMPORARY_NAME, PENDING_NAME, OWNER_NAME])?;
    match fs::remove_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(false),
        removed => removed.map(|()| true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn era_is_stored_as_two_fields_of_which_the_second_may_be_absent() {
        let stored = concat!(
            r#"{"cluster_id":"c","generation":2,"correction_epoch":7,"#,
            r#""number":null,"identity":"","order_ms":0,"files":{},"runs":[]}"#
        );
        let owner: Owner = serde_json::from_str(stored).unwrap();
        assert_eq!(owner.era, Era { generation: 2, correction_epoch: 7 });
        assert_eq!(serde_json::to_string(&owner).unwrap(), stored);
        let owner: Owner = serde_json::from_str(&stored.replace(r#""correction_epoch":7,"#, "")).unwrap();
        assert_eq!(owner.era, Era { generation: 2, correction_epoch: 0 });
    }
}
