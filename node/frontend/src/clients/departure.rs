//! Finds out whether a client has left, so that no popped element is written to a dead connection (rule R21).
//!
//! A write to a closed connection succeeds, and the end of the input may wait behind unread requests. So the
//! node asks the kernel. TCP does not show whether a client that has closed its side still reads, as `nc`
//! does. One that closes right behind its request may: it gets its reply, and a reset shows that it did not.

mod platform;

use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;

/// Time behind its request within which a client may close its side and still get popped elements.
pub(crate) const HALF_CLOSE_WITHIN: Duration = Duration::from_millis(250);
/// Time after a reply within which a connection that is closed for reading, too, is reset.
pub(crate) const RESET_WITHIN: Duration = Duration::from_millis(250);

/// The client's side of a connection, as far as this machine knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The client may send more.
    Open,
    /// The client sends nothing more.
    Closed,
    /// The client reads nothing more either.
    Reset,
}

/// A stream that shows the client's side without a read.
pub trait Probe {
    /// Returns the present state of that side.
    fn side(&self) -> Side;

    /// Returns whether input has arrived that was not read.
    fn has_unread(&self) -> bool {
        false
    }

    /// Returns about how many bytes that input has.
    fn unread_bytes(&self) -> usize {
        0
    }

    /// Returns its socket, unless it is simulated.
    fn tcp(&self) -> Option<&TcpStream> {
        None
    }

    /// Returns the address of a simulated client; `None` if it is on the node's machine.
    fn peer(&self) -> Option<SocketAddr> {
        None
    }

    /// Returns whether a simulated client has come through the port that is only a sentinel.
    fn is_of_sentinel(&self) -> bool {
        false
    }
}

impl Probe for TcpStream {
    fn side(&self) -> Side {
        platform::side(self)
    }

    // The runtime learns of new input only at its next poll of the sockets.
    fn has_unread(&self) -> bool {
        SockRef::from(self).peek(&mut [MaybeUninit::uninit()]).is_ok_and(|count| count > 0)
    }

    fn unread_bytes(&self) -> usize {
        rustix::io::ioctl_fionread(self).unwrap_or(0) as usize
    }

    fn tcp(&self) -> Option<&TcpStream> {
        Some(self)
    }
}

/// The reason why a connection ends while a request waits for other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// The node ends it; the client still reads.
    Dismissed,
    /// The client has closed its side right behind its request, and may still read.
    HalfClosed,
    /// The client has given up.
    Gone,
}
