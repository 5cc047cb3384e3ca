//! The state that results from the log's entries, and its snapshots.
//!
//! The state is in memory. The disk holds the last snapshot, from which, with the log, the node rebuilds the
//! state at start. A snapshot replaces its predecessor atomically, and never a newer one. Every state is
//! published as soon as it is applied.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::codec;
use super::error::TopologyError;
use super::files::{self, Kind};
use super::types::{Applied, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::state::ClusterState;

/// Name of the snapshot's file.
pub(super) const SNAPSHOT_NAME: &str = "snapshot";
const SNAPSHOT: Kind = Kind { magic: *b"CKADTSNP", former: Some(*b"CASKSNAP"), version: 1 };

/// The present state, its last applied entry and its membership; cheap to clone.
#[derive(Clone, Default)]
struct View {
    state: Arc<ClusterState>,
    applied: Option<LogId>,
    membership: StoredMembership,
}

/// A snapshot as it is stored and sent.
#[derive(Clone, Serialize, Deserialize)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    /// The encoded [`ClusterState`].
    data: Vec<u8>,
}

impl StoredSnapshot {
    fn view(&self) -> Result<View, String> {
        let state = Arc::new(codec::decode(&self.data)?);
        Ok(View { state, applied: self.meta.last_log_id, membership: self.meta.last_membership.clone() })
    }

    fn to_send(&self) -> Snapshot {
        Snapshot { meta: self.meta.clone(), snapshot: self.data.clone() }
    }
}

/// The state machine. Clones share it.
#[derive(Clone)]
pub(crate) struct StateMachine {
    path: Arc<PathBuf>,
    view: Arc<Mutex<View>>,
    /// The snapshot on disk. Locked while it is written, so that the newest one wins.
    snapshot: Arc<tokio::sync::Mutex<Option<StoredSnapshot>>>,
    published: Arc<watch::Sender<Arc<ClusterState>>>,
}

impl StateMachine {
    /// Returns the index of the first entry that is not applied.
    pub(super) fn next_index(&self) -> u64 {
        self.view.lock().applied.map_or(0, |id| id.index + 1)
    }

    /// Restores the state of the snapshot in `dir`, if it exists. Blocks.
    ///
    /// # Errors
    /// [`TopologyError::Damaged`] if the snapshot's bytes are not those that were written.
    pub(crate) fn open(dir: &Path) -> Result<Self, TopologyError> {
        let path = dir.join(SNAPSHOT_NAME);
        let newer = |_: String| TopologyError::newer(&path, SNAPSHOT.version);
        let snapshot: Option<StoredSnapshot> = match files::read(&path, SNAPSHOT)? {
            Some(body) => Some(codec::decode(&body).map_err(newer)?),
            None => None,
        };
        let view =
            snapshot.as_ref().map(StoredSnapshot::view).transpose().map_err(newer)?.unwrap_or_default();
        let published = Arc::new(watch::Sender::new(Arc::clone(&view.state)));
        Ok(Self {
            path: Arc::new(path),
            view: Arc::new(Mutex::new(view)),
            snapshot: Arc::new(tokio::sync::Mutex::new(snapshot)),
            published,
        })
    }

    /// Returns a receiver of the newest applied state.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.published.subscribe()
    }

    fn publish(&self, state: &Arc<ClusterState>) {
        self.published.send_if_modified(|present| {
            // Every change of a state increments its epoch. A comparison of all partitions would cost more
            // than most entries.
            let changed = present.epoch != state.epoch;
            *present = Arc::clone(state);
            changed
        });
    }

    /// Stores `new` as the snapshot, unless the present one is newer; returns the one that is then stored.
    async fn keep(&self, new: StoredSnapshot) -> io::Result<StoredSnapshot> {
        let mut present = self.snapshot.lock().await;
        if let Some(present) = present.as_ref()
            && present.meta.last_log_id > new.meta.last_log_id
        {
            return Ok(present.clone());
        }
        let body = codec::encode(&new).map_err(io::Error::other)?;
        let path = Arc::clone(&self.path);
        tokio::task::spawn_blocking(move || files::replace(&path, SNAPSHOT, &body)).await??;
        Ok(present.insert(new).clone())
    }

    /// Applies the entries, publishes the state after the last one, and returns the result of each.
    pub(super) fn apply_all(&self, entries: impl IntoIterator<Item = Entry>) -> Vec<Applied> {
        let mut view = self.view.lock();
        let mut results = Vec::new();
        for entry in entries {
            view.applied = Some(entry.log_id);
            let verdicts = match entry.payload {
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Normal(proposal) => {
                    proposal.apply(entry.log_id.leader_id.term, Arc::make_mut(&mut view.state))
                }
                EntryPayload::Membership(membership) => {
                    view.membership = StoredMembership::new(Some(entry.log_id), membership);
                    Vec::new()
                }
            };
            results.push(Applied { epoch: view.state.epoch, verdicts });
        }
        self.publish(&view.state);
        results
    }
}

/// Builds a snapshot of its view.
pub(crate) struct SnapshotBuilder {
    machine: StateMachine,
    view: View,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let View { state, applied, membership } = &self.view;
        let data = codec::encode(state.as_ref()).map_err(io::Error::other)?;
        let meta = SnapshotMeta { last_log_id: *applied, last_membership: membership.clone() };
        Ok(self.machine.keep(StoredSnapshot { meta, data }).await?.to_send())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let view = self.view.lock();
        Ok((view.applied, view.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let (entries, responders): (Vec<Entry>, Vec<_>) = entries.try_collect().await?;
        for (applied, responder) in self.apply_all(entries).into_iter().zip(responders) {
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { machine: self.clone(), view: self.view.lock().clone() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Vec<u8>) -> io::Result<()> {
        let received = StoredSnapshot { meta: meta.clone(), data };
        let view = received.view().map_err(io::Error::other)?;
        self.keep(received).await?;
        let mut present = self.view.lock();
        *present = view;
        self.publish(&present.state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshot.lock().await.as_ref().map(StoredSnapshot::to_send))
    }
}
