//! Role of this node for one partition, and its change by the committed state. Pure: no I/O, no clock.
//!
//! Invariants: each term has a primary, and each term, primary and assignment a replica, of its own. Nothing
//! of a former role has an effect in a later one, apart from the former role's last actions.

use super::assignment::Assignment;
use super::event::{Appends, PrimaryEvent};
use super::primary::Primary;
use super::recovery::Recovery;
use super::replica::ReplicaLog;

/// Role of this node for a partition. The parameters are those of [`Primary`] and [`ReplicaLog`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each request a cache miss")]
pub(crate) enum Role<A, W, D, R> {
    /// No replica, since this reading of the monotonic clock, in milliseconds: its data may be dropped.
    Idle { since_ms: u64 },
    /// A replica that is away: it receives nothing, and keeps its data for its return.
    Away,
    /// A replica that follows the primary.
    Replica(ReplicaLog<A, R>),
    /// The primary, which orders the writes.
    Primary(Primary<A, W, D>),
}

/// State of this node's copy when a role begins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalCopy {
    /// Reading of the monotonic clock, in milliseconds.
    pub(crate) now_ms: u64,
    /// Appends that are pending on this node.
    pub(crate) appends: Appends,
    /// Whether this process has fetched the records that its store had lost (R5).
    pub(crate) tail_fetched: bool,
}

impl<A, W, D, R> Role<A, W, D, R> {
    /// Takes on the assigned role. `sessions` returns the number below the first session of a new primary.
    ///
    /// Returns the former role if it has ended: the caller performs its last actions before those of the new
    /// one.
    pub(crate) fn assign(
        &mut self,
        assignment: Assignment,
        copy: LocalCopy,
        sessions: impl FnOnce() -> u64,
    ) -> Option<Self> {
        let new = match (assignment, &mut *self) {
            (Assignment::Idle, Self::Idle { .. }) | (Assignment::Away, Self::Away) => return None,
            (Assignment::Replica { term, primary, assigned }, Self::Replica(log))
                if log.follows() == (term, primary, assigned) =>
            {
                return None;
            }
            (
                Assignment::Primary { term, followers, alone, followers_by_default, awaits_merge, .. },
                Self::Primary(primary),
            ) if primary.term() == term => {
                primary.set_alone(alone, followers_by_default);
                primary.recovery.iter_mut().for_each(|recovery| recovery.awaits_merge = awaits_merge);
                primary.on_event(PrimaryEvent::Assigned(followers));
                return None;
            }
            (Assignment::Idle, _) => Self::Idle { since_ms: copy.now_ms },
            (Assignment::Away, _) => Self::Away,
            (Assignment::Replica { term, primary, assigned }, _) => {
                Self::Replica(ReplicaLog::new(term, primary, assigned))
            }
            (
                Assignment::Primary {
                    term,
                    settled,
                    followers,
                    tails,
                    awaits_start,
                    awaits_merge,
                    alone,
                    followers_by_default,
                },
                _,
            ) => {
                let tails = if copy.tail_fetched { Vec::new() } else { tails };
                let appending = copy.appends.is_any();
                let differ = !settled && followers.iter().any(|follower| follower.in_sync);
                let recovery = (appending || differ || awaits_start || awaits_merge || !tails.is_empty())
                    .then(|| Recovery::new(tails, appending, awaits_start, awaits_merge));
                let mut primary = Primary::new(term, recovery, sessions());
                primary.set_alone(alone, followers_by_default);
                primary.on_event(PrimaryEvent::Assigned(followers));
                Self::Primary(primary)
            }
        };
        let mut former = std::mem::replace(self, new);
        if let Self::Primary(primary) = &mut former {
            primary.abandon();
        }
        Some(former)
    }
}
