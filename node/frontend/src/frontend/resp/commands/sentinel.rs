//! `SENTINEL`: the questions by which clients find a master.
//!
//! Every node is a sentinel, and all name the same master to a client. The name `NAME-3` asks for that of
//! database 3, where `NAME` is the setting `sentinel_master`; any other name means database 0. A node that is
//! cut off from the majority names no master. `failover` reaches the clients that do not ask again.

use bytes::Bytes;

use super::cluster::redis_id;
use super::command::run_subcommand;
use super::context::{Context, Handled, Reply};
use super::errors::unknown_command;
use crate::frontend::keyspace::masters::{Candidate, Candidates, Fitness};
use crate::frontend::resp::encoder::Encoder;
use crate::frontend::resp::parser::Args;

/// `SENTINEL subcommand ...`
pub(super) fn if_enabled(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    if !context.server.front_end.configured.borrow().node.sentinel {
        return Err(unknown_command(args));
    }
    run_subcommand(context, args)
}

pub(super) fn sentinel(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let server = context.server;
    let host = context.client.peer.ip();
    let to = &mut context.to;
    let candidates = server.keyspace.roster()(context.client.local);
    let usual = server.front_end.configured.borrow().node.sentinel_master.clone();
    let serves = server.keyspace.leased_epoch().is_some() || server.referrals.has_recent_lease();
    let flags = if serves { "master" } else { "master,s_down,o_down" };
    let refer = |name: &[u8]| {
        let master = candidates.master(host, database_of(name, &usual))?;
        server.referrals.note_host(host, Some(master.id) != candidates.own);
        Some(master)
    };
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"get-master-addr-by-name" => {
            server.referrals.note_name(args.get(2));
            match refer(args.get(2)).filter(|_| serves) {
                Some(master) => {
                    to.array(2);
                    to.bulk(master.place.host().as_bytes());
                    to.bulk(master.place.port.to_string().as_bytes());
                }
                None => to.null_array(),
            }
        }
        b"master" => {
            server.referrals.note_name(args.get(2));
            let master =
                refer(args.get(2)).ok_or("ERR this node is no member of a cluster; ask another node")?;
            describe(&candidates, master, args.get(2), flags, to);
        }
        b"masters" => {
            let names = listed_names(&usual, &candidates);
            let masters = Vec::from_iter(names.iter().filter_map(|name| Some((name, refer(name)?))));
            to.array(masters.len());
            for (name, master) in masters {
                describe(&candidates, master, name, flags, to);
            }
        }
        b"sentinels" => {
            let up = candidates.nodes.iter().filter(|node| node.fitness > Fitness::Down);
            let others = Vec::from_iter(up.filter(|node| Some(node.id) != candidates.own));
            to.array(others.len());
            for node in others {
                describe(&candidates, node, redis_id(node.id).as_bytes(), "sentinel", to);
            }
        }
        // No node is only a replica.
        _ => to.array(0),
    }
    Ok(Reply::Written)
}

/// Returns the usual name of the master, and the name of each database that is kept together.
pub(super) fn listed_names(usual: &str, candidates: &Candidates) -> Vec<Bytes> {
    let own_names = candidates.primaries.keys().map(|number| format!("{usual}-{number}"));
    std::iter::once(usual.to_owned()).chain(own_names).map(Bytes::from).collect()
}

/// Returns the number of the database that the name of a master stands for.
pub(super) fn database_of(name: &[u8], usual: &str) -> u16 {
    let number = str::from_utf8(name).ok().and_then(|name| name.strip_prefix(usual)?.strip_prefix('-'));
    number.and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Writes the fields of a node. The first of the `flags` is its role.
fn describe(cluster: &Candidates, node: &Candidate, name: &[u8], flags: &str, to: &mut Encoder<'_>) {
    let fields = [
        ("ip", node.place.host().to_owned()),
        ("port", node.place.port.to_string()),
        ("runid", redis_id(node.id)),
        ("flags", flags.to_owned()),
        ("role-reported", flags.split(',').next().unwrap_or(flags).to_owned()),
        ("config-epoch", cluster.epoch.to_string()),
        ("num-slaves", "0".to_owned()),
        ("num-other-sentinels", cluster.nodes.len().saturating_sub(1).to_string()),
        ("quorum", "1".to_owned()),
    ];
    to.map(1 + fields.len());
    to.name("name");
    to.bulk(name);
    for (field, value) in fields {
        to.name(field);
        to.bulk(value.as_bytes());
    }
}
