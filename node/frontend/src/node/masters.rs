//! The choice of the node that a client should use: its *master*, in the words of Sentinel.
//!
//! Invariants: the choice depends only on the committed state, the client's address and the nodes that the
//! client can reach, so all nodes make the same one. When a node fails or returns, no client moves between
//! two other nodes (rendezvous hashing; Thaler and Ravishankar, 1998).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use caskade_base::id::{Epoch, NodeId};
use xxhash_rust::xxh3::xxh3_64;

use super::ClientPlace;

/// Stands for all hosts if they have the same master.
const ANY_HOST: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// One committed state, as a function of the address of this node to which a client has connected.
pub type Roster = Box<dyn Fn(Option<IpAddr>) -> Candidates + Send + Sync>;

/// The nodes from which the master of a client is chosen.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    /// Epoch of the committed state.
    pub epoch: Epoch,
    /// The node that chooses; `None` if it is no member.
    pub own: Option<NodeId>,
    /// The members.
    pub nodes: Vec<Candidate>,
    /// The primary of each database that is kept together, by its number; `None` while none is up.
    pub primaries: BTreeMap<u16, Option<NodeId>>,
    /// The nodes that have a complete copy of each of these databases.
    pub holders: BTreeMap<u16, Vec<NodeId>>,
    /// Whether all hosts and databases have the same master.
    pub has_single_master: bool,
}

/// One member among the [`Candidates`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Identity of the node.
    pub id: NodeId,
    /// Address for the client.
    pub place: ClientPlace,
    /// Fitness of the node for clients.
    pub fitness: Fitness,
    /// Whether a client that can use the address of the choosing node can use this one.
    pub is_reachable: bool,
    /// Whether the node may name itself to a client to which the choosing node names another one.
    pub may_name_itself: bool,
}

/// The fitness of a node for clients, from the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// The node is down.
    Down,
    /// The node is drained, as before a planned stop, or it leaves the cluster.
    Departing,
    /// The node is a witness, so it forwards every request.
    WithoutData,
    /// The node is up and holds data.
    Healthy,
}

impl Candidates {
    /// Returns the master of a database for the clients on a host; `None` if this node is no member.
    pub fn master(&self, host: IpAddr, database: u16) -> Option<&Candidate> {
        self.best(self.nodes.iter().filter(|node| node.is_reachable), host, database)
    }

    /// Returns the one node that reports the role of a master, whichever nodes a client can reach.
    pub fn single_master(&self) -> Option<&Candidate> {
        self.best(self.nodes.iter(), ANY_HOST, 0)
    }

    fn best<'c>(
        &self,
        nodes: impl Iterator<Item = &'c Candidate> + Clone,
        host: IpAddr,
        database: u16,
    ) -> Option<&'c Candidate> {
        self.own?;
        let (host, database) = if self.has_single_master { (ANY_HOST, 0) } else { (host, database) };
        let primary = self.primaries.get(&database).copied().flatten();
        let of_database = nodes.clone().find(|node| Some(node.id) == primary);
        of_database.or_else(|| nodes.max_by_key(|node| (node.fitness, score(host, node.id))))
    }

    /// Returns whether this member is up.
    pub fn is_up(&self, id: NodeId) -> bool {
        self.nodes.iter().any(|node| node.id == id && node.fitness > Fitness::Down)
    }
}

/// Returns the rank of a node for a host. Nodes of all releases must compute the same one.
fn score(host: IpAddr, node: NodeId) -> u64 {
    // A node that listens on `[::]` sees an IPv4 client in the mapped form.
    let host = match host {
        IpAddr::V4(host) => host.to_ipv6_mapped(),
        IpAddr::V6(host) => host,
    };
    xxh3_64(&[&host.octets()[..], &node.as_bytes()[..]].concat())
}

#[cfg(test)]
mod tests {
    use super::Fitness::{Departing, Down, Healthy, WithoutData};
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 32])
    }

    fn candidates(fitness: &[Fitness]) -> Candidates {
        let candidate = |(fitness, number): (&Fitness, u8)| Candidate {
            id: id(number),
            place: ClientPlace::default(),
            fitness: *fitness,
            is_reachable: true,
            may_name_itself: false,
        };
        let nodes = fitness.iter().zip(0..).map(candidate).collect();
        Candidates { own: Some(id(0)), nodes, ..Candidates::default() }
    }

    /// Returns the masters of 250 hosts.
    fn masters(candidates: &Candidates, database: u16) -> Vec<NodeId> {
        (0..250).map(|host| candidates.master([10, 0, 0, host].into(), database).unwrap().id).collect()
    }

    #[test]
    fn hosts_spread_and_only_those_of_an_unfit_node_move() {
        let before = masters(&candidates(&[Healthy; 3]), 0);
        assert!((0..3).all(|node| before.iter().filter(|master| **master == id(node)).count() > 50));
        for unfit in [Down, Departing, WithoutData] {
            let after = masters(&candidates(&[Healthy, unfit, Healthy]), 0);
            assert!(!after.contains(&id(1)));
            assert!(before.iter().zip(&after).all(|(before, after)| before == after || *before == id(1)));
        }
        assert_eq!(masters(&candidates(&[Down, Departing]), 0), [id(1); 250]);
    }

    #[test]
    fn master_is_the_primary_if_the_client_can_reach_it() {
        let mut candidates = candidates(&[Healthy, Departing]);
        candidates.primaries = [(3, Some(id(1))), (4, None)].into();
        assert_eq!(masters(&candidates, 3), [id(1); 250]);
        assert_eq!(masters(&candidates, 4), [id(0); 250]);
        candidates.nodes[1].is_reachable = false;
        assert_eq!(masters(&candidates, 3), [id(0); 250]);
    }

    #[test]
    fn mapped_address_is_the_same_host() {
        assert_eq!(score([10, 0, 0, 1].into(), id(1)), score("::ffff:10.0.0.1".parse().unwrap(), id(1)));
    }
}
