//! The file of `--state`: the keys that an unfinished import has written.
//!
//! ```text
//! line of JSON: the `Job` | name of a key, 16 bytes ...
//! ```
//! A name is appended after the cluster has acknowledged its key, so a lost end only repeats writes. A later
//! run reads the whole source again, and skips those of these keys that are equal in the cluster. Rejects
//! every file of another job or program.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::account::Name;

/// Longest first line in bytes.
const JOB_BYTES_MAX: u64 = 1 << 20;

/// The import that a file belongs to.
#[derive(Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) struct Job {
    /// Id of the cluster.
    pub(super) caskade_import_into: String,
    /// Address of the server, or length and checksum of the files.
    pub(super) source: String,
    /// The database of the source, if only one is imported, or the first one.
    pub(super) database: u64,
    pub(super) prefix: Vec<u8>,
    pub(super) replace: bool,
}

/// An open state file, which no other process uses.
pub(super) struct State {
    file: File,
    path: PathBuf,
}

impl State {
    /// Opens or creates the file of a job, and returns the keys in it.
    pub(super) fn open(path: &Path, job: &Job) -> anyhow::Result<(Self, HashSet<Name>)> {
        let name = path.display();
        if !path.exists() {
            create(path, job).with_context(|| format!("cannot create {name}"))?;
        }
        let file = File::options().read(true).append(true).open(path);
        let file = file.with_context(|| format!("cannot open {name}"))?;
        file.try_lock().map_err(|error| anyhow!("another import uses {name}: {error}"))?;
        let (mut reader, mut line) = (BufReader::new(&file), Vec::new());
        reader.by_ref().take(JOB_BYTES_MAX).read_until(b'\n', &mut line)?;
        let found: Job = serde_json::from_slice(&line)
            .map_err(|_| anyhow!("{name} is no state of `caskctl import`: give --state a new name"))?;
        let other = if found.caskade_import_into != job.caskade_import_into {
            "into another cluster"
        } else if found.source != job.source {
            "of another source"
        } else {
            "with other flags"
        };
        ensure!(found == *job, "{name} is the state of an import {other}: give --state a new name");
        let (mut done, mut whole, mut bytes) = (HashSet::new(), line.len(), [0; size_of::<Name>()]);
        loop {
            match reader.read_exact(&mut bytes) {
                Ok(()) => done.insert(Name::from_le_bytes(bytes)),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
                Err(error) => return Err(error).with_context(|| format!("cannot read {name}")),
            };
            whole += bytes.len();
        }
        // Names after a torn one would be misaligned.
        file.set_len(whole as u64)?;
        Ok((Self { file, path: path.to_owned() }, done))
    }

    /// Appends keys that are written.
    pub(super) fn note(&mut self, names: &[Name]) -> anyhow::Result<()> {
        let bytes: Vec<u8> = names.iter().flat_map(|name| name.to_le_bytes()).collect();
        self.file.write_all(&bytes).with_context(|| {
            format!("cannot write {}; the import ended early; repeat the command", self.path.display())
        })
    }

    /// Removes the file, so that the next import with this name copies every key again.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        fs::remove_file(&self.path).with_context(|| {
            format!("the keys are written, but {} cannot be removed: remove it", self.path.display())
        })
    }
}

fn create(path: &Path, job: &Job) -> anyhow::Result<()> {
    let mut file = NamedTempFile::new_in(path.parent().context("it is no name of a file")?)?;
    writeln!(file, "{}", serde_json::to_string(job)?)?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    Ok(())
}
