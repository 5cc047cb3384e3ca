//! Search of a node for its cluster: it founds one, joins one through a bootstrap peer, or returns to its
//! own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use caskade_api::advice::peer_address_among;
use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::net::{DialError, Network, Peers, socket_addrs};
use caskade_cluster::state::ClusterState;
use caskade_config::Settings;
use caskade_frontend::starting::{Start, Wait};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::client_port;
use super::founding::{Founding, Peer};
use crate::control::{ControlAnswer, ControlRequest, Envelope, ask};

/// Time limit for a bootstrap peer to introduce itself.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which earlier bootstrap peers in the list are awaited after one has introduced itself.
const GRACE: Duration = Duration::from_millis(500);
/// Time for which a starting member waits for its bootstrap peers before it uses the addresses it remembers.
const CHECK_MAX: Duration = Duration::from_secs(2);
/// Pause between two rounds over the bootstrap peers.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// Words in the reasons of dials that ended by a time limit: a node may run at such an address.
const SILENCE: [&str; 3] = ["timeout", "timed out", "did not finish admission"];

/// Reason why a node cannot take part in a cluster; the text contains the remedy.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The bootstrap peer has another secret.
    #[error(
        "the node at {0} and this node do not have the same cluster secret: this node did not join, and no \
         data changed. Give both the same --cluster-secret-file"
    )]
    SecretRefused(String),
    /// The data directory belongs to another cluster.
    #[error(
        "this data directory belongs to cluster {own}, but the node at {addr} is of cluster {other}: \
         nothing was changed. Start with the directory of that cluster, or with an empty --data-dir to join \
         it as a new node"
    )]
    OtherCluster {
        /// The cluster to which the directory belongs.
        own: ClusterId,
        /// The address at which the other cluster answered.
        addr: String,
        /// The id of the other cluster.
        other: ClusterId,
    },
    /// A bootstrap address that is not an address.
    #[error(
        "'{0}' is not an address of a bootstrap peer: write HOST:PORT or a multiaddr such as \
         /ip4/10.0.0.1/tcp/7901"
    )]
    BadAddress(String),
}

/// A cluster that answered.
#[derive(Clone, Debug)]
pub(crate) struct Introduction {
    pub(crate) cluster_id: ClusterId,
    pub(crate) coordinator: Option<NodeId>,
    pub(crate) members: Vec<(NodeId, Vec<String>)>,
}

/// Result of one round over the bootstrap peers.
enum Round {
    Found(Introduction, String),
    /// No cluster; the results are in the order of the list.
    Nobody(Vec<Peer>),
}

/// Looks for a cluster until one answers. Returns `None` if this node should found it: it has no bootstrap
/// peers, or they have chosen it ([`Founding`]).
///
/// # Errors
/// A [`JoinError`], or all addresses are ports for clients.
pub(crate) async fn find_cluster(
    network: &Network,
    settings: &Settings,
    start: &Start,
) -> anyhow::Result<Option<Introduction>> {
    let bootstrap = &settings.bootstrap;
    if bootstrap.is_empty() {
        return Ok(None);
    }
    let mut founding = Founding::new(network.local(), settings.bootstrap_expect as usize);
    founding.is_witness = settings.weight == 0;
    let mut rounds = 0_u32;
    loop {
        match ask_round(network, bootstrap).await? {
            Round::Found(introduction, _) => return Ok(Some(introduction)),
            Round::Nobody(peers) => {
                rounds += 1;
                let mistakes = client_ports(bootstrap, &peers).await?;
                if !mistakes.is_empty() && rounds % 20 == 1 {
                    tracing::warn!("{}", mistakes.join(". "));
                }
                if founding.founds_after(&peers) {
                    return Ok(None);
                }
                let wait = founding.obstacle(&peers);
                start.waits_for(wait);
                let silent = bootstrap.iter().zip(&peers).filter(|(_, peer)| **peer == Peer::Silent);
                let silent: Vec<&String> = silent.map(|(addr, _)| addr).collect();
                if peers.first() == Some(&Peer::Itself) && !silent.is_empty() && rounds % 20 == 1 {
                    tracing::warn!(
                        ?silent,
                        "this node creates no cluster while bootstrap peers neither answer nor refuse the \
                         connection: they may have one; start them, or correct --bootstrap"
                    );
                }
                // Not for the first rounds: nodes that start together find each other within a second.
                if rounds % 20 == 3 && matches!(wait, Wait::EmptyNodes { .. }) {
                    tracing::warn!(?bootstrap, "this node waits: {wait}");
                } else if rounds % 20 == 3 {
                    tracing::warn!(?bootstrap, "no bootstrap peer has answered yet; this node retries");
                }
            }
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Waits until a cluster answers, and returns the addresses that a new node must leave to others: those of
/// the members, and the bootstrap addresses.
///
/// Nodes that create a cluster together wait for all nodes of their list. So the wait also ends if the list
/// has the `usual` peer address, nothing runs there, and another listed node runs without a cluster. That
/// address is then meant for this node.
///
/// # Errors
/// A [`JoinError`], or all addresses are ports for clients.
pub(crate) async fn addresses_in_use(
    network: &Network,
    bootstrap: &[String],
    usual: SocketAddr,
) -> anyhow::Result<Vec<String>> {
    let mut rounds: u32 = 0;
    loop {
        let peers: Vec<Peer> = match ask_round(network, bootstrap).await? {
            Round::Found(cluster, addr) => {
                let for_peers = cluster.members.into_iter().flat_map(|(_, addrs)| addrs);
                let for_clients: Vec<String> = client_addresses(network, &addr).await.unwrap_or_default();
                return Ok(for_peers.chain(for_clients).chain(bootstrap.iter().cloned()).collect());
            }
            Round::Nobody(peers) => peers,
        };
        client_ports(bootstrap, &peers).await?;
        if peers.iter().any(|peer| matches!(peer, Peer::Waits(_) | Peer::Claims(_))) {
            for (own, _) in bootstrap.iter().zip(&peers).filter(|(_, peer)| **peer == Peer::Absent) {
                if socket_addrs(own).await.contains(&usual) {
                    return Ok(bootstrap.iter().filter(|addr| *addr != own).cloned().collect());
                }
            }
        }
        rounds += 1;
        // Not for the first rounds: a node that starts at the same moment needs a second to create a cluster.
        if rounds % 20 == 6 {
            tracing::warn!(
                ?bootstrap,
                "no bootstrap peer has answered yet; this node retries, and then chooses its ports; if that \
                 peer stays down, give --bootstrap the peer port of another member"
            );
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Asks the member at `addr` where the members serve clients; `None` if it does not answer that.
async fn client_addresses(network: &Network, addr: &str) -> Option<Vec<String>> {
    let peer: NodeId = network.dial(addr).await.ok()?;
    let question: Envelope = Envelope::without_state(ControlRequest::ClientAddresses);
    match ask(&network.peers(), peer, &question, HELLO_TIMEOUT).await.ok()? {
        ControlAnswer::ClientAddresses(addrs) => Some(addrs),
        _ => None,
    }
}

/// Returns a text for each address that is a port for clients; fails if all of them are.
async fn client_ports(bootstrap: &[String], peers: &[Peer]) -> anyhow::Result<Vec<String>> {
    let failed = bootstrap.iter().zip(peers).filter(|(_, peer)| matches!(peer, Peer::Silent | Peer::Absent));
    let ports = futures::future::join_all(failed.map(|(addr, _)| client_port::recognize(addr))).await;
    let mistakes: Vec<String> =
        ports.iter().flatten().map(|port| format!("{}: {}", port.cause(), port.remedy())).collect();
    anyhow::ensure!(
        mistakes.len() < bootstrap.len(),
        "{}. This node did not join, and no data changed",
        mistakes.join(". ")
    );
    Ok(mistakes)
}

/// Looks for the cluster of which this node was a member, until it answers. Never founds a cluster.
pub(crate) async fn find_cluster_again(
    network: &Network,
    addrs: &[String],
    start: &Start,
) -> Result<Introduction, JoinError> {
    for round in 0_u32.. {
        match ask_round(network, addrs).await? {
            Round::Found(introduction, _) => return Ok(introduction),
            Round::Nobody(_) if round.is_multiple_of(20) => {
                tracing::warn!(?addrs, "no member of the cluster has answered yet; this node retries");
            }
            Round::Nobody(_) => {}
        }
        start.waits_for(Wait::Members);
        tokio::time::sleep(ROUND_PAUSE).await;
    }
    Err(JoinError::BadAddress(String::new()))
}

/// Checks once, within [`CHECK_MAX`], that the bootstrap peers of a member are of its cluster. Returns the
/// introduction of the first peer that answered.
pub(crate) async fn check_cluster(
    network: &Network,
    bootstrap: &[String],
    state: &ClusterState,
) -> Result<Option<Introduction>, JoinError> {
    let own = state.cluster_id;
    match tokio::time::timeout(CHECK_MAX, ask_round(network, bootstrap)).await {
        Ok(Ok(Round::Found(introduction, addr))) if introduction.cluster_id != own => {
            let is_smaller = introduction.members.len() < state.members.len();
            // The empty node may have a new IP address behind its name. Its cluster lacks the other listed
            // nodes.
            if is_smaller
                && (shares_address(state, &introduction.members)
                    || introduction.members.len() < bootstrap.len())
            {
                tracing::warn!(
                    addr,
                    "a node at the address of a member has created another cluster, probably after the loss \
                     of its disk; this node ignores it"
                );
                return Ok(None);
            }
            if introduction.members.len() > state.members.len()
                && shares_address(state, &introduction.members)
            {
                tracing::error!("{}", founded_by_mistake(&addr, introduction.cluster_id));
            }
            Err(JoinError::OtherCluster { own, addr, other: introduction.cluster_id })
        }
        Ok(Ok(Round::Found(introduction, _))) => Ok(Some(introduction)),
        Ok(Err(error)) => Err(error),
        // The node dials them as long as it runs: see `bootstrap`.
        Ok(Ok(Round::Nobody(_))) | Err(_) => Ok(None),
    }
}

/// Returns whether one of these nodes of another cluster has an address of a member.
pub(super) fn shares_address(state: &ClusterState, others: &[(NodeId, Vec<String>)]) -> bool {
    let mut own = state.members.values().flat_map(|member| &member.announcement.peer_addrs);
    own.any(|addr| others.iter().any(|(_, addrs)| addrs.contains(addr)))
}

/// Returns whether this state was founded by mistake beside the cluster of a bootstrap peer, with these
/// members. A cluster that knows the peer's address, or has ever lost a member, may be the real one.
pub(super) fn is_second_cluster(
    state: &ClusterState,
    peer: NodeId,
    members: &[(NodeId, Vec<String>)],
) -> bool {
    let of_peer = Vec::from_iter(members.iter().filter(|(node, _)| *node == peer).cloned());
    let is_young = state.removed.is_empty() && (1..members.len()).contains(&state.members.len());
    is_young
        && !shares_address(state, &of_peer)
        && (state.members.len() == 1 || shares_address(state, members))
}

/// Returns the cause and the remedy for a node whose bootstrap peer at `addr` is of the real cluster.
pub(super) fn founded_by_mistake(addr: &str, real: ClusterId) -> String {
    format!(
        "this node is of a second cluster, which was created while the nodes of cluster {real} were down; \
         one of them runs at {addr}. This node stops, and keeps its files with the writes that it has taken. \
         Move its data directory away and start it with `--bootstrap {addr}`: it then joins that cluster. To \
         keep both clusters, give this node another --peer-listen"
    )
}

/// Asks a connected peer for its cluster; `None` if it has none, or does not answer.
pub(super) async fn introduction_of(peers: &Peers, peer: NodeId) -> Option<Introduction> {
    match ask(peers, peer, &Envelope::without_state(ControlRequest::Hello), HELLO_TIMEOUT).await.ok()? {
        ControlAnswer::Hello { cluster_id, coordinator, members } => {
            Some(Introduction { cluster_id: cluster_id?, coordinator, members })
        }
        _ => None,
    }
}

/// Returns the peer address of one of these members, as an operator writes it.
pub(super) fn address_of(node: NodeId, members: &[(NodeId, Vec<String>)]) -> String {
    let addr = members.iter().find(|(id, _)| *id == node).and_then(|(_, addrs)| peer_address_among(addrs));
    addr.unwrap_or_else(|| "HOST:PEER_PORT".to_owned())
}

/// Result of asking one bootstrap peer.
enum Asked {
    Found(Introduction),
    Nobody(Peer),
}

/// Asks all bootstrap peers at once. The first one in the list that introduces itself counts. Once a peer
/// has, the others have [`GRACE`].
async fn ask_round(network: &Network, bootstrap: &[String]) -> Result<Round, JoinError> {
    let asking =
        bootstrap.iter().enumerate().map(|(i, addr)| async move { (i, ask_one(network, addr).await) });
    let mut asking: FuturesUnordered<_> = asking.collect();
    let mut answers: BTreeMap<usize, Result<Asked, JoinError>> = BTreeMap::new();
    while let Some((i, answer)) = asking.next().await {
        let found = matches!(answer, Ok(Asked::Found(_)));
        answers.insert(i, answer);
        if found {
            break;
        }
    }
    let rest = async {
        while let Some((i, answer)) = asking.next().await {
            answers.insert(i, answer);
        }
    };
    // Later answers do not count.
    let _ = tokio::time::timeout(GRACE, rest).await;
    let mut peers = Vec::new();
    for (i, answer) in answers {
        match answer? {
            Asked::Found(introduction) => {
                return Ok(Round::Found(introduction, bootstrap.get(i).cloned().unwrap_or_default()));
            }
            Asked::Nobody(peer) => peers.push(peer),
        }
    }
    Ok(Round::Nobody(peers))
}

/// Result of [`greet`].
pub(crate) enum Greeted {
    /// A node admitted the connection; with its cluster, if it has one.
    Node(Option<Introduction>),
    /// No node answered at the address.
    Nobody,
}

/// Dials one address, and asks the node there for its cluster.
pub(crate) async fn greet(network: &Network, addr: &str) -> Result<Greeted, JoinError> {
    Ok(match ask_one(network, addr).await? {
        Asked::Found(introduction) => Greeted::Node(Some(introduction)),
        Asked::Nobody(Peer::Absent | Peer::Silent) => Greeted::Nobody,
        Asked::Nobody(Peer::Itself | Peer::Claims(_) | Peer::Waits(_)) => Greeted::Node(None),
    })
}

async fn ask_one(network: &Network, addr: &str) -> Result<Asked, JoinError> {
    let peer = match network.dial(addr).await {
        Ok(peer) => peer,
        Err(DialError::Itself) => return Ok(Asked::Nobody(Peer::Itself)),
        Err(DialError::SecretRefused) => return Err(JoinError::SecretRefused(addr.to_owned())),
        Err(DialError::BadAddress) => return Err(JoinError::BadAddress(addr.to_owned())),
        Err(DialError::Unreachable(reason)) => {
            tracing::debug!(addr, reason, "a bootstrap peer did not answer");
            let is_silent = SILENCE.iter().any(|word| reason.to_lowercase().contains(word));
            return Ok(Asked::Nobody(if is_silent { Peer::Silent } else { Peer::Absent }));
        }
    };
    let peers = network.peers();
    let put = async |question| ask(&peers, peer, &Envelope::without_state(question), HELLO_TIMEOUT).await;
    Ok(match put(ControlRequest::Hello).await {
        Ok(ControlAnswer::Hello { cluster_id: Some(cluster_id), coordinator, members }) => {
            Asked::Found(Introduction { cluster_id, coordinator, members })
        }
        Ok(ControlAnswer::Hello { coordinator, .. }) => {
            Asked::Nobody(coordinator.map_or(Peer::Waits(peer), Peer::Claims))
        }
        other => {
            tracing::debug!(addr, ?other, "the bootstrap peer did not introduce itself");
            Asked::Nobody(Peer::Silent)
        }
    })
}
