//! Stores the results of a merge by value for as long as further copies may follow (rule R32).
//!
//! A merge gives each record a new version, which would make it win against a newer record of the next copy.
//! So an *origin* is written with it, and replicated like it. Its value has two big-endian versions: that of
//! the key here, or 0 without a record, and the one in the merged copy.
//!
//! The origin of the partition itself has 0, and the version up to which the merged copies have had every
//! record. Invariant: it lives while any other origin of the partition does.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::replicated::{InventoryEntry, position_of};
use caskade_engine::spaces::{Space, is_origin, origin_key};
use caskade_engine::{ReadError, Record};
use tokio::sync::Mutex;

use super::transfer::{CopyError, Transfer, Transfers};
use crate::cluster::state::ClusterState;
use crate::data::cells::PrimaryState;
use crate::id::{Epoch, NodeId, Partition};
use crate::kv::Effect;
use crate::mutation::{Mutation, planted};
use crate::partition::{record, version};

/// Records that one write removes.
const REMOVED_PER_WRITE: usize = 512;

/// Reads, writes and removes the origins of this node's partitions.
#[derive(Clone)]
pub(crate) struct Origins {
    transfers: Transfers,
    /// The last state in which no origin was left to remove. Locked during a removal.
    clean_in: Arc<Mutex<Epoch>>,
}

fn encode(partition: Partition, position: Option<u64>, here: u64, origin: u64) -> Record {
    let value = [here.to_be_bytes(), origin.to_be_bytes()].concat().into();
    record(origin_key(partition, position).into(), Effect::Write { value, user_flags: 0, expiry_ms: 0 })
}

/// Returns the version in the merged copy, unless the key was written since.
fn decode(origin: Option<Record>, here: u64) -> Option<u64> {
    Some(u64::from_be_bytes(origin?.value?.strip_prefix(&here.to_be_bytes())?.try_into().ok()?))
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
        state.uses_protocol_5()
            && expects_copy(&state, transfer.partition, Some(transfer.node))
            && !planted(Mutation::ForgetOrigins)
    }

    fn read(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        position: Option<u64>,
        here: u64,
    ) -> Result<Option<u64>, CopyError> {
        Ok(decode(self.transfers.newest_record(primary, &origin_key(partition, position).into())?, here))
    }

    /// Returns the version that a key's record with the version `here` had in a merged copy.
    pub(super) fn of(
        &self,
        primary: &PrimaryState,
        partition: Partition,
        key: &Bytes,
        here: u64,
    ) -> Result<Option<u64>, CopyError> {
        self.read(primary, partition, Some(position_of(key)), here)
    }

    /// Returns the same for published records, by position.
    pub(super) async fn of_all(
        &self,
        partition: Partition,
        entries: &[InventoryEntry],
    ) -> Result<BTreeMap<u64, u64>, ReadError> {
        let shared = &self.transfers.shared;
        if !shared.engine.is_live(&origin_key(partition, None)) {
            return Ok(BTreeMap::new());
        }
        let engine = shared.engine.clone();
        let entries = entries.to_vec();
        let read = move || {
            let mut origins = BTreeMap::new();
            for entry in entries {
                let found = decode(engine.read(&origin_key(partition, Some(entry.position)))?, entry.version);
                origins.extend(found.map(|origin| (entry.position, origin)));
            }
            Ok(origins)
        };
        shared.readers.run(read).await
    }

    /// Returns the version up to which the merged copies have had every record.
    pub(super) fn forgotten(&self, primary: &PrimaryState, partition: Partition) -> Result<u64, CopyError> {
        Ok(self.read(primary, partition, None, 0)?.unwrap_or(0))
    }

    /// Raises that version, at the end of a copy's merge.
    pub(super) fn raise_forgotten(
        &self,
        primary: &mut PrimaryState,
        partition: Partition,
        to: u64,
    ) -> Result<(), CopyError> {
        if to > self.forgotten(primary, partition)? {
            self.transfers.order(primary, vec![encode(partition, None, 0, to)]);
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
        records.push(encode(partition, Some(position_of(&theirs.key)), here, theirs.version));
        if self.read(primary, partition, None, 0)?.is_none() {
            records.push(encode(partition, None, 0, 0));
        }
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
            let list = move || {
                engine.space_page(partition, Space::Other, from, REMOVED_PER_WRITE, |it| is_origin(&it.key))
            };
            let page = shared.readers.read(list).await?;
            next = page.next;
            let keys = page
                .keys
                .into_iter()
                .map(|it| it.key)
                .filter(|key| *key != last)
                .chain(next.is_none().then(|| last.clone()));
            let tombstones = Vec::from_iter(keys.map(|key| record(key, Effect::Remove)));
            let order = |primary: &mut PrimaryState| {
                if expects_copy(&shared.state(), partition, None) {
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
