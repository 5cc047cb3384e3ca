//! Keeps a node with an empty directory from founding a second cluster at the address of a member.
//!
//! Such a node may have no bootstrap peer to ask. So running members dial the addresses of the members that
//! they do not reach, and *claim* each one at which another node answers: they send a `Hello` that names
//! their cluster. A node listens for [`LISTEN`] before it founds a cluster, and founds none after a claim.
//!
//! A node that has founded one while no member could reach it stops at the first claim. It never joins by
//! itself, because that would expel a member whose directory may still exist.

use std::collections::BTreeSet;
use std::time::Duration;

use caskade_base::id::{ClusterId, NodeId};
use caskade_cluster::net::Network;
use caskade_config::Settings;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout_at};

use super::Member;
use super::join::{address_of, founded_by_mistake, introduction_of, is_second_cluster, shares_address};
use crate::control::{ControlRequest, Envelope, ask};
use crate::lifecycle::Refusal;

/// Pause between two dials of an address at which no process listens.
const ROUND: Duration = Duration::from_millis(200);
/// Time for which a node listens before it founds a cluster: a [`ROUND`], and the handshake of a busy member.
const LISTEN: Duration = Duration::from_millis(900);
/// Time limit for the answer to a claim, and time after which a claim is repeated.
const CLAIM_PAUSE: Duration = Duration::from_secs(5);
/// Maximum of the addresses that one member dials at a time. Further ones are not claimed.
const DIALED_MAX: usize = 64;

/// Returns the cluster that claims this node's address by a request, if the request is a claim.
pub(crate) fn claiming_cluster(envelope: &Envelope) -> Option<ClusterId> {
    envelope.cluster.filter(|_| matches!(envelope.question, ControlRequest::Hello))
}

/// The claims that reach a node before it has a cluster.
pub(crate) struct Claims {
    /// Time at which the node began to listen.
    since: Instant,
    /// The sender of the last claim, and its cluster.
    last: watch::Sender<Option<(NodeId, ClusterId)>>,
}

impl Default for Claims {
    fn default() -> Self {
        Self { since: Instant::now(), last: watch::Sender::default() }
    }
}

impl Claims {
    /// Records a request of a peer, if it is a claim.
    pub(crate) fn note(&self, from: NodeId, envelope: &Envelope) {
        if let Some(cluster) = claiming_cluster(envelope) {
            self.last.send_replace(Some((from, cluster)));
        }
    }

    /// Waits until the running members of a cluster have had the time to claim this node's address.
    ///
    /// # Errors
    /// One has claimed it, so the node must not found a cluster.
    pub(crate) async fn rule_out(&self, network: &Network, settings: &Settings) -> Result<(), Refusal> {
        // No cluster knows a port that the system has just chosen.
        if settings.peer_listen.port() == 0 {
            return Ok(());
        }
        let mut claims = self.last.subscribe();
        drop(timeout_at(self.since + LISTEN, claims.wait_for(Option::is_some)).await);
        let Some((member, cluster)) = *self.last.borrow() else { return Ok(()) };
        let members = introduction_of(&network.peers(), member).await.map(|it| it.members);
        let addr = address_of(member, &members.unwrap_or_default());
        let mut flags: String = format!("--bootstrap {addr}");
        if !settings.is_explicit("peer_listen") {
            // A node that chose its ports would leave the member's.
            flags.push_str(&format!(" --peer-listen {}", settings.peer_listen));
        }
        Err(Refusal::Final(format!(
            "this node has an empty data directory, and the address of a member of cluster {cluster}, which \
             runs. It creates no second cluster, and no data was changed. If the directory of that member \
             exists, give it as --data-dir. If it is lost, start this node with `{flags}`: it \
             then takes the member's place. To create a separate cluster, choose another --peer-listen"
        )))
    }
}

impl Member {
    /// Claims the addresses of the members that this node does not reach, for as long as it runs.
    pub(super) async fn claim_addresses(&self, network: &Network) -> ! {
        let mut rounds = interval(ROUND);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Each address has its own dial, because one that drops all packets must delay no other.
        let mut dialed = BTreeSet::new();
        let mut claims = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(addr) = claims.next() => {
                    dialed.remove(&addr);
                }
                _ = rounds.tick() => for addr in self.unreached_addrs(network) {
                    if dialed.len() < DIALED_MAX && dialed.insert(addr.clone()) {
                        claims.push(async move {
                            self.claim(network, &addr).await;
                            addr
                        });
                    }
                },
            }
        }
    }

    /// Returns the addresses that this node has to dial. The voters suffice while they serve.
    fn unreached_addrs(&self, network: &Network) -> Vec<String> {
        let state = self.topology.state();
        let voters = self.topology.voters();
        if voters.len() > 1 && !voters.contains(&self.id) && self.is_serving() {
            return Vec::new();
        }
        let others = state.members.iter().filter(|(node, _)| **node != self.id);
        let unreached = others.filter(|(node, _)| !network.is_connected(**node));
        unreached.flat_map(|(_, member)| member.announcement.peer_addrs.clone()).collect()
    }

    /// Dials an address, and claims it if its node is no member. Returns when the next dial is due.
    async fn claim(&self, network: &Network, addr: &str) {
        let Ok(peer) = network.dial(addr).await else { return };
        if self.topology.state().member(peer).is_none() {
            let claim =
                Envelope { cluster: Some(self.cluster_id), ..Envelope::without_state(ControlRequest::Hello) };
            if ask(&self.peers, peer, &claim, CLAIM_PAUSE).await.is_err() {
                return;
            }
        }
        let again = Instant::now() + CLAIM_PAUSE;
        while network.is_connected(peer) && Instant::now() < again {
            sleep(ROUND).await;
        }
    }

    /// Stops this node if it has founded a second cluster at an address that the first one claims.
    pub(crate) async fn give_way_to(&self, claimant: NodeId) {
        let Some(theirs) = introduction_of(&self.peers, claimant).await else { return };
        let state = self.topology.state();
        if theirs.cluster_id != self.cluster_id
            && shares_address(&state, &theirs.members)
            && is_second_cluster(&state, claimant, &theirs.members)
        {
            let addr = address_of(claimant, &theirs.members);
            self.lifecycle.refuse(Refusal::Final(founded_by_mistake(&addr, theirs.cluster_id)));
        }
    }
}
