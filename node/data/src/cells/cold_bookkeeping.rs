//! Keeps a primary from waiting under its lock for the records that it keeps about a partition: the journal
//! with its slots, and the origins of keys (rule R32).
//!
//! An execution reports the journal's key as cold for the slots too, and its caller loads them together.

use std::sync::Arc;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_engine::cold::Loaded;
use caskade_engine::replicated::{Store, position_of};
use caskade_engine::scan::KeyInfo;
use caskade_engine::slots::partition_of;
use caskade_engine::spaces::{is_alarm, origin_key};
use caskade_kv::{Action, Operation};
use smallvec::SmallVec;

use super::execute::Readable;
use super::{Cells, PrimaryState, Role};
use crate::partition::{Phase, all_slot_keys, is_journal, journal_key};

/// Returns the keys to load for one that an execution has reported as cold. Reads no disk.
pub(crate) fn keys_to_load(engine: &Store, cold: Bytes) -> SmallVec<Bytes, 1> {
    let has_slots = is_journal(&cold) && engine.is_live(&cold);
    let slots = has_slots.then(|| all_slot_keys(partition_of(&cold))).into_iter().flatten();
    let mut keys: SmallVec<Bytes, 1> = SmallVec::from([cold]);
    keys.extend(slots.filter(|slot| engine.is_live(slot)));
    keys
}

impl Cells {
    /// Returns the key of the journal, if a serving primary would wait for it or for a slot under its lock.
    #[cold]
    pub(crate) fn cold_journal(
        &self,
        partition: Partition,
        primary: &PrimaryState,
        readable: Readable<'_>,
    ) -> Option<Bytes> {
        let engine = &self.shared.engine;
        let journal = (primary.phase() == Phase::Serving).then(|| journal_key(partition))?;
        let keys = keys_to_load(engine, journal.clone());
        keys.iter().any(|key| readable.lacks(engine, key)).then_some(journal)
    }

    /// Returns the key of the origin for which the answer to an alarm would wait under the lock.
    #[inline]
    pub(crate) fn cold_origin(
        &self,
        partition: Partition,
        operation: &Operation,
        readable: Readable<'_>,
    ) -> Option<Bytes> {
        let Action::Transaction(transaction) = &operation.action else { return None };
        self.shared.view.generation_start(partition).filter(|_| is_alarm(&operation.key))?;
        let hash = transaction.keys().find(|key| !is_alarm(key))?;
        let origin = origin_key(partition, Some(position_of(hash)));
        readable.lacks(&self.shared.engine, &origin).then(|| origin.into())
    }

    /// Brings the origins that the expiry of these keys reads into the page cache. Blocks.
    pub(crate) fn load_origins(&self, partition: Partition, keys: &[KeyInfo]) {
        if self.shared.view.generation_start(partition).is_some() {
            let engine = &self.shared.engine;
            let origins = keys.iter().map(|it| origin_key(partition, Some(position_of(&it.key))));
            let cold = Vec::from_iter(origins.filter(|key| engine.is_cold(key)));
            engine.load_to_cache(cold.iter().map(Vec::as_slice), &mut Loaded::default());
        }
    }

    /// Runs `act` under the lock of a partition, if this node is its primary. Loads the journal without that
    /// lock if the primary has yet to read it. Blocks.
    pub(crate) fn with_journal<T>(
        self: &Arc<Self>,
        partition: Partition,
        act: impl FnOnce(&mut PrimaryState) -> Option<T>,
    ) -> Option<T> {
        let waiting = self.with_role(partition, |role| match role {
            Role::Primary(primary)
                if primary.lacks_journal()
                    && let Some(key) = self.cold_journal(partition, primary, Readable::Cache) =>
            {
                Err((key, act))
            }
            Role::Primary(primary) => Ok(act(primary)),
            _ => Ok(None),
        });
        waiting.unwrap_or_else(|(key, act)| {
            let engine = &self.shared.engine;
            let keys = keys_to_load(engine, key);
            engine.load_to_cache(keys.iter().map(|key| &key[..]), &mut Loaded::default());
            self.with_role(
                partition,
                |role| if let Role::Primary(primary) = role { act(primary) } else { None },
            )
        })
    }
}
