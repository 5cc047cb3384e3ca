//! The command line that avoids the obstacles of a start, and the sentences that state what it does.
//!
//! Invariant: it changes only ports, the data directory and bootstrap addresses. It never opens a port to
//! more machines, and never drops a secret. It never chooses the peer port of a member, because a new node
//! there would take that member's place.

use std::fmt;
use std::net::SocketAddr;

use caskade_api::advice::peer_address_among;
use caskade_config::{CommandLine, ReachedAt, Settings};

use super::bootstrap::{self, Meant, Survey};
use super::directory;
use super::obstacle::{Fix, Obstacle};
use super::ports::{self, Port};
use crate::runtime::chosen_ports::ports_in;

/// Stands for a peer address that only the user knows. The settings reject it.
const UNKNOWN_PEER: &str = "HOST:PEER_PORT";

/// A changed command line.
pub(super) struct Proposal {
    command: CommandLine,
    /// Whether an obstacle remains that the user has to remove.
    is_partial: bool,
    /// Whether the node would have an empty data directory.
    is_new: bool,
    /// Whether no other node is among its bootstrap peers.
    is_alone: bool,
    /// Whether it keeps a peer address that a member has.
    is_at_member: bool,
}

impl Proposal {
    /// Creates the proposal; `None` if no change of `command` removes an obstacle that prevents the start.
    pub(super) fn new(
        settings: &Settings,
        obstacles: &[Obstacle],
        survey: &Survey,
        mut command: CommandLine,
        has_conflicts: bool,
    ) -> Option<Self> {
        let peers = &survey.peers;
        let is_by_hand = |obstacle: &Obstacle| matches!(obstacle.fix, Fix::ByHand);
        if obstacles.iter().filter(|obstacle| obstacle.prevents_start()).all(is_by_hand) {
            return None;
        }
        let mut is_partial = has_conflicts || obstacles.iter().any(is_by_hand);
        if obstacles.iter().any(|obstacle| matches!(obstacle.fix, Fix::DataDir)) {
            command.set("data_dir", directory::unused_instead_of(&settings.data_dir)?.to_str()?.to_owned());
        }
        let mut own_peer_addr = settings.peer_listen;
        let is_new = bootstrap::cluster_of(settings, obstacles).is_none();
        for port in free_ports(settings, &ports_to_leave(settings, obstacles, survey, is_new), survey)? {
            command.set(port.key, port.address.to_string());
            is_partial |= !move_advertised(settings, port, &mut command);
            if port.is_for_peers() {
                own_peer_addr = port.address;
            }
        }
        let addrs: Vec<String> = peers.iter().map(|peer| address_of(peer, settings, own_peer_addr)).collect();
        if addrs != settings.bootstrap {
            command.set("bootstrap", addrs.join(","));
        }
        Some(Self {
            command,
            is_partial,
            is_new,
            is_at_member: own_peer_addr == settings.peer_listen && is_at_member(settings, survey),
            is_alone: peers.iter().all(|peer| matches!(peer, Meant::Itself(_) | Meant::OwnClientPort)),
        })
    }
}

/// Returns whether a member has the peer address of this node.
fn is_at_member(settings: &Settings, survey: &Survey) -> bool {
    let own = Port { key: "peer_listen", address: settings.peer_listen };
    let mut addrs = survey.member_addrs.chunks(1).filter_map(|addr| peer_address_among(addr)?.parse().ok());
    addrs.any(|addr| own.is_reached_at(addr))
}

/// Returns the ports that are taken. A new node that meets another node's directory or ports leaves all its
/// ports, if they are free only because a member is down.
fn ports_to_leave(settings: &Settings, obstacles: &[Obstacle], survey: &Survey, is_new: bool) -> Vec<Port> {
    let taken = Vec::from_iter(obstacles.iter().filter_map(|obstacle| match obstacle.fix {
        Fix::Port(port) => Some(port),
        _ => None,
    }));
    let meets_other = |it: &Obstacle| it.prevents_start() && matches!(it.fix, Fix::Port(_) | Fix::DataDir);
    let is_further_node = is_new && obstacles.iter().any(meets_other);
    if is_further_node && !taken.iter().any(|port| port.is_for_peers()) && is_at_member(settings, survey) {
        return Port::all(settings).into_iter().filter(|port| port.address.port() != 0).collect();
    }
    taken
}

/// Returns free ports in the place of these.
fn free_ports(settings: &Settings, left: &[Port], survey: &Survey) -> Option<Vec<Port>> {
    let mut reserved: Vec<u16> = Port::all(settings).iter().map(|port| port.address.port()).collect();
    // The port of a peer that does not run is free. A node that took it would found a second cluster, or
    // expel a member.
    let listed = survey.peers.iter().filter_map(|peer| match peer {
        Meant::Other(addr) => Some(addr),
        _ => None,
    });
    for addr in listed.chain(&survey.member_addrs) {
        reserved.extend(ports_in(addr));
    }
    ports::free_instead_of(left, &reserved)
}

/// Lets the advertised address follow a port that moved, because it would lead to the program that has the
/// old port. Returns `false` if it names a port mapping, which only the user can change.
fn move_advertised(settings: &Settings, moved: Port, command: &mut CommandLine) -> bool {
    let (key, advertised, old) = match moved.key {
        "listen" => ("advertise_clients", &settings.advertise_clients, settings.listen),
        "peer_listen" => ("advertise", &settings.advertise, settings.peer_listen),
        _ => return true,
    };
    let Some(ReachedAt { host, port: Some(port) }) = advertised else { return true };
    let is_direct = *port == old.port();
    let port = if is_direct { moved.address.port().to_string() } else { "MAPPED_PORT".to_owned() };
    command.set(key, format!("{host}:{port}"));
    is_direct
}

/// Returns the bootstrap address for a peer, once this node listens for peers on `own`.
fn address_of(peer: &Meant, settings: &Settings, mut own: SocketAddr) -> String {
    match peer {
        Meant::Other(addr) => addr.clone(),
        Meant::Itself(addr) if own == settings.peer_listen => addr.clone(),
        Meant::Itself(_) | Meant::OwnClientPort => {
            match own {
                _ if !own.ip().is_unspecified() => {}
                SocketAddr::V4(_) => own.set_ip(std::net::Ipv4Addr::LOCALHOST.into()),
                SocketAddr::V6(_) => own.set_ip(std::net::Ipv6Addr::LOCALHOST.into()),
            }
            own.to_string()
        }
        Meant::Unknown => UNKNOWN_PEER.to_owned(),
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for variable in self.command.secret_variables() {
            writeln!(f, "Secrets are not printed: set the variable {variable} in your shell first.")?;
        }
        if self.is_partial {
            writeln!(f, "The next command line solves only a part: correct the rest by hand.")?;
        }
        let effect = match (self.is_new, self.is_alone) {
            (false, _) => "To start this node at other addresses, run:",
            (true, false) if self.is_at_member => {
                "A member has this peer address. If its directory is lost, take its place with:"
            }
            (true, false) => "To join the cluster as a new node, run:",
            (true, true) => {
                "To create a separate cluster, run this (to join one, give --bootstrap the peer address of \
                 a member):"
            }
        };
        write!(f, "{effect}\n  {}", self.command)
    }
}
