//! The clocks of this machine and of a server, and work that blocks its thread for some time.

use std::time::UNIX_EPOCH;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

/// Returns the time of day, in milliseconds since 1970.
pub fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}

/// Returns a reply to TIME in milliseconds since 1970.
pub(crate) fn in_ms((seconds, micros): (u64, u64)) -> u64 {
    seconds * 1000 + micros / 1000
}

/// An instant, and the time of a server at that instant in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerClock(pub(crate) Instant, pub(crate) u64);

impl ServerClock {
    pub(crate) fn now_ms(self) -> u64 {
        self.1 + self.0.elapsed().as_millis() as u64
    }
}

/// Runs such work. The simulator has no other thread for the other tasks.
pub(crate) fn block_in_place<T>(work: impl FnOnce() -> T) -> T {
    let is_alone = Handle::try_current().is_ok_and(|it| it.runtime_flavor() == RuntimeFlavor::CurrentThread);
    if is_alone { work() } else { tokio::task::block_in_place(work) }
}
