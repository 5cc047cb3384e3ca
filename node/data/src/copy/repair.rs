//! Compares the in-sync copies of each partition once per `repair_interval_ms`, or at once if an operator
//! asks, and makes them equal if they differ.
//!
//! In-sync copies must never differ. A difference means an undetected fault of a disk or of this program. So
//! it is reported as an error, with both nodes, before anything is changed. The comparison is exact while
//! writes continue (`Transfers::compare_digests`). The primary's state counts, as in every reconciliation.

use std::sync::Arc;
use std::time::Duration;

use caskade_api::backlog::{Backlog, Job};
use caskade_base::id::{NodeId, Partition, Term};
use caskade_cluster::state::events::Severity;
use caskade_engine::slots::{PARTITIONS, all_partitions};

use super::copier::Copier;
use super::transfer::Sent;
use crate::cells::Role;
use crate::maintenance::tasks::Work;
use crate::partition::Phase;

impl Copier {
    /// Compares each partition once per `repair_interval_ms`; never returns.
    pub(crate) async fn run_repair(&self) {
        let pause = || Duration::from_millis(self.shared.live.repair_interval_ms()) / u32::from(PARTITIONS);
        let host = &self.shared.host;
        let mut compared_ms = vec![host.monotonic_ms(); usize::from(PARTITIONS)];
        // The time chooses the first partition, so that a node that restarts often still reaches all (R27).
        let interval_ms = self.shared.live.repair_interval_ms().max(1);
        let mut skipped = (host.wall_ms() % interval_ms * u64::from(PARTITIONS) / interval_ms) as usize;
        loop {
            for partition in all_partitions().skip(std::mem::take(&mut skipped)) {
                self.shared.live.pause(pause).await;
                if self.repair(partition).await {
                    compared_ms[usize::from(partition)] = host.monotonic_ms();
                }
                self.note_comparisons(&compared_ms);
            }
            tracing::debug!("compared the copies of all partitions");
        }
    }

    /// Reports the backlog by the time of each partition's last comparison.
    fn note_comparisons(&self, compared_ms: &[u64]) {
        let now_ms = self.shared.host.monotonic_ms();
        let overdue_ms = 2 * self.shared.live.repair_interval_ms();
        let ages_ms = compared_ms.iter().map(|compared_ms| now_ms - compared_ms);
        let amount = ages_ms.clone().filter(|age_ms| *age_ms > overdue_ms).count() as u64;
        self.shared.backlogs.note(Job::Repair, Backlog { amount, age_ms: ages_ms.max().unwrap_or(0) });
    }

    /// Begins to compare all partitions that this node serves now, without pauses. Returns `false` if such a
    /// comparison is running.
    pub(crate) fn begin_comparison(self: &Arc<Self>) -> bool {
        if self.is_comparing() {
            return false;
        }
        let served = self.cells.serving();
        for _ in &served {
            self.tasks.add_work(Work::Compare, "repair", "comparison of all copies", 0, 0);
        }
        let copier = Arc::clone(self);
        self.shared.host.spawn(async move {
            for partition in served {
                copier.repair(partition).await;
                copier.tasks.finish_work(Work::Compare);
            }
        });
        true
    }

    /// Returns whether a comparison that [`Copier::begin_comparison`] has begun is running.
    pub(crate) fn is_comparing(&self) -> bool {
        self.tasks.has(Work::Compare)
    }

    /// Compares one partition with its in-sync followers, if this node serves it. Returns `false` if a
    /// comparison failed.
    async fn repair(&self, partition: Partition) -> bool {
        let due = self.cells.with_role(partition, |role| match role {
            Role::Primary(primary) if primary.phase() == Phase::Serving => {
                let in_sync = primary
                    .followers()
                    .iter()
                    .filter(|follower| follower.is_in_sync() && !follower.is_broken());
                Some((primary.term(), in_sync.map(|follower| follower.node()).collect::<Vec<_>>()))
            }
            _ => None,
        });
        let Some((term, followers)) = due.filter(|_| self.shared.lease.is_held()) else { return true };
        let mut is_compared = true;
        for node in followers {
            match self.reconciler.transfers.compare_digests(partition, term, node).await {
                Ok(compared) if compared.mine == compared.theirs => {}
                Ok(_) => self.repair_copy(partition, term, node).await,
                // The node no longer has a copy; or it does not answer, and the primary suspends it.
                Err(error) => {
                    tracing::debug!(partition, %node, %error, "cannot compare copies");
                    is_compared = false;
                }
            }
        }
        is_compared
    }

    async fn repair_copy(&self, partition: Partition, term: Term, node: NodeId) {
        let (here, there) = (self.shared.name_of(self.shared.node), self.shared.name_of(node));
        self.shared.report(
            Severity::Error,
            node,
            format!(
                "the copies of partition {partition} (term {term}) on nodes {here} and {there} differ though \
                 both are in-sync: the primary, {here}, makes them equal to its own. Please report this"
            ),
        );
        let stats = self.shared.engine.partition_stats(partition);
        self.tasks.add(node, "repair", "copies differ", stats.live_keys, stats.live_bytes);
        let result = self.reconciler.catch_up(partition, term, node, &mut Sent::default()).await;
        self.reconciler.bequeath_later(partition, term, node);
        self.tasks.finish(node);
        match result {
            Ok(_) => self.shared.report(
                Severity::Warning,
                node,
                format!(
                    "the copies of partition {partition} (term {term}) on nodes {here} and {there} are \
                         equal again"
                ),
            ),
            Err(error) => self.shared.report(
                Severity::Error,
                node,
                format!(
                    "the copies of partition {partition} on nodes {here} and {there} still differ: \
                         {error}"
                ),
            ),
        }
    }
}
