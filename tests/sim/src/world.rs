//! The simulated cluster: its nodes with their disks and processes, and the operations on them.

mod founding;
pub(crate) mod tiny_pool;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::disk::Mark;
use caskade_base::host::Host;
use caskade_base::id::{ClusterId, Incarnation, NodeId, Partition};
use caskade_cluster::net::Peers;
use caskade_cluster::state::{Announcement, StoreCondition};
use caskade_config::Settings;
use caskade_data::DamageFound;
use caskade_engine::history::HistoryLimits;
use caskade_engine::options::Budget;
use caskade_engine::replicated::Store;
use caskade_engine::testing::FaultyFileSystem;
use caskade_engine::{Options, SyncPolicy};
use caskade_node::coordinator::supported_versions;
use caskade_node::member::BUILD;
use caskade_node::runtime::{Node, Parts};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use crate::agreement::ModelLog;
use crate::disk::{DiskSpeed, run_disk};
use crate::machine::{Clocks, Handle, SimMachine};
use crate::network::SimNetwork;
use crate::settings::{self, Choice};
use crate::socket::Socket;
use crate::takeover::note_superseded;

/// Name of the cluster of a simulation that has only one.
const CLUSTER: ClusterId = ClusterId::from_bytes([0xca; 16]);
/// Size at which a data file is sealed, in bytes: a few hundred records.
const MAX_FILE_SIZE: u64 = 64 << 10;
/// Bytes for which the page cache of a node has room, by seed.
const CACHEABLE_BYTES: [u64; 3] = [u64::MAX, u64::MAX, 1 << 10];
/// Low mark of free space, in bytes: a few records.
pub const DISK_LOW: u64 = 192 << 10;
/// Minimum mark of free space, in bytes.
pub const DISK_MINIMUM: u64 = 96 << 10;
/// Times for which the nodes keep a history, by seed, in seconds; 0: none. The short one ends parts of it
/// during a run.
const HISTORY_KEEP_S: [u64; 4] = [0, 8, 0, 3600];
/// Limits of the history that few runs reach: without collections, and with their pages.
const HISTORY_BYTES_MAX: u64 = 1 << 20;
const SMALL_HISTORY_BYTES_MAX: u64 = 128 << 10;
const HISTORY_WITH_PAGES_BYTES_MAX: u64 = 256 << 20;
/// Times for which the nodes keep tombstones, by seed, in seconds. The longest one outlasts every run.
const TOMBSTONE_KEEP_S: [u64; 5] = [0, 0, 0, 3, 3600];
/// Connections that wait for a paused node.
const BACKLOG: usize = 128;

/// Properties of the cluster of a seed.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Nodes at the beginning.
    pub nodes: usize,
    /// Copies of each key.
    pub replicas: u8,
    /// Whether all nodes are members from the beginning; else all but the first join.
    pub formed: bool,
    /// Time a node is away before its copies are made again, in milliseconds.
    pub rebuild_delay_ms: u32,
    /// Longest pause of a disk between two syncs, in microseconds.
    pub sync_pause: Duration,
    /// Sync policy of a node's store.
    pub sync: SyncPolicy,
    /// Whether there are takeovers: then the only voter of two compares generations when it starts.
    pub takeovers: bool,
    /// Whether the nodes have only version 1 of the peer protocol, until [`World::upgrade`].
    pub is_old: bool,
}

impl Shape {
    /// Pause of a disk in a cluster under attack, in microseconds.
    pub const SYNC_PAUSE: Duration = Duration::from_millis(2);
    /// The same with weak sync.
    pub const WEAK_SYNC_PAUSE: Duration = Duration::from_millis(400);
    /// Sync policy of nodes with weak sync. The simulation itself decides when they sync.
    pub const WEAK_SYNC: SyncPolicy = SyncPolicy::Interval(400);
}

/// Running process of a node.
pub struct Process {
    /// The node.
    pub node: Arc<Node>,
    /// Its machine.
    pub machine: Arc<SimMachine>,
    /// Its clocks and tasks.
    pub host: Host,
    /// Its store.
    pub engine: Store,
    /// Time of its start, in microseconds.
    pub since_us: u64,
    /// Set once the process must be restarted: whether it has stopped.
    pub(crate) ending: Option<Arc<AtomicBool>>,
    /// Its Redis front end, from its first client on.
    port: Option<mpsc::Sender<Socket>>,
    stopping: watch::Sender<bool>,
}

/// Process that compares generations before its node is assembled (rule R10).
pub(crate) struct Comparing {
    pub(crate) parts: Parts,
    pub(crate) machine: Arc<SimMachine>,
    pub(crate) engine: Store,
    pub(crate) seed: u64,
    /// Whether its log must be given up, once that is known.
    pub(crate) outcome: Arc<Mutex<Option<Result<bool, String>>>>,
}

/// Course of a takeover.
#[derive(Clone, Copy, Debug)]
pub struct TakenOver {
    /// Time at which the next log was founded, in microseconds.
    pub at_us: u64,
    /// See [`Next`](crate::agreement::Next).
    pub parted_us: u64,
    /// Time at which all records of the superseded side were merged, in microseconds; `None` before that.
    pub merged_us: Option<u64>,
}

/// One node, running or not.
pub struct SimNode {
    /// Its name.
    pub id: NodeId,
    /// Its disk.
    pub disk: FaultyFileSystem,
    /// Its process, if one runs.
    pub process: Option<Process>,
    /// The topology log on its disk.
    pub log: ModelLog,
    pub(crate) comparing: Option<Comparing>,
    /// Note on its disk: the generation for which that log must be given up.
    pub(crate) superseded: Arc<Mutex<Option<u32>>>,
    /// Note on its disk: the generation for which it gave a log up.
    pub(crate) generation_floor: u32,
    /// Its machine's clocks.
    pub clocks: Clocks,
    pub(crate) incarnation: Arc<AtomicU64>,
    /// Speed of its disk.
    pub(crate) speed: Arc<DiskSpeed>,
    /// The number in its name and address: that of the node whose machine it has taken.
    pub(crate) place: usize,
    /// Whether its disk is lost, so that it never starts again.
    pub(crate) is_lost: bool,
}

/// The simulated cluster.
pub struct World {
    cluster_id: ClusterId,
    /// Changes the options of its stores.
    tune: fn(&mut Options),
    /// Bytes of data beyond which its nodes advise tools to read in rounds.
    cacheable_bytes: u64,
    /// Beginning of the simulation.
    pub began: Instant,
    /// Randomness of the choice of faults.
    pub rng: StdRng,
    /// The network.
    pub network: SimNetwork,
    /// The topology log; of several, the one of the newest generation.
    pub log: ModelLog,
    /// The takeover, if there was one.
    pub taken_over: Option<TakenOver>,
    /// The nodes.
    pub nodes: Vec<SimNode>,
    /// Node whose disk flips bits, if any: never two, so that one whole copy is left.
    pub flipping: Option<usize>,
    /// With weak sync: the newest epoch of a moment ago. Writes acknowledged before it are synced.
    pub settled_epoch: u64,
    /// Whether only disks fail and, in few seeds, processes.
    pub only_disks: bool,
    /// Whether the faults leave every key writable while enough nodes are sound.
    pub promises_progress: bool,
    /// Nodes whose disks other programs have filled.
    pub full_disks: BTreeSet<usize>,
    /// Time at which a disk last had no room, in microseconds.
    pub(crate) full_us: Option<u64>,
    /// Time at which a fault last began or ended, in microseconds.
    pub fault_us: u64,
    /// Time at which a process last ended or started, in microseconds.
    pub process_changed_us: u64,
    /// Partitions that each node serves at the present look, by the node's number.
    pub served: Vec<Vec<Partition>>,
    /// Virtual time in microseconds and cluster time in milliseconds, at each look where a node had a lease.
    pub moments: Vec<(u64, u64)>,
    /// The keys that clients use for collections.
    pub collections: Vec<Bytes>,
    /// Whether most writes of collections are followed by another one while they are on their way to disk.
    pub overlaps_writes: bool,
    /// The sequence at which primaries begin a new term, if it is shrunk.
    renewed_at: Option<u64>,
    history_bytes_max: u64,
    /// The history that the nodes have removed at that limit.
    pub(crate) history_cut: crate::past::Cut,
    /// Number of the power losses under weak sync so far.
    pub weak_losses: u64,
    pub(crate) settings: Settings,
    /// Bytes of the reserve of the stores that are opened from now on.
    pub(crate) reserve_bytes: u64,
    /// The place of the node that starts with the weight 0.
    witness: Option<usize>,
    pub(crate) has_formed: bool,
    /// Whether the [further clients](crate::resp::neighbours) have to end.
    pub(crate) are_neighbours_stopped: bool,
    sync_pause: Duration,
    pub(crate) takeovers: bool,
    trace: Arc<Trace>,
}

/// The trace of a simulation, for the analysis of a failure.
#[derive(Default)]
pub struct Trace(Mutex<Vec<String>>);

impl Trace {
    /// Adds a line.
    pub fn note(&self, began: Instant, text: &str) {
        let line = format!("{:>8} ms  {text}", began.elapsed().as_millis());
        tracing::info!("=== {text}");
        self.0.lock().push(line);
    }

    /// Returns all lines.
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

impl World {
    /// Creates a cluster with one running node, which founds it.
    pub fn new(seed: u64, shape: &Shape) -> Self {
        Self::with_settings(seed, shape, Settings::default())
    }

    /// Does the same with these settings, as far as shape and seed leave them.
    pub(crate) fn with_settings(seed: u64, shape: &Shape, settings: Settings) -> Self {
        Self::named(CLUSTER, seed, shape, settings)
    }

    /// Does the same for one of several clusters. With a name of its own, it has right clocks.
    pub(crate) fn named(cluster_id: ClusterId, seed: u64, shape: &Shape, settings: Settings) -> Self {
        Self::tuned(cluster_id, seed, shape, settings, |_| {})
    }

    /// Does the same with other options of the stores.
    pub(crate) fn tuned(
        cluster_id: ClusterId,
        seed: u64,
        shape: &Shape,
        mut settings: Settings,
        tune: fn(&mut Options),
    ) -> Self {
        crate::machine::begin(Instant::now());
        let shape = &founding::apply_choices(shape, &mut settings);
        let mut rng = StdRng::seed_from_u64(seed);
        let network = SimNetwork::new(rng.random());
        let log = ModelLog::new(rng.random(), network.clone());
        // A front end applies this limit.
        settings.history_bytes = HISTORY_WITH_PAGES_BYTES_MAX;
        (settings.replicas, settings.sync) = (shape.replicas, shape.sync);
        settings.rebuild_delay_ms = shape.rebuild_delay_ms;
        settings.protocol_max = if shape.is_old { caskade_api::PROTOCOL_MIN } else { settings.protocol_max };
        (settings.disk_low, settings.disk_minimum) = (Mark::Bytes(DISK_LOW), Mark::Bytes(DISK_MINIMUM));
        if settings.history_keep_s == 0 {
            settings.history_keep_s = HISTORY_KEEP_S[(seed % HISTORY_KEEP_S.len() as u64) as usize];
        }
        settings.tombstone_keep_s = TOMBSTONE_KEEP_S[(seed % TOMBSTONE_KEEP_S.len() as u64) as usize];
        // The budget of background work runs on real time, which no seed may depend on.
        settings.background_bytes_per_s = 0;
        let mut world = Self {
            cluster_id,
            began: Instant::now(),
            rng,
            network,
            log,
            taken_over: None,
            nodes: Vec::new(),
            flipping: None,
            settled_epoch: 0,
            only_disks: false,
            promises_progress: false,
            full_disks: BTreeSet::new(),
            full_us: None,
            fault_us: 0,
            process_changed_us: 0,
            served: Vec::new(),
            moments: Vec::new(),
            collections: Vec::new(),
            overlaps_writes: false,
            renewed_at: None,
            history_bytes_max: HISTORY_BYTES_MAX,
            history_cut: crate::past::Cut::default(),
            weak_losses: 0,
            settings,
            reserve_bytes: 0,
            tune,
            cacheable_bytes: CACHEABLE_BYTES[(seed % CACHEABLE_BYTES.len() as u64) as usize],
            witness: (settings::has(Choice::Witness) && shape.nodes > 2).then(|| shape.nodes - 1),
            has_formed: false,
            are_neighbours_stopped: false,
            sync_pause: shape.sync_pause,
            takeovers: shape.takeovers,
            trace: Arc::default(),
        };
        for _ in 0..shape.nodes {
            world.add_node();
        }
        let protocol_max = world.settings.protocol_max;
        world.note(&format!("the choices are {:?}, with protocol_max = {protocol_max}", settings::chosen()));
        world.found(shape, seed);
        for number in 0..shape.nodes {
            world.start(number);
        }
        world
    }

    /// Draws the seed of a cluster that keeps a long history, or none.
    pub(crate) fn draw_seed(rng: &mut StdRng, has_history: bool) -> u64 {
        let kinds = HISTORY_KEEP_S.len() as u64;
        u64::from(rng.random::<u32>()) * kinds + if has_history { kinds - 1 } else { 0 }
    }

    /// Draws the seed of a cluster that keeps its history and its tombstones for a few seconds at most.
    pub(crate) fn draw_forgetful_seed(rng: &mut StdRng) -> u64 {
        let is_short = |times: &[u64], seed: u64| times[(seed % times.len() as u64) as usize] < 10;
        loop {
            let seed = rng.random();
            if is_short(&HISTORY_KEEP_S, seed) && is_short(&TOMBSTONE_KEEP_S, seed) {
                return seed;
            }
        }
    }

    /// Restarts all nodes with the newest peer protocol.
    pub fn upgrade(&mut self) {
        self.note("the nodes are upgraded");
        self.settings.protocol_max = 0;
        self.restart_everything();
    }

    /// Returns the trace so far.
    pub fn trace(&self) -> Arc<Trace> {
        Arc::clone(&self.trace)
    }

    /// Adds a line to the trace.
    pub fn note(&self, text: &str) {
        self.trace.note(self.began, text);
    }

    /// Creates a node that was never started, with an empty disk.
    pub fn add_node(&mut self) -> usize {
        let number = self.nodes.len();
        let mut id = [0xff; 32];
        // Beyond 256 nodes the second byte distinguishes them.
        (id[0], id[1]) = (number as u8, 0xff - (number >> 8) as u8);
        let mut clocks = Clocks::draw(&mut self.rng, number);
        if self.cluster_id != CLUSTER {
            clocks.drift_ppm = 0;
            clocks.set_wall_clock(0);
        }
        self.nodes.push(SimNode {
            id: NodeId::from_bytes(id),
            disk: FaultyFileSystem::new(),
            process: None,
            log: self.log.clone(),
            comparing: None,
            superseded: Arc::default(),
            generation_floor: 0,
            clocks,
            incarnation: Arc::default(),
            place: number,
            is_lost: false,
            speed: Arc::new(DiskSpeed::new(self.sync_pause)),
        });
        number
    }

    /// Starts a node's process on the contents of its disk. Returns false if it cannot start now.
    pub fn start(&mut self, number: usize) -> bool {
        let (engine, recovery) =
            match Store::open_on(Arc::new(self.nodes[number].disk.clone()), self.options()) {
                Ok(opened) => opened,
                Err(error) => {
                    self.note(&format!("node {number} does not start: {error}"));
                    return false;
                }
            };
        engine.await_kept_states();
        engine.set_cacheable_bytes(self.cacheable_bytes);
        let damage = DamageFound::of(&recovery);
        if let Some(DamageFound { message, .. }) = &damage {
            self.note(&format!("the store of node {number} is damaged: {message}"));
        }
        self.settle_log(number);
        let seed = self.rng.random();
        let node = &self.nodes[number];
        let machine = SimMachine::new(format!("n{number}").into(), self.began, node.clocks.clone());
        let host = Host::simulated(Arc::new(Handle(machine.clone())));
        let incarnation = node.incarnation.fetch_add(1, Ordering::SeqCst) + 1;
        let counter = node.incarnation.clone();
        let own = self.announcement(number, incarnation);
        let parts = Parts {
            host: host.clone(),
            id: node.id,
            incarnation,
            next_incarnation: Box::new(move || Ok(counter.fetch_add(1, Ordering::SeqCst) + 1)),
            cluster_id: self.cluster_id,
            coordinator_hint: self.log.leader().filter(|leader| *leader != node.id),
            heard_addrs: HashMap::new(),
            settings: self.settings_of(number),
            peer_addrs: own.peer_addrs,
            client_addr: own.client_addr,
            peers: Peers::new(self.network.attach(node.id, machine.clone())),
            topology: node.log.join(node.id, machine.clone()),
            engine: engine.clone(),
            damage,
            generation_floor: node.generation_floor,
            note_superseded: note_superseded(&node.superseded),
        };
        self.note(&format!("node {number} starts, incarnation {incarnation}"));
        if self.compares(number, &parts) {
            self.begin_comparing(number, parts, machine, (engine, seed));
        } else {
            self.assemble(number, parts, machine, (engine, seed));
        }
        true
    }

    /// Assembles a node that runs from now on.
    pub(crate) fn assemble(
        &mut self,
        number: usize,
        parts: Parts,
        machine: Arc<SimMachine>,
        (engine, seed): (Store, u64),
    ) {
        let (network, id, host) = (self.network.clone(), parts.id, parts.host.clone());
        let node = machine.step(|| Node::assemble(parts, |node| network.serve(id, node)));
        self.renewed_at.inspect(|sequence| node.plane.renew_terms_at(*sequence));
        if settings::has(Choice::TinyPool) {
            tiny_pool::shrink(node.plane.pool(), &host, &machine, seed);
        }
        let speed = self.nodes[number].speed.clone();
        // The tasks of a half-assembled node run no further; the seed fails.
        let crashed = machine.clone();
        host.supervisor().on_end(move || crashed.kill());
        host.spawn(run_disk(machine.clone(), engine.clone(), self.settings.sync, seed, speed));
        let since_us = crate::machine::virtual_us();
        self.process_changed_us = since_us;
        self.nodes[number].process = Some(Process {
            node,
            machine,
            host,
            engine,
            since_us,
            ending: None,
            port: None,
            stopping: watch::Sender::new(false),
        });
    }

    /// Notes which partitions each node serves now, full disks, and cluster time.
    pub fn note_served(&mut self) {
        if !self.full_disks.is_empty() {
            self.full_us = Some(crate::machine::virtual_us());
        }
        let serving = |node: &SimNode| node.process.as_ref().map(|process| process.node.plane.serving());
        self.served = self.nodes.iter().map(|node| serving(node).unwrap_or_default()).collect();
        let mut processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        if let Some(process) = processes.find(|process| process.node.plane.has_lease()) {
            self.moments.push((crate::machine::virtual_us(), process.node.plane.cluster_ms()));
        }
    }

    /// Lets all primaries begin a new term after so many records.
    pub(crate) fn renew_terms_at(&mut self, sequence: u64) {
        self.renewed_at = Some(sequence);
        let processes = self.nodes.iter().filter_map(|node| node.process.as_ref());
        processes.for_each(|process| process.node.plane.renew_terms_at(sequence));
    }

    /// Lets no node keep a history. Call it before the cluster has formed.
    pub fn keep_no_history(&mut self) {
        self.settings.history_keep_s = 0;
    }

    /// Lets the histories reach their size limit within seconds. Call it before the cluster has formed.
    pub(crate) fn keep_small_histories(&mut self) {
        self.history_bytes_max = SMALL_HISTORY_BYTES_MAX;
    }

    /// Lets the present and future nodes keep a history of any size for so many seconds.
    pub(crate) fn keep_whole_histories(&mut self, seconds: u64) {
        self.settings.history_keep_s = seconds;
        self.history_bytes_max = u64::MAX;
        self.keep_histories();
    }

    /// Has each node that serves keep a history: a node applies this setting when it is ready for clients.
    pub fn keep_histories(&mut self) {
        let keep_ms = self.settings.history_keep_s * 1000;
        let has_pages = !self.collections.is_empty();
        let bytes_max = if has_pages { HISTORY_WITH_PAGES_BYTES_MAX } else { self.history_bytes_max };
        let limits = HistoryLimits { keep_ms, bytes_max };
        for Process { node, machine, .. } in self.nodes.iter().filter_map(|node| node.process.as_ref()) {
            if !node.member.is_serving() {
                continue;
            }
            self.history_cut.note(&node.plane);
            if node.plane.look_back().limits() != limits {
                machine.step(|| node.plane.look_back().set_limits(limits));
            }
        }
    }

    /// Returns whether every tombstone is younger than the time for which the nodes keep it.
    pub fn keeps_tombstones(&self) -> bool {
        self.began.elapsed().as_secs() < self.settings.tombstone_keep_s
    }

    /// Returns the part of a node that has ended unexpectedly, if one has.
    pub fn ended_part(&self) -> Option<String> {
        let mut processes =
            self.nodes.iter().enumerate().filter_map(|(number, node)| Some((number, node.process.as_ref()?)));
        processes.find_map(|(number, process)| {
            let ended = process.host.supervisor().has_ended()?;
            Some(format!("node {number} lost a part: {ended}"))
        })
    }

    /// Ends a process at once. With `power_loss` its disk keeps only synced bytes, and its peers notice late.
    pub fn crash(&mut self, number: usize, power_loss: bool) {
        let process = self.nodes[number].process.take().map(|process| process.machine);
        let comparing = self.nodes[number].comparing.take().map(|comparing| comparing.machine);
        let Some(machine) = process.or(comparing) else { return };
        let power_loss = power_loss && self.may_reboot(number);
        self.note(&format!("node {number} {}", if power_loss { "loses power" } else { "is killed" }));
        machine.kill();
        self.process_changed_us = crate::machine::virtual_us();
        let seed = self.rng.random();
        let node = &mut self.nodes[number];
        if power_loss {
            node.clocks.reboot(&mut self.rng);
        }
        // The checks of most kinds allow no loss, so the last sync was just in time.
        let loses_unsynced = power_loss && !settings::has(Choice::WeakSync);
        node.disk = if loses_unsynced { node.disk.crashed(seed) } else { node.disk.killed() };
        let notice = Duration::from_millis(if power_loss { 5_000 } else { 5 });
        self.network.detach(node.id, notice);
        node.log.leave(node.id);
    }

    /// Returns whether cluster time can survive a reboot of this machine. The only voter continues by its
    /// wall clock, and no other clock shows by how much that was set since the node recorded it.
    fn may_reboot(&self, number: usize) -> bool {
        let node = &self.nodes[number];
        node.clocks.keeps_its_wall_clock() || !node.log.voters().into_iter().eq([node.id])
    }

    /// Stops a node as planned, in the background.
    pub fn stop(&mut self, number: usize) {
        let Some(process) = &self.nodes[number].process else { return };
        self.note(&format!("node {number} is asked to stop"));
        let (node, stopping) = (process.node.clone(), process.stopping.clone());
        process.host.spawn(async move {
            if !stopping.is_closed() {
                node.member.leave().await;
            }
            stopping.send_replace(true);
            node.stop().await;
        });
    }

    /// Gives a connection to a node's front end. Returns its machine, or `None` if it does not listen.
    pub(crate) fn connect(&mut self, number: usize, socket: Socket) -> Option<Arc<SimMachine>> {
        let Process { node, machine, host, port, stopping, .. } = self.nodes[number].process.as_mut()?;
        if *stopping.borrow() || node.plane.state().epoch == 0 {
            return None;
        }
        let port = port.get_or_insert_with(|| {
            let (port, sockets) = mpsc::channel(BACKLOG);
            host.spawn(node.clone().serve_streams(sockets, stopping.subscribe()));
            port
        });
        port.try_send(socket).ok().map(|()| machine.clone())
    }

    /// Pauses or resumes a process.
    pub fn pause(&mut self, number: usize, paused: bool) {
        let Some(process) = &self.nodes[number].process else { return };
        let machine = process.machine.clone();
        self.note(&format!("node {number} is {}", if paused { "paused" } else { "resumed" }));
        if paused { machine.pause() } else { machine.resume() }
    }

    /// Sets the longest pause of a node's disk between two syncs.
    pub fn set_sync_pause(&self, number: usize, pause: Duration) {
        self.nodes[number].speed.set_sync_pause(pause);
    }

    /// Returns the numbers of the nodes whose process runs, paused ones included.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| self.nodes[*number].process.is_some()).collect()
    }

    /// Returns those of them that were not removed: a removed node ends as soon as it learns of its removal.
    pub fn running_members(&self) -> Vec<usize> {
        let state = self.log.state();
        self.running()
            .into_iter()
            .filter(|number| state.removed_in(self.nodes[*number].id).is_none())
            .collect()
    }

    fn announcement(&self, number: usize, incarnation: Incarnation) -> Announcement {
        let versions = supported_versions();
        let place = self.nodes[number].place;
        Announcement {
            node: self.nodes[number].id,
            incarnation,
            peer_addrs: vec![match settings::has(Choice::SharedMachines) {
                true => format!("/sim/{}/{place}", place / 2),
                false => format!("/sim/{place}"),
            }],
            client_addr: format!("node-{place}:7900"),
            zone: self.settings.zone.clone(),
            weight: self.settings_of(number).weight,
            weight_given: self.settings.is_explicit("weight"),
            build: BUILD.to_owned(),
            protocol: if self.settings.protocol_max == 0 {
                *versions.end()
            } else {
                self.settings.protocol_max
            },
            protocol_min: *versions.start(),
            store: StoreCondition::Whole,
        }
    }

    fn options(&self) -> Options {
        let mut options = Options::new("/store");
        options.sync = self.settings.sync;
        options.max_file_size = MAX_FILE_SIZE;
        options.max_value_bytes = self.settings.max_value_bytes.min(3 << 20) as u32;
        options.append_buffer_bytes = 4 << 20;
        options.merge_small_file = 0;
        options.merge_trigger_bytes = 1 << 14;
        options.compression = self.settings.compression;
        options.map_files = false;
        options.reserve_bytes = self.reserve_bytes;
        options.background = false;
        options.budget = Budget::on_clock(0, caskade_base::host::instant);
        options.log_thread = false;
        (self.tune)(&mut options);
        options
    }
}
