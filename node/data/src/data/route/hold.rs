//! A transaction that locks its keys while it learns them, as a script does: [`Hold`].
//!
//! Invariants: it waits for a lock only while it has none, or none of a higher partition, so no two wait for
//! each other. It commits only if each key has been locked since it was read.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use tokio::sync::watch;

use super::router::Router;
use super::two_phase::{Attempt, KeysByPartition, Locked, by_partition};
use crate::id::Partition;
use crate::kv::{Entry, Failure, Outcome, Transaction, TransactionId};
use crate::mutation::{Mutation, planted};
use crate::partition::check_size;

/// Locked keys and their records. The locks end with the commit, or when this is dropped.
pub struct Hold {
    router: Arc<Router>,
    id: TransactionId,
    keys: KeysByPartition,
    locked: Locked,
    /// The partitions whose locks are renewed.
    renewed: watch::Sender<Vec<Partition>>,
}

impl Hold {
    /// Returns a hold without keys; `None` while the node starts.
    pub(crate) fn new(router: &Arc<Router>) -> Option<Self> {
        let id = router.next_transaction()?;
        let (keys, locked) = Default::default();
        Some(Self { router: Arc::clone(router), id, keys, locked, renewed: router.keep_locked(id) })
    }

    /// Locks its first keys. Waits for the partition of the first one, at which transactions that share most
    /// of their keys take turns. `is_patient`: waits for all. Returns `false` if it must be dropped.
    ///
    /// # Errors
    /// A key cannot be read.
    pub async fn begin(&mut self, keys: &[Bytes], is_patient: bool) -> Result<bool, Failure> {
        let home = keys.first().map(|key| partition_of(key));
        let (first, rest): (Vec<_>, Vec<_>) =
            keys.iter().cloned().partition(|key| is_patient || Some(partition_of(key)) == home);
        Ok(self.lock(&first, true).await? && self.lock(&rest, false).await?)
    }

    /// Locks further keys, and never waits for a transaction that may wait for this one. Returns `false` if
    /// it must be dropped.
    ///
    /// # Errors
    /// A key cannot be read.
    pub async fn add(&mut self, keys: &[Bytes]) -> Result<bool, Failure> {
        let is_locked = self.lock(keys, planted(Mutation::LateLockWaits)).await?;
        if planted(Mutation::CommitGuess) {
            self.locked.entries.retain(|key, _| !keys.contains(key));
        }
        Ok(is_locked)
    }

    async fn lock(&mut self, keys: &[Bytes], waits: bool) -> Result<bool, Failure> {
        // A lock replaces the one that the transaction has in a partition, so it names those keys again.
        let partitions: BTreeSet<Partition> = keys.iter().map(|key| partition_of(key)).collect();
        let again: Vec<Bytes> =
            partitions.iter().filter_map(|it| self.keys.get(it)).flatten().cloned().collect();
        let asked = by_partition(keys.iter().chain(&again));
        self.keys.extend(asked.clone());
        self.renewed.send_replace(self.keys.keys().copied().collect());
        let Some(mut locked) = self.router.lock(self.id, &asked, waits).await? else { return Ok(false) };
        // The former lock may have ended meanwhile.
        let version = |locked: &Locked, key| locked.entries.get(key).map(|entry| entry.version);
        let is_kept = again.iter().all(|key| version(&locked, key) == version(&self.locked, key));
        self.locked.entries.append(&mut locked.entries);
        self.locked.time_ms = self.locked.time_ms.max(locked.time_ms);
        Ok(is_kept)
    }

    /// Returns the record of a locked key, which may have expired.
    pub fn entry(&self, key: &Bytes) -> Option<&Entry> {
        self.locked.entries.get(key)
    }

    /// Executes a transaction of locked keys. Returns `None` if a lock was lost: nothing was done.
    ///
    /// # Errors
    /// Nothing was done, or the outcome is unknown, as the failure says.
    pub async fn commit(mut self, transaction: &Transaction) -> Result<Option<Outcome>, Failure> {
        check_size(transaction)?;
        let (keys, locked) = (std::mem::take(&mut self.keys), std::mem::take(&mut self.locked));
        self.router.complete(Attempt { id: self.id, transaction, keys: &keys }, locked).await
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.keys.is_empty() {
            self.router.release(self.id, &self.keys);
        }
    }
}
