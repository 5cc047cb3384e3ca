//! Hands partitions over to the nodes that `ClusterState::successor` names, with this node's consent (rule
//! R3), and stops all at a planned stop. The primary decides when to propose; this file bounds how many stop
//! at once.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Partition, Term};
use caskade_engine::slots::all_partitions;

use super::follow::Roles;
use crate::cells::Role;
use crate::partition::PrimaryEvent;

impl Roles {
    /// Starts the hand-over of each of these partitions for which the committed state asks for one.
    pub(super) fn schedule_hand_overs(self: &Arc<Self>, partitions: &[Partition]) {
        let state = self.shared.state();
        for &partition in partitions {
            if state.primary(partition) != Some(self.shared.node) || !state.hand_over_due(partition) {
                continue;
            }
            let term = state.partitions[usize::from(partition)].term;
            if self.handing_over.lock().insert((partition, term)) {
                self.shared.host.spawn(Arc::clone(self).hand_over(partition, term));
            }
        }
    }

    async fn hand_over(self: Arc<Self>, partition: Partition, term: Term) {
        self.reconciler.wait_for_heirs(partition, term).await;
        if let Ok(_permit) = self.hand_overs.acquire().await {
            let now_ms = self.shared.host.monotonic_ms();
            self.cells.with_primary(partition, term, |primary| {
                primary.on_event(PrimaryEvent::HandOverDue { now_ms });
            });
            self.shared.progress.until(|| !self.cells.is_primary_in(partition, term)).await;
        }
        self.handing_over.lock().remove(&(partition, term));
    }

    /// Prepares a planned stop: stops serving all partitions, and waits at most `timeout` for pending writes.
    pub(crate) async fn stop_all(self: &Arc<Self>, timeout: Duration) {
        let mut terms = Vec::new();
        for partition in all_partitions() {
            self.cells.with_role(partition, |role| {
                if let Role::Primary(primary) = role {
                    primary.stop();
                    terms.push((partition, primary.term()));
                }
            });
        }
        let settled = async {
            for (partition, term) in terms {
                self.shared.progress.until(|| self.is_settled(partition, term)).await;
            }
        };
        if tokio::time::timeout(timeout, settled).await.is_err() {
            tracing::warn!(
                "writes are still pending at the stop: their clients get no answer, and the writes may or \
                may not have been applied"
            );
        }
    }

    fn is_settled(&self, partition: Partition, term: Term) -> bool {
        // Writes that wait for a follower have no client any more.
        self.cells
            .with_primary(partition, term, |it| it.pending_len() == 0 || it.pauses_upkeep())
            .unwrap_or(true)
    }
}
