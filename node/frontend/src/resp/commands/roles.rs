//! The role that a node reports to a connection, in ROLE, INFO and HELLO. Every node takes writes in any
//! role.

use std::net::IpAddr;
use std::sync::Arc;

use super::context::{Context, Handled, Reply};
use super::sentinel::{Described, STACK_EXCHANGE, listed_names};
use crate::node::ClientPlace;
use crate::resp::parser::Args;
use crate::resp::state::ServerState;

/// Returns the master of which this node is a replica for a host, by the setting `single_master`.
pub(super) fn chosen_master(
    server: &Arc<ServerState>,
    host: IpAddr,
    local: Option<IpAddr>,
) -> Option<ClientPlace> {
    if !server.front_end.configured.borrow().node.single_master {
        return None;
    }
    let cluster = Described::to_host(server, host, local).within_reach();
    // A client that this node's sentinel has sent here rejects a replica, and reaches no other node.
    let is_referred = server.referrals.has(host);
    let named = cluster.master(b"").filter(|named| is_referred && Some(named.id) == cluster.candidates.own);
    // The others choose a new master while this node is cut off.
    match named.or_else(|| cluster.candidates.single_master()) {
        Some(master) if Some(master.id) != cluster.candidates.own => Some(master.place.clone()),
        Some(_) if cluster.serves() => None,
        _ => Some(ClientPlace::default()),
    }
}

/// Notes the role that a connection has asked for and got.
pub(super) fn note_reported(context: &Context<'_>, is_replica: bool) {
    context.client.registered.show(|shown| shown.sees_replica = Some(is_replica));
}

/// Returns the master of which this node is a replica for a connection. Without the setting, that is a guess:
/// its host has just asked for replicas, and has other masters. Such clients reject a node that is a master.
pub(super) fn followed_master(context: &Context<'_>) -> Option<ClientPlace> {
    let client = &context.client;
    let is_reader = context.server.referrals.is_reader(client.peer.ip(), client.registered.since)
        && !client.library.starts_with(STACK_EXCHANGE);
    chosen_master(context.server, client.peer.ip(), client.local).or_else(|| {
        let cluster = is_reader.then(|| Described::to(context).within_reach())?;
        cluster.candidates.own.filter(|own| !cluster.is_any_master(*own))?;
        cluster.master(b"").map(|master| master.place.clone())
    })
}

/// `ROLE`
pub(super) fn role(context: &mut Context<'_>, _args: Args<'_>) -> Handled {
    if context.client.is_of_sentinel {
        let settings = Arc::clone(&context.server.front_end.configured.borrow().node);
        let names = listed_names(&settings.sentinel_master, &Described::to(context).candidates);
        context.to.array(2);
        context.to.bulk(b"sentinel");
        context.to.array(names.len());
        names.iter().for_each(|name| context.to.bulk(name));
    } else if let Some(master) = followed_master(context) {
        note_reported(context, true);
        context.to.array(5);
        context.to.bulk(b"slave");
        context.to.bulk(master.host().as_bytes());
        context.to.integer(master.port.into());
        context.to.bulk(b"connected");
        context.to.integer(0);
    } else {
        note_reported(context, false);
        context.to.array(3);
        context.to.bulk(b"master");
        context.to.integer(0);
        context.to.array(0);
    }
    Ok(Reply::Written)
}

/// Returns the section of INFO that only a sentinel has.
pub(super) fn sentinel_section(context: &Context<'_>) -> String {
    let cluster = Described::to(context).within_reach();
    let names = listed_names(&cluster.usual, &cluster.candidates);
    let status = if cluster.serves() { "ok" } else { "odown" };
    let mut text = format!("# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:0\r\n", names.len());
    for (number, name) in names.iter().enumerate() {
        let address = cluster.master(name).map(|master| master.place.in_redis_form()).unwrap_or_default();
        text.push_str(&format!(
            "master{number}:name={},status={status},address={address},slaves={},sentinels={}\r\n",
            String::from_utf8_lossy(name),
            cluster.replicas(name).len(),
            cluster.candidates.nodes.len()
        ));
    }
    text
}
