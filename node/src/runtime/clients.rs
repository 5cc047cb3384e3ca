//! The node as its front ends see it, and the front ends as the node starts them.

mod roster;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_api::{Event, NodeRow, Nodes, PeerStats, Status};
use caskade_base::documents::{Document, DocumentName};
use caskade_base::id::{Epoch, Partition};
#[cfg(all(feature = "mutations", debug_assertions))]
use caskade_base::supervise::Part;
use caskade_cluster::state::{ClusterState, Member, view};
use caskade_config::{Redirect, Settings, logging};
use caskade_data::Plane;
use caskade_engine::slots::{PARTITIONS, SLOTS, partition_of};
use caskade_frontend::clients::departure::Probe;
use caskade_frontend::connection::port::Port;
use caskade_frontend::connection::threads::ClientThreads;
use caskade_frontend::context::FrontEndContext;
use caskade_frontend::node::masters::Roster;
use caskade_frontend::node::{AdminRequest, ClientPlace, ClusterSlots, NodeStats, SlotNode, SlotRange};
use caskade_frontend::security::{Held, Security};
use caskade_frontend::{http, memcached, resp};
use caskade_kv::Failure;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::Node;

/// Slots of one partition.
const SLOTS_PER_PARTITION: u16 = SLOTS / PARTITIONS;
/// Longest wait of a start for the coordinator to raise the version of the peer protocol. Then the node
/// serves.
const RAISE_WAIT_MAX: Duration = Duration::from_secs(5);

impl Node {
    /// Waits until the highest version of the peer protocol that all members have is in use. A new cluster
    /// begins with version 1, under which it would refuse the collections of its first clients.
    pub(crate) async fn wait_for_protocol(&self) {
        let mut states = self.topology.watch();
        let raised = states.wait_for(|state| !state.members.is_empty() && state.version_to_raise().is_none());
        // Without a coordinator the node still serves what it can.
        let _ = tokio::time::timeout(RAISE_WAIT_MAX, raised).await;
    }

    /// Serves Redis clients on `listener` with the rules of `security` until `stopping` is true; then answers
    /// their pending requests. Takes over the connections that have waited for the start. Serves the further
    /// ports, too.
    pub(crate) async fn serve_after_start(
        self: Arc<Self>,
        listeners: (TcpListener, Vec<Port>),
        held: Vec<Held>,
        context: (Security, Arc<ClientThreads>),
        stopping: watch::Receiver<bool>,
    ) -> Result<(), String> {
        let stopping = self.lifecycle.or_dismissed(stopping);
        let context = self.front_end_context(context);
        let (node, access) = (Arc::clone(&self), Arc::clone(&context.security.access));
        let served = Arc::new(Served(self));
        tokio::select! {
            () = resp::serve_after_start(served, context, listeners, held, stopping) => Ok(()),
            never = node.admin.watch_counters(|| {
                (node.stats.snapshot().connections_refused, access.denials().throttled)
            }) => match never {},
            never = node.share_default_user(&access) => match never {},
            never = super::known_users::keep(&node.settings.data_dir, &access) => match never {},
        }
    }

    /// Serves the Redis clients of a simulation, until the sender of their streams is dropped.
    pub async fn serve_streams<S: Probe + AsyncRead + AsyncWrite + Unpin + Send + 'static>(
        self: Arc<Self>,
        streams: mpsc::Receiver<S>,
        stopping: watch::Receiver<bool>,
    ) {
        let stopping = self.lifecycle.or_dismissed(stopping);
        let threads = Arc::new(ClientThreads::simulated(&self.host));
        let context = self.front_end_context((Security::open(), threads));
        resp::serve_streams(Arc::new(Served(self)), context, streams, stopping).await;
    }

    /// Serves memcached clients in the same way. Both kinds of clients share the limits.
    pub async fn serve_memcached(
        self: Arc<Self>,
        listener: TcpListener,
        context: (Security, Arc<ClientThreads>),
        stopping: watch::Receiver<bool>,
    ) -> Result<(), String> {
        let context = self.front_end_context(context);
        let stopping = self.lifecycle.or_dismissed(stopping);
        memcached::serve(Arc::new(Served(self)), context, listener, stopping).await;
        Ok(())
    }

    /// Serves HTTP clients on `listener`: health checks, metrics and the answers of `CASK.*`.
    pub async fn serve_http(
        self: Arc<Self>,
        listener: TcpListener,
        context: (Security, Arc<ClientThreads>),
        stopping: watch::Receiver<bool>,
    ) -> Result<(), String> {
        let (context, token) = (self.front_end_context(context), self.settings.http_token.clone());
        http::serve(Arc::new(Served(self)), context, token, listener, stopping).await;
        Ok(())
    }

    fn front_end_context(
        self: &Arc<Self>,
        (security, threads): (Security, Arc<ClientThreads>),
    ) -> FrontEndContext {
        self.follow_users(&security.access);
        FrontEndContext {
            stats: self.stats.clone(),
            limits: Arc::clone(&self.client_limits),
            threads,
            security,
            configured: self.configured.subscribe(),
        }
    }

    /// Returns the line that reports that the node serves, with its addresses.
    pub fn ready_line(&self) -> String {
        let peer = self.peer_listen_addr();
        let resp = self.addresses.client_place(&self.member.announcement(), None).bracketed();
        format!("ready node={} resp={resp} peer={peer} cluster={}", self.id, self.cluster_id)
    }
}

/// A node, shared with its front ends.
struct Served(Arc<Node>);

impl Served {
    fn topology_node(&self, state: &ClusterState, member: &Member, local: Option<IpAddr>) -> SlotNode {
        let announcement = &member.announcement;
        let peer_port =
            announcement.peer_addrs.first().and_then(|addr| addr.rsplit('/').next()?.parse().ok());
        SlotNode {
            id: announcement.node,
            place: self.0.addresses.client_place(announcement, local),
            peer_port: peer_port.unwrap_or(0),
            up: state.is_up(announcement.node),
            incarnation: announcement.incarnation,
        }
    }
}

impl caskade_frontend::node::Node for Served {
    fn plane(&self) -> &Arc<Plane> {
        &self.0.plane
    }

    fn redirect(&self) -> Redirect {
        self.0.configured.borrow().node.redirect
    }

    fn elsewhere(&self, key: &[u8], readonly: bool, local: Option<IpAddr>) -> Option<ClientPlace> {
        let (node, partition) = (&self.0, partition_of(key));
        let state = node.topology.state();
        let copies = state.partition(partition).filter(|_| state.is_live_primary(partition))?;
        let primary = copies.primary().filter(|primary| *primary != node.id)?;
        let member = state.members.get(&primary).filter(|_| !(readonly && copies.is_in_sync(node.id)))?;
        Some(node.addresses.client_place(&member.announcement, local))
    }

    fn document(&self, name: DocumentName) -> Document {
        self.0.topology.state().documents.get(&name).cloned().unwrap_or_default()
    }

    fn write_document(
        &self,
        name: DocumentName,
        replaces: Epoch,
        text: Bytes,
    ) -> BoxFuture<'_, Result<bool, String>> {
        Box::pin(self.0.admin.write_document(name, replaces, text))
    }

    fn is_current(&self) -> bool {
        self.0.member.is_current()
    }

    fn wait_current(&self, accepts_isolation: bool) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let (node, waited_ms) = (&self.0, self.0.live.in_effect().request_timeout_ms);
            let current = node.member.wait_current(accepts_isolation);
            tokio::time::timeout(Duration::from_millis(waited_ms), current).await.map_err(|_| {
                Failure::Refused(format!(
                    "this node cannot confirm that it has the present users and functions (waited \
                     {waited_ms} ms); nothing was done; retry, or ask another node; `caskctl status` shows \
                     which nodes are down{}",
                    node.plane.lease().missing_reason()
                ))
            })
        })
    }

    fn on_shared_change(&self, follower: Box<dyn Fn() + Send + Sync>) {
        self.0.member.on_shared_change(follower);
    }

    fn cluster_slots(&self, local: Option<IpAddr>) -> ClusterSlots {
        let state = self.0.topology.state();
        let members: Vec<_> = state.members.keys().copied().collect();
        let place = |node| members.binary_search(&node).ok();
        ClusterSlots {
            node: self.0.id,
            epoch: state.epoch,
            nodes: state.members.values().map(|member| self.topology_node(&state, member, local)).collect(),
            ranges: slot_ranges(&state, place),
        }
    }

    fn admin(&self, request: AdminRequest, local: Option<IpAddr>) -> BoxFuture<'_, Result<String, String>> {
        let node = &self.0;
        Box::pin(async move {
            let json = match request {
                AdminRequest::Status => serde_json::to_string(&node.admin.status_for(local)),
                AdminRequest::Nodes => serde_json::to_string(&node.admin.nodes(local)),
                AdminRequest::Ring => serde_json::to_string(&view::ring(&node.topology.state())),
                AdminRequest::Partitions => serde_json::to_string(&node.plane.partition_loads()),
                AdminRequest::Files => serde_json::to_string(&node.plane.data_files()),
                AdminRequest::Tasks => serde_json::to_string(&node.admin.cluster_tasks()),
                AdminRequest::ReportTask { task } => {
                    serde_json::to_string(&node.plane.tasks().tools.report(*task))
                }
                AdminRequest::OrderTask { id, order } => {
                    serde_json::to_string(&node.plane.tasks().tools.order(&id, order))
                }
                AdminRequest::Digests => serde_json::to_string(&node.admin.digests()),
                AdminRequest::Events { limit } => serde_json::to_string(&node.admin.newest_events(limit)),
                AdminRequest::LoadHistory { by_minute } => {
                    serde_json::to_string(&node.member.load_history(by_minute))
                }
                AdminRequest::Logs { limit } => serde_json::to_string(&logging::newest_lines(limit)),
                AdminRequest::Hot { limit } => serde_json::to_string(&node.plane.hot_keys(limit)),
                AdminRequest::Work { kind, now } => serde_json::to_string(&node.admin.work(&kind, now)?),
                AdminRequest::Plan { words } => return node.admin.plan(&words).await,
                AdminRequest::Commit { words } => return node.admin.commit(&words).await,
                AdminRequest::Rebuild { node: name } => {
                    serde_json::to_string(&node.admin.rebuild_node(&name).await?)
                }
                AdminRequest::Drain { node: name } => {
                    serde_json::to_string(&node.admin.drain_node(&name).await?)
                }
                AdminRequest::Undrain { node: name } => {
                    serde_json::to_string(&node.admin.undrain_node(&name).await?)
                }
                AdminRequest::TakeOver { confirmed } => {
                    serde_json::to_string(&node.takeovers.take_over(confirmed).await?)
                }
                AdminRequest::GiveUp { partitions, confirmation } => {
                    serde_json::to_string(&node.admin.give_up(&partitions, confirmation.as_deref()).await?)
                }
                AdminRequest::Snapshot { directory } => {
                    serde_json::to_string(&node.admin.snapshot_store(directory).await?)
                }
            };
            json.map_err(|error| format!("cannot encode the answer as JSON: {error}"))
        })
    }

    fn note_admin(&self, message: String) {
        self.0.member.events().add(Event {
            time_ms: self.0.host.wall_ms(),
            epoch: self.0.plane.state().epoch,
            severity: "info".to_owned(),
            kind: "admin".to_owned(),
            node: self.0.id.to_string(),
            message,
        });
    }

    fn peers(&self) -> PeerStats {
        self.0.admin.peer_figures()
    }

    fn status(&self) -> Status {
        self.0.admin.status()
    }

    fn nodes(&self) -> Nodes {
        self.0.admin.nodes(None)
    }

    fn leased_epoch(&self) -> Option<u64> {
        self.0.plane.has_lease().then(|| self.0.topology.state().epoch)
    }

    fn wait_beyond(&self, epoch: Epoch) -> BoxFuture<'_, ()> {
        let mut states = self.0.topology.watch();
        Box::pin(async move {
            let has_ended = states.wait_for(|state| state.epoch != epoch).await.is_err();
            if has_ended {
                std::future::pending::<()>().await;
            }
        })
    }

    fn roster(&self) -> Roster {
        let node = Arc::clone(&self.0);
        let state = node.topology.state();
        Box::new(move |local| roster::candidates(&node, &state, local))
    }

    fn cluster_id(&self) -> String {
        self.0.cluster_id.to_string()
    }

    fn node_stats(&self) -> NodeStats {
        let node = &self.0;
        let (state, coordinator) = (node.topology.state(), node.topology.coordinator());
        let members_up = state.members.keys().filter(|member| state.is_up(**member)).count() as u64;
        NodeStats {
            row: NodeRow { coordinator: coordinator == Some(node.id), ..node.member.last_row() },
            has_lease: node.plane.has_lease(),
            has_coordinator: coordinator.is_some(),
            epoch: state.epoch,
            generation: state.generation,
            members_up,
            members_down: state.members.len() as u64 - members_up,
            partitions_unavailable: state.unavailable(),
            partitions_under_replicated: state.under_replicated(),
            partitions_moving: state.moving(),
            sync_times: node.plane.engine().sync_times(),
            lease_margins: node.plane.lease_margins(),
        }
    }

    fn settings(&self) -> Vec<(String, String)> {
        caskade_config::pairs(&super::founded::in_force(&self.0.live.in_effect(), &self.0.plane.state()))
    }

    fn apply_settings(&self, settings: &Settings) {
        self.0.apply_settings(settings);
    }

    fn save_settings(
        &self,
        values: Vec<(&'static str, Option<String>)>,
    ) -> BoxFuture<'_, Result<(), String>> {
        let node = Arc::clone(&self.0);
        let saving = tokio::task::spawn_blocking(move || node.save_settings(&values));
        Box::pin(async move { saving.await.map_err(|error| format!("cannot save the settings: {error}"))? })
    }

    #[cfg(all(feature = "mutations", debug_assertions))]
    fn end_part(&self, name: &str, by_panic: bool) -> bool {
        let part = Part::ALL.iter().find(|part| part.name() == name);
        part.map(|part| self.0.host.supervisor().end(*part, by_panic)).is_some()
    }
}

/// Returns the ranges of slots and their nodes; adjacent slots with the same replicas form one range.
fn slot_ranges(
    state: &ClusterState,
    place: impl Fn(caskade_base::id::NodeId) -> Option<usize>,
) -> Vec<SlotRange> {
    let mut ranges: Vec<SlotRange> = Vec::new();
    for (partition, copies) in state.partitions() {
        let range = SlotRange {
            start: first_slot(partition),
            end: first_slot(partition) + SLOTS_PER_PARTITION - 1,
            primary: copies.primary().filter(|_| state.is_live_primary(partition)).and_then(&place),
            replicas: copies.replicas.iter().skip(1).filter_map(|replica| place(replica.node)).collect(),
        };
        match ranges.last_mut() {
            Some(last) if last.primary == range.primary && last.replicas == range.replicas => {
                last.end = range.end;
            }
            _ => ranges.push(range),
        }
    }
    ranges
}

fn first_slot(partition: Partition) -> u16 {
    partition * SLOTS_PER_PARTITION
}
