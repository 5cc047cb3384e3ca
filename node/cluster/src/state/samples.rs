//! Nodes for the tests of all crates of the node, and states for those of this one.

#[cfg(test)]
mod states;

#[cfg(test)]
pub(super) use self::states::*;
use caskade_base::id::{Incarnation, NodeId};

use super::{Announcement, StoreCondition};

/// Returns the node with this number.
pub fn node(number: u8) -> NodeId {
    NodeId::from_bytes([number; 32])
}

/// Returns the announcement of the node with this number.
pub fn announcement(number: u8, incarnation: Incarnation) -> Announcement {
    Announcement {
        node: node(number),
        incarnation,
        peer_addrs: vec![format!("/ip4/127.0.0.1/tcp/{number}")],
        client_addr: format!("127.0.0.1:{number}"),
        zone: String::new(),
        weight: 100,
        weight_given: true,
        build: "0.1.0".to_owned(),
        protocol: 1,
        protocol_min: 1,
        store: StoreCondition::Whole,
    }
}
