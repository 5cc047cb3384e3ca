//! The messages about the limits of databases. Protocol 3.

use std::collections::BTreeMap;

use caskade_base::id::{Epoch, Partition};
use caskade_engine::spaces::Database;
use serde::{Deserialize, Serialize};

use crate::shared::Total;

/// A request about the limits.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CapacityRequest {
    /// Performs one round; the answer is a [`Report`].
    Round(Round),
    /// Waits until the receiver enforces the limits of this epoch or later ones; the answer is a count.
    Confirm { since: Epoch },
}

/// The coordinator's message of one round to one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Round {
    /// Epoch of the limits. A node with other limits rejects the message.
    pub(super) since: Epoch,
    /// Number of the receiver's report that the grants follow from. They are void after a later report, so
    /// no excess is evicted twice.
    pub(super) after: u64,
    pub(super) grants: BTreeMap<Database, Grant>,
}

/// The decision about one database on one node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) total: Total,
    /// Bytes by which the database may grow there, counted from the report on.
    pub(super) allowance: u64,
    /// Bytes to evict there.
    pub(super) excess: u64,
}

/// The count of one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Higher than the numbers of the earlier reports of its process.
    pub(super) number: u64,
    /// The partitions that it serves, each with whether its pages are only partly counted.
    pub(super) partitions: Vec<(Partition, bool)>,
    /// Tombstones that they have gained while a copy is away.
    pub(super) held_tombstones: u64,
    pub(super) databases: BTreeMap<Database, Holding>,
}

impl Report {
    /// Returns the time for which the node's next victims in a database have not been used. `None`: the node
    /// is of an earlier release.
    pub(super) fn idle_ms(&self, holding: &Holding) -> Option<u64> {
        holding.bytes.get(self.partitions.len()).copied()
    }

    /// Returns the millionths by which caches must shrink, because the node's memory runs low.
    pub(super) fn surplus_ppm(&self, holding: &Holding) -> u64 {
        holding.bytes.get(self.partitions.len() + 1).copied().unwrap_or(0).min(1_000_000)
    }
}

/// One database on one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Holding {
    /// Its bytes in each of the report's partitions. The numbers of [`Report::idle_ms`] and
    /// [`Report::surplus_ppm`] may follow them, which a coordinator of an earlier release skips.
    pub(super) bytes: Vec<u64>,
    /// Those of all that pending writes remove.
    pub(super) leaving: u64,
    /// An estimate of those that the policy may evict; 0 only if there are none.
    pub(super) evictable: u64,
    /// Bytes that writes have added since the last report.
    pub(super) taken: u64,
    /// Whether writes have waited for room since then.
    pub(super) is_short: bool,
    /// Keys that the node has evicted since its start.
    pub(super) evicted_keys: u64,
    /// The bytes in the whole cluster as the node last received them, for a new coordinator.
    pub(super) known_total: u64,
}
