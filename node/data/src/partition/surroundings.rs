//! Gives a primary that executes a request access to its node's store, lease, clocks and limits.

use caskade_engine::Record;
use caskade_kv::collection::PageCache;
use caskade_kv::{Action, EventClasses, Failure, Functions, Outcome};

use super::capacity::Gate;
use super::need::{KeptRoom, Need};
use super::primary::Primary;

/// The node around a partition, as an execution sees it under the partition's lock: the store in a node, a
/// map in a test.
pub(crate) trait Surroundings {
    /// Reason why a record cannot be read.
    type Damage;

    /// Returns the newest published record of a key.
    fn published(&self, key: &[u8]) -> Result<Option<Record>, Unknown<Self::Damage>>;

    /// Returns that record even if a newer one may be lost, for a caller that knows its checksum.
    fn stored(&self, key: &[u8]) -> Result<Option<Record>, Unknown<Self::Damage>> {
        self.published(key)
    }

    /// Returns version and expiry of that record, which a write removes; `None` if it cannot be read. The
    /// expiry may be 0 unless it is needed.
    fn removed(&self, key: &[u8], _needs_expiry: bool) -> Option<(u64, u64)> {
        Some(self.stored(key).ok()?.map_or((0, 0), |it| (it.version, it.expiry_ms)))
    }

    /// Returns that record to a caller that removes it. The value of a string may be left empty.
    fn outline(&self, key: &[u8]) -> Result<Option<Record>, Unknown<Self::Damage>> {
        self.published(key)
    }

    /// Returns at least the length of that record's value, or 0 if that is unknown. Reads no file.
    fn stored_bytes(&self, _key: &[u8]) -> u64 {
        0
    }

    /// Returns the meter of the execution's memory, if it has to ask for that.
    fn meter(&self) -> Option<std::sync::Arc<dyn caskade_kv::DraftMeter>> {
        None
    }

    /// Counts the memory of an answer and of its records for as long as they live.
    fn keep(&self, _action: &Action, _result: &mut Result<Outcome, Failure>, _records: &mut [Record]) {}

    /// Returns whether the newest published record of a key is a value, whole or damaged.
    fn is_live(&self, key: &[u8]) -> bool {
        self.published(key).map_or(true, |found| found.is_some_and(|record| record.value.is_some()))
    }

    /// Returns whether the newest published record of a key certainly has this version.
    fn is_newest(&self, key: &[u8], version: u64) -> bool {
        self.published(key).is_ok_and(|found| found.is_some_and(|record| record.version == version))
    }

    /// Returns a version that no tombstone exceeds which the store has dropped.
    fn horizon(&self) -> u64 {
        0
    }

    /// Returns the cluster time up to which requests may be repeated whose receipts a flush has dropped.
    fn dropped_receipts_until_ms(&self) -> u64 {
        0
    }

    /// Returns whether clients on any node may have cached keys of this node.
    fn has_caching_clients(&self) -> bool {
        false
    }

    /// Returns whether a moment is about to cut the partition, at this reading of the monotonic clock.
    fn expects_moment(&self, _now_ms: u64) -> bool {
        false
    }

    /// Returns whether a copy that is not merged yet may have a transaction which the primary of this term
    /// does not know.
    fn is_denial_early(&self, _id: caskade_kv::TransactionId, _term: caskade_base::id::Term) -> bool {
        false
    }

    /// Returns the first version of the present generation, while a copy of an older one may be merged.
    fn generation_start(&self) -> Option<u64> {
        None
    }

    /// Keeps these bytes of this node's disk from writes that add data; `None` if it is far from full.
    fn keep_room(&self, _bytes: u64) -> Option<KeptRoom> {
        None
    }

    /// Returns the time in microseconds that TIME must exceed for the next holder of a lock.
    fn shown_time_us(&self, _cluster_ms: u64) -> Option<u64> {
        None
    }

    /// Returns the number of followers that the write of a client must have; `None`: the default.
    fn followers_min(&self) -> Option<usize> {
        None
    }

    /// Returns whether a copy that is away resumes at once if writes need it.
    fn expects_follower(&self) -> bool {
        false
    }

    /// Returns the limits of the databases; `None` if there are none.
    fn gate(&self) -> Option<&dyn Gate> {
        None
    }

    /// Returns the time for which a stage lasts without a renewal, in milliseconds.
    fn stage_ms(&self) -> u64;

    /// Returns the lookup of the functions that calls name.
    fn functions(&self) -> Functions;

    /// Returns this node's cache of pages.
    fn page_cache(&self) -> Option<std::sync::Arc<PageCache>> {
        None
    }

    /// Returns whether the node has held its lease, without a gap, since the execution began.
    fn kept_lease(&self) -> bool;

    /// Fails if the operations in flight on the node have reached their limit of bytes.
    fn check_in_flight(&self) -> Result<(), Failure>;

    /// Fails if the disk of a copy has no room for a write.
    fn check_room<A, W, D>(&self, primary: &Primary<A, W, D>, need: Need) -> Result<(), Failure>;
}

/// Lease, times and limits at the begin of an execution.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    /// Whether the node holds a lease.
    pub(crate) leased: bool,
    /// Reading of the monotonic clock, in milliseconds.
    pub(crate) now_ms: u64,
    /// Cluster time, in milliseconds since 1970.
    pub(crate) cluster_ms: u64,
    /// Distance of Unix time from it.
    pub(crate) correction: caskade_kv::Correction,
    /// Upper bound of the pending writes of the partition.
    pub(crate) pending_max: usize,
    /// Upper bound of the bytes of a computed value.
    pub(crate) value_bytes_max: u64,
    /// Events that clients are notified of.
    pub(crate) notified: EventClasses,
    /// Whether writes wait, so that all nodes agree on which are before a moment.
    pub(crate) is_paused: bool,
    /// Whether writes get their time in the history from the primary.
    pub(crate) gives_times: bool,
}

impl Conditions {
    /// Returns whether a stored expiry has passed.
    #[inline]
    pub(crate) fn has_expired(&self, expiry_ms: u64) -> bool {
        self.correction.has_expired(expiry_ms, self.cluster_ms)
    }
}

/// Reason why the state of a key is unknown.
#[derive(Debug)]
pub(crate) enum Unknown<E> {
    /// Its record is damaged: another copy may have it.
    Damaged(E),
    /// Its record is not in memory. Only of clients' keys and of pages.
    Cold,
    /// This node has no memory for its record now. Only of clients' keys and of pages.
    NoMemory,
    /// A record newer than the one found may have been lost.
    Lost(Failure),
}
