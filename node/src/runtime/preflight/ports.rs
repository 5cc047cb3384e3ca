//! The ports of a node: whether it can open them, and free ones in their place.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};

use caskade_api::doctor::Severity;
use caskade_cluster::net;
use caskade_config::Settings;

use super::obstacle::{Fix, Obstacle};
use crate::runtime::chosen_ports::PORT_STEP;
use crate::runtime::listener::bind_unix;

/// One address on which a node listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Port {
    /// Key of its setting.
    pub(super) key: &'static str,
    pub(super) address: SocketAddr,
}

impl Port {
    /// Returns the ports of a node.
    pub(super) fn all(settings: &Settings) -> Vec<Self> {
        settings.addresses().into_iter().map(|(key, address)| Self { key, address }).collect()
    }

    pub(super) fn is_for_peers(self) -> bool {
        self.key == "peer_listen"
    }

    /// Returns whether a connection to `target` would reach this port.
    pub(super) fn is_reached_at(self, target: SocketAddr) -> bool {
        let own = self.address.ip();
        let is_of_this_machine =
            || (own.is_ipv6() || target.is_ipv4()) && TcpListener::bind((target.ip(), 0)).is_ok();
        target.port() == self.address.port()
            && (target.ip() == own || (own.is_unspecified() && is_of_this_machine()))
    }

    /// Opens the port with the options that the start uses, which decide whether IPv6 includes IPv4.
    fn open(self) -> io::Result<TcpListener> {
        if self.is_for_peers() { net::try_bind(self.address) } else { TcpListener::bind(self.address) }
    }
}

/// Returns an obstacle for each port that the node cannot open.
pub(super) fn examine(settings: &Settings) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    // The ports stay open to the end, so that the system itself finds two settings with one address.
    let mut opened: Vec<(Port, TcpListener)> = Vec::new();
    for port in Port::all(settings) {
        match port.open() {
            Ok(listener) => opened.push((port, listener)),
            Err(error) => {
                let twin = opened.iter().find(|(other, _)| other.address.port() == port.address.port());
                obstacles.push(obstacle(settings, port, &error, twin.map(|(twin, _)| twin.key)));
            }
        }
    }
    obstacles.extend(examine_unix_socket(settings));
    obstacles
}

/// Returns an obstacle if the node cannot create its Unix socket.
fn examine_unix_socket(settings: &Settings) -> Option<Obstacle> {
    let path = settings.unix_socket.as_ref()?;
    let error = bind_unix(path, settings).and_then(|_| std::fs::remove_file(path)).err()?;
    let cause = format!("cannot listen on {} (unix_socket): {error}", path.display());
    let remedy =
        "give --unix-socket a short path that is not in use, in a folder to which this user may write";
    Some(Obstacle::error("port", cause, remedy, Fix::ByHand))
}

/// Describes the error of a port. `twin` is another setting of this node with the same port number.
fn obstacle(settings: &Settings, port: Port, error: &io::Error, twin: Option<&str>) -> Obstacle {
    let Port { key, address } = port;
    let flag = format!("--{}", key.replace('_', "-"));
    let is_taken = error.kind() == ErrorKind::AddrInUse;
    let remedy = match twin {
        _ if !is_taken => {
            format!("give {flag} an address of this machine, and a port that this user may open")
        }
        Some(twin) => format!("{twin} has the same port, so choose another {flag}"),
        None => format!("stop the program that uses it, or choose another {flag}"),
    };
    let cause = format!("cannot listen on {address} ({key}): {error}");
    // A proposed flag would replace the whole list.
    let fix = if is_taken && key != "listen_also" { Fix::Port(port) } else { Fix::ByHand };
    let mut obstacle = Obstacle::error("port", cause, &remedy, fix);
    if is_taken && key == "http_listen" && !settings.is_explicit(key) {
        // Several nodes of one machine must start without this setting.
        obstacle.finding.severity = Severity::Warning;
    }
    obstacle
}

/// Returns the ports with the nearest free numbers that are not `reserved`. All move by the same distance, so
/// that the numbers of one node stay together.
pub(super) fn free_instead_of(taken: &[Port], reserved: &[u16]) -> Option<Vec<Port>> {
    (PORT_STEP..=u16::MAX).step_by(PORT_STEP.into()).find_map(|distance| {
        let mut moved: Vec<Port> = Vec::new();
        for mut port in taken.iter().copied() {
            let mut number = port.address.port().checked_add(distance)?;
            // Two settings may have had the same number.
            while moved.iter().any(|other| other.address.port() == number) {
                number = number.checked_add(1)?;
            }
            port.address.set_port(number);
            if reserved.contains(&number) || port.open().is_err() {
                return None;
            }
            moved.push(port);
        }
        Some(moved)
    })
}
