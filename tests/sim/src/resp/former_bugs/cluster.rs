//! The cluster of a scene, and the waits by which a scene causes a fault at an exact state.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::state::ClusterState;
use caskade_config::Settings;
use caskade_data::Plane;
use caskade_engine::slots::partition_of;
use caskade_engine::{Options, SyncPolicy};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use crate::faults::Fault;
use crate::invariants;
use crate::resp::reply::{Reply, lines};
use crate::resp::tools::succeed;
use crate::resp::wire::{Site, Wire};
use crate::run::{HEAL_MAX, wait_healed};
use crate::world::{Shape, Trace, World};

/// Time within which a scene must reach each of its states.
const STEP_MAX: Duration = Duration::from_secs(60);

/// Pause between the syncs of a store with a weak `sync`. It outlasts a scene.
const UNSYNCED_PAUSE: Duration = Duration::from_secs(3_600);

/// The traces of the clusters of one scene.
#[derive(Default)]
pub(in crate::resp) struct Traces(RefCell<Vec<Arc<Trace>>>);

impl Traces {
    pub(in crate::resp) fn lines(&self) -> Vec<String> {
        self.0.borrow().iter().flat_map(|trace| trace.lines()).collect()
    }
}

pub(in crate::resp) async fn sleep_ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

/// Waits for a state that the scene needs, and fails if it does not come.
async fn reach(what: &str, state: impl Future<Output = ()>) -> Result<(), String> {
    timeout(STEP_MAX, state).await.map_err(|_| format!("the scene does not reach its next step: {what}"))
}

/// A cluster that a scene disturbs step by step. Its clocks are right, and its messages take a fixed time.
pub(in crate::resp) struct SceneCluster {
    pub(in crate::resp) site: Site,
}

impl SceneCluster {
    /// Founds a cluster, and waits until it is whole.
    pub(super) async fn form(
        rng: &mut StdRng,
        traces: &Traces,
        nodes: usize,
        settings: Settings,
    ) -> Result<Self, String> {
        Self::form_with(rng, traces, nodes, settings, |_| {}).await
    }

    /// Does the same with other options of the stores.
    pub(in crate::resp) async fn form_with(
        rng: &mut StdRng,
        traces: &Traces,
        nodes: usize,
        settings: Settings,
        tune: fn(&mut Options),
    ) -> Result<Self, String> {
        let shape = Shape {
            nodes,
            replicas: settings.replicas,
            formed: true,
            rebuild_delay_ms: 300_000,
            sync_pause: if settings.sync == SyncPolicy::Always { Shape::SYNC_PAUSE } else { UNSYNCED_PAUSE },
            sync: settings.sync,
            takeovers: false,
            is_old: false,
        };
        let name = ClusterId::from_bytes([1 + traces.0.borrow().len() as u8; 16]);
        let world = World::tuned(name, World::draw_seed(rng, false), &shape, settings, tune);
        world.network.fix_delay(Duration::from_millis(1));
        traces.0.borrow_mut().push(world.trace());
        let cluster = Self { site: Site::new(&Arc::new(Mutex::new(world)), Vec::new()) };
        cluster.site.stop();
        cluster.wait_whole().await?;
        Ok(cluster)
    }

    pub(in crate::resp) fn world(&self) -> parking_lot::MutexGuard<'_, World> {
        self.site.world.lock()
    }

    pub(super) fn id(&self, node: usize) -> NodeId {
        self.world().nodes[node].id
    }

    pub(in crate::resp) fn apply(&self, faults: &[Fault]) {
        faults.iter().for_each(|fault| self.world().apply_fault(fault));
    }

    /// Returns the data plane of a running node.
    pub(in crate::resp) fn plane(&self, node: usize) -> Result<Arc<Plane>, String> {
        let plane = self.world().nodes[node].process.as_ref().map(|it| Arc::clone(&it.node.plane));
        plane.ok_or_else(|| format!("node {node} does not run"))
    }

    pub(super) fn coordinator(&self) -> usize {
        let world = self.world();
        world.nodes.iter().position(|node| Some(node.id) == world.log.leader()).unwrap_or_default()
    }

    /// Returns a new key, its primary and its follower. Neither is the coordinator, so the log outlasts them.
    pub(super) fn key_beside_coordinator(&self) -> (String, [usize; 2]) {
        self.key_with_copies()
    }

    /// Does the same for any number of copies.
    pub(super) fn key_with_copies<const COPIES: usize>(&self) -> (String, [usize; COPIES]) {
        loop {
            let key = format!("k{}", self.site.next_number());
            if let Ok(copies) = <[usize; COPIES]>::try_from(self.site.copies_of(&key).1)
                && !copies.contains(&self.coordinator())
            {
                return (key, copies);
            }
        }
    }

    /// Starts a new node, and returns its number.
    pub(in crate::resp) fn join(&self) -> usize {
        self.apply(&[Fault::Join]);
        self.world().nodes.len() - 1
    }

    /// Stops a node as planned, and waits until the cluster has committed that.
    pub(super) async fn stop(&self, node: usize) -> Result<(), String> {
        let id = self.id(node);
        self.apply(&[Fault::PlannedStop(node)]);
        self.until_committed(&format!("node {node} has stopped"), |state| !state.is_up(id)).await?;
        sleep_ms(1_000).await;
        self.apply(&[Fault::Kill(node)]);
        Ok(())
    }

    /// Ends a node for good.
    pub(super) fn lose_disk(&self, node: usize) {
        self.apply(&[Fault::PowerLoss(node)]);
        self.world().nodes[node].is_lost = true;
    }

    /// Waits until every partition has a primary that runs, without an operator.
    pub(super) async fn until_served_without(&self, lost: usize) -> Result<(), String> {
        let lost = self.id(lost);
        let is_served = |state: &ClusterState| !state.is_up(lost) && state.unavailable() == 0;
        self.until_committed("the remaining nodes serve all partitions", is_served).await
    }

    /// Keeps newer committed states from a node, or lets them pass again.
    pub(super) fn hold_states(&self, node: usize, is_held: bool) {
        let id = self.id(node);
        self.world().log.hold_states(id, is_held);
    }

    /// Lets the coordinator's answers to a node arrive too late for a lease, which brings cluster time.
    pub(super) fn withhold_leases(&self, node: usize, for_ms: u64) {
        let [from, to] = [self.coordinator(), node].map(|node| self.id(node));
        let network = self.world().network.clone();
        network.delay_link(from, to, Duration::from_millis(for_ms));
        tokio::spawn(async move {
            sleep_ms(for_ms).await;
            network.delay_link(from, to, Duration::ZERO);
        });
    }

    /// Kills a primary whose messages to its follower are blocked. None of them arrives afterwards.
    pub(super) fn kill_blocked(&self, [primary, follower]: [usize; 2]) {
        self.apply(&[Fault::Kill(primary)]);
        self.world().network.drop_late_messages();
        self.apply(&[Fault::Open(primary, follower)]);
    }

    /// Sends commands through a node. Returns the reply to the last one, and fails if any has an error.
    pub(in crate::resp) async fn ask(&self, node: usize, commands: &str) -> Result<Reply, String> {
        let replies = succeed(&mut self.site.connect_steadily(node)?, commands).await;
        replies.and_then(|mut replies| replies.pop()).ok_or_else(|| format!("{commands} fails"))
    }

    /// Sends commands through a node without waiting. The connection lasts as long as the result.
    pub(super) fn send(&self, node: usize, commands: &str) -> Result<Wire, String> {
        self.site.connect_steadily(node).inspect(|wire| wire.send(&lines(commands)))
    }

    /// Checks a condition each millisecond until it holds.
    pub(in crate::resp) async fn until(
        &self,
        what: &str,
        mut holds: impl FnMut() -> bool,
    ) -> Result<(), String> {
        let polling = async {
            while !holds() {
                sleep_ms(1).await;
            }
        };
        reach(what, polling).await
    }

    /// Returns at the commit that makes a node the primary of a key.
    pub(super) async fn until_primary(&self, node: usize, key: &str) -> Result<(), String> {
        let id = self.id(node);
        let is_primary = |state: &ClusterState| state.primary(partition_of(key.as_bytes())) == Some(id);
        self.until_committed(&format!("node {node} is the primary of {key}"), is_primary).await
    }

    /// Returns at the commit of a state that fits, before any node but the coordinator has it.
    pub(super) async fn until_committed(
        &self,
        what: &str,
        fits: impl Fn(&ClusterState) -> bool,
    ) -> Result<(), String> {
        let log = self.world().log.clone();
        reach(what, log.wait_for(fits)).await
    }

    /// Starts the nodes that do not run, and waits until each partition has its copies.
    pub(in crate::resp) async fn wait_whole(&self) -> Result<(), String> {
        wait_healed(&self.site.world, &mut invariants::watched(), HEAL_MAX).await
    }
}
