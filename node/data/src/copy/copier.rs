//! Makes the copies that the committed state asks of this node, the primary of their partitions, and proposes
//! that suspended replicas return.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_api::backlog::{Backlog, Job};
use caskade_api::pressure::MemoryState;
use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_cluster::state::{
    Change, ClusterState, PartitionState, PrimaryRef, Replica, ReplicaRef, ReplicaRole,
};
use parking_lot::Mutex;

use super::bequest::Bequest;
use super::file_pass::Outcome;
use super::gather::Gatherings;
use super::permits::Permits;
use super::reconciler::Reconciler;
use super::transfer::{Compared, CopyError, RETRY_PAUSE, Sent, Transfers, unexpected};
use crate::cells::Cells;
use crate::maintenance::tasks::TaskBoard;
use crate::message::{BulkAction, BulkAnswer};
use crate::partition::DataBug;
use crate::shared::{RESUME_PAUSE_MS, Shared};

/// Upper bound of the passes over the data files in which one copy takes part; it reads the rest by position.
const PASSES_MAX: u32 = 4;
/// Time limit for the commit of a proposal, after which it is proposed again.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause before a copy is retried that failed because a record is damaged on this node.
const DAMAGED_PAUSE: Duration = Duration::from_secs(10);
/// Interval at which a copy asks again for room.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(3);
/// Interval at which a paused copy checks whether it may continue; progress wakes it earlier.
const PAUSED_PAUSE: Duration = Duration::from_secs(1);

/// A copy that the committed state asks for: it makes a replica equal to this primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct DueCopy {
    pub(super) partition: Partition,
    term: Term,
    /// The replica's node.
    node: NodeId,
    syncing_since: Epoch,
}

/// Makes the copies that the committed state asks of this node.
pub(crate) struct Copier {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
    pub(super) reconciler: Arc<Reconciler>,
    pub(super) tasks: Arc<TaskBoard>,
    /// Copies that run, so that none is started twice.
    running: Mutex<HashSet<DueCopy>>,
    permits: Permits,
    pub(super) gatherings: Gatherings,
    /// Time since which one of the running copies restores redundancy.
    restoring_since_ms: Mutex<Option<u64>>,
    /// Replicas that are away although their nodes are up, of partitions this node is primary of, with the
    /// time since when.
    away_since: Mutex<HashMap<(Partition, NodeId), u64>>,
}

impl Copier {
    /// Creates the copier of a node that copies nothing yet.
    pub(crate) fn new(cells: &Arc<Cells>, reconciler: &Arc<Reconciler>, tasks: &Arc<TaskBoard>) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            reconciler: Arc::clone(reconciler),
            tasks: Arc::clone(tasks),
            running: Mutex::default(),
            permits: Permits::new(),
            gatherings: Gatherings::default(),
            restoring_since_ms: Mutex::default(),
            away_since: Mutex::default(),
        })
    }

    /// Starts the copies that this node must make by the committed state.
    pub(crate) fn schedule_copies(self: &Arc<Self>) {
        let state = self.shared.state();
        state.partitions().for_each(|(partition, entry)| self.schedule_copies_of(&state, partition, entry));
    }

    /// Starts those of one partition.
    pub(crate) fn schedule_copies_of(
        self: &Arc<Self>,
        state: &ClusterState,
        partition: Partition,
        entry: &PartitionState,
    ) {
        // A damaged copy must not be a source.
        if entry.primary() != Some(self.shared.node) || self.shared.damage.is_in(partition) {
            return;
        }
        let syncing = entry.replicas.iter().filter(|replica| replica.role == ReplicaRole::Syncing);
        // A stand-in for a node that is away only briefly gets no copy of older records.
        for replica in syncing.filter(|replica| !replica.is_waiting_stand_in()) {
            let Replica { node, syncing_since, .. } = *replica;
            let copy = DueCopy { partition, term: entry.term, node, syncing_since };
            let due = state.is_up(node) && self.is_source(partition, entry.term);
            if due && self.running.lock().insert(copy) {
                let stats = self.shared.engine.partition_stats(partition);
                let (kind, cause) = why_copied(state, replica);
                self.tasks.add(node, kind, &cause, stats.live_keys, stats.live_bytes);
                self.shared.host.spawn(Arc::clone(self).copy(copy));
            }
        }
    }

    /// Returns whether this node is the partition's primary, and its copy does not lack the last writes.
    fn is_source(&self, partition: Partition, term: Term) -> bool {
        self.cells.with_primary(partition, term, |primary| !primary.lacks_tail()) == Some(true)
    }

    /// Returns whether the committed state still asks for the copy.
    pub(super) fn is_due(&self, copy: DueCopy) -> bool {
        let DueCopy { partition, term, node, syncing_since } = copy;
        let due = self.cells.with_primary(partition, term, |primary| {
            let replica = primary.copy_on(node)?;
            Some(replica.name.syncing_since == syncing_since && !replica.in_sync)
        });
        due.flatten() == Some(true)
    }

    async fn copy(self: Arc<Self>, copy: DueCopy) {
        let DueCopy { partition, node, .. } = copy;
        let (mut sent, mut bequest) = (Sent::default(), Bequest::default());
        let mut passes_left = PASSES_MAX;
        // Kept between attempts: the first ones often fail, because the replica's node has an older state.
        let mut undecided = None;
        while self.is_due(copy) {
            if self.must_wait(copy) {
                undecided = None;
                // Waits without a permit, so that a paused plan does not block the copies of a returned node.
                self.shared.progress.wait_until(PAUSED_PAUSE, || !self.must_wait(copy)).await;
                continue;
            }
            if passes_left > 0 && undecided.is_none() {
                undecided = Some(self.gatherings.expect());
            }
            let result = self.attempt(copy, &mut sent, &mut bequest, passes_left).await;
            if matches!(
                result,
                Ok(_) | Err(CopyError::Deferred(_) | CopyError::Damaged(_) | CopyError::NoRoom)
            ) {
                undecided = None;
            }
            match result {
                Ok(digests) => self.propose_caught_up(copy, digests, sent).await,
                Err(CopyError::Paused) => {}
                Err(CopyError::NoRoom) => tokio::time::sleep(NO_ROOM_PAUSE).await,
                Err(CopyError::Deferred(deferred)) => {
                    let (transfer, lacking) = *deferred;
                    let (outcome, stored) = self.join_pass(copy, transfer, lacking).await;
                    sent += stored;
                    match outcome {
                        Outcome::Passed => passes_left -= 1,
                        Outcome::ByPosition => passes_left = 0,
                        Outcome::Ended(CopyError::Paused) => {}
                        Outcome::Ended(error) => {
                            tracing::debug!(partition, %node, %error, "a copy has left its pass early");
                            passes_left -= 1;
                        }
                    }
                }
                Err(error @ CopyError::Damaged(_)) => {
                    tracing::error!(partition, %node, %error, "cannot copy this partition: a record is \
                        damaged on this node; no data was changed; overwrite or delete the damaged keys (the \
                        copy is retried every 10 s)");
                    tokio::time::sleep(DAMAGED_PAUSE).await;
                }
                Err(error) => {
                    tracing::debug!(partition, %node, %error, "a copy failed; it is retried while it is due");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
        drop(undecided);
        self.tasks.finish(node);
        self.running.lock().remove(&copy);
        // If the copy became void, the committed state may ask for another one.
        let state = self.shared.state();
        if let Some(entry) = state.partition(partition) {
            self.schedule_copies_of(&state, partition, entry);
        }
    }

    /// Makes the replica equal and passes the history on, with a permit.
    async fn attempt(
        &self,
        copy: DueCopy,
        sent: &mut Sent,
        bequest: &mut Bequest,
        passes_left: u32,
    ) -> Result<Compared, CopyError> {
        let DueCopy { partition, term, node, .. } = copy;
        self.reserve(copy).await?;
        let pace = &self.reconciler.pace;
        // A first attempt sends at most a small share, and the pass begins only after all such attempts.
        let is_quick = pace.is_free() || passes_left == PASSES_MAX && pace.suits_passes();
        let mut permit = self.permits.take(is_quick).await;
        let may_defer = passes_left > 0 && pace.suits_passes();
        let digests = self.reconciler.catch_up_or_defer(partition, term, node, sent, may_defer).await?;
        if self.shared.engine.keeps_history() && pace.suits_passes() {
            drop(permit);
            permit = self.permits.take_in_order(&self.shared.host, partition, pace.is_free()).await;
        }
        // Before the flip: after it the copies that have the history may be released.
        self.reconciler.bequeath(partition, term, node, bequest, permit).await?;
        Ok(digests)
    }

    /// Asks for the room of a copy. One that returns brings deletions too, so it asks only a node whose
    /// memory is critical, and only for the keys that it adds.
    async fn reserve(&self, copy: DueCopy) -> Result<(), CopyError> {
        let DueCopy { partition, term, node, .. } = copy;
        let state = self.shared.state();
        let stats = self.shared.engine.partition_stats(partition);
        let replica = state.partition(partition).and_then(|entry| entry.replica(node));
        let is_new = replica.is_some_and(|it| {
            it.unmerged.is_none() && (it.assigned == it.syncing_since || it.stand_in.is_some())
        });
        if !is_new && !self.is_critical(copy) || stats.live_keys == 0 {
            return Ok(());
        }
        let transfers = Transfers::new(&self.cells);
        let bytes = if is_new { stats.live_bytes } else { 0 };
        let asked = BulkAction::Reserve { bytes, records: stats.live_keys };
        match transfers.bulk(transfers.begin(partition, term, node)?, asked).await? {
            BulkAnswer::Stored => Ok(()),
            BulkAnswer::NoRoom => Err(CopyError::NoRoom),
            other => Err(unexpected(&other)),
        }
    }

    /// Notes the backlog of the copies. Its age grows only while they restore redundancy or make no progress,
    /// because a rebalance may take any time.
    pub(crate) fn note_backlog(&self) {
        let partitions = Vec::from_iter(self.running.lock().iter().map(|copy| copy.partition));
        let restores = partitions.iter().any(|partition| self.reconciler.pace.restores(*partition));
        let now_ms = self.shared.host.monotonic_ms();
        let mut since_ms = self.restoring_since_ms.lock();
        *since_ms = restores.then(|| since_ms.unwrap_or(now_ms));
        let restoring_ms = since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        let (bytes_left, stalled) = self.tasks.state_of_copies();
        // The tasks also count the unsent bytes of finished partitions, which a returned node had already.
        let bytes_of = |partition: &Partition| self.shared.engine.partition_stats(*partition).live_bytes;
        let amount = bytes_left.min(partitions.iter().map(bytes_of).sum());
        let age_ms = restoring_ms.max(stalled.as_millis() as u64);
        self.shared.backlogs.note(Job::Copies, Backlog { amount, age_ms });
    }

    /// Returns whether the node of a copy has so little memory that each copy must ask for room.
    pub(super) fn is_critical(&self, copy: DueCopy) -> bool {
        self.shared.memory.of(copy.node) == MemoryState::Critical
    }

    /// Returns whether the copy is paused, or the disk of its node has no room for it.
    pub(super) fn must_wait(&self, copy: DueCopy) -> bool {
        let DueCopy { partition, node, .. } = copy;
        let disks = &self.shared.disks;
        self.reconciler.pace.is_paused(partition, node)
            || disks.takes_no_copy(&self.shared.state(), partition, node)
    }

    async fn propose_caught_up(&self, copy: DueCopy, digests: Compared, sent: Sent) {
        let DueCopy { partition, term, node, syncing_since } = copy;
        let state = self.shared.state();
        let incarnation_of = |node| state.members.get(&node).map(|m| m.announcement.incarnation);
        let (Some(own), Some(incarnation)) = (incarnation_of(self.shared.node), incarnation_of(node)) else {
            return;
        };
        let (source_digest, target_digest) = (digests.mine, digests.theirs);
        tracing::debug!(
            partition,
            %node,
            source_digest = format!("{source_digest:016x}"),
            target_digest = format!("{target_digest:016x}"),
            "a copy is complete: its digest equals the primary's"
        );
        self.shared.propose(Change::CaughtUp {
            primary: PrimaryRef { partition, term, incarnation: own },
            replica: ReplicaRef { node, incarnation, syncing_since },
            source_digest,
            target_digest,
            sent_keys: sent.keys,
            sent_bytes: sent.bytes,
            collected: self.shared.engine.collected(partition),
        });
        self.shared.progress.wait_until(COMMIT_TIMEOUT, || !self.is_due(copy)).await;
    }

    /// Proposes to resume suspended replicas that have been away for `RESUME_PAUSE_MS` while their nodes were
    /// up, unless their nodes lack room or are on probation. Outdated ones resume at once. So do those that
    /// writes need, even without room: only deletions can free it.
    pub(crate) fn resume_replicas(&self) {
        let (now, state) = (self.shared.host.monotonic_ms(), self.shared.state());
        let mut away_since = self.away_since.lock();
        let mut seen = HashMap::new();
        let full_witnesses = self.shared.full_witnesses(&state);
        for (partition, entry) in state.partitions() {
            if entry.primary() != Some(self.shared.node) {
                continue;
            }
            let away = entry.replicas.iter().filter(|replica| replica.role == ReplicaRole::Away);
            for replica in away.filter(|replica| state.is_up(replica.node)) {
                let Some(member) = state.member(replica.node) else {
                    continue;
                };
                let since = away_since.get(&(partition, replica.node)).copied().unwrap_or(now);
                seen.insert((partition, replica.node), since);
                // A pending write may be the one that has found no room there.
                let is_needed = self
                    .cells
                    .with_primary(partition, entry.term, |it| it.lacks_followers() && it.pending_len() == 0)
                    == Some(true)
                    && !DataBug::FullFollowerStaysOut.is_planted();
                let is_full =
                    self.shared.disks.awaits_room(replica.node) || full_witnesses.contains(&replica.node);
                let is_kept_out =
                    is_full && !is_needed || self.shared.probations.lock().keeps_out(replica.node);
                // An outdated copy was not slow. Resuming empties it, and a damaged copy could not fill it.
                let is_due = match replica.is_outdated() {
                    true => !self.shared.damage.is_in(partition),
                    false => is_needed || now >= since + RESUME_PAUSE_MS,
                };
                if is_due && !is_kept_out {
                    self.shared.propose(Change::ResumeReplica {
                        partition,
                        replica: ReplicaRef {
                            node: replica.node,
                            incarnation: member.announcement.incarnation,
                            syncing_since: replica.syncing_since,
                        },
                    });
                }
            }
        }
        *away_since = seen;
    }
}

/// Returns the kind of a copy's task, and the text of its cause.
fn why_copied(state: &ClusterState, replica: &Replica) -> (&'static str, String) {
    if let Some(stand_in) = replica.stand_in {
        return ("rebuild", format!("node {} is away", state.name_of(stand_in.of)));
    }
    match &state.plans.running {
        Some(plan) if replica.assigned == replica.syncing_since => ("migration", plan.cause.clone()),
        _ if replica.assigned == replica.syncing_since => {
            ("migration", format!("node {} returned", state.name_of(replica.node)))
        }
        _ => ("return", format!("node {} returned", state.name_of(replica.node))),
    }
}
