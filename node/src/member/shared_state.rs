//! Decides whether this node is *current*: whether it has applied every acknowledged change of the users,
//! functions, settings and limits (docs/protocol.md#changes-of-shared-state).
//!
//! Each grant of a lease names the newest such change. A node with roles takes the grant only once it has
//! applied that change. So the author of a change never waits for a node longer than one lease.
//!
//! A node that is not current asks the voters on behalf of the waiting requests. An answer covers only the
//! requests that arrived before the question, so no author has to wait for a node that is down.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_base::id::{Epoch, NodeId};
use caskade_cluster::state::ClusterState;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::Member;
use super::applied::Follower;
use crate::control::{ControlAnswer, ControlRequest};

/// Time limit for a voter to name the newest change.
const VOTER_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before the voters are asked again, after none of them was current.
const INQUIRY_PAUSE: Duration = Duration::from_millis(50);

impl Member {
    /// Returns whether this node is current. Takes no lock.
    #[inline]
    pub(crate) fn is_current(&self) -> bool {
        // The lease first: a grant decides the flag before it extends the lease.
        self.plane.has_lease() && self.applied.is_complete.load(Ordering::Acquire)
    }

    /// Waits until a grant that names a change may extend the lease. Returns the milliseconds of the wait.
    ///
    /// # Errors
    /// The change has not arrived. The wait outlasts the grant, so the coordinator declares this node down.
    pub(super) async fn wait_for_named(&self, named: Epoch) -> Result<u64, String> {
        let state = Arc::clone(&self.applied.state.borrow());
        // A node that starts has no roles, and needs its lease to stay up while it receives the log.
        if state.epoch >= named || !self.is_registered(&state, self.incarnation()) {
            return Ok(0);
        }
        let began_ms = self.host.monotonic_ms();
        let limit = Duration::from_millis(state.lease_ms.into()) * 2;
        let applied = tokio::time::timeout(limit, self.wait_applied(named)).await;
        applied.map_err(|_| format!("it has not applied the change of epoch {named}"))?;
        Ok(self.host.monotonic_ms() - began_ms)
    }

    /// Extends the lease by a grant that names a change. Returns whether the lease is extended.
    pub(super) fn take_grant(&self, until_ms: u64, named: Epoch) -> bool {
        let mut newest = self.applied.named.lock();
        *newest = named.max(*newest);
        self.note_completeness(*newest, &self.applied.state.borrow());
        drop(newest);
        self.applied.is_isolated.store(false, Ordering::Relaxed);
        let is_extended = self.takeovers.extend_lease(until_ms);
        self.applied.state.send_modify(|_| {});
        is_extended
    }

    fn note_completeness(&self, named: Epoch, applied: &ClusterState) {
        // Before version 7 a grant names no change. The registration then proves that the node has those that
        // were acknowledged while it was down.
        let is_complete = applied.epoch >= named && self.is_registered(applied, self.incarnation());
        self.applied.is_complete.store(is_complete, Ordering::Release);
    }

    /// Calls `follower` after each change of the shared state, before that change counts as applied.
    pub(crate) fn on_shared_change(&self, follower: Follower) {
        self.applied.followers.lock().push(follower);
    }

    /// Applies a state that the data plane follows to the front ends.
    pub(super) fn apply_shared(&self, state: &Arc<ClusterState>) {
        if state.shared_epoch() != self.applied.state.borrow().shared_epoch() {
            self.applied.followers.lock().iter().for_each(|follower| follower());
        }
        let named = self.applied.named.lock();
        self.note_completeness(*named, state);
        self.applied.state.send_replace(Arc::clone(state));
    }

    /// Waits until this node has applied the state of an epoch. Has no time limit.
    pub(crate) async fn wait_applied(&self, epoch: Epoch) {
        // This node has the sender.
        drop(self.applied.state.subscribe().wait_for(|applied| applied.epoch >= epoch).await);
    }

    /// Returns the newest change of the shared state, if this node is current.
    pub(crate) fn current_epoch(&self) -> Option<Epoch> {
        self.is_current().then(|| self.needed_epoch())
    }

    /// Returns the epoch that a node which is not current must apply before it runs a request. It includes
    /// the holds of the numbering, because a flush does not wait for the nodes that are down (rule R34).
    fn needed_epoch(&self) -> Epoch {
        self.topology.state().shared_epoch().max(self.plane.directory().present().since)
    }

    /// Waits until this node has applied every change that was acknowledged before the call. Has no time
    /// limit. `accepts_isolation`: also returns if the node has no lease, and reaches no current voter.
    pub(crate) async fn wait_current(self: &Arc<Self>, accepts_isolation: bool) {
        let mut applied = self.applied.state.subscribe();
        let may_return = || accepts_isolation && !self.plane.has_lease();
        let by_voters = async {
            if may_return() && self.applied.is_isolated.load(Ordering::Relaxed) {
                // Silent voters must not delay each stale read.
                if self.applied.inquiry.try_lock().is_ok() {
                    let member = Arc::clone(self);
                    self.host.spawn(async move { _ = member.inquire().await });
                }
                return;
            }
            loop {
                match self.inquire().await {
                    Some(epoch) => return self.wait_applied(epoch).await,
                    None if may_return() => return,
                    None => {}
                }
            }
        };
        tokio::select! {
            biased;
            _ = applied.wait_for(|_| self.is_current()) => {}
            () = by_voters => {}
        }
    }

    /// Returns the newest change, by a voter that was current after the call began. Callers that wait at the
    /// same time share one inquiry.
    async fn inquire(&self) -> Option<Epoch> {
        let begun = self.applied.inquiries.load(Ordering::Acquire);
        let mut last = self.applied.inquiry.lock().await;
        if last.0 <= begun {
            if self.applied.is_isolated.load(Ordering::Relaxed) {
                tokio::time::sleep(INQUIRY_PAUSE).await;
            }
            let number = self.applied.inquiries.fetch_add(1, Ordering::AcqRel) + 1;
            let asked = self.topology.voters().into_iter().map(|voter| self.ask_voter(voter));
            let found = FuturesUnordered::from_iter(asked).filter_map(std::future::ready).next().await;
            self.applied.is_isolated.store(found.is_none(), Ordering::Relaxed);
            *last = (number, found);
        }
        last.1
    }

    async fn ask_voter(&self, voter: NodeId) -> Option<Epoch> {
        if voter == self.id {
            // A coordinator whose disk has failed has no lease, but all committed changes.
            self.topology.confirm_leadership().await.ok()?;
            return Some(self.needed_epoch());
        }
        if !self.topology.state().uses_protocol_7() {
            return None;
        }
        match self.control.ask(voter, ControlRequest::Apply { epoch: 0 }, VOTER_TIMEOUT).await {
            Ok(ControlAnswer::Applied { current }) => current,
            _ => None,
        }
    }
}
