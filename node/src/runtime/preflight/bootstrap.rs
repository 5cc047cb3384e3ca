//! The bootstrap addresses of a node: whether they are peer ports, and of nodes that would admit it.
//!
//! The node's own key may not exist yet, so a temporary network with a random key dials them. It listens
//! nowhere, and so takes no part in the choice of a founder.

use std::time::Duration;

use caskade_api::doctor::Severity;
use caskade_base::id::ClusterId;
use caskade_base::identity::ClusterSecret;
use caskade_cluster::net::{Network, socket_addrs};
use caskade_config::Settings;
use futures::StreamExt as _;
use futures::stream::FuturesOrdered;

use super::local::Local;
use super::obstacle::{Fix, Obstacle};
use super::ports::Port;
use crate::member::client_port::{self, ClientPort};
use crate::member::join::{self, Introduction, JoinError};
use crate::member::{rejoin_as_new, store};
use crate::runtime::secret::user_file;
use crate::runtime::wiring::temporary_network;

/// Longest delay of a start that has no other obstacle. The search for the cluster checks slower addresses.
const SURVEY_MAX: Duration = Duration::from_secs(2);
/// Time after which a dial may have reached a port for clients.
const SLOW_DIAL: Duration = Duration::from_millis(500);

/// The peer that a bootstrap address was meant to name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Meant {
    /// The node with this peer address.
    Other(String),
    /// This node, at this address.
    Itself(String),
    /// This node; the address was one of its ports for clients.
    OwnClientPort,
    /// A node that did not reveal its peer address.
    Unknown,
}

/// Result of dialing the bootstrap addresses.
pub(super) struct Survey {
    pub(super) obstacles: Vec<Obstacle>,
    /// One for each address, in their order.
    pub(super) peers: Vec<Meant>,
    /// The peer addresses of all members of the cluster that answered, also of those that are down.
    pub(super) member_addrs: Vec<String>,
}

/// Result of dialing one address.
struct Dialed {
    meant: Meant,
    /// The obstacle, if the address is a port for clients.
    mistake: Option<Obstacle>,
    /// The cluster of the peer that was meant; `None` if none answered.
    cluster: Result<Option<Introduction>, JoinError>,
}

/// Dials the bootstrap addresses of a new node, or of any node whose start `fails` already.
pub(super) async fn survey(settings: &Settings, local: &Local, fails: bool) -> Survey {
    let own_cluster = cluster_of(settings, &local.obstacles);
    // A member starts without its bootstrap peers, and must not wait for them.
    if settings.bootstrap.is_empty() || (own_cluster.is_some() && !fails) {
        return Survey::unchecked(settings);
    }
    // If only the second file is wrong, a dial without any secret would look like an intruder's.
    let main_secret = |()| {
        ClusterSecret::load(
            settings.cluster_second_secret_file.as_ref().and(settings.cluster_secret_file.as_deref())?,
        )
        .ok()
    };
    let Ok(network) = temporary_network(local.secret.clone().unwrap_or_else(main_secret)).await else {
        return Survey::unchecked(settings);
    };
    let dialing = dial_all(&network, settings, local, own_cluster.as_deref());
    let survey = if fails { Ok(dialing.await) } else { tokio::time::timeout(SURVEY_MAX, dialing).await };
    network.peers().shutdown().await;
    survey.unwrap_or_else(|_| Survey::unchecked(settings))
}

impl Survey {
    fn unchecked(settings: &Settings) -> Self {
        let peers = settings.bootstrap.iter().cloned().map(Meant::Other).collect();
        Self { obstacles: Vec::new(), peers, member_addrs: Vec::new() }
    }
}

/// Returns the cluster to which the node would return; `None` for a new node.
pub(super) fn cluster_of(settings: &Settings, obstacles: &[Obstacle]) -> Option<String> {
    let gets_empty_directory = obstacles.iter().any(|obstacle| matches!(obstacle.fix, Fix::DataDir));
    let begins_again = settings.join_afresh && rejoin_as_new::was_removed(&settings.data_dir);
    if gets_empty_directory || begins_again { None } else { store::cluster_of(&settings.data_dir) }
}

/// Judges the addresses as the search for the cluster does: the first one that leads to a cluster counts.
async fn dial_all(network: &Network, settings: &Settings, local: &Local, own: Option<&str>) -> Survey {
    let mut survey = Survey::unchecked(settings);
    let mut mistakes = Vec::new();
    let dials = settings.bootstrap.iter().map(|addr| dial(network, settings, local, addr));
    let mut dials: FuturesOrdered<_> = dials.collect();
    for (addr, meant) in settings.bootstrap.iter().zip(&mut survey.peers) {
        let Some(dialed) = dials.next().await else { break };
        let is_right = dialed.mistake.is_none();
        *meant = dialed.meant;
        mistakes.extend(dialed.mistake);
        match dialed.cluster {
            Err(JoinError::SecretRefused(peer)) if local.secret.is_ok() => {
                let mut obstacle = other_secret(settings, &peer);
                if !is_right {
                    // The search never reaches the node behind a port for clients.
                    obstacle.finding.severity = Severity::Warning;
                }
                survey.obstacles.push(obstacle);
            }
            Ok(Some(Introduction { cluster_id: theirs, members, .. })) => {
                survey.member_addrs.extend(members.into_iter().flat_map(|(_, addrs)| addrs));
                let own = own.filter(|own| *own != theirs.to_string());
                survey.obstacles.extend(own.map(|own| other_cluster(settings, own, addr, theirs)));
                if is_right {
                    break;
                }
            }
            Ok(None) | Err(_) => {}
        }
    }
    // One right address is enough, even if its node does not run yet.
    if mistakes.len() < survey.peers.len() {
        mistakes.iter_mut().for_each(|mistake| mistake.finding.severity = Severity::Warning);
    }
    survey.obstacles.splice(..0, mistakes);
    survey
}

async fn dial(network: &Network, settings: &Settings, local: &Local, addr: &str) -> Dialed {
    let targets = socket_addrs(addr).await;
    let mut reached = Port::all(settings);
    reached.retain(|port| targets.iter().any(|target| port.is_reached_at(*target)));
    let is_own_peer_port = reached.iter().any(|port| port.is_for_peers());
    // A port that is taken belongs to another program, whatever the settings of this node are.
    let is_taken =
        |port: &Port| local.obstacles.iter().any(|it| matches!(it.fix, Fix::Port(p) if p == *port));
    if let Some(port) = reached.iter().find(|port| !is_own_peer_port && !is_taken(port)) {
        let cause = format!("{addr} is this node's own port for clients ({}), not for peers", port.key);
        let remedy = "give --bootstrap the --peer-listen of a node, and give each node its own ports";
        let mistake = Obstacle::error("bootstrap", cause, remedy, Fix::Bootstrap);
        return Dialed { meant: Meant::OwnClientPort, mistake: Some(mistake), cluster: Ok(None) };
    }
    let as_given = |cluster| Dialed { meant: Meant::Other(addr.to_owned()), mistake: None, cluster };
    match greet(network, addr).await {
        Ok(join::Greeted::Node(cluster)) => as_given(Ok(cluster)),
        Err(error) => as_given(Err(error)),
        Ok(join::Greeted::Nobody) => match client_port::recognize(addr).await {
            Some(port) => behind_client_port(network, port).await,
            None if is_own_peer_port => {
                Dialed { meant: Meant::Itself(addr.to_owned()), ..as_given(Ok(None)) }
            }
            None => as_given(Ok(None)),
        },
    }
}

/// Greets an address. A dial takes a short error of a port for clients for the beginning of a longer message,
/// and waits until its time limit; this returns earlier.
async fn greet(network: &Network, addr: &str) -> Result<join::Greeted, JoinError> {
    let is_for_clients = async {
        tokio::time::sleep(SLOW_DIAL).await;
        client_port::rejects_dial(addr).await
    };
    tokio::select! {
        greeted = join::greet(network, addr) => greeted,
        true = is_for_clients => Ok(join::Greeted::Nobody),
    }
}

/// Dials the node that owns a port for clients, so that the proposed command line meets no further obstacle.
async fn behind_client_port(network: &Network, port: ClientPort) -> Dialed {
    let mistake = |fix| Some(Obstacle::error("bootstrap", port.cause(), &port.remedy(), fix));
    let Some(peer) = &port.peer_addr else {
        return Dialed { meant: Meant::Unknown, mistake: mistake(Fix::ByHand), cluster: Ok(None) };
    };
    let cluster = join::greet(network, peer).await.map(|greeted| match greeted {
        join::Greeted::Node(cluster) => cluster,
        join::Greeted::Nobody => None,
    });
    Dialed { meant: Meant::Other(peer.clone()), mistake: mistake(Fix::Bootstrap), cluster }
}

fn other_secret(settings: &Settings, peer: &str) -> Obstacle {
    let cause = format!("the node at {peer} and this node do not have the same cluster secret");
    let remedy = match (&settings.cluster_secret_file, user_file()) {
        (None, Some(own)) => format!(
            "add --cluster-secret-file with a copy of that node's file; without the flag a node has the \
             secret of its user, here {}",
            own.display()
        ),
        _ => "give both the same --cluster-secret-file".to_owned(),
    };
    Obstacle::error("cluster-secret", cause, &remedy, Fix::ByHand)
}

fn other_cluster(settings: &Settings, own: &str, addr: &str, theirs: ClusterId) -> Obstacle {
    let cause = format!(
        "the data directory {} belongs to cluster {own}, but the node at {addr} is of cluster {theirs}",
        settings.data_dir.display()
    );
    let remedy = "correct --bootstrap, or join that cluster as a new node with an empty --data-dir";
    Obstacle::error("data-dir", cause, remedy, Fix::DataDir)
}
