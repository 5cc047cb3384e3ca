//! Finds the client's side of a connection by its TCP state. A peek would miss a close behind unread input.

use std::os::fd::AsRawFd as _;

use tokio::net::TcpStream;

use crate::clients::departure::Side;

/// The socket option whose first byte is the state, and the number of CLOSE-WAIT (`netinet/tcp_fsm.h`).
#[cfg(target_os = "macos")]
const STATE: (libc::c_int, u8) = (libc::TCP_CONNECTION_INFO, 5);
#[cfg(target_os = "linux")]
const STATE: (libc::c_int, u8) = (libc::TCP_INFO, 8);

#[expect(unsafe_code, reason = "rustix has no TCP states")]
pub(crate) fn side(socket: &TcpStream) -> Side {
    let (option, close_wait) = STATE;
    let (mut state, mut len): (u8, libc::socklen_t) = (0, 1);
    // SAFETY: the kernel cuts the value to `len` bytes. A failure leaves `state` unchanged.
    unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, option, (&raw mut state).cast(), &raw mut len)
    };
    // A connection that was reset has no peer.
    match socket2::SockRef::from(socket).peer_addr() {
        Err(_) => Side::Reset,
        Ok(_) if state == close_wait => Side::Closed,
        Ok(_) => Side::Open,
    }
}
