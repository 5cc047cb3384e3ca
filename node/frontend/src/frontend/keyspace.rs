//! The interface between front ends and node: operations on keys, walks over keys, and the node's view of its
//! cluster.
//!
//! Invariants: [`Keyspace::submit`] never blocks. An operation that completes later sends its answer exactly
//! once, or drops the sender: the outcome is then unknown.

#[doc(hidden)]
pub mod masters;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::cold::Portion;
use caskade_engine::stats::{Durations, EngineStats};
use caskade_engine::task::TaskStatus;
use futures::future::BoxFuture;

use self::masters::{Candidates, Roster};
use crate::api::backlog::{self, Job};
use crate::api::{HealStats, NodeRow, Nodes, PeerStats, Status, Task, TaskOrder};
use crate::channels::{Channels, Message};
use crate::config::Settings;
use crate::data::{
    Blocking, ChangesQuery, DatabaseSize, DatabaseSizes, Driver, FrontEnds, KeyRange, KeysInOrder, Listing,
    LookBack, Moments, Monitors, NewRecords, Notifications, Numberings, Reach, Reading, Together,
};
use crate::databases::Namespace;
use crate::documents::{Document, DocumentName};
use crate::exchange::Ticket;
use crate::id::{Epoch, Incarnation, NodeId};
use crate::kv::{Failure, Newest, Operation, ScanPage};
use crate::tracking::Tracking;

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

/// Requests of the `CASK.*` commands. Each answer is JSON of the type of [`crate::api`] that the variant
/// names.
#[derive(Clone, Debug, PartialEq)]
pub enum AdminRequest {
    /// [`crate::api::Status`].
    Status,
    /// [`crate::api::Nodes`].
    Nodes,
    /// [`crate::api::RingView`].
    Ring,
    /// [`crate::api::PartitionLoads`].
    Partitions,
    /// A list of [`crate::api::StoreFile`].
    Files,
    /// A list of [`crate::api::Task`].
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
    /// A list of [`crate::api::Event`], oldest first.
    Events {
        /// Maximum number of events; the newest ones are returned.
        limit: usize,
    },
    /// [`crate::api::LoadHistory`].
    LoadHistory {
        /// Whether the samples are by the minute, over a day; else by the second, over ten minutes.
        by_minute: bool,
    },
    /// A list of the node's newest log lines, oldest first.
    Logs {
        /// Maximum number of lines.
        limit: usize,
    },
    /// [`crate::api::HotKeys`].
    Hot {
        /// Maximum number of keys.
        limit: usize,
    },
    /// Describes background work of the node, or begins it; [`crate::api::WorkAnswer`].
    Work {
        /// `merge`, `scrub` or `repair`.
        kind: String,
        /// Whether it begins now.
        now: bool,
    },
    /// Rebuilds the copies of an absent node on other nodes; [`crate::api::Accepted`].
    Rebuild {
        /// Id of the node, or the end of the id.
        node: String,
    },
    /// Makes a node hand over every partition of which it is primary; [`crate::api::Accepted`].
    Drain {
        /// Id of the node, or the end of the id.
        node: String,
    },
    /// Ends the draining of a node; [`crate::api::Accepted`].
    Undrain {
        /// Id of the node, or the end of the id.
        node: String,
    },
    /// Makes this node found a new generation of the cluster, because the other nodes are lost;
    /// [`crate::api::TakeoverAnswer`].
    TakeOver {
        /// `true`: take over. `false`: only report what a takeover would do.
        confirmed: bool,
    },
    /// Lists what giving up the last copies of partitions loses, or does it; [`crate::api::GiveUpAnswer`].
    GiveUp {
        /// Which partitions: `17`, `3,5-9`, `all`.
        partitions: String,
        /// The words that confirm it; `None` for the list alone.
        confirmation: Option<String>,
    },
    /// Makes a snapshot of the node's store; [`crate::api::SnapshotMade`].
    Snapshot {
        /// Target directory, relative to the data directory.
        directory: PathBuf,
    },
    /// Previews an operation on the topology ([`crate::api::PlanPreview`]), or reports or controls the
    /// running plan
    /// ([`crate::api::PlanAnswer`]).
    Plan {
        /// Words after the command's name.
        words: Vec<String>,
    },
    /// Executes a previewed plan; [`crate::api::PlanAnswer`].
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

/// Keys and values of pages; `None`: the page is absent.
pub type Pages = Vec<(Bytes, Option<Bytes>)>;

/// The interface of the node for front ends.
pub trait Keyspace: Send + Sync + 'static {
    /// Starts an operation on one key. Never blocks.
    fn submit(&self, operation: Operation) -> Ticket;

    /// Starts an operation for a client that accepts stale reads where no current ones are possible
    /// (READONLY).
    fn submit_stale(&self, operation: Operation) -> Ticket {
        self.submit(operation)
    }

    /// Reads keys of any partitions at one moment, without a lock.
    #[doc(hidden)]
    fn read_together<'a>(&'a self, _: &'a [Bytes], _: Reading) -> BoxFuture<'a, Result<Together, Failure>> {
        Box::pin(async { Ok(Together::NeedsLocks) })
    }

    /// Announces operations on these keys; `with_records`: they read their keys. Changes only the time that
    /// the operations take.
    fn prefetch(&self, _keys: &[&[u8]], _with_records: bool) {}

    /// Returns the newest states of keys, if this node has them at hand. `None`: read them by
    /// [`Keyspace::submit`].
    fn newest(&self, _keys: &[Bytes]) -> Option<Newest> {
        None
    }

    /// Returns the newest state of a page, if this node has it at hand. `None`: read it by
    /// [`Keyspace::pages`].
    fn page_at_hand(&self, _page: &Bytes) -> Option<Option<Bytes>> {
        None
    }

    /// Returns a page of the collection of `owner`, and then about `bytes_max` of its neighbours. Takes no
    /// lock, so the caller checks them by their checksums.
    ///
    /// # Errors
    /// No node serves the partition, or the page is damaged.
    fn pages(&self, owner: Bytes, page: Bytes, bytes_max: u64) -> BoxFuture<'static, Result<Pages, Failure>> {
        let ticket = self.submit(crate::kv::PageRequest::Near { page, bytes_max }.about(owner));
        Box::pin(async move {
            match ticket.wait().await? {
                crate::kv::Outcome::Pages(pages) => Ok(pages),
                _ => Err(crate::kv::ActionError::Impossible.into()),
            }
        })
    }

    /// Returns this node's estimate of cluster time, in milliseconds since 1970.
    fn cluster_ms(&self) -> u64;

    /// Returns the distance of Unix time, which clients name and see, from cluster time.
    #[doc(hidden)]
    fn correction(&self) -> crate::kv::Correction {
        crate::kv::Correction::NONE
    }

    /// Returns whether the node redirects clients to a key's primary instead of forwarding their commands.
    fn redirects(&self) -> bool {
        false
    }

    /// Returns the keys that SCAN, KEYS, DBSIZE and keyspace events show to the Redis clients of this node.
    #[doc(hidden)]
    fn reach(&self) -> Reach {
        Reach::Cluster
    }

    /// Returns a page as [`Keyspace::scan_of`] does, of [`Reach::OwnPartitions`].
    #[doc(hidden)]
    fn scan_own(
        &self,
        listing: Listing,
        cursor: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<ScanPage, Failure>> {
        self.scan_of(listing, cursor, limit)
    }

    /// Returns the number of these keys.
    #[doc(hidden)]
    fn count_own(&self, namespace: Namespace) -> BoxFuture<'_, Result<u64, Failure>> {
        self.count_of(namespace)
    }

    /// Returns the address of a key's primary if the client must be redirected there. `readonly`: any copy
    /// may serve the command. `local`: the address of this node to which the client connected.
    fn elsewhere(&self, _key: &[u8], _readonly: bool, _local: Option<IpAddr>) -> Option<ClientPlace> {
        None
    }

    /// Returns a page of the live keys of the whole cluster: about `limit` keys from `cursor` on (0: the
    /// beginning). Redis's guarantee: a walk returns every key that exists from its beginning to its end at
    /// least once.
    ///
    /// # Errors
    /// The part of the keyspace at the cursor cannot be read now. The caller may retry with the same cursor.
    fn scan(&self, cursor: u64, limit: usize) -> BoxFuture<'_, Result<ScanPage, Failure>>;

    /// Returns a page of the live keys of a range, over the whole cluster, in the order of their bytes.
    ///
    /// # Errors
    /// A node has no ordered index, or a part of the keyspace cannot be read now.
    fn keys_in_order(&self, range: KeyRange, limit: usize) -> BoxFuture<'_, Result<KeysInOrder, Failure>>;

    /// Returns a page as [`Keyspace::scan`] does, with the stored keys of any database. The default is that
    /// of a keyspace with only the strings of database 0.
    #[doc(hidden)]
    fn scan_of(
        &self,
        listing: Listing,
        cursor: u64,
        limit: usize,
    ) -> BoxFuture<'_, Result<ScanPage, Failure>> {
        match (listing.namespace.stored, listing.type_flags) {
            (0, None | Some(0)) => self.scan(cursor, limit),
            _ => Box::pin(async { Ok(ScanPage::default()) }),
        }
    }

    /// Returns a page as [`Keyspace::keys_in_order`] does, of any database, with the client's names.
    #[doc(hidden)]
    fn keys_in_order_of(
        &self,
        namespace: Namespace,
        range: KeyRange,
        limit: usize,
    ) -> BoxFuture<'_, Result<KeysInOrder, Failure>> {
        match namespace.stored {
            0 => self.keys_in_order(range, limit),
            _ => Box::pin(async { Ok(KeysInOrder::default()) }),
        }
    }

    /// Returns the numbers of the keys of each stored database that has any.
    #[doc(hidden)]
    fn count_databases(&self) -> BoxFuture<'_, Result<DatabaseSizes, Failure>> {
        Box::pin(async {
            let size = DatabaseSize { keys: self.count().await?, expiring: self.count_expiring().await? };
            Ok((size.keys > 0).then_some((0, size)).into_iter().collect())
        })
    }

    /// Has whole partitions dropped where that is possible; a walk must delete the keys that are left.
    /// `only`: the keys of all other stored databases stay.
    #[doc(hidden)]
    fn empty_partitions(&self, _only: Option<u16>) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the number of the keys of one stored database.
    #[doc(hidden)]
    fn count_of(&self, namespace: Namespace) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async move {
            match namespace.stored {
                0 => self.count().await,
                stored => Ok(self.count_databases().await?.get(&stored).map_or(0, |size| size.keys)),
            }
        })
    }

    /// Returns the part of the node that keeps databases within their limits.
    #[doc(hidden)]
    fn capacity(&self) -> Option<&crate::data::Capacity> {
        None
    }

    /// Returns the part of the node that follows the numbering of the databases.
    #[doc(hidden)]
    fn numberings(&self) -> Option<&Numberings> {
        None
    }

    /// Returns records of a partition that are newer than a version, from its primary. `readonly`:
    /// from this node's own copy, if that is in-sync.
    ///
    /// # Errors
    /// No node serves the partition, or a record is damaged.
    fn changes(&self, query: ChangesQuery, readonly: bool) -> BoxFuture<'_, Result<NewRecords, Failure>>;

    /// Returns the subscribers on this node.
    fn channels(&self) -> &Arc<Channels>;

    /// Returns the clients of this node that cache values.
    fn tracking(&self) -> &Arc<Tracking>;

    /// Listens to the changes on other nodes for the clients that cache values. Call it after such a client
    /// or its prefixes were added.
    fn listen(&self) {
        self.tracking().resume();
    }

    /// Notes that a client that caches values reads these keys next.
    fn note_reads(&self, _keys: &[Bytes]) {}

    /// Returns the events that subscribers are notified of, for the keys that this node is primary of.
    fn notifications(&self) -> &Notifications;

    /// Returns the part of the node that answers what keys were.
    fn look_back(&self) -> Option<&Arc<LookBack>> {
        None
    }

    /// Prepares the next round of a reader that has these partitions up to these versions, and returns the
    /// part of each; `None` if this node needs no rounds.
    #[doc(hidden)]
    fn next_round(&self, _asked: Vec<(crate::id::Partition, u64)>) -> BoxFuture<'_, Option<Vec<Portion>>> {
        Box::pin(async { None })
    }

    /// Returns the part of the node that takes and reads moments of the whole cluster.
    fn moments(&self) -> Option<&Arc<Moments>> {
        None
    }

    /// Returns the part of the node that records commands for monitors, and serves them.
    fn monitors(&self) -> Option<&Arc<Monitors>> {
        None
    }

    /// Returns the part of the node that serves blocked clients.
    #[doc(hidden)]
    fn blocking(&self) -> Option<&Blocking> {
        None
    }

    /// Returns the front ends of all nodes.
    #[doc(hidden)]
    fn front_ends(&self) -> Option<&FrontEnds> {
        None
    }

    /// Returns the node's driver of transactions. `None`: they cannot lock keys, and watch their versions.
    #[doc(hidden)]
    fn driver(&self) -> Option<Driver> {
        None
    }

    /// Gives a message to the subscribers on all nodes, and returns their number.
    fn publish(&self, message: Message) -> BoxFuture<'_, u64>;

    /// Returns a text that all nodes share, as this node has received it.
    fn document(&self, name: DocumentName) -> Document;

    /// Replaces a text that all nodes share, unless it was changed since the epoch `replaces`. Returns `true`
    /// once the text holds on every node, and `false` once [`Keyspace::document`] returns the other text.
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
    #[doc(hidden)]
    fn is_current(&self) -> bool {
        true
    }

    /// Waits until this node has applied every such change that was acknowledged before the call.
    /// `accepts_isolation`: also succeeds if the node has no lease, and reaches no voter that has one.
    ///
    /// # Errors
    /// The time-out of a request has passed.
    #[doc(hidden)]
    fn wait_current(&self, _accepts_isolation: bool) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    /// Calls `follower` after each such change, before the change counts as applied.
    #[doc(hidden)]
    fn on_shared_change(&self, _follower: Box<dyn Fn() + Send + Sync>) {}

    /// Returns whether all clients get stale reads now (rule R11).
    #[doc(hidden)]
    fn reads_stale(&self) -> bool {
        false
    }

    /// Returns how many expired keys this node has found as their primary since its start.
    fn expired_keys(&self) -> u64 {
        0
    }

    /// Returns whether all nodes use version 2 of the peer protocol, and so run pure commands.
    fn uses_protocol_2(&self) -> bool {
        true
    }

    /// Returns the range of [`Keyspace::scan`] cursors that holds the keys of a slot: the first cursor, and
    /// the one after the last.
    fn walk_of_slot(&self, _slot: u16) -> (u64, u64) {
        (0, u64::MAX)
    }

    /// Returns the number of keys in the whole cluster, each counted once.
    ///
    /// # Errors
    /// A part of the keyspace cannot be counted now.
    fn count(&self) -> BoxFuture<'_, Result<u64, Failure>>;

    /// Returns how many keys of the whole cluster have an expiry.
    ///
    /// # Errors
    /// As [`Keyspace::count`].
    fn count_expiring(&self) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async { Ok(0) })
    }

    /// Returns the cluster as this node last saw it, for a client that connected to the address `local`.
    fn cluster_slots(&self, local: Option<IpAddr>) -> ClusterSlots;

    /// Returns the JSON answer to a `CASK.*` command, for a client that connected to the address `local`.
    ///
    /// # Errors
    /// The reason why there is no answer, as a text for an operator.
    fn admin(&self, request: AdminRequest, local: Option<IpAddr>) -> BoxFuture<'_, Result<String, String>>;

    /// Reports the command of an administrator as an event.
    fn note_admin(&self, _message: String) {}

    /// Returns statistics of the node's own store, and its running or last merge.
    fn store(&self) -> (EngineStats, Option<TaskStatus>);

    /// Returns counts of damage found in the node's store, and of restored records.
    fn healing(&self) -> HealStats;

    /// Returns whether this node's store works, and its disk has room.
    #[doc(hidden)]
    fn can_write(&self) -> bool {
        true
    }

    /// Returns the backlog of each background job of the node.
    fn backlogs(&self) -> Vec<(Job, backlog::Reading)> {
        Vec::new()
    }

    /// Returns statistics of the node's peer network.
    fn peers(&self) -> PeerStats {
        PeerStats::default()
    }

    /// Returns the cluster as this node sees it: the answer of `CASK.STATUS`.
    fn status(&self) -> Status {
        Status::default()
    }

    /// Returns the last reports of all nodes: the answer of `CASK.NODES`.
    fn nodes(&self) -> Nodes {
        Nodes::default()
    }

    /// Returns the epoch of the committed state if this node has a lease. A node needs no look at its
    /// partitions for that.
    #[doc(hidden)]
    fn leased_epoch(&self) -> Option<Epoch> {
        let node = self.node_stats();
        node.has_lease.then_some(node.epoch)
    }

    /// Waits until the committed state has another epoch than this one.
    #[doc(hidden)]
    fn wait_beyond(&self, _epoch: Epoch) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    /// Returns the nodes to which clients can be referred, by the present committed state.
    #[doc(hidden)]
    fn roster(&self) -> Roster {
        Box::new(|_| Candidates::default())
    }

    /// Returns the id of the node's cluster.
    #[doc(hidden)]
    fn cluster_id(&self) -> String {
        String::new()
    }

    /// Returns figures for metrics. Takes no lock of the data plane.
    fn node_stats(&self) -> NodeStats {
        NodeStats::default()
    }

    /// Returns the times from ordering a write to its last acknowledgement, of a sample since the start.
    fn replication_times(&self) -> Durations {
        Durations::default()
    }

    /// Returns the node's settings by name, for `CONFIG GET` and `INFO`.
    fn settings(&self) -> Vec<(String, String)>;

    /// Puts settings into effect in the parts behind the front ends. Only changeable ones differ from those
    /// of the last call.
    fn apply_settings(&self, _settings: &Settings) {}

    /// Durably sets or removes values that this node keeps over restarts, by their keys.
    ///
    /// # Errors
    /// The reason why they were not saved.
    fn save_settings(
        &self,
        _values: Vec<(&'static str, Option<String>)>,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Err("this server cannot save settings; nothing was changed".to_owned()) })
    }

    /// Ends a part of the node, for a test. Returns whether the node has a part of this name.
    #[cfg(all(feature = "mutations", debug_assertions))]
    fn end_part(&self, _name: &str, _by_panic: bool) -> bool {
        false
    }
}
