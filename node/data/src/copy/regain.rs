//! Fetches the history again that a store has removed because of damage.
//!
//! A damaged store inherits nothing, and its copies become in-sync before it is healed. So afterwards each of
//! them asks another in-sync copy for a [bequest](super::bequest): a follower asks its primary, and a primary
//! a follower.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{NodeId, Partition, Term};
use caskade_cluster::net::{Class, Responder, wire};
use caskade_cluster::state::events::Severity;
use futures::StreamExt as _;

use super::reconciler::Reconciler;
use super::transfer::{CopyError, Transfer};
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::partition::{Phase, version};

/// Upper bound of the partitions that ask at once.
const ASKING_MAX: usize = 4;
/// Pause after a round in which a partition has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

impl Reconciler {
    /// Starts a round over the partitions that have lost their history, unless one is running.
    pub(crate) fn regain_history(self: &Arc<Self>) {
        let Some((store_ms, mut lost)) = self.look_back.lost() else {
            return;
        };
        let Some((known_ms, mut done)) = self.regained.lock().take() else { return };
        if known_ms != store_ms {
            done.clear();
        }
        lost.retain(|partition| !done.contains(partition));
        let reconciler = Arc::clone(self);
        self.shared.host.spawn(async move {
            let asked = futures::stream::iter(lost).map(|partition| reconciler.ask_for_history(partition));
            let answers: Vec<Option<Partition>> = asked.buffer_unordered(ASKING_MAX).collect().await;
            done.extend(answers.iter().flatten());
            if answers.contains(&None) {
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if !answers.is_empty()
                && done
                    .iter()
                    .any(|it| reconciler.look_back.complete_since_ms(*it).is_some_and(|ms| ms < store_ms))
            {
                let shared = &reconciler.shared;
                let message = format!(
                    "node {} has fetched the history that its store had lost",
                    shared.name_of(shared.node)
                );
                shared.report(Severity::Info, shared.node, message);
            }
            *reconciler.regained.lock() = Some((store_ms, done));
        });
    }

    /// Returns the partition once its partner has nothing more to give.
    async fn ask_for_history(&self, partition: Partition) -> Option<Partition> {
        let since_ms = self.look_back.complete_since_ms(partition)?;
        let state = self.shared.state();
        let entry = state.partition(partition)?;
        let term = entry.term;
        let partner = entry.in_sync().map(|replica| replica.node).find(|node| *node != self.shared.node)?;
        let mut up_to = None;
        if entry.primary() == Some(self.shared.node) {
            let last = self
                .cells
                .with_primary(partition, term, |it| (it.phase() == Phase::Serving).then(|| it.last()))??;
            self.transfers.published(partition, term).await.ok()?;
            up_to = Some(version(term, last));
        }
        let request = wire::encode(&Request::Bequeath { partition, term, since_ms, up_to });
        // Each step of the bequest has a time limit, and the call ends with its connection.
        let answer = self.shared.peers.call(partner, Class::Requests, request.into()).await.ok()?;
        matches!(wire::decode::<Answer, MESSAGE_BYTES_MAX>(&answer), Ok(Answer::Count(_)))
            .then_some(partition)
    }

    /// Answers [`Request::Bequeath`].
    pub(crate) fn return_history(
        self: &Arc<Self>,
        heir: NodeId,
        (partition, term): (Partition, Term),
        (since_ms, up_to): (u64, Option<u64>),
        reply: Responder,
    ) {
        let reconciler = Arc::clone(self);
        self.shared.host.spawn(async move {
            let passed = reconciler.pass_earlier_history(heir, (partition, term), (since_ms, up_to)).await;
            let passed = passed
                .inspect_err(|error| tracing::debug!(partition, %heir, %error, "cannot pass the history on"));
            reply.send(
                wire::encode(&passed.map_or_else(|_| reconciler.shared.not_primary(), |()| Answer::Count(1)))
                    .into(),
            );
        });
    }

    async fn pass_earlier_history(
        &self,
        heir: NodeId,
        (partition, term): (Partition, Term),
        (since_ms, up_to): (u64, Option<u64>),
    ) -> Result<(), CopyError> {
        let state = self.shared.state();
        let entry = state.partition(partition).filter(|entry| entry.term == term && entry.is_in_sync(heir));
        let replica = entry.and_then(|entry| entry.replica(heir)).ok_or(CopyError::Void)?;
        match self.look_back.complete_since_ms(partition) {
            Some(own_ms) if own_ms < since_ms => {
                let transfer = Transfer::beside(&state, partition, term, heir)?;
                self.pass_history(transfer, own_ms, up_to.map(|up_to| (up_to, replica.syncing_since)), None)
                    .await
            }
            None if self.shared.engine.keeps_history() => Err(CopyError::Void),
            _ => Ok(()),
        }
    }
}
