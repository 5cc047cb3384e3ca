//! A blocking command as its connection, its task and other clients see it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use caskade_data::Delivery;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::departure::Departure;

/// Reason why a command stops waiting before its time-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unblock {
    /// CLIENT UNBLOCK: it replies as after its time-out.
    TimeOut,
    /// CLIENT UNBLOCK: it replies an error.
    Error,
    /// The connection ends: it gets no reply unless its present try has one.
    Stop,
    /// Its client has gone.
    Gone,
}

/// The state of a blocking command that has no reply yet.
#[derive(Default)]
pub(crate) struct Blocked {
    reason: watch::Sender<Option<Unblock>>,
    /// Whether its first try has found nothing.
    is_waiting: AtomicBool,
    /// The elements of its reply.
    pub(crate) delivery: Mutex<Option<Delivery>>,
}

impl std::fmt::Debug for Blocked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Blocked").field("is_waiting", &self.is_waiting).finish_non_exhaustive()
    }
}

impl Blocked {
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting.load(Ordering::Acquire)
    }

    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Release);
    }

    /// Ends the wait. A try that is under way still completes.
    pub(crate) fn unblock(&self, reason: Unblock) {
        self.reason.send_modify(|present| {
            if *present != Some(Unblock::Gone) {
                *present = Some(reason);
            }
        });
    }

    /// Ends the wait because the connection ends.
    pub(crate) fn hang_up(&self, departure: Departure) {
        let is_gone = departure == Departure::Gone || departure == Departure::HalfClosed && self.is_waiting();
        self.unblock(if is_gone { Unblock::Gone } else { Unblock::Stop });
    }

    pub(crate) fn reason(&self) -> Option<Unblock> {
        *self.reason.borrow()
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.reason() == Some(Unblock::Gone)
    }

    /// Waits until the wait is ended. Cancel safe.
    pub(crate) async fn unblocked(&self) -> Unblock {
        let reason = self.reason.subscribe().wait_for(Option::is_some).await.ok().and_then(|reason| *reason);
        reason.unwrap_or(Unblock::Gone)
    }
}

/// The blocking command of a connection. Its wait ends with the connection.
#[derive(Debug, Default)]
pub(crate) struct OwnBlocked(pub(crate) Arc<Blocked>);

impl Drop for OwnBlocked {
    fn drop(&mut self) {
        self.0.unblock(Unblock::Gone);
    }
}
