//! The users of a node that has opened its ports without a lease. The cluster may have changed them since.
//!
//! Invariant: a log-in by these users reaches no present data. Its commands on keys wait or fail, and its
//! connection ends if the node then learns of a change of its user.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Access, User};

/// The reason why a command on keys fails meanwhile.
pub(crate) const USERS_IN_DOUBT: &str = "this node has had no lease since its start, so it cannot check your \
    log-in; nothing was done; start the nodes that are down";

impl Access {
    /// Notes that the users may be outdated, and returns them.
    #[doc(hidden)]
    pub fn begin_doubt(&self) -> Vec<Arc<User>> {
        let users = self.users();
        self.is_in_doubt.store(users.iter().any(|user| !user.is_open()), Ordering::Release);
        users
    }

    /// Ends the sessions of those of these users that the cluster has changed.
    #[doc(hidden)]
    pub fn end_doubt(&self, former: &[Arc<User>]) {
        let changed = former
            .iter()
            .filter_map(|user| self.account(user.name.as_bytes()).filter(|it| it.user() != *user));
        changed.for_each(|account| account.end_sessions());
        self.is_in_doubt.store(false, Ordering::Release);
        self.changes.send_modify(|changes| *changes += 1);
    }

    #[inline]
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Ordering::Acquire)
    }
}
