//! Backups in a directory can be believed: exit code 0 means that the whole job was done and checked, and a
//! command touches nothing that it did not make.

mod damage;
mod ownership;
mod setup;
mod ties;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use caskade_tests::{Client, Cluster, Finished, binary, run_for};
use redis::cmd;
use serde_json::Value;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(300);

/// `caskctl` at one node, in a folder of its own.
struct Desk {
    addr: String,
    folder: TempDir,
}

impl Desk {
    fn at(cluster: &Cluster) -> Result<Self> {
        Ok(Self { addr: cluster.node(0)?.addr(), folder: tempfile::tempdir()? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns `caskctl --json` with these words.
    fn command(&self, words: &str) -> Result<Command> {
        let mut command = Command::new(binary("caskctl")?);
        command.current_dir(self.folder.path()).args(["--json", "--addr", &self.addr]).args(words.split(' '));
        Ok(command)
    }

    async fn run(&self, words: &str) -> Result<Finished> {
        run_for(self.command(words)?, LIMIT).await
    }

    /// Runs `caskctl backup`, expects this exit code, and returns the answer.
    async fn backup(&self, words: &str, code: i32) -> Result<Value> {
        let finished = self.run(&format!("backup {words}")).await?;
        ensure!(finished.code == Some(code), "backup {words}: expected exit code {code}: {finished:?}");
        serde_json::from_str(&finished.stdout).with_context(|| format!("backup {words}: {finished:?}"))
    }

    /// Runs `caskctl`, and expects a failure with this text.
    async fn refused(&self, words: &str, text: &str) -> Result<()> {
        let finished = self.run(words).await?;
        ensure!(finished.code == Some(2) && finished.stderr.contains(text), "{words}: {finished:?}");
        Ok(())
    }

    /// Returns the numbers of the backups in a directory, in the order of `backup list`.
    async fn numbers(&self, directory: &str) -> Result<Vec<u64>> {
        let listed = self.backup(&format!("list {directory}"), 0).await?;
        Ok(listed.as_array().context("a list")?.iter().filter_map(|row| row["number"].as_u64()).collect())
    }

    /// Writes a file, and the folders above it.
    fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::create_dir_all(self.path(name).parent().context("a parent")?)?;
        Ok(fs::write(self.path(name), text)?)
    }

    /// Copies a file or folder. The copy shares no file with the original.
    fn copy(&self, from: impl AsRef<Path>, to: &str) -> Result<()> {
        let from = self.folder.path().join(from);
        if !from.is_dir() {
            return Ok(fs::write(self.path(to), fs::read(from)?)?);
        }
        fs::create_dir_all(self.path(to))?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            self.copy(entry.path(), &format!("{to}/{}", entry.file_name().display()))?;
        }
        Ok(())
    }

    /// Changes a description as JSON, and gives it the form of release 8164da6.
    fn describe_as_8164da6(&self, name: &str, change: impl FnOnce(&mut Value)) -> Result<()> {
        let mut description: Value = serde_json::from_slice(&fs::read(self.path(name))?)?;
        let later = ["sha256", "id", "moment_ms", "cluster_ms", "follows_ms"];
        description.as_object_mut().context("an object")?.retain(|field, _| !later.contains(&field.as_str()));
        description["setup"].as_object_mut().context("an object")?.remove("shared_settings");
        change(&mut description);
        let marker = self.path(&name.replace(".json", "/backup-owner"));
        if marker.exists() {
            fs::remove_file(marker)?;
        }
        self.write(name, &description.to_string())
    }
}

/// Returns content and time of the last change of everything at or below a path. Follows no symbolic link.
fn tree(path: &Path) -> Result<BTreeMap<PathBuf, (Vec<u8>, SystemTime)>> {
    let found = fs::symlink_metadata(path).with_context(|| format!("{} is gone", path.display()))?;
    let content = if found.is_file() { fs::read(path)? } else { Vec::new() };
    let mut all = BTreeMap::from([(path.to_owned(), (content, found.modified()?))]);
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            all.extend(tree(&entry?.path())?);
        }
    }
    Ok(all)
}

/// Returns the data files of a folder, the newest last.
fn data_files(folder: &Path) -> Result<Vec<PathBuf>> {
    let paths = tree(folder)?.into_keys();
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == "data")).collect())
}

/// Flips a bit in the middle of a file, in place: other names of the file show it too. In a
/// compressed file that may change no record: see [`crate::backup::flip_a_record`].
fn flip_a_bit(path: &Path) -> Result<()> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(path, bytes)?)
}

/// Returns all keys of a cluster, with their values.
async fn contents(client: &mut Client) -> Result<BTreeMap<String, String>> {
    let keys: Vec<String> = client.ask(cmd("KEYS").arg("*")).await?;
    let values = client.get_all(&keys).await?.into_iter();
    Ok(keys
        .into_iter()
        .zip(values.map(|value| String::from_utf8_lossy(&value.unwrap_or_default()).into()))
        .collect())
}

/// Returns the directory with a backup that release 8164da6 has made.
fn stored_backups() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/stored/8164da6/backup")
}
