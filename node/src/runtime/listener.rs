//! Opens a port with a queue for as many connections as may arrive at once, such as after a failover.

use std::io;
use std::net::SocketAddr;

use caskade_config::Settings;
use tokio::net::{TcpListener, TcpSocket};

/// Returns the length of the queue of each port. The system lowers it to its own maximum.
pub(super) fn backlog(settings: &Settings) -> u32 {
    match settings.listen_backlog {
        0 => i32::MAX.unsigned_abs(),
        set => set,
    }
}

/// Opens a port for clients.
///
/// # Errors
/// The address is in use, or this process may not listen on it.
pub(crate) fn listen(address: SocketAddr, settings: &Settings) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restart must not wait until the system has forgotten the connections of the last process.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(backlog(settings))
}
