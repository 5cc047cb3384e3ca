//! The committed state of the cluster, which the topology log's state machine holds.
//!
//! [`ClusterState::apply`] is a pure function of the state and a list of [`Change`]s: every node that has
//! applied the same entries has the same state. A change whose conditions no longer hold is void: it changes
//! nothing, and its verdict has the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::documents::{DocumentName, Documents};
use caskade_base::id::{ClusterId, Epoch, Incarnation, NodeId, Partition, Term};
use serde::{Deserialize, Serialize};

use super::operations::{AdminOperation, Basis, Placement, Plans, Promotion, Removed};
use super::ring::Ring;
use super::started::{Run, Started};

/// Number of a version of the peer protocol. 0: no version is in use, because no cluster is founded.
pub type ProtocolVersion = u16;

/// Announcement of a node that wants to become a member, or that returns as one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    /// Id of the node.
    pub node: NodeId,
    /// Incarnation of this start of the node.
    pub incarnation: Incarnation,
    /// Addresses for peers: multiaddrs.
    pub peer_addrs: Vec<String>,
    /// Address for clients: `host:port` of the node's RESP port.
    pub client_addr: String,
    /// Failure zone; empty if the node has none.
    pub zone: String,
    /// Share of the ring relative to the other weights; 0 holds no data (a witness).
    pub weight: u32,
    /// Whether the node's settings name a weight. If not, a member keeps the weight that it has: a witness
    /// stays one.
    pub weight_given: bool,
    /// Version of the build; the name that the node's settings give it follows as build metadata
    /// ([`Self::version`], [`Self::given_name`]).
    pub build: String,
    /// Highest version of the peer protocol that the build supports.
    pub protocol: ProtocolVersion,
    /// Lowest version of the peer protocol that the build supports.
    pub protocol_min: ProtocolVersion,
    /// Condition of the node's store with respect to the writes it acknowledged before this start.
    pub store: StoreCondition,
}

/// Completeness of a store when its node opens it again, with respect to the writes that the node
/// acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreCondition {
    /// The store has all acknowledged writes, and is not damaged.
    Whole,
    /// The store is not damaged, but its last acknowledged writes may be missing: they were not synced at
    /// once, and its machine has restarted. Nodes up to release 0.4.0 announce this with every weak `sync`.
    Unsynced,
    /// The store has damage that is not healed: any record may be missing, or older than it should be (rule
    /// R4).
    Damaged,
}

/// Whether a member is up or down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStatus {
    /// The member has registered its present incarnation and was not declared down since.
    Up,
    /// The coordinator declared the member down after its lease had expired.
    Down,
}

/// A node that was admitted to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's last announcement.
    pub announcement: Announcement,
    /// Whether the member is up.
    pub status: MemberStatus,
    /// Whether the node must not be primary of any partition; a restart ends this.
    pub draining: bool,
    /// The epoch of its last change of status or incarnation.
    pub since: Epoch,
}

/// The role of a replica, which states what its copy contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRole {
    /// The copy has every acknowledged write.
    InSync,
    /// The copy receives all new writes while older ones are copied to it.
    Syncing,
    /// The copy receives nothing. It is kept for a return, unless it is [outdated](Replica::is_outdated).
    Away,
}

/// One copy of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node that has the copy.
    pub node: NodeId,
    /// The role of the copy.
    pub role: ReplicaRole,
    /// Epoch in which the copy was assigned to the node; a store of an earlier assignment starts empty.
    pub assigned: Epoch,
    /// Epoch of the entry that last made the copy syncing (or in-sync at once, for a new partition).
    pub syncing_since: Epoch,
    /// Set if the ring does not name the copy: it stands in for a copy that is away.
    pub stand_in: Option<StandIn>,
    /// Of a syncing replica: it was in-sync when its node restarted on a whole store, and it has received
    /// every write since. It therefore has every acknowledged write, and possibly others.
    pub complete: bool,
    /// Set from a takeover until the copy is in-sync: its store is of an older generation (rule R10).
    pub unmerged: Option<OlderGeneration>,
}

/// Purpose of a stand-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandIn {
    /// The node whose copy is away.
    pub of: NodeId,
    /// Whether older records are copied to it, too. Before, it only receives new writes.
    pub rebuild: bool,
}

/// The state of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    /// Number of the present primary: grows with each change of the primary.
    pub term: Term,
    /// Whether the present term began with the consent of the former primary, after that had settled all
    /// pending writes. The new primary then need not reconcile with the other in-sync replicas first.
    pub settled: bool,
    /// The copies; the first in-sync one is the primary.
    pub replicas: Vec<Replica>,
    /// Version up to which an in-sync copy may lack tombstones, because its source had collected them.
    pub collected: u64,
    /// The newest term that may have begun without some of the published writes; 0: none. Only a takeover, a
    /// give-up, and the restart of a last copy that is damaged or not synced begin such a term.
    pub lossy_term: Term,
}

impl fmt::Display for PartitionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {}{}", self.term, if self.settled { "" } else { " (unsettled)" })?;
        for replica in &self.replicas {
            let Replica { node, role, assigned, syncing_since, stand_in, complete, unmerged } = replica;
            write!(f, ", {} {} assigned {assigned} since {syncing_since}", node.short(), role.word())?;
            f.write_str(if stand_in.is_some() { " stand-in" } else { "" })?;
            f.write_str(if replica.is_outdated() { " outdated" } else { "" })?;
            f.write_str(if *complete { " complete" } else { "" })?;
            f.write_str(if unmerged.is_some() { " unmerged" } else { "" })?;
        }
        Ok(())
    }
}

/// A running change of placement: nodes copy until every partition has the replicas that the ring names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Number of the plan, counted from the founding of the cluster.
    pub id: u64,
    /// Cause in words: "node X joined".
    pub cause: String,
    /// Epoch in which the plan was committed.
    pub epoch: Epoch,
    /// Total of copies to make.
    pub copies_total: u32,
    /// Fewest copies that any placement with these shares would need.
    pub copies_ideal: u32,
    /// Records sent so far for the plan's copies that are complete.
    pub moved_keys: u64,
    /// Bytes of these records, as they are stored.
    pub moved_bytes: u64,
}

/// The state that all nodes have agreed on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// Number of the generation; only a takeover increments it.
    pub generation: u32,
    /// The takeover with which this generation began; `None` in the first.
    pub taken_over: Option<TakenOver>,
    /// Number of this state; 0 is the state before the founding.
    pub epoch: Epoch,
    /// Number of copies that each key should have.
    pub replication_factor: u8,
    /// Length of a node's lease, in milliseconds.
    pub lease_ms: u32,
    /// Time after which the copies of a node that is away are made on its stand-ins, in milliseconds.
    pub rebuild_delay_ms: u32,
    /// The admitted nodes. Shared like the partitions.
    pub members: Arc<BTreeMap<NodeId, Member>>,
    /// The placement that the copies should have.
    pub ring: Ring,
    /// The placement that the copies have, one entry per partition; empty before the founding. States share
    /// an entry while the partition is unchanged, so that a new state costs only what it changes.
    pub partitions: Vec<Arc<PartitionState>>,
    /// Inputs of the ring that operators control.
    pub placement: Placement,
    /// Whether a joining node waits for a rebalance before it receives data.
    pub manual_rebalance: bool,
    /// The running plan, and those before it.
    pub plans: Plans,
    /// Pace of copying on every node in bytes a second, which replaces each node's own setting.
    pub throttle_bytes_per_s: Option<u64>,
    /// Former members, the newest last; at most [`REMOVED_MAX`](super::operations::REMOVED_MAX).
    pub removed: Vec<Removed>,
    /// The last promotion of a replica of each partition. States share the map while it is unchanged.
    pub promotions: Arc<BTreeMap<Partition, Promotion>>,
    /// Version of the peer protocol in use.
    pub protocol_version: ProtocolVersion,
    /// The texts that all nodes share. States share the map while it is unchanged.
    pub documents: Arc<Documents>,
}

/// The primary of a partition, as the proposer of a change observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryRef {
    /// The partition.
    pub partition: Partition,
    /// The term in which the primary serves it.
    pub term: Term,
    /// The primary's incarnation.
    pub incarnation: Incarnation,
}

/// A replica of a partition, as the proposer of a change observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRef {
    /// The node of the replica.
    pub node: NodeId,
    /// The node's incarnation.
    pub incarnation: Incarnation,
    /// [`Replica::syncing_since`].
    pub syncing_since: Epoch,
}

/// One proposal to change the state. It names the facts it was decided on, and is void if they have changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Founds the cluster with its first node. Rejected if the cluster is founded.
    Found {
        /// The random id of the cluster.
        cluster_id: ClusterId,
        /// Number of copies that each key should have.
        replication_factor: u8,
        /// Length of a lease, in milliseconds.
        lease_ms: u32,
        /// Time after which the copies of a node that is away are made on its stand-ins, in milliseconds.
        rebuild_delay_ms: u32,
        /// The founding node.
        founder: Announcement,
    },
    /// Admits a new node, or re-admits a member with a new incarnation. Rejected if the incarnation is not
    /// newer than the committed one.
    Register(Announcement),
    /// Declares a node down. Rejected unless it is up with this incarnation.
    DeclareDown {
        /// The node.
        node: NodeId,
        /// The incarnation whose lease has expired.
        incarnation: Incarnation,
    },
    /// A syncing replica has every record of its primary: the digests of both copies after the same write
    /// are equal. Rejected if they differ, and unless primary and replica are unchanged (rule R2).
    CaughtUp {
        /// The primary that compared the copies.
        primary: PrimaryRef,
        /// The syncing replica.
        replica: ReplicaRef,
        /// Digest of the primary's copy.
        source_digest: u64,
        /// Digest of the replica's copy.
        target_digest: u64,
        /// Records the primary sent for this copy, without those that an earlier primary had sent.
        sent_keys: u64,
        /// Bytes of these records, as they are stored.
        sent_bytes: u64,
        /// Version of the newest tombstone that the primary's store has collected: the replica has all newer
        /// ones.
        collected: u64,
    },
    /// The primary has stopped serving and settled all pending writes. The partition passes to the replicas
    /// that the ring names, under a new term (rule R3). If that is no longer possible, the same primary gets
    /// the new term. Rejected unless the term and the incarnation are unchanged.
    HandOver(PrimaryRef),
    /// The primary cannot get acknowledgements from a replica (rule R8): the replica becomes away.
    /// Rejected unless primary and replica are unchanged; the last in-sync replica is never removed.
    SuspendReplica {
        /// The primary that waits for the acknowledgements.
        primary: PrimaryRef,
        /// The replica that does not acknowledge.
        replica: ReplicaRef,
    },
    /// A node whose replica is away can resume without a restart: the replica becomes syncing. Rejected
    /// unless the replica is away, the node is up, and everything named here is unchanged.
    ResumeReplica {
        /// The partition.
        partition: Partition,
        /// The replica that is away.
        replica: ReplicaRef,
    },
    /// Makes the copies of a node that is away on its stand-ins. Rejected unless the node is a member with
    /// this incarnation and a stand-in of it waits for this.
    Rebuild {
        /// The node that is away.
        node: NodeId,
        /// Its last registered incarnation.
        incarnation: Incarnation,
    },
    /// Drains the node: it hands over its partitions and becomes primary of none. Rejected unless it is up
    /// with this incarnation, and not drained.
    Drain {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    /// Ends [`Change::Drain`]. Rejected unless the node is up with this incarnation, and drained.
    Undrain {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
    },
    // Operations
    /// An operator changes the placement. Rejected if the state is not the one it was planned on.
    Operate {
        /// The operations, 1 to [`OPERATIONS_MAX`](super::operations::OPERATIONS_MAX): all of them are
        /// applied, or none.
        operations: Vec<AdminOperation>,
        /// The state they were planned on; `None` applies them to any state.
        basis: Option<Basis>,
    },
    /// A leaving node is no longer a member. Rejected while it has a replica.
    Retire {
        /// The node.
        node: NodeId,
    },
    /// Pauses the copying of the running plan. Rejected if another plan runs.
    PausePlan {
        /// [`Plan::id`].
        plan: u64,
    },
    /// Resumes the copying of the running plan.
    ResumePlan {
        /// [`Plan::id`].
        plan: u64,
    },
    /// Restores the ring from before the plan; copies made for the plan are dropped.
    AbortPlan {
        /// [`Plan::id`].
        plan: u64,
    },
    /// Sets the pace of copying on every node.
    SetThrottle {
        /// Bytes a second; `None` restores each node's own setting.
        bytes_per_s: Option<u64>,
    },
    /// Sets whether a node that joins receives data at once.
    SetAutoRebalance {
        /// Whether it receives data at once.
        enabled: bool,
    },
    /// Raises the protocol version in use to the highest one that all members support. Rejected if that is
    /// another one.
    RaiseProtocol(ProtocolVersion),
    /// Founds a new generation in a log of its own. Rejected if the log already has a founded state.
    TakeOver(Takeover),
    /// The primary has stopped serving, with pending writes that it cannot append because its disk is full.
    /// Its replica becomes away, and the next in-sync replica takes over; the last in-sync replica stays the
    /// primary. Both begin a new term. Rejected unless the term and the incarnation are unchanged.
    StepDown(PrimaryRef),
    /// An operator accepts the loss of the writes that only the last complete copies of these partitions
    /// have. Rejected as a whole unless every [`Loss`] still matches the state.
    GiveUp(Vec<Loss>),
    /// Replaces a text that all nodes share. Rejected if it is no longer that of the epoch `replaces`, or if
    /// the new one is longer than [`DOCUMENT_BYTES_MAX`](caskade_base::documents::DOCUMENT_BYTES_MAX).
    WriteDocument {
        /// Name of the document.
        name: DocumentName,
        /// Epoch in which the replaced text was written; 0 if the document was never written.
        replaces: Epoch,
        /// The new text.
        text: Bytes,
    },
    // Version 2
    /// The first change of each entry: it names the coordinator's process, and begins a stretch of the
    /// lineage. Rejected if that process has committed the last epoch.
    Lead(Run),
    /// A node states in which condition its directory is. Rejected unless it is up with this incarnation, and
    /// has not done so before.
    Started(Started),
    /// A member knows a higher mark than this start of a node found: its directory went back. Rejected if
    /// that is known already.
    WentBack {
        /// The node.
        node: NodeId,
        /// The incarnation of the start.
        incarnation: Incarnation,
    },
    /// A stopped primary without pending writes begins a term in which its partition has no record. If a
    /// copy is unmerged, the term begins with all records.
    Empty {
        /// The primary.
        primary: PrimaryRef,
        /// Cluster time up to which the requests of the partition's receipts may be repeated.
        receipts_until_ms: u64,
    },
    // Version 4
    /// Records the partitions of the databases that are kept together, with their sizes, and places the new
    /// ones. Rejected if they were recorded again meanwhile, or if a new one cannot be placed now.
    WeighHomes {
        /// Epoch in which the replaced sizes were recorded; 0 if none ever were.
        replaces: Epoch,
        /// Bytes of the database in each of these partitions.
        sizes: BTreeMap<Partition, u64>,
    },
    /// The copies of a node that stays down become outdated, where the partition has all its copies without
    /// them. Rejected unless the node is down with this incarnation, and has such a copy.
    Outdate {
        /// The node.
        node: NodeId,
        /// Its last registered incarnation.
        incarnation: Incarnation,
    },
    // Version 5
    /// The primary of an unsettled term states with which records it begins. While a copy is absent, it
    /// serves only after this change. A repetition may name a further holder.
    BeginTerm {
        /// The primary.
        primary: PrimaryRef,
        /// Its records.
        tail: Tail,
        /// A follower that has the tail, too.
        holder: Option<ReplicaRef>,
    },
    /// Lets a node acknowledge writes in those of its partitions that have no follower. Rejected unless it is
    /// up with this incarnation, and has such a partition.
    WriteAlone {
        /// The node.
        node: NodeId,
        /// Its incarnation.
        incarnation: Incarnation,
        /// Cluster time, in seconds since 1970.
        time_s: u64,
    },
    /// A base has fetched all later writes from the other copies, and becomes the primary in place of one
    /// that is down. Rejected unless the term and the base are unchanged, and the state still proves it
    /// complete.
    Reassembled {
        /// The partition.
        partition: Partition,
        /// The term in which its primary is down.
        term: Term,
        /// The base.
        base: ReplicaRef,
    },
    // Version 6
    /// Lets the primary of one partition publish writes that no follower has whole. Rejected unless the term
    /// and the incarnation are unchanged, and a copy is absent.
    PublishAlone {
        /// The primary.
        primary: PrimaryRef,
        /// Cluster time in seconds since 1970; `None`: no client gets an acknowledgement of these writes.
        acknowledges_since_s: Option<u64>,
    },
    /// Like [`Self::Reassembled`], for a base whose keys got new versions when it took strays back. Readers
    /// of the feed may have passed these versions, so the new term begins with a gap.
    ReassembledWithGap {
        /// The partition.
        partition: Partition,
        /// The term in which its primary is down.
        term: Term,
        /// The base.
        base: ReplicaRef,
    },
    /// Raises the version in use to this one after a stop of all nodes, also for members that stay down. The
    /// new programs of such a cluster no longer support its version.
    RaiseAfterStop(ProtocolVersion),
}

/// The newest records of a new primary, which it may be the only node to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// Version up to which the former primary had published, so that all its followers have the records.
    pub after: u64,
    /// The highest version of the new primary.
    pub highest: u64,
    /// The digest of its copy.
    pub digest: u64,
}

impl Change {
    /// Returns whether the change may be committed a little later, together with others, because no caller
    /// waits for it.
    pub fn can_wait(&self) -> bool {
        matches!(
            self,
            Self::CaughtUp { .. }
                | Self::ResumeReplica { .. }
                | Self::Reassembled { .. }
                | Self::ReassembledWithGap { .. }
        )
    }
}

/// The outcome of one change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The change was applied.
    Applied,
    /// The change was void, for this reason.
    Rejected(String),
}

/// Reason why a change is void.
pub(super) type Rejected = String;

/// Reason why the last complete copy of a partition does not serve all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// Its node is down.
    Down,
    /// Its node is up, and its store was found damaged when it was opened: it may lack any record of the
    /// partition.
    Damaged,
    /// Its node is up, and it has records that no copy holds whole. The node deletes their keys after this is
    /// committed; the committed state stays as it is.
    Records,
    /// Version 7: its node is up, but a directory went back, and the partition waits for the merge of other
    /// copies.
    Older,
}

/// One partition that is given up, as the proposer saw it. Rejected unless all of it is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The partition.
    pub partition: Partition,
    /// Its term.
    pub term: Term,
    /// The node of its primary, the last in-sync replica.
    pub holder: NodeId,
    /// The registered incarnation of that node.
    pub incarnation: Incarnation,
    /// Fault of that copy.
    pub cause: Cause,
}

/// The takeover from which a state descends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenOver {
    /// The node that took over.
    pub by: NodeId,
    /// The first epoch of the generation.
    pub epoch: Epoch,
}

/// Bounds of the records that a copy of an older generation may have and the present one never had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OlderGeneration {
    /// The first term of the generation that gave up the copy. Older records were written before it, or by
    /// the lost side.
    pub first_term: Term,
    /// The highest version of the base at that time, if known: the base never had newer records of this copy.
    pub seen: Option<u64>,
}

/// The foundation of a new generation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The node that founds it.
    pub by: NodeId,
    /// The last state of this node.
    pub from: Box<ClusterState>,
    /// The other members that answer this node.
    pub reachable: BTreeSet<NodeId>,
    /// The highest version in the node's store, by partition.
    pub seen: Vec<u64>,
}
