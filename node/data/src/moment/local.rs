//! The part of a moment on one primary: pauses the writes, cuts the partitions, and reads them as they were.
//!
//! Invariants: a node answers `Resume` only if it ordered no client's write from its cuts until then, was the
//! only primary of their partitions for that time, and has published all writes of the cuts. A moment stays
//! readable when its partitions are handed over.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::all_partitions;
use caskade_engine::{Record, Version};
use caskade_kv::TransactionId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::message::{MomentAnswer, MomentPage, MomentRequest, Step};
use crate::cells::{Cells, Role};
use crate::partition::{Cut, Phase, record};
use crate::shared::{Frozen, PAUSE_MS_MAX, Shared};

/// Upper bound of the moments that are open on one node.
pub(super) const MOMENTS_MAX: usize = 8;
/// Time after its last use at which a moment ends by itself.
pub(super) const UNUSED_MS: u64 = 30_000;
/// Longest wait of a check for the decisions of transactions, and the interval at which it polls them.
const DECISIONS_MS: u64 = 500;
const DECISIONS_PAUSE: Duration = Duration::from_millis(2);
/// Bytes of records after which a page ends.
const PAGE_BYTES: u64 = 256 << 10;
/// Upper bound of the bytes of the completions of one node. Beyond it, `caskctl` takes another moment.
const COMPLETION_BYTES_MAX: u64 = 32 << 20;
/// Upper bound of their number. Those of a partition share a version, and a store lists them in one step.
/// Beyond it, `caskctl` takes another moment.
const COMPLETIONS_MAX: usize = 16_000;

/// A moment by its entry node and its id there.
type Name = (NodeId, u64);
/// A partition's cut, and the receiver of its digest.
type Unpublished = (Partition, Cut, oneshot::Receiver<u64>);

/// A moment that is open on this node.
struct Open {
    frozen: Arc<Frozen>,
    /// The cuts, until the pause has ended.
    cuts: Vec<Unpublished>,
    /// Time at which it ends by itself; milliseconds of the monotonic clock.
    until_ms: u64,
}

/// The moments of this node's partitions.
pub(super) struct LocalMoments {
    shared: Arc<Shared>,
    cells: Arc<Cells>,
    open: Mutex<BTreeMap<Name, Open>>,
}

impl LocalMoments {
    pub(super) fn new(cells: &Arc<Cells>) -> Self {
        Self { shared: Arc::clone(&cells.shared), cells: Arc::clone(cells), open: Mutex::default() }
    }

    /// Does one step of a moment that the node `from` takes.
    pub(super) async fn answer(
        &self,
        from: NodeId,
        MomentRequest { id, step }: MomentRequest,
    ) -> MomentAnswer {
        let name = (from, id);
        let answer = match step {
            Step::Check(partitions) => self.check(&partitions).await,
            Step::Cut(partitions) => self.cut(name, &partitions),
            Step::Resume { committed } => self.resume(name, &committed).await,
            Step::Read { partition, after } => self.read(name, partition, after).await,
            Step::End => {
                self.end(name);
                Ok(MomentAnswer::Done)
            }
        };
        answer.unwrap_or_else(|why| {
            self.end(name);
            MomentAnswer::Lost(format!("node {} {why}", self.shared.name_of(self.shared.node)))
        })
    }

    /// Ends the moments whose entry nodes or readers are gone.
    pub(super) fn end_unused(&self) {
        let now_ms = self.shared.host.monotonic_ms();
        if self.open.lock().values().any(|open| open.until_ms <= now_ms) {
            self.change(|open| open.retain(|_, open| now_ms < open.until_ms));
        }
    }

    fn end(&self, name: Name) {
        self.shared.pause.end(name.1, self.shared.host.monotonic_ms());
        drop(self.change(|open| open.remove(&name)));
    }

    /// Adds or removes moments, and tells the publications.
    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<Name, Open>) -> T) -> T {
        let mut open = self.open.lock();
        let result = change(&mut open);
        self.shared.frozen.set(&Vec::from_iter(open.values().map(|open| Arc::clone(&open.frozen))));
        result
    }

    async fn check(&self, partitions: &[Partition]) -> Result<MomentAnswer, String> {
        if !self.shared.pause.may_begin(self.shared.host.monotonic_ms()) || self.is_full() {
            return Err(BUSY.to_owned());
        }
        // A cut counts a transaction by its decision. New ones now reply only after that, and the others end.
        let deadline_ms = self.shared.host.monotonic_ms() + DECISIONS_MS;
        self.shared.pause.announce(deadline_ms + DECISIONS_MS);
        let has_undecided = |role: &mut Role| matches!(role, Role::Primary(it) if it.has_undecided());
        for &partition in partitions.iter().filter(|partition| all_partitions().contains(partition)) {
            while self.cells.with_role(partition, has_undecided)
                && self.shared.host.monotonic_ms() < deadline_ms
            {
                tokio::time::sleep(DECISIONS_PAUSE).await;
            }
        }
        partitions.iter().try_for_each(|partition| self.cut_one(*partition, None).map(drop))?;
        Ok(MomentAnswer::Done)
    }

    fn is_full(&self) -> bool {
        self.open.lock().len() >= MOMENTS_MAX
    }

    fn cut(&self, name: Name, partitions: &[Partition]) -> Result<MomentAnswer, String> {
        let now_ms = self.shared.host.monotonic_ms();
        if self.is_full() || !self.shared.pause.begin(name.1, now_ms) {
            return Err(BUSY.to_owned());
        }
        let (frozen, until_ms) = (Arc::<Frozen>::default(), now_ms + PAUSE_MS_MAX);
        let open = Open { frozen: Arc::clone(&frozen), cuts: Vec::new(), until_ms };
        drop(self.change(|all| all.insert(name, open)));
        let cuts = partitions.iter().map(|partition| self.cut_one(*partition, Some(&frozen)));
        let cuts: Vec<Unpublished> = cuts.collect::<Result<_, _>>()?;
        let prepared = cuts.iter().flat_map(|(_, cut, _)| &cut.prepared).map(|(id, _)| *id).collect();
        let committed = cuts.iter().flat_map(|(_, cut, _)| &cut.committed).copied().collect();
        self.open.lock().get_mut(&name).ok_or_else(too_slow)?.cuts = cuts;
        Ok(MomentAnswer::Cut { prepared, committed })
    }

    /// Cuts a partition, and freezes it; without `frozen`, only finds out whether that is possible.
    fn cut_one(&self, partition: Partition, frozen: Option<&Frozen>) -> Result<Unpublished, String> {
        if !all_partitions().contains(&partition) || self.shared.damage.is_in(partition) {
            return Err(format!("has no complete copy of partition {partition}"));
        }
        let (sender, digest) = oneshot::channel();
        let cut = self.cells.cut(partition, |primary, cut| {
            if let Some(frozen) = frozen {
                frozen.freeze(partition, cut.version);
                primary.digest_after_last(sender);
            }
        });
        Ok((partition, cut.ok_or_else(|| not_served(partition))?, digest))
    }

    async fn resume(&self, name: Name, committed: &[TransactionId]) -> Result<MomentAnswer, String> {
        let now_ms = self.shared.host.monotonic_ms();
        if !self.shared.pause.end(name.1, now_ms) {
            return Err(too_slow());
        }
        let cuts = self.open.lock().get_mut(&name).map(|open| {
            open.until_ms = now_ms + UNUSED_MS;
            std::mem::take(&mut open.cuts)
        });
        let cuts = cuts.ok_or_else(too_slow)?;
        // A successor that was not paused yet could have acknowledged writes that the moment lacks.
        for (partition, cut, _) in &cuts {
            let serves = self.cells.with_primary(*partition, cut.term, |primary| {
                primary.phase() == Phase::Serving && self.shared.lease.is_held()
            });
            if serves != Some(true) {
                return Err(not_served(*partition));
            }
        }
        let deadline = Instant::now() + Duration::from_millis(self.shared.live.request_timeout_ms() / 2);
        let (mut digests, mut completions) = (Vec::with_capacity(cuts.len()), Vec::new());
        for (partition, cut, digest) in cuts {
            let Ok(Ok(digest)) = timeout_at(deadline, digest).await else {
                return Err(format!("could not complete the writes of partition {partition}"));
            };
            digests.push((partition, digest));
            completions.extend(completions_of(cut, committed));
        }
        let bytes: u64 = completions.iter().map(Record::stored_bytes).sum();
        if bytes > COMPLETION_BYTES_MAX || completions.len() > COMPLETIONS_MAX {
            return Err("has too many unfinished transactions".to_owned());
        }
        Ok(MomentAnswer::Resumed { digests, completions })
    }

    async fn read(&self, name: Name, partition: Partition, after: Version) -> Result<MomentAnswer, String> {
        let frozen = self.open.lock().get_mut(&name).map(|open| {
            open.until_ms = self.shared.host.monotonic_ms() + UNUSED_MS;
            Arc::clone(&open.frozen)
        });
        let frozen = frozen.ok_or("has restarted, or the moment was not read for too long")?;
        let lost = || "cannot keep all records that were replaced since the moment".to_owned();
        let (engine, version) = (&self.shared.engine, frozen.version(partition).ok_or_else(lost)?);
        let present = loop {
            let store = engine.clone();
            let page = move || store.found_changes(partition, after, PAGE_BYTES, usize::MAX);
            let found = self.shared.readers.read(page).await;
            if let Some(present) = found.map_err(|error| format!("cannot read a record: {error}"))? {
                break present;
            }
            let mut search = engine.begin_search(partition, after);
            while let Some(unfinished) = engine.continue_search(search) {
                search = unfinished;
                tokio::task::yield_now().await;
            }
        };
        let (replaced, are_all) = frozen.replaced(partition, after, PAGE_BYTES).ok_or_else(lost)?;
        let ends =
            [present.more.then_some(present.up_to), replaced.last().filter(|_| !are_all).map(version_of)];
        let up_to = ends.into_iter().flatten().fold(version, Version::min);
        let mut records = [present.records, replaced].concat();
        records.retain(|record| record.version <= up_to);
        records.sort_unstable_by_key(version_of);
        records.dedup_by_key(|record| record.version);
        Ok(MomentAnswer::Page(MomentPage { records, next: (up_to < version).then_some(up_to) }))
    }
}

const BUSY: &str = "is busy with other moments";

/// Returns the writes of the cut's prepared shares whose transactions are committed.
fn completions_of(cut: Cut, committed: &[TransactionId]) -> impl Iterator<Item = Record> {
    let is_due = |id: &TransactionId| committed.contains(id) && !planted(Mutation::MomentWithoutShares);
    let writes =
        cut.prepared.into_iter().filter(move |(id, _)| is_due(id)).flat_map(|(_, share)| share.writes);
    writes.map(move |(key, effect)| Record { version: cut.version, ..record(key, effect) })
}

fn version_of(record: &Record) -> Version {
    record.version
}

fn not_served(partition: Partition) -> String {
    format!("does not serve partition {partition} at present")
}

fn too_slow() -> String {
    format!("did not hear of all other nodes within its pause of {PAUSE_MS_MAX} ms")
}
