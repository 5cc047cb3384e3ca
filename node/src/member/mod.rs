//! The role that every node has: it finds its cluster ([`join`]), gets its [`lease`] from the coordinator,
//! follows the committed [`states`], sends [`reports`] about itself, and hands over its roles before it stops
//! ([`leaving`]).
//!
//! At the start: [`store`] checks that the store belongs to the node, [`rejoin_as_new`] lets a removed node
//! join again. Addresses: [`addresses`] (announced ones), [`address_book`] (those of other nodes),
//! [`bootstrap`] (found again after all nodes have moved), [`client_port`] (given by mistake). Also
//! [`clocks`] (cluster time, wrong wall clocks), [`overdue_disk`], [`events`], [`row`]. New nodes choose one
//! founder ([`founding`]), unless a running cluster has a [`claim`] to its address.
//! Each [`start`] is compared with the [`marks`] of its directory. The reports
//! also carry the sizes of the [`homes`]. A node at a new address first looks for its [`original`], and
//! then asks the coordinator to admit its [`relocation`]. A weak store may have lost its [`unsynced`] writes.
//! Requests wait while the node may lack a change of the [`shared_state`].

mod address_book;
mod addresses;
mod announcement;
mod applied;
mod bootstrap;
mod bugs;
pub(crate) mod claim;
pub(crate) mod client_port;
mod clocks;
mod counters;
mod crashes;
mod event_file;
mod events;
mod founding;
mod homes;
mod incarnations;
pub(crate) mod join;
mod lease;
mod leaving;
mod load;
mod marks;
pub(crate) mod original;
mod overdue_disk;
pub(crate) mod rejoin_as_new;
mod relocation;
mod reports;
mod row;
mod shared_state;
mod start;
mod states;
pub(crate) mod store;
mod unsynced;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;

pub use self::address_book::AddressBook;
pub(crate) use self::addresses::{client_addr, peer_addrs};
pub use self::announcement::BUILD;
pub(crate) use self::announcement::announcement;
use self::applied::Applied;
pub(crate) use self::bootstrap::keep_connected;
pub use self::bugs::MemberBug;
pub(crate) use self::clocks::clock_text;
pub(crate) use self::event_file::EventFile;
pub(crate) use self::events::EventLog;
pub(crate) use self::founding::introduce_early;
use self::incarnations::Incarnations;
pub use self::incarnations::NextIncarnation;
pub use self::join::JoinError;
pub(crate) use self::leaving::{HAND_OVER_TIMEOUT, has_successors};
pub(crate) use self::load::LoadFile;
use self::load::{Dated, Load};
use self::marks::Marks;
use self::original::Relocation;
pub(crate) use self::overdue_disk::overdue_text;
pub(crate) use self::reports::Heard;
use caskade_api::{LoadHistory, NodeRow};
use caskade_base::host::Host;
use caskade_base::id::{ClusterId, Incarnation, NodeId};
use caskade_cluster::net::Peers;
use caskade_cluster::state::{Announcement, StoreCondition};
use caskade_cluster::topology::Agreement;
use caskade_config::Settings;
use caskade_data::Plane;
use caskade_frontend::stats::{Snapshot, Stats};

use self::reports::Reports;
use self::start::Checks;
use self::unsynced::UnsyncedNote;
use crate::context::Context;
use crate::control::Control;
use crate::coordinator::Coordinator;
use crate::lifecycle::Lifecycle;
use crate::takeover::Takeovers;

/// Dependencies of the member's role.
pub(crate) struct Parts {
    pub(crate) control: Arc<Control>,
    pub(crate) coordinator: Arc<Coordinator>,
    pub(crate) takeovers: Arc<Takeovers>,
    pub(crate) addresses: Arc<AddressBook>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) client_addr: String,
    /// Possible coordinator, until the topology log names one.
    pub(crate) coordinator_hint: Option<NodeId>,
    pub(crate) incarnation: Incarnation,
    pub(crate) next_incarnation: NextIncarnation,
}

/// This node as a member of its cluster, or on its way to become one.
pub struct Member {
    id: NodeId,
    cluster_id: ClusterId,
    settings: Arc<Settings>,
    host: Host,
    peers: Peers,
    topology: Arc<dyn Agreement>,
    plane: Arc<Plane>,
    lifecycle: Arc<Lifecycle>,
    control: Arc<Control>,
    coordinator: Arc<Coordinator>,
    takeovers: Arc<Takeovers>,
    addresses: Arc<AddressBook>,
    stats: Arc<Stats>,
    client_addr: String,
    started_ms: u64,
    incarnations: Incarnations,
    marks: Marks,
    checks: Checks,
    applied: Applied,
    relocation: Relocation,
    pub(crate) unsynced: UnsyncedNote,
    /// Possible coordinator, while the topology log names none.
    coordinator_hint: Mutex<Option<NodeId>>,
    /// Whether the node has given its partitions away, because its disk is overdue.
    resigned: AtomicBool,
    /// Present value of the setting.
    disk_timeout_ms: AtomicU64,
    reports: Reports,
    events: EventLog,
    load: Mutex<Load>,
    pub(crate) crashes: crashes::Crashes,
    /// Nodes whose wall clocks are known to be wrong.
    wrong_clocks: Mutex<BTreeSet<NodeId>>,
}

impl Member {
    pub(crate) fn new(context: &Context, parts: Parts) -> Self {
        Self {
            id: context.id,
            cluster_id: context.cluster_id,
            settings: context.settings.clone(),
            started_ms: context.host.monotonic_ms(),
            host: context.host.clone(),
            peers: context.peers.clone(),
            topology: context.topology.clone(),
            plane: context.plane.clone(),
            lifecycle: context.lifecycle.clone(),
            control: parts.control,
            coordinator: parts.coordinator,
            takeovers: parts.takeovers,
            relocation: Relocation::new(&context.topology.state(), context.id, parts.addresses.own()),
            unsynced: UnsyncedNote::begin(context.plane.engine(), context.host.boot()),
            addresses: parts.addresses,
            stats: parts.stats,
            client_addr: parts.client_addr,
            incarnations: Incarnations::new(parts.incarnation, parts.next_incarnation),
            marks: Marks::restore(&context.plane, &context.settings.data_dir, context.host.wall_ms()),
            checks: Checks::default(),
            applied: Applied::default(),
            coordinator_hint: Mutex::new(parts.coordinator_hint),
            resigned: AtomicBool::new(false),
            disk_timeout_ms: AtomicU64::new(context.settings.disk_timeout_ms),
            reports: Reports::default(),
            events: EventLog::default(),
            load: Mutex::default(),
            crashes: crashes::Crashes::default(),
            wrong_clocks: Mutex::default(),
        }
    }

    /// Returns the number of this start of the node.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnations.present()
    }

    /// Returns whether this node is registered and has a lease.
    pub fn is_serving(&self) -> bool {
        let state = self.plane.state();
        let registered = state.members.get(&self.id).map(|member| member.announcement.incarnation);
        registered == Some(self.incarnation()) && self.plane.has_lease()
    }

    /// Waits until the node is registered and has a lease.
    pub async fn wait_until_serving(&self) {
        while !self.is_serving() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the node's announcement.
    pub(crate) fn announcement(&self) -> Announcement {
        let addrs = (self.client_addr.as_str(), self.addresses.own());
        let store = if self.plane.is_damaged() {
            StoreCondition::Damaged
        } else if self.unsynced.may_have_lost() {
            StoreCondition::Unsynced
        } else {
            StoreCondition::Whole
        };
        announcement(&self.settings, (self.id, self.incarnation()), addrs, store)
    }

    /// Returns the name of a node, for messages.
    fn name_of(&self, node: NodeId) -> String {
        match node == self.id {
            // Before its registration, too.
            true => self.topology.state().name_among_members(&self.announcement()),
            false => self.topology.state().name_of(node),
        }
    }

    /// Returns the figures of this node's last report; all zero before the first one.
    pub(crate) fn last_row(&self) -> NodeRow {
        self.reports.row_of(self.id).unwrap_or_default()
    }

    /// Returns the last report of every node, by node.
    pub(crate) fn heard(&self) -> HashMap<NodeId, Heard> {
        self.reports.all()
    }

    /// Takes a sample of this node's load, if a second has passed since the last one.
    pub(crate) fn note_load(&self, now: &Snapshot) {
        let now_ms = self.host.monotonic_ms();
        let disk_free_bytes = self.plane.disks().own().space.free_bytes;
        self.load.lock().note(now_ms, now, caskade_base::machine::memory().own, disk_free_bytes);
    }

    /// Takes the samples of the load that former processes wrote.
    pub(crate) fn restore_load(&self, former: Vec<Dated>) {
        self.load.lock().restore(former, self.host.monotonic_ms(), self.host.wall_ms());
    }

    /// Returns the samples of the load to write to disk: all, or the new ones.
    pub(crate) fn unwritten_load(&self, all: bool) -> Vec<Dated> {
        self.load.lock().unwritten(all, self.host.monotonic_ms(), self.host.wall_ms())
    }

    /// Returns the load of the last day by the minute, or of the last ten minutes by the second.
    pub(crate) fn load_history(&self, by_minute: bool) -> LoadHistory {
        self.load.lock().history(self.host.monotonic_ms(), by_minute)
    }

    /// Returns the events that this node observed.
    pub(crate) fn events(&self) -> &EventLog {
        &self.events
    }
}
