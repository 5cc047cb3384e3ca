//! Connections, and what may replace the network: a collected file, or the simulator.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

/// A connection, plain or with TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The servers and the clock that a program has in place of the real ones.
pub trait Surroundings: Send + Sync + std::panic::RefUnwindSafe {
    /// Connects to a server.
    fn open(&self, host: &str, port: u16) -> io::Result<Box<dyn Stream>>;

    /// Returns the time of day in milliseconds since 1970, if it is not that of this machine.
    fn now_ms(&self) -> Option<u64> {
        None
    }
}

impl PartialEq for dyn Surroundings {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}

impl Eq for dyn Surroundings {}
