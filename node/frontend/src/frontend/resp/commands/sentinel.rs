//! `SENTINEL`: the questions by which clients find a master. Every node names itself, whatever the name.
//!
//! So a client that has all nodes as its sentinels turns to another one when its node dies.

use super::cluster::redis_id;
use super::context::{Context, Handled, Reply};
use crate::frontend::keyspace::{ClusterSlots, SlotNode};
use crate::frontend::resp::encoder::Encoder;
use crate::frontend::resp::parser::Args;

pub(super) fn sentinel(context: &mut Context<'_>, args: Args<'_>) -> Handled {
    let cluster = context.server.keyspace.cluster_slots(context.client.local);
    let own = cluster.nodes.iter().find(|node| node.id == cluster.node);
    let own = own.ok_or("ERR this node is no member of a cluster; ask another node")?;
    let others = Vec::from_iter(cluster.nodes.iter().filter(|node| node.up && node.id != own.id));
    let to = &mut context.to;
    match args.get(1).to_ascii_lowercase().as_slice() {
        b"get-master-addr-by-name" => {
            to.array(2);
            to.bulk(own.place.host().as_bytes());
            to.bulk(own.place.port.to_string().as_bytes());
        }
        b"master" => describe(&cluster, own, args.get(2), "master", to),
        b"masters" => {
            to.array(1);
            let name = context.server.front_end.configured.borrow().node.sentinel_master.clone();
            describe(&cluster, own, name.as_bytes(), "master", to);
        }
        b"sentinels" => {
            to.array(others.len());
            others
                .iter()
                .for_each(|node| describe(&cluster, node, redis_id(node.id).as_bytes(), "sentinel", to));
        }
        // No node is only a replica.
        _ => to.array(0),
    }
    Ok(Reply::Written)
}

fn describe(cluster: &ClusterSlots, node: &SlotNode, name: &[u8], role: &str, to: &mut Encoder<'_>) {
    let fields = [
        ("ip", node.place.host().to_owned()),
        ("port", node.place.port.to_string()),
        ("runid", redis_id(node.id)),
        ("flags", role.to_owned()),
        ("role-reported", role.to_owned()),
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
