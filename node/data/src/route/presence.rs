//! Tells work that waits whether its client is still there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_base::pool::Arrival;

/// Shows whether a client has closed its connection. Clones share that state.
#[derive(Clone, Debug, Default)]
pub struct Presence(Arc<AtomicBool>);

impl Presence {
    /// Pause between two looks at a client that waits. Work that has waited as long for memory does not begin
    /// if its client has left.
    pub const LOOK_PAUSE: Duration = Duration::from_millis(250);

    /// Notes that the client has.
    pub fn end(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Runs work, and looks now and then whether its client has left.
    pub async fn watch<T>(&self, work: impl Future<Output = T>, mut has_left: impl FnMut() -> bool) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(Self::LOOK_PAUSE, &mut work).await {
                Ok(done) => return done,
                Err(_) if has_left() => self.end(),
                Err(_) => {}
            }
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The request behind a transaction that the router hands to the driver.
#[derive(Default)]
pub(crate) struct Origin {
    pub(crate) arrival: Arrival,
    pub(crate) presence: Presence,
}
