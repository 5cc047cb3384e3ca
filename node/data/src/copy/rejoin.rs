//! Merges a copy of an older generation **by value** (rule R10). Records that only this copy has were written
//! by the side that a takeover left behind. The primary orders them again, like client writes. A reconcile
//! would treat them as never acknowledged and remove them. The same is done with the live copies
//! of a partition whose last complete copy was given up ([`caskade_cluster::state::give_up`]).
//!
//! Runs before the replica receives any write and before the copies are compared.
//! Examines old records that the base of the takeover had not seen: those above its highest version then, if
//! known.
//!
//! - Key not written or deleted since the takeover: the primary orders the replica's record again.
//! - Otherwise the present generation's state stands. If the two differ, the key is in conflict: counted,
//!   logged, and the first keys are named in an event.
//!
//! A key that the replica lacks is deleted if the replica has dropped its tombstone ([`super::forgotten`]).
//!
//! A collection is judged by its head, and taken with all its pages or not at all ([`super::restage`]). The
//! transactions in the replica's journal are added to this node's; for their votes see [`votes`].
//!
//! The merge can be repeated from any point: a record ordered before is found equal, or is the newest one.

mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::{NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::events::Severity;
use caskade_cluster::state::{ClusterState, OlderGeneration};
use caskade_engine::Record;
use caskade_engine::replicated::{InventoryEntry, position_of};
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::{is_internal, is_origin, is_part_of_collection, origin_key};
use caskade_kv::Effect;
use parking_lot::Mutex;

use super::journals::OwnJournal;
use super::listing::{Stretch, scattered};
use super::open_pops::OpenPops;
use super::origins::Origins;
use super::restage::{Staged, records_for};
use super::transfer::{CopyError, POSITIONS_PER_ASK, Transfer, Transfers};
use crate::cells::{Cells, PrimaryState};
use crate::heal::names::shown;
use crate::maintenance::tasks::{TaskBoard, Work};
use crate::partition::{
    Doubt, Origin, PrimaryEvent, is_journal, is_slot, journal_key, keys_of_paged_shares, keys_of_shares,
    keys_of_staged_shares, locked_keys, record, term_of, united, version, without_writes,
};
use crate::recovery::{LocalKey, MergeRule, MergeVerdict, RecordVersion, TombstoneHorizon, head_of};
use crate::shared::Shared;

/// Upper bound of the keys in conflict that the event names. Further ones are only counted.
const NAMED_MAX: usize = 10;
/// Upper bound of the keys in conflict that are logged for one returned node; further ones are only counted.
const LOGGED_MAX: u64 = 1000;
/// Records that the write of one key may have: anchor, alarm, head, journal and two origins.
const KEY_RECORDS: usize = 6;
/// Time for which the merges of one node's copies let entry nodes finish their open transactions.
const FINISH_MS: u64 = 1_000;

/// Counts of the records that only one returned node had.
#[derive(Clone, Debug, Default)]
struct Rejoined {
    written: u64,
    deleted: u64,
    conflicts: u64,
    named: Vec<String>,
    /// The keys that a takeover has given the writes of undecided votes.
    undecided: votes::UndecidedKeys,
    /// Number of the collections of which the node lacks pages.
    incomplete: u64,
    /// The node returns from another branch of the log. Versions of two branches do not show every conflict.
    of_branch: bool,
    /// Begin of the first merge, in milliseconds of the monotonic clock.
    began_ms: u64,
}

impl Rejoined {
    /// Counts the verdict on a record of this node, and logs a key whose change is not taken.
    fn count(&mut self, node: NodeId, verdict: MergeVerdict, key: &[u8], has_value: bool) {
        match (verdict, has_value) {
            (MergeVerdict::Leave, _) => {}
            // Operators count the keys of clients, not journals and receipts.
            _ if is_internal(key) => {}
            (MergeVerdict::Write, true) => self.written += 1,
            (MergeVerdict::Write, false) => self.deleted += 1,
            (MergeVerdict::Incomplete, _) => {
                self.incomplete += 1;
                if self.incomplete <= LOGGED_MAX {
                    let key = shown(key).escape_ascii().to_string();
                    tracing::warn!(%node, key, "a returned node has only parts of a collection that it had \
                        changed; the key keeps the value of the present generation");
                }
            }
            (MergeVerdict::Conflict, _) => {
                self.conflicts += 1;
                let key = shown(key).escape_ascii().to_string();
                if self.conflicts <= LOGGED_MAX {
                    tracing::warn!(%node, key, "a key was changed on both sides of a takeover; it keeps the \
                        value of the present generation");
                }
                if self.named.len() < NAMED_MAX {
                    self.named.push(key);
                }
            }
        }
    }
}

/// The merge of one copy.
struct Merge {
    transfer: Transfer,
    rule: MergeRule,
    /// The keys of the shares that were open here when the copy was lost. A newer record of such a key shows
    /// that its transaction has ended, so the share must not overwrite it.
    open: BTreeSet<Bytes>,
    /// The origins of these writes, where they can be compared with the deletions of the copy.
    inherited: BTreeMap<Bytes, Origin>,
    /// The version up to which a record was deleted if this node lacks it.
    forgotten_here: u64,
    /// Whether the partition waits for this copy, because a directory went back.
    is_awaited: bool,
    /// Whether a further copy may follow.
    needs_origins: bool,
    pops: OpenPops,
}

/// Merges copies of an older generation into this node's.
pub(crate) struct Rejoiner {
    shared: Arc<Shared>,
    cells: Arc<Cells>,
    transfers: Transfers,
    tasks: Arc<TaskBoard>,
    /// Counts of merged records by returned node, until the event is reported.
    merged: Mutex<BTreeMap<NodeId, Rejoined>>,
    pub(crate) origins: Origins,
    /// Locked during a merge, by partition. Each merge must see the origins of the one before it.
    turns: Vec<tokio::sync::Mutex<()>>,
}

impl Rejoiner {
    /// Creates the state of a node that has merged nothing yet.
    pub(super) fn new(cells: &Arc<Cells>, tasks: &Arc<TaskBoard>, transfers: &Transfers) -> Self {
        Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            transfers: transfers.clone(),
            tasks: Arc::clone(tasks),
            merged: Mutex::default(),
            origins: Origins::new(transfers),
            turns: all_partitions().map(|_| tokio::sync::Mutex::default()).collect(),
        }
    }

    /// Merges the records that only the replica has, if its store is of an older generation.
    pub(super) async fn merge(&self, transfer: Transfer) -> Result<(), CopyError> {
        let Transfer { partition, term, node, unmerged: Some(unmerged), .. } = transfer else {
            return Ok(());
        };
        if !planted(Mutation::ReconcileOlderGeneration) {
            let _turn = self.turns[usize::from(partition)].lock().await;
            self.merge_unseen(transfer, &unmerged).await?;
            self.transfers.sync_taken().await?;
        }
        let merged = PrimaryEvent::Merged { node };
        self.cells.with_primary(partition, term, |primary| primary.on_event(merged)).ok_or(CopyError::Void)
    }

    /// Merges the records that this node never had, and waits until they are durable here: only then may the
    /// replica's own records be replaced.
    async fn merge_unseen(&self, transfer: Transfer, unmerged: &OlderGeneration) -> Result<(), CopyError> {
        let Transfer { partition, term, node, .. } = transfer;
        let now_ms = self.shared.host.monotonic_ms();
        // The entry makes `report_merged` report the end, even if there is nothing to merge.
        let first = || Rejoined { began_ms: now_ms, ..Rejoined::default() };
        let began_ms = self.merged.lock().entry(node).or_insert_with(first).began_ms;
        if !self.keys_of_older_shares(transfer).is_empty() {
            // The share of a running commit is newer than any record of the copy.
            tokio::time::sleep(Duration::from_millis((began_ms + FINISH_MS).saturating_sub(now_ms))).await;
        }
        let (mut listing, mut positions) = (self.transfers.listing(transfer), Vec::new());
        let (of_journal, mut has_journal) = (position_of(&journal_key(partition)), false);
        let forgotten = self.transfers.forgotten(transfer).await?;
        let common = self.shared.state().common_term(node, partition);
        let rule = MergeRule { unmerged: *unmerged, common };
        let first_own = common.map_or(unmerged.first_term, |it| unmerged.first_term.min(it + 1));
        let inherited = self.inherited_writes(transfer, first_own);
        let outlived = inherited.iter().filter(|(_, origin)| forgotten.deletes(0, Some(**origin)));
        let mut outlived = BTreeMap::from_iter(outlived.map(|(key, _)| (position_of(key), key.clone())));
        let mut deleted = Vec::new();
        let mut pops = OpenPops::begin(&self.transfers, partition).await;
        while let Some(stretch) = listing.next().await? {
            pops.fetch_settled(&self.transfers, transfer, &stretch, version(first_own, 0)).await?;
            let Stretch { mut mine, theirs } = stretch;
            theirs.iter().for_each(|(position, ..)| drop(outlived.remove(position)));
            deleted.extend(self.compare_origins(partition, &mut mine, &theirs, forgotten).await?);
            has_journal |=
                theirs.iter().any(|&(position, _, is_tombstone)| position == of_journal && !is_tombstone);
            let [mine, theirs] = Stretch { mine, theirs }.listed();
            positions.extend(rule.unseen(&mine, &theirs).iter().map(|position| position.0));
        }
        pops.find_strays(&self.transfers, transfer).await?;
        positions.retain(|position| *position != of_journal || !has_journal);
        // The journal comes first, because its votes supersede the records of their keys.
        let positions: Vec<u64> =
            has_journal.then_some(of_journal).into_iter().chain(scattered(&positions)).collect();
        let (work, keys) = (Work::Rejoin(node), positions.len() as u64);
        self.tasks.add_work(work, "rejoin", "data of an older generation", keys, 0);
        let mut merge = Merge {
            transfer,
            rule,
            open: self.keys_of_older_shares(transfer),
            inherited,
            forgotten_here: self.shared.forgotten_before(partition, unmerged),
            is_awaited: self.shared.state().awaited().get(&partition).is_some_and(|it| it.contains(&node)),
            needs_origins: self.origins.are_needed(transfer),
            pops,
        };
        let merged = async {
            let voted = self.merge_positions(&mut merge, &positions).await?;
            for key in outlived.into_values().filter(|key| !voted.contains(key)) {
                self.drop_open_write(&merge, key).await?;
            }
            self.delete_forgotten(&merge, &deleted, &voted, forgotten).await
        };
        let merged = merged.await;
        self.tasks.finish_work(work);
        merged?;
        if merge.needs_origins && forgotten.own > 0 {
            let raise =
                |primary: &mut PrimaryState| self.origins.raise_forgotten(primary, partition, forgotten.own);
            self.transfers.when_room(transfer, 1, raise).await?;
        }
        self.transfers.published(partition, term).await
    }

    /// Gives records the versions of their origins. Returns the positions of the live
    /// records that the replica has deleted and forgotten.
    async fn compare_origins(
        &self,
        partition: Partition,
        mine: &mut [InventoryEntry],
        theirs: &[(u64, u64, bool)],
        forgotten: TombstoneHorizon,
    ) -> Result<Vec<u64>, CopyError> {
        let origins = self.origins.of_all(partition, mine).await?;
        let mut deleted = Vec::new();
        for InventoryEntry { position, version, tombstone } in mine {
            let is_absent = theirs.binary_search_by_key(position, |entry| entry.0).is_err();
            let origin = origins.get(position).copied();
            if is_absent && !*tombstone && forgotten.deletes(*version, origin) {
                deleted.push(*position);
            }
            *version = origin.map_or(*version, Origin::version);
        }
        Ok(deleted)
    }

    /// Deletes the keys at these positions, unless they were written since. The sweeper removes their pages.
    async fn delete_forgotten(
        &self,
        merge: &Merge,
        positions: &[u64],
        voted: &BTreeSet<Bytes>,
        forgotten: TombstoneHorizon,
    ) -> Result<(), CopyError> {
        let partition = merge.transfer.partition;
        for positions in positions.chunks(POSITIONS_PER_ASK) {
            let mut keys = self.transfers.own_keys(partition, positions).await?;
            keys.retain(|key| {
                !is_part_of_collection(key)
                    && !is_journal(key)
                    && !is_slot(key)
                    && !is_origin(key)
                    && !voted.contains(key)
            });
            for key in keys {
                let delete = |primary: &mut PrimaryState| {
                    let Some(mine) = self.transfers.newest_record(primary, &key)? else {
                        return Ok(MergeVerdict::Leave);
                    };
                    if !forgotten
                        .deletes(mine.version, self.origins.of(primary, partition, &key, mine.version)?)
                    {
                        return Ok(MergeVerdict::Leave);
                    }
                    let tombstone = Record { version: forgotten.own, ..record(key.clone(), Effect::Remove) };
                    self.order(merge, primary, vec![tombstone.clone()], &tombstone)?;
                    Ok(MergeVerdict::Write)
                };
                let verdict = self.transfers.when_room(merge.transfer, KEY_RECORDS, delete).await?;
                self.note_merged(merge, verdict, &key, false);
            }
        }
        Ok(())
    }

    /// Orders the records that stand for this record of the replica.
    fn order(
        &self,
        merge: &Merge,
        primary: &mut PrimaryState,
        mut records: Vec<Record>,
        theirs: &Record,
    ) -> Result<(), CopyError> {
        if !records.is_empty() {
            merge.pops.replace(&self.transfers, primary, theirs)?;
        }
        if merge.needs_origins {
            self.origins.add(primary, merge.transfer.partition, &mut records, theirs)?;
        }
        if !records.is_empty() {
            self.transfers.order(primary, records);
        }
        Ok(())
    }

    /// Decides on a record of the replica. Among the records of merged copies, the newest one wins.
    fn decide(
        &self,
        merge: &Merge,
        primary: &mut PrimaryState,
        theirs: &Record,
    ) -> Result<MergeVerdict, CopyError> {
        let partition = merge.transfer.partition;
        let newest = self.transfers.newest_record(primary, &theirs.key)?;
        let here = newest.as_ref().map_or(0, |record| record.version);
        let forgotten_here: u64 = match merge.is_awaited && newest.is_none() {
            true => self.shared.forgotten_after_restore(partition, term_of(theirs.version)),
            false => 0,
        };
        let local = LocalKey {
            newest,
            origin: self.origins.of(primary, partition, &theirs.key, here)?,
            open_write: merge.inherited.get(&theirs.key).copied(),
            deleted_up_to: forgotten_here
                .max(merge.forgotten_here)
                .max(self.origins.forgotten(primary, partition)?),
        };
        let verdict = merge.rule.judge(&local, theirs);
        if verdict == MergeVerdict::Leave && local.needs_origin_of(theirs) {
            self.order(merge, primary, Vec::new(), theirs)?;
        }
        Ok(verdict)
    }

    /// Returns the keys of this node's open shares whose transactions began before the last loss.
    fn keys_of_older_shares(&self, Transfer { partition, term, .. }: Transfer) -> BTreeSet<Bytes> {
        let read = |primary: &mut PrimaryState| self.transfers.own_journal(primary, partition);
        // No share of a damaged journal is applied.
        let Some(Ok(OwnJournal { whole: Some(journal), .. })) =
            self.cells.with_primary(partition, term, read)
        else {
            return BTreeSet::new();
        };
        let state = self.shared.state();
        keys_of_shares(&journal, |id| Doubt::of(&state, id).concerns(partition)).into_iter().collect()
    }

    /// Returns the origins of the writes that were open here before this term.
    fn inherited_writes(
        &self,
        Transfer { partition, term, .. }: Transfer,
        first: Term,
    ) -> BTreeMap<Bytes, Origin> {
        let read =
            |primary: &mut PrimaryState| self.origins.of_open_writes(primary, partition, version(first, 0));
        // No share of a damaged journal is applied.
        self.cells.with_primary(partition, term, read).and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the journal for the next write, if an older share in it must lose its write of this key.
    fn journal_without(
        &self,
        merge: &Merge,
        primary: &mut PrimaryState,
        key: &Bytes,
    ) -> Result<Option<Record>, CopyError> {
        if merge.open.contains(key)
            && let OwnJournal { whole: Some(mut mine), slots } =
                self.transfers.own_journal(primary, merge.transfer.partition)?
            && !without_writes(&mut mine, |other| other == key).is_empty()
        {
            return self.transfers.order_slots(primary, KEY_RECORDS, mine, &slots).map(Some);
        }
        Ok(None)
    }

    /// Keeps an open share from creating a key that the replica has deleted and forgotten since.
    async fn drop_open_write(&self, merge: &Merge, key: Bytes) -> Result<(), CopyError> {
        let write = |primary: &mut PrimaryState| {
            if let Some(journal) = self.journal_without(merge, primary, &key)? {
                self.transfers.order(primary, vec![journal]);
            }
            Ok(())
        };
        self.transfers.when_room(merge.transfer, KEY_RECORDS, write).await
    }

    /// Merges the replica's records at these positions. Returns the keys of its shares.
    async fn merge_positions(
        &self,
        merge: &mut Merge,
        positions: &[u64],
    ) -> Result<BTreeSet<Bytes>, CopyError> {
        let mut last = None;
        let mut prepared = Vec::new();
        let mut voted = BTreeSet::new();
        for positions in positions.chunks(POSITIONS_PER_ASK) {
            let mut left = positions;
            while !left.is_empty() {
                let (records, done) = self.transfers.records(merge.transfer, left).await?;
                for mut record in records {
                    if is_journal(&record.key) {
                        if self.has_outlived(merge, &record).await? {
                            continue;
                        }
                        record = self.transfers.whole_journal(merge.transfer, record).await?;
                        if self.is_takeover(merge) {
                            voted = self.decide_votes(merge, &mut record).await?;
                        } else {
                            prepared = self.keep_votes(merge, &mut record).await?;
                        }
                        // The shares that stay are newer than the replica's records of their keys.
                        prepared.extend(keys_of_shares(&record, |_| true));
                        for key in &prepared {
                            merge.open.remove(key);
                        }
                        if keys_of_paged_shares(&record).is_empty() {
                            self.merge_journal(merge, &record).await?;
                        } else {
                            // It depends on what becomes of these keys.
                            last = Some(record);
                        }
                    } else if (!is_part_of_collection(&record.key) || planted(Mutation::MergePages))
                        && !is_slot(&record.key)
                        && !is_origin(&record.key)
                        && !voted.contains(&record.key)
                    {
                        merge.pops.note(&record);
                        self.merge_record(merge, &record, &[]).await?;
                    }
                }
                self.tasks.advance(Work::Rejoin(merge.transfer.node), done as u64, 0);
                left = left.get(done..).unwrap_or_default();
            }
        }
        if let Some(journal) = last {
            self.merge_journal(merge, &journal).await?;
        }
        voted.extend(prepared);
        Ok(voted)
    }

    /// Copies the pages of a head that is to be merged. `voted`: the pages in the replica's votes. Returns
    /// the verdict instead if the record is a head with pages, and is not taken.
    async fn stage(
        &self,
        merge: &Merge,
        theirs: &Record,
        voted: &[Record],
    ) -> Result<Result<Option<Staged>, MergeVerdict>, CopyError> {
        let transfer = merge.transfer;
        let origin = origin_key(transfer.partition, Some(position_of(&theirs.key)));
        self.transfers.warm(&[theirs.key.clone(), origin.into()]).await;
        let head = head_of(theirs).filter(|_| !planted(Mutation::MergePages));
        let Some((head, paging)) = head.as_ref().and_then(|head| Some((head, head.paging.as_ref()?))) else {
            return Ok(Ok(None));
        };
        let verdict =
            self.transfers.when_room(transfer, 1, |primary| self.decide(merge, primary, theirs)).await?;
        if verdict != MergeVerdict::Write {
            return Ok(Err(verdict));
        }
        let staged = self.transfers.restage(transfer, &theirs.key, (head, paging), voted).await?;
        Ok(staged.map(Some).ok_or(MergeVerdict::Incomplete))
    }

    /// Merges one record. `voted`: the pages in the replica's votes.
    async fn merge_record(
        &self,
        merge: &Merge,
        theirs: &Record,
        voted: &[Record],
    ) -> Result<MergeVerdict, CopyError> {
        let note = |verdict| {
            self.note_merged(merge, verdict, &theirs.key, theirs.value.is_some());
            verdict
        };
        let staged = match self.stage(merge, theirs, voted).await? {
            Ok(staged) => staged,
            Err(verdict) => return Ok(note(verdict)),
        };
        // Decided again: a client may have written the key while its pages were copied.
        let write = |primary: &mut PrimaryState| {
            let verdict = self.decide(merge, primary, theirs)?;
            if verdict != MergeVerdict::Write {
                return Ok(verdict);
            }
            staged.iter().try_for_each(|staged| self.transfers.check_stage(primary, staged))?;
            let mut records = records_for(theirs, staged.as_ref().map_or(0, |staged| staged.id));
            records.extend(self.journal_without(merge, primary, &theirs.key)?);
            self.order(merge, primary, records, theirs)?;
            Ok(verdict)
        };
        self.transfers.when_room(merge.transfer, KEY_RECORDS, write).await.map(note)
    }

    /// Adds the transactions of the replica's journal to this node's, without the writes of changed keys.
    async fn merge_journal(&self, merge: &Merge, theirs: &Record) -> Result<(), CopyError> {
        if theirs.value.is_none() || !merge.rule.is_unseen(RecordVersion(theirs.version)) {
            return Ok(());
        }
        let partition = merge.transfer.partition;
        let write = |primary: &mut PrimaryState| {
            let OwnJournal { whole: mine, slots } = self.transfers.own_journal(primary, partition)?;
            // A merge takes pages only with a stored head, and so lacks those written before a share.
            let mut changed = BTreeSet::from_iter(keys_of_staged_shares(theirs));
            changed.extend(mine.iter().flat_map(|mine| locked_keys(mine, theirs)));
            let mut newer = BTreeSet::new();
            let paged = BTreeSet::from_iter(keys_of_paged_shares(theirs));
            for key in keys_of_shares(theirs, |_| true) {
                let Some(mut own) = self.transfers.newest_record(primary, &key)? else { continue };
                // A share with pages fits only the collection for which it was made.
                if let Some(Origin::Own(origin)) = self.origins.of(primary, partition, &key, own.version)?
                    && !paged.contains(&key)
                {
                    own.version = origin;
                }
                if merge.rule.is_changed_here(RecordVersion(own.version)) {
                    changed.insert(key);
                } else if own.version > theirs.version {
                    newer.insert(key);
                }
            }
            let mut theirs = theirs.clone();
            without_writes(&mut theirs, |key| newer.contains(key));
            let conflicts = without_writes(&mut theirs, |key| changed.contains(key));
            if let Some(journal) = united(mine.as_ref(), &theirs) {
                let mut records = Vec::new();
                if merge.needs_origins {
                    self.origins.add_shares(primary, partition, &mut records, &theirs)?;
                }
                records.push(self.transfers.order_slots(primary, records.len(), journal, &slots)?);
                self.transfers.order(primary, records);
            }
            Ok(conflicts)
        };
        for key in self.transfers.when_room(merge.transfer, 1, write).await? {
            self.note_merged(merge, MergeVerdict::Conflict, &key, true);
        }
        Ok(())
    }

    fn note_merged(&self, merge: &Merge, verdict: MergeVerdict, key: &Bytes, has_value: bool) {
        let mut merging = self.merged.lock();
        let merged = merging.entry(merge.transfer.node).or_default();
        merged.of_branch |= merge.rule.common.is_some();
        merged.count(merge.transfer.node, verdict, key, has_value);
    }

    /// Reports returned nodes whose copies are merged in all partitions that this node is primary of.
    pub(crate) fn report_merged(&self) {
        let state = self.shared.state();
        let own = || state.partitions().filter(|(_, entry)| entry.primary() == Some(self.shared.node));
        let waits = |node: NodeId| own().any(|(p, _)| unmerged(&state, p, node).is_some());
        let done: Vec<(NodeId, Rejoined)> =
            self.merged.lock().extract_if(.., |node, _| !waits(*node)).collect();
        for (node, merged) in done {
            let Rejoined { written, deleted, conflicts, named, undecided, incomplete, of_branch, .. } =
                merged;
            let (source, at_least, kept) = if of_branch {
                ("another branch of the topology log", "at least ", "surviving branch")
            } else {
                (
                    "an older generation or of partitions whose data loss was accepted",
                    "",
                    "present generation",
                )
            };
            let mut message = format!(
                "node {} returned with data of {source}, and node {} merged it by value: it applied \
                 {written} writes and {deleted} deletions that only the returned node had; \
                 {at_least}{conflicts} keys had changed on both sides and keep the value of the {kept}",
                self.shared.name_of(node),
                self.shared.name_of(self.shared.node)
            );
            if conflicts > 0 {
                message.push_str(&format!(": {}", named.join(", ")));
                if conflicts > named.len() as u64 {
                    message.push_str(" and others (they are in this node's log)");
                }
            }
            if incomplete > 0 {
                message.push_str(&format!(
                    "; {incomplete} collections were not taken, because the returned node lacks pages of \
                     them (their keys are in this node's log); another returned node may have them intact"
                ));
            }
            self.shared.report(Severity::Warning, node, message + &undecided.text());
        }
    }
}

fn unmerged(state: &ClusterState, partition: Partition, node: NodeId) -> Option<OlderGeneration> {
    state.partition(partition)?.replica(node)?.unmerged
}

#[cfg(test)]
mod tests;
