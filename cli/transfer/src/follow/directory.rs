//! The directory of `--follow`, and the way in which `--finish` reaches the process that follows.
//!
//! ```text
//! caskade-import.lock   or caskade-export.lock: marks the directory; locked by the process that follows
//! state.json            the facts with which the next process continues
//! request.json          of `--finish`; valid while its process has it locked
//! answer.json           the answer to the last request; one of success ends the directory for good
//! ```
//! Each document is replaced as a whole. Rejects a directory that has files and no marker, or that belongs to
//! another user.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use caskade_client::private;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::time::Instant;

use crate::exit::Exit;
use crate::output::{Output, note};

const STATE: &str = "state.json";
const REQUEST: &str = "request.json";
const ANSWER: &str = "answer.json";
/// Version of the layout of the directory and its documents.
const FORMAT: u32 = 1;
/// Longest document in bytes.
const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
/// Pause between two looks for a request or an answer.
const POLL: Duration = Duration::from_millis(10);
/// Time after which `--finish` says what it waits for.
const NOTE_AFTER: Duration = Duration::from_secs(5);

#[derive(Deserialize, Serialize)]
struct Document<T> {
    format: u32,
    content: T,
}

/// A request to finish.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Request {
    id: u64,
    /// The address in the URL of its command.
    server: String,
    /// [`Job::databases`].
    #[serde(default)]
    databases: Option<String>,
    pub(crate) accepts_loss: bool,
}

/// The result of a request.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Verdict {
    /// The report, as text and as JSON.
    Finished(String, Value),
    /// Clients still write.
    Unequal(String),
    Failed(String),
}

impl Verdict {
    fn print(&self, out: &mut Output) -> anyhow::Result<Exit> {
        match self {
            Self::Finished(text, json) => {
                out.either(text, json)?;
                out.flush()?;
                Ok(Exit::Done)
            }
            Self::Unequal(reason) | Self::Failed(reason) => {
                note(&format!("not finished: {reason}"));
                Ok(if matches!(self, Self::Unequal(_)) { Exit::No } else { Exit::Failed })
            }
        }
    }
}

/// A command that uses a directory.
pub(crate) struct Job {
    /// `import` or `export`.
    pub(crate) command: &'static str,
    /// The address in its URL.
    pub(crate) server: String,
    /// The flags that name its databases. A `--finish` without any ends the move of whichever databases.
    pub(crate) databases: Option<String>,
    pub(crate) finishes: bool,
    pub(crate) accepts_loss: bool,
}

/// A directory that no other process follows with.
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    lock: File,
    server: String,
    databases: Option<String>,
    /// The request of this process.
    own: Option<Request>,
}

impl Directory {
    /// Opens or creates a directory. If another process follows with it, passes `--finish` to that one,
    /// prints its answer, and breaks with the exit code.
    pub(crate) async fn open(
        path: &Path,
        job: Job,
        out: &mut Output,
    ) -> anyhow::Result<ControlFlow<Exit, Self>> {
        let Job { command, server, databases, finishes, accepts_loss } = job;
        let name = path.display();
        ensure!(
            !finishes || marker_path(path, command).try_exists().unwrap_or(true),
            "no {command} has followed with {name}, so there is nothing to finish; nothing was written; name \
             the directory of the {command} that follows"
        );
        let lock =
            marker(path, command).with_context(|| format!("cannot use {name}; nothing was written"))?;
        let own = finishes.then(|| Request {
            id: rand::random(),
            server: server.clone(),
            databases: databases.clone(),
            accepts_loss,
        });
        let directory = Self { path: path.to_owned(), lock, server, databases, own };
        let mut _posted = None;
        let mut note_due = Some(Instant::now() + NOTE_AFTER);
        loop {
            // Before the answer is read: the other process writes it, and then ends.
            let is_free = match directory.lock.try_lock() {
                Err(TryLockError::WouldBlock) => false,
                locked => locked.map(|()| true).with_context(|| format!("cannot lock {name}"))?,
            };
            match (directory.read::<(Request, Verdict)>(ANSWER)?, &directory.own) {
                (Some((request, verdict)), Some(own)) if request.id == own.id => {
                    return verdict.print(out).map(ControlFlow::Break);
                }
                (Some((_, Verdict::Finished(report, _))), _) => bail!(
                    "{name} has ended for good, so nothing was written or compared; a new {command} needs a \
                     new directory; the report was:\n{report}"
                ),
                _ if is_free => return Ok(ControlFlow::Continue(directory)),
                (_, None) => bail!("another caskctl follows with {name}; it continues; --finish ends it"),
                (_, Some(own)) if directory.posted().is_none() => {
                    _posted = Some(directory.write(REQUEST, own)?)
                }
                _ if note_due.take_if(|due| Instant::now() > *due).is_some() => note(&format!(
                    "waiting for the caskctl that follows with {name}; its output shows the progress; if it \
                     is suspended or hangs, end it, and this command finishes in its place"
                )),
                _ => tokio::time::sleep(POLL).await,
            }
        }
    }

    /// Returns the state of the last process; `None` if there was none.
    pub(crate) fn state<T: DeserializeOwned>(&self) -> anyhow::Result<Option<T>> {
        self.read(STATE)
    }

    /// Replaces the state durably.
    pub(crate) fn save(&self, state: &impl Serialize) -> anyhow::Result<()> {
        self.write(STATE, state).map(drop)
    }

    /// Returns the request that awaits an answer. Rejects one that names other data: with several moves
    /// at a time, its success would be taken for that of another move.
    pub(crate) fn request(&self) -> anyhow::Result<Option<Request>> {
        let Some(request) = self.own.clone().or_else(|| self.posted()) else { return Ok(None) };
        if self.read::<(Request, Verdict)>(ANSWER)?.is_some_and(|(last, _)| last.id == request.id) {
            return Ok(None);
        }
        if request.server != self.server || request.databases.is_some() && request.databases != self.databases
        {
            let flags = self.databases.as_ref().map_or_else(String::new, |flags| format!(" with {flags}"));
            let reason = format!(
                "{} is in use for {}{flags}; name the same server and databases",
                self.path.display(),
                self.server
            );
            return self.write(ANSWER, &(request, Verdict::Failed(reason))).map(|_| None);
        }
        Ok(Some(request))
    }

    /// Waits for a request that `fits` accepts.
    pub(crate) async fn requested(&self, fits: impl Fn(&Request) -> bool) -> anyhow::Result<()> {
        while !self.request()?.is_some_and(|request| fits(&request)) {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    /// Waits for some time, or until a request arrives.
    pub(crate) async fn rest(&self, time: Duration) -> anyhow::Result<()> {
        tokio::time::timeout(time, self.requested(|_| true)).await.unwrap_or(Ok(()))
    }

    /// Answers a request, and prints the answer. Returns the exit code if this process ends with it.
    pub(crate) fn answer(
        &self,
        request: &Request,
        verdict: &Verdict,
        out: &mut Output,
    ) -> anyhow::Result<Option<Exit>> {
        self.write(ANSWER, &(request, verdict))?;
        Ok(Some(verdict.print(out)?).filter(|exit| *exit == Exit::Done || self.own.is_some()))
    }

    /// Returns the request of a process that still waits.
    fn posted(&self) -> Option<Request> {
        let file = File::open(self.path.join(REQUEST)).ok()?;
        matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)).then(|| decode(file).ok())?
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> anyhow::Result<Option<T>> {
        let path = self.path.join(name);
        match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => file.map_err(Into::into).and_then(decode).map(Some).map_err(|error| {
                anyhow::anyhow!(
                    "cannot read {}: {error}; nothing was written; name a new directory",
                    path.display()
                )
            }),
        }
    }

    /// Writes a private document durably. It is locked from its first moment until the result is dropped.
    fn write(&self, name: &str, content: &impl Serialize) -> anyhow::Result<File> {
        let path = self.path.join(name);
        let write = || {
            let mut file = NamedTempFile::new_in(&self.path)?;
            file.write_all(&serde_json::to_vec(&Document { format: FORMAT, content })?)?;
            file.as_file().lock()?;
            file.as_file().sync_all()?;
            let file = file.persist(&path)?;
            File::open(&self.path)?.sync_all().map(|()| file)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }
}

fn decode<T: DeserializeOwned>(file: File) -> anyhow::Result<T> {
    let mut json = Vec::new();
    file.take(DOCUMENT_BYTES_MAX).read_to_end(&mut json)?;
    let document: Document<Value> = serde_json::from_slice(&json)?;
    ensure!(document.format == FORMAT, "it has format {}, and this caskctl reads {FORMAT}", document.format);
    Ok(serde_json::from_value(document.content)?)
}

/// Opens the marker of a directory, and creates both if necessary.
fn marker(path: &Path, command: &str) -> anyhow::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    // The follower could not read the private request of another user.
    let is_own = path.metadata()?.uid() == rustix::process::geteuid().as_raw();
    ensure!(is_own, "it belongs to another user; run the command as that user");
    let marker = marker_path(path, command);
    let is_empty =
        fs::read_dir(path)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"));
    ensure!(
        is_empty || marker.exists(),
        "it has files that are of no `{command} --follow`; name a new directory"
    );
    Ok(private::options().create(true).truncate(false).open(marker)?)
}

fn marker_path(path: &Path, command: &str) -> PathBuf {
    path.join(format!("caskade-{command}.lock"))
}
