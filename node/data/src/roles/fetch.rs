//! Performs a [`RecoveryPlan`]: stores the newer records of other copies under their versions.
//!
//! It serves a store that has lost its last writes (R5), a reassembly (R31) and a give-up. No client uses the
//! partition meanwhile. Invariant: nothing is stored after the term has ended on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use caskade_base::host::blocking;
use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::absence::TermStart;
use caskade_engine::Record;
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::TreeId;
use tokio::sync::oneshot;

use super::tail::{ChangedCollections, Copies, Past, Place, TailOfCollections, tree_id};
use crate::cells::{Cells, Completion, Role};
use crate::copy::{CopyError, Transfer, Transfers, scattered};
use crate::message::BULK_BYTES;
use crate::partition::{BATCH_BYTES_MAX, DataBug, batch_bytes, is_journal, records_bytes};
use crate::recovery::{
    Evidence, FormerLookup, Inventories, KeyPosition, ListedRecord, NewerRecord, RecordVersion, RecoveryPlan,
    WaitReason,
};

/// Positions that one message asks for. Each answer costs this store a sync.
const POSITIONS_PER_FETCH: usize = 512;

/// The records that this node's copy lacks, or has in an older version.
pub(super) struct Newer<'a> {
    cells: &'a Arc<Cells>,
    partition: Partition,
    term: Term,
    sources: Vec<Transfer>,
    plan: RecoveryPlan<'a>,
}

impl<'a> Newer<'a> {
    /// Compares this node's copy with the sources.
    pub(super) async fn list(
        cells: &'a Arc<Cells>,
        partition: Partition,
        term: Term,
        sources: Vec<Transfer>,
        starts: &'a [TermStart],
    ) -> Result<Self, CopyError> {
        let transfers = Transfers::new(cells);
        let mut inventories = Inventories::new(starts);
        for (source, transfer) in sources.iter().enumerate() {
            let mut listing = transfers.listing(*transfer);
            while let Some(stretch) = listing.next().await? {
                let [own, theirs] = stretch.listed();
                inventories.add_source(source, &own, &theirs);
            }
        }
        let mut next = (!starts.is_empty()).then_some(0);
        while let Some(from) = next {
            let entries;
            (entries, next) = cells.shared.engine.inventory_page(partition, from);
            inventories.add_own(entries.iter().map(ListedRecord::from));
            tokio::task::yield_now().await;
        }
        Ok(Self { cells, partition, term, sources, plan: inventories.plan() })
    }

    /// Leaves out the keys that this store has deleted and forgotten. After a fork, a source can still have
    /// them.
    pub(super) fn leave_deleted(&mut self) {
        if !DataBug::FetchRevivesKeys.is_planted() {
            self.plan.leave_deleted(RecordVersion(self.cells.shared.engine.collected(self.partition)));
        }
    }

    /// Returns whether no source has a newer record.
    pub(super) fn is_empty(&self) -> bool {
        self.plan.newer().is_empty()
    }

    /// Returns the records that replace the strays, by key, or the reason why the evidence does not suffice.
    pub(super) async fn reversals(
        &self,
        evidence: Evidence,
    ) -> Result<Result<BTreeMap<Bytes, Record>, WaitReason>, CopyError> {
        let mut reversal = match self.plan.reversal(evidence) {
            Ok(reversal) => reversal,
            Err(reason) => return Ok(Err(reason)),
        };
        while let Some(lookup) = reversal.next_lookup() {
            if let Err(reason) = reversal.answer(self.look_up(lookup, evidence).await?) {
                return Ok(Err(reason));
            }
        }
        Ok(Ok(reversal.into_records()))
    }

    async fn look_up(
        &self,
        lookup: FormerLookup,
        evidence: Evidence,
    ) -> Result<Option<Vec<Record>>, CopyError> {
        let partition = self.partition;
        let up_to = lookup.up_to.0;
        let positions = BTreeSet::from_iter(lookup.positions.iter().map(|position| position.0));
        let engine = self.cells.shared.engine.clone();
        let readers = &self.cells.shared.readers;
        if evidence == Evidence::DigestOfBase {
            return Ok(readers
                .run(move || engine.records_at(partition, up_to, lookup.digest, &positions))
                .await?);
        }
        let listed = Vec::from_iter(positions.iter().copied());
        let mut records = Vec::new();
        for source in &self.sources {
            records.extend(Transfers::new(self.cells).newest_up_to(*source, up_to, &listed).await?);
        }
        records.extend(self.newest_up_to(lookup.up_to, positions).await?);
        Ok(Some(records))
    }

    fn at(&self, position: u64) -> Option<NewerRecord> {
        self.plan.newer_at(KeyPosition(position))
    }

    /// Stores the records from sources that may have gaps: a collection only with all its pages. Returns
    /// their number.
    pub(super) async fn take_whole_keys(
        &self,
        collections: &mut TailOfCollections,
    ) -> Result<usize, CopyError> {
        let holds_back =
            |record: &Record| collections.holds_back(record, (position_of(&record.key), record.version));
        let taken = self.take(self.plan.newer(), holds_back).await?;
        Ok(taken + collections.take(self, self.partition).await?)
    }

    /// Stores all records, from sources without a gap. Heads and the journal come last, so that
    /// [`Self::take_whole_keys`] can continue after an interruption.
    pub(super) async fn take_all(&self) -> Result<(), CopyError> {
        let mut last = Vec::new();
        let holds_back = |record: &Record| {
            let is_last = is_journal(&record.key) || tree_id(record).is_some();
            if is_last {
                last.extend(self.at(position_of(&record.key)));
            }
            is_last
        };
        self.take(self.plan.newer(), holds_back).await?;
        last.sort_unstable_by_key(|it| it.record.position);
        self.take(&last, |record| planted(Mutation::ReassembleWithoutJournal) && is_journal(&record.key))
            .await
            .map(drop)
    }

    /// Returns the collections that lack a page to the state of this version, which this copy has had whole.
    /// `refused` has the trees of the heads that a fetch did not take.
    pub(super) async fn return_broken(
        &self,
        whole: RecordVersion,
        refused: BTreeSet<TreeId>,
    ) -> Result<(), CopyError> {
        let shared = &self.cells.shared;
        let partition = self.partition;
        let mut changed = ChangedCollections::new(self, partition, self.term, whole, refused);
        let mut next = Some(0);
        while let Some(from) = next {
            let entries;
            (entries, next) = shared.engine.inventory_page(partition, from);
            let newer = entries.iter().filter(|entry| entry.version > whole.0);
            let positions: Arc<[u64]> = newer.map(|entry| entry.position).collect();
            let mut done = 0;
            while done < positions.len() {
                let engine = shared.engine.clone();
                let all = Arc::clone(&positions);
                let page = move || engine.copy_page(partition, &all[done..], BULK_BYTES as u64);
                let (records, count) = shared.readers.read(page).await?;
                records.iter().for_each(|(record, _)| changed.note(record));
                done += count;
            }
            tokio::task::yield_now().await;
        }
        changed.return_broken().await
    }

    /// Stores other records, in as few batches as possible.
    pub(super) async fn store_in_batches(&self, mut records: Vec<Record>) -> Result<(), CopyError> {
        while !records.is_empty() {
            let mut bytes = 0;
            let fitting = records.iter().take_while(|record| {
                bytes += batch_bytes(record);
                bytes <= BATCH_BYTES_MAX
            });
            let count = fitting.count().max(1);
            let rest = records.split_off(count);
            self.store(std::mem::replace(&mut records, rest)).await?;
        }
        Ok(())
    }

    async fn take(
        &self,
        found: &[NewerRecord],
        mut holds_back: impl FnMut(&Record) -> bool,
    ) -> Result<usize, CopyError> {
        let transfers = Transfers::new(self.cells);
        let mut taken = 0;
        for (source, transfer) in self.sources.iter().enumerate() {
            let positions = Vec::from_iter(
                scattered(found).filter(|it| it.source == source).map(|it| it.record.position.0),
            );
            let mut left = &positions[..];
            while !left.is_empty() {
                let (mut records, done) =
                    transfers.records(*transfer, &left[..left.len().min(POSITIONS_PER_FETCH)]).await?;
                left = left.get(done..).unwrap_or_default();
                records.retain(|record| !holds_back(record));
                taken += records.len();
                if !records.is_empty() {
                    self.store(records).await?;
                }
            }
        }
        Ok(taken)
    }

    /// Counts an append as pending, unless the term has ended. The next role waits for it.
    fn begin_append(&self) -> bool {
        self.cells.with_role(self.partition, |role| {
            let term = match role {
                Role::Primary(primary) => Some(primary.term()),
                Role::Replica(log) => Some(log.term()),
                Role::Away => self.cells.shared.state().partition(self.partition).map(|entry| entry.term),
                Role::Idle { .. } => None,
            };
            let lasts = term == Some(self.term);
            self.cells.cell(self.partition).storing.fetch_add(usize::from(lasts), Ordering::AcqRel);
            lasts
        })
    }
}

impl Past for Newer<'_> {
    async fn newest_up_to(
        &self,
        up_to: RecordVersion,
        positions: BTreeSet<u64>,
    ) -> Result<Vec<Record>, CopyError> {
        let shared = &self.cells.shared;
        let engine = shared.engine.clone();
        let partition = self.partition;
        Ok(shared.readers.run(move || engine.newest_up_to(partition, up_to.0, &positions)).await?)
    }
}

impl Copies for Newer<'_> {
    type Error = CopyError;

    fn own(&self, key: &[u8]) -> Result<Option<Record>, CopyError> {
        let engine = &self.cells.shared.engine;
        match engine.read_cached(key).unwrap_or_else(|| blocking(|| engine.read(key))) {
            Err(error) if error.is_no_descriptor() => Err(error.into()),
            found => Ok(found.ok().flatten()),
        }
    }

    async fn fetch(&self, (position, version): Place) -> Result<Record, CopyError> {
        let lacking = || CopyError::Refused("it did not return a record that it holds".to_owned());
        let node = self.sources[self.at(position).ok_or_else(lacking)?.source].node;
        self.cells
            .shared
            .fetch_from(node, self.partition, position, version)
            .await
            .ok()
            .flatten()
            .ok_or_else(lacking)
    }

    async fn store(&self, records: Vec<Record>) -> Result<(), CopyError> {
        if !self.begin_append() {
            return Err(CopyError::Void);
        }
        let (sender, stored) = oneshot::channel();
        let cells = Arc::clone(self.cells);
        let partition = self.partition;
        self.cells.shared.disks.note_appending(records_bytes(&records));
        self.cells.shared.engine.append(records, move |result| {
            let result = result.map(|appended| cells.shared.engine.publish(appended));
            cells.complete(partition, Completion::Transferred);
            drop(sender.send(result));
        });
        let stored = stored.await.map_err(|_| CopyError::Void)?;
        stored.map_err(|error| CopyError::Refused(format!("this store failed the append: {error}")))
    }
}
