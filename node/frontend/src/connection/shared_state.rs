//! Lets the requests of a connection wait while its node may lack a change of the users or functions.
//!
//! Invariant: a request that needs the present state starts only if the node was current at some moment after
//! the request was read. So each read of the socket needs one check, however many requests it has brought.

use std::time::{Duration, Instant};

use caskade_kv::Failure;

use crate::bugs::FrontEndBug;
use crate::node::Node;

/// Time after which a request with [`Need::Attempt`] runs under the last known state.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The dependence of a request on the shared state, from the weakest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// It concerns its connection, inspects the node, or takes over.
    #[default]
    Nothing,
    /// It prefers the present state, but reaches no data, and an operator needs it on every node.
    Attempt,
    /// It reads data of this node that may be stale. An isolated node serves it under its last known state.
    UnlessIsolated,
    /// It reaches present data, or changes the cluster.
    Present,
}

/// The check of the requests that a connection has read.
#[derive(Debug, Default)]
pub(crate) struct StateCheck {
    /// The read that `met` is valid for.
    read_at: Option<Instant>,
    met: Need,
    /// The need of the next request, while it waits.
    wanted: Option<Need>,
    /// The weakest need that was not met in time. It also fails the requests that have waited behind.
    failed: Option<(Need, Failure)>,
}

impl StateCheck {
    /// Returns whether the next request must call [`StateCheck::wait`] before it starts.
    #[inline]
    pub(crate) fn holds(&mut self, node: &dyn Node, read_at: Instant, need: impl FnOnce() -> Need) -> bool {
        if self.read_at != Some(read_at) {
            (self.read_at, self.met) = (Some(read_at), Need::Nothing);
        }
        if self.met == Need::Present {
            return false;
        }
        if self.failed.is_none() && (node.is_current() || FrontEndBug::ServesWithoutLease.is_planted()) {
            self.met = Need::Present;
        }
        self.wanted = (self.met < Need::Present).then(need).filter(|need| *need > self.met);
        self.wanted.is_some()
    }

    /// Returns whether the next request is held.
    pub(crate) fn is_holding(&self) -> bool {
        self.wanted.is_some()
    }

    /// Waits until the held request may start.
    ///
    /// # Errors
    /// The request must be refused.
    pub(crate) async fn wait(&mut self, node: &dyn Node) -> Result<(), Failure> {
        let Some(need) = self.wanted.take() else { return Ok(()) };
        if let Some((_, failure)) = self.failed.as_ref().filter(|(failed, _)| need >= *failed) {
            return Err(failure.clone());
        }
        let current = node.wait_current(need < Need::Present);
        if need == Need::Attempt {
            drop(tokio::time::timeout(ATTEMPT_TIMEOUT, current).await);
        } else {
            current.await.inspect_err(|failure| self.failed = Some((need, failure.clone())))?;
        }
        self.met = need;
        Ok(())
    }

    /// Returns whether a request was refused, so that those behind it are refused, too.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Lets further requests wait again: those that have arrived with the refused one are answered.
    #[inline]
    pub(crate) fn forget_failure(&mut self) {
        self.failed = None;
    }
}
