//! The data directory of a node: whether it can be used, and an unused one in its place.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use caskade_api::STORE_FOLDER;
use caskade_cluster::topology::is_of_newer_release;
use caskade_config::Settings;
use rustix::fs::{Access, AtFlags, CWD, accessat};

use super::obstacle::{Fix, Obstacle};
use crate::coordinator::supported_versions;

/// The file that the engine locks while the store is open. It holds the id of that process.
const LOCK_FILE: &str = "lock";

/// Returns the obstacle, if the node cannot write to the directory or read its files, or another process has
/// it open.
pub(super) fn examine(data_dir: &Path) -> Option<Obstacle> {
    let shown = data_dir.display();
    if let Err(error) = check_writable(data_dir) {
        let cause = format!("cannot use the data directory {shown}: {error}");
        let remedy = "give it to the user of the node (chown), or choose another --data-dir";
        return Some(Obstacle::error("data-dir", cause, remedy, Fix::ByHand));
    }
    if is_of_newer_release(&data_dir.join("topology"), *supported_versions().end()) {
        let version = env!("CARGO_PKG_VERSION");
        let cause = format!("the data directory {shown} was written by a newer release than {version}");
        let remedy = "keep the directory as it is, and start the node with that release or a later one";
        return Some(Obstacle::error("data-dir", cause, remedy, Fix::ByHand));
    }
    let cause = format!("the data directory {shown} is in use by {}", holder(data_dir)?);
    let remedy = "stop that process, or give each node its own --data-dir";
    Some(Obstacle::error("data-dir", cause, remedy, Fix::DataDir))
}

/// Checks that this process may write to the directory, or may create it.
fn check_writable(data_dir: &Path) -> io::Result<()> {
    // The ancestors of a relative path do not include the working directory.
    let data_dir = std::path::absolute(data_dir)?;
    let existing = data_dir.ancestors().find(|folder| folder.exists()).ok_or(ErrorKind::NotFound)?;
    if !existing.is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    Ok(accessat(CWD, existing, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS)?)
}

/// Names the process that has the store open, if there is one.
pub(super) fn holder(data_dir: &Path) -> Option<String> {
    let lock = File::open(data_dir.join(STORE_FOLDER).join(LOCK_FILE)).ok()?;
    let Err(TryLockError::WouldBlock) = lock.try_lock_shared() else { return None };
    let id = io::read_to_string(lock).ok().and_then(|text| text.trim().parse::<u32>().ok());
    Some(id.map_or_else(|| "another process".to_owned(), |id| format!("process {id}")))
}

/// Returns a directory that does not exist and can be created: beside `used`, or else in the working
/// directory.
pub(super) fn unused_instead_of(used: &Path) -> Option<PathBuf> {
    [used, &Settings::default().data_dir].into_iter().find_map(|model| {
        let name = model.file_name()?.to_str()?;
        let mut numbered = (2..=u16::MAX).map(|number| model.with_file_name(format!("{name}-{number}")));
        numbered.find(|path| path.symlink_metadata().is_err()).filter(|path| check_writable(path).is_ok())
    })
}
