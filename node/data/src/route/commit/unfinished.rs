//! Finishes the transactions in this node's partitions that their entry nodes have left open.
//!
//! Invariants: only the decider learns an outcome from votes, and it reveals that only once it is published.
//! A transaction stays open while a copy that is not merged yet may have it (rule R17). A later round repeats
//! a step that fails.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::Partition;
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::events::Severity;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::is_internal;
use caskade_kv::{Answer, Outcome, TransactionId, TwoPhase};

use super::committer::Committer;
use super::rounds::answers;
use crate::cells::Role;
use crate::heal::names::shown;
use crate::partition::{Certainty, Doubt, Unfinished};
use crate::shared::name_of_key;

/// Upper bound of the keys of one share that the log names. Further ones are only counted.
const LOGGED_MAX: usize = 1000;
/// Time within which this node learns of a loss that the denying node has had.
const LOSS_PAUSE: Duration = Duration::from_secs(2);

/// One attempt to finish a transaction in a partition.
struct Attempt {
    committer: Arc<Committer>,
    id: TransactionId,
    partition: Partition,
    /// The committed state at the begin of the attempt.
    state: Arc<ClusterState>,
    /// Whether the transaction locks keys here.
    is_open: bool,
}

impl Committer {
    /// Reports the keys that the last round has rolled back, and starts a round.
    pub(crate) fn finish_transactions(self: &Arc<Self>) {
        let shared = &self.shared;
        if let Some(keys) = shared.roll_backs.take_unreported() {
            let message = format!("node {} {}; check them", shared.name_of(shared.node), keys.text());
            shared.report(Severity::Warning, shared.node, message);
        }
        for partition in all_partitions() {
            for (id, unfinished) in self.router.cells.unfinished(partition) {
                let is_open = matches!(unfinished, Unfinished::Prepared { .. } | Unfinished::Deciding { .. });
                let attempt =
                    Attempt { committer: Arc::clone(self), id, partition, state: shared.state(), is_open };
                shared.host.spawn(async move {
                    attempt.finish(unfinished).await;
                });
            }
        }
    }
}

impl Attempt {
    async fn finish(&self, unfinished: Unfinished) -> Option<()> {
        let doubt = Doubt::of(&self.state, self.id);
        if doubt.awaits_merge(self.partition) {
            return self.wait(&doubt);
        }
        match unfinished {
            Unfinished::Prepared { decider, decider_keys, mut voted } => {
                // The abort writes these keys again, which would supersede a commit in an unmerged copy.
                let keys = if doubt.may_merge(decider) { Vec::new() } else { decider_keys.clone() };
                let denial = self.ask_decider(&doubt, decider, keys).await?;
                let finished = self.send(TwoPhase::Finish { committed: denial.is_none() }).await;
                if !voted.is_empty() && finished != Ok(Outcome::Changed(false)) {
                    voted.extend(decider_keys.into_iter().filter(|key| !is_internal(key)));
                    self.report_dropped(denial?, &voted).await;
                }
            }
            Unfinished::Noted { decider } => {
                self.ask_decider(&doubt, decider, Vec::new()).await?;
                self.send(TwoPhase::Forget).await.ok()?;
            }
            Unfinished::Deciding { participants, voted } => self.decide(&doubt, participants, &voted).await?,
            Unfinished::Committed { participants, forgets } => {
                let (waiting, ready): (Vec<_>, Vec<_>) =
                    participants.into_iter().partition(|participant| doubt.awaits_merge(*participant));
                let applied =
                    self.committer.start_in_each(self.id, &ready, &TwoPhase::Finish { committed: true });
                if !waiting.is_empty() {
                    return self.wait(&doubt);
                }
                if answers(applied).await.iter().all(Result::is_ok) && forgets {
                    self.send(TwoPhase::Forget).await.ok()?;
                }
            }
        }
        Some(())
    }

    /// Commits or aborts by the votes of the participants.
    async fn decide(
        &self,
        doubt: &Doubt<'_>,
        mut participants: Vec<Partition>,
        voted: &[Bytes],
    ) -> Option<()> {
        let votes = answers(self.committer.start_in_each(self.id, &participants, &TwoPhase::Poll)).await;
        if votes.iter().all(|vote| *vote == Ok(Outcome::Changed(true))) {
            let finish = TwoPhase::Finish { committed: true };
            // The entry node may have aborted it meanwhile.
            if self.send(finish.clone()).await.ok()? != Outcome::Changed(false) {
                participants.retain(|participant| !doubt.awaits_merge(*participant));
                self.committer.start_in_each(self.id, &participants, &finish);
            }
            return Some(());
        }
        let others =
            participants.into_iter().zip(&votes).filter(|(_, it)| **it != Ok(Outcome::Changed(true)));
        let denial = self.denial_among(doubt, others)?;
        // After a denial no earlier primary can have applied the share, so no key has to be written again.
        let is_dropped = self.send(TwoPhase::Finish { committed: false }).await == Ok(Outcome::Changed(true));
        // The participants ask, so that each reports its own keys.
        if is_dropped {
            self.report_dropped(denial, voted).await;
        }
        Some(())
    }

    /// Returns the decider's denial, or `Some(None)` if it has committed. Returns `None` while neither is
    /// known.
    async fn ask_decider(
        &self,
        doubt: &Doubt<'_>,
        decider: Partition,
        keys: Vec<Bytes>,
    ) -> Option<Option<Certainty>> {
        match self.committer.send_to(self.id, decider, TwoPhase::Resolve { keys }).await {
            Ok(Outcome::Set { .. }) => Some(None),
            answer => self.denial_among(doubt, [(decider, &answer)].into_iter()).map(Some),
        }
    }

    /// Returns the first denial among these answers that counts.
    fn denial_among<'a>(
        &self,
        before: &Doubt<'_>,
        answers: impl Iterator<Item = (Partition, &'a Answer)>,
    ) -> Option<Certainty> {
        let state = self.committer.shared.state();
        let after = Doubt::of(&state, self.id);
        let mut waits = false;
        for (partition, answer) in answers {
            let denial = after.denial(partition);
            // The answer may be from before a merge that has ended since.
            if denial == Certainty::Early || denial != before.denial(partition) {
                waits = true;
            } else if *answer == Ok(Outcome::Unmet) {
                return Some(denial);
            }
        }
        if waits { self.wait(&after) } else { None }
    }

    /// Leaves the transaction open, and names the nodes that it waits for. Returns `None`.
    fn wait<T>(&self, doubt: &Doubt<'_>) -> Option<T> {
        let shared = &self.committer.shared;
        self.committer.router.cells.with_role(self.partition, |role| {
            if let Role::Primary(primary) = role {
                primary.finish_soon(self.id, shared.host.monotonic_ms());
            }
        });
        for node in doubt.awaited().iter().filter(|_| self.is_open) {
            let message = format!(
                "a data directory went back, and only node {} may know the outcome of transactions that were \
                 open then; their keys stay locked, and walks fail; start that node, or remove it",
                shared.name_of(*node)
            );
            shared.report(Severity::Warning, *node, message);
        }
        None
    }

    async fn send(&self, message: TwoPhase) -> Answer {
        self.committer.send_to(self.id, self.partition, message).await
    }

    /// Names the keys of a share that was dropped after this denial.
    async fn report_dropped(&self, denial: Certainty, keys: &[Bytes]) {
        if keys.is_empty() {
            return;
        }
        let names = Vec::from_iter(keys.iter().take(LOGGED_MAX).map(|key| name_of_key(&shown(key))));
        let count = keys.len();
        let shared = &self.committer.shared;
        if denial == Certainty::Certain {
            tracing::info!(count, keys = %names.join(", "), "rolled back an unfinished transaction");
            // The denial may have overtaken the state which shows that its partition went back.
            tokio::time::sleep(LOSS_PAUSE).await;
            if !Doubt::of(&shared.state(), self.id).concerns(self.partition) {
                return;
            }
        }
        tracing::warn!(count, keys = %names.join(", "), "rolled back an unfinished transaction that may have \
            been acknowledged, because another partition may have lost its part of it; check these keys");
        shared.roll_backs.add(count, &names, shared.host.monotonic_ms());
    }
}
