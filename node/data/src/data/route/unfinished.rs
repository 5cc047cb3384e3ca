//! Finishes the transactions in this node's partitions that their entry nodes have left open.
//!
//! Invariant: only the decider learns an outcome from votes, and it reveals that only once it is published.
//! The next round repeats a step that fails.

use std::sync::Arc;

use bytes::Bytes;
use caskade_engine::slots::all_partitions;

use super::rounds::answers;
use super::router::Router;
use crate::id::Partition;
use crate::kv::{Outcome, TransactionId, TwoPhase};
use crate::partition::Unfinished;

impl Router {
    /// Starts a round.
    pub(crate) fn finish_transactions(self: &Arc<Self>) {
        for partition in all_partitions() {
            for (id, unfinished) in self.cells.unfinished(partition) {
                let router = Arc::clone(self);
                self.shared.host.spawn(async move {
                    router.finish_transaction(id, partition, unfinished).await;
                });
            }
        }
    }

    async fn finish_transaction(
        self: &Arc<Self>,
        id: TransactionId,
        partition: Partition,
        unfinished: Unfinished,
    ) -> Option<()> {
        match unfinished {
            Unfinished::Prepared { decider, decider_keys: keys, voted } => {
                let committed = self.decision(id, decider, TwoPhase::Resolve { keys }).await?;
                let finished = self.send_to(id, partition, TwoPhase::Finish { committed }).await;
                if !committed && finished != Ok(Outcome::Changed(false)) {
                    report_dropped(&voted);
                }
            }
            Unfinished::Noted { decider } => {
                self.decision(id, decider, TwoPhase::Resolve { keys: Vec::new() }).await?;
                self.send_to(id, partition, TwoPhase::Forget).await.ok()?;
            }
            Unfinished::Deciding { participants, voted } => {
                let votes = answers(self.start_in_each(id, &participants, &TwoPhase::Poll)).await;
                if votes.iter().all(|vote| *vote == Ok(Outcome::Changed(true))) {
                    let finish = TwoPhase::Finish { committed: true };
                    // The entry node may have aborted it meanwhile.
                    if self.send_to(id, partition, finish.clone()).await.ok()? != Outcome::Changed(false) {
                        self.start_in_each(id, &participants, &finish);
                    }
                } else if votes.contains(&Ok(Outcome::Unmet))
                    && !self.decision(id, partition, TwoPhase::Abort).await?
                {
                    // The participants ask, so that each reports its own keys.
                    report_dropped(&voted);
                }
            }
            Unfinished::Committed { participants, forgets } => {
                let applied = self.start_in_each(id, &participants, &TwoPhase::Finish { committed: true });
                if answers(applied).await.iter().all(Result::is_ok) && forgets {
                    self.send_to(id, partition, TwoPhase::Forget).await.ok()?;
                }
            }
        }
        Some(())
    }

    /// Returns whether a transaction is committed; `None` if its decider does not say.
    async fn decision(
        self: &Arc<Self>,
        id: TransactionId,
        decider: Partition,
        question: TwoPhase,
    ) -> Option<bool> {
        match self.send_to(id, decider, question).await {
            Ok(Outcome::Set { .. }) => Some(true),
            Ok(Outcome::Unmet) => Some(false),
            _ => None,
        }
    }
}

/// Names the keys of a vote that was dropped. A partition that has lost its journal looks like one that never
/// voted, so no node can tell whether the client has had its reply.
fn report_dropped(keys: &[Bytes]) {
    if !keys.is_empty() {
        tracing::warn!(
            ?keys,
            "rolled back an unfinished transaction on these keys; it was not acknowledged, \
            unless a takeover, a restored directory or a give-up has lost data; only then check these keys"
        );
    }
}
