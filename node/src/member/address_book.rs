//! The addresses of members and of nodes that want to join. Those that a node announced and others reported
//! since its registration stand before the committed ones, until it is registered under its new addresses.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use caskade_base::id::{ClusterId, Incarnation, NodeId};
use caskade_cluster::net::Peers;
use caskade_cluster::state::Announcement;
use caskade_cluster::topology::Agreement;
use caskade_frontend::node::ClientPlace;
use parking_lot::Mutex;

use super::addresses::{Known, client_place, observed_addrs};
use crate::context::Context;
use crate::control::ControlAnswer;

/// Maximum of nodes whose uncommitted addresses are kept. Further ones are not dialed until there is room.
const HEARD_ADDRS_MAX: usize = 1024;
/// Maximum of addresses kept per node: an announcement is bounded only by its message.
const ADDRS_PER_NODE_MAX: usize = 16;
/// Longest address that is kept.
const ADDR_BYTES_MAX: usize = 512;

/// Addresses of a node that are not committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct HeardAddrs {
    /// Addresses that the node itself announced.
    own: Vec<String>,
    /// Addresses at which another member knows it, or observes it.
    reported: Vec<String>,
    /// The incarnation registered when the addresses arrived; a newer one has its own addresses.
    registered: Option<Incarnation>,
}

/// Returns those of the addresses that are kept.
fn within_bounds(addrs: &[String]) -> Vec<String> {
    addrs.iter().filter(|addr| addr.len() <= ADDR_BYTES_MAX).take(ADDRS_PER_NODE_MAX).cloned().collect()
}

/// Returns the entry of a node, which is empty if the old one precedes the node's present registration.
/// Returns `None` if the table is full.
fn entry(
    heard: &mut BTreeMap<NodeId, HeardAddrs>,
    node: NodeId,
    registered: Option<Incarnation>,
) -> Option<&mut HeardAddrs> {
    if heard.len() >= HEARD_ADDRS_MAX && !heard.contains_key(&node) {
        return None;
    }
    let entry = heard.entry(node).or_default();
    if entry.registered != registered {
        *entry = HeardAddrs { registered, ..HeardAddrs::default() };
    }
    Some(entry)
}

/// Appends the addresses that are not in the list.
fn append(list: &mut Vec<String>, addrs: &[String]) {
    for addr in addrs {
        if !list.contains(addr) {
            list.push(addr.clone());
        }
    }
}

/// The addresses that a node knows: its own, the committed ones, and those it heard.
pub struct AddressBook {
    id: NodeId,
    cluster_id: ClusterId,
    peers: Peers,
    topology: Arc<dyn Agreement>,
    /// Addresses at which other nodes reach this one.
    own: Vec<String>,
    /// Addresses that are not committed: of nodes that are not members yet, and of members that have moved.
    /// At most `HEARD_ADDRS_MAX` nodes.
    heard: Mutex<BTreeMap<NodeId, HeardAddrs>>,
}

impl AddressBook {
    pub(crate) fn new(context: &Context, own: Vec<String>) -> Self {
        Self {
            id: context.id,
            cluster_id: context.cluster_id,
            peers: context.peers.clone(),
            topology: context.topology.clone(),
            own,
            heard: Mutex::default(),
        }
    }

    /// Returns the addresses at which other nodes reach this one.
    pub fn own(&self) -> &[String] {
        &self.own
    }

    /// Returns the address at which a client reaches a member; `local` is the address to which that client
    /// has connected.
    pub(crate) fn client_place(&self, announcement: &Announcement, local: Option<IpAddr>) -> ClientPlace {
        let node = announcement.node;
        let known = Known { itself: node == self.id, local, observed: self.peers.observed(node) };
        client_place(announcement, known)
    }

    /// Stores the addresses of members that `from` reported, its own and those of others.
    pub(super) fn learn(&self, from: NodeId, members: Vec<(NodeId, Vec<String>)>) {
        let state = self.topology.state();
        let mut heard = self.heard.lock();
        let mut changed = false;
        for (node, addrs) in members {
            let Some(member) = state.members.get(&node).filter(|_| node != self.id) else { continue };
            let addrs = within_bounds(&addrs);
            // Skip addresses that are committed already, unless they replace other uncommitted ones.
            if member.announcement.peer_addrs == addrs && !heard.contains_key(&node) {
                continue;
            }
            let Some(entry) = entry(&mut heard, node, Some(member.announcement.incarnation)) else {
                continue;
            };
            let place = if node == from { &mut entry.own } else { &mut entry.reported };
            changed |= *place != addrs;
            *place = addrs;
        }
        drop(heard);
        if changed {
            self.update_peers();
        }
    }

    /// Returns the addresses of members and of nodes that want to join: first those that the node announced
    /// and others reported since its registration, then the committed ones.
    fn known(&self) -> BTreeMap<NodeId, Vec<String>> {
        let state = self.topology.state();
        let registered = |node: &NodeId| Some(state.members.get(node)?.announcement.incarnation);
        let mut heard = self.heard.lock();
        heard.retain(|node, heard| heard.registered == registered(node));
        let mut known: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for (node, heard) in heard.iter() {
            let addrs = known.entry(*node).or_default();
            append(addrs, &heard.own);
            append(addrs, &heard.reported);
        }
        for (node, member) in state.members.iter() {
            append(known.entry(*node).or_default(), &member.announcement.peer_addrs);
        }
        known
    }

    /// Stores the addresses that the node received while it looked for its cluster.
    pub(crate) fn hear(&self, reported: HashMap<NodeId, Vec<String>>) {
        let state = self.topology.state();
        let reported: BTreeMap<NodeId, Vec<String>> = reported.into_iter().collect();
        let mut heard = self.heard.lock();
        for (node, addrs) in reported {
            let registered = state.members.get(&node).map(|member| member.announcement.incarnation);
            if let Some(entry) = entry(&mut heard, node, registered) {
                entry.reported = within_bounds(&addrs);
            }
        }
    }

    /// Stores the addresses that a node announces for itself, until they are committed.
    pub(crate) fn note(&self, announcement: &Announcement) {
        let state = self.topology.state();
        let registered = |node: &NodeId| Some(state.members.get(node)?.announcement.incarnation);
        let node = announcement.node;
        let noted = {
            let mut heard = self.heard.lock();
            if heard.len() >= HEARD_ADDRS_MAX {
                heard.retain(|node, heard| heard.registered == registered(node));
            }
            let entry = entry(&mut heard, node, registered(&node));
            entry.map(|entry| entry.own = within_bounds(&announcement.peer_addrs)).is_some()
        };
        if noted {
            self.update_peers();
        } else {
            tracing::debug!(%node, "an address was not stored: too many nodes want to join");
        }
    }

    /// Passes the addresses of members, and of nodes that want to join, to the network.
    pub(crate) fn update_peers(&self) {
        let mut peers = self.known();
        peers.remove(&self.id);
        self.peers.set_peers(peers.into_iter().collect());
    }

    /// Answers [`ControlRequest::Hello`](crate::control::ControlRequest::Hello).
    pub(crate) fn introduce(&self) -> ControlAnswer {
        let state = self.topology.state();
        let mut members = self.known();
        members.retain(|node, _| state.members.contains_key(node));
        for (node, addrs) in &mut members {
            // Add the observed address, which only this node may know.
            let seen = self.peers.observed(*node).map(|ip| observed_addrs(ip, addrs)).unwrap_or_default();
            append(addrs, &seen);
        }
        // This node's present addresses, even if others are registered.
        members.insert(self.id, self.own.clone());
        ControlAnswer::Hello {
            cluster_id: Some(self.cluster_id),
            coordinator: self.topology.coordinator(),
            members: members.into_iter().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u16) -> NodeId {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.to_le_bytes());
        NodeId::from_bytes(id)
    }

    #[test]
    fn addresses_of_a_bounded_number_of_nodes_are_kept_and_a_bounded_number_of_each() {
        let mut all = BTreeMap::new();
        let nodes = HEARD_ADDRS_MAX as u16;
        for number in 0..nodes {
            assert!(entry(&mut all, node(number), None).is_some());
        }
        assert!(entry(&mut all, node(nodes), None).is_none());
        assert!(entry(&mut all, node(0), None).is_some(), "a node with an entry may move");
        let mut many = vec!["x".repeat(ADDR_BYTES_MAX + 1)];
        many.extend((0..100).map(|number| number.to_string()));
        let kept = within_bounds(&many);
        assert_eq!((kept.len(), kept[0].as_str()), (ADDRS_PER_NODE_MAX, "0"));
    }

    #[test]
    fn addresses_heard_of_a_node_end_with_its_next_registration() {
        let mut all = BTreeMap::new();
        entry(&mut all, node(1), Some(7)).unwrap().reported = vec!["/dns/old/tcp/1".to_owned()];
        let kept = entry(&mut all, node(1), Some(7)).unwrap();
        assert_eq!((kept.reported.len(), kept.own.len()), (1, 0));
        assert_eq!(
            *entry(&mut all, node(1), Some(8)).unwrap(),
            HeardAddrs { registered: Some(8), ..HeardAddrs::default() }
        );
    }
}
