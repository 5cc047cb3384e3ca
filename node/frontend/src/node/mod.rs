//! The parts of a node above its front ends: administration, settings, shared documents and addresses.
//!
//! The crate that implements [`Node`] depends on this one. Keys are not behind the trait: the front ends hold
//! the [`Plane`].

pub mod masters;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use caskade_api::{NodeRow, Nodes, PeerStats, Status, Task, TaskOrder};
use caskade_base::documents::{Document, DocumentName};
use caskade_base::id::{Epoch, Incarnation, NodeId};
use caskade_config::{Redirect, Settings};
use caskade_data::Plane;
use caskade_engine::stats::Durations;
use caskade_kv::Failure;
use futures::future::BoxFuture;

use self::masters::Roster;

/// A snapshot of the cluster, as the `CLUSTER` commands report it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSlots {
    /// The node that reports.
    pub node: NodeId,
    /// Epoch of the committed state that the snapshot shows.
    pub epoch: Epoch,
    /// The members.
    pub nodes: Vec<SlotNode>,
    /// Replicas of the slots: ascending, without overlap. A slot in no range has no replicas.
    pub ranges: Vec<SlotRange>,
}

/// One member in a [`ClusterSlots`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotNode {
    /// Identity of the node.
    pub id: NodeId,
    /// Address for clients.
    pub place: ClientPlace,
    /// Port for peers.
    pub peer_port: u16,
    /// Whether the committed state counts the node as up.
    pub up: bool,
    /// The registered incarnation: one start of the node.
    pub incarnation: Incarnation,
}

/// Address at which clients reach a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientPlace {
    /// IP address; empty if the reporting node does not know it.
    pub ip: String,
    /// Host name, if clients must use one.
    pub hostname: Option<String>,
    /// RESP port.
    pub port: u16,
}

impl ClientPlace {
    /// Returns the host name if there is one, else the IP address.
    pub fn host(&self) -> &str {
        self.hostname.as_deref().unwrap_or(&self.ip)
    }

    /// Returns `HOST:PORT`, an IPv6 address in brackets.
    pub fn bracketed(&self) -> String {
        let (host, port) = (self.host(), self.port);
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns `HOST:PORT` as Redis writes it: an IPv6 address without brackets.
    pub fn in_redis_form(&self) -> String {
        format!("{}:{}", self.host(), self.port)
    }
}

/// Consecutive slots that have the same replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// First slot, `0..16384`.
    pub start: u16,
    /// Last slot, inclusive.
    pub end: u16,
    /// Index of the primary in [`ClusterSlots::nodes`]. `None` while no node can serve the slots.
    pub primary: Option<usize>,
    /// Indices in [`ClusterSlots::nodes`] of the other replicas that hold or receive the slots' writes.
    pub replicas: Vec<usize>,
}

/// Requests of the `CASK.*` commands. Each answer is JSON of the type of [`caskade_api`] that the variant
/// names.
#[derive(Clone, Debug, PartialEq)]
pub enum AdminRequest {
    /// [`caskade_api::Status`].
    Status,
    /// [`caskade_api::Nodes`].
    Nodes,
    /// [`caskade_api::RingView`].
    Ring,
    /// [`caskade_api::PartitionLoads`].
    Partitions,
    /// A list of [`caskade_api::StoreFile`].
    Files,
    /// A list of [`caskade_api::Task`].
    Tasks,
    /// Records the progress of a backup or restore. [`TaskOrder`].
    ReportTask {
        /// The task, as CASK.TASKS shows it.
        task: Box<Task>,
    },
    /// Pauses, continues or cancels a backup or restore. Whether it reports to this node.
    OrderTask {
        /// Id of the task.
        id: String,
        /// The new order.
        order: TaskOrder,
    },
    /// Role, keys and digest of every partition of which the node holds a copy; `null` for the others.
    Digests,
    /// A list of [`caskade_api::Event`], oldest first.
    Events {
        /// Maximum number of events; the newest ones are returned.
        limit: usize,
    },
    /// [`caskade_api::LoadHistory`].
    LoadHistory {
        /// Whether the samples are by the minute, over a day; else by the second, over ten minutes.
        by_minute: bool,
    },
    /// A list of the node's newest log lines, oldest first.
    Logs {
        /// Maximum number of lines.
        limit: usize,
    },
    /// [`caskade_api::HotKeys`].
    Hot {
        /// Maximum number of keys.
        limit: usize,
    },
    /// Describes background work of the node, or begins it; [`caskade_api::WorkAnswer`].
    Work {
        /// `merge`, `scrub` or `repair`.
        kind: String,
        /// Whether it begins now.
        now: bool,
    },
    /// Rebuilds the copies of an absent node on other nodes; [`caskade_api::Accepted`].
    Rebuild {
        /// Id of the node, or the end of the id.
        node: String,
    },
    /// Makes a node hand over every partition of which it is primary; [`caskade_api::Accepted`].
    Drain {
        /// Id of the node, or the end of the id.
        node: String,
    },
    /// Ends the draining of a node; [`caskade_api::Accepted`].
    Undrain {
        /// Id of the node, or the end of the id.
        node: String,
    },
    /// Makes this node found a new generation of the cluster, because the other nodes are lost;
    /// [`caskade_api::TakeoverAnswer`].
    TakeOver {
        /// `true`: take over. `false`: only report what a takeover would do.
        confirmed: bool,
    },
    /// Lists what giving up the last copies of partitions loses, or does it; [`caskade_api::GiveUpAnswer`].
    GiveUp {
        /// Which partitions: `17`, `3,5-9`, `all`.
        partitions: String,
        /// The words that confirm it; `None` for the list alone.
        confirmation: Option<String>,
    },
    /// Makes a snapshot of the node's store; [`caskade_api::SnapshotMade`].
    Snapshot {
        /// Target directory, relative to the data directory.
        directory: PathBuf,
    },
    /// Previews an operation on the topology ([`caskade_api::PlanPreview`]), or reports or controls the
    /// running plan
    /// ([`caskade_api::PlanAnswer`]).
    Plan {
        /// Words after the command's name.
        words: Vec<String>,
    },
    /// Executes a previewed plan; [`caskade_api::PlanAnswer`].
    Commit {
        /// The operation, then the plan's token.
        words: Vec<String>,
    },
}

/// Figures of a node and of its view of the cluster, for metrics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeStats {
    /// The last report of the node: at most some seconds old.
    pub row: NodeRow,
    /// Whether the node has a lease.
    pub has_lease: bool,
    /// Whether the node knows a coordinator.
    pub has_coordinator: bool,
    /// Epoch of the committed state that the node holds.
    pub epoch: Epoch,
    /// Number of takeovers of the cluster.
    pub generation: u32,
    /// Members that are up.
    pub members_up: u64,
    /// Members that are down.
    pub members_down: u64,
    /// Partitions without a live primary.
    pub partitions_unavailable: u32,
    /// Partitions with fewer in-sync copies than they should have.
    pub partitions_under_replicated: u32,
    /// Partitions whose replicas are not yet those that the ring names.
    pub partitions_moving: u32,
    /// Times of the syncs that writes waited for, since the start.
    pub sync_times: Durations,
    /// Times that were left of the lease when it was extended, since the start.
    pub lease_margins: Durations,
}

/// The node that a front end belongs to.
pub trait Node: Send + Sync + 'static {
    /// Returns its data plane.
    fn plane(&self) -> &Arc<Plane>;

    /// Returns the JSON answer to a `CASK.*` command, for a client that connected to the address `local`.
    ///
    /// # Errors
    /// The reason why there is no answer, as a text for an operator.
    fn admin(&self, request: AdminRequest, local: Option<IpAddr>) -> BoxFuture<'_, Result<String, String>>;

    /// Reports the command of an administrator as an event.
    fn note_admin(&self, message: String);

    /// Returns the cluster as this node sees it: the answer of `CASK.STATUS`.
    fn status(&self) -> Status;

    /// Returns the last reports of all nodes: the answer of `CASK.NODES`.
    fn nodes(&self) -> Nodes;

    /// Returns statistics of the node's peer network.
    fn peers(&self) -> PeerStats;

    /// Returns figures for metrics. Takes no lock of the data plane.
    fn node_stats(&self) -> NodeStats;

    /// Returns the id of the node's cluster.
    fn cluster_id(&self) -> String;

    /// Ends a part of the node, for a test. Returns whether the node has a part of this name.
    #[cfg(all(feature = "mutations", debug_assertions))]
    fn end_part(&self, name: &str, by_panic: bool) -> bool;

    /// Returns the node's settings by name, for `CONFIG GET` and `INFO`.
    fn settings(&self) -> Vec<(String, String)>;

    /// Puts settings into effect in the parts behind the front ends. Only changeable ones differ from those
    /// of the last call.
    fn apply_settings(&self, settings: &Settings);

    /// Durably sets or removes values that this node keeps over restarts, by their keys.
    ///
    /// # Errors
    /// The reason why they were not saved.
    fn save_settings(&self, values: Vec<(&'static str, Option<String>)>)
    -> BoxFuture<'_, Result<(), String>>;

    /// Returns a text that all nodes share, as this node has received it.
    fn document(&self, name: DocumentName) -> Document;

    /// Replaces a text that all nodes share, unless it was changed since the epoch `replaces`. Returns `true`
    /// once the text holds on every node, and `false` once [`Node::document`] returns the other text.
    ///
    /// # Errors
    /// The text is too long, or the outcome is unknown.
    fn write_document(
        &self,
        name: DocumentName,
        replaces: Epoch,
        text: Bytes,
    ) -> BoxFuture<'_, Result<bool, String>>;

    /// Returns whether this node has applied every acknowledged change of the users, functions, settings and
    /// limits. Takes no lock.
    fn is_current(&self) -> bool;

    /// Waits until this node has applied every such change that was acknowledged before the call.
    /// `accepts_isolation`: also succeeds if the node has no lease, and reaches no voter that has one.
    ///
    /// # Errors
    /// The time-out of a request has passed.
    fn wait_current(&self, accepts_isolation: bool) -> BoxFuture<'_, Result<(), Failure>>;

    /// Calls `follower` after each such change, before the change counts as applied.
    fn on_shared_change(&self, follower: Box<dyn Fn() + Send + Sync>);

    /// Returns the setting `redirect`, which never changes while the node runs.
    fn redirect(&self) -> Redirect;

    /// Returns the address of a key's primary if that is another node, to which a client can be redirected.
    /// `readonly`: any copy may serve the command. `local`: the address to which the client connected.
    fn elsewhere(&self, key: &[u8], readonly: bool, local: Option<IpAddr>) -> Option<ClientPlace>;

    /// Returns the cluster as this node last saw it, for a client that connected to the address `local`.
    fn cluster_slots(&self, local: Option<IpAddr>) -> ClusterSlots;

    /// Returns the nodes to which clients can be referred, by the present committed state.
    fn roster(&self) -> Roster;

    /// Returns the epoch of the committed state if this node has a lease. A node needs no look at its
    /// partitions for that.
    fn leased_epoch(&self) -> Option<Epoch>;

    /// Waits until the committed state has another epoch than this one.
    fn wait_beyond(&self, epoch: Epoch) -> BoxFuture<'_, ()>;
}
