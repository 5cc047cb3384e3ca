//! Refuses the start beside running nodes whose peer protocol this build no longer supports.
//!
//! Such a cluster is upgraded after a stop of all nodes. The check precedes every change of a file, so the
//! former program can still start on the directory.

use caskade_base::identity::ClusterSecret;
use caskade_cluster::net::Network;
use caskade_cluster::state::protocol::UPGRADE_WAYS;
use caskade_cluster::topology::last_state;
use caskade_config::Settings;
use futures::future::join_all;
use tokio::time::timeout;

use super::wiring::temporary_network;
use crate::control::{ControlRequest, Envelope, ask};
use crate::lifecycle::Refusal;
use crate::member::original::ANSWER_TIMEOUT;

/// Checks that no other member of a directory of an old release still runs its former program.
///
/// # Errors
/// A [`Refusal`] that names such a node, and both ways to upgrade.
pub(super) async fn check(settings: &Settings, secret: Option<ClusterSecret>) -> anyhow::Result<()> {
    // The opening of the log reports why it cannot be read.
    let stored = last_state(&settings.data_dir.join("topology")).ok();
    let Some(state) = stored.filter(|state| state.is_of_old_release()) else { return Ok(()) };
    let registered = state.members.values().flat_map(|member| &member.announcement.peer_addrs);
    let network = temporary_network(secret).await?;
    let asking = registered.chain(&settings.bootstrap).map(|addr| old_node_at(&network, addr));
    let old = join_all(asking).await.into_iter().flatten().next();
    network.peers().shutdown().await;
    let Some(addr) = old else { return Ok(()) };
    let used = state.protocol_version;
    Err(Refusal::Final(format!(
        "the cluster uses version {used} of the peer protocol, which this build no longer supports, and its \
         node at {addr} runs an older program. This node does not start. No file was changed. {UPGRADE_WAYS}"
    ))
    .into())
}

/// Returns `addr` if the node there answers what all releases know, but not what only newer ones do.
async fn old_node_at<'a>(network: &Network, addr: &'a str) -> Option<&'a str> {
    let peer = timeout(ANSWER_TIMEOUT, network.dial(addr)).await.ok()?.ok()?;
    let peers = network.peers();
    let answers =
        async |question| ask(&peers, peer, &Envelope::without_state(question), ANSWER_TIMEOUT).await.is_ok();
    // A new node that begins to answer between two questions must not count as old.
    let is_old = answers(ControlRequest::Compare).await
        && !answers(ControlRequest::Upgraded).await
        && answers(ControlRequest::Compare).await
        && !answers(ControlRequest::Upgraded).await;
    is_old.then_some(addr)
}
