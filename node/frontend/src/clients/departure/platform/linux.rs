//! Finds the client's side of a connection by `POLLRDHUP`.

use std::os::fd::AsRawFd as _;

use tokio::net::TcpStream;

use crate::clients::departure::Side;

#[expect(unsafe_code, reason = "the runtime's readiness is only as new as its last poll")]
pub(crate) fn side(socket: &TcpStream) -> Side {
    let mut asked = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: the pointer is to one entry. A failure leaves it without events.
    unsafe { libc::poll(&raw mut asked, 1, 0) };
    match asked.revents {
        0 => Side::Open,
        libc::POLLRDHUP => Side::Closed,
        _ => Side::Reset,
    }
}
