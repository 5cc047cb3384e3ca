//! Opens a port with a queue for as many connections as may arrive at once, such as after a failover.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::Context as _;
use caskade_config::Settings;
use caskade_frontend::connection::port::Port;
use tokio::net::{TcpListener, TcpSocket, UnixSocket};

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

/// Opens the ports of the settings `listen_also`, `plain_listen` and `unix_socket`.
///
/// # Errors
/// One of them is in use, or this process may not listen on it.
pub(crate) fn further_ports(settings: &Settings) -> anyhow::Result<Vec<Port>> {
    let failure = |place: &dyn std::fmt::Display, flag: &str| {
        format!("cannot listen on {place}: stop the program that uses it, or choose another --{flag}")
    };
    let open = |address, flag| listen(address, settings).with_context(|| failure(&address, flag));
    let mut ports = Vec::new();
    for address in &settings.listen_also {
        ports.push(Port::Clients(open(*address, "listen-also")?));
    }
    if let Some(address) = settings.plain_listen {
        ports.push(Port::Plain(open(address, "plain-listen")?));
    }
    if let Some(path) = &settings.unix_socket {
        let listener = bind_unix(path, settings).and_then(|socket| socket.listen(backlog(settings)));
        ports.push(Port::Unix(listener.with_context(|| failure(&path.display(), "unix-socket"))?));
    }
    Ok(ports)
}

/// Creates the file of a Unix socket, in the place of one that a dead process has left. The socket does not
/// listen yet, so no client connects before the file has its permissions.
///
/// # Errors
/// A program listens there, another kind of file has this path, or this process may not create it.
pub(super) fn bind_unix(path: &Path, settings: &Settings) -> io::Result<UnixSocket> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    {
        fs::remove_file(path)?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(settings.unix_socket_mode))?;
    Ok(socket)
}
