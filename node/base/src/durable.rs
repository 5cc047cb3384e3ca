//! Changes of small files in the data directory that a crash leaves either undone or complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use crate::reserve;

/// Replaces `path` by a file of mode 0600 with `bytes`; returns the open file, positioned at its end. Takes
/// space from the [reserve] if the disk is full. Blocks.
///
/// The caller must not replace one path from two threads at once: both would write `PATH.new`.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let new = path.with_added_extension("new");
    let file = reserve::with_room(path, || write_new(&new, bytes))?;
    fs::rename(&new, path)?;
    sync_directory_of(path)?;
    Ok(file)
}

fn write_new(path: &Path, bytes: &[u8]) -> io::Result<File> {
    // A file left by a crash could have another mode; `mode` applies only to a file that is created here.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    Ok(file)
}

/// Renames a file or folder within its directory, if it exists. Blocks.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        renamed => renamed.and_then(|()| sync_directory_of(to)),
    }
}

/// Syncs the directory that contains `path`. Blocks.
pub fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}
