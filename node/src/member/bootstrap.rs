//! A member keeps dialing its bootstrap peers in addition to the addresses it remembers: nodes are known by
//! their keys, and all of them may have moved.
//!
//! The node handles each bootstrap address separately, so that an unreachable one delays no other. It dials
//! an address while it has no lease or fails to reach a member. While the node at that address is connected,
//! it dials rarely: another node may have the address by now. A connection suffices for the topology log to
//! elect. The [`AddressBook`](super::AddressBook) keeps the addresses from the peer's introduction.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::host::Host;
use caskade_base::id::NodeId;
use caskade_base::supervise::Supervisor;
use caskade_cluster::net::{DialError, Network, Refused};

use super::Member;
use super::join::{founded_by_mistake, is_second_cluster};
use crate::control::{ControlAnswer, ControlRequest, Envelope, ask};
use crate::lifecycle::Refusal;

/// Pause before an address is dialed again: the first pause, which doubles up to the longest without an
/// answer.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// Longest pause between two rounds of dials to the bootstrap peers.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time after which an address of a connected node is dialed again: without a lease, and with one.
const RECHECK: Duration = Duration::from_secs(5);
const RECHECK_SERVING: Duration = Duration::from_secs(60);
/// Time limit for a peer to introduce itself.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Dials bootstrap peers until the future is dropped, so that peers reach this node over the connections.
pub(crate) async fn keep_connected(network: &Network, bootstrap: &[String]) -> ! {
    // Only its clock is used.
    let host = &Host::real(Supervisor::default());
    let follow = bootstrap.iter().map(|addr| async move {
        let mut place = Place::new(addr);
        loop {
            place.dial(network, host, RECHECK).await;
            tokio::time::sleep(place.pause).await;
        }
    });
    futures::future::join_all(follow).await;
    std::future::pending().await
}

/// One bootstrap address, and the results of dialing it.
struct Place<'a> {
    addr: &'a str,
    pause: Duration,
    /// The node that last answered at the address, and the time on the monotonic clock.
    led_to: Option<(NodeId, u64)>,
    /// Time when that node introduced itself.
    met_ms: Option<u64>,
}

impl<'a> Place<'a> {
    fn new(addr: &'a str) -> Self {
        Self { addr, pause: PAUSE_MIN, led_to: None, met_ms: None }
    }

    /// Dials the address, unless it reached a connected node, or this node, less than `recheck` ago.
    async fn dial(&mut self, network: &Network, host: &Host, recheck: Duration) {
        let fresh = self.led_to.is_some_and(|(node, at_ms)| {
            !is_over(host, at_ms, recheck) && (node == network.local() || network.is_connected(node))
        });
        if fresh {
            return;
        }
        match network.dial(self.addr).await {
            Ok(node) => {
                if self.led_to.is_none_or(|(before, _)| before != node) {
                    tracing::debug!(addr = self.addr, %node, "a bootstrap peer answered");
                    self.met_ms = None;
                }
                self.led_to = Some((node, host.monotonic_ms()));
                self.pause = PAUSE_MIN;
            }
            Err(DialError::Itself) => {
                self.led_to = Some((network.local(), host.monotonic_ms()));
            }
            Err(error) => {
                self.led_to = None;
                self.pause = (2 * self.pause).min(PAUSE_MAX);
                tracing::debug!(addr = self.addr, %error, "a bootstrap peer did not answer");
            }
        }
    }
}

/// Returns whether `length` has passed since `since_ms`.
fn is_over(host: &Host, since_ms: u64, length: Duration) -> bool {
    u128::from(host.monotonic_ms().saturating_sub(since_ms)) >= length.as_millis()
}

impl Member {
    /// Dials every bootstrap address, and those of unreached members, for as long as the node runs.
    pub(crate) async fn run_bootstrap(self: Arc<Self>, network: Network) {
        let bootstrap = self.settings.bootstrap.clone();
        let follow = bootstrap.iter().map(|addr| {
            let (node, network) = (Arc::clone(&self), network.clone());
            async move {
                let mut place = Place::new(addr);
                loop {
                    node.follow(&network, &mut place).await;
                    tokio::time::sleep(place.pause).await;
                }
            }
        });
        futures::future::join(futures::future::join_all(follow), self.claim_addresses(&network)).await;
    }

    async fn follow(&self, network: &Network, place: &mut Place<'_>) {
        let serving = self.is_serving();
        // A listed node that is no member may be of the cluster that this one should have joined.
        let lacks_listed = self.topology.state().members.len() < self.settings.bootstrap.len();
        if serving && !network.misses_peers() && !lacks_listed {
            place.pause = PAUSE_MIN;
            return;
        }
        place.dial(network, &self.host, if serving { RECHECK_SERVING } else { RECHECK }).await;
        let Some((peer, _)) = place.led_to.filter(|(node, _)| *node != self.id) else { return };
        // The peer may in the meantime know of further members that this node must reach.
        let pause = match serving {
            true => RECHECK,
            // The verdict on its new address waits only briefly for a peer that knows a coordinator.
            false if self.relocation.is_open() => PAUSE_MIN,
            false => PAUSE_MAX,
        };
        if place.met_ms.is_none_or(|met_ms| is_over(&self.host, met_ms, pause)) {
            place.met_ms = self.meet(peer, place.addr).await.then(|| self.host.monotonic_ms());
            place.pause = if place.met_ms.is_some() { PAUSE_MIN } else { (2 * place.pause).min(PAUSE_MAX) };
        }
    }

    /// Asks a peer to introduce itself; returns whether it did.
    async fn meet(&self, peer: NodeId, addr: &str) -> bool {
        let hello = Envelope::without_state(ControlRequest::Hello);
        match ask(&self.peers, peer, &hello, HELLO_TIMEOUT).await {
            Ok(ControlAnswer::Hello { cluster_id: Some(theirs), members, .. })
                if theirs != self.cluster_id =>
            {
                let state = self.topology.state();
                if is_second_cluster(&state, peer, &members) {
                    self.lifecycle.refuse(Refusal::Final(founded_by_mistake(addr, theirs)));
                }
                let why = format_args!("a bootstrap peer is of cluster {theirs}");
                self.control.note_refused(Refused::OtherCluster, peer, &why);
                true
            }
            Ok(ControlAnswer::Hello { cluster_id: Some(_), coordinator, members }) => {
                if let Some(coordinator) = coordinator.filter(|node| *node != self.id) {
                    *self.coordinator_hint.lock() = Some(coordinator);
                }
                if self.topology.state().member(peer).is_some() && coordinator.is_some() {
                    self.relocation.note_listed_member();
                }
                self.addresses.learn(peer, members);
                true
            }
            other => {
                tracing::debug!(%peer, ?other, "a bootstrap peer did not introduce itself");
                false
            }
        }
    }
}
