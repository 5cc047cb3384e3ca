//! Calls to a replica during a transfer: its digest, and the keys and contents of its records.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{CallError, Class, wire};
use caskade_cluster::state::{ClusterState, OlderGeneration};
use caskade_engine::cold::Loaded;
use caskade_engine::spaces::{Space, space_of};
use caskade_engine::{ReadError, Record};
use caskade_kv::Effect;
use tokio::sync::oneshot;

use super::lacking::Lacking;
use crate::cells::receive::keys_at;
use crate::cells::{Cells, PrimaryState};
use crate::message::{
    Bulk, BulkAction, BulkAnswer, MESSAGE_BYTES_MAX, ReplicationFrame, read_replication_answer,
};
use crate::partition::{AssignedFollower, DataBug, PrimaryEvent, Rejection, record, version};
use crate::shared::Shared;

/// Positions whose keys one message requests.
pub(crate) const POSITIONS_PER_ASK: usize = 64;
/// Positions whose former records one message requests. Each search reads all hints of the partition.
const POSITIONS_PER_SEARCH: usize = 4096;
/// Upper bound of the comparisons of the lists before the copy starts again.
pub(super) const ROUNDS_MAX: usize = 8;
/// Pause before a failed copy is retried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Interval of the checks whether the limit of bytes in flight allows further writes.
pub(super) const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// Time limit for a peer's answer to one bulk message. Then the copy begins again, after a pause.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Reason why a copy ended early; it starts again while it is due.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CopyError {
    #[error("this node is no longer the primary of that term, or the replica is no longer its follower")]
    Void,
    #[error("the replica did not answer: {0}")]
    Unreachable(String),
    #[error("the replica refused: {0}")]
    Refused(String),
    #[error("this node cannot read a record that must be copied: {0}")]
    Damaged(String),
    #[error("this node has no file descriptor left: {0}")]
    NoDescriptor(String),
    #[error("this node cannot read its history: {0}")]
    History(String),
    #[error("the copies still differ after {ROUNDS_MAX} rounds")]
    Differ,
    #[error("the store of this node was found damaged: its state of a key may not be the newest")]
    Lost,
    #[error("the copy would take the room that clients need")]
    NoRoom,
    #[error("the plan is paused")]
    Paused,
    #[error("the copies differ in more records than one write can carry")]
    TooMuch,
    #[error("an in-sync replica must be reconciled first")]
    Unreconciled,
    #[error("the replica lacks a large share of the partition, which a pass over the files may send")]
    Deferred(Box<(Transfer, Lacking)>),
}

impl From<ReadError> for CopyError {
    fn from(error: ReadError) -> Self {
        let text = error.to_string();
        if error.is_no_descriptor() { Self::NoDescriptor(text) } else { Self::Damaged(text) }
    }
}

/// Records sent for one copy, in all attempts together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

impl std::ops::AddAssign for Sent {
    fn add_assign(&mut self, more: Self) {
        self.keys += more.keys;
        self.bytes += more.bytes;
    }
}

/// Digests of the two copies after the same write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Compared {
    pub(crate) mine: u64,
    pub(crate) theirs: u64,
}

/// One attempt to make a replica equal to this primary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) partition: Partition,
    pub(crate) term: Term,
    /// The replica's node.
    pub(crate) node: NodeId,
    /// Epoch in which the copy was assigned to the replica.
    assigned: Epoch,
    /// Session number, by which a clean mark closes the transfer.
    session: u64,
    /// The records that only the replica may have, until they are merged.
    pub(super) unmerged: Option<OlderGeneration>,
}

impl Transfer {
    /// Names a copy that need not follow this node, for calls that store no present records.
    pub(crate) fn beside(
        state: &ClusterState,
        partition: Partition,
        term: Term,
        node: NodeId,
    ) -> Result<Self, CopyError> {
        let replica =
            state.partition(partition).and_then(|entry| entry.replica(node)).ok_or(CopyError::Void)?;
        Ok(Self { partition, term, node, assigned: replica.assigned, session: 0, unmerged: None })
    }
}

/// Makes the calls of this node's transfers.
#[derive(Clone)]
pub(crate) struct Transfers {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
}

impl Transfers {
    /// Creates the caller of a node.
    pub(crate) fn new(cells: &Arc<Cells>) -> Self {
        Self { shared: Arc::clone(&cells.shared), cells: Arc::clone(cells) }
    }

    /// Starts a transfer from this primary to a follower.
    pub(crate) fn begin(
        &self,
        partition: Partition,
        term: Term,
        node: NodeId,
    ) -> Result<Transfer, CopyError> {
        // A clean mark closes transfers of earlier sessions, so late messages of an abandoned one are void.
        let begun = self.cells.with_primary(partition, term, |primary| {
            let AssignedFollower { assigned, unmerged, .. } = *primary.copy_on(node)?;
            Some(Transfer { partition, term, node, assigned, session: primary.next_session(), unmerged })
        });
        begun.flatten().ok_or(CopyError::Void)
    }

    /// Returns the digests of this primary's copy and of a follower's, both after the same write.
    pub(crate) async fn compare_digests(
        &self,
        partition: Partition,
        term: Term,
        node: NodeId,
    ) -> Result<Compared, CopyError> {
        // Both digests are requested under the lock, so that the frame has its place in the order of the
        // writes.
        let asked = self.cells.with_primary(partition, term, |primary| {
            let place = primary.place(node)?;
            let (waiter, mine) = oneshot::channel();
            primary.digest_after_last(waiter);
            let frame = ReplicationFrame::digest(self.cells.position(partition, primary, place));
            Some((mine, self.shared.peers.call(node, Class::Replication, frame), place.session))
        });
        let Some(Some((mine, theirs, session))) = asked else {
            return Err(CopyError::Void);
        };
        // The frame takes the way of a write, so it gets the same time.
        let patience_ms = self.shared.limits.replica_timeout_ms + self.shared.disk_waits.waited().recently_ms;
        let body =
            self.answer_to(theirs, (partition, term, node), Duration::from_millis(patience_ms)).await?;
        let (answer, disk) = read_replication_answer(body);
        if let Some(disk) = disk {
            self.shared.disks.note(node, disk);
        }
        let theirs = match answer {
            Ok(Some(digest)) => digest,
            Ok(None) => return Err(CopyError::Refused("its answer has no digest".into())),
            Err(rejection) => {
                if rejection == Rejection::Gap {
                    let event = PrimaryEvent::GapBeforeDigest { node, session };
                    self.cells.with_primary(partition, term, |primary| primary.on_event(event));
                }
                return Err(CopyError::Refused(format!("{rejection:?}")));
            }
        };
        let mine = await_digest(mine).await?;
        tracing::trace!(partition, %node, mine, theirs, "compared digests");
        Ok(Compared { mine, theirs })
    }

    /// Waits until all writes that are ordered now are durable on every copy that must have them.
    pub(super) async fn published(&self, partition: Partition, term: Term) -> Result<(), CopyError> {
        let (waiter, digest) = oneshot::channel();
        let ordered = self.cells.with_primary(partition, term, |primary| primary.digest_after_last(waiter));
        ordered.ok_or(CopyError::Void)?;
        await_digest(digest).await.map(drop)
    }

    /// Makes the records that this node has taken from other copies durable, whatever its `sync` is.
    pub(crate) async fn sync_taken(&self) -> Result<(), CopyError> {
        match self.shared.sync_store().await {
            true => Ok(()),
            false => Err(CopyError::Refused("this store failed to sync".to_owned())),
        }
    }

    /// Fetches the replica's records at the first of these positions; also returns the number of those
    /// positions.
    pub(crate) async fn records(
        &self,
        transfer: Transfer,
        positions: &[u64],
    ) -> Result<(Vec<Record>, usize), CopyError> {
        match self.bulk(transfer, BulkAction::Records(positions.to_vec())).await? {
            BulkAnswer::Records { records, positions } if positions > 0 => Ok((records, positions as usize)),
            other => Err(unexpected(&other)),
        }
    }

    /// Fetches the newest records up to a version that the replica's files have at these ascending positions.
    pub(crate) async fn newest_up_to(
        &self,
        transfer: Transfer,
        up_to: u64,
        mut left: &[u64],
    ) -> Result<Vec<Record>, CopyError> {
        let mut found = Vec::new();
        while !left.is_empty() {
            let positions = left[..left.len().min(POSITIONS_PER_SEARCH)].to_vec();
            match self.bulk(transfer, BulkAction::Former { up_to, positions }).await? {
                BulkAnswer::Records { records, positions } if positions > 0 => {
                    found.extend(records);
                    left = left.get(positions as usize..).unwrap_or_default();
                }
                other => return Err(unexpected(&other)),
            }
        }
        Ok(found)
    }

    /// Fetches the keys of the replica's records at these positions.
    pub(crate) async fn keys_of(
        &self,
        transfer: Transfer,
        positions: &[u64],
    ) -> Result<Vec<Bytes>, CopyError> {
        let mut keys = Vec::with_capacity(positions.len());
        for positions in positions.chunks(POSITIONS_PER_ASK) {
            match self.bulk(transfer, BulkAction::Keys(positions.to_vec())).await? {
                BulkAnswer::Keys(found) => keys.extend(found),
                other => return Err(unexpected(&other)),
            }
        }
        Ok(keys)
    }

    /// Reads the keys of this node's own records at these positions.
    pub(crate) async fn own_keys(
        &self,
        partition: Partition,
        positions: &[u64],
    ) -> Result<Vec<Bytes>, CopyError> {
        let mut keys = Vec::with_capacity(positions.len());
        for positions in positions.chunks(POSITIONS_PER_ASK) {
            if !keys.is_empty() {
                tokio::task::yield_now().await;
            }
            let (engine, positions) = (self.shared.engine.clone(), positions.to_vec());
            let found = self.shared.readers.read(move || keys_at(&engine, partition, &positions)).await;
            keys.extend(found?);
        }
        Ok(keys)
    }

    /// Brings the records of these keys into the page cache, so that the partition's lock is not held while
    /// they come from disk.
    pub(super) async fn warm(&self, keys: &[Bytes]) {
        let engine = self.shared.engine.clone();
        let cold: Vec<Bytes> = keys.iter().filter(|key| engine.is_cold(key)).cloned().collect();
        if !cold.is_empty() {
            // One by one, because their values together have no bound.
            let load = move |key: Bytes| engine.load_to_cache([&key[..]], &mut Loaded::default());
            self.shared.readers.run(move || cold.into_iter().for_each(load)).await;
        }
    }

    /// Returns this primary's newest record of a key, pending or published; a tombstone if there is none.
    pub(crate) fn newest_state(&self, primary: &PrimaryState, key: &Bytes) -> Result<Record, CopyError> {
        Ok(self.newest_record(primary, key)?.unwrap_or_else(|| record(key.clone(), Effect::Remove)))
    }

    /// Returns this primary's newest record of a key, pending or published.
    pub(crate) fn newest_record(
        &self,
        primary: &PrimaryState,
        key: &Bytes,
    ) -> Result<Option<Record>, CopyError> {
        if let Some(pending) = primary.newest_pending(key) {
            return Ok(Some(pending.clone()));
        }
        Ok(self.shared.engine.read(key)?)
    }

    /// Orders records that make copies equal, as one write. It has the same time in every history, because
    /// an heir claims nothing before a version whose time differs from its source's.
    pub(super) fn order(&self, primary: &mut PrimaryState, mut records: Vec<Record>) {
        if planted(Mutation::PointerToVersion) {
            // The checksum in a pointer covers the content, so a version there has the same effect.
            let version = version(primary.term(), primary.last() + 1).to_be_bytes();
            for page in records.iter_mut().filter(|record| space_of(&record.key) == Space::Pages) {
                page.value = page.value.take().map(|value| [&value[..], &version].concat().into());
            }
        }
        primary.order(records, self.shared.host.monotonic_ms(), self.shared.history_time_ms(), None);
    }

    /// Sends a bulk message and returns the replica's answer.
    pub(crate) async fn bulk(&self, transfer: Transfer, action: BulkAction) -> Result<BulkAnswer, CopyError> {
        let Transfer { partition, term, node, assigned, session, .. } = transfer;
        let body = Bulk { partition, term, assigned, session, action }.encode();
        let call = self.shared.peers.call(node, Class::Bulk, body);
        let body = self.answer_to(call, (partition, term, node), ANSWER_TIMEOUT).await?;
        wire::decode::<BulkAnswer, MESSAGE_BYTES_MAX>(&body)
            .map_err(|error| CopyError::Refused(format!("its answer cannot be decoded: {error}")))
    }

    /// Waits for a replica's answer. After `patience` it takes the replica out, if a recovery and so all
    /// clients of the partition wait for it (rule R8).
    async fn answer_to(
        &self,
        call: impl Future<Output = Result<Bytes, CallError>>,
        (partition, term, node): (Partition, Term, NodeId),
        patience: Duration,
    ) -> Result<Bytes, CopyError> {
        let suspend = |primary: &mut PrimaryState| {
            !DataBug::RecoveryAwaitsSlowFollower.is_planted() && primary.suspend_unreconciled(node)
        };
        let mut call = pin!(call);
        let answer = match tokio::time::timeout(patience, &mut call).await {
            Err(_) if self.cells.with_primary(partition, term, suspend) == Some(true) => {
                return Err(unanswered(patience));
            }
            Err(_) => tokio::time::timeout(ANSWER_TIMEOUT.saturating_sub(patience), call).await,
            answered => answered,
        };
        answer.map_err(|_| unanswered(ANSWER_TIMEOUT))?.map_err(|error| unreachable(&error))
    }
}

async fn await_digest(digest: oneshot::Receiver<u64>) -> Result<u64, CopyError> {
    let digest = tokio::time::timeout(ANSWER_TIMEOUT, digest).await;
    digest.map_err(|_| unanswered(ANSWER_TIMEOUT))?.map_err(|_| CopyError::Void)
}

fn unanswered(waited: Duration) -> CopyError {
    CopyError::Unreachable(format!("no answer within {} s", waited.as_secs()))
}

fn unreachable(error: &CallError) -> CopyError {
    CopyError::Unreachable(format!("{error:?}"))
}

pub(crate) fn unexpected(answer: &BulkAnswer) -> CopyError {
    match answer {
        BulkAnswer::Refused(reason) => CopyError::Refused(reason.clone()),
        _ => CopyError::Refused("its answer does not match the request".into()),
    }
}
