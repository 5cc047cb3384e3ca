//! Leases: the coordinator registers the nodes that request one, and grants them as long as a majority of the
//! voters confirms it (rule R9). The decisions are in [`caskade_cluster::state::lease`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Incarnation, NodeId};
use caskade_cluster::state::lease::{LeaseTable, NoLease, latest_confirmation};
use caskade_cluster::state::time::TimeReport;
use caskade_cluster::state::{Announcement, Change, Verdict};
use futures::future::join_all;

use super::Coordinator;
use super::admission::{Registration, registration};
use super::duties::ROUND;
use crate::control::{ControlAnswer, ControlRequest};

/// Confirmations requested from the voters per lease.
const CONFIRMATIONS_PER_LEASE: u64 = 8;
/// Time limit for a voter to report its last confirmation of a coordinator; a voter that is down delays no
/// longer.
const LAST_CONFIRMED_TIMEOUT: Duration = Duration::from_millis(150);

impl Coordinator {
    /// Requests confirmations of the coordinator from the voters: leases extend from the last confirmation.
    pub(crate) async fn run_confirmations(self: Arc<Self>) {
        let mut coordinators = self.topology.watch_coordinator();
        loop {
            let asked_ms = self.host.monotonic_ms();
            let elected = self.with_leases(|_| ()).and(self.topology.leading());
            if elected.is_some()
                && self.topology.confirm_leadership().await.is_ok()
                // A confirmation by the voters of a former term is not valid in this one.
                && self.topology.leading() == elected
            {
                self.with_leases(|leases| leases.confirmed(asked_ms));
            }
            // Read in each round: a node that joins learns the cluster's lease only after its start.
            let pause = self
                .topology
                .state()
                .lease_length_ms()
                .map(|lease_ms| Duration::from_millis(lease_ms / CONFIRMATIONS_PER_LEASE));
            self.next_round(&mut coordinators, pause.unwrap_or(ROUND)).await;
        }
    }

    /// As a new coordinator: asks the voters for their last confirmation of a former coordinator, so that it
    /// waits only for the rest of that one's grants. With too few answers, the next round repeats it.
    pub(super) async fn ask_former_leases(&self) {
        let Some(elected) = self.topology.leading() else { return };
        if !self.with_leases(|leases| leases.awaits_former()).unwrap_or_default() {
            return;
        }
        let voter_sets = self.topology.voter_sets();
        let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        let answers = join_all(voters.into_iter().map(|voter| self.ask_last_confirmed(voter, elected))).await;
        let confirmed_ms: BTreeMap<NodeId, u64> = answers.into_iter().flatten().collect();
        let (state, now_ms) = (self.topology.state(), self.host.monotonic_ms());
        let heard = confirmed_ms.keys().filter_map(|voter| state.member(*voter));
        for Announcement { node, incarnation, .. } in heard.map(|member| &member.announcement) {
            self.with_leases(|leases| leases.heard(*node, *incarnation, now_ms));
        }
        let Some(latest_ms) = latest_confirmation(&voter_sets, &confirmed_ms) else { return };
        // The table may by now be of another election, which the voters were not asked about.
        if self.topology.leading() == Some(elected) {
            self.with_leases(|leases| leases.former_confirmed(latest_ms));
        }
    }

    /// Returns the time, by this node's clock, at which a voter last confirmed a coordinator of a term before
    /// `elected`. `None`: the voter did not answer in time, or may still confirm one.
    async fn ask_last_confirmed(&self, voter: NodeId, elected: u64) -> Option<(NodeId, u64)> {
        let age_ms = if voter == self.id {
            self.topology.last_confirmed_before(elected)?
        } else {
            let question = ControlRequest::LastConfirmed { term: elected };
            match self.control.ask(voter, question, LAST_CONFIRMED_TIMEOUT).await {
                Ok(ControlAnswer::LastConfirmed { age_ms }) => age_ms,
                _ => return None,
            }
        };
        // Counted back from the arrival of the answer: the result is at worst later than the confirmation.
        Some((voter, self.host.monotonic_ms().saturating_sub(age_ms)))
    }

    /// Calls `f` with the lease table of this coordinator, which is a new one for each term of its election.
    pub(super) fn with_leases<T>(&self, f: impl FnOnce(&mut LeaseTable) -> T) -> Option<T> {
        let mut leases = self.leases.lock();
        let (term, lease_ms) = (self.topology.leading()?, self.topology.state().lease_length_ms()?);
        let now_ms = self.host.monotonic_ms();
        let table = match leases.take() {
            Some((elected, table)) if elected == term => table,
            Some((_, former)) => former.elected_again(now_ms),
            None => LeaseTable::new(lease_ms, now_ms),
        };
        let (_, table) = leases.insert((term, table));
        Some(f(table))
    }

    /// Answers a request for a lease; registers the node first if necessary.
    pub(crate) fn answer_lease(
        self: &Arc<Self>,
        announcement: Announcement,
        time: TimeReport,
    ) -> ControlAnswer {
        if !self.control.is_coordinator() {
            return ControlAnswer::NotCoordinator(self.topology.coordinator());
        }
        let (node, incarnation) = (announcement.node, announcement.incarnation);
        self.note_time(node, time);
        match registration(&self.topology.state(), &announcement) {
            Registration::Up => {
                self.note_alive(node);
                self.grant(node, incarnation)
            }
            Registration::Down => ControlAnswer::DeclaredDown,
            Registration::Refused(reason) => self.answer_refused(&announcement, reason),
            Registration::Removed(reason) => ControlAnswer::Removed(reason),
            Registration::New => {
                self.register(announcement);
                ControlAnswer::NotYet("the node is being registered".into())
            }
        }
    }

    fn grant(self: &Arc<Self>, node: NodeId, incarnation: Incarnation) -> ControlAnswer {
        let granted = self.with_leases(|leases| {
            // Check again: an entry of a former coordinator is applied here before a majority confirms this
            // one.
            let up = self.topology.state().is_up(node);
            let now_ms = self.host.monotonic_ms();
            up.then(|| {
                leases
                    .grant(node, incarnation, now_ms)
                    .inspect_err(|_| leases.heard(node, incarnation, now_ms))
            })
        });
        // Read after the grant: the state then has all that was committed before its confirmation.
        let state = self.topology.state();
        match granted.flatten() {
            // Cluster time is sent only with a lease, and so only by a coordinator that a majority confirmed.
            Some(Ok(length_ms)) => match self.time_to_grant() {
                Some(time_us) if state.uses_protocol_7() => {
                    ControlAnswer::GrantedAfter { length_ms, time_us, shared: state.shared_epoch() }
                }
                Some(time_us) => ControlAnswer::Granted { length_ms, time_us },
                None => ControlAnswer::NotYet("a majority of voters has to report cluster time first".into()),
            },
            Some(Err(NoLease::Unconfirmed)) => {
                ControlAnswer::NotYet("no majority of voters confirms the coordinator".into())
            }
            Some(Err(NoLease::Condemned)) => {
                ControlAnswer::NotYet("its lease had expired; the node is being declared down".into())
            }
            None => {
                ControlAnswer::NotYet("the coordinator or the node's registration has just changed".into())
            }
        }
    }

    /// Registers a node known from gossip, if it must be registered.
    pub(crate) fn register_heard(self: &Arc<Self>, announcement: &Announcement) {
        match registration(&self.topology.state(), announcement) {
            Registration::New => self.register(announcement.clone()),
            registration => {
                tracing::debug!(node = %announcement.node, ?registration, "a report does not lead to a \
                    registration")
            }
        }
    }

    /// Registers a node that announced itself; one registration of an incarnation at a time.
    fn register(self: &Arc<Self>, announcement: Announcement) {
        let key = (announcement.node, announcement.incarnation);
        if self.awaits_predecessor(&announcement) || !self.registering.lock().insert(key) {
            return;
        }
        let coordinator = Arc::clone(self);
        self.host.spawn(async move {
            let now_ms = coordinator.host.monotonic_ms();
            coordinator.with_leases(|leases| leases.registered(key.0, key.1, now_ms));
            match coordinator.control.propose_here(vec![Change::Register(announcement)]).await.as_deref() {
                Ok([Verdict::Rejected(reason)]) => {
                    tracing::info!(node = %key.0, reason, "did not register a node; the node retries");
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(node = %key.0, %error, "could not register a node; the node retries");
                }
            }
            coordinator.registering.lock().remove(&key);
        });
    }
}
