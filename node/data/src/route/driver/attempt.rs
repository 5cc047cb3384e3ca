//! Evaluates a group of transactions in rounds and runs.
//!
//! An *attempt* locks the known keys. A *round* evaluates all parts, and then locks the keys that they have
//! guessed; another round follows unless all guesses were right. A *run* evaluates one part, and is repeated
//! alone if it lacks an input. Invariants: an attempt that is not committed has no effect. The commit writes
//! the effects of the last round, and only if each key has been locked since it had the record that this
//! round has read.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::channels::Message;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_kv::{
    Action, ActionError, Entry, Failure, Operation, Outcome, Step, TransactionId, beyond_limit,
    check_not_refused,
};
use tokio::time::Instant;

use super::groups::Group;
use super::handle::{Driver, PageList};
use super::inputs::{Fetched, Mode, of_read, void};
use super::plain::Outcomes;
use super::walks::Walks;
use super::work::{Body, Done, Output, Part, Work};
use super::workspace::{Abort, Published, SharedWorkspace, Workspace};
use crate::partition::{check_key_count, is_blind};
use crate::route::commit::rounds::WAVE_KEYS;

/// Time that each key adds to the patience of its transaction.
pub(super) const KEY_TIME: Duration = Duration::from_micros(100);
/// Number of the stalls that double no patience. A transaction often meets a stalled one before their cause.
const PLAIN_STALLS: u32 = 2;
/// Upper bound of the doublings of the patience. They let a transaction end on a cluster that is just slow.
const DOUBLINGS_MAX: u32 = 8;
/// Upper bound of the rounds of one attempt.
// docs/limits.md#lua: Reruns of a script that keeps using more undeclared keys | error; nothing is changed
pub(super) const ROUNDS_MAX: usize = 1024;
/// Rounds whose guesses cost no round trip. A script that fails on a wrong guess finds one key in each.
const BLIND_ROUNDS: usize = 4;
/// Runs of a part after which it waits for its inputs on a thread, so that its cost stays linear.
const TASK_RUNS: usize = 3;
/// Time of a round after which the further members of a group are left to the next group.
const GROUP_TIME_MAX: Duration = Duration::from_millis(200);
/// Upper bound of the stamps of absent watched keys that one transaction has in flight. Further ones wait.
const STAMPS_MAX: usize = 8192;

/// The results of the first members of a group; `None`: a watched key has changed.
pub(super) type Results = Vec<Option<Done>>;

/// Called before an evaluation waits, so that its locks last.
type BeforeWait<'a> = &'a mut (dyn FnMut() + Send);

/// Reason why an attempt ends without a commit.
pub(super) enum Halt {
    Aborted(Abort),
    /// Another transaction had a key, or a lock was lost. A further attempt may succeed.
    Conflict,
    /// These partitions, ascending, have kept it waiting while it had locks.
    Stalled(Vec<Partition>),
    /// It waits for its turn in this partition, and must do so without other locks or other members.
    Queued(Partition),
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
        Self::Aborted(failure.into())
    }
}

pub(super) struct Attempt<'a> {
    pub(super) driver: &'a Driver,
    pub(super) group: &'a mut Group,
    /// The keys that this attempt and the earlier ones have found.
    pub(super) keys: &'a mut Vec<Bytes>,
    /// Time after which no further attempt begins.
    pub(super) deadline: &'a mut Instant,
    /// Time that its stalled partitions have just taken for a write.
    pub(super) disk_time: Duration,
    /// The memory that it reserves first, because an earlier attempt has lacked it.
    pub(super) needs: u64,
    pub(super) workspace: SharedWorkspace,
}

pub(super) fn too_many_rounds() -> Halt {
    beyond_limit(&format!("the script finds its keys in more than {ROUNDS_MAX} steps")).into()
}

/// Returns the messages of all members, and the number of the events before each.
pub(super) fn messages_of(results: &Results) -> (Vec<Message>, Vec<usize>) {
    let all = results.iter().flatten().flat_map(|done| &done.messages);
    all.map(|it| (it.message.clone(), it.events_before)).unzip()
}

impl Attempt<'_> {
    /// Returns the time for which it waits while others may be waiting for it.
    pub(super) fn patience(&self) -> Duration {
        if planted(Mutation::PatientLocks) {
            return 4 * self.driver.timeout();
        }
        let stalls =
            self.group.members.iter().map(|member| member.stalls + member.lost_turns).max().unwrap_or(0);
        let doublings = stalls.saturating_sub(PLAIN_STALLS).min(DOUBLINGS_MAX);
        self.driver.committer.contention.patience() * (1 << doublings) + KEY_TIME * self.keys.len() as u32
    }

    pub(super) async fn weigh_keys(&mut self) {
        if self.keys.len() > WAVE_KEYS {
            self.driver.heavy.leave_thread().await;
        }
    }

    /// Adds the members' keys to the known ones. Returns those that a first attempt overwrites unread, and
    /// those that any attempt deletes unread.
    pub(super) fn note_keys(&mut self, is_first: bool) -> Result<[BTreeSet<Bytes>; 2], Failure> {
        let mut known = BTreeSet::new();
        let [mut blind, mut deleted] = [BTreeSet::new(), BTreeSet::new()];
        let mut is_certain = true;
        for work in self.group.members.iter().map(|member| &member.work) {
            is_certain &= work.watched.is_empty();
            known.extend(work.watched.iter().map(|(key, _)| key));
            for part in &work.parts {
                is_certain &= matches!(part, Part::Step(_) | Part::Message(_));
                match part {
                    Part::Step(Step::One(Operation { key, action }))
                        if is_certain && is_first && is_blind(action) =>
                    {
                        blind.extend(known.insert(key).then(|| key.clone()));
                    }
                    Part::Step(Step::One(Operation { key, action: Action::Delete })) if is_certain => {
                        deleted.extend(known.insert(key).then(|| key.clone()));
                    }
                    part => known.extend(part.keys()),
                }
            }
        }
        known.extend(self.keys.iter().chain(self.group.members.iter().flat_map(|member| &member.found)));
        *self.keys = known.into_iter().cloned().collect();
        check_key_count(self.keys.len()).map(|()| [blind, deleted])
    }

    /// Notes the records of the keys from this place on. Returns whether the runs have assumed them.
    pub(super) fn note_records(
        &self,
        from: usize,
        entries: Vec<Option<Entry>>,
        pages: PageList,
    ) -> Result<bool, Halt> {
        let keys = &self.keys[from..];
        let mut workspace = self.workspace.lock();
        let mut were_assumed = true;
        for (key, entry) in keys.iter().zip(entries) {
            were_assumed &= workspace.inputs.set(key, entry);
        }
        workspace.inputs.add(Ok(if pages.is_empty() { Fetched::Nothing } else { Fetched::Pages(pages) }))?;
        Ok(were_assumed && !workspace.has_early_time(keys) || planted(Mutation::CommitGuess))
    }

    /// Adds the keys that the round has guessed to the known ones. Returns the place of the first one.
    pub(super) async fn add_guesses(&mut self) -> Result<Option<usize>, Halt> {
        let known = self.keys.len();
        self.keys.append(&mut self.workspace.lock().inputs.guessed);
        if known == self.keys.len() {
            return Ok(None);
        }
        check_key_count(self.keys.len())?;
        self.weigh_keys().await;
        Ok(Some(known))
    }

    /// Begins a round. `hides`: readers wait for its keys.
    pub(super) fn begin_round(&mut self, round: usize, id: TransactionId, hides: bool) {
        let mut workspace = self.workspace.lock();
        workspace.inputs.reads_guesses = round >= BLIND_ROUNDS;
        workspace.is_later_round = round > 0;
        workspace.prepaid_bytes = self.group.members.iter().map(|member| member.work.bytes()).sum();
        workspace.begin(id);
        workspace.inputs.patience = (self.group.is_shared() || hides).then(|| self.patience());
    }

    /// Drops the last round, and returns whether an empty commit must confirm its abort. A page also differs
    /// from its head if the key has changed meanwhile.
    pub(super) fn doubts(&mut self, abort: &Abort) -> bool {
        drop(self.workspace.lock().take_draft());
        matches!(abort, Abort::Failed(Failure::Damaged(_)))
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
            let tickets = Vec::from_iter(
                absences.iter().map(|(key, _)| self.driver.committer.router.submit(stamp(key))),
            );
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
    pub(super) async fn evaluate(
        &mut self,
        count: &mut usize,
        before_wait: BeforeWait<'_>,
    ) -> (Results, Option<Abort>) {
        let began = Instant::now();
        let mut results = Results::new();
        while let Some(member) = self.group.members.get(results.len()).filter(|_| results.len() < *count) {
            let evaluated = self
                .evaluate_member(&Arc::clone(&member.work), &member.piece.joined.clone(), began, before_wait)
                .await;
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
        before_wait: BeforeWait<'_>,
    ) -> Result<Option<Done>, Abort> {
        let may_end_before =
            |place: usize| work.is_divisible && place > 0 && joined.binary_search(&place).is_err();
        if !work.watched.is_empty() && !self.is_unchanged(work).await? {
            return Ok(None);
        }
        let mut done = Done::default();
        self.workspace.lock().walks = Walks::new(work.has_standstill.load(Ordering::Relaxed));
        for (place, part) in work.parts.iter().enumerate() {
            match part {
                Part::Step(step) => {
                    done.outcomes.push(self.run_step(step, work.parts.len() == 1, before_wait).await?)
                }
                Part::Flush(database) => self.workspace.lock().flush(*database),
                Part::Message(message) => {
                    let events_before = self.workspace.lock().draft.event_count();
                    done.messages.push(Published { message: message.clone(), is_part: true, events_before });
                }
                Part::Body(_) if may_end_before(place) && began.elapsed() > GROUP_TIME_MAX => break,
                Part::Body(body) => {
                    done.bodies.push(self.run_body(body.as_ref(), before_wait).await?);
                    done.messages.append(&mut self.workspace.lock().messages);
                    if may_end_before(place + 1) {
                        self.advance_time();
                    }
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        self.workspace.lock().check_walks(!done.messages.is_empty())?;
        self.prepare_receipt(work, &mut done)?;
        Ok(Some(done))
    }

    /// Time stands still only within one request. A later one must not set an expiry that has passed already.
    fn advance_time(&self) {
        self.workspace.lock().draft.advance_to(self.driver.shared().time.now_ms());
    }

    async fn run_step(
        &mut self,
        step: &Step,
        is_alone: bool,
        before_wait: BeforeWait<'_>,
    ) -> Result<Result<Outcome, ActionError>, Abort> {
        let (mut runs, mut answer) = (1, Some(self.workspace.lock().evaluate(step)));
        while self.fetch_lack(&mut runs, before_wait).await? {
            let step = step.clone();
            answer = Workspace::compute(&self.workspace, move |workspace| workspace.evaluate(&step)).await;
        }
        let mut workspace = self.workspace.lock();
        let result = answer.ok_or_else(void).flatten()?;
        if let Ok(outcome) = &result {
            let kept = workspace.draft.keep_answer(outcome);
            kept.map_err(|failure| if failure.is_long() { Failure::short_of_memory() } else { failure })?;
        }
        // A command by itself has its refusal as its reply.
        if !is_alone {
            check_not_refused(step, &result)?;
        }
        Ok(result)
    }

    async fn run_body(&mut self, body: &dyn Body, before_wait: BeforeWait<'_>) -> Result<Output, Abort> {
        let mut runs = 1;
        self.workspace.lock().save();
        loop {
            self.driver.committer.counters.script_runs.add(1);
            let result = body.run(&self.workspace).await;
            let is_void = self.fetch_lack(&mut runs, before_wait).await;
            if is_void == Ok(false) {
                return Ok(result);
            }
            self.workspace.lock().roll_back();
            is_void?;
        }
    }

    /// Ends a run. If it has lacked an input, fetches that, counts the next run, and returns `true`.
    async fn fetch_lack(&mut self, runs: &mut usize, before_wait: BeforeWait<'_>) -> Result<bool, Abort> {
        let (lack, wants_thread) = {
            let workspace = &mut *self.workspace.lock();
            let (inputs, aborted) = (&mut workspace.inputs, workspace.aborted.take());
            inputs.mode = Mode::Task;
            let ended = (inputs.lack.take(), std::mem::take(&mut inputs.wants_thread));
            aborted.map_or(Ok(ended), Err)?
        };
        let Some(lack) = lack else { return Ok(false) };
        before_wait();
        let (fetched, mut workspace) = (lack.await, self.workspace.lock());
        workspace.inputs.add(fetched)?;
        *runs += 1;
        workspace.inputs.wants_thread = wants_thread || *runs > TASK_RUNS && self.driver.has_threads();
        Ok(true)
    }

    /// Takes the outcomes out of the results of the last round. Returns their number for each member.
    pub(super) fn take_outcomes(results: &mut Results, outcomes: &mut Outcomes) -> Vec<usize> {
        let counts = results.iter().flatten().map(|done| done.outcomes.len()).collect();
        results.iter_mut().flatten().for_each(|done| outcomes.append(&mut done.outcomes));
        counts
    }

    /// Gives the members their committed outcomes, and the numbers of the `receivers` of their messages.
    pub(super) fn conclude(
        &self,
        mut results: Results,
        counts: Vec<usize>,
        outcomes: Outcomes,
        receivers: Vec<u64>,
    ) -> Results {
        let mut outcomes = outcomes.into_iter();
        let mut receivers = receivers.into_iter();
        for (done, count) in results.iter_mut().flatten().zip(counts) {
            done.outcomes.extend(outcomes.by_ref().take(count));
            self.driver.shared().pool.keep_all(done.outcomes.iter_mut().flatten());
            let counted = done.messages.drain(..).zip(receivers.by_ref());
            done.receivers.extend(counted.filter_map(|(it, count)| it.is_part.then_some(count)));
        }
        results
    }
}
