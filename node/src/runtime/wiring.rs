//! Connection of the network with the node and its topology log, which are created later.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_base::identity::ClusterSecret;
use caskade_cluster::net::{Class, Handler, NetError, Network, NetworkConfig, Peers, Responder, wire};
use caskade_cluster::topology::{RaftTransport, Topology};
use futures::future::BoxFuture;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber as _;

use super::Node;
use crate::control::{CONTROL_BYTES_MAX, ControlAnswer, ControlRequest, Descent, Envelope, ask, envelope};
use crate::member::claim::Claims;
use crate::member::introduce_early;
use crate::takeover::answer_early;

/// Time limit for a node to report whether it has a lease.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Receiver of the network's calls: the node, once it exists. Before, it only reports the log that this node
/// follows and whether it claims the founding, and leaves other calls unanswered.
#[derive(Default)]
pub(super) struct Inbound {
    pub(super) node: OnceLock<Arc<Node>>,
    pub(super) topology: OnceLock<Topology>,
    pub(super) claims: Claims,
}

impl Inbound {
    fn answer_early(&self, from: NodeId, body: &[u8], reply: Responder) {
        let Some((envelope, _)) = Envelope::decode(body) else { return };
        self.claims.note(from, &envelope);
        let Some(topology) = self.topology.get() else { return };
        if matches!(envelope.question, ControlRequest::Hello | ControlRequest::Upgraded) {
            reply.send(wire::encode(&introduce_early(topology.node())).into());
        } else if let Some(answer) = answer_early(&topology.state(), body) {
            reply.send(answer);
        }
    }
}

impl Handler for Inbound {
    fn on_call(&self, from: NodeId, class: Class, body: Bytes, reply: Responder) {
        match self.node.get() {
            Some(node) => node.on_call(from, class, body, reply),
            None if class == Class::Control => self.answer_early(from, &body, reply),
            None => {}
        }
    }

    fn on_gossip(&self, from: NodeId, data: Vec<u8>) {
        if let Some(node) = self.node.get() {
            node.on_gossip(from, &data);
        }
    }

    fn on_peer(&self, peer: NodeId, connected: bool) {
        tracing::debug!(%peer, connected, "peer connection");
    }
}

/// The topology log's access to its peers: each message names the generation of the log.
pub(super) struct LogTransport {
    pub(super) peers: Peers,
    pub(super) inbound: Arc<Inbound>,
    /// The generation for which this node gave up its own; see [`crate::takeover::superseded_log`].
    pub(super) floor: u32,
}

impl RaftTransport for LogTransport {
    fn call(&self, to: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let question = ControlRequest::Raft(body);
        let envelope = match self.inbound.topology.get() {
            Some(topology) => {
                let state = topology.state();
                let has_lease = self.inbound.node.get().is_some_and(|node| node.plane.has_lease());
                envelope(&state, self.floor, question).descended(Descent::of(&state, has_lease))
            }
            None => Envelope::without_state(question),
        };
        let call = self.peers.call(to, Class::Control, wire::encode(&envelope).into());
        let inbound = Arc::clone(&self.inbound);
        Box::pin(async move {
            let body = call.await.map_err(|error| error.to_string())?;
            match wire::decode::<ControlAnswer, CONTROL_BYTES_MAX>(&body) {
                Ok(ControlAnswer::Raft(body)) => Ok(body),
                Ok(ControlAnswer::OtherGeneration { generation, reason }) => {
                    if let Some(node) = inbound.node.get() {
                        node.control.learn_generation(generation, to);
                    }
                    Err(reason)
                }
                Ok(ControlAnswer::OtherBranch(theirs)) => Err(match inbound.node.get() {
                    Some(node) => node.control.learn_branch(to, &theirs),
                    None => "the node is of another branch of the log".to_owned(),
                }),
                Ok(other) => Err(format!("an answer to another question: {other:?}")),
                Err(error) => Err(error.to_string()),
            }
        })
    }

    fn has_lease(&self, node: NodeId) -> BoxFuture<'static, bool> {
        let peers = self.peers.clone();
        Box::pin(async move {
            let answer =
                ask(&peers, node, &Envelope::without_state(ControlRequest::Compare), REPORT_TIMEOUT).await;
            matches!(answer, Ok(ControlAnswer::Compared(report)) if report.serving)
        })
    }
}

/// Starts a network with a random key that listens nowhere, for questions before this node takes part.
pub(super) async fn temporary_network(secret: Option<ClusterSecret>) -> Result<Network, NetError> {
    let starting = Network::start(NetworkConfig::for_dialing(secret), Arc::new(Inbound::default()));
    // libp2p logs the id of the random key, which an operator would take for that of the node.
    starting.with_subscriber(Dispatch::none()).await
}
