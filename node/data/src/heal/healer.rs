//! Restores damaged records from another copy (promise P5).
//!
//! Invariants: a version has the same content on every copy (rule R1). So any node that holds the record
//! whole may be its source, in any role. A node with a damaged record cannot be, because every read verifies
//! the checksum. A restored record keeps its version, so digests do not change. A record that no node holds
//! whole stays damaged, unless it is a tombstone whose key is known. Requests for its key fail with an error:
//! the answer is never "absent" or older (rule R4).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use caskade_api::HealStats;
use caskade_api::sorting::IndexSort;
use caskade_base::host::blocking;
use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::ReplicaRole;
use caskade_cluster::state::events::Severity;
use caskade_engine::replicated::DamagedStretch;
use caskade_engine::slots::partition_of;
use caskade_engine::{AppendError, Record};
use futures::StreamExt as _;
use tokio::sync::oneshot;

use super::missing::Missing;
use super::names::{owner_of, shown};
use crate::cells::Cells;
use crate::maintenance::tasks::{TaskBoard, Work};
use crate::message::Answer;
use crate::peers::ask::damaged;
use crate::shared::Shared;

/// Upper bound of the records restored at once.
const RESTORES_MAX: usize = 16;

/// Result of healing one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Healed {
    /// The record was restored from this node's copy.
    From(NodeId),
    /// The record was written again from what this node has: it was whole, or a tombstone whose key is known.
    Rewritten,
    /// The key has another version now, or none.
    Overtaken,
    /// No other node that answers has the record.
    NoCopy,
    /// A node could not open its file, or a whole record could not be written. Nothing may be given up.
    Postponed,
}

/// Counters of [`HealStats`].
#[derive(Debug, Default)]
pub(super) struct HealCounters {
    pub(super) scrubbed_bytes: AtomicU64,
    pub(super) damaged_stretches: AtomicU64,
    restored_records: AtomicU64,
    missing_records: AtomicU64,
}

/// Restores the damaged records of this node's store.
pub struct Healer {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
    pub(super) tasks: Arc<TaskBoard>,
    pub(super) counters: HealCounters,
    /// Damaged records that no copy that answers has whole.
    pub(super) missing: Missing,
    /// Whether an operator has asked for a verification of all data files that has not ended.
    pub(super) scrub_asked: AtomicBool,
}

impl Healer {
    /// Creates the healer of a node's store.
    pub(crate) fn new(cells: &Arc<Cells>, tasks: &Arc<TaskBoard>) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            tasks: Arc::clone(tasks),
            counters: HealCounters::default(),
            missing: Missing::default(),
            scrub_asked: AtomicBool::default(),
        })
    }

    /// Returns the counters of damaged and restored records.
    pub fn stats(&self) -> HealStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        HealStats {
            scrubbed_bytes: read(&self.counters.scrubbed_bytes),
            damaged_stretches: read(&self.counters.damaged_stretches),
            restored_records: read(&self.counters.restored_records),
            missing_records: read(&self.counters.missing_records),
        }
    }

    /// Writes the record of this position and version again, from another copy if it is damaged here.
    pub(crate) async fn heal_record(&self, partition: Partition, position: u64, version: u64) -> Healed {
        let own = blocking(|| self.shared.engine.read_version(partition, position, version));
        let (record, source) = match own {
            Ok(None) => {
                self.missing.is_there(partition, position);
                return Healed::Overtaken;
            }
            Ok(Some(record)) => (record, None),
            Err(error) if error.is_no_descriptor() => return Healed::Postponed,
            Err(_) => match self.replacement(partition, position, version).await {
                Ok(found) => found,
                Err(Healed::Postponed) => return Healed::Postponed,
                Err(_) => {
                    self.counters.missing_records.fetch_add(1, Ordering::Relaxed);
                    self.missing.is_missing(partition, position, version);
                    return Healed::NoCopy;
                }
            },
        };
        match (self.restore(record).await, source) {
            (Ok(true), Some(node)) => {
                self.missing.is_there(partition, position);
                self.counters.restored_records.fetch_add(1, Ordering::Relaxed);
                Healed::From(node)
            }
            (Ok(written), _) => {
                self.missing.is_there(partition, position);
                if written { Healed::Rewritten } else { Healed::Overtaken }
            }
            (Err(error), _) => {
                self.cells.on_append_error(partition, &error);
                Healed::Postponed
            }
        }
    }

    /// Returns a whole record in place of a damaged one, and the node it is from: in-sync replicas first. The
    /// other copies may have dropped a tombstone already: it is made again from its key.
    async fn replacement(
        &self,
        partition: Partition,
        position: u64,
        version: u64,
    ) -> Result<(Record, Option<NodeId>), Healed> {
        let (state, mut otherwise) = (self.shared.state(), Healed::NoCopy);
        let mut replicas = state.partition(partition).map(|it| it.replicas.clone()).unwrap_or_default();
        replicas.retain(|replica| replica.node != self.shared.node && state.is_up(replica.node));
        replicas.index_sort_by_key(|replica| replica.role != ReplicaRole::InSync);
        for replica in replicas {
            match self.shared.fetch_from(replica.node, partition, position, version).await {
                Ok(Some(record)) => return Ok((record, Some(replica.node))),
                Ok(None) => {}
                Err(_) => otherwise = Healed::Postponed,
            }
        }
        let tombstone = blocking(|| self.shared.engine.tombstone_of_damaged(partition, position, version));
        Ok((tombstone.ok_or(otherwise)?, None))
    }

    /// Returns the answer to another node's request for a record.
    pub(crate) fn fetch_answer(&self, partition: Partition, position: u64, version: u64) -> Answer {
        match self.shared.engine.copy_page(partition, &[position], 0) {
            Ok((found, _)) => {
                Answer::Record(found.into_iter().map(|it| it.0).find(|it| it.version == version))
            }
            Err(error) if error.is_no_descriptor() => Answer::Failed(damaged(&error)),
            // The record is damaged on this node, too.
            Err(_) => Answer::Record(None),
        }
    }

    async fn restore(&self, record: Record) -> Result<bool, AppendError> {
        let (sender, restored) = oneshot::channel();
        self.shared.engine.restore(record, move |result| drop(sender.send(result)));
        restored.await.unwrap_or(Err(AppendError::Closed))
    }

    /// Restores the damaged records at a key's position, and reports them to the operator.
    pub(crate) async fn heal_key(&self, key: &[u8]) {
        let partition = partition_of(key);
        for entry in self.shared.engine.entries_of(key) {
            if blocking(|| self.shared.engine.read_version(partition, entry.position, entry.version)).is_ok()
            {
                continue;
            }
            let (version, here) = (entry.version, self.shared.name_of(self.shared.node));
            match self.heal_record(partition, entry.position, version).await {
                Healed::From(node) => self.shared.report(
                    Severity::Warning,
                    self.shared.node,
                    format!(
                        "a read found a damaged record on node {here} (partition {partition}, version \
                         {version}); it was restored from node {}",
                        self.shared.name_of(node)
                    ),
                ),
                Healed::NoCopy => self.report_missing(partition, entry.position, version),
                Healed::Rewritten | Healed::Overtaken | Healed::Postponed => {}
            }
        }
    }

    fn report_missing(&self, partition: Partition, position: u64, version: u64) {
        let engine = &self.shared.engine;
        let owner = blocking(|| owner_of(engine, &engine.key_of_damaged(partition, position, version)?));
        if let Some(owner) = owner {
            let message = format!(
                "a page of the collection {} on node {} (partition {partition}, version {version}) is \
                 damaged, and no other node that answers has it intact: commands that need this page fail \
                 with DAMAGED until a node that has it returns, or the key is deleted or overwritten",
                shown(&owner).escape_ascii(),
                self.shared.name_of(self.shared.node)
            );
            return self.shared.report(Severity::Error, self.shared.node, message);
        }
        let message = format!(
            "a record on node {} (partition {partition}, version {version}) is damaged, and no other node \
             that answers has it intact: requests for its key fail with DAMAGED until the key is \
             overwritten, a node that has the record returns, or the loss is accepted (caskctl partition \
             give-up {partition})",
            self.shared.name_of(self.shared.node)
        );
        self.shared.report(Severity::Error, self.shared.node, message);
    }

    /// Restores all live records in damaged stretches of a data file, then marks the file for replacement.
    /// Returns whether the file is marked.
    pub(crate) async fn heal_file(&self, file_id: u64, stretches: &[DamagedStretch]) -> bool {
        let within = |stretch: &DamagedStretch| {
            self.shared.engine.records_within(file_id, stretch.offset, stretch.bytes)
        };
        let records: Vec<_> = stretches.iter().flat_map(within).collect();
        self.tasks.add_work(Work::Heal, "heal", "damaged data file", records.len() as u64, 0);
        let heal = |(partition, entry): (Partition, caskade_engine::replicated::InventoryEntry)| async move {
            let healed = self.heal_record(partition, entry.position, entry.version).await;
            if healed == Healed::NoCopy {
                self.report_missing(partition, entry.position, entry.version);
            }
            self.tasks.advance(Work::Heal, 1, 0);
            healed
        };
        let healed: Vec<Healed> =
            futures::stream::iter(records).map(heal).buffered(RESTORES_MAX).collect().await;
        self.tasks.finish_work(Work::Heal);
        let restored = healed.iter().filter(|healed| matches!(healed, Healed::From(_))).count();
        let is_left = healed.iter().any(|healed| matches!(healed, Healed::NoCopy | Healed::Postponed));
        let retired = !is_left && self.shared.engine.retire(file_id, stretches);
        if let Some(first) = stretches.first().filter(|_| retired) {
            let message = format!(
                "data file {file_id} of node {} was damaged at {} places, the first at byte {} ({}): \
                 {restored} records were restored from other copies, and the file will be replaced by the \
                 next compaction",
                self.shared.name_of(self.shared.node),
                stretches.len(),
                first.offset,
                first.reason
            );
            self.shared.report(Severity::Warning, self.shared.node, message);
        }
        retired
    }
}
