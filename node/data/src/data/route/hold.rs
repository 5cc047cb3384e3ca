//! The locks of one attempt to execute a transaction, which may learn its keys one after the other: [`Hold`].
//!
//! Invariants: it waits for a lock only while it has none in that partition or a higher one, so no two wait
//! for each other. It commits only if each key has been locked since it was read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use caskade_engine::slots::partition_of;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use super::rounds::answers;
use super::router::Router;

use super::two_phase::{KeysByPartition, Locked, Terms, by_partition};
use crate::host::Heavy;
use crate::id::Partition;
use crate::kv::{Concluded, Failure, Outcome, TransactionId, TwoPhase};
use crate::mutation::{Mutation, planted};

/// Time after a conflict for which this node's transactions first queue at that partition.
const CONTENDED_MS: u64 = 1_000;

/// Locked keys and their records. The locks end with the commit, or when this is dropped.
///
/// The methods that lock return `false` if the hold must be dropped, and fail if a key cannot be read.
pub(super) struct Hold {
    pub(super) router: Arc<Router>,
    pub(super) id: TransactionId,
    heavy: Heavy,
    keys: KeysByPartition,
    pub(super) locked: Locked,
    /// The keys that the transaction overwrites before it reads them.
    pub(super) blind: BTreeSet<Bytes>,
    /// The partitions whose locks are renewed.
    renewed: Option<watch::Sender<Vec<Partition>>>,
}

impl Hold {
    /// Returns a hold without keys; `None` while the node starts.
    pub(super) fn new(router: &Arc<Router>, heavy: &Heavy) -> Option<Self> {
        let (id, (keys, locked, blind)) = (router.next_transaction()?, Default::default());
        Some(Self {
            router: Arc::clone(router),
            id,
            heavy: heavy.clone(),
            keys,
            locked,
            blind,
            renewed: None,
        })
    }

    /// Returns the origin of the ids of its new trees. Those of primaries are versions, which have 64 bits.
    pub(super) fn origin(&self) -> u128 {
        self.id.0 | 1 << (u128::BITS - 1)
    }

    /// Renews its locks from now on, if the peer protocol allows that.
    pub(super) fn keep(&mut self) {
        if self.renewed.is_none() && self.router.shared.state().uses_protocol_2() {
            self.renewed
                .insert(self.router.keep_locked(self.id, self.heavy.clone()))
                .send_replace(self.keys.keys().copied().collect());
        }
    }

    /// Takes its first locks: those of the lowest contended partition, where the nodes take turns, or all.
    pub(super) async fn take_turn(&mut self, keys: &[Bytes]) -> Result<bool, Failure> {
        let (mut wanted, now_ms) = (by_partition(keys.iter()), self.router.shared.host.monotonic_ms());
        let is_contended =
            |partition: &Partition| now_ms < self.contended(*partition).load(Ordering::Relaxed);
        let Some(home) = wanted.keys().copied().find(|it| wanted.len() == 1 || is_contended(it)) else {
            return self.acquire(keys).await;
        };
        wanted.retain(|partition, _| *partition == home);
        Ok(self.ask(wanted, true).await? == Some(None))
    }

    /// Locks all these keys, which include those that it has. Nothing must have read their records yet: it
    /// may unlock them in between.
    pub(super) async fn acquire(&mut self, keys: &[Bytes]) -> Result<bool, Failure> {
        loop {
            let Some(busy) = self.ask(self.lacking(keys), false).await? else { return Ok(false) };
            let Some(busy) = busy else { return Ok(true) };
            let mut given_up = self.keys.split_off(&busy);
            self.locked.entries.retain(|key, _| partition_of(key) < busy);
            self.locked.pages.retain(|(key, _)| partition_of(key) < busy);
            let (partitions, unlock) =
                (Vec::from_iter(given_up.keys().copied()), TwoPhase::Finish { committed: false });
            self.keep();
            // An unlock that is still on its way could end a later lock, or drop a vote.
            if !answers(self.router.start_in_each(self.id, &partitions, &unlock))
                .await
                .iter()
                .all(Result::is_ok)
            {
                return Ok(false);
            }
            given_up.retain(|partition, _| *partition == busy);
            if self.ask(given_up, true).await? != Some(None) {
                return Ok(false);
            }
        }
    }

    /// Locks further keys, unless another transaction has one of them.
    pub(super) async fn add(&mut self, keys: &[Bytes]) -> Result<bool, Failure> {
        Ok(self.ask(self.lacking(keys), planted(Mutation::LateLockWaits)).await? == Some(None))
    }

    /// Asks for all its locks again, and reads these further records with them. A lock that has ended
    /// meanwhile does no harm if its keys are unchanged.
    pub(super) async fn lock_again(&mut self, further: &[Bytes]) -> Result<bool, Failure> {
        let keys = by_partition(self.keys.values().flatten().chain(further));
        Ok(self.ask(keys, false).await? == Some(None))
    }

    /// Moves its time in the history to the present, for work that has begun after its locks.
    pub(super) async fn renew_time(&mut self) -> Result<bool, Failure> {
        let has_time = self.locked.time_ms.is_some() && !planted(Mutation::TimeOfFirstLock);
        let first = self.keys.iter().take(has_time.into()).map(|(it, keys)| (*it, keys.clone())).collect();
        Ok(self.ask(first, false).await? == Some(None))
    }

    fn contended(&self, partition: Partition) -> &AtomicU64 {
        &self.router.contended.0[usize::from(partition)]
    }

    /// Returns the keys that it has not locked. A lock replaces the one that the transaction has in a
    /// partition, so those keys are named again.
    fn lacking(&self, keys: &[Bytes]) -> KeysByPartition {
        let mut wanted = by_partition(keys.iter());
        wanted.retain(|partition, keys| {
            let Some(held) = self.keys.get(partition) else { return true };
            keys.extend_from_slice(held);
            keys.sort_unstable();
            keys.dedup();
            keys.len() > held.len()
        });
        wanted
    }

    /// Asks for locks. Returns the lowest partition in which another transaction has a key; `None` if an
    /// answer or an earlier lock was lost.
    async fn ask(
        &mut self,
        asked: KeysByPartition,
        waits: bool,
    ) -> Result<Option<Option<Partition>>, Failure> {
        if asked.is_empty() {
            return Ok(Some(None));
        }
        let again = Vec::from_iter(
            asked.iter().filter_map(|(it, keys)| self.keys.insert(*it, keys.clone())).flatten(),
        );
        if let Some(renewed) = &self.renewed {
            renewed.send_replace(self.keys.keys().copied().collect());
        }
        let Some(mut locked) = self.router.lock(self.id, (&asked, &self.blind), waits).await? else {
            return Ok(None);
        };
        if let Some(busy) = locked.busy {
            self.contended(busy)
                .store(self.router.shared.host.monotonic_ms() + CONTENDED_MS, Ordering::Relaxed);
        }
        // The former lock may have ended meanwhile.
        let version = |locked: &Locked, key| locked.entries.get(key).map(|entry| entry.version);
        let mut granted = again.iter().filter(|key| locked.busy.is_none_or(|busy| partition_of(key) < busy));
        let is_kept = granted.all(|key| version(&locked, key) == version(&self.locked, key));
        self.locked.entries.append(&mut locked.entries);
        self.locked.pages.append(&mut locked.pages);
        self.locked.versions.append(&mut locked.versions);
        self.locked.time_ms = self.locked.time_ms.max(locked.time_ms);
        Ok(is_kept.then_some(locked.busy))
    }

    /// Writes effects on its keys, and returns their outcome. Returns `None` if a lock was lost: nothing was
    /// done.
    ///
    /// # Errors
    /// Nothing was done, or the outcome is unknown, as the failure states.
    pub(super) async fn commit(
        mut self,
        concluded: Concluded,
        terms: Terms<'_>,
    ) -> Result<Option<Outcome>, Failure> {
        let keys = std::mem::take(&mut self.keys);
        let (mut places, count) = (Vec::new(), keys.values().map(Vec::len).sum());
        for (partition, version) in self.locked.versions.iter().filter(|_| !terms.messages.is_empty()) {
            places.extend(keys.get(partition).into_iter().flatten().map(|key| (xxh3_64(key), *version)));
        }
        self.router
            .complete(
                (self.id, &keys),
                concluded,
                Terms { time_ms: self.locked.time_ms, places, keys: count, ..terms },
            )
            .await
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.keys.is_empty() {
            self.router.release(self.id, &self.keys);
        }
    }
}
