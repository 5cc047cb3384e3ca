//! The nodes to which this node may refer a client.
//!
//! A node cannot see a client's routes. But a client that asks it for the master must be able to use the
//! node's own address, so it can use the *like* addresses of other nodes: those of the same [`Scope`], on the
//! same network. Unlike addresses are rejected, because a detour costs a hop, and a wrong referral an outage.

use std::net::IpAddr;

use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use caskade_cluster::state::{ClusterState, Member, ProtocolVersion};
use caskade_engine::spaces::home_of;
use caskade_frontend::node::masters::{Candidate, Candidates, Fitness};

use crate::runtime::Node;

/// First version of the peer protocol whose nodes name a common master. Older ones name themselves.
const COMMON_MASTER_SINCE: ProtocolVersion = 4;

/// Returns the candidates for a client that has connected to the address `local`.
pub(super) fn candidates(node: &Node, state: &ClusterState, local: Option<IpAddr>) -> Candidates {
    let place_of = |member: &Member| node.addresses.client_place(&member.announcement, local);
    let address_of = |member: &Member, host: &str| Address {
        scope: Scope::of(host),
        ip: host.parse().ok(),
        is_announced: !member.announcement.client_addr.starts_with(':'),
        peer_ips: peer_ips(node, member),
    };
    let own = state.members.get(&node.id).map(|own| address_of(own, place_of(own).host()));
    let candidate = |member: &Member| {
        let id = member.announcement.node;
        let place = place_of(member);
        let is_like = own.as_ref().is_some_and(|own| own.is_like(&address_of(member, place.host())));
        let is_reachable = id == node.id || is_like && !node.settings.sentinel_names_self;
        let may_name_itself = !is_reachable || member.announcement.protocol < COMMON_MASTER_SINCE;
        Candidate { id, place, fitness: fitness(state, member), is_reachable, may_name_itself }
    };
    let numbering = state.documents.get(&DocumentName::DATABASES).map(Numbering::read).unwrap_or_default();
    let primary_of = |number| {
        let home = home_of(numbering.databases.stored(number));
        (number, state.primary(home).filter(|primary| state.is_up(*primary)))
    };
    let holders_of = |number| {
        let copies = state.partition(home_of(numbering.databases.stored(number)));
        (number, copies.into_iter().flat_map(|copies| copies.in_sync()).map(|copy| copy.node).collect())
    };
    Candidates {
        epoch: state.epoch,
        own: own.is_some().then_some(node.id),
        nodes: state.members.values().map(candidate).collect(),
        primaries: numbering.databases.together().map(primary_of).collect(),
        holders: numbering.databases.together().map(holders_of).collect(),
        has_single_master: node.configured.borrow().node.single_master,
    }
}

fn fitness(state: &ClusterState, member: &Member) -> Fitness {
    let id = member.announcement.node;
    if !state.is_up(id) {
        Fitness::Down
    } else if member.draining || state.placement.leaving.contains(&id) {
        Fitness::Departing
    } else if state.weight_of(member) == 0 {
        Fitness::WithoutData
    } else {
        Fitness::Healthy
    }
}

/// Returns the addresses of a member among the nodes: the one that this node observes, then the announced.
fn peer_ips(node: &Node, member: &Member) -> Vec<IpAddr> {
    let addrs = member.announcement.peer_addrs.iter();
    let announced = addrs.filter_map(|addr| addr.split('/').nth(2)?.parse().ok());
    let observed = node.peers.observed(member.announcement.node).map(|ip| ip.to_canonical());
    observed.into_iter().chain(announced).collect()
}

/// The clients to which a host means the same machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Those on that machine, and at the other end of a tunnel to it.
    Loopback,
    /// Those of a private network.
    Private,
    /// All.
    Public,
    /// Those that can resolve its name.
    Name,
    /// None: the host is not known.
    Unknown,
}

impl Scope {
    fn of(host: &str) -> Self {
        match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() => Self::Loopback,
            Ok(IpAddr::V4(ip)) if ip.is_private() || ip.is_link_local() => Self::Private,
            Ok(IpAddr::V6(ip)) if ip.is_unique_local() || ip.is_unicast_link_local() => Self::Private,
            Ok(_) => Self::Public,
            Err(_) if host.is_empty() => Self::Unknown,
            Err(_) if host.eq_ignore_ascii_case("localhost") => Self::Loopback,
            Err(_) => Self::Name,
        }
    }
}

/// The host that a client gets for a member.
#[derive(Debug)]
struct Address {
    scope: Scope,
    /// The host, unless it is a name.
    ip: Option<IpAddr>,
    /// Whether the member has announced the host. Otherwise it listens on all addresses, and this node has
    /// taken the host from a connection.
    is_announced: bool,
    /// Addresses of the member among the nodes, the most certain one first.
    peer_ips: Vec<IpAddr>,
}

impl Address {
    /// Returns whether a client that can use this address, which is the node's own, can use the other one.
    fn is_like(&self, other: &Self) -> bool {
        if self.scope != other.scope || other.scope == Scope::Unknown {
            return false;
        }
        if self.scope == Scope::Loopback {
            // The loopback address of a node on another machine would lead to nothing, or to a stranger.
            return other.peer_ips.first().is_some_and(|ip| ip.is_loopback() || self.peer_ips.contains(ip));
        }
        match self.ip.zip(other.ip) {
            // If another address of this machine is nearer, the client has come by another network.
            Some((own, theirs)) if !(self.is_announced && other.is_announced) => {
                self.peer_ips.iter().all(|ip| common_bits(*ip, theirs) <= common_bits(own, theirs))
            }
            _ => true,
        }
    }
}

/// Returns the length of the common prefix of two addresses; `None` if they are of different families.
fn common_bits(one: IpAddr, other: IpAddr) -> Option<u32> {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => Some((one.to_bits() ^ other.to_bits()).leading_zeros()),
        (IpAddr::V6(one), IpAddr::V6(other)) => Some((one.to_bits() ^ other.to_bits()).leading_zeros()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a host for clients, with `*` before it if it is not announced, and the addresses for peers.
    fn address(text: &str) -> Address {
        let (host, peer_ips) = text.split_once(' ').unwrap();
        let bare = host.trim_start_matches('*');
        Address {
            scope: Scope::of(bare),
            ip: bare.parse().ok(),
            is_announced: bare == host,
            peer_ips: peer_ips.split(' ').map(|ip| ip.parse().unwrap()).collect(),
        }
    }

    #[test]
    fn client_is_referred_only_to_addresses_like_the_one_that_it_can_use() {
        for (case, own, other, is_like) in [
            ("fixed addresses", "10.0.0.1 10.0.0.1", "10.0.7.2 10.0.7.2", true),
            ("a network for clients", "192.168.0.1 10.0.0.1", "192.168.0.2 10.0.0.2", true),
            ("names", "db1 10.0.0.1", "db2 10.0.0.2", true),
            ("all ports are mapped", "203.0.113.1 10.0.0.1", "198.51.100.2 10.0.0.2", true),
            ("one port is mapped", "203.0.113.1 10.0.0.1", "10.0.0.2 10.0.0.2", false),
            ("one node has a name", "cache.example 10.0.0.1", "10.0.0.2 10.0.0.2", false),
            ("one machine", "127.0.0.1 127.0.0.1", "localhost 127.0.0.2", true),
            ("one machine of several", "127.0.0.1 10.0.0.1", "127.0.0.1 10.0.0.1", true),
            ("loopback on each machine", "127.0.0.1 10.0.0.1", "127.0.0.1 10.0.0.2", false),
            ("a bridge on each", "127.0.0.1 10.0.0.1 172.17.0.1", "127.0.0.1 10.0.0.2 172.17.0.1", false),
            ("the other is on loopback", "10.0.0.1 10.0.0.1", "127.0.0.1 10.0.0.2", false),
            ("all addresses", "*10.0.0.1 10.0.0.1 172.17.0.1", "*10.0.0.2 10.0.0.2", true),
            ("a tunnel to all addresses", "*127.0.0.1 10.0.0.1", "*10.0.0.2 10.0.0.2", false),
            ("another interface", "*192.168.0.1 10.0.0.1 192.168.0.1", "*10.0.0.2 10.0.0.2", false),
            ("another family", "*fd00::1 10.0.0.1", "*10.0.0.2 10.0.0.2", false),
            ("unknown hosts", "* 10.0.0.1", "* 10.0.0.2", false),
        ] {
            assert_eq!(address(own).is_like(&address(other)), is_like, "{case}");
        }
    }
}
