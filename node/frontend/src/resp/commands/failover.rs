//! Moves Sentinel clients to their new master.
//!
//! Jedis and go-redis wait for `+switch-master`, so each node publishes it to those of its subscribers whose
//! master has changed. Most other clients ask whenever they connect, so a node that is cut off closes their
//! connections. A client asks on one connection, perhaps to another node, and works on others: only its host
//! links them. So the nodes report these hosts to each other.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::host::instant;
use caskade_commands::spec::flags;

use super::referrals::CUT_OFF_AFTER;
use super::roles::chosen_master;
use super::switch::announce_present;
use super::table::TABLE;
use crate::clients::Shown;
use crate::resp::state::ServerState;

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Pause between two reports of hosts to the other nodes.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// Age below which a connection may stem from a referral whose report has not reached a node that is cut off.
const UNREPORTED_WITHIN: Duration = Duration::from_secs(10);

/// Follows the lease of this node and the states of the others.
pub(in crate::resp) async fn watch(server: &Arc<ServerState>) -> ! {
    tokio::select! {
        biased;
        never = follow_lease(server) => never,
        never = follow_masters(server) => never,
        never = report_hosts(server) => never,
    }
}

async fn follow_lease(server: &Arc<ServerState>) -> ! {
    // Checks are counted, so that a process that was frozen gets the same time to renew its lease.
    let mut missed = 0_u128;
    loop {
        if server.node.leased_epoch().is_some() {
            server.referrals.note_lease();
            missed = 0;
        } else {
            missed += 1;
        }
        // One check later, so that the clients which got the last referrals have connected.
        if missed == CUT_OFF_AFTER.as_millis() / CHECK_EVERY.as_millis() + 1 {
            disconnect(server);
        }
        close_misinformed(server);
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

async fn follow_masters(server: &ServerState) -> ! {
    *server.referrals.announced.0.lock() = Some(server.node.roster());
    loop {
        match announce_present(server) {
            Some(epoch) => server.node.wait_beyond(epoch).await,
            None => tokio::time::sleep(CHECK_EVERY).await,
        }
    }
}

async fn report_hosts(server: &ServerState) -> ! {
    loop {
        let hosts = server.referrals.take_unreported().await;
        let words = std::iter::once("referred".to_owned()).chain(hosts.iter().map(IpAddr::to_string));
        let words = words.map(Bytes::from).collect();
        if !server.plane.front_ends().tell(words).await.is_empty() {
            hosts.into_iter().for_each(|host| server.referrals.note_host(host, true));
        }
        tokio::time::sleep(REPORT_EVERY).await;
    }
}

/// Closes the connections that may be those of Sentinel clients.
fn disconnect(server: &ServerState) {
    if !server.referrals.has_any() {
        return;
    }
    for client in server.clients.all() {
        let is_young = instant().saturating_duration_since(client.since) < UNREPORTED_WITHIN;
        if (is_young || server.referrals.has(client.peer.ip())) && !is_still_served(&client.shown()) {
            client.end();
        }
    }
}

/// Closes the connections that have asked for the role, and would get another one now. A sentinel of Redis
/// closes all clients of a server whose role it changes, and StackExchange.Redis asks only when it connects.
fn close_misinformed(server: &Arc<ServerState>) {
    if !server.front_end.configured.borrow().node.single_master {
        return;
    }
    let mut roles = BTreeMap::new();
    for client in server.clients.all() {
        let Some(sees_replica) = client.sees_replica() else { continue };
        let host = client.peer.ip();
        let local = client.local_ip();
        // The role depends on no other property of the host.
        let kind = (local, server.referrals.has(host), server.referrals.arrivals.is_stranded(host));
        let is_replica = *roles.entry(kind).or_insert_with(|| chosen_master(server, host, local).is_some());
        if is_replica != sees_replica && !is_still_served(&client.shown()) {
            client.end();
        }
    }
}

/// Returns whether a node serves this client in any state: a reader of stale values, or an operator.
fn is_still_served(client: &Shown) -> bool {
    client.readonly || is_of_operator(client.command)
}

/// Returns whether this is a command by which `caskctl` watches or repairs the cluster.
fn is_of_operator(command: &str) -> bool {
    command.starts_with("cask.") && TABLE.by_name(command.as_bytes()).is_some_and(|it| it.has(flags::ADMIN))
}
