//! The private directory in which an export collects the keys, and writes its file before that gets its name.
//!
//! ```text
//! FILE.partial/caskade-export.json    the `Job`; locked while an export runs
//! FILE.partial/records/               a store with the keys of the cluster
//! FILE.partial/output                 the file, until it is complete
//! ```
//! The directory appears with its marker. Rejects a directory without the marker, or of another job or user,
//! and removes nothing but these three names.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use caskade_engine::replicated::Store;
use caskade_engine::{Options, SyncPolicy};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

const MARKER: &str = "caskade-export.json";
const RECORDS: &str = "records";
const OUTPUT: &str = "output";
/// Longest marker in bytes.
const MARKER_BYTES_MAX: u64 = 1 << 20;

/// The export that a directory belongs to.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Job {
    /// Id of the cluster; `None`: the export reads a store.
    pub(super) cluster_id: Option<String>,
    /// [`Status::correction_epoch`](caskade_api::Status::correction_epoch) when the records were read.
    #[serde(default)]
    pub(super) correction_epoch: u64,
    pub(super) prefix: Vec<u8>,
}

pub(super) struct Workplace {
    pub(super) path: PathBuf,
    /// The file that the export is to become; `None`: standard output, and the directory is temporary.
    output: Option<PathBuf>,
    _lock: Option<File>,
    _temporary: Option<TempDir>,
}

fn private_directory(parent: &Path) -> io::Result<TempDir> {
    tempfile::Builder::new()
        .prefix("caskade-export-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
}

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Ignores that a file to remove is absent.
fn removed(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Workplace {
    /// Creates a directory that vanishes with the returned value.
    pub(super) fn temporary() -> anyhow::Result<Self> {
        let directory = private_directory(&std::env::temp_dir())
            .context("cannot create a temporary directory for the keys; TMPDIR selects another place")?;
        Ok(Self { path: directory.path().to_owned(), output: None, _lock: None, _temporary: Some(directory) })
    }

    /// Creates the directory for a file that does not exist, or continues with that of an interrupted export.
    pub(super) fn beside(output: &Path, job: &Job) -> anyhow::Result<Self> {
        let failed = || format!("cannot create {}", output.display());
        ensure!(
            output.symlink_metadata().is_err(),
            "{}: it exists, and stays as it is; name a new file",
            failed()
        );
        let mut path = OsString::from(output);
        ensure!(!path.as_encoded_bytes().ends_with(b"/"), "{}: it is no name of a file", failed());
        path.push(".partial");
        let path = PathBuf::from(path);
        if path.symlink_metadata().is_err() {
            create(&path, job).with_context(failed)?;
        }
        let name = path.display();
        let foreign =
            || anyhow!("{name} exists, and is of no export of this user; it stays; name another file");
        let found = path.symlink_metadata()?;
        ensure!(found.is_dir() && found.uid() == rustix::process::geteuid().as_raw(), foreign());
        let marker = File::options().read(true).write(true).open(path.join(MARKER)).map_err(|_| foreign())?;
        let mut json = Vec::new();
        (&marker).take(MARKER_BYTES_MAX).read_to_end(&mut json).map_err(|_| foreign())?;
        let former: Job = serde_json::from_slice(&json).map_err(|_| foreign())?;
        marker.try_lock().map_err(|error| anyhow!("another export uses {name}: {error}"))?;
        let other = |which| {
            format!("{name} has an unfinished export of another {which}; remove it, or name another file")
        };
        ensure!(former.cluster_id == job.cluster_id, other("cluster"));
        ensure!(former.prefix == job.prefix, other("prefix"));
        if former.correction_epoch != job.correction_epoch {
            begin_again(&path, &marker, job).with_context(|| format!("cannot empty {name}"))?;
        }
        Ok(Self { path, output: Some(output.to_owned()), _lock: Some(marker), _temporary: None })
    }

    /// Opens the store for the keys of the cluster. A damaged one is replaced by an empty one.
    pub(super) fn records(&self) -> anyhow::Result<Store> {
        let path = self.path.join(RECORDS);
        // Without the background thread there are no hint files, so opening checks every record.
        let options = Options {
            sync: SyncPolicy::Never,
            background: false,
            reserve_bytes: 0,
            map_files: false,
            ..Options::new(&path)
        };
        match Store::open(options.clone()) {
            Ok((store, recovery)) if !recovery.is_damaged() => return Ok(store),
            damaged => drop(damaged),
        }
        let failed = || format!("cannot keep the keys in {}", path.display());
        removed(fs::remove_dir_all(&path)).with_context(failed)?;
        Ok(Store::open(options).with_context(failed)?.0)
    }

    /// Creates the unfinished file, which only its owner can read.
    pub(super) fn create_output(&self) -> anyhow::Result<File> {
        let path = self.path.join(OUTPUT);
        removed(fs::remove_file(&path))
            .and_then(|()| File::options().write(true).create_new(true).mode(0o600).open(&path))
            .with_context(|| format!("cannot create {}", path.display()))
    }

    /// Gives the synced file its name, unless another file has got that name meanwhile.
    pub(super) fn finish(&self) -> anyhow::Result<()> {
        let Some(output) = &self.output else { return Ok(()) };
        let unfinished = self.path.join(OUTPUT);
        let named = match renameat_with(CWD, &unfinished, CWD, output, RenameFlags::NOREPLACE) {
            // The file system does not know the flag, as NFS.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => fs::hard_link(&unfinished, output),
            renamed => renamed.map_err(Into::into),
        };
        named
            .and_then(|()| File::open(parent_of(output))?.sync_all())
            .with_context(|| format!("cannot create {}", output.display()))
    }

    /// Removes what the export has made in the directory, and the directory if nothing else is in it.
    pub(super) fn remove(self) -> io::Result<()> {
        let Self { path, _lock: lock, _temporary: None, .. } = self else { return Ok(()) };
        removed(fs::remove_dir_all(path.join(RECORDS)))?;
        removed(fs::remove_file(path.join(OUTPUT)))?;
        // NFS keeps an open file under another name.
        drop(lock);
        fs::remove_file(path.join(MARKER))?;
        fs::remove_dir(path)
    }
}

/// Removes records whose expiries a correction of the clocks has moved, and then names the new job.
fn begin_again(path: &Path, marker: &File, job: &Job) -> anyhow::Result<()> {
    removed(fs::remove_dir_all(path.join(RECORDS)))?;
    File::open(path)?.sync_all()?;
    // The marker has the lock, so it is not replaced. One write that covers the former text keeps it whole.
    let mut json = serde_json::to_vec(job)?;
    json.resize(json.len().max(marker.metadata()?.len() as usize), b' ');
    marker.write_all_at(&json, 0)?;
    Ok(marker.sync_all()?)
}

fn create(path: &Path, job: &Job) -> anyhow::Result<()> {
    let mut directory = private_directory(parent_of(path))?;
    let marker = File::create_new(directory.path().join(MARKER))?;
    serde_json::to_writer(&marker, job)?;
    marker.sync_all()?;
    fs::rename(directory.path(), path)?;
    directory.disable_cleanup(true);
    Ok(())
}
