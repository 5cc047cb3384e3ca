//! Migrates a topology log of release 13ac6ed to the layout of release 8164da6, before the node opens it.
//!
//! Each node migrates by itself. It applies its committed entries by the rules of their release ([`rules`])
//! and writes the state as its snapshot. Later entries stay in the log, with their ids, as present changes.
//! So all nodes have the same state after the same entry, and the consensus continues where it stopped. The
//! vote, the key, the incarnation and the store's `owner` have the present layouts; the engine migrates the
//! store. The layouts and rules in this folder never change.
//!
//! Invariant: the replacement of the log file decides. Before it, the files of that release are unchanged.
//! After it, the new snapshot is durable, and every start puts it in place.
//!
//! Rejects damaged files, and an entry after the committed ones that the present rules apply differently.

mod files;
mod layout;
mod operations;
mod rules;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};

use caskade_cluster::state::{Change, ClusterState};
use caskade_engine::testing::{FileSystem, OpenMode};
use openraft::StoredMembership;

use self::files::{Entry, Log, Payload, Snapshot};
use self::layout::{Proposal, State};

const LOCK: &str = "LOCK";
const LOG: &str = "log";
const SNAPSHOT: &str = "snapshot";
/// Names of the new files until they are put in place.
const NEW_LOG: &str = "log.migrated";
const NEW_SNAPSHOT: &str = "snapshot.migrated";

/// Reason why a topology log was not migrated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MigrationError {
    /// The file system returned an error.
    #[error(
        "cannot migrate the topology log of release 13ac6ed: {}: {source}; no data was lost; fix the cause \
         and start the node again",
        path.display()
    )]
    Io { path: PathBuf, source: io::Error },
    /// Another process has the log open.
    #[error(
        "another process has the topology log in {} open; nothing was changed; stop all nodes of release \
         13ac6ed before you start this one",
        dir.display()
    )]
    Locked { dir: PathBuf },
    /// A file is not one that the release wrote.
    #[error(
        "cannot migrate {}: it is damaged, or not of release 13ac6ed ({what}); nothing was changed; if a \
         majority of the voters starts, give this node an empty --data-dir: it joins as a new member",
        path.display()
    )]
    Damaged { path: PathBuf, what: String },
    /// The present rules would lead this node to another state than the other nodes have.
    #[error(
        "cannot migrate {}: release 13ac6ed stopped while it was committing entry {index}, which this build \
         applies differently; nothing was changed; run the cluster with that release until it is healthy or, \
         if other nodes are migrated already, give this node an empty --data-dir: it joins as a new member",
        path.display()
    )]
    Interrupted { path: PathBuf, index: u64 },
}

fn failed(path: &Path) -> impl Fn(io::Error) -> MigrationError {
    move |source| MigrationError::Io { path: path.to_owned(), source }
}

fn damaged(path: &Path) -> impl Fn(String) -> MigrationError {
    move |what| MigrationError::Damaged { path: path.to_owned(), what }
}

/// Migrates the topology log in `dir` if release 13ac6ed wrote it, or completes an interrupted migration.
/// Blocks.
///
/// # Errors
/// See [`MigrationError`]. A later call continues.
pub(crate) fn migrate(disk: &dyn FileSystem, dir: &Path) -> Result<(), MigrationError> {
    let (log_path, new_snapshot) = (dir.join(LOG), dir.join(NEW_SNAPSHOT));
    let read_old_log = || Ok(read(disk, &log_path)?.filter(|bytes| files::is_old_log(bytes)));
    let has_new_snapshot = || disk.exists(&new_snapshot).map_err(failed(&new_snapshot));
    if read_old_log()?.is_none() && !has_new_snapshot()? {
        return Ok(());
    }
    let _lock = disk.lock(&dir.join(LOCK), "").map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => MigrationError::Locked { dir: dir.to_owned() },
        _ => failed(dir)(error),
    })?;
    let sync_names = || disk.sync_directory(dir).map_err(failed(dir));
    // Read again: a process may have appended before the lock was taken.
    if let Some(bytes) = read_old_log()? {
        let (snapshot, log) = convert(dir, read(disk, &dir.join(SNAPSHOT))?.as_deref(), &bytes)?;
        if let Some(snapshot) = snapshot {
            write(disk, &new_snapshot, &snapshot)?;
        }
        write(disk, &dir.join(NEW_LOG), &log)?;
        sync_names()?;
        disk.rename(&dir.join(NEW_LOG), &log_path).map_err(failed(&log_path))?;
    }
    // Also after a killed process: the old log must never return beside the new snapshot.
    sync_names()?;
    if has_new_snapshot()? {
        disk.rename(&new_snapshot, &dir.join(SNAPSHOT)).map_err(failed(&new_snapshot))?;
        sync_names()?;
    }
    tracing::info!(dir = %dir.display(), "migrated the topology log of release 13ac6ed");
    Ok(())
}

/// Returns the new snapshot file, unless no entry is committed, and the new log file.
fn convert(
    dir: &Path,
    snapshot: Option<&[u8]>,
    log: &[u8],
) -> Result<(Option<Vec<u8>>, Vec<u8>), MigrationError> {
    let (snapshot_path, log_path) = (dir.join(SNAPSHOT), dir.join(LOG));
    let snapshot = snapshot.map(Snapshot::decode).transpose().map_err(damaged(&snapshot_path))?;
    let Snapshot { mut meta, mut state } = snapshot.unwrap_or_default();
    let Log { mut entries, purged, committed } = Log::decode(log).map_err(damaged(&log_path))?;
    let missing = |index| damaged(&log_path)(format!("entry {index} is missing"));
    let after = |id: Option<files::LogId>| id.map_or(0, |id| id.index.saturating_add(1));
    let first_later = after(meta.last_log_id).max(after(committed)).max(after(purged));
    for index in after(meta.last_log_id)..first_later {
        let Entry { log_id, payload } = entries.remove(&index).ok_or_else(|| missing(index))?;
        meta.last_log_id = Some(log_id);
        match payload {
            Payload::Blank => {}
            Payload::Normal(proposal) => drop(state.apply(&proposal, log_id.leader_id.term)),
            Payload::Membership(voters) => meta.last_membership = StoredMembership::new(Some(log_id), voters),
        }
    }
    let snapshot = meta.last_log_id.map(|_| files::new_snapshot(&meta, &state));
    let snapshot = snapshot.transpose().map_err(damaged(&snapshot_path))?;
    let mut later = Vec::new();
    for (index, Entry { log_id, payload }) in entries.split_off(&first_later) {
        let payload = match payload {
            Payload::Blank => Payload::Blank,
            Payload::Membership(voters) => Payload::Membership(voters),
            Payload::Normal(proposal) => {
                let changes = translate(&mut state, &proposal, log_id.leader_id.term);
                let changes = changes.map_err(damaged(&log_path))?;
                let interrupted = || MigrationError::Interrupted { path: log_path.clone(), index };
                Payload::Normal(Proposal { changes: changes.ok_or_else(interrupted)?, elected: None })
            }
        };
        later.push(Entry { log_id, payload });
    }
    Ok((snapshot, files::new_log(meta.last_log_id, later).map_err(damaged(&log_path))?))
}

/// Applies an entry that may not be committed, and returns present changes with the same effect. `None`: the
/// present rules lead to other members, another ring or other replicas.
fn translate(
    state: &mut State,
    proposal: &Proposal<layout::Change>,
    term: u64,
) -> Result<Option<Vec<Change>>, String> {
    let mut present = state.to_present()?;
    let applied = state.apply(proposal, term);
    let changes: Vec<Change> =
        applied.into_iter().map(|change| change.to_present(state)).collect::<Result<_, _>>()?;
    present.apply(&changes);
    Ok(places_alike(&present, &state.to_present()?).then_some(changes))
}

/// Returns whether two states are equal in all that decides which node holds and serves a key.
fn places_alike(one: &ClusterState, other: &ClusterState) -> bool {
    let alike = one.partitions().zip(other.partitions()).all(|((_, one), (_, other))| {
        (one.term, one.settled, &one.replicas) == (other.term, other.settled, &other.replicas)
    });
    alike && (one.epoch, &one.members, one.basis_hash()) == (other.epoch, &other.members, other.basis_hash())
}

/// Returns the bytes of a file; `None` if it does not exist.
fn read(disk: &dyn FileSystem, path: &Path) -> Result<Option<Vec<u8>>, MigrationError> {
    let file = match disk.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed(path))?,
    };
    let mut bytes = vec![0; file.len().map_err(failed(path))? as usize];
    file.read_exact_at(&mut bytes, 0).map_err(failed(path))?;
    Ok(Some(bytes))
}

/// Creates or overwrites a file, and makes its bytes durable.
fn write(disk: &dyn FileSystem, path: &Path, bytes: &[u8]) -> Result<(), MigrationError> {
    let file = disk.open(path, OpenMode::Create).map_err(failed(path))?;
    file.write_all_at(bytes, 0).and_then(|()| file.sync_all()).map_err(failed(path))
}
