//! Start of a node on a real machine: opens its store, its network and its topology log, and finds its
//! cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use caskade_base::host::Host;
use caskade_base::id::{ClusterId, NodeId};
use caskade_base::identity::{ClusterSecret, Identity};
use caskade_base::supervise::{Part, Supervisor};
use caskade_cluster::net::Network;
use caskade_cluster::state::standing::STANDING_NOTE;
use caskade_cluster::state::{Change, ClusterState, StoreCondition};
use caskade_cluster::topology::{Topology, TopologyConfig};
use caskade_config::Settings;
use caskade_engine::replicated;
use caskade_engine::testing::RealFileSystem;
use caskade_frontend::starting::{Start, Wait};
use tokio::net::TcpListener;

use super::from_settings::{engine_options, network_config, together_at_founding};
use super::listener::backlog;
use super::wiring::{Inbound, LogTransport, temporary_network};
use super::{Node, Parts, chosen_ports, passwords, private};
use crate::control::{NoteSuperseded, Returning};
use crate::first_release;
use crate::lifecycle::Refusal;
use crate::member::claim::Claims;
use crate::member::join::{self, Introduction};
use crate::member::store::{self, Past, Store};
use crate::member::{announcement, client_addr, keep_connected, original, peer_addrs, rejoin_as_new};
use crate::takeover::{compare, superseded_log};

/// Number of checks for voters, 10 ms apart, while a topology log begins.
const VOTERS_LOOKS: u32 = 300;
/// Time for which a starting member waits for a lease before it answers operators without one.
const STRANDED_AFTER: Duration = Duration::from_secs(10);

impl Node {
    /// Starts a node: opens its store, finds its cluster, and takes part in it. Returns once the node is
    /// registered and has a lease. A former member also returns after [`STRANDED_AFTER`] without a lease, so
    /// that an operator can query the node, or start a takeover.
    ///
    /// # Errors
    /// The reason why the node cannot start, and the remedy; [`Refusal::Restart`] if the remedy is a start in
    /// a new process.
    pub async fn start(
        settings: Settings,
        listener: &TcpListener,
        supervisor: &Supervisor,
    ) -> anyhow::Result<Arc<Self>> {
        super::secret::create_for_user(&settings).context(super::secret::WITHOUT_HOME)?;
        let secret = super::secret::load(&settings)?;
        Self::start_with_secret(settings, secret, listener, supervisor, &Start::begin()).await
    }

    /// Starts a node as [`Node::start`] does, with a secret that was read before. Records the reason of
    /// each wait in `start`.
    pub(crate) async fn start_with_secret(
        settings: Settings,
        secret: Option<ClusterSecret>,
        listener: &TcpListener,
        supervisor: &Supervisor,
        start: &Start,
    ) -> anyhow::Result<Arc<Self>> {
        super::old_cluster::check(&settings, secret.clone()).await?;
        if !settings.join_afresh {
            return Self::start_once(settings, secret, listener, supervisor, start).await;
        }
        let (data_dir, bootstrap) = (settings.data_dir.clone(), settings.bootstrap.clone());
        rejoin_as_new::move_aside(&data_dir, &bootstrap)?;
        match Self::start_once(settings.clone(), secret.clone(), listener, supervisor, start).await {
            // The coordinator has only just reported the removal.
            Err(_) if rejoin_as_new::was_removed(&data_dir) => {
                rejoin_as_new::move_aside(&data_dir, &bootstrap)?;
                supervisor.watch_again();
                start.waits_for(Wait::Store);
                Self::start_once(settings, secret, listener, supervisor, start).await
            }
            started => started,
        }
    }

    async fn start_once(
        settings: Settings,
        secret: Option<ClusterSecret>,
        listener: &TcpListener,
        supervisor: &Supervisor,
        start: &Start,
    ) -> anyhow::Result<Arc<Self>> {
        let data_dir = settings.data_dir.clone();
        let returning = prepare_data_dir(&data_dir)?;
        let generation_floor = returning.as_ref().map_or(0, |returning| returning.generation);
        let options = engine_options(&settings, supervisor);
        let (engine, damage) = store::open(options.clone(), &data_dir)?;
        let mut identity = Identity::load_or_create(&data_dir)?;
        let store = Store::new(&options, &data_dir, identity.node, &engine);
        let inbound = Arc::new(Inbound::default());
        let config = network_config(&settings, &identity, secret.clone(), supervisor);
        let pool = super::memory::first_pool(&settings);
        let network = Network::start_within(config, inbound.clone(), backlog(&settings), pool).await?;
        let mut topology_config = TopologyConfig::new(data_dir.join("topology"), identity.node);
        topology_config.supervisor = supervisor.clone();
        topology_config.lease_ms = Some(settings.lease_ms);
        topology_config.is_copy = !settings.serve_alone && original::is_copy(&engine, &data_dir);
        let transport =
            LogTransport { peers: network.peers(), inbound: inbound.clone(), floor: generation_floor };
        let topology = Topology::open(topology_config, Arc::new(transport)).await?;
        drop(inbound.topology.set(topology.clone()));

        let client_addr = client_addr(&settings, listener)?;
        let peer_addrs = peer_addrs(&settings, &network).await;
        let addrs = (client_addr.as_str(), peer_addrs.as_slice());
        let claims = &inbound.claims;
        let search = Search { settings: &settings, network: &network, topology: &topology, start, claims };
        let joined =
            match join_cluster(search, (&identity, &secret), (&store, &engine), addrs, returning).await {
                Ok(joined) => joined,
                Err(error) => {
                    // Release the ports and files before another start.
                    topology.shutdown().await;
                    network.peers().shutdown().await;
                    drop(engine.close());
                    return Err(error);
                }
            };
        let id = identity.node;
        network.subscribe(&format!("caskade/1/{}", joined.cluster_id));
        let parts = Parts {
            host: Host::real(supervisor.clone()),
            id,
            incarnation: identity.incarnation,
            next_incarnation: Box::new(move || Ok(identity.bump_incarnation()?)),
            cluster_id: joined.cluster_id,
            coordinator_hint: joined.coordinator.filter(|node| *node != id),
            heard_addrs: joined.members.into_iter().collect(),
            settings,
            peer_addrs,
            client_addr,
            peers: network.peers(),
            topology: Arc::new(topology),
            engine,
            damage,
            generation_floor,
            note_superseded: {
                let data_dir = data_dir.clone();
                Box::new(move |returning| superseded_log::note(&data_dir, returning))
            },
        };
        let node = Self::assemble(parts, |node| drop(inbound.node.set(node)));
        let bootstrap =
            node.host.spawn_essential(Part::Bootstrap, node.member.clone().run_bootstrap(network));
        node.tasks.lock().push(bootstrap);
        node.tasks.lock().extend(secret.and_then(|secret| node.admin.begin_comparing_secrets(secret)));
        node.keep_own_files(&data_dir);
        start.waits_for(Wait::Majority);
        let node = node.wait_for_lease(supervisor).await?;
        start.waits_for(Wait::Joining);
        node.plane.look_back().begin();
        Ok(node)
    }

    /// Reads the files that former processes have left beside the store, and keeps them from now on.
    fn keep_own_files(self: &Arc<Self>, data_dir: &Path) {
        self.keep_events(data_dir);
        self.keep_load(data_dir);
        self.member.crashes.note_start(data_dir, self.host.wall_ms() / 1000);
        self.report_last_words(data_dir);
        let reserve = self.host.spawn_essential(Part::Reserve, self.clone().run_reserve());
        self.tasks.lock().push(reserve);
    }

    /// Waits for the first lease, at most [`STRANDED_AFTER`] if the node is a member. Stops the node if it
    /// can never get one.
    async fn wait_for_lease(self: Arc<Self>, supervisor: &Supervisor) -> anyhow::Result<Arc<Self>> {
        let refusal = tokio::select! {
            biased;
            () = self.member.wait_until_serving() => return Ok(self),
            () = self.wait_until_stranded() => return Ok(self),
            refusal = self.lifecycle.refused() => refusal,
            ended = supervisor.ended() => return Err(ended.into()),
        };
        self.stop().await;
        Err(refusal.into())
    }

    /// Waits until the node has been a member without a lease for [`STRANDED_AFTER`].
    async fn wait_until_stranded(&self) {
        tokio::time::sleep(STRANDED_AFTER).await;
        while self.topology.state().member(self.id).is_none() {
            tokio::time::sleep(STRANDED_AFTER / 10).await;
        }
        tracing::warn!(
            "this node has no lease yet; until it gets one, it answers operators, and reads that may be stale"
        );
    }
}

/// Returns whether this node is the only voter of the log.
async fn votes_alone(topology: &Topology, own: NodeId) -> bool {
    // The log knows the voters once it has begun.
    for _ in 0..VOTERS_LOOKS {
        let voters = topology.voters();
        if !voters.is_empty() {
            return voters.len() == 1 && voters.contains(&own);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    false
}

/// Creates the data directory if it is missing, closes it to other users, finishes a return to another
/// topology log that a crash interrupted, and migrates a log of the first release. Returns the generation
/// that the node returns from, if it does.
fn prepare_data_dir(data_dir: &Path) -> anyhow::Result<Option<Returning>> {
    private::create(data_dir).with_context(|| {
        format!(
            "cannot create the data directory {}: give a directory this user may write with --data-dir",
            data_dir.display()
        )
    })?;
    private::tighten(data_dir);
    superseded_log::settle(data_dir)?;
    // Before the store is migrated: that release can still start on a directory whose log is rejected here.
    first_release::migrate(&RealFileSystem, &data_dir.join("topology"))?;
    superseded_log::returning(data_dir)
}

/// The parts with which a node seeks its cluster.
#[derive(Clone, Copy)]
struct Search<'a> {
    settings: &'a Settings,
    network: &'a Network,
    topology: &'a Topology,
    start: &'a Start,
    claims: &'a Claims,
}

/// Returns the state by which the only voter decides which members may have taken over.
///
/// A crash can lose the note that the last entries are committed, although another member has applied them.
/// They may complete its first copy, so they are committed again before such a member counts as harmless.
async fn state_for_comparison(topology: &Topology) -> anyhow::Result<Arc<ClusterState>> {
    let state = topology.state();
    if !state.members.keys().any(|node| state.awaits_first_copy(*node)) {
        return Ok(state);
    }
    while topology.confirm_leadership().await.is_err() {
        if let Some(reason) = topology.stopped() {
            anyhow::bail!("the topology log has stopped: {reason}");
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(topology.state())
}

/// Waits until no other member can have taken over from the only voter (rule R10).
///
/// # Errors
/// [`Refusal::Restart`] if one has; or the errors of [`compare`].
async fn rule_out_takeover(
    search: Search<'_>,
    engine: &replicated::Store,
    own: NodeId,
) -> anyhow::Result<()> {
    let Search { settings, network, topology, start, .. } = search;
    let state = state_for_comparison(topology).await?;
    let data_dir = settings.data_dir.clone();
    let standing = state.standing(own).map(|standing| standing.under(settings.sync));
    let engine = engine.clone();
    let note: NoteSuperseded = Box::new(move |returning| {
        standing.iter().try_for_each(|it| engine.write_metadata(STANDING_NOTE, &it.encode()))?;
        superseded_log::note(&data_dir, returning)
    });
    let peers = network.peers();
    let seek_partner = async {
        start.waits_for(Wait::Partner);
        // The other member may have a new address.
        keep_connected(network, &settings.bootstrap).await
    };
    let newer = tokio::select! {
        biased;
        compared = compare(&note, own, &peers, &state) => compared?,
        never = seek_partner => match never {},
    };
    start.waits_for(Wait::Joining);
    if newer {
        let reason = "another node took over: this one returns under the newer generation";
        return Err(Refusal::Restart(reason.to_owned()).into());
    }
    Ok(())
}

/// Founds, joins or returns to a cluster, depending on the data directory and the settings.
async fn join_cluster(
    search: Search<'_>,
    (identity, secret): (&Identity, &Option<ClusterSecret>),
    (store, engine): (&Store, &replicated::Store),
    addrs: (&str, &[String]),
    returning: Option<Returning>,
) -> anyhow::Result<Introduction> {
    let Search { settings, network, topology, start, .. } = search;
    start.waits_for(Wait::Joining);
    let state = topology.state();
    if state.epoch > 0 {
        store.claim(state.cluster_id, Past::Member)?;
        let directory = original::StartingDirectory {
            settings,
            engine,
            state: &state,
            identity,
            secret: secret.as_ref(),
            addrs: addrs.1,
            temporary_network: &|| Box::pin(temporary_network(secret.clone())),
        };
        directory.check().await?;
        if !settings.serve_alone && votes_alone(topology, identity.node).await {
            rule_out_takeover(search, engine, identity.node).await?;
        }
        let found = join::check_cluster(network, &settings.bootstrap, &state).await?;
        return Ok(found.unwrap_or(Introduction {
            cluster_id: state.cluster_id,
            coordinator: None,
            members: Vec::new(),
        }));
    }
    let past = match topology.is_initialized().await {
        true => Past::Log,
        false => Past::None,
    };
    if let Some(returning) = returning {
        let addrs: Vec<String> =
            returning.addrs.into_iter().chain(settings.bootstrap.iter().cloned()).collect();
        let introduction = join::find_cluster_again(network, &addrs, start).await?;
        store.claim(introduction.cluster_id, Past::Log)?;
        tracing::info!(cluster = %introduction.cluster_id, "this node returns under a newer generation");
        return Ok(introduction);
    }
    if let Some(introduction) = join::find_cluster(network, settings, start).await? {
        // First, because a node whose store has an owner chooses no ports again.
        chosen_ports::keep(settings, (identity.node, addrs.1), &introduction)?;
        store.claim(introduction.cluster_id, past)?;
        tracing::info!(cluster = %introduction.cluster_id, "this node joins a cluster");
        return Ok(introduction);
    }
    search.claims.rule_out(network, settings).await?;
    let cluster_id = ClusterId::from_bytes(rand::random());
    store.claim(cluster_id, past)?;
    // The founder's store is empty.
    let founder = announcement(settings, (identity.node, identity.incarnation), addrs, StoreCondition::Whole);
    tracing::info!(cluster = %cluster_id, "this node creates a cluster");
    let (replication_factor, lease_ms) = (settings.replicas, settings.lease_ms);
    // The founder's version is the version in use from now on.
    let set = !settings.auto_rebalance;
    let mut more = Vec::from_iter(set.then_some(Change::SetAutoRebalance { enabled: false }));
    more.extend(passwords::of_founder(settings, identity.node)?);
    more.extend(together_at_founding(&settings.together, founder.protocol));
    let rebuild_delay_ms = settings.rebuild_delay_ms;
    let found = Change::Found { cluster_id, replication_factor, lease_ms, rebuild_delay_ms, founder };
    topology.found(found, more).await?;
    Ok(Introduction { cluster_id, coordinator: Some(identity.node), members: Vec::new() })
}
