//! Tells a member that has moved from a copy of its directory, before it uses its own key towards any peer.
//!
//! A copy knows the addresses of the real cluster, and would displace its *original* there. So a member at a
//! new address first dials the registered addresses under a temporary key. It is a copy if its original
//! answers. While the original is down, it is a copy if its directory is older and its bootstrap list names
//! none of the cluster. Copies with another cluster secret reach nobody, and so become a cluster of their
//! own.

use std::time::Duration;

use caskade_engine::replicated::Store;
use futures::future::join_all;
use tokio::time::timeout;

use super::Member;
use super::marks::Marks;
use crate::api::Event;
use crate::cluster::starts::Mark;
use crate::cluster::state::ClusterState;
use crate::config::Settings;
use crate::control::{ControlAnswer, ControlRequest, Envelope, Moved, ask};
use crate::id::NodeId;
use crate::identity::Identity;
use crate::lifecycle::Refusal;
use crate::net::Network;

/// Time limit for one address. Those from which a cluster has moved may drop all packets.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum of the other members that are asked.
const ASKED_MAX: usize = 4;
/// Maximum of the characters of a peer's address in an event.
const ADDR_CHARS_MAX: usize = 256;

/// Returns whether a member announces other addresses than those with which it is registered.
pub(crate) fn has_moved(state: &ClusterState, node: NodeId, addrs: &[String]) -> bool {
    state.member(node).is_some_and(|member| member.announcement.peer_addrs != addrs)
}

/// Checks that a member at the new addresses `addrs` is no copy. `network` has a temporary key.
///
/// # Errors
/// It is one; nothing was changed.
pub(crate) async fn check(
    network: &Network,
    (settings, engine): (&Settings, &Store),
    state: &ClusterState,
    (identity, addrs): (&Identity, &[String]),
) -> Result<(), Refusal> {
    let node = identity.node;
    let running = running_at(network, state, registered_addrs(state, node)).await;
    let mut moved = Moved { node, addr: addrs.first().cloned().unwrap_or_default(), apart: None };
    if let Some((_, addr)) = running.iter().find(|(peer, _)| *peer == node) {
        // Only for its event: a node of an older release does not know the request.
        is_refused(network, node, &moved).await;
        return Err(refusal(&format!("node {} runs at {addr}", state.name_of(node))));
    }
    if running.is_empty()
        || settings.bootstrap.len() < 2
        || !running_at(network, state, settings.bootstrap.iter().collect()).await.is_empty()
    {
        return Ok(());
    }
    let count = Marks::load(engine, &settings.data_dir).found().unwrap_or(u64::MAX);
    moved.apart = Some(Mark { incarnation: identity.incarnation, count });
    for (peer, addr) in running {
        if is_refused(network, peer, &moved).await {
            return Err(refusal(&format!(
                "the cluster at {addr} knows a newer directory of node {}, and --bootstrap names none of its \
                 running nodes (add one if you restore that node on purpose)",
                state.name_of(node)
            )));
        }
    }
    Ok(())
}

/// Returns the addresses of a member, and those of some others.
fn registered_addrs(state: &ClusterState, node: NodeId) -> Vec<&String> {
    let others = state.members.keys().copied().filter(|other| *other != node && state.is_up(*other));
    let members = [node].into_iter().chain(others.take(ASKED_MAX)).filter_map(|node| state.member(node));
    members.flat_map(|member| &member.announcement.peer_addrs).collect()
}

/// Returns the nodes of this cluster that answer at these addresses. This process names no cluster yet.
async fn running_at<'a>(
    network: &Network,
    state: &ClusterState,
    addrs: Vec<&'a String>,
) -> Vec<(NodeId, &'a String)> {
    let greetings =
        Vec::from_iter(addrs.into_iter().map(|addr| timeout(ANSWER_TIMEOUT, greet(network, state, addr))));
    join_all(greetings).await.into_iter().flatten().flatten().collect()
}

async fn greet<'a>(
    network: &Network,
    state: &ClusterState,
    addr: &'a String,
) -> Option<(NodeId, &'a String)> {
    let peer = network.dial(addr).await.ok()?;
    let answer =
        ask(&network.peers(), peer, &Envelope::without_state(ControlRequest::Hello), ANSWER_TIMEOUT).await;
    matches!(answer, Ok(ControlAnswer::Hello { cluster_id: Some(id), .. }) if id == state.cluster_id)
        .then_some((peer, addr))
}

async fn is_refused(network: &Network, peer: NodeId, moved: &Moved) -> bool {
    let question = Envelope::without_state(ControlRequest::Moved(moved.clone()));
    matches!(ask(&network.peers(), peer, &question, ANSWER_TIMEOUT).await, Ok(ControlAnswer::Refused(_)))
}

fn refusal(evidence: &str) -> Refusal {
    Refusal::Final(format!(
        "this data directory is a copy: {evidence}. This node does not start. No data was changed. To make a \
         separate cluster of copied directories, give all copies a new --cluster-secret-file. To add a node \
         to the running cluster, start it with an empty --data-dir"
    ))
}

impl Member {
    /// Answers [`ControlRequest::Moved`], and reports a copy as an event.
    pub(crate) fn answer_moved(&self, Moved { node, addr, apart }: &Moved) -> ControlAnswer {
        let state = self.topology.state();
        let reported = self.marks.reported(*node);
        let is_older = |mark: Mark| {
            reported.is_some_and(|it| it.count > mark.count || it.incarnation >= mark.incarnation)
        };
        if *node != self.id && !apart.is_some_and(is_older) {
            return ControlAnswer::LastMark(reported);
        }
        let message = format!(
            "a copy of the data directory of node {} was started at {addr:.ADDR_CHARS_MAX$}, and has stopped \
             without any effect; give the copies their own cluster secret",
            state.name_of(*node)
        );
        self.events.add(Event {
            time_ms: self.host.wall_ms(),
            epoch: state.epoch,
            severity: "warning".to_owned(),
            kind: "member".to_owned(),
            node: node.to_string(),
            message: message.clone(),
        });
        ControlAnswer::Refused(message)
    }
}
