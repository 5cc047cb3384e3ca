//! Finds the hosts that cannot reach the master which this node names, as behind a tunnel or a firewall.
//!
//! Such a host asks again although it has never connected to that master. It is then *stranded*, and this
//! node names itself. A master that is silent, or has restarted since the referral, proves nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caskade_base::host::instant;
use caskade_base::id::NodeId;
use caskade_data::FrontEnds;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

/// Hosts that a node remembers. Further ones count as able to reach all nodes.
const HOSTS_MAX: usize = 10_000;
/// Time that a host gets to connect. The connections of a starting program all ask at once.
const CONNECT_TIME: Duration = Duration::from_millis(250);
const POLL_PAUSE: Duration = Duration::from_millis(25);
/// Time for which a client waits for the answers of other nodes.
pub(super) const PEERS_TIMEOUT: Duration = Duration::from_millis(300);

/// The hosts that have connected to this node, and those that it has sent elsewhere.
#[derive(Debug)]
pub(in crate::resp) struct Arrivals {
    since: Instant,
    connected: Mutex<BTreeSet<IpAddr>>,
    referred: Mutex<BTreeMap<IpAddr, Referred>>,
}

/// The other nodes that this one has last named to a host.
#[derive(Clone, Debug)]
struct Referred {
    nodes: BTreeSet<NodeId>,
    at: Instant,
    has_arrived: bool,
    is_stranded: bool,
}

impl Default for Arrivals {
    fn default() -> Self {
        Self { since: instant(), connected: Mutex::default(), referred: Mutex::default() }
    }
}

impl Arrivals {
    pub(in crate::resp) fn note_connection(&self, host: IpAddr) {
        let mut connected = self.connected.lock();
        if connected.len() < HOSTS_MAX {
            connected.insert(host.to_canonical());
        }
    }

    pub(super) fn is_stranded(&self, host: IpAddr) -> bool {
        self.referred.lock().get(&host).is_some_and(|it| it.is_stranded)
    }

    /// Returns whether a host has connected, unless this node is younger than its referral.
    pub(super) fn has_connected(&self, host: &[u8], age_ms: &[u8]) -> Option<bool> {
        let host: IpAddr = str::from_utf8(host).ok()?.parse().ok()?;
        let age = Duration::from_millis(str::from_utf8(age_ms).ok()?.parse().ok()?);
        let connected = self.connected.lock();
        let has_connected = connected.len() >= HOSTS_MAX || connected.contains(&host.to_canonical());
        (has_connected || instant().saturating_duration_since(self.since) >= age).then_some(has_connected)
    }

    /// Notes a referral. Returns the earlier one if the host may have failed to follow it.
    fn refer(&self, host: IpAddr, nodes: BTreeSet<NodeId>) -> Option<Referred> {
        let mut referred = self.referred.lock();
        match referred.get(&host) {
            Some(earlier) if earlier.is_stranded => return Some(Referred { nodes, ..*earlier }),
            Some(earlier) if nodes.is_subset(&earlier.nodes) => {
                return (!earlier.has_arrived).then(|| earlier.clone());
            }
            None if referred.len() >= HOSTS_MAX => return None,
            _ => {}
        }
        referred.insert(host, Referred { nodes, at: instant(), has_arrived: false, is_stranded: false });
        None
    }
}

/// Notes that a host is about to be referred to these other nodes, and finds out whether it is stranded.
pub(super) async fn check(
    arrivals: &Arrivals,
    front_ends: &FrontEnds,
    host: IpAddr,
    nodes: BTreeSet<NodeId>,
) {
    if nodes.is_empty() {
        return;
    }
    let Some(earlier) = arrivals.refer(host, nodes) else { return };
    loop {
        let age = instant().saturating_duration_since(earlier.at);
        let words = ["connected".to_owned(), host.to_string(), age.as_millis().to_string()];
        let words = words.into_iter().chain(earlier.nodes.iter().map(NodeId::to_string)).map(Bytes::from);
        let answers =
            timeout(PEERS_TIMEOUT, front_ends.ask(words.collect())).await.unwrap_or_default().concat();
        let has_arrived = answers.iter().any(|answer| answer == "true");
        if !has_arrived && answers.len() < earlier.nodes.len() {
            // The next question can then be decided, even by a master that has restarted.
            arrivals.referred.lock().insert(host, Referred { at: instant(), ..earlier });
            return;
        }
        if has_arrived || earlier.is_stranded || age >= CONNECT_TIME {
            if !has_arrived && !earlier.is_stranded {
                tracing::info!(%host, "a Sentinel client has missed its master; this node names itself");
            }
            arrivals
                .referred
                .lock()
                .insert(host, Referred { has_arrived, is_stranded: !has_arrived, ..earlier });
            return;
        }
        sleep(POLL_PAUSE).await;
    }
}
