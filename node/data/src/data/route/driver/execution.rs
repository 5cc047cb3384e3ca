//! Executes a group of transactions in attempts, rounds and runs.
//!
//! An *attempt* locks the known keys. A *round* evaluates all parts, and then locks the keys that they have
//! guessed; another round follows unless all guesses were right. A *run* evaluates one part, and is repeated
//! alone if it lacks an input. Invariants: an attempt that is not committed has no effect. The commit writes
//! the effects of the last round, and only if each key has been locked since it had the record that this
//! round has read.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::groups::Group;
use super::inputs::{Fetched, Mode, of_read, void};
use super::locking::{Attempt, Halt, held};
use super::plain::{Outcomes, outcomes_of};
use super::store::Driver;
use super::work::{Body, Done, Output, Part, Work};
use super::workspace::{Abort, REPLAYED, Workspace};
use crate::data::route::hold::Hold;
use crate::data::route::ordered::Ordered;
use crate::data::route::two_phase::Terms;
use crate::kv::staging::Plan;
use crate::kv::{
    Action, ActionError, Concluded, Failure, Operation, Outcome, Step, beyond_limit, check_not_refused,
};
use crate::mutation::{Mutation, planted};

/// Number of the attempts that a transaction with bodies or many pages makes, however long each takes.
const ATTEMPTS_MIN: u32 = 4;
/// Longest pause between two attempts.
const PAUSE_MS_MAX: u64 = 20;
/// Upper bound of the rounds of one attempt.
const ROUNDS_MAX: usize = 1024;
/// Rounds whose guesses cost no round trip. A script that fails on a wrong guess finds one key in each.
const BLIND_ROUNDS: usize = 4;
/// Runs of a part after which it waits for its inputs on a thread, so that its cost stays linear.
const TASK_RUNS: usize = 3;
/// Time of a round after which the further members of a group are left to the next group.
const GROUP_TIME_MAX: Duration = Duration::from_millis(200);
/// Factor of the patience for which votes may take. An abort wastes more than the end of a wait for locks.
const VOTE_PATIENCES: u32 = 2;
/// Upper bound of the stamps of absent watched keys that one transaction has in flight.
const STAMPS_MAX: usize = 8192;
const CONTENDED: &str =
    "other transactions or changes of the cluster kept the keys of this transaction; nothing was done; retry";

/// The results of the first members of a group; `None`: a watched key has changed.
type Results = Vec<Option<Done>>;

impl Driver {
    /// Executes the first members of a group, and removes them from it. At least one member leaves, unless
    /// the group has waited for keys that none of them needs any more.
    pub(super) async fn execute_group(&self, group: &mut Group) {
        let abort = match self.attempt_until_done(group).await {
            Ok(results) => {
                let members = group.take(0..results.len());
                if let Some(router) = &self.router {
                    router.shared.note_uses(members.iter().flat_map(|member| member.keys()));
                }
                return members.into_iter().zip(results).for_each(|(member, done)| member.end(Ok(done)));
            }
            Err(Halt::Stalled(partitions)) => return self.divide(group, &partitions, true),
            Err(Halt::Queued(partition)) => return self.divide(group, &[partition], false),
            Err(Halt::Conflict) => Failure::Refused(CONTENDED.to_owned()).into(),
            Err(Halt::Aborted(Abort::Failed(failure))) if failure.is_long() => {
                return group
                    .take(0..group.members.len())
                    .into_iter()
                    .for_each(|member| self.set_aside(member));
            }
            Err(Halt::Aborted(abort)) => abort,
        };
        // The cause may lie in another member: a limit, a damaged or unavailable key, a full disk.
        let count = group.members.len();
        let may_retry = count > 1 && !matches!(abort, Abort::Failed(Failure::Unknown(_)));
        for member in group.take(0..count) {
            if may_retry && self.can_serve(member.keys()) {
                self.start_alone(member);
            } else {
                member.end(Err(abort.clone()));
            }
        }
    }

    async fn attempt_until_done(&self, group: &mut Group) -> Result<Results, Halt> {
        let mut keys = Vec::new();
        let mut attempts = 0;
        let mut deadline = Instant::now() + self.timeout();
        loop {
            let is_plain = group.members.iter().all(|member| member.work.is_plain());
            if attempts >= if is_plain && !self.heavy.is_set() { 1 } else { ATTEMPTS_MIN }
                && Instant::now() >= deadline
            {
                return Err(Halt::Conflict);
            }
            for member in &mut group.members {
                member.piece.after.take_if(|after| after.is_published());
            }
            let mut attempt = Attempt {
                driver: self,
                group,
                keys: &mut keys,
                deadline: &mut deadline,
                disk_time: Duration::ZERO,
                hold: self.hold(is_plain)?,
                workspace: Workspace::new(self),
                places: Vec::new(),
            };
            if attempts >= 2 {
                attempt.keep_locks();
            }
            match attempt.run(attempts == 0).await {
                Err(Halt::Conflict) => attempts += 1,
                ended => return ended,
            }
            // An attempt fails at once while the link to a primary is broken.
            if attempts > 2 {
                tokio::time::sleep(Duration::from_millis(u64::from(attempts).min(PAUSE_MS_MAX))).await;
            }
        }
    }

    /// Returns the locks for an attempt. Version 1 of the peer protocol cannot renew them while a body runs.
    fn hold(&self, is_plain: bool) -> Result<Option<Hold>, Failure> {
        let router =
            self.router.as_ref().filter(|router| is_plain || router.shared.state().uses_protocol_2());
        match router.map(|router| Hold::new(router, &self.heavy)) {
            Some(None) if is_plain => {
                Err(Failure::Refused("this node is starting; nothing was done; retry".into()))
            }
            hold => Ok(hold.flatten()),
        }
    }
}

impl Attempt<'_> {
    async fn run(mut self, is_first: bool) -> Result<Results, Halt> {
        let permits = self.enter(is_first).await?;
        let time = self.time_of_permits();
        let mut executed = pin!(self.execute(is_first));
        if permits.is_some() && !planted(Mutation::PermitsWhileStalled) {
            match timeout(time, &mut executed).await {
                Ok(ended) => return ended,
                Err(_) => drop(permits),
            }
        }
        executed.await
    }

    async fn execute(mut self, is_first: bool) -> Result<Results, Halt> {
        if !self.group.members.is_empty() {
            self.lock_known(is_first).await?;
            self.check_early_reads().await?;
        }
        if self.group.members.is_empty() {
            return Ok(Results::new());
        }
        self.read(0).await?;
        let mut count = self.group.members.len();
        for round in 0..ROUNDS_MAX {
            self.workspace.lock().inputs.reads_guesses = round >= BLIND_ROUNDS;
            let (results, abort) = self.evaluate(&mut count).await;
            if !self.has_guessed_right().await? {
                continue;
            }
            let is_blind = self.hold.as_ref().is_some_and(|hold| !hold.blind.is_empty());
            // A command on all keys must know which of the written ones were present.
            if is_blind && !self.workspace.lock().inputs.answers.is_empty() {
                return Err(Halt::Conflict);
            }
            let Some(abort) = abort else {
                self.follow_pieces().await?;
                self.pass_time().await?;
                return self.commit(results).await;
            };
            if self.group.members.len() == 1 {
                return self.end_aborted(abort).await;
            }
            for member in self.group.take(results.len()..results.len() + 1) {
                match &abort {
                    Abort::Failed(failure) if failure.is_long() => self.driver.set_aside(member),
                    // The limit that it has met may be one of the group.
                    _ => self.driver.start_alone(member),
                }
            }
            self.check_blind_keys()?;
        }
        Err(beyond_limit(&format!("the script finds its keys in more than {ROUNDS_MAX} steps")).into())
    }

    /// Reads the locked keys from this place on. Returns whether the runs have assumed their records.
    async fn read(&mut self, from: usize) -> Result<bool, Halt> {
        let (keys, mut pages) = (&self.keys[from..], Vec::new());
        let entries: Vec<_> = if let Some(Hold { locked, .. }) = &mut self.hold {
            pages = std::mem::take(&mut locked.pages);
            keys.iter().map(|key| locked.entries.get(key).cloned()).collect()
        } else {
            self.driver.read_without_locks(keys).await?
        };
        let (mut workspace, mut were_assumed) = (self.workspace.lock(), true);
        for (key, entry) in keys.iter().zip(entries) {
            were_assumed &= workspace.inputs.set(key, entry);
        }
        workspace.inputs.add(Ok(if pages.is_empty() { Fetched::Nothing } else { Fetched::Pages(pages) }))?;
        Ok(were_assumed)
    }

    /// Locks the keys that the round has guessed, and compares their records.
    async fn has_guessed_right(&mut self) -> Result<bool, Halt> {
        let known = self.keys.len();
        self.keys.append(&mut self.workspace.lock().inputs.guessed);
        if known == self.keys.len() {
            return Ok(true);
        }
        self.lock_further(known).await?;
        let were_assumed = self.read(known).await?;
        let workspace = self.workspace.lock();
        // Only the lock brings the time that the last writer of such a key has seen.
        let is_early = workspace.shown_us.is_some()
            && self.keys[known..].iter().any(|key| workspace.stored(key).is_some());
        Ok(were_assumed && !is_early || planted(Mutation::CommitGuess))
    }

    /// Returns whether the keys that a member watches are as it has seen them.
    async fn is_unchanged(&mut self, Work { watched, absences, .. }: &Work) -> Result<bool, Failure> {
        {
            let workspace = &mut *self.workspace.lock();
            if watched.iter().any(|(key, _)| workspace.has_written(key)) {
                return Ok(planted(Mutation::WatchWithinGroup));
            }
            // A key that has expired since was written. Its stamp would wait for this lock, to remove it.
            if absences.iter().any(|(key, _)| workspace.stored(key).is_some())
                || !workspace.draft.has_versions(watched, |key| workspace.inputs.read(key))?
            {
                return Ok(false);
            }
        }
        let stamp = |key: &Bytes| Operation { key: key.clone(), action: Action::Stamp { with_value: false } };
        for absences in absences.chunks(STAMPS_MAX) {
            let tickets =
                Vec::from_iter(absences.iter().map(|(key, _)| self.driver.store.submit(stamp(key))));
            for (ticket, (_, earlier)) in tickets.into_iter().zip(absences) {
                let outcome = ticket.wait().await.map_err(of_read)?;
                if !matches!(outcome, Outcome::Stamped(now) if now.is_unchanged_since(earlier)) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Evaluates `count` members once, up to one that aborts. Lowers the count if they take long.
    async fn evaluate(&mut self, count: &mut usize) -> (Results, Option<Abort>) {
        self.workspace.lock().begin(self.hold.as_ref().map_or(REPLAYED, Hold::origin));
        self.places.clear();
        self.workspace.lock().inputs.patience = self.is_shared().then(|| self.patience());
        let began = Instant::now();
        let mut results = Results::new();
        while let Some(member) = self.group.members.get(results.len()).filter(|_| results.len() < *count) {
            let evaluated =
                self.evaluate_member(&Arc::clone(&member.work), &member.piece.joined.clone(), began).await;
            let found = &mut self.group.members[results.len()].found;
            found.extend(self.workspace.lock().inputs.used_guesses.drain(..));
            match evaluated {
                Ok(done) => results.push(done),
                Err(abort) => return (results, Some(abort)),
            }
            self.advance_time();
            if began.elapsed() > GROUP_TIME_MAX {
                *count = results.len();
            }
        }
        (results, None)
    }

    async fn evaluate_member(
        &mut self,
        work: &Work,
        joined: &[usize],
        began: Instant,
    ) -> Result<Option<Done>, Abort> {
        let may_end_before =
            |place: usize| work.is_divisible && place > 0 && joined.binary_search(&place).is_err();
        if !work.watched.is_empty() && !self.is_unchanged(work).await? {
            return Ok(None);
        }
        let mut done = Done::default();
        for (place, part) in work.parts.iter().enumerate() {
            match part {
                Part::Step(step) => done.outcomes.push(self.run_step(step, work.parts.len() == 1).await?),
                Part::Flush(database) => self.workspace.lock().flush(*database),
                Part::Message(message) => done.messages.push((message.clone(), true)),
                Part::Body(_) if may_end_before(place) && began.elapsed() > GROUP_TIME_MAX => break,
                Part::Body(body) => {
                    done.bodies.push(self.run_body(body.as_ref()).await?);
                    done.messages.extend(self.workspace.lock().messages.drain(..).map(|it| (it, false)));
                    if may_end_before(place + 1) {
                        self.advance_time();
                    }
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(Some(done))
    }

    /// Time stands still only within one request. A later one must not set an expiry that has passed already.
    fn advance_time(&self) {
        self.workspace.lock().draft.advance_to(self.driver.store.cluster_ms());
    }

    async fn run_step(&mut self, step: &Step, is_alone: bool) -> Result<Result<Outcome, ActionError>, Abort> {
        let (mut runs, mut answer) = (1, Some(self.workspace.lock().evaluate(step)));
        while self.fetch_lack(&mut runs).await? {
            let step = step.clone();
            answer = Workspace::compute(&self.workspace, move |workspace| workspace.evaluate(&step)).await;
        }
        let mut workspace = self.workspace.lock();
        self.places.extend(workspace.record(|| step.clone()));
        let result = answer.ok_or_else(void).flatten()?;
        if let Ok(outcome) = &result {
            let bytes = workspace.draft.keep_answer(outcome)?;
            workspace.count_sent(bytes)?;
        }
        // A command by itself has its refusal as its reply.
        if !is_alone {
            check_not_refused(step, &result)?;
        }
        Ok(result)
    }

    async fn run_body(&mut self, body: &dyn Body) -> Result<Output, Abort> {
        let mut runs = 1;
        self.workspace.lock().save();
        loop {
            self.driver.router.iter().for_each(|router| router.counters.script_runs.add(1));
            let result = body.run(&self.workspace).await;
            let is_void = self.fetch_lack(&mut runs).await;
            if is_void == Ok(false) {
                return Ok(result);
            }
            self.workspace.lock().roll_back();
            is_void?;
        }
    }

    /// Ends a run. If it has lacked an input, fetches that, counts the next run, and returns `true`.
    async fn fetch_lack(&mut self, runs: &mut usize) -> Result<bool, Abort> {
        let (lack, wants_thread) = {
            let workspace = &mut *self.workspace.lock();
            let (inputs, aborted) = (&mut workspace.inputs, workspace.aborted.take());
            inputs.mode = Mode::Task;
            let ended = (inputs.lack.take(), std::mem::take(&mut inputs.wants_thread));
            aborted.map_or(Ok(ended), Err)?
        };
        let Some(lack) = lack else { return Ok(false) };
        self.keep_locks();
        let (fetched, mut workspace) = (lack.await, self.workspace.lock());
        workspace.inputs.add(fetched)?;
        *runs += 1;
        workspace.inputs.wants_thread = wants_thread || *runs > TASK_RUNS && self.driver.has_threads();
        Ok(true)
    }

    /// Waits for the pieces before its members, unless the sequence of one partition orders it behind them.
    async fn follow_pieces(&mut self) -> Result<(), Halt> {
        // Other nodes, and walks, answer from what is published.
        let has_asked = !self.workspace.lock().inputs.answers.is_empty();
        let is_chained = !has_asked && self.workspace.lock().written().next().is_some();
        let sequence = self.hold.as_ref().and_then(Hold::sequence).filter(|_| is_chained);
        let is_awaited = |after: &&Ordered| match sequence {
            Some((partition, _)) if planted(Mutation::PieceAfterLostPiece) => partition != after.sequence.0,
            None if planted(Mutation::PublishBeforeDurable) => false,
            _ => sequence != Some(after.sequence),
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

    async fn pass_time(&mut self) -> Result<(), Halt> {
        let shown_us = {
            let workspace = self.workspace.lock();
            workspace.shown_us.filter(|_| workspace.written().next().is_some())
        };
        let patience = self.patience();
        match self.hold.as_mut().zip(shown_us) {
            Some((hold, time_us)) => hold.pass_time(time_us, patience).await.map_err(Halt::Stalled),
            None => Ok(()),
        }
    }

    /// Commits the last round, and sends its messages.
    async fn commit(mut self, mut results: Results) -> Result<Results, Halt> {
        let (mut effects, events, plan, remembers) = {
            let mut workspace = self.workspace.lock();
            if let ([Some(done)], false) = (&mut results[..], workspace.flushed.is_empty()) {
                let has_value = |key: &&Bytes| workspace.state(key).flatten().is_some();
                done.written = workspace.written().filter(has_value).cloned().collect();
            }
            let mut draft = workspace.take_draft();
            let (originals, (mut effects, events)) =
                (draft.originals.take().unwrap_or_default(), draft.into_effects());
            let stored = |key: &Bytes| workspace.inputs.keys.get(key)?.as_ref();
            let plan = Plan::of(&mut effects, originals, stored, self.driver.uses_protocol_3());
            (effects, events, plan, workspace.has_calls && !self.driver.heavy.is_set())
        };
        if let Some(hold) = self.hold.as_mut().filter(|_| !plan.is_empty()) {
            // Its steps take too long for readers, and may renew a lock after a gap that showed its keys.
            if hold.hides {
                return Err(Failure::long().into());
            }
            self.driver.heavy.leave_thread().await;
            held(hold.stage(plan, &mut effects).await)?;
        }
        let (mut outcomes, mut counts, mut messages) = (Vec::new(), Vec::new(), Vec::new());
        for done in results.iter_mut().flatten() {
            counts.push(done.outcomes.len());
            outcomes.append(&mut done.outcomes);
            messages.extend(done.messages.iter().map(|(message, _)| message.clone()));
        }
        let mut receivers = Vec::new();
        let outcomes = if let Some(hold) = self.hold.take() {
            let terms =
                Terms { remembers, messages: &messages, receivers: Some(&mut receivers), ..Terms::default() };
            let concluded = Concluded { effects, events, outcome: Outcome::Transaction(Some(outcomes)) };
            self.commit_locked(hold, concluded, terms, &mut results).await?
        } else {
            self.commit_without_locks().await?
        };
        if receivers.is_empty() {
            receivers = join_all(messages.into_iter().map(|it| self.driver.store.publish(it))).await;
        }
        let (mut outcomes, mut receivers) = (outcomes.into_iter(), receivers.into_iter());
        for (done, count) in results.iter_mut().flatten().zip(counts) {
            done.outcomes.extend(outcomes.by_ref().take(count));
            let counted = done.messages.drain(..).zip(receivers.by_ref());
            done.receivers.extend(counted.filter_map(|((_, is_part), count)| is_part.then_some(count)));
        }
        Ok(results)
    }

    /// Writes the effects, and returns the outcomes of the steps. Marks the results if they are only ordered.
    async fn commit_locked(
        &mut self,
        hold: Hold,
        concluded: Concluded,
        terms: Terms<'_>,
        results: &mut Results,
    ) -> Result<Outcomes, Halt> {
        let shared = Arc::clone(&hold.router.shared);
        let messages = terms.messages;
        let _open = if concluded.effects.is_empty() { None } else { shared.declare_channels(messages).await };
        let shows_versions = self.group.members.iter().any(|member| !member.work.can_share());
        // The reply to a failed WATCH shows the writes of the group, too.
        let may_end_early = !shows_versions && messages.is_empty() && results.iter().all(Option::is_some);
        let sequence = hold.sequence().filter(|_| may_end_early);
        let mut fate = None;
        let mut late = Vec::new();
        let patience = Some((VOTE_PATIENCES * self.patience().max(self.disk_time), &mut late));
        let terms = Terms { shows_versions, patience, fate: sequence.map(|_| &mut fate), ..terms };
        let committed = hold.commit(concluded, terms).await;
        if let Err(Failure::Unknown(_)) = committed {
            shared.report_unsent(messages);
        }
        let Some(outcome) = committed? else {
            return Err(if late.is_empty() { Halt::Conflict } else { Halt::Stalled(late) });
        };
        if let Some((sequence, fate)) = sequence.zip(fate).filter(|_| !planted(Mutation::ReplyAtOrdering)) {
            let ordered = Ordered::new(sequence, fate);
            results.iter_mut().flatten().for_each(|done| done.ordered = Some(ordered.clone()));
            self.group.note_ordered(ordered, results.len());
        }
        Ok(outcomes_of(outcome)?.unwrap_or_default())
    }

    /// Ends the attempt of a single member.
    async fn end_aborted(mut self, abort: Abort) -> Result<Results, Halt> {
        // A page also differs from its head if the key has changed after a lost lock. An empty commit
        // reports that as a conflict.
        if let Abort::Failed(Failure::Damaged(_)) = abort {
            self.workspace.lock().begin(REPLAYED);
            self.places.clear();
            self.commit(Results::new()).await?;
        }
        Err(Halt::Aborted(abort))
    }
}
