//! Passes the history of a partition on to a replica whose present records equal the primary's.
//!
//! The primary offers its versions part by part, sends the former records that the replica lacks, and at last
//! names the time since which the replica's history is complete ([`caskade_engine::inheritance`]). Writes
//! continue meanwhile: the replica receives them itself. Invariant: a history never keeps a copy from
//! becoming in-sync. After [`FAILURES_MAX`] failures the replica's history begins at its flip.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Epoch, NodeId, Partition, Term};
use caskade_cluster::state::ReplicaRole;
use caskade_engine::inheritance::{Extent, FormerRecord, Missing, MissingStep, Offered, Start};
use caskade_engine::{ReadError, Version};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::reconciler::Reconciler;
use super::transfer::{CopyError, RETRY_PAUSE, Transfer, unexpected};
use crate::message::{BULK_BYTES, BulkAction, BulkAnswer, InheritStep};
use crate::partition::{Phase, version};

/// Failed attempts after which a copy continues without the history.
const FAILURES_MAX: u32 = 5;
/// Upper bound of the versions of one offer.
const OFFERED_MAX: usize = 128 << 10;
/// Upper bound of the comparisons of one offer. Then the attempt fails.
const COMPARISONS_MAX: u32 = 64;
/// Upper bound of the time for which a hand-over waits for the histories of in-sync followers.
const HEIRS_WAIT_MAX: Duration = Duration::from_secs(30);
/// Bytes that an offered version counts in the rate of copies.
const OFFERED_BYTES: u64 = 4;

/// Progress of the attempts to pass a history on to one copy.
#[derive(Debug, Default)]
pub(super) struct Bequest {
    failures: u32,
    is_done: bool,
}

/// The histories that are passed on to in-sync followers.
pub(super) struct LaterBequests {
    /// Permit of the one that runs.
    turn: Semaphore,
    /// Number of those that wait or run, by partition.
    pending: Mutex<BTreeMap<Partition, u32>>,
}

impl LaterBequests {
    pub(super) fn new() -> Self {
        Self { turn: Semaphore::new(1), pending: Mutex::default() }
    }

    fn finish(&self, partition: Partition) {
        let mut pending = self.pending.lock();
        if let Some(count) = pending.remove(&partition).filter(|count| *count > 1) {
            pending.insert(partition, count - 1);
        }
    }
}

impl Reconciler {
    /// Passes the history on to a follower, if both nodes keep one.
    ///
    /// # Errors
    /// The attempt has failed, and is to be repeated.
    pub(super) async fn bequeath(
        &self,
        partition: Partition,
        term: Term,
        node: NodeId,
        bequest: &mut Bequest,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<(), CopyError> {
        let state = self.shared.state();
        let can_inherit = !state.is_of_another_branch(node, partition);
        let since_ms =
            self.look_back.complete_since_ms(partition).filter(|_| can_inherit && !bequest.is_done);
        let Some(since_ms) = since_ms else { return Ok(()) };
        match self.pass_history(self.transfers.begin(partition, term, node)?, since_ms, None, permit).await {
            Ok(()) => {}
            Err(error @ (CopyError::Paused | CopyError::Void)) => return Err(error),
            Err(error) if bequest.failures + 1 < FAILURES_MAX => {
                bequest.failures += 1;
                return Err(error);
            }
            Err(error) => {
                tracing::warn!(partition, %node, %error, "cannot pass the history of this partition \
                    on; no present data is affected; the other copy can set keys back only to later times");
            }
        }
        bequest.is_done = true;
        Ok(())
    }

    /// Passes the history on to an in-sync follower after a failover, while this node serves. Either copy may
    /// have writes of the former primary that the other one lacks.
    pub(crate) fn bequeath_later(self: &Arc<Self>, partition: Partition, term: Term, node: NodeId) {
        if self.look_back.limits().keep_ms == 0 {
            return;
        }
        *self.later.pending.lock().entry(partition).or_default() += 1;
        let reconciler = Arc::clone(self);
        self.shared.host.spawn(async move {
            let _permit = reconciler.later.turn.acquire().await;
            let mut bequest = Bequest::default();
            while let Err(error) = reconciler.bequeath(partition, term, node, &mut bequest, None).await
                && !matches!(error, CopyError::Paused | CopyError::Void)
            {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            reconciler.later.finish(partition);
            reconciler.shared.progress.note();
        });
    }

    /// Waits for a bounded time until the in-sync followers have inherited after a failover. A hand-over
    /// would end that, and could make a copy the primary whose history begins now.
    pub(crate) async fn wait_for_heirs(&self, partition: Partition, term: Term) {
        if !self.shared.engine.keeps_history() {
            return;
        }
        let is_done = || {
            let phase = self.cells.with_primary(partition, term, |primary| primary.phase());
            let is_pending = || self.later.pending.lock().contains_key(&partition);
            phase.is_none_or(|phase| phase != Phase::Recovering && !is_pending())
        };
        self.shared.progress.wait_until(HEIRS_WAIT_MAX, is_done).await;
    }

    /// Makes an in-sync follower that has other writes than this primary give up its claim to the past.
    pub(super) async fn doubt_history(&self, transfer: Transfer) -> Result<(), CopyError> {
        if !self.shared.engine.keeps_history() {
            return Ok(());
        }
        self.store(transfer, InheritStep::Doubt).await
    }

    /// Passes the history on. If the heir is the primary, `of_primary` takes the place of
    /// [`Self::newest_version`].
    pub(super) async fn pass_history(
        &self,
        transfer: Transfer,
        own_ms: u64,
        of_primary: Option<(Version, Epoch)>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<(), CopyError> {
        let (from_ms, store_ms) = match self.step(transfer, InheritStep::Begin).await? {
            BulkAnswer::KeepsHistory { from_ms, store_ms } => (from_ms, store_ms),
            BulkAnswer::KeepsNoHistory => {
                self.look_back.report_without_history(transfer.node);
                return Ok(());
            }
            other => return Err(unexpected(&other)),
        };
        // After the answer: the replica stores all newer writes with their times.
        let (up_to, syncing_since) = of_primary.map_or_else(|| self.newest_version(transfer), Ok)?;
        if of_primary.is_none() {
            self.transfers.published(transfer.partition, transfer.term).await?;
        }
        let extent = Extent { since_ms: own_ms.max(from_ms), up_to };
        let (mut next, mut since_ms) = (Some(Start::default()), extent.since_ms);
        while let Some(start) = next {
            let equal_since_ms;
            (next, equal_since_ms) = self.pass_offer(transfer, extent, start).await?;
            since_ms = since_ms.max(equal_since_ms);
        }
        // The heir saves the ends of many partitions with one sync.
        drop(permit);
        // Read last: what a merge has removed meanwhile makes the time later.
        let Some(own_ms) = self.look_back.complete_since_ms(transfer.partition) else { return Ok(()) };
        let end = InheritStep::End { syncing_since, since_ms: since_ms.max(own_ms), store_ms };
        self.store(transfer, end).await
    }

    /// Returns the newest ordered version, and the epoch since which the replica receives all writes.
    fn newest_version(
        &self,
        Transfer { partition, term, node, .. }: Transfer,
    ) -> Result<(Version, Epoch), CopyError> {
        let found = self.cells.with_primary(partition, term, |primary| {
            Some((version(term, primary.last()), primary.copy_on(node)?.name.syncing_since))
        });
        found.flatten().ok_or(CopyError::Void)
    }

    /// Makes the histories equal in the part of one offer. Returns the begin of the next offer, and the time
    /// from which on they are equal.
    async fn pass_offer(
        &self,
        transfer: Transfer,
        extent: Extent,
        start: Start,
    ) -> Result<(Option<Start>, u64), CopyError> {
        let Transfer { partition, node, .. } = transfer;
        let mut listed = None;
        for _ in 0..COMPARISONS_MAX {
            let offered = match listed.take() {
                Some(offered) => offered,
                None => {
                    let offered = self
                        .look_back
                        .read(|engine| engine.offer_history(partition, extent, start, OFFERED_MAX));
                    offered.await.map_err(|error| unreadable(&error))?
                }
            };
            self.pace.wait(partition, node, offered.offer.versions.len() as u64 * OFFERED_BYTES).await?;
            let missing = match self.step(transfer, InheritStep::Compare((&offered.offer).into())).await? {
                BulkAnswer::Compared { missing, has_dropped: false, equal_since_ms }
                    if missing.is_empty() =>
                {
                    return Ok((offered.next, equal_since_ms));
                }
                BulkAnswer::Compared { missing, .. } => missing,
                other => return Err(unexpected(&other)),
            };
            listed = self.send_former(transfer, &offered, &missing).await?.then_some(offered);
        }
        Err(CopyError::Refused(format!("its history still differs after {COMPARISONS_MAX} comparisons")))
    }

    /// Sends the offered records with these indices. Returns `false` if the offer is out of date.
    async fn send_former(
        &self,
        transfer: Transfer,
        offered: &Offered,
        indices: &[u32],
    ) -> Result<bool, CopyError> {
        let Transfer { partition, node, .. } = transfer;
        let Some(mut missing) = Missing::new(partition, offered, indices) else { return Ok(false) };
        let expected = if self.pace.suits_passes() { self.passed_with(transfer) } else { Vec::new() };
        loop {
            let restores = self.pace.restores(partition);
            let sorted = (&expected[..], self.pace.read_bytes(restores));
            let spools = &*self.look_back.spools;
            let step =
                self.look_back.read(|engine| missing.step((engine, spools), sorted, BULK_BYTES as u64));
            let batch = match step.await {
                Ok(MissingStep::Records(batch)) if batch.is_empty() => return Ok(true),
                Ok(MissingStep::Records(batch)) => batch,
                Ok(MissingStep::Sorted(bytes)) => {
                    self.tasks.note_reading();
                    self.pace.wait_for_budget(restores, bytes).await;
                    self.check_wanted(transfer)?;
                    continue;
                }
                Ok(MissingStep::Outdated) => return Ok(false),
                Err(ReadError::Io(error)) if error.source.kind() == ErrorKind::NotFound => return Ok(false),
                Err(error) => return Err(unreadable(&error)),
            };
            let bytes = batch.iter().map(|former| former.record.stored_bytes()).sum();
            self.pace.wait(partition, node, bytes).await?;
            let split = |former: FormerRecord| (former.record, (former.written_ms, former.ended_ms));
            let (records, times_ms) = batch.into_iter().map(split).unzip();
            self.store(transfer, InheritStep::Add { records, times_ms }).await?;
        }
    }

    /// Checks that a transfer is neither paused nor over, while it sends no message that would show this.
    fn check_wanted(&self, Transfer { partition, term, node, .. }: Transfer) -> Result<(), CopyError> {
        let state = self.shared.state();
        let heir = state.partition(partition).filter(|it| it.term == term).and_then(|it| it.replica(node));
        heir.filter(|heir| heir.role != ReplicaRole::Away).ok_or(CopyError::Void)?;
        if self.pace.is_paused(partition, node) { Err(CopyError::Paused) } else { Ok(()) }
    }

    /// Returns the partitions whose histories this node is likely to pass on along with that of a transfer:
    /// those with the same primary, in which another copy has the role of its heir.
    fn passed_with(&self, Transfer { partition, node, .. }: Transfer) -> Vec<Partition> {
        let state = self.shared.state();
        let role = state.partition(partition).and_then(|entry| entry.replica(node)).map(|heir| heir.role);
        let is_alike = |other: &Partition| {
            let mut replicas = state.partition(*other).into_iter().flat_map(|entry| &entry.replicas);
            state.primary(*other) == state.primary(partition)
                && replicas.any(|replica| replica.node != self.shared.node && Some(replica.role) == role)
        };
        state.replicas_on(self.shared.node).map(|(other, _)| other).filter(is_alike).collect()
    }

    async fn store(&self, transfer: Transfer, step: InheritStep) -> Result<(), CopyError> {
        match self.step(transfer, step).await? {
            BulkAnswer::Stored => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    async fn step(&self, transfer: Transfer, step: InheritStep) -> Result<BulkAnswer, CopyError> {
        self.transfers.bulk(transfer, BulkAction::Inherit(step)).await
    }
}

fn unreadable(error: &ReadError) -> CopyError {
    CopyError::History(error.to_string())
}
