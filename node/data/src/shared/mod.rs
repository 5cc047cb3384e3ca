//! What all parts of the data plane use, whatever partition they work on: the store, the peers, the clocks,
//! and the state of this node. Each part of that state keeps its fields to itself. Nothing here knows a
//! partition's role.

mod ack_times;
mod allowances;
mod backlogs;
mod census;
mod cluster_time;
mod damage;
mod disk_waits;
mod disks;
mod frozen;
mod heat;
mod in_flight;
mod lease;
mod limits;
mod memory;
pub(crate) mod metadata;
mod notices;
mod pause;
mod probation;
mod progress;
mod readers;
mod redundancy;
mod rolled_back;
mod syncs;
mod view;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use parking_lot::Mutex;
use tokio::sync::mpsc;

pub(crate) use self::ack_times::AckTimer;
use self::ack_times::AckTimes;
use self::allowances::Allowances;
pub use self::allowances::Limit;
pub(crate) use self::allowances::{Accounts, Fill, Total};
pub use self::backlogs::Backlogs;
#[cfg(test)]
pub(crate) use self::census::KeyChange;
pub(crate) use self::census::{Census, CensusName, Recorded, Tally, Written};
pub(crate) use self::cluster_time::ClusterTime;
pub(crate) use self::damage::Damage;
pub use self::damage::DamageFound;
pub(crate) use self::disk_waits::DiskWaits;
pub use self::disk_waits::Waited;
pub use self::disks::DiskStats;
pub(crate) use self::disks::Disks;
pub(crate) use self::frozen::Frozen;
use self::frozen::FrozenList;
use self::heat::Heat;
pub(crate) use self::in_flight::{InFlight, Waiting, full};
pub(crate) use self::lease::{Lease, OwnLease};
pub use self::limits::DataLimits;
pub(crate) use self::limits::LiveLimits;
pub(crate) use self::memory::Memory;
pub use self::notices::Notice;
pub(crate) use self::notices::Notices;
use self::pause::Pause;
pub(crate) use self::pause::{PAUSE_MS_MAX, is_near_whole_second};
use self::probation::Probations;
pub(crate) use self::probation::RESUME_PAUSE_MS;
pub(crate) use self::progress::Progress;
use self::readers::Readers;
pub use self::redundancy::{Confirmed, Redundancy};
use self::rolled_back::RollBacks;
pub(crate) use self::rolled_back::name_of_key;
pub(crate) use self::view::{Committed, View};
use caskade_api::pressure::MemoryState;
use caskade_base::channels::Channels;
use caskade_base::databases::Directory;
use caskade_base::host::Host;
use caskade_base::id::{NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_base::pool::Pool;
use caskade_base::pool::kept::Kept;
use caskade_base::tracking::Tracking;
use caskade_cluster::net::{Peers, Refusals};
use caskade_cluster::state::events::Severity;
use caskade_cluster::state::standing::{STANDING_NOTE, Standing};
use caskade_cluster::state::{Change, ClusterState};
use caskade_kv::Functions;

use self::metadata::read_metadata;
use crate::partition::{SEQUENCE_MAX, version};
use crate::subscribers::listeners::Listeners;
use crate::subscribers::notify::Notifications;

/// Part of the pool that pending writes may fill before background work waits.
const PENDING_PARTS: u64 = 16;

/// Queues of the data plane's proposals to the coordinator. A proposal that finds its queue full is dropped,
/// and made again while it is due.
pub struct Proposals {
    /// Queue of the proposals that a caller waits for.
    pub urgent: mpsc::Sender<Change>,
    /// Queue of the others ([`Change::can_wait`]), so that they never delay urgent ones.
    pub patient: mpsc::Sender<Change>,
}

/// Dependencies of the data plane.
pub struct Parts {
    /// This node.
    pub node: NodeId,
    /// Its store.
    pub engine: Store,
    /// Damage that was found when the store was opened; `None` if there is none.
    pub damage: Option<DamageFound>,
    /// Sends calls to other nodes.
    pub peers: Peers,
    /// Queues of proposals to the coordinator.
    pub proposals: Proposals,
    /// Limits of pending writes, waiting requests, background rates and free disk space.
    pub limits: DataLimits,
    /// Clocks and task starter.
    pub host: Host,
}

/// The store, peers and clocks of this node, and its state beside the roles of its partitions.
pub(crate) struct Shared {
    pub(crate) node: NodeId,
    pub(crate) engine: Store,
    pub(crate) peers: Peers,
    pub(crate) host: Host,
    /// The limits at the start of the node. `live` and `disks` have those that can change.
    pub(crate) limits: DataLimits,
    pub(crate) live: Arc<LiveLimits>,
    /// The committed state that this node has applied.
    pub(crate) view: Committed,
    pub(crate) lease: OwnLease,
    pub(crate) time: ClusterTime,
    /// Free disk space of this node and of other nodes.
    pub(crate) disks: Disks,
    pub(crate) memory: Memory,
    /// The memory for requests.
    pub(crate) pool: Arc<Pool>,
    /// The room that new copies on this node have asked for.
    pub(super) reservations: Mutex<BTreeMap<Partition, Reservation>>,
    /// The sequence at which a primary begins a new term.
    pub(crate) renewed_at: AtomicU64,
    /// Time for which this node has waited for its own disk.
    pub(crate) disk_waits: DiskWaits,
    /// Followers that were too slow.
    pub(crate) probations: Mutex<Probations>,
    pub(crate) damage: Damage,
    pub(crate) redundancy: Redundancy,
    /// The standing of this node's copies in a topology log that it has given up.
    pub(crate) standing: Option<Standing>,
    /// The pause of all writes for a moment.
    pub(crate) pause: Pause,
    /// The partitions as they were at the open moments.
    pub(crate) frozen: FrozenList,
    /// Pending writes and waiting requests.
    pub(crate) in_flight: Arc<InFlight>,
    /// The numbering of the databases.
    pub(crate) databases: Arc<Directory>,
    /// Their limits.
    pub(crate) allowances: Allowances,
    /// The memory of the state that clients leave between their requests.
    pub(crate) kept: Arc<Kept>,
    /// The subscribers on this node.
    pub(crate) channels: Arc<Channels>,
    /// The clients of this node that cache values.
    pub(crate) tracking: Arc<Tracking>,
    /// The nodes that listen to the changes of this node's keys.
    pub(crate) listeners: Listeners,
    /// The events that subscribers are notified of.
    pub(crate) notifications: Notifications,
    /// Keys that this node, as their primary, found expired.
    pub(crate) expired_keys: AtomicU64,
    /// See [`Emptied::receipts_until_ms`](caskade_cluster::state::emptied::Emptied::receipts_until_ms).
    pub(crate) dropped_receipts_until_ms: AtomicU64,
    pub(crate) readers: Readers,
    /// Counts of the operations on the keys that this node is primary of.
    pub(crate) heat: Heat,
    pub(crate) ack_times: AckTimes,
    /// Rate budget of copies and verifications: a part of that of all background work, which includes merges.
    pub(crate) background: Budget,
    pub(crate) backlogs: Backlogs,
    pub(crate) notices: Notices,
    pub(crate) roll_backs: RollBacks,
    pub(crate) progress: Progress,
    /// Counters of rejected messages.
    pub(crate) refusals: Arc<Refusals>,
    /// The lookup of the commands that are pure functions.
    pub(crate) functions: OnceLock<Functions>,
    proposals: Proposals,
    syncs: syncs::Syncs,
}

impl Shared {
    /// Creates the state of a node that knows no committed state and has no lease.
    pub(crate) fn new(parts: Parts) -> Arc<Self> {
        let Parts { node, engine, damage, peers, proposals, limits, host } = parts;
        let (notices, progress) = (Notices::default(), Progress::default());
        let marks = (limits.disk_low, limits.disk_minimum);
        let live = Arc::new(LiveLimits::new(&limits));
        let pool = peers.pool();
        let kept = Kept::beside(&pool);
        Arc::new(Self {
            node,
            allowances: Allowances::new(&engine, &live),
            live,
            view: Committed::default(),
            lease: OwnLease::new(&host, &progress),
            time: ClusterTime::restore(&engine, &host),
            disks: Disks::new(node, &engine, &host, marks, &notices, &progress),
            memory: Memory::new(node, &engine, &notices, &pool, &kept),
            reservations: Mutex::default(),
            renewed_at: AtomicU64::new(SEQUENCE_MAX / 2),
            disk_waits: DiskWaits::default(),
            probations: Mutex::default(),
            damage: Damage::load(node, &engine, damage, &notices),
            redundancy: Redundancy::new(),
            syncs: syncs::Syncs::default(),
            standing: load_standing(&engine),
            pause: Pause::default(),
            functions: OnceLock::new(),
            frozen: FrozenList::default(),
            in_flight: InFlight::new(limits.waiting_max),
            databases: Arc::default(),
            channels: Arc::new(Channels::within(&pool, &kept)),
            tracking: Arc::new(Tracking::within(&kept)),
            listeners: Listeners::beside(&pool),
            notifications: Notifications::default(),
            expired_keys: AtomicU64::default(),
            dropped_receipts_until_ms: AtomicU64::default(),
            readers: Readers::new(&host),
            heat: Heat::default(),
            ack_times: AckTimes::default(),
            background: engine.budget().whole().part(0),
            backlogs: Backlogs::new(&host),
            notices,
            roll_backs: RollBacks::default(),
            progress,
            refusals: peers.refusals(),
            pool,
            kept,
            proposals,
            engine,
            peers,
            host,
            limits,
        })
    }

    /// Returns the lookup of the commands that are pure functions; one that finds none if it is not set.
    pub(crate) fn functions(&self) -> Functions {
        self.functions.get().copied().unwrap_or(|_| None)
    }

    /// Returns the committed state that this node has applied.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.view.state()
    }

    /// Returns the version after which this node's copy has every change.
    pub(crate) fn horizon(&self, partition: Partition) -> u64 {
        let view = self.view.load();
        let committed =
            view.state.partition(partition).map(|entry| entry.collected.max(version(entry.lossy_term, 0)));
        let own = if planted(Mutation::HideGap) { 0 } else { self.engine.collected(partition) };
        own.max(committed.unwrap_or(0))
    }

    /// Returns whether background work should add no pending writes.
    pub(crate) fn has_many_writes(&self) -> bool {
        self.in_flight.counts().0 > self.pool.size() / PENDING_PARTS
    }

    /// Returns the witnesses whose disk or memory takes no more data.
    pub(crate) fn full_witnesses(&self, state: &ClusterState) -> Vec<NodeId> {
        let is_full =
            |node: &NodeId| self.disks.awaits_room(*node) || self.memory.of(*node) >= MemoryState::Full;
        state.members.keys().copied().filter(|node| state.is_witness(*node) && is_full(node)).collect()
    }

    /// Returns the name of a node, for messages.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.view.load().state.name_of(node)
    }

    /// Queues a proposal to the coordinator.
    pub(crate) fn propose(&self, change: Change) {
        let Proposals { urgent, patient } = &self.proposals;
        let queue = if change.can_wait() { patient } else { urgent };
        if let Err(error) = queue.try_send(change) {
            tracing::debug!(%error, "dropped a proposal: its queue is full; it is repeated while it is due");
        }
    }

    /// Reports an event for the operator.
    pub(crate) fn report(&self, severity: Severity, node: NodeId, message: String) {
        self.notices.report(severity, node, message);
    }
}

fn load_standing(engine: &Store) -> Option<Standing> {
    read_metadata(engine, STANDING_NOTE, Standing::decode).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read which copies this node had before a takeover or a fork; only \
                                those that the cluster knows are merged, and deleted keys may stay");
        None
    })
}

/// The live bytes and records of a partition that is copied to this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reservation {
    pub(super) bytes: u64,
    pub(super) records: u64,
    pub(super) is_granted: bool,
}
