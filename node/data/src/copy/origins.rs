//! Keeps the [origins](Origin) of records for as long as further copies may be merged (rule R32).
//!
//! A merge gives each record a new version, which would make it win against a newer record of the next copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::{Epoch, NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::ClusterState;
use caskade_engine::replicated::{InventoryEntry, position_of};
use caskade_engine::spaces::{Space, is_internal, is_origin, origin_key};
use caskade_engine::{ReadError, Record};
use caskade_kv::Effect;
use tokio::sync::Mutex;

use super::transfer::{CopyError, Transfer, Transfers};
use crate::cells::PrimaryState;
use crate::partition::{Origin, keys_of_shares, open_transactions, position_of_share, record, version};

/// Records that one write removes.
const REMOVED_PER_WRITE: usize = 512;

/// Reads, writes and removes the origins of this node's partitions.
#[derive(Clone)]
pub(crate) struct Origins {
    transfers: Transfers,
    /// The last state in which no origin was left to remove. Locked during a removal.
    clean_in: Arc<Mutex<Epoch>>,
}

/// Returns whether a copy other than that of `merged` may be merged. A node that is down may bring one that
/// the state does not know.
fn expects_copy(state: &ClusterState, partition: Partition, merged: Option<NodeId>) -> bool {
    let mut replicas = state.partition(partition).into_iter().flat_map(|entry| &entry.replicas);
    replicas.any(|it| it.unmerged.is_some() && Some(it.node) != merged)
        || state.members.keys().any(|node| !state.is_up(*node))
        || !state.not_returned().is_empty()
}

impl Origins {
    pub(super) fn new(transfers: &Transfers) -> Self {
        Self { transfers: transfers.clone(), clean_in: Arc::default() }
    }

    /// Returns whether the merge of this copy must write origins.
    pub(super) fn are_needed(&self, transfer: Transfer) -> bool {
        let state = self.transfers.shared.state();
        expects_copy(&state, transfer.partition, Some(transfer.node)) && !planted(Mutation::ForgetOrigins)
    }

    fn read(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        position: Option<u64>,
        here: u64,
    ) -> Result<Option<Origin>, CopyError> {
        Ok(Origin::decode(
            self.transfers.newest_record(primary, &origin_key(partition, position).into())?,
            here,
        ))
    }

    /// Returns the origin of a key's record with the version `here`.
    pub(super) fn of(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        key: &Bytes,
        here: u64,
    ) -> Result<Option<Origin>, CopyError> {
        self.read(primary, partition, Some(position_of(key)), here)
    }

    /// Returns the same for published records, by position.
    pub(super) async fn of_all(
        &self,
        partition: Partition,
        entries: &[InventoryEntry],
    ) -> Result<BTreeMap<u64, Origin>, ReadError> {
        let shared = &self.transfers.shared;
        if !shared.engine.is_live(&origin_key(partition, None)) {
            return Ok(BTreeMap::new());
        }
        let engine = shared.engine.clone();
        let entries = entries.to_vec();
        let read = move || {
            let mut origins = BTreeMap::new();
            for entry in entries {
                let found =
                    Origin::decode(engine.read(&origin_key(partition, Some(entry.position)))?, entry.version);
                origins.extend(found.map(|origin| (entry.position, origin)));
            }
            Ok(origins)
        };
        shared.readers.run(read).await
    }

    /// Returns the origins of the writes in the shares that were open before this version.
    pub(super) fn of_open_writes(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        began: u64,
    ) -> Result<BTreeMap<Bytes, Origin>, CopyError> {
        let mut writes = BTreeMap::new();
        let Some(journal) = self.transfers.own_journal(primary, partition)?.whole else { return Ok(writes) };
        for id in open_transactions(&journal) {
            let origin = self
                .read(primary, partition, Some(position_of_share(id)), 0)?
                .unwrap_or(Origin::Own(journal.version));
            if origin.version() < began && !planted(Mutation::ShareOutlivesDeletion) {
                writes.extend(
                    keys_of_shares(&journal, |other| other == id).into_iter().map(|key| (key, origin)),
                );
            }
        }
        Ok(writes)
    }

    /// Returns the version up to which the merged copies have had every record.
    pub(super) fn forgotten(&self, primary: &PrimaryState, partition: Partition) -> Result<u64, CopyError> {
        Ok(self.read(primary, partition, None, 0)?.map_or(0, Origin::version))
    }

    /// Raises that version, at the end of a copy's merge.
    pub(super) fn raise_forgotten(
        &self,
        primary: &mut PrimaryState,
        partition: Partition,
        to: u64,
    ) -> Result<(), CopyError> {
        if to > self.forgotten(primary, partition)? {
            self.transfers.order(primary, vec![Origin::Merged(to).encode(partition, None, 0)]);
        }
        Ok(())
    }

    /// Adds its origin to the next write of a primary, which stands for this record of a merged copy.
    pub(super) fn add(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        records: &mut Vec<Record>,
        theirs: &Record,
    ) -> Result<(), CopyError> {
        let place = records.iter().rposition(|record| record.key == theirs.key);
        let here = place.map_or(0, |place| version(primary.term(), primary.last() + 1 + place as u64));
        let origin = Origin::Merged(theirs.version);
        self.append(
            primary,
            partition,
            records,
            vec![origin.encode(partition, Some(position_of(&theirs.key)), here)],
        )
    }

    /// Adds the origins of the shares in a merged copy's journal to the next write.
    pub(super) fn add_shares(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        records: &mut Vec<Record>,
        journal: &Record,
    ) -> Result<(), CopyError> {
        let origins = open_transactions(journal)
            .into_iter()
            .map(|id| Origin::Merged(journal.version).of_share(partition, id));
        self.append(primary, partition, records, origins.collect())
    }

    /// Adds their origins to records that the primary is about to write again, unchanged.
    pub(super) fn keep(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        records: &mut Vec<Record>,
    ) -> Result<(), CopyError> {
        let Some(began) = self.transfers.shared.view.generation_start(partition) else { return Ok(()) };
        let mut origins = Vec::new();
        for (former, sequence) in
            records.iter().zip(primary.last() + 1..).filter(|(it, _)| !is_internal(&it.key))
        {
            let own = (former.version < began).then_some(Origin::Own(former.version));
            let origin = self.of(primary, partition, &former.key, former.version)?.or(own);
            let position = Some(position_of(&former.key));
            origins
                .extend(origin.map(|it| it.encode(partition, position, version(primary.term(), sequence))));
        }
        self.append(primary, partition, records, origins)
    }

    /// Adds origins to a write, or replaces those that it has.
    fn append(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        records: &mut Vec<Record>,
        mut origins: Vec<Record>,
    ) -> Result<(), CopyError> {
        if !origins.is_empty() && self.read(primary, partition, None, 0)?.is_none() {
            origins.push(Origin::Merged(0).encode(partition, None, 0));
        }
        let mut origins = BTreeMap::from_iter(origins.into_iter().map(|it| (it.key.clone(), it)));
        for record in records.iter_mut() {
            if let Some(origin) = origins.remove(&record.key) {
                *record = origin;
            }
        }
        records.extend(origins.into_values());
        Ok(())
    }

    /// Starts to remove the origins of the partitions that expect no further copy.
    pub(crate) fn remove_unneeded(&self) {
        let shared = &self.transfers.shared;
        let state = shared.state();
        let Some(mut clean_in) =
            Arc::clone(&self.clean_in).try_lock_owned().ok().filter(|it| **it != state.epoch)
        else {
            return;
        };
        let own = state.partitions().filter(|(_, entry)| entry.primary() == Some(shared.node));
        let due = own.filter(|(partition, _)| {
            shared.engine.is_live(&origin_key(*partition, None)) && !expects_copy(&state, *partition, None)
        });
        let due = Vec::from_iter(
            due.flat_map(|(partition, entry)| Transfer::beside(&state, partition, entry.term, shared.node)),
        );
        if due.is_empty() {
            *clean_in = state.epoch;
            return;
        }
        let origins = self.clone();
        shared.host.spawn(async move {
            for own in due {
                if let Err(error) = origins.remove(own).await {
                    tracing::debug!(own.partition, %error, "cannot remove the origins of merged keys yet");
                }
            }
            drop(clean_in);
        });
    }

    async fn remove(&self, own: Transfer) -> Result<(), CopyError> {
        let shared = &self.transfers.shared;
        let partition = own.partition;
        let last = Bytes::from(origin_key(partition, None));
        let mut next = Some(0);
        while let Some(from) = next {
            let engine = shared.engine.clone();
            // By name, because each key may have a cold origin.
            let list =
                move || engine.space_page_by_flags(partition, Space::Other, from, REMOVED_PER_WRITE, None);
            let page = shared.readers.read(list).await?;
            next = page.next;
            let keys = page
                .keys
                .into_iter()
                .map(|it| it.key)
                .filter(|key| is_origin(key) && *key != last)
                .chain(next.is_none().then(|| last.clone()));
            let tombstones = Vec::from_iter(keys.map(|key| record(key, Effect::Remove)));
            let order = |primary: &mut PrimaryState| {
                if expects_copy(&shared.state(), partition, None) || primary.pauses_upkeep() {
                    return Err(CopyError::Void);
                }
                self.transfers.order(primary, tombstones.clone());
                Ok(())
            };
            if !tombstones.is_empty() {
                self.transfers.when_room(own, tombstones.len(), order).await?;
            }
        }
        Ok(())
    }
}
