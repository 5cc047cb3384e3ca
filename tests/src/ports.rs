//! Free ports on loopback.
//!
//! A port has no listener before a server's start, and between its stop and its restart. So that no other
//! test takes the port then, each test process owns whole blocks of ports. It claims a block by binding the
//! block's first port for UDP; the kernel ends that claim with the process.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use anyhow::{Context, Result};
use tokio::net::TcpSocket;

use crate::lock;

/// Below the ports that the kernel assigns to outgoing connections. Above the highest slot, because tests
/// replace ports in replies by their digits.
const RANGE: Range<u16> = 17_000..32_000;
const BLOCK_PORTS: u16 = 50;

/// The blocks of one process.
struct Ports {
    claims: Vec<UdpSocket>,
    /// Ports of the newest block that were not returned yet.
    unused: Range<u16>,
}

impl Ports {
    const NONE: Self = Self { claims: Vec::new(), unused: 0..0 };

    fn take(&mut self) -> Result<u16> {
        loop {
            match self.unused.find(|port| is_free(*port)) {
                Some(port) => return Ok(port),
                None => self.claim_block()?,
            }
        }
    }

    fn claim_block(&mut self) -> Result<()> {
        let (first, claim) = RANGE
            .step_by(BLOCK_PORTS.into())
            .find_map(|first| Some((first, UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?)))
            .with_context(|| format!("tests have claimed all ports in {RANGE:?}"))?;
        self.claims.push(claim);
        self.unused = first..first + BLOCK_PORTS;
        Ok(())
    }
}

/// Returns whether a server could listen on this port. The probe itself does not listen: a child process that
/// another thread starts now has a copy of it until its `exec`, and a listening copy would block the port.
fn is_free(port: u16) -> bool {
    let probe = |socket: TcpSocket| {
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, port).into())
    };
    TcpSocket::new_v4().and_then(probe).is_ok()
}

/// Returns a port on which no process listens, and that no running test process has got before.
///
/// # Errors
/// The running test processes have claimed all ports.
pub fn free_port() -> Result<u16> {
    static PORTS: Mutex<Ports> = Mutex::new(Ports::NONE);
    lock(&PORTS).take()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn two_owners_never_get_the_same_port() {
        let (mut one, mut other) = (Ports::NONE, Ports::NONE);
        let taken: HashSet<u16> =
            (0..500).flat_map(|_| [one.take().unwrap(), other.take().unwrap()]).collect();
        assert_eq!(taken.len(), 1000);
    }

    #[test]
    fn port_with_a_listener_is_not_free() {
        let port = free_port().unwrap();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert!(!is_free(port));
    }
}
