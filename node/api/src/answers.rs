//! The answers of the `CASK.*` commands, as JSON types that the node, `caskctl` and `casktop` share.
//!
//! Invariants: a node answers from its own state and from the reports it has received, and gives their age.
//! Fields are only ever added, so that older and newer programs understand each other.

mod nodes;
mod plans;
mod status;

use serde::{Deserialize, Serialize};

pub use self::nodes::*;
pub use self::plans::*;
pub use self::status::*;

/// `CASK.RING`: placement of the partitions and its balance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RingView {
    /// Epoch of the committed state.
    pub epoch: u64,
    /// Hash of the ring, hexadecimal.
    pub ring_hash: String,
    /// Copies each key should have.
    pub replication_factor: u8,
    /// Copies that each node should hold, and does hold.
    pub shares: Vec<RingShare>,
    /// All partitions, by number.
    pub partitions: Vec<PartitionView>,
}

/// One node's share of the ring.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RingShare {
    /// PeerId.
    pub id: String,
    /// Failure zone.
    pub zone: String,
    /// Weight: its share of the data relative to other members.
    pub weight: u32,
    /// Copies that the ring assigns to it.
    pub copies: u32,
    /// Copies that would be its exact share by weight; fractional.
    pub copies_ideal: f64,
    /// Partitions it is primary of now.
    pub primaries: u32,
    /// Copies that are in-sync now.
    pub in_sync: u32,
    /// Copies that are syncing now.
    pub syncing: u32,
}

/// One partition in [`RingView`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionView {
    /// Number, `0..1024`.
    pub partition: u16,
    /// Term: the number of primaries it has had, restarted ones counted again.
    pub term: u32,
    /// The replicas, primary first: index into [`RingView::shares`] and role (`in-sync`, `syncing`, `away`).
    pub replicas: Vec<(usize, String)>,
    /// The replicas the ring names: indices into [`RingView::shares`].
    pub target: Vec<usize>,
}

/// `CASK.TASKS`: one background task of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Task {
    /// Name, unique in the cluster while the task runs: kind, source and target, `migration/Q7vTnm/h2kZpq`.
    pub id: String,
    /// Kind. `migration`: a copy for the ring. `return`: a returned node catches up. `rebuild`: a stand-in
    /// receives the older records. `repair`: copies are compared, or made equal. `rejoin`: the data of an
    /// older generation, which a node brought back, is merged. `merge`: a node rewrites its data files
    /// without dead records. `scrub`: a node verifies its data files. `heal`: a node restores the damaged
    /// records of a file. The last three have no partitions, `merge` and `scrub` no keys, `rejoin` and `heal`
    /// no bytes.
    pub kind: String,
    /// Reason for the task.
    pub cause: String,
    /// PeerId of the node it copies from.
    pub source: String,
    /// PeerId of the node it copies to.
    pub target: String,
    /// `copying`, `comparing`, `paused`, `merging`, `verifying`, `restoring`.
    pub phase: String,
    /// Partitions done.
    pub partitions_done: u32,
    /// Partitions of the whole task.
    pub partitions_total: u32,
    /// Keys copied.
    pub keys_done: u64,
    /// Estimate of the keys of the whole task.
    pub keys_total: u64,
    /// Bytes copied.
    pub bytes_done: u64,
    /// Estimate of the bytes of the whole task.
    pub bytes_total: u64,
    /// Present rate in bytes per second.
    pub bytes_per_s: f64,
    /// Seconds left at the present rate, if known.
    pub eta_s: Option<f64>,
}

impl Task {
    /// Returns whether a `caskctl` runs it. Such a task can last for days, and restores no copy.
    pub fn is_of_tool(&self) -> bool {
        matches!(self.kind.as_str(), "import" | "move-database")
    }

    /// Returns whether its figures of progress mean anything. A tool that follows changes reports none.
    pub fn has_progress(&self) -> bool {
        !self.is_of_tool() || self.partitions_total > 0
    }

    /// Returns whether it counts keys and bytes. A backup reports only its partitions.
    pub fn counts_data(&self) -> bool {
        self.keys_done > 0 || self.keys_total > 0 || self.bytes_done > 0 || self.bytes_total > 0
    }
}

/// `CASK.TASK REPORT`: what an operator wants a backup or restore to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskOrder {
    /// Continue.
    #[default]
    Run,
    /// Start no further partition until the order changes.
    Pause,
    /// End. The work that is done stays.
    Cancel,
}

/// `CASK.REBUILD`, `CASK.DRAIN`, `CASK.UNDRAIN`: the requested change is committed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Accepted {
    /// Text for the operator: the effect of the change.
    pub message: String,
}

/// `CASK.HOT`: the hottest keys that the asked node is primary of, by a sample of the last seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKeys {
    /// Estimate of the operations per second on all keys that the node is primary of.
    pub ops_per_s: f64,
    /// The keys, the hottest first.
    pub keys: Vec<HotKey>,
}

/// One key in [`HotKeys`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKey {
    /// The key, with `\x..` for what is no printable ASCII; of a longer one the first 1024 bytes.
    pub key: String,
    /// Its partition.
    pub partition: u16,
    /// Estimate of the operations on it per second.
    pub ops_per_s: f64,
    /// Number of its database.
    pub database: u16,
}

/// `CASK.WORK`: background work of the asked node that an operator can begin.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkAnswer {
    /// Whether this command has begun it.
    pub begun: bool,
    /// Whether it is running because an operator has begun it.
    pub running: bool,
    /// Its progress, if the node has a task of this kind.
    pub task: Option<Task>,
    /// Text for the operator: what the work does, and how much there is.
    pub message: String,
}

/// `CASK.SNAPSHOT`: a completed snapshot of the asked node's store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotMade {
    /// Directory of the snapshot on the asked node's machine.
    pub path: String,
    /// Number of data files in the snapshot.
    pub data_files: u64,
    /// Bytes of these data files.
    pub data_bytes: u64,
}

/// `CASK.EVENTS`: one event. The command lists the oldest event first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Event {
    /// Wall clock of the node that recorded the event, milliseconds since 1970.
    pub time_ms: u64,
    /// Epoch of the committed state at the time of the event.
    pub epoch: u64,
    /// `info`, `warning`, `error`.
    pub severity: String,
    /// Kind: `member`, `coordinator`, `plan`, `migration`, `failover`, `takeover`, `store`, `clock`,
    /// `admin` (a command of an administrator, or a change of what all nodes share).
    pub kind: String,
    /// PeerId of the node that the event concerns, or empty.
    pub node: String,
    /// Text for the operator.
    pub message: String,
}

/// `CASK.TAKEOVER`: the result of a takeover by the asked node, or a preview of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TakeoverAnswer {
    /// Whether the takeover is committed. If not, nothing was changed.
    pub done: bool,
    /// Text for the operator: the consequences.
    pub message: String,
    /// Number of the generation that the takeover founds.
    pub generation: u32,
    /// Partitions the asked node serves at once.
    pub partitions_served: u32,
    /// Partitions that other reachable nodes will serve.
    pub partitions_served_by_others: u32,
    /// Partitions that stay unavailable until a lost node returns, because only it has a complete copy.
    pub partitions_waiting: u32,
    /// PeerIds of the members that do not answer.
    pub lost: Vec<String>,
    /// PeerIds of the members that answer.
    pub reachable: Vec<String>,
}

/// Answer of `CASK.GIVEUP`: what giving up the last copies of partitions loses, or has lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GiveUpAnswer {
    /// Whether it is done. If not, nothing was changed.
    pub done: bool,
    /// Text for the operator: the result, or how to do it.
    pub message: String,
    /// The words that confirm it; empty once it is done.
    pub confirmation: String,
    /// Epoch of the committed state that this follows from.
    pub epoch: u64,
    /// The partitions, in their order.
    pub partitions: Vec<GivenUpPartition>,
    /// Places in data files that are damaged, where a whole store is uncertain: the first of each node.
    pub places: Vec<String>,
}

/// One partition in [`GiveUpAnswer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GivenUpPartition {
    /// Which partition.
    pub partition: u16,
    /// `down` (the node of the last complete copy is down), `damaged` (its store lost records, it is not
    /// known which), `records` (the records that are damaged are known) or `older` (a directory went back,
    /// and other copies are not merged yet).
    pub cause: String,
    /// The node with the last complete copy (a PeerId).
    pub holder: String,
    /// Epoch since which that node is as it is: down, or up with a damaged store.
    pub since_epoch: u64,
    /// Milliseconds since the asked node last heard a report of it; absent if it never did.
    pub heard_ms_ago: Option<u64>,
    /// The node whose copy counts then; empty if it is a copy without data that is named by the commit.
    pub successor: String,
    /// Whether the remaining copies hold every acknowledged write, so that none is lost.
    pub is_complete: bool,
    /// If the holder is down: which acknowledged writes may be lost, as a sentence.
    pub at_stake: String,
    /// Live keys of the copy that counts then; absent if its node does not answer.
    pub keys_left: Option<u64>,
    /// Of those: keys that may be older than they should be.
    pub uncertain_keys: u64,
    /// Damaged records that are known, whose keys are deleted.
    pub damaged_records: u64,
    /// Their keys, with `\x..` for what is no printable ASCII, as far as they are known: the first 1000 of a
    /// node.
    pub damaged_keys: Vec<String>,
    /// Nodes that are up and whose incomplete copies are merged into the one that counts.
    pub merged: Vec<String>,
    /// Nodes that are down and whose copies are not used any more, that of the holder included.
    pub discarded: Vec<String>,
}

/// Damage that a node found in its store since its start, and the result of its healing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HealStats {
    /// Bytes of data files that the scrubber verified.
    pub scrubbed_bytes: u64,
    /// Damaged stretches that the scrubber found.
    pub damaged_stretches: u64,
    /// Damaged records that were restored from another copy.
    pub restored_records: u64,
    /// Searches for a whole copy of a damaged record that found none on another node.
    pub missing_records: u64,
}
