//! The announcement that a node makes of each of its starts.

use caskade_base::id::{Incarnation, NodeId};
use caskade_cluster::state::names::build_with_name;
use caskade_cluster::state::{Announcement, StoreCondition};
use caskade_config::Settings;

use crate::coordinator::supported_versions;

/// Version of this build.
pub const BUILD: &str = env!("CARGO_PKG_VERSION");

/// Returns the announcement of a node that other nodes reach at `peer_addrs`, and clients at `client_addr`.
pub(crate) fn announcement(
    settings: &Settings,
    (node, incarnation): (NodeId, Incarnation),
    (client_addr, peer_addrs): (&str, &[String]),
    store: StoreCondition,
) -> Announcement {
    let versions = supported_versions();
    Announcement {
        node,
        incarnation,
        peer_addrs: peer_addrs.to_vec(),
        client_addr: client_addr.to_owned(),
        zone: settings.zone.clone(),
        weight: settings.weight,
        weight_given: settings.is_explicit("weight"),
        build: build_with_name(BUILD, &settings.name),
        protocol: match settings.protocol_max {
            0 => *versions.end(),
            cap => cap.min(*versions.end()),
        },
        protocol_min: *versions.start(),
        store,
    }
}
