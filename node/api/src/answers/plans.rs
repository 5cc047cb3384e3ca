//! The answers of `CASK.PLAN` and `CASK.COMMIT`.

use serde::{Deserialize, Serialize};

/// `CASK.PLAN` with an operation: a preview of the effects of its commit. The command changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanPreview {
    /// The operations as a text for people.
    pub operation: String,
    /// The operations in the words that `CASK.COMMIT` takes.
    pub words: Vec<String>,
    /// Epoch of the committed state that the preview is computed from.
    pub epoch: u64,
    /// Token with which `CASK.COMMIT` commits exactly this preview; empty if another command commits the
    /// operation.
    pub token: String,
    /// Hash of the present ring, hexadecimal.
    pub ring_hash_before: String,
    /// Hash of the ring after the operation, hexadecimal.
    pub ring_hash_after: String,
    /// Copies to make, by source and target.
    pub moves: Vec<PlanMove>,
    /// Number of copies to make.
    pub copies_to_make: u32,
    /// Lower bound of the copies to make: the copies that the nodes' shares require, zones ignored.
    pub copies_ideal: u32,
    /// Copies to drop after the new copies are made.
    pub copies_to_release: u32,
    /// Partitions that change their primary.
    pub primaries_to_move: u32,
    /// Keys to copy; a key counts once for each copy of it.
    pub keys: u64,
    /// Bytes to copy.
    pub bytes: u64,
    /// Copies of partitions of unknown size, because no primary reported it; not in `keys` and `bytes`.
    pub partitions_unknown: u32,
    /// Upper bound of the bytes per second that each node sends for copies.
    pub bytes_per_s: u64,
    /// Duration in seconds at that rate.
    pub eta_s: f64,
    /// Balance of the present ring.
    pub before: Vec<PlanShare>,
    /// Balance of the ring after the operation.
    pub after: Vec<PlanShare>,
    /// Reasons why partitions would have too few copies, or copies too close together.
    pub violations: Vec<String>,
    /// Whether a plan is running, which the operation would become a part of.
    pub joins_a_running_plan: bool,
    /// Text for the operator: the next step, by which the operation is committed.
    pub next: String,
}

/// Copies that one node sends to another in a plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanMove {
    /// PeerId of the sending node; empty if no node that is up has a complete copy.
    pub source: String,
    /// PeerId of the receiving node.
    pub target: String,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of keys.
    pub keys: u64,
    /// Number of bytes.
    pub bytes: u64,
}

/// One node's share of a ring in a plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanShare {
    /// PeerId.
    pub id: String,
    /// `up`, `down`, `leaving`, or `waiting` (for a rebalance).
    pub state: String,
    /// Failure zone.
    pub zone: String,
    /// Weight: its share of the data relative to other members.
    pub weight: u32,
    /// Copies that the ring assigns to it.
    pub copies: u32,
    /// Copies that would be its exact share by weight; fractional.
    pub copies_ideal: f64,
    /// Partitions for which the ring names it first, as the primary.
    pub primaries: u32,
    /// Primaries that would be its exact share by weight; fractional.
    pub primaries_ideal: f64,
}

/// The running plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanStatus {
    /// Number of the plan; plans are counted since the founding of the cluster.
    pub id: u64,
    /// Reason for the plan.
    pub cause: String,
    /// Epoch in which it began.
    pub epoch: u64,
    /// Copies that the whole plan makes.
    pub copies_total: u32,
    /// Lower bound of the copies to make: the copies that the nodes' shares require, zones ignored.
    pub copies_ideal: u32,
    /// Copies made.
    pub copies_made: u32,
    /// Partitions whose replicas are not yet those the ring names.
    pub partitions_moving: u32,
    /// Whether the plan is paused: no copies are made until it is resumed.
    pub paused: bool,
    /// Copy rate set for every node, bytes per second; absent if each node uses its own setting.
    pub throttle_bytes_per_s: Option<u64>,
    /// Whether an abort can restore the ring of before the plan.
    pub can_abort: bool,
    /// Records sent for the plan's completed copies. Part of the committed state: a restart does not lose it.
    pub moved_keys: u64,
    /// Stored bytes of these records. Writes of clients that reached the copies meanwhile do not count.
    pub moved_bytes: u64,
    /// Bytes copied by the running tasks.
    pub bytes_done: u64,
    /// Bytes of the running tasks in all.
    pub bytes_total: u64,
    /// Present rate of all nodes together, bytes per second.
    pub bytes_per_s: f64,
    /// Seconds left at the present rate, if known.
    pub eta_s: Option<f64>,
}

/// A completed plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanDone {
    /// Number of the plan; plans are counted since the founding of the cluster.
    pub id: u64,
    /// Reason for the plan.
    pub cause: String,
    /// Epoch in which it began.
    pub epoch: u64,
    /// Copies made.
    pub copies_total: u32,
    /// Lower bound of the copies to make: the copies that the nodes' shares require, zones ignored.
    pub copies_ideal: u32,
    /// Records sent for these copies.
    pub moved_keys: u64,
    /// Stored bytes of these records.
    pub moved_bytes: u64,
}

/// `CASK.PLAN STATUS`, and the answer to every command that changes a plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlanAnswer {
    /// Text for the operator: the change that was committed, or the present state.
    pub message: String,
    /// Epoch of the committed state the asked node holds.
    pub epoch: u64,
    /// The running plan in that state.
    pub plan: Option<PlanStatus>,
    /// The last completed plan.
    pub last: Option<PlanDone>,
    /// The operations that wait for their common commit, as a text; empty: none.
    pub staged: String,
    /// Whether the cluster moves data to a joining node at once, without a rebalance command.
    pub auto_rebalance: bool,
    /// Copy rate set for every node, bytes per second; absent if each node uses its own setting.
    pub throttle_bytes_per_s: Option<u64>,
}
