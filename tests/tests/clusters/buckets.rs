//! Backups in an object store whose answers the tests disturb. This file has what they share.

mod client;
mod direct;
mod purge;
mod uploads;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::object_store::{Fault, ObjectStore, sha256};
use caskade_tests::{Builder, Client, Finished, Program, eventually, run_for, with_cluster, with_limit};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(300);
const URL: &str = "s3://backups/app";

/// A store, a folder in which the commands run, and possibly a node.
struct Scene {
    store: ObjectStore,
    folder: tempfile::TempDir,
    addr: Option<String>,
}

fn with_store(test: impl AsyncFnOnce(&Scene) -> Result<()>) {
    with_limit(LIMIT, async || test(&Scene::new(None)?).await);
}

fn with_node(test: impl AsyncFnOnce(&Scene, &mut Client) -> Result<()>) {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        test(&Scene::new(Some(node.addr()))?, &mut node.client().await?).await
    });
}

impl Scene {
    /// Creates a scene whose folder has the stored backup of release 8164da6 as `old`.
    fn new(addr: Option<String>) -> Result<Self> {
        let scene = Self { store: ObjectStore::start()?, folder: tempfile::tempdir()?, addr };
        let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("releases/stored/8164da6/backup");
        fs::create_dir_all(scene.path("old/1"))?;
        fs::copy(stored.join("1.json"), scene.path("old/1.json"))?;
        for file in fs::read_dir(stored.join("1"))? {
            let file = file?;
            fs::copy(file.path(), scene.path("old/1").join(file.file_name()))?;
        }
        Ok(scene)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns the command `caskctl backup` with these words; `URL` stands for [`URL`].
    fn command(&self, words: &str) -> Result<Command> {
        let mut command = self.store.caskctl()?;
        command.current_dir(self.folder.path()).args(["--json", "backup"]);
        command.args(words.split(' ').map(|word| if word == "URL" { URL } else { word }));
        if words.starts_with("create") || words.starts_with("restore") {
            command.args(["--rate", "full", "--addr", self.addr.as_deref().context("there is no node")?]);
        }
        Ok(command)
    }

    /// Runs a command that must end with this exit code. Returns its answer, or else its error as text.
    async fn run(&self, code: i32, words: &str) -> Result<Value> {
        answer(code, run_for(self.command(words)?, LIMIT).await?).context(words.to_owned())
    }

    /// Runs a command that must fail with this text.
    async fn refused(&self, words: &str, text: &str) -> Result<()> {
        refused(self.command(words)?, text).await.context(words.to_owned())
    }

    /// Returns the numbers of the backups in a place, the newest last.
    async fn numbers(&self, place: &str) -> Result<Vec<u64>> {
        let listed = self.run(0, &format!("list {place}")).await?;
        Ok(listed.as_array().context("no list")?.iter().filter_map(|row| row["number"].as_u64()).collect())
    }

    /// Writes a local backup to `app/` as release 8164da6 uploads it, with this number.
    fn upload_as_8164da6(&self, backup: &str, number: u32) -> Result<()> {
        let mut description: Value =
            serde_json::from_slice(&fs::read(self.path(&format!("{backup}.json")))?)?;
        let fields = description.as_object_mut().context("no description")?;
        fields.retain(|name, _| {
            !["sha256", "id", "moment_ms", "cluster_ms", "follows_ms", "files"].contains(&&**name)
        });
        let mut files = BTreeMap::new();
        for file in fs::read_dir(self.path(backup))? {
            let name = file?.file_name().to_string_lossy().into_owned();
            if [".data", ".hint", "eras", "snapshot"].iter().any(|end| name.ends_with(end)) {
                let content = fs::read(self.path(backup).join(&name))?;
                self.store.put(&format!("app/files/{}", sha256(&content)), &content);
                files.insert(
                    name.clone(),
                    json!({ "name": name, "bytes": content.len(), "sum": sha256(&content) }),
                );
            }
        }
        let manifest = json!({ "description": description, "files": files.values().collect::<Vec<_>>() });
        self.store.put(&format!("app/{number}.json"), manifest.to_string().as_bytes());
        Ok(())
    }

    /// Returns the key of the object with the first data file of a local backup.
    fn data_object(&self, backup: &str) -> Result<String> {
        Ok(format!("app/files/{}", sha256(&fs::read(self.path(backup).join("0000000001.data"))?)))
    }

    /// Disturbs the next requests with this method and this text in their path, one fault for each. Returns
    /// the number of such requests.
    fn fail(&self, method: &'static str, part: &'static str, faults: Vec<Fault>) -> Arc<AtomicUsize> {
        let seen = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&seen);
        self.store.disturb(move |request| {
            request.is(method, part).then(|| faults.get(counted.fetch_add(1, Ordering::SeqCst)).cloned())?
        });
        seen
    }

    /// Starts a command, and holds up its request with this method and text, after `skipped` such requests.
    async fn hold(
        &self,
        words: &str,
        method: &'static str,
        part: &'static str,
        skipped: usize,
    ) -> Result<Held> {
        let (release, released) = mpsc::channel::<()>();
        let (seen, released) = (Arc::new(AtomicUsize::new(0)), Mutex::new(released));
        let counted = Arc::clone(&seen);
        self.store.disturb(move |request| {
            let is_held = request.is(method, part) && counted.fetch_add(1, Ordering::SeqCst) == skipped;
            // A message lets the request pass; without one its sender was killed.
            (is_held && released.lock().ok()?.recv().is_err()).then(|| Fault::error(500, "InternalError"))
        });
        let mut command = self.command(words)?;
        command.env("CASKCTL_S3_STALL_MS", LIMIT.as_millis().to_string());
        let mut program = Program::start(command, &self.path("held"))?;
        let has_arrived = eventually("the request arrives", LIMIT, async || {
            let has_arrived = seen.load(Ordering::SeqCst) > skipped;
            ensure!(has_arrived || program.ended()?.is_some(), "it runs");
            Ok(has_arrived)
        });
        ensure!(has_arrived.await?, "{words} ended before the request: {}", program.output());
        self.store.calm();
        Ok(Held { program, release })
    }
}

/// A command that waits for an answer. Dropping it kills the command.
struct Held {
    program: Program,
    release: mpsc::Sender<()>,
}

impl Held {
    /// Lets the command continue; it must end with this exit code. Returns its output.
    async fn ends_with(mut self, code: i32) -> Result<String> {
        self.release.send(())?;
        let status = self.program.wait(LIMIT).await?;
        ensure!(status.code() == Some(code), "{status}: {}", self.program.output());
        Ok(self.program.output())
    }
}

fn answer(code: i32, finished: Finished) -> Result<Value> {
    ensure!(finished.code == Some(code), "expected exit code {code}: {finished:?}");
    Ok(serde_json::from_str(&finished.stdout).unwrap_or(Value::String(finished.stderr)))
}

async fn refused(command: Command, text: &str) -> Result<()> {
    let finished = run_for(command, LIMIT).await?;
    ensure!(finished.code == Some(2) && finished.stderr.contains(text), "expected {text:?}: {finished:?}");
    Ok(())
}

/// Returns all keys of a node with their values.
async fn contents(client: &mut Client) -> Result<BTreeMap<String, Vec<u8>>> {
    let keys: Vec<String> = client.ask(redis::cmd("KEYS").arg("*")).await?;
    let values = client.get_all(&keys).await?;
    Ok(keys.into_iter().zip(values).filter_map(|(key, value)| Some((key, value?))).collect())
}

async fn flush(client: &mut Client) -> Result<()> {
    Ok(client.ask(&redis::cmd("FLUSHALL")).await?)
}
