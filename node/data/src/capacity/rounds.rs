//! The coordinator's rounds: it collects the counts of all nodes, and sends their grants with the next round.
//!
//! Invariant: a node gets grants only in the round after one that it has answered. So the writes of a node
//! whose counts are lost stop with its last allowance.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Epoch, NodeId};
use caskade_engine::spaces::Database;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::budget::Budget;
use super::message::{CapacityRequest, Grant, Report, Round};
use super::steward::Steward;
use crate::message::{Answer, Request};
use crate::partition::DataBug;
use crate::shared::{Accounts, Shared};

/// Pause between two rounds while nodes evict or use up their allowances. It doubles with each calm round.
const ROUND_PAUSE_MS_MIN: u64 = 4;
/// Longest pause between two rounds, unless the cluster has more members than this has milliseconds.
const ROUND_PAUSE_MS_MAX: u64 = 250;
/// Longest wait for a report. The other nodes get no further allowance meanwhile.
const REPORT_WAIT: Duration = Duration::from_secs(1);

/// The state of the rounds of one coordinator.
#[derive(Default)]
pub(super) struct Rounds {
    budgets: BTreeMap<Database, Budget>,
    /// The messages of the next round.
    next: BTreeMap<NodeId, Round>,
    pause_ms: u64,
    /// Epoch of the limits of the last round.
    since: Option<Epoch>,
    /// Monotonic time until which evictions wait for all nodes to adopt changed limits. Otherwise the first
    /// one would evict the excess of all, and its hot keys with it.
    adopted_by_ms: u64,
}

impl Rounds {
    /// Performs one round, and returns the pause before the next one.
    pub(super) async fn perform(&mut self, shared: &Shared, own: &Arc<Steward>) -> Duration {
        let (state, accounts) = (shared.state(), shared.allowances.accounts());
        let mut sent = std::mem::take(&mut self.next);
        sent.retain(|_, round| round.since == accounts.since);
        let ask = |node: NodeId| {
            let round =
                sent.get(&node).cloned().unwrap_or(Round { since: accounts.since, ..Round::default() });
            let report = timeout(REPORT_WAIT, report_of(shared, own, node, round));
            async move { Some((node, report.await.ok()??)) }
        };
        if self.since.replace(accounts.since).is_some_and(|former| former != accounts.since) {
            self.adopted_by_ms = shared.host.monotonic_ms() + REPORT_WAIT.as_millis() as u64;
        }
        let nodes = state.members.keys().copied().filter(|node| state.is_up(*node));
        let answers = join_all(nodes.map(ask)).await;
        if answers.iter().all(Option::is_some) || DataBug::FirstNodeEvictsAll.is_planted() {
            self.adopted_by_ms = 0;
        }
        let reports = answers.into_iter().flatten().collect();
        self.decide(&accounts, &reports, shared.host.monotonic_ms() >= self.adopted_by_ms);
        let is_busy = reports.iter().any(|(node, report)| {
            !sent.contains_key(node) || self.next.get(node).is_some_and(|next| is_urgent(report, next))
        });
        self.pause_ms = if is_busy { 0 } else { 2 * self.pause_ms };
        self.pause_ms = self.pause_ms.clamp(ROUND_PAUSE_MS_MIN, ROUND_PAUSE_MS_MAX);
        // At most a thousand calls a second, however large the cluster is.
        Duration::from_millis(self.pause_ms.max(state.members.len() as u64))
    }

    fn decide(&mut self, accounts: &Accounts, reports: &BTreeMap<NodeId, Report>, may_evict: bool) {
        self.budgets.retain(|database, _| accounts.all.contains_key(database));
        for (node, report) in reports {
            self.next
                .insert(*node, Round { since: accounts.since, after: report.number, ..Round::default() });
        }
        for (&database, account) in accounts.all.iter().filter(|_| !reports.is_empty()) {
            let budget = self.budgets.entry(database).or_default();
            for (node, grant) in budget.decide((database, account.limit), reports) {
                let grant = if may_evict { grant } else { Grant { excess: 0, ..grant } };
                self.next.entry(node).or_default().grants.insert(database, grant);
            }
        }
    }
}

async fn report_of(shared: &Shared, own: &Arc<Steward>, node: NodeId, round: Round) -> Option<Report> {
    if node != shared.node {
        let answer = shared.ask(node, &Request::Capacity(CapacityRequest::Round(round))).await;
        return if let Answer::Capacity(report) = answer { Some(*report) } else { None };
    }
    // A task, so that a hung disk of the coordinator does not stop the rounds.
    let (own, (sender, report)) = (Arc::clone(own), oneshot::channel());
    shared.host.spawn(async move { drop(sender.send(own.perform(&round))) });
    report.await.ok()?
}

/// Returns whether a node needs its next message soon.
fn is_urgent(report: &Report, next: &Round) -> bool {
    let mut databases = report.databases.values().zip(next.grants.values());
    report.partitions.iter().any(|(_, is_partial)| *is_partial)
        || databases
            .any(|(held, grant)| held.is_short || grant.excess > 0 || held.taken > grant.allowance / 8)
}
