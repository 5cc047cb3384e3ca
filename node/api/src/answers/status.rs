//! The answer of `CASK.STATUS`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{PlanStatus, Task};
use crate::capacity::DatabaseLimit;

/// `CASK.STATUS`: the cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// PeerId of the node that answers, below called the asked node.
    pub node_id: String,
    /// State of the asked node: `joining`, `starting`, `serving`, `no-lease`, `stopping`.
    pub state: String,
    /// Version of the asked node's build.
    pub build: String,
    /// Id of the asked node's cluster, hexadecimal; empty before it belongs to one.
    pub cluster_id: String,
    /// PeerId of the coordinator, if the asked node knows one.
    pub coordinator: Option<String>,
    /// Epoch of the committed state the asked node holds.
    pub epoch: u64,
    /// Hash of the ring of that state, hexadecimal.
    pub ring_hash: String,
    /// Copies each key should have.
    pub replication_factor: u8,
    /// Copies that every new write gets at least, now: replicas, in-sync or syncing, on nodes that are up.
    pub copies_now: u8,
    /// The members of the committed state.
    pub members: Vec<MemberStatus>,
    /// Voters of the topology log.
    pub voters: Vec<String>,
    /// Partitions that have fewer in-sync copies than they should.
    pub partitions_under_replicated: u32,
    /// Partitions whose replicas are not yet those the ring names.
    pub partitions_moving: u32,
    /// Partitions without a live primary: requests for them wait, then fail.
    pub partitions_unavailable: u32,
    /// Partitions with a stand-in: a copy is away and another node receives the new writes in its place.
    pub partitions_with_stand_in: u32,
    /// Partitions with a stand-in to which the older records are being copied.
    pub partitions_being_rebuilt: u32,
    /// Partitions that the ring puts on fewer machines than it could.
    pub partitions_sharing_a_machine: u32,
    /// The number for which `auto` stands in the setting `min_replicas_to_write`, now.
    pub min_replicas_auto: usize,
    /// Epoch in which the cluster last set its time; 0 if it never has. That moves the expiry of each key
    /// without a new version, so a copy of the records must then begin again.
    pub correction_epoch: u64,
    /// Background tasks of all nodes.
    pub tasks: Vec<Task>,
    /// Warnings for the operator: a cluster of one node, no secret, a node that is down.
    pub warnings: Vec<String>,
    /// The running plan, if any.
    pub plan: Option<PlanStatus>,
    /// Whether the cluster moves data to a joining node at once, without a rebalance command.
    pub auto_rebalance: bool,
    /// Version of the peer protocol in use.
    pub protocol: u16,
    /// Generation of the cluster: the number of its takeovers.
    pub generation: u32,
    /// Counters of the asked node's peer network.
    pub peers: PeerStats,
    /// Log lines the asked node dropped since its start, because its log could not be written fast enough or
    /// at all.
    pub log_lines_dropped: u64,
    /// Free space on the asked node's disk.
    pub disk: DiskStatus,
    /// Cause and remedy, if the asked node has no lease and has met another branch of the topology log, or
    /// waits so that its copied directory begins none.
    pub fork: Option<String>,
    /// The commands that a CLIENT PAUSE holds, and its remaining time, if there is one.
    pub client_pause: Option<String>,
    /// Seconds since a counter of trouble last rose on the asked node, by its name in INFO. Counters that
    /// never rose are absent.
    pub counter_ages_s: BTreeMap<String, u64>,
    /// The databases that have a limit, by their numbers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<DatabaseLimit>,
    /// The databases that are kept together, by their numbers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub together: Vec<KeptTogether>,
    /// The keys of transactions that the asked node has rolled back after a loss of data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolled_back: Option<RolledBack>,
    /// The flags by which a new node gets those settings of the asked one that all nodes should share.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_flags: Vec<String>,
    /// Whether the settings of the asked node name no cluster secret.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_secret: bool,
    /// The next member by id, and how its secrets compare. Absent unless the asked node has a second secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets_of_next: Option<(String, SecretsMatch)>,
}

/// The relation between the main and second cluster secrets of two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[doc(hidden)]
pub enum SecretsMatch {
    Same,
    /// The main secret of each is the second one of the other.
    Swapped,
    Different,
}

/// A database whose keys are all in one partition. In [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptTogether {
    /// Number of the database.
    pub database: u16,
    /// PeerId of its primary; absent while no node that is up has all its writes.
    pub primary: Option<String>,
    /// Its keys, by the last report of that primary; absent until the asked node has received one.
    pub keys: Option<u64>,
    /// Live bytes of one copy, by the same report. They include the pages of other databases' collections in
    /// its partition.
    pub bytes: Option<u64>,
}

/// Keys of transactions that were rolled back although they may have been acknowledged. In [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolledBack {
    /// Number of the keys.
    pub count: u64,
    /// The first of them: in quotes, escaped, and cut if they are long.
    pub keys: Vec<String>,
    /// Seconds since the last one.
    pub age_s: u64,
}

impl RolledBack {
    /// Seconds after the last key for which a node shows them.
    pub const SHOWN_S: u64 = 86_400;

    /// Returns what a node has done, as the rest of a sentence that begins with the node.
    pub fn text(&self) -> String {
        let mut names = crate::escape::line(&self.keys.join(", ")).into_owned();
        if let others @ 1.. = self.count.saturating_sub(self.keys.len() as u64) {
            names.push_str(&format!(" and {others} more, which its log names"));
        }
        format!(
            "rolled back transactions that may have been acknowledged, because another partition may have \
             lost its part of them; these keys lack their writes: {names}"
        )
    }
}

/// Free space of the file system that holds the asked node's data directory. In [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// `ok`, `low`, `minimum` or `full`: see [`NodeRow::disk_state`](crate::NodeRow::disk_state).
    pub state: String,
    /// Free bytes of the file system; 0 before the first measurement.
    pub free_bytes: u64,
    /// Size of the file system in bytes; 0 before the first measurement.
    pub total_bytes: u64,
    /// Free bytes below which the node warns; 0: never.
    pub low_bytes: u64,
    /// Free bytes below which the node refuses writes that add data; 0: never.
    pub minimum_bytes: u64,
    /// Days until the free space reaches the minimum; absent if no measured rate leads there.
    pub days_left: Option<f64>,
    /// Seconds over which the rate for `days_left` was measured: at least a twelfth of that time.
    pub trend_s: u64,
    /// Bytes of the data files.
    pub store_bytes: u64,
    /// Bytes of live records in the data files.
    pub live_bytes: u64,
}

/// Counters since the start, and present state, of the asked node's peer network. In [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerStats {
    /// Peers connected now.
    pub connected: u64,
    /// Calls to peers that are queued or unanswered now.
    pub calls_open: u64,
    /// Bytes of the calls queued now.
    pub queued_bytes: u64,
    /// Calls to peers.
    pub calls_sent: u64,
    /// Calls to peers whose link broke before the answer arrived; the peer may have executed them.
    pub calls_lost: u64,
    /// Calls from peers.
    pub calls_received: u64,
    /// Bytes written to peers, before encryption.
    pub bytes_sent: u64,
    /// Bytes read from peers.
    pub bytes_received: u64,
    /// Gossip messages published.
    pub gossip_sent: u64,
    /// Gossip messages received from other nodes.
    pub gossip_received: u64,
    /// Failed attempts to connect to a peer.
    pub dials_failed: u64,
    /// Rejected peers, connections and messages, by kind: `secret`, `stranger`, `handshake` and others.
    pub refused: BTreeMap<String, u64>,
}

/// One member in [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// PeerId.
    pub id: String,
    /// Name for people; empty in the answer of a node that knows no names.
    pub name: String,
    /// `up` or `down`, by the committed state, which cannot change without a majority of the voters.
    pub state: String,
    /// The word of its [`NodeCondition`](crate::NodeCondition); empty in the answer of an older node.
    pub condition: String,
    /// Whether it is drained: it keeps its copies and is primary of no partition.
    pub draining: bool,
    /// Address for clients, `host:port`.
    pub client_addr: String,
    /// Addresses for peers, as multiaddrs.
    pub peer_addrs: Vec<String>,
    /// Failure zone.
    pub zone: String,
    /// The hosts that name its machine. Absent if each node has a machine of its own, or all share one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub machine: String,
    /// Weight: its share of the data relative to other members.
    pub weight: u32,
    /// Registered incarnation: the number of its starts.
    pub incarnation: u64,
    /// Whether it moves its copies to other nodes, after which it is removed.
    pub leaving: bool,
    /// Whether it was admitted without data and waits for a rebalance.
    pub waiting: bool,
    /// Lowest version of the peer protocol its build supports.
    pub protocol_min: u16,
    /// Highest version of the peer protocol its build supports.
    pub protocol_max: u16,
}
