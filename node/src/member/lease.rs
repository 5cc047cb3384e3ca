//! The holder's side of the lease, and this node's registration: one request to the coordinator serves both.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::host::blocking;
use caskade_base::id::NodeId;
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::protocol::with_upgrade_ways;

use super::{Member, MemberBug};
use crate::control::{ControlAnswer, ControlRequest};
use crate::lifecycle::Refusal;

/// Shortest pause between two renewals: the leases of a coordinator that is no longer confirmed get short.
const RENEW_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Pause before a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Time limit for the coordinator to answer a node that does not know the cluster's lease yet.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);

/// Time without a lease before the first log line, in milliseconds: an election takes less.
const QUIET_MS: u64 = 5_000;
/// Time between two log lines, in milliseconds.
const WARNING_PAUSE_MS: u64 = 10_000;

/// Schedule of the log lines about a missing lease.
#[derive(Debug, Default)]
struct LeaseWarnings {
    /// Earliest time of the next log line; `None` while the node has a lease.
    not_before_ms: Option<u64>,
}

impl LeaseWarnings {
    /// Takes the reason why the node has no lease, or `None` if it has one; returns the reason if a log line
    /// is due.
    fn due(&mut self, reason: Option<String>, now_ms: u64) -> Option<String> {
        let Some(reason) = reason else {
            self.not_before_ms = None;
            return None;
        };
        if now_ms < *self.not_before_ms.get_or_insert(now_ms + QUIET_MS) {
            return None;
        }
        self.not_before_ms = Some(now_ms + WARNING_PAUSE_MS);
        Some(reason)
    }
}

/// Returns the text for clients and operators while the node has no lease.
fn no_lease_reason(state: &ClusterState, name: &str, reason: &str) -> String {
    format!(
        "Node {name} has no lease: {reason}. It serves only reads of connections that sent READONLY; they \
         may be stale. If the nodes that are down can be started, start them{}",
        match state.members.len() {
            0 | 1 => String::new(),
            _ => "; if too many are lost for good to elect a coordinator, run `caskctl cluster takeover` on \
                this node to continue without them"
                .to_owned(),
        }
    )
}

impl Member {
    /// Renews the lease as long as the node runs, or until the coordinator refuses it for good.
    pub(crate) async fn run_lease(self: Arc<Self>) {
        let mut warnings = LeaseWarnings::default();
        let mut since_ms = self.host.monotonic_ms();
        while !self.lifecycle.is_refused() {
            if let Some(reason) = self.resignation() {
                self.plane.lease().set_missing_reason(Some(reason));
                tokio::time::sleep(RETRY_PAUSE).await;
                (warnings, since_ms) = (LeaseWarnings::default(), self.host.monotonic_ms());
                continue;
            }
            let renewed = self.try_renew().await;
            let pause = match &renewed {
                Ok(length_ms) => Duration::from_millis(length_ms / 4).max(RENEW_PAUSE_MIN),
                Err(_) => RETRY_PAUSE,
            };
            if renewed.is_ok() {
                since_ms = self.host.monotonic_ms();
                self.plane.lease().set_missing_reason(None);
                self.control.forget_branch();
            }
            if let Some(reason) = warnings.due(renewed.err(), self.host.monotonic_ms()) {
                let fork = self.control.fork_text();
                let reason = fork.clone().unwrap_or(reason);
                tracing::error!(
                    reason,
                    "no lease for 5 s: this node serves none of its partitions; it asks the coordinator \
                     every 100 ms"
                );
                self.plane.lease().set_missing_reason(Some(match fork {
                    Some(fork) => format!("Node {} has no lease: {fork}", self.name_of(self.id)),
                    None => no_lease_reason(&self.topology.state(), &self.name_of(self.id), &reason),
                }));
            }
            self.takeovers.take_over_if_due(since_ms).await;
            tokio::time::sleep(pause).await;
        }
    }

    /// Requests a lease from the coordinator; returns its length in milliseconds, or the reason why it was
    /// not granted.
    async fn try_renew(&self) -> Result<u64, String> {
        if self.lifecycle.is_stopping() {
            return Err("the node is stopping".into());
        }
        if self.plane.store_failed() {
            return Err("its store failed to write: repair the disk, then restart the node".into());
        }
        let known = self.topology.coordinator().or(*self.coordinator_hint.lock());
        let coordinator =
            known.ok_or("no coordinator is known: too few voters are reachable to elect one")?;
        self.check_relocation(coordinator).await?;
        // The lease counts from its request (rule R9).
        let asked_ms = self.host.monotonic_ms();
        let answer = tokio::select! {
            biased;
            answer = self.ask_for_lease(coordinator) => answer?,
            () = self.replaced(coordinator) => {
                return Err(format!("another node was elected in place of {}", self.name_of(coordinator)));
            }
        };
        let shared = match answer {
            ControlAnswer::GrantedAfter { shared, .. } if !MemberBug::LeaseIgnoresChanges.is_planted() => {
                shared
            }
            _ => 0,
        };
        match answer {
            ControlAnswer::Granted { length_ms, time_us }
            | ControlAnswer::GrantedAfter { length_ms, time_us, .. } => {
                // Before the lease is extended: a node that serves must have cluster time.
                self.take_cluster_time(coordinator, asked_ms, time_us)?;
                let from_ms = match planted(Mutation::LeaseFromAnswer) {
                    true => self.host.monotonic_ms(),
                    false => asked_ms,
                };
                let waited_ms = self.wait_for_named(shared).await?;
                match self.take_grant(from_ms + length_ms, shared) {
                    true => Ok(length_ms.saturating_sub(waited_ms)),
                    false => Err("the node is stopping, or takes over".into()),
                }
            }
            ControlAnswer::DeclaredDown => {
                self.register_again();
                Err("it was declared down, and returns as a new incarnation".into())
            }
            ControlAnswer::NotCoordinator(other) => {
                if let Some(other) = other.filter(|node| *node != self.id) {
                    *self.coordinator_hint.lock() = Some(other);
                }
                Err(format!("node {} is no longer the coordinator", self.name_of(coordinator)))
            }
            ControlAnswer::Refused(reason) => {
                let reason = with_upgrade_ways(reason);
                self.lifecycle.refuse(Refusal::Final(reason.clone()));
                Err(reason)
            }
            ControlAnswer::Removed(reason) => {
                self.note_removed();
                self.lifecycle.refuse(Refusal::Removed(reason.clone()));
                Err(reason)
            }
            ControlAnswer::NotYet(reason) | ControlAnswer::Failed(reason) => Err(reason),
            other => Err(format!("the coordinator gave an unexpected answer: {other:?}")),
        }
    }

    /// Waits until a node other than `coordinator` is the coordinator: the former one may never answer, and
    /// the new one grants only a limited time to renew.
    async fn replaced(&self, coordinator: NodeId) {
        let mut coordinators = self.topology.watch_coordinator();
        if coordinators.wait_for(|known| known.is_some_and(|known| known != coordinator)).await.is_err() {
            // The log has stopped: the answer, or its time limit, ends the request.
            std::future::pending().await
        }
    }

    async fn ask_for_lease(&self, coordinator: NodeId) -> Result<ControlAnswer, String> {
        let announcement = self.announcement();
        if coordinator == self.id {
            return Ok(self.coordinator.answer_lease(announcement, self.plane.time_report()));
        }
        let lease_ms = self.topology.state().lease_length_ms();
        let timeout = lease_ms.map_or(FIRST_TIMEOUT, |lease_ms| Duration::from_millis(lease_ms / 2));
        self.control
            .ask(coordinator, ControlRequest::Lease(announcement, self.plane.time_report()), timeout)
            .await
    }

    /// Starts a new incarnation after this one was declared down while the process was alive; its copies are
    /// not trusted (rule R2).
    pub(super) fn register_again(&self) {
        self.plane.lease().end();
        match blocking(|| self.incarnations.begin_next()) {
            Ok(incarnation) => {
                tracing::warn!(incarnation, "this node was declared down and returns as a new incarnation");
            }
            Err(error) => {
                tracing::error!(%error, "cannot increment the incarnation; this node cannot return")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_for_a_missing_lease_is_logged_after_5_s_and_then_every_10_s() {
        let mut warnings = LeaseWarnings::default();
        let mut due = |now_ms| warnings.due(Some("why".into()), now_ms).is_some();
        assert!(!due(100) && !due(5099));
        assert!(due(5100), "five seconds without a lease");
        assert!(!due(5200) && !due(15_099));
        assert!(due(15_100));
        assert_eq!(warnings.due(None, 15_200), None);
        assert_eq!(warnings.due(Some("why".into()), 15_300), None, "it had a lease");
    }
}
