//! The files and objects that the commands can reach, under one kind of name: a path relative to the working
//! directory, or a URL. The name of a directory ends with `/`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result};
use caskade_tests::object_store::ObjectStore;
use tempfile::TempDir;

const BUCKET_URL: &str = "s3://backups/";
/// A longer file is reserved space: its length and time stand for its content.
const CONTENT_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct File {
    pub(super) content: Vec<u8>,
    /// Length and time of the last change; objects and directories have none.
    stamp: Option<(u64, SystemTime)>,
}

pub(super) type Files = BTreeMap<String, File>;

/// Returns the names of the files that were created, changed or removed.
pub(super) fn changed<'a>(before: &'a Files, after: &'a Files) -> Vec<&'a str> {
    let names = before.keys().chain(after.keys().filter(|name| !before.contains_key(*name)));
    names.filter(|name| before.get(*name) != after.get(*name)).map(String::as_str).collect()
}

pub(super) fn is_object(name: &str) -> bool {
    name.starts_with(BUCKET_URL)
}

pub(super) struct Storage {
    work: TempDir,
    /// The output and the temporary files of the commands.
    scratch: TempDir,
    pub(super) store: ObjectStore,
    /// The files of other programs, as they were written.
    pub(super) foreign: Files,
}

impl Storage {
    pub(super) fn new() -> Result<Self> {
        let (work, scratch) = (tempfile::tempdir()?, tempfile::tempdir()?);
        Ok(Self { work, scratch, store: ObjectStore::start()?, foreign: Files::new() })
    }

    /// Returns a command for `caskctl` whose every AWS endpoint is the store of the test.
    pub(super) fn caskctl(&self) -> Result<Command> {
        let mut command = self.store.caskctl()?;
        command.current_dir(self.work.path()).env("TMPDIR", self.scratch.path());
        Ok(command)
    }

    pub(super) fn output_prefix(&self) -> PathBuf {
        self.scratch.path().join("caskctl")
    }

    /// Reads all files and objects. Leaves out a file that a running command removes meanwhile.
    pub(super) fn files(&self) -> Files {
        let mut files = Files::new();
        walk(self.work.path(), "", &mut files);
        for key in self.store.list("") {
            let object = self.store.get(&key).map(|content| File { content, stamp: None });
            files.extend(object.map(|object| (format!("{BUCKET_URL}{key}"), object)));
        }
        files
    }

    /// Creates a file, object or directory of another program.
    pub(super) fn add_foreign(&mut self, name: &str, content: &[u8]) -> Result<()> {
        println!("  another program writes {name}");
        let path = self.work.path().join(name);
        if let Some(key) = name.strip_prefix(BUCKET_URL) {
            self.store.put(key, content);
        } else if name.ends_with('/') {
            fs::create_dir_all(path)?;
        } else {
            fs::create_dir_all(path.parent().context("no parent")?)?;
            fs::write(path, content)?;
        }
        self.foreign.extend(self.files().remove_entry(name));
        Ok(())
    }

    /// Changes the content in place, as a bad disk does: hard links share the change, and the time stays.
    pub(super) fn overwrite(&self, name: &str, content: Vec<u8>) -> Result<()> {
        if let Some(key) = name.strip_prefix(BUCKET_URL) {
            return self.store.change(key, |old| *old = content);
        }
        let path = self.work.path().join(name);
        let modified = path.metadata()?.modified()?;
        fs::write(&path, content)?;
        Ok(fs::File::open(path)?.set_modified(modified)?)
    }

    /// Removes a file, an object, or a directory with all that it contains.
    pub(super) fn remove(&mut self, name: &str) -> Result<()> {
        let path = self.work.path().join(name);
        match name.strip_prefix(BUCKET_URL) {
            Some(key) if key.ends_with('/') => {
                self.store.list(key).iter().for_each(|it| self.store.remove(it))
            }
            Some(key) => self.store.remove(key),
            None if path.is_dir() => fs::remove_dir_all(path)?,
            None if path.exists() => fs::remove_file(path)?,
            None => {}
        }
        self.foreign.retain(|foreign, _| !(name.ends_with('/') && foreign.starts_with(name)));
        Ok(())
    }
}

fn walk(folder: &Path, prefix: &str, files: &mut Files) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            files.insert(format!("{name}/"), File::default());
            walk(&entry.path(), &format!("{name}/"), files);
        } else {
            let content = (metadata.len() <= CONTENT_BYTES_MAX).then(|| fs::read(entry.path()).ok());
            let stamp = metadata.modified().ok().map(|time| (metadata.len(), time));
            files.insert(name, File { content: content.flatten().unwrap_or_default(), stamp });
        }
    }
}
