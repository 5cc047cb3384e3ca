//! Records which keys of a database appear and disappear on this node while a *census* runs: a count or a
//! list of the keys of all nodes. `walk::census` has the rounds, and uses the records.
//!
//! Invariant: each publication in a partition of the census follows its first count, and is recorded under
//! the partition's lock. No write waits for a census. A census that exceeds [`RECORDED_BYTES_MAX`] is lost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caskade_api::glob;
use caskade_base::databases::name_of;
use caskade_base::id::{NodeId, Partition, Term};
use caskade_engine::replicated::position_of;
use caskade_engine::spaces::{Database, Space, space_of};
use caskade_kv::TransactionId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Upper bound of the bytes that one census records on one node. Beyond it, the command fails with
/// `TRYAGAIN`.
const RECORDED_BYTES_MAX: usize = 32 << 20;
/// Bytes of memory for a transaction, or for a change without its key.
const ITEM_BYTES: usize = 48;

/// A census by its entry node, its begin in cluster time, and its number there.
pub(crate) type CensusName = (NodeId, (u64, u64));

/// The effect of a write on one key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyChange {
    pub(crate) position: u64,
    pub(crate) was_live: bool,
    pub(crate) is_live: bool,
    /// The stored key, if the census lists it.
    pub(crate) key: Option<Bytes>,
}

/// An atomic write of one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Written {
    /// The transaction of which it is a share.
    pub(crate) transaction: Option<u128>,
    pub(crate) changes: Vec<KeyChange>,
}

/// The sum of some writes and a first count.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) keys: i64,
    /// The listed keys that the writes have changed, and whether each is live afterwards.
    pub(crate) changed: BTreeMap<Bytes, bool>,
    pub(crate) transactions: BTreeSet<u128>,
}

impl Tally {
    /// Adds a write that follows those of its keys in the sum.
    pub(crate) fn add(&mut self, written: Written) {
        self.transactions.extend(written.transaction);
        for KeyChange { was_live, is_live, key, .. } in written.changes {
            self.keys = self.keys.saturating_add(i64::from(is_live) - i64::from(was_live));
            self.changed.extend(key.map(|key| (key, is_live)));
        }
    }
}

/// The records of a census on one node.
#[derive(Debug, Default)]
pub(crate) struct Recorded {
    /// Its partitions, with the terms of their first counts.
    pub(crate) terms: BTreeMap<Partition, Term>,
    /// The sum up to the mark.
    pub(crate) tally: Tally,
    /// The writes after the mark, in their order; `None` before it.
    pub(crate) later: Option<Vec<Written>>,
    /// The transactions of the writes that are not published yet, by their first sequences.
    pending: BTreeMap<(Partition, u64), u128>,
    bytes: usize,
}

/// A census on one node.
#[derive(Debug)]
pub(crate) struct Census {
    pub(crate) name: CensusName,
    pub(crate) stored: Database,
    /// The globs of the listed keys. Without any it only counts.
    pub(crate) patterns: Vec<Bytes>,
    /// Time at which it ends by itself; milliseconds of the monotonic clock.
    pub(crate) until_ms: u64,
    /// `None`: it is lost, or has ended.
    pub(crate) recorded: Mutex<Option<Recorded>>,
}

impl Census {
    /// Notes the transaction of the write that begins with this sequence. Call it under the partition's lock.
    pub(super) fn note_share(&self, partition: Partition, first: u64, id: TransactionId) {
        if let Some(recorded) = self.recorded.lock().as_mut().filter(|it| it.terms.contains_key(&partition)) {
            recorded.pending.insert((partition, first), id.0);
        }
    }

    /// Records a publication by its first sequence. `keys`: whether each was live before, and is now.
    pub(super) fn record(&self, partition: Partition, first: u64, keys: &[(Bytes, bool, bool)]) {
        let mut guard = self.recorded.lock();
        let Some(recorded) = guard.as_mut().filter(|it| it.terms.contains_key(&partition)) else { return };
        let transaction = recorded.pending.remove(&(partition, first));
        // A write of several keys orders the other writes of these keys, even if it only overwrites them.
        let is_joint = transaction.is_some() || keys.len() > 1;
        let is_listed = |key| self.patterns.iter().any(|it| glob::matches(it, name_of(key), false));
        let mut changes = Vec::new();
        for &(ref key, was_live, is_live) in keys {
            if (is_joint || was_live != is_live) && space_of(key) == Space::Keys(self.stored) {
                // A key may share the buffer of its request.
                let listed = is_listed(key).then(|| Bytes::copy_from_slice(key));
                changes.push(KeyChange { position: position_of(key), was_live, is_live, key: listed });
            }
        }
        if changes.is_empty() {
            return;
        }
        let is_kept = |change: &&KeyChange| {
            recorded.later.is_some()
                || change.key.as_ref().is_some_and(|it| !recorded.tally.changed.contains_key(it))
        };
        let bytes =
            changes.iter().filter(is_kept).map(|it| ITEM_BYTES + it.key.as_ref().map_or(0, Bytes::len));
        recorded.bytes += bytes.sum::<usize>() + transaction.map_or(0, |_| ITEM_BYTES);
        match &mut recorded.later {
            Some(later) => later.push(Written { transaction, changes }),
            None => recorded.tally.add(Written { transaction, changes }),
        }
        if recorded.bytes > RECORDED_BYTES_MAX {
            *guard = None;
        }
    }
}
