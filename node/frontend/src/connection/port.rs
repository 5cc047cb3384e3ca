//! The kinds of listening sockets for clients.
//!
//! Invariant: every accepted socket is a `TcpStream`, also that of a Unix socket. Both kinds take the same
//! calls to read and write, so the path of a request has no branch for them. Only options and addresses
//! differ.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use super::protocol::Place;

/// Time without traffic after which the system probes whether the client's machine is up (as in Redis).
const KEEPALIVE: Duration = Duration::from_secs(300);

/// A listening socket. Dropping that of a Unix socket removes its file.
#[derive(Debug)]
pub enum Port {
    /// An address for clients, with TLS if the node has a certificate.
    Clients(TcpListener),
    /// The same, but only a sentinel.
    Sentinel(TcpListener),
    /// An address for clients without TLS.
    Plain(TcpListener),
    /// A Unix socket. Its clients count as those of the loopback address.
    Unix(UnixListener),
}

impl Port {
    /// Returns the place of its clients within the limit on clients.
    pub(super) fn place(&self) -> Place {
        if matches!(self, Self::Sentinel(_)) { Place::Sentinel } else { Place::Client }
    }

    /// Returns whether the TLS settings of the node apply to it.
    pub(super) fn allows_tls(&self) -> bool {
        matches!(self, Self::Clients(_) | Self::Sentinel(_))
    }

    /// Waits for a connection, and returns it with the address of its client. Cancel safe.
    pub(super) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Clients(listener) | Self::Sentinel(listener) | Self::Plain(listener) => {
                listener.accept().await
            }
            Self::Unix(listener) => {
                let socket = OwnedFd::from(listener.accept().await?.0.into_std()?);
                Ok((TcpStream::from_std(socket.into())?, (Ipv4Addr::LOCALHOST, 0).into()))
            }
        }
    }

    /// Sets the options of one of its connections.
    pub(super) fn prepare(&self, stream: &TcpStream) -> io::Result<()> {
        if matches!(self, Self::Unix(_)) {
            return Ok(());
        }
        // Without TCP_NODELAY a small reply would wait for more data.
        stream.set_nodelay(true)?;
        let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE / 3);
        SockRef::from(stream).set_tcp_keepalive(&keepalive)
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        if let Self::Unix(listener) = self
            && let Ok(address) = listener.local_addr()
        {
            // The next start removes a file that stays.
            drop(address.as_pathname().map(std::fs::remove_file));
        }
    }
}
