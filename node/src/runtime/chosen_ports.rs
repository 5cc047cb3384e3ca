//! The ports of a new node that joins a cluster and names none: the first free ones of 7900, 7910, 7920...
//!
//! Invariant: the node never takes a port of a member, because it would replace that member, or keep it from
//! starting. A member that is down has free ports, so the node asks its cluster before it opens any.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::Context as _;
use caskade_base::durable;
use caskade_base::id::NodeId;
use caskade_base::identity::ClusterSecret;
use caskade_cluster::net::{Network, try_bind};
use caskade_config::{PORTS_FILE, Settings};
use tokio::net::TcpListener;

use super::listener::listen;
use super::wiring::temporary_network;
use crate::lifecycle::Refusal;
use crate::member::join::{self, Introduction};
use crate::member::{rejoin_as_new, store};

/// Distance between the ports of two nodes on one machine, as in the playground: 7900, 7910, 7920.
pub(super) const PORT_STEP: u16 = 10;
/// Largest distance from the default ports. It stays below the ports of outgoing connections.
const DISTANCE_MAX: u16 = 20_000;

/// Returns whether the node chooses its ports at this start. Blocks.
pub(crate) fn are_to_choose(settings: &Settings) -> bool {
    let begins_again = || settings.join_afresh && rejoin_as_new::was_removed(&settings.data_dir);
    settings.may_choose_ports() && (store::cluster_of(&settings.data_dir).is_none() || begins_again())
}

/// Waits until a bootstrap peer answers, and chooses the ports. Returns the settings with them, and the open
/// port for clients, which keeps a node that starts at the same moment from making the same choice.
///
/// # Errors
/// The bootstrap peers reject this node, or no port is free.
pub(crate) async fn choose(
    settings: &Settings,
    secret: Option<ClusterSecret>,
) -> anyhow::Result<(Settings, TcpListener)> {
    let network: Network = temporary_network(secret).await?;
    let usual: SocketAddr = Settings::default().peer_listen;
    let in_use: anyhow::Result<Vec<String>> =
        join::addresses_in_use(&network, &settings.bootstrap, usual).await;
    network.peers().shutdown().await;
    let mut reserved: Vec<u16> = in_use?.iter().flat_map(|addr| ports_in(addr)).collect();
    let named = settings.addresses().into_iter().filter(|(key, _)| settings.is_explicit(key));
    reserved.extend(named.map(|(_, address)| address.port()));

    let distances = (0..=DISTANCE_MAX).step_by(PORT_STEP.into());
    let (chosen, clients): (Settings, TcpListener) = distances
        .map(|distance| settings.with_chosen_ports(|port| port + distance))
        .find_map(|candidate| open(&candidate, &reserved).map(|clients| (candidate, clients)))
        .context("cannot open any port on 127.0.0.1; nothing was changed; give --listen and --peer-listen")?;
    tracing::info!(
        listen = %chosen.listen,
        peer_listen = %chosen.peer_listen,
        http_listen = %chosen.http_listen,
        "this node has chosen its ports"
    );
    Ok((chosen, clients))
}

/// Returns the port numbers in `HOST:PORT` or a multiaddr.
pub(super) fn ports_in(addr: &str) -> impl Iterator<Item = u16> {
    addr.split([':', '/']).filter_map(|part| part.parse().ok())
}

/// Opens the port for clients, if all chosen ports are free and none is reserved.
fn open(candidate: &Settings, reserved: &[u16]) -> Option<TcpListener> {
    let chosen: Vec<(&str, SocketAddr)> = candidate.chosen_addresses();
    if chosen.iter().any(|(_, address)| reserved.contains(&address.port())) {
        return None;
    }
    // First, because a probe of the other ports would disturb the node that has just chosen them.
    let clients: TcpListener = listen(candidate.listen, candidate).ok()?;
    chosen.iter().all(|(key, address)| *key == "listen" || try_bind(*address).is_ok()).then_some(clients)
}

/// Writes the chosen ports into the data directory of a node that is about to join. Blocks.
///
/// # Errors
/// The file cannot be written, or a member has the chosen address by now. The latter happens to a node that
/// learns of its removal only during this start, or that has waited for a new cluster and met an old one.
pub(super) fn keep(
    settings: &Settings,
    (own, own_addrs): (NodeId, &[String]),
    cluster: &Introduction,
) -> anyhow::Result<()> {
    if !settings.has_chosen("peer_listen") {
        return Ok(());
    }
    let others = cluster.members.iter().filter(|(node, _)| *node != own);
    if others.flat_map(|(_, addrs)| addrs).any(|addr| own_addrs.contains(addr)) {
        let cause: String = format!("a member has {}, which this node had chosen", settings.peer_listen);
        return Err(match are_to_choose(settings) {
            true => Refusal::Restart(cause),
            false => Refusal::Final(format!("{cause}; nothing was changed; give --listen and --peer-listen")),
        }
        .into());
    }
    let path: PathBuf = settings.data_dir.join(PORTS_FILE);
    durable::replace(&path, settings.ports_file_text().as_bytes())
        .with_context(|| format!("cannot write {}; this node did not join", path.display()))?;
    Ok(())
}
