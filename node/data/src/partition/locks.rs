//! The transactions over several partitions that have keys in one partition. Pure: no I/O, no clock.
//!
//! Invariant: the [journal](super::journal) has each prepared share and each decision. Locks, and shares
//! whose records are pending, are only in memory. The lock of a head covers its pages, its anchor and its
//! alarm.

use std::sync::LazyLock;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::{all_partitions, is_reserved, partition_of, reserved_key};
use caskade_engine::spaces::is_internal;
use caskade_kv::{Once, Share, TransactionId};
use serde::{Deserialize, Serialize};

use super::need::KeptRoom;

/// About the bytes of an entry in the journal without its lists, and those of one item of a list.
const ENTRY_BYTES: u64 = 32;
const ITEM_BYTES: u64 = 3;

/// Time after which a primary finishes a transaction itself, because the entry node may be down.
pub(crate) const UNFINISHED_MS: u64 = 1_000;

/// Name of the journal's reserved key.
const JOURNAL_NAME: &str = "transactions";

/// Returns the reserved key that holds a partition's journal. Messages of transactions go to it.
pub(crate) fn journal_key(partition: Partition) -> Bytes {
    static KEYS: LazyLock<Vec<Vec<u8>>> =
        LazyLock::new(|| all_partitions().map(|partition| reserved_key(partition, JOURNAL_NAME)).collect());
    let known = KEYS.get(usize::from(partition));
    known.map_or_else(|| reserved_key(partition, JOURNAL_NAME).into(), |key| Bytes::from_static(key))
}

/// Returns the name of a partition's gate. A reserved key cannot be locked, so it only lends its tag. A
/// client that uses this name just waits longer.
pub(crate) fn gate_name(partition: Partition) -> Bytes {
    [b"gate", &reserved_key(partition, "")[..]].concat().into()
}

/// Returns the name whose lock covers a receipt, which cannot be locked itself.
pub(crate) fn guard_of(receipt: &Once) -> Bytes {
    [&gate_name(partition_of(&receipt.key))[..], &receipt.key[..]].concat().into()
}

/// Returns whether a key is that of a journal.
pub(crate) fn is_journal(key: &[u8]) -> bool {
    let before_tag = || key.split(|byte| b"{".contains(byte)).next().unwrap_or_default();
    is_reserved(key) && before_tag().ends_with(JOURNAL_NAME.as_bytes())
}

/// State of a transaction in this partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Stage {
    /// Its share is durable.
    Prepared { decider: Partition, decider_keys: Vec<Bytes>, share: Share },
    /// This partition has decided it, by a write whose first record has this version. The participants may
    /// not have applied their shares yet.
    Committed {
        participants: Vec<Partition>,
        version: u64,
        /// Last sequence of that write: the decision holds once it is published.
        #[serde(skip)]
        last: u64,
    },
    /// A participant has voted: its share is durable.
    Voted { decider: Partition, share: Share },
    /// The decider has voted. The transaction is committed once these partitions have, unless it is aborted.
    Deciding {
        participants: Vec<Partition>,
        share: Share,
        /// Sequence of the vote; 0 if this primary has found it in the journal.
        #[serde(skip)]
        last: u64,
        /// Whether the entry node waits for the decision before it reveals anything.
        #[serde(skip)]
        is_awaited: bool,
    },
    /// A participant has applied its share. The decider may still ask for its vote.
    Noted { decider: Partition },
    /// Its keys are locked until this time; milliseconds of the monotonic clock. `hides`: also against reads.
    #[serde(skip)]
    Locked { until_ms: u64, hides: bool },
}

impl Stage {
    /// Returns the share that is durable, and not applied yet.
    pub(super) fn share(&self) -> Option<&Share> {
        match self {
            Self::Prepared { share, .. } | Self::Voted { share, .. } | Self::Deciding { share, .. } => {
                Some(share)
            }
            Self::Committed { .. } | Self::Noted { .. } | Self::Locked { .. } => None,
        }
    }

    /// Returns the bytes that count against the limit of one prepared share.
    pub(super) fn prepared_bytes(&self) -> u64 {
        let keys = if let Self::Prepared { decider_keys, .. } = self { &decider_keys[..] } else { &[] };
        self.share().map_or(0, Share::bytes) + keys.iter().map(|key| key.len() as u64).sum::<u64>()
    }

    /// Returns about the bytes of an entry with a share that locks these keys; 0 without a share.
    pub(super) fn entry_bytes(&self, keys: &[Bytes]) -> u64 {
        let Some(share) = self.share() else { return 0 };
        let (other_keys, partitions) = match self {
            Self::Prepared { decider_keys, .. } => (&decider_keys[..], 0),
            Self::Deciding { participants, .. } => (&[][..], participants.len()),
            _ => (&[][..], 0),
        };
        let named = keys.iter().chain(other_keys).chain(share.events.iter().map(|(key, _)| key));
        let named_bytes: u64 = named.map(|key| key.len() as u64 + ITEM_BYTES).sum();
        ENTRY_BYTES + share.bytes() + named_bytes + ITEM_BYTES * (2 * share.writes.len() + partitions) as u64
    }

    pub(super) fn is_of_votes(&self) -> bool {
        matches!(self, Self::Voted { .. } | Self::Deciding { .. } | Self::Noted { .. })
    }
}

/// The place of an entry that is stored apart from its journal.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Slot {
    pub(super) number: u8,
    /// XXH3 of the record's value, because later entries reuse the key.
    pub(super) checksum: u64,
}

impl Slot {
    /// Returns the set that has only this slot.
    pub(super) fn bit(self) -> u64 {
        1 << self.number
    }
}

/// A share that is ordered, and not published yet.
#[derive(Debug)]
struct Applied {
    id: TransactionId,
    /// Last sequence of its write.
    last: u64,
    /// The keys that it hides, ascending; `None`: operations see its records.
    hidden: Option<Vec<Bytes>>,
    _room: Option<KeptRoom>,
}

/// A transaction with keys in this partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Held {
    pub(super) id: TransactionId,
    /// The keys that it locks here, ascending.
    pub(super) keys: Vec<Bytes>,
    pub(super) stage: Stage,
    /// Time at which it reached this stage, or at which this primary read it; milliseconds of the monotonic
    /// clock.
    #[serde(skip)]
    pub(super) since_ms: u64,
    /// Time at which this primary last tried to finish it.
    #[serde(skip)]
    pub(super) looked_ms: u64,
    /// Cluster time of the prepared share in the history.
    #[serde(skip)]
    pub(super) time_ms: Option<u64>,
    /// See [`Stage::entry_bytes`].
    #[serde(skip)]
    pub(super) bytes: u64,
    /// The place of its entry, if that is stored apart from the journal.
    #[serde(skip)]
    pub(super) slot: Option<Slot>,
    /// The disk space for applying its share.
    #[serde(skip)]
    pub(super) room: Option<KeptRoom>,
}

impl Held {
    pub(super) fn is_in_journal(&self) -> bool {
        !matches!(self.stage, Stage::Locked { .. })
    }

    /// Returns whether operations must not even read its keys.
    pub(super) fn hides(&self) -> bool {
        !matches!(self.stage, Stage::Locked { hides: false, .. })
    }
}

/// The transactions over several partitions that have keys in one partition.
#[derive(Debug, Default)]
pub(super) struct Locks {
    /// Whether the journal was read in this term.
    pub(super) read: bool,
    /// Number of times that it was found damaged.
    pub(super) damaged: u32,
    pub(super) held: Vec<Held>,
    applied: Vec<Applied>,
    /// Monotonic time since which the stored journal has entries that are finished.
    pub(super) outdated_ms: Option<u64>,
    /// Last monotonic time at which no attempt to finish a transaction was allowed.
    pub(super) paused_ms: u64,
    /// The slots that the journal names, and whose entries are not in `held`. A primary has none.
    pub(super) unread: Vec<Slot>,
    /// The set of the slots whose records the next write of the journal removes.
    pub(super) freed: u64,
    /// Whether a write outside of the transactions may have replaced the journal, and left slots behind.
    pub(super) was_replaced: bool,
}

impl Locks {
    /// Returns whether no operation has to look at the locks.
    pub(super) fn is_idle(&self) -> bool {
        self.read && self.held.is_empty() && self.applied.is_empty()
    }

    /// Reads the journal again before the next operation, because no message of a transaction wrote it. Keeps
    /// the applied shares: the journal no longer has them, and their records are still pending.
    pub(super) fn read_again(&mut self) {
        self.read = false;
        self.was_replaced = true;
        self.freed = 0;
        self.held.clear();
    }

    /// Drops expired locks and published shares.
    pub(super) fn expire(&mut self, now_ms: u64, published: u64) {
        self.held.retain(|held| !matches!(held.stage, Stage::Locked { until_ms, .. } if until_ms <= now_ms));
        self.applied.retain(|applied| published < applied.last);
    }

    /// Returns whether a transaction other than `but` blocks an operation on one of these keys. `writes`: the
    /// operation writes; locked keys can still be read.
    pub(super) fn blocks<'a>(
        &self,
        but: Option<TransactionId>,
        keys: impl Iterator<Item = &'a Bytes>,
        writes: bool,
    ) -> bool {
        let concerned = |held: &Held| Some(held.id) != but && (writes || held.hides());
        let is_held = |key: &Bytes| {
            self.held.iter().any(|held| concerned(held) && held.keys.binary_search(key).is_ok())
                || self.is_being_applied(key)
        };
        // A write may have thousands of pages, which nobody locks.
        !(self.held.is_empty() && self.applied.is_empty())
            && keys.filter(|key| !is_internal(key)).any(is_held)
    }

    /// Returns whether a read of a key's pages has to wait. A mere lock hides only the head, without which
    /// the pages show nothing: its own holder may need them.
    pub(super) fn hides_pages(&self, key: &Bytes) -> bool {
        let holder =
            self.held.iter().find(|held| !held.is_in_journal() && held.keys.binary_search(key).is_ok());
        self.blocks(
            holder.map(|held| held.id).filter(|_| !planted(Mutation::LockHidesPages)),
            [key].into_iter(),
            false,
        )
    }

    /// Returns whether a read of a key may have to wait for a transaction.
    pub(super) fn may_hide(&self, key: &[u8]) -> bool {
        let has_key = |held: &Held| held.keys.binary_search_by(|other| other[..].cmp(key)).is_ok();
        !self.read || self.held.iter().any(|held| held.hides() && has_key(held)) || self.is_being_applied(key)
    }

    fn is_being_applied(&self, key: &[u8]) -> bool {
        let mut hidden = self.applied.iter().flat_map(|applied| &applied.hidden);
        hidden.any(|keys| keys.binary_search_by(|other| other[..].cmp(key)).is_ok())
    }

    /// Notes a share whose write ends with this sequence. Until its publication it hides these keys, and
    /// keeps this room.
    pub(super) fn note_applied(
        &mut self,
        id: TransactionId,
        last: u64,
        hidden: Option<Vec<Bytes>>,
        room: Option<KeptRoom>,
    ) {
        self.applied.push(Applied { id, last, hidden, _room: room });
    }

    /// Notes that the write which ends with this sequence gets further records.
    pub(super) fn lengthen_write(&mut self, last: u64, records: u64) {
        self.applied
            .iter_mut()
            .filter(|applied| applied.last == last)
            .for_each(|applied| applied.last += records);
    }

    /// Returns the last sequences of the shares that operations see before their publication.
    pub(super) fn revealed(&self) -> impl Iterator<Item = u64> {
        self.applied.iter().filter(|applied| applied.hidden.is_none()).map(|applied| applied.last)
    }

    /// Returns whether another transaction has one of these keys, and may still ask for further locks.
    pub(super) fn may_lock_more(&self, id: TransactionId, keys: &[Bytes]) -> bool {
        let mut locking = self.held.iter().filter(|held| held.id != id && !held.is_in_journal());
        locking.any(|held| keys.iter().any(|key| held.keys.binary_search(key).is_ok()))
    }

    /// Extends the lock of a transaction to this time. Returns whether its keys are still locked.
    pub(super) fn renew(&mut self, id: TransactionId, renewed_ms: u64) -> bool {
        let held = self.held.iter_mut().find(|held| held.id == id);
        let Some(Held { stage: Stage::Locked { until_ms, .. }, .. }) = held else { return false };
        *until_ms = renewed_ms.max(*until_ms);
        true
    }

    /// Leaves a transaction to its entry node until this time, because its commit takes long.
    pub(super) fn postpone(&mut self, id: TransactionId, until_ms: u64) {
        if let Some(held) = self.held.iter_mut().find(|held| held.id == id) {
            (held.since_ms, held.looked_ms) = (until_ms, until_ms);
        }
    }

    /// Returns the transactions whose writes are prepared, or applied and not published. Resets the growing
    /// pause between the attempts to finish them, because a walk waits.
    pub(super) fn await_shares(&mut self) -> Vec<TransactionId> {
        let is_open = |held: &&mut Held| held.stage.share().is_some_and(|share| !share.writes.is_empty());
        let hurry = |held: &mut Held| {
            held.since_ms = held.looked_ms;
            held.id
        };
        self.held
            .iter_mut()
            .filter(is_open)
            .map(hurry)
            .chain(self.applied.iter().map(|applied| applied.id))
            .collect()
    }

    pub(super) fn stage(&self, id: TransactionId) -> Option<&Stage> {
        self.held.iter().find(|held| held.id == id).map(|held| &held.stage)
    }

    pub(super) fn is_locked(&self, id: TransactionId) -> bool {
        matches!(self.stage(id), Some(Stage::Locked { .. }))
    }

    pub(super) fn get_mut(&mut self, id: TransactionId) -> Option<&mut Held> {
        self.held.iter_mut().find(|held| held.id == id)
    }

    /// Returns a transaction to its lock, because its entry was not written.
    pub(super) fn unprepare(&mut self, id: TransactionId, lock: Stage) {
        if let Some(held) = self.get_mut(id) {
            (held.stage, held.bytes, held.time_ms, held.slot, held.room) = (lock, 0, None, None, None);
        }
    }

    pub(super) fn hold(&mut self, id: TransactionId, mut keys: Vec<Bytes>, stage: Stage, now_ms: u64) {
        keys.sort_unstable();
        self.held.push(Held {
            id,
            bytes: stage.entry_bytes(&keys),
            keys,
            stage,
            since_ms: now_ms,
            looked_ms: now_ms,
            time_ms: None,
            slot: None,
            room: None,
        });
    }

    pub(super) fn remove(&mut self, id: TransactionId) -> Option<Held> {
        let index = self.held.iter().position(|held| held.id == id)?;
        let held = self.held.swap_remove(index);
        self.freed |= held.slot.map_or(0, Slot::bit);
        Some(held)
    }

    /// Returns about the bytes of the shares that each write of the journal repeats.
    pub(super) fn inline_bytes(&self) -> u64 {
        self.held.iter().filter(|held| held.slot.is_none()).map(|held| held.bytes).sum()
    }
}
