//! An attempt under locks, from its permits to its commit.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::partition_of;
use caskade_kv::{Concluded, Effect, Failure, Outcome, Share};
use futures::future::join_all;
use tokio::time::timeout;

use super::attempt::{Attempt, Halt, KEY_TIME, ROUNDS_MAX, Results, messages_of, too_many_rounds};
use super::locking::held;
use super::plain::{Outcomes, outcomes_of};
use super::workspace::Abort;
use crate::route::commit::hold::Hold;
use crate::route::commit::ordered::Ordered;
use crate::route::commit::rounds::WAVE_KEYS;
use crate::route::commit::two_phase::Terms;
use crate::subscribers::batch::sent;
use crate::subscribers::publishers::ChannelSet;

/// Factor of the patience for which votes may take. An abort wastes more than the end of a wait for locks.
const VOTE_PATIENCES: u32 = 2;

impl Attempt<'_> {
    /// Runs after so many failed attempts.
    pub(super) async fn run_locked(mut self, mut hold: Hold, failed: u32) -> Result<Results, Halt> {
        if failed >= 2 {
            hold.keep();
        }
        let permits = self.enter(&mut hold, failed == 0).await?;
        // After this time it waits for something else than this node's processors.
        let time =
            self.driver.committer.contention.patience() + KEY_TIME * self.keys.len().min(WAVE_KEYS) as u32;
        let mut executed = pin!(self.execute(hold, failed == 0));
        if permits.is_some() && !planted(Mutation::PermitsWhileStalled) {
            match timeout(time, &mut executed).await {
                Ok(ended) => return ended,
                Err(_) => drop(permits),
            }
        }
        executed.await
    }

    async fn execute(&mut self, mut hold: Hold, is_first: bool) -> Result<Results, Halt> {
        if !self.group.members.is_empty() {
            self.lock_known(&mut hold, is_first).await?;
            self.check_early_reads(&hold).await?;
        }
        if self.group.members.is_empty() {
            return Ok(Results::new());
        }
        self.read_locked(&mut hold, 0)?;
        let mut count = self.group.members.len();
        for round in 0..ROUNDS_MAX {
            self.begin_round(round, hold.id, hold.hides);
            let (results, abort) = self.evaluate(&mut count, &mut || hold.keep()).await;
            // A wrong guess only costs a needless standstill, so its keys need no locks.
            if let (Some(abort @ Abort::NeedsStandstill(_)), 1) = (&abort, self.group.members.len()) {
                return Err(Halt::Aborted(abort.clone()));
            }
            if let Some(from) = self.add_guesses().await? {
                self.lock_further(&mut hold, from).await?;
                if !self.read_locked(&mut hold, from)? {
                    continue;
                }
            }
            // A command on all keys must know which of the written ones were present.
            if !hold.blind.is_empty() && !self.workspace.lock().inputs.answers.is_empty() {
                return Err(Halt::Conflict);
            }
            let Some(abort) = abort else {
                self.follow_pieces(&hold).await?;
                self.pass_time(&mut hold).await?;
                return self.commit(hold, results).await;
            };
            if !self.driver.expel(self.group, results.len(), &abort) {
                if self.doubts(&abort) {
                    self.commit(hold, Results::new()).await?;
                }
                return Err(Halt::Aborted(abort));
            }
            self.check_blind_keys(&hold)?;
        }
        Err(too_many_rounds())
    }

    fn read_locked(&self, Hold { locked, .. }: &mut Hold, from: usize) -> Result<bool, Halt> {
        let entries = self.keys[from..].iter().map(|key| locked.entries.get(key).cloned()).collect();
        self.note_records(from, entries, std::mem::take(&mut locked.pages))
    }

    /// Waits for the pieces before its members, unless the sequence of one partition orders it behind them.
    async fn follow_pieces(&mut self, hold: &Hold) -> Result<(), Halt> {
        // Other nodes, and walks, answer from what is published.
        let has_asked = !self.workspace.lock().inputs.answers.is_empty();
        let is_chained = !has_asked && self.workspace.lock().written().next().is_some();
        let sequence = hold.sequence().filter(|_| is_chained);
        let is_awaited = |after: &&Ordered| match sequence {
            Some((partition, _)) if planted(Mutation::PieceAfterLostPiece) => partition != after.sequence.0,
            None if planted(Mutation::PublishBeforeDurable) => false,
            _ => sequence != Some(after.sequence) || after.has_failed(),
        };
        let awaited = Vec::from_iter(
            self.group.members.iter().filter_map(|it| it.piece.after.as_ref()).filter(is_awaited),
        );
        if awaited.is_empty() {
            return Ok(());
        }
        drop(timeout(self.patience(), join_all(awaited.into_iter().map(Ordered::fate))).await);
        let behind = self
            .group
            .take_if(|it| it.piece.after.as_ref().filter(is_awaited).is_some_and(|it| !it.is_published()));
        let is_valid = behind.is_empty() && !has_asked;
        behind.into_iter().for_each(|member| member.end(Ok(None)));
        if is_valid { Ok(()) } else { Err(Halt::Conflict) }
    }

    async fn pass_time(&mut self, hold: &mut Hold) -> Result<(), Halt> {
        let shown_us = {
            let workspace = self.workspace.lock();
            workspace.shown_us.filter(|_| workspace.written().next().is_some())
        };
        let patience = self.patience();
        match shown_us {
            Some(time_us) => hold.pass_time(time_us, patience).await.map_err(Halt::Stalled),
            None => Ok(()),
        }
    }

    /// Commits the last round, and sends its messages.
    async fn commit(&mut self, mut hold: Hold, mut results: Results) -> Result<Results, Halt> {
        let mut receipts: Vec<(Bytes, Effect)> = self.receipts(&results);
        let mut outcomes = Vec::new();
        let counts = Self::take_outcomes(&mut results, &mut outcomes);
        let (Share { writes: mut effects, events }, plan) = self.workspace.lock().take_effects();
        let remembers = self.workspace.lock().has_calls && !self.driver.heavy.is_set();
        if !plan.is_empty() {
            // Its steps take too long for readers, and may renew a lock after a gap that showed its keys.
            if hold.hides {
                return Err(Failure::long().into());
            }
            self.driver.heavy.leave_thread().await;
            held(hold.stage(plan, &mut effects).await)?;
        }
        effects.append(&mut receipts);
        let (messages, events_before) = messages_of(&results);
        let shared = Arc::clone(&hold.committer.shared);
        let open = (!messages.is_empty() && !effects.is_empty())
            .then(|| shared.notifications.gaps.publishers.open_commit());
        let (is_declared, mut sending) = (open.is_some() && shared.declare_channels(&messages).await, None);
        let only_reads = !self.workspace.lock().has_writing_step;
        let terms = Terms {
            remembers,
            only_reads,
            messages: &messages,
            events_before: &events_before,
            is_declared,
            sending: Some(&mut sending),
            ..Terms::default()
        };
        let concluded = Concluded { effects, events, outcome: Outcome::Transaction(Some(outcomes)) };
        let outcomes = self.commit_locked(hold, concluded, terms, &mut results).await?;
        let sending =
            sending.or_else(|| messages.first().map(|_| shared.announce(&messages, &[], is_declared)));
        let receivers = if let Some(sending) = sending { sent(sending).await? } else { Vec::new() };
        Ok(self.conclude(results, counts, outcomes, receivers))
    }

    /// Writes the effects, and returns the outcomes of the steps. Marks the results if they are only ordered.
    async fn commit_locked(
        &mut self,
        hold: Hold,
        concluded: Concluded,
        terms: Terms<'_>,
        results: &mut Results,
    ) -> Result<Outcomes, Halt> {
        let shared = Arc::clone(&hold.committer.shared);
        let messages = terms.messages;
        let shows_versions = self.group.members.iter().any(|member| !member.work.can_share());
        // The reply to a failed WATCH shows the writes of the group, too.
        let may_end_early = !shows_versions && messages.is_empty() && results.iter().all(Option::is_some);
        let sequence = hold.sequence().filter(|_| may_end_early);
        let mut fate = None;
        let mut late = Vec::new();
        let patience = Some((VOTE_PATIENCES * self.patience().max(self.disk_time), &mut late));
        let mut late_shares = None;
        let terms = Terms {
            shows_versions,
            patience,
            fate: sequence.map(|_| &mut fate),
            late_shares: Some(&mut late_shares),
            ..terms
        };
        let committed = hold.commit(concluded, terms).await;
        if matches!(committed, Err(Failure::Unknown(_))) && !messages.is_empty() {
            shared.report_unsent(ChannelSet::of(messages));
        }
        let Some(outcome) = committed? else {
            return Err(if late.is_empty() { Halt::Conflict } else { Halt::Stalled(late) });
        };
        if let Some((sequence, fate)) = sequence.zip(fate).filter(|_| !planted(Mutation::ReplyAtOrdering)) {
            self.group.note_ordered(Ordered::reported(sequence, fate), results);
        }
        // Only the members that may have keys in these partitions wait for them.
        if let Some((partitions, publication)) = late_shares {
            for (member, done) in self.group.members.iter().zip(results) {
                let is_concerned = !member.work.is_plain()
                    || member.keys().any(|key| partitions.contains(&partition_of(key)));
                done.iter_mut().for_each(|done| done.ordered = is_concerned.then(|| publication.clone()));
            }
        }
        Ok(outcomes_of(outcome)?.unwrap_or_default())
    }
}
