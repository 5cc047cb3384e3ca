//! One running node: starts its parts, connects them, and stops them.

#[cfg(test)]
mod access_tests;
mod agreed;
pub(crate) mod check;
pub(crate) mod chosen_ports;
mod clients;
pub(crate) mod founded;
mod from_settings;
#[cfg(any(test, feature = "internals"))]
pub(crate) mod fuzz;
mod inbound;
mod kept_load;
pub(crate) mod known_users;
mod last_words;
pub(crate) mod listener;
mod live_settings;
mod maintenance;
pub(crate) mod memory;
mod old_cluster;
mod passwords;
pub(crate) mod preflight;
mod private;
pub mod reload;
mod requirepass;
mod secret;
pub(crate) mod service_manager;
mod start;
mod wiring;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_engine::replicated;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use self::from_settings::limits;
pub use self::from_settings::together_at_founding;
pub use self::last_words::note_last_words;
use caskade_base::documents::Document;
use caskade_base::host::Host;
use caskade_base::id::{ClusterId, Incarnation, NodeId};
use caskade_base::supervise::Part;
use caskade_cluster::net::Peers;
use caskade_cluster::state::Change;
use caskade_cluster::topology::Agreement;
use caskade_config::Settings;
use caskade_data::{DamageFound, Plane};
use caskade_frontend::context::Configured;
use caskade_frontend::limits::ClientLimits;
use caskade_frontend::stats::Stats;

use self::live_settings::LiveSettings;
use crate::admin::Admin;
use crate::context::Context;
use crate::control::{self, Batch, Control, NoteSuperseded};
use crate::coordinator::Coordinator;
use crate::lifecycle::Lifecycle;
use crate::member::{self, AddressBook, Member, NextIncarnation};
use crate::takeover::Takeovers;

/// Time limit for pending writes at a planned stop.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Parts of a node, which [`Node::start`] opens or a simulation creates.
pub struct Parts {
    /// Clocks and tasks.
    pub host: Host,
    /// Id of the node.
    pub id: NodeId,
    /// Number of this start of the node.
    pub incarnation: Incarnation,
    /// Starts the next incarnation, after this one was declared down.
    pub next_incarnation: NextIncarnation,
    /// Id of the node's cluster.
    pub cluster_id: ClusterId,
    /// Possible coordinator, until the topology log names one.
    pub coordinator_hint: Option<NodeId>,
    /// Addresses of members, until the topology log names them.
    pub heard_addrs: HashMap<NodeId, Vec<String>>,
    /// Settings of the node.
    pub settings: Settings,
    /// Addresses for peers.
    pub peer_addrs: Vec<String>,
    /// Address for clients.
    pub client_addr: String,
    /// Access to the other nodes.
    pub peers: Peers,
    /// The node's part in the topology log.
    pub topology: Arc<dyn Agreement>,
    /// The node's store.
    pub engine: replicated::Store,
    /// Damage that was found when the store was opened; `None` without damage.
    pub damage: Option<DamageFound>,
    /// Lowest generation that the node follows while it has no committed state.
    pub generation_floor: u32,
    /// Records durably that the node's topology log is superseded.
    pub note_superseded: NoteSuperseded,
}

/// A running node: its parts, each with its own state.
pub struct Node {
    id: NodeId,
    cluster_id: ClusterId,
    /// The settings at the start; `live` has those in effect.
    settings: Arc<Settings>,
    /// Clocks and tasks.
    pub host: Host,
    peers: Peers,
    topology: Arc<dyn Agreement>,
    /// The partitions, and the store.
    pub plane: Arc<Plane>,
    /// The end of this process's service.
    pub lifecycle: Arc<Lifecycle>,
    /// Requests to other nodes, and proposals.
    pub control: Arc<Control>,
    coordinator: Arc<Coordinator>,
    /// Takeovers after the loss of a majority of the voters.
    pub takeovers: Arc<Takeovers>,
    addresses: Arc<AddressBook>,
    /// This node as a member of the cluster.
    pub member: Arc<Member>,
    /// Answers to operators.
    pub admin: Arc<Admin>,
    stats: Arc<Stats>,
    client_limits: Arc<ClientLimits>,
    /// The settings of node and cluster, for the front ends.
    configured: watch::Sender<Configured>,
    live: LiveSettings,
    tasks: Mutex<Vec<AbortHandle>>,
}

/// Receivers of the queues that the node's loops empty.
struct Queues {
    urgent: mpsc::Receiver<Change>,
    patient: mpsc::Receiver<Change>,
    batches: mpsc::Receiver<Batch>,
}

impl Node {
    /// Assembles a node and starts its loops. `wire` receives the node before they run: from then on, peers'
    /// calls and gossip must reach it through [`Node::on_call`] and [`Node::on_gossip`].
    pub fn assemble(parts: Parts, wire: impl FnOnce(Arc<Self>)) -> Arc<Self> {
        let (urgent, urgent_proposed) = mpsc::channel(control::QUEUE_MAX);
        let (patient, patient_proposed) = mpsc::channel(control::QUEUE_MAX);
        let (batches, batched) = mpsc::channel(control::QUEUE_MAX);
        let plane = Plane::new(caskade_data::Parts {
            node: parts.id,
            engine: parts.engine,
            damage: parts.damage,
            peers: parts.peers.clone(),
            proposals: caskade_data::Proposals { urgent, patient },
            limits: limits(&parts.settings),
            host: parts.host.clone(),
        });
        plane.set_functions(caskade_commands::function);
        plane.repeat_writes(parts.settings.repeat_writes);
        plane.allow_stale_reads_in_pair(parts.settings.pair_stale_reads);
        plane.redundancy().set_followers_min(parts.settings.min_replicas_to_write);
        plane.notifications().select(parts.settings.notify_keyspace_events);
        plane.look_back().begin_by(from_settings::history_limits(&parts.settings));
        let context = Context {
            id: parts.id,
            cluster_id: parts.cluster_id,
            settings: Arc::new(parts.settings),
            lifecycle: Arc::new(Lifecycle::new(parts.host.clone(), plane.clone())),
            host: parts.host,
            peers: parts.peers,
            topology: parts.topology,
            plane,
        };
        let control = Control::new(&context, batches, parts.generation_floor, parts.note_superseded);
        let control = Arc::new(control);
        let member = member::Parts {
            coordinator: Arc::new(Coordinator::new(&context, control.clone())),
            takeovers: Arc::new(Takeovers::new(&context, control.clone())),
            control,
            addresses: Arc::new(AddressBook::new(&context, parts.peer_addrs)),
            stats: Arc::default(),
            client_addr: parts.client_addr,
            coordinator_hint: parts.coordinator_hint,
            incarnation: parts.incarnation,
            next_incarnation: parts.next_incarnation,
        };
        let node = Arc::new(Self::of(context, member));
        node.addresses.hear(parts.heard_addrs);
        let plane = Arc::downgrade(&node.plane);
        node.host.supervisor().on_end(move || {
            if let Some(plane) = plane.upgrade() {
                plane.lease().give_up();
            }
        });
        node.addresses.update_peers();
        wire(node.clone());
        node.spawn_loops(Queues { urgent: urgent_proposed, patient: patient_proposed, batches: batched });
        node
    }

    /// Creates the member, the admin role, and the node around them.
    fn of(context: Context, parts: member::Parts) -> Self {
        let (control, coordinator) = (parts.control.clone(), parts.coordinator.clone());
        let (takeovers, addresses) = (parts.takeovers.clone(), parts.addresses.clone());
        let stats = parts.stats.clone();
        let member = Arc::new(Member::new(&context, parts));
        let admin = Arc::new(Admin::new(&context, control.clone(), addresses.clone(), member.clone()));
        context.plane.pool().limit_clients(context.settings.client_buffer_bytes);
        Self {
            id: context.id,
            cluster_id: context.cluster_id,
            client_limits: Arc::new(
                ClientLimits::from_settings(&context.settings).within(context.plane.pool()),
            ),
            configured: watch::Sender::new(Configured {
                node: context.settings.clone(),
                cluster: Document::default(),
            }),
            live: LiveSettings::new(&context.settings),
            settings: context.settings,
            host: context.host,
            peers: context.peers,
            topology: context.topology,
            plane: context.plane,
            lifecycle: context.lifecycle,
            control,
            coordinator,
            takeovers,
            addresses,
            member,
            admin,
            stats,
            tasks: Mutex::default(),
        }
    }

    fn spawn_loops(self: &Arc<Self>, queues: Queues) {
        let Self { host, plane, control, coordinator, member, .. } = &**self;
        let tasks = [
            host.spawn_essential(Part::States, member.clone().run_states()),
            host.spawn_essential(Part::Lease, member.clone().run_lease()),
            host.spawn_essential(Part::Duties, coordinator.clone().run_duties()),
            host.spawn_essential(Part::Confirmations, coordinator.clone().run_confirmations()),
            host.spawn_essential(Part::Reports, member.clone().run_reports()),
            host.spawn_essential(Part::Batches, control.clone().run_batches(queues.batches)),
            host.spawn_essential(Part::UrgentProposals, control.clone().run_proposals(queues.urgent)),
            host.spawn_essential(Part::PatientProposals, control.clone().run_proposals(queues.patient)),
            host.spawn_essential(Part::Maintenance, self.clone().run_maintenance()),
            host.spawn_essential(Part::Scrub, plane.clone().run_scrub()),
            host.spawn_essential(Part::Repair, plane.clone().run_repair()),
            host.spawn_essential(Part::Measurements, plane.clone().run_measurements()),
            host.spawn_essential(Part::Measurements, plane.clone().run_backlogs()),
            host.spawn_essential(Part::Measurements, member.clone().run_disk_watch()),
        ];
        let guard =
            memory::limit_of(&self.settings).map(|limit| memory::run_memory_guard(plane.clone(), limit));
        let guard = guard.map(|guard| host.spawn_essential(Part::Measurements, guard));
        self.tasks.lock().extend(tasks.into_iter().chain(guard));
    }

    /// Returns the address on which this node listens for peers, as a bootstrap address for others.
    pub fn peer_listen_addr(&self) -> String {
        self.addresses.own().first().cloned().unwrap_or_default()
    }

    /// Stops in order: hands over its roles, rejects new requests, settles pending writes, declares itself
    /// down, closes the store.
    pub async fn stop(&self) {
        self.member.leave().await;
        self.plane.finish_clients().await;
        self.host.supervisor().release();
        self.lifecycle.begin_stop();
        self.plane.stop_all(SETTLE_TIMEOUT).await;
        self.plane.finish_messages().await;
        self.member.say_goodbye().await;
        self.plane.time().record();
        self.member.crashes.note_stop();
        self.tasks.lock().drain(..).for_each(|task| task.abort());
        self.topology.shutdown().await;
        self.peers.shutdown().await;
        match self.plane.engine().clone().close() {
            Ok(()) => self.member.unsynced.note_closed(),
            Err(error) => {
                tracing::error!(%error, "the store was not closed cleanly; all synced writes are durable");
            }
        }
    }
}
