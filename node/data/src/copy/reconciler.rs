//! Makes a replica equal to its primary (*reconcile*): the one mechanism behind failover, return and
//! migration.
//!
//! The primary compares digests at an exact place in the order of writes, while writes continue. If they
//! differ, it compares the lists of positions and versions. It sends the records that the replica lacks or
//! has in an older version. A record that the replica has in a newer version, of an earlier term, was never
//! acknowledged: the primary supersedes it by ordering its own state of that key again. For in-sync replicas
//! see [`settle`](super::settle).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::Tail;
use caskade_engine::{Record, Version};
use parking_lot::Mutex;

use super::bequest::LaterBequests;
use super::differences::{Differences, compare};
use super::lacking::Tally;
use super::listing::{Stretch, scattered};
use super::pace::Pace;
use super::rejoin::Rejoiner;
use super::transfer::{
    Compared, CopyError, POSITIONS_PER_ASK, ROUNDS_MAX, Sent, Transfer, Transfers, unexpected,
};
use crate::cells::Cells;
use crate::look_back::LookBack;
use crate::maintenance::tasks::TaskBoard;
use crate::message::{BULK_BYTES, BulkAction, BulkAnswer};
use crate::partition::{DataBug, Follower, Phase, version};
use crate::shared::Shared;

/// Interval of the checks whether the appends of former roles have ended, and cluster time is known.
const APPENDS_PAUSE: Duration = Duration::from_millis(5);
/// Upper bound of the positions that a copy puts into their order at once, on a thread of the runtime.
const SCATTERED_MAX: usize = 64 << 10;
/// Bytes of a tail in one message. Each costs the follower a sync.
const TAIL_BYTES: u64 = 16 * BULK_BYTES as u64;

/// Makes replicas equal to this node's copies, of which it is the primary.
pub(crate) struct Reconciler {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
    pub(crate) transfers: Transfers,
    pub(crate) rejoiner: Rejoiner,
    pub(crate) pace: Pace,
    pub(super) tasks: Arc<TaskBoard>,
    pub(super) look_back: Arc<LookBack>,
    pub(super) later: LaterBequests,
    /// The begin of the store's history, and the partitions that need not ask for an earlier one any more. It
    /// is taken while they ask.
    pub(super) regained: Mutex<Option<(u64, BTreeSet<Partition>)>>,
}

impl Reconciler {
    /// Creates the reconciler of a node.
    pub(crate) fn new(cells: &Arc<Cells>, tasks: &Arc<TaskBoard>, look_back: &Arc<LookBack>) -> Arc<Self> {
        let transfers = Transfers::new(cells);
        Arc::new(Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            rejoiner: Rejoiner::new(cells, tasks, &transfers),
            transfers,
            pace: Pace::new(&cells.shared),
            tasks: Arc::clone(tasks),
            look_back: Arc::clone(look_back),
            later: LaterBequests::new(),
            regained: Mutex::new(Some((0, BTreeSet::new()))),
        })
    }

    /// Compares a follower's copy with this node's, and sends what differs until both are equal. Counts the
    /// sent records in `sent`.
    pub(crate) async fn catch_up(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        node: NodeId,
        sent: &mut Sent,
    ) -> Result<Compared, CopyError> {
        self.catch_up_or_defer(partition, term, node, sent, false).await
    }

    /// Does the same as [`Self::catch_up`]. With `may_defer`, it returns [`CopyError::Deferred`] instead of
    /// sending a large share of the partition to a syncing replica.
    pub(super) async fn catch_up_or_defer(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        node: NodeId,
        sent: &mut Sent,
        may_defer: bool,
    ) -> Result<Compared, CopyError> {
        // No frame carries the records of those appends: a copy that is equal before they end differs after.
        let awaits_appends = || self.cells.with_primary(partition, term, |it| it.awaits_former_appends());
        while awaits_appends().is_some_and(|awaits| awaits || self.look_back.awaits_time()) {
            tokio::time::sleep(APPENDS_PAUSE).await;
        }
        if self.shared.damage.is_in(partition) {
            return Err(CopyError::Lost);
        }
        let transfer = self.transfers.begin(partition, term, node)?;
        if transfer.unmerged.is_some() {
            self.check_reconciled(transfer)?;
        }
        self.rejoiner.merge(transfer).await?;
        if self.shared.state().is_of_another_branch(node, partition) {
            // It cannot be made equal: one version may have other contents there. `CaughtUp` empties such a
            // copy, and never makes it in-sync.
            return Ok(Compared { mine: 0, theirs: 0 });
        }
        for round in 0..ROUNDS_MAX {
            let compared = self.transfers.compare_digests(partition, term, node).await?;
            if planted(Mutation::BlindFlip) {
                return Ok(Compared { mine: compared.mine, theirs: compared.mine });
            }
            // Digests cover live keys only, and readers of changes need the tombstones, too.
            let may_lack_tombstones = round == 0
                && self.shared.engine.partition_stats(partition).tombstones > 0
                && !self.is_in_sync(transfer);
            if compared.mine == compared.theirs && !may_lack_tombstones {
                return Ok(compared);
            }
            // The attempt after a pass would merge the replica's records again.
            let may_defer = may_defer && round == 0 && transfer.unmerged.is_none();
            self.send_differences(transfer, compared, sent, may_defer).await?;
        }
        Err(CopyError::Differ)
    }

    fn is_in_sync(&self, Transfer { partition, term, node, .. }: Transfer) -> bool {
        let found = self.cells.with_primary(partition, term, |p| p.follower(node).map(Follower::is_in_sync));
        found.flatten().unwrap_or(false)
    }

    /// Checks that a write for a syncing replica may be ordered. It reaches all followers, and would replace
    /// a part of an atomic write on an in-sync one that still has strays (rule R14).
    fn check_reconciled(&self, Transfer { partition, term, .. }: Transfer) -> Result<(), CopyError> {
        let unreconciled = self.cells.with_primary(partition, term, |primary| primary.unreconciled());
        if unreconciled.ok_or(CopyError::Void)?.is_empty() || DataBug::SyncingCopyGoesFirst.is_planted() {
            Ok(())
        } else {
            Err(CopyError::Unreconciled)
        }
    }

    /// Returns the differences between this copy and an in-sync replica with another digest.
    pub(super) async fn differences_of_in_sync(
        &self,
        transfer: Transfer,
        digests: Compared,
    ) -> Result<Differences, CopyError> {
        let settled = self.newest_published(transfer)?;
        if let Some(Stretch { mine, theirs }) = self.transfers.newest_records(transfer, digests).await? {
            let Transfer { partition, node, .. } = transfer;
            tracing::debug!(partition, %node, "the copies differ only in their newest records");
            return Ok(compare(&mine, &theirs, settled));
        }
        self.list_differences(transfer, settled, None).await
    }

    fn newest_published(&self, Transfer { partition, term, .. }: Transfer) -> Result<Version, CopyError> {
        let newest = self.cells.with_primary(partition, term, |primary| version(term, primary.published()));
        newest.ok_or(CopyError::Void)
    }

    async fn list_differences(
        &self,
        transfer: Transfer,
        settled: Version,
        mut tally: Option<&mut Tally>,
    ) -> Result<Differences, CopyError> {
        let mut listing = self.transfers.listing(transfer);
        let mut differences = Differences::default();
        while let Some(Stretch { mine, theirs }) = listing.next().await? {
            let found = compare(&mine, &theirs, settled);
            if let Some(tally) = &mut tally {
                tally.add(&mine, &found);
            }
            differences.extend(found);
        }
        Ok(differences)
    }

    async fn send_differences(
        self: &Arc<Self>,
        transfer: Transfer,
        digests: Compared,
        sent: &mut Sent,
        may_defer: bool,
    ) -> Result<(), CopyError> {
        if self.is_in_sync(transfer) {
            let differences = self.differences_of_in_sync(transfer, digests).await?;
            return self.settle_differences(transfer, &differences).await;
        }
        let partition = transfer.partition;
        let settled = self.newest_published(transfer)?;
        let mut tally =
            may_defer.then(|| Tally::new(&self.shared.engine.partition_stats(partition), settled));
        let differences = self.list_differences(transfer, settled, tally.as_mut()).await?;
        if self.is_in_sync(transfer) {
            return self.settle_differences(transfer, &differences).await;
        }
        if let Some(lacking) = tally.and_then(|it| it.large_share(self.shared.engine.exceeds_cache())) {
            return Err(CopyError::Deferred(Box::new((transfer, lacking))));
        }
        self.send_records(transfer, &differences.send, sent).await?;
        self.send_records(transfer, &differences.tombstones, sent).await?;
        for positions in differences.supersede.chunks(POSITIONS_PER_ASK) {
            self.supersede_all(transfer, self.transfers.own_keys(partition, positions).await?).await?;
        }
        for positions in differences.supersede_unknown.chunks(POSITIONS_PER_ASK) {
            self.supersede_all(transfer, self.transfers.keys_of(transfer, positions).await?).await?;
        }
        Ok(())
    }

    /// Supersedes keys and waits for their publication, so that the pending writes stay few.
    async fn supersede_all(self: &Arc<Self>, transfer: Transfer, keys: Vec<Bytes>) -> Result<(), CopyError> {
        let Transfer { partition, term, .. } = transfer;
        self.check_reconciled(transfer)?;
        self.transfers.warm(&keys).await;
        for key in keys {
            self.supersede(partition, term, key)?;
        }
        self.transfers.published(partition, term).await
    }

    async fn send_records(
        self: &Arc<Self>,
        transfer: Transfer,
        positions: &[u64],
        sent: &mut Sent,
    ) -> Result<(), CopyError> {
        let mut order = scattered(positions);
        loop {
            let part: Arc<[u64]> = order.by_ref().take(SCATTERED_MAX).collect();
            if part.is_empty() {
                return Ok(());
            }
            let mut done = 0;
            while done < part.len() {
                let engine = self.shared.engine.clone();
                let all = Arc::clone(&part);
                let bytes = self.pace.step_bytes();
                let page = move || engine.copy_page(transfer.partition, &all[done..], bytes);
                let (batch, count) = self.shared.readers.read(page).await?;
                done += count;
                if !batch.is_empty() {
                    self.pace.wait(transfer.partition, transfer.node, size_of_batch(&batch).bytes).await?;
                    *sent += self.send_batch(transfer, batch).await?;
                }
            }
        }
    }

    /// Sends a syncing follower those records of a tail that it lacks. Clients wait, so no rate applies.
    pub(crate) async fn send_tail(
        &self,
        partition: Partition,
        term: Term,
        node: NodeId,
        tail: Tail,
    ) -> Result<(), CopyError> {
        let transfer = self.transfers.begin(partition, term, node)?;
        let (theirs, _) = self.transfers.their_newest(transfer, tail.after, Vec::new()).await?;
        let mut mine =
            self.transfers.own_newest(partition, tail.after, Vec::new()).await.ok_or(CopyError::TooMuch)?;
        mine.retain(|entry| entry.version <= tail.highest && !planted(Mutation::UnsharedTail));
        let Differences { send, tombstones, .. } = compare(&mine, &theirs.unwrap_or_default(), 0);
        let positions: Arc<[u64]> = scattered(&send).chain(scattered(&tombstones)).collect();
        let mut done = 0;
        while done < positions.len() {
            let engine = self.shared.engine.clone();
            let all = Arc::clone(&positions);
            let (batch, count) = self
                .shared
                .readers
                .read(move || engine.copy_page(partition, &all[done..], TAIL_BYTES))
                .await?;
            done += count;
            self.store_batch(transfer, batch).await?;
        }
        Ok(())
    }

    /// Supersedes the records of a follower that are of earlier terms, and newer than this primary's tail.
    pub(crate) async fn supersede_strays(
        self: &Arc<Self>,
        transfer: Transfer,
        tail: Tail,
    ) -> Result<(), CopyError> {
        if transfer.unmerged.is_some() {
            return Ok(());
        }
        let (theirs, _) = self.transfers.their_newest(transfer, tail.highest, Vec::new()).await?;
        let strays = theirs
            .ok_or(CopyError::TooMuch)?
            .into_iter()
            .filter(|(_, found, _)| *found < version(transfer.term, 0));
        for positions in Vec::from_iter(strays.map(|(position, ..)| position)).chunks(POSITIONS_PER_ASK) {
            self.supersede_all(transfer, self.transfers.keys_of(transfer, positions).await?).await?;
        }
        Ok(())
    }

    /// Sends records with their times at once, and waits until the replica has stored them.
    pub(super) async fn send_batch(
        &self,
        transfer: Transfer,
        batch: Vec<(Record, u64)>,
    ) -> Result<Sent, CopyError> {
        let sent = size_of_batch(&batch);
        self.store_batch(transfer, batch).await?;
        self.tasks.copied(transfer.node, sent.keys, sent.bytes);
        Ok(sent)
    }

    async fn store_batch(&self, transfer: Transfer, batch: Vec<(Record, u64)>) -> Result<(), CopyError> {
        let (records, times_ms): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let is_timed = times_ms.iter().any(|time_ms| *time_ms > 0);
        let action =
            if is_timed { BulkAction::StoreTimed { records, times_ms } } else { BulkAction::Store(records) };
        match self.transfers.bulk(transfer, action).await? {
            BulkAnswer::Stored => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Orders this node's own state of a key again, under its present term.
    fn supersede(self: &Arc<Self>, partition: Partition, term: Term, key: Bytes) -> Result<(), CopyError> {
        let done = self.cells.with_primary(partition, term, |primary| {
            // During a hand-over nothing may be ordered: the write could come after its settlement.
            if primary.phase() == Phase::Stopped {
                return Err(CopyError::Void);
            }
            let mut records = vec![self.transfers.newest_state(primary, &key)?];
            self.rejoiner.origins.keep(primary, partition, &mut records)?;
            self.transfers.order(primary, records);
            Ok(())
        });
        done.unwrap_or(Err(CopyError::Void))
    }
}

/// Counts records as plan previews do, so that the two can be compared.
fn size_of_batch(batch: &[(Record, u64)]) -> Sent {
    Sent { keys: batch.len() as u64, bytes: batch.iter().map(|(record, _)| record.stored_bytes()).sum() }
}
