//! Runs scripts without locks, if all their keys are in one partition whose primary is this node.
//!
//! A run reads the newest records, and the primary orders its records unless a key has changed. A run that
//! meets any obstacle has no effect and no result: the attempt under locks follows, and reports what lasts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::exchange::Ticket;
use caskade_base::id::{Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::spaces::is_internal;
use caskade_kv::{Action, Evaluated, Operation, Outcome, TransactionId};
use tokio::time::Instant;

use super::attempt::{Attempt, Results};
use super::groups::{Group, Member};
use super::handle::Driver;
use super::inputs::void;
use super::plain::Outcomes;
use super::work::Part;
use super::workspace::Workspace;
use crate::partition::DataBug;
use crate::route::commit::ordered::{Fate, Ordered};
use crate::route::commit::rounds::WAVE_KEYS;
use crate::route::commit::two_phase::UNNUMBERED;

/// Time in which a simulation lets others write before a commit, as other threads do during an evaluation.
const SIMULATED_EVALUATION: Duration = Duration::from_millis(2);

/// The end of a run without locks that has taken effect.
pub struct Committed {
    /// Waits until its writes, and those that it has seen, are published. `None`: there are none.
    pub pending: Option<Ticket>,
    /// Whether it has writes.
    pub writes: bool,
    /// The sequence that orders them.
    sequence: (Partition, Term),
}

impl Workspace {
    /// Reads the declared keys of runs without locks. Returns the id of their attempt; `None` unless this
    /// node has the keys at hand.
    fn read_declared(&mut self, keys: &[Bytes]) -> Option<TransactionId> {
        let inputs = &mut self.inputs;
        inputs.is_unlocked = true;
        if keys.len() > WAVE_KEYS || !keys.iter().all(|key| inputs.is_at_hand(key) && !is_internal(key)) {
            return None;
        }
        let committer = &inputs.driver.committer;
        // Without a key it commits nothing, and so runs on a starting node, too.
        let Some(partition) = inputs.partition else { return Some(TransactionId(0)) };
        let id: TransactionId = committer.next_transaction()?;
        let entries = committer.router.cells.read_unlocked(partition, keys)?;
        inputs.keys.reserve(keys.len());
        keys.iter().zip(entries).for_each(|(key, entry)| _ = inputs.set(key, entry));
        inputs.check_size().is_ok().then_some(id)
    }

    /// Begins the run of one body on its client's thread. Returns `false` if the driver has to run it.
    pub fn begin_at_once(&mut self, keys: &[Bytes]) -> bool {
        // The writes that wait on this node may be those of its own connection.
        let is_behind: bool = self.inputs.driver.committer.router.runs.has_any(keys.iter());
        let Some(id) = (!is_behind).then(|| self.read_declared(keys)).flatten() else {
            self.release();
            return false;
        };
        self.begin(id);
        self.save();
        true
    }

    /// Ends such a run, and frees its keys. `has_ended`: the body has a result.
    ///
    /// # Errors
    /// It has had no effect. The driver has to run it, and it is known to use these further keys.
    pub fn end_at_once(&mut self, has_ended: bool) -> Result<Committed, Vec<Bytes>> {
        // Its connection orders it by the keys that it declares.
        let found = Vec::from_iter(self.inputs.used_guesses.drain(..));
        let committed = (has_ended && found.is_empty()).then(|| self.commit_unlocked(None)).flatten();
        if committed.is_some() {
            self.inputs.driver.shared().note_uses(self.inputs.keys.keys());
        }
        self.release();
        committed.ok_or(found)
    }

    /// Returns whether the present run has no locks.
    pub fn is_unlocked(&self) -> bool {
        self.inputs.is_unlocked
    }

    /// Ends a run without locks that takes too long to hope for unchanged keys.
    pub fn ask_for_locks(&mut self) {
        self.fail(void());
    }

    /// Returns whether the runs so far cannot commit without locks.
    pub fn needs_locks(&self) -> bool {
        self.check_running().is_err()
            || !self.messages.is_empty()
            || self.has_early_time(&self.inputs.guessed)
    }

    /// Lets the primary order the effects behind an unpublished write of this sequence. Returns `None` if
    /// nothing was done.
    fn commit_unlocked(&mut self, after: Option<(Partition, Term)>) -> Option<Committed> {
        if self.needs_locks() {
            return None;
        }
        let Some(partition) = self.inputs.partition else {
            return after.is_none().then_some(Committed { pending: None, writes: false, sequence: (0, 0) });
        };
        let (share, plan) = self.take_effects();
        if !plan.is_empty() || after.is_some_and(|(other, _)| other != partition) {
            return None;
        }
        let inputs = &self.inputs;
        let overlooked: usize =
            if DataBug::UndeclaredKeyIsNotCompared.is_planted() { inputs.guessed.len() } else { 0 };
        let read = inputs.keys.iter().take(inputs.keys.len() - overlooked);
        let read =
            read.map(|(key, entry)| (key.clone(), entry.as_ref().map_or(0, |it| it.version))).collect();
        let writes: bool = !share.writes.is_empty();
        let evaluated = Evaluated { read, follows_term: after.map(|(_, term)| term), share };
        let key: Bytes = inputs.keys.first()?.0.clone();
        let operation = Operation { key, action: Action::Evaluated(Box::new(evaluated)) };
        let started = inputs.driver.committer.start_here(partition, &operation)?;
        let pending: Option<Ticket> = match started.ticket {
            Ticket::Ready(Ok(Outcome::Changed(true))) => None,
            Ticket::Ready(_) => return None,
            waiting @ Ticket::Waiting { .. } => Some(waiting),
        };
        Some(Committed { pending, writes, sequence: (partition, started.term) })
    }
}

impl Member {
    fn may_run_unlocked(&self) -> bool {
        let work = &self.work;
        let fits = |part: &Part| match part {
            Part::Step(_) => true,
            Part::Body(body) => body.tries_without_locks(),
            Part::Message(_) => DataBug::UnlockedGroupTakesMessages.is_planted(),
            Part::Flush(_) => false,
        };
        let has_conditions: bool =
            !(work.watched.is_empty() && work.absences.is_empty() && work.early_reads.is_empty());
        !(has_conditions
            || work.shows_versions
            || work.receipt.is_some()
            || self.home.is_some()
            || self.is_long)
            && work.parts.iter().all(fits)
    }
}

impl Driver {
    /// Executes the first members of a group without locks. Returns `None` if nothing was done.
    pub(super) async fn attempt_unlocked(&self, group: &mut Group) -> Option<Results> {
        let fits = |group: &Group| !group.is_plain() && group.members.iter().all(Member::may_run_unlocked);
        // Scripts that arrive while a group waits for its locks can still join it.
        let is_here: bool = fits(group) && group.partition().is_some_and(|it| self.committer.is_primary(it));
        if !is_here || group.extend() && !fits(group) {
            return None;
        }
        let workspace = Workspace::new(self);
        let attempt = Attempt {
            driver: self,
            group,
            keys: &mut Vec::new(),
            deadline: &mut Instant::now(),
            disk_time: Duration::ZERO,
            needs: 0,
            workspace: Arc::clone(&workspace),
        };
        let results: Option<Results> = attempt.run_unlocked().await;
        workspace.lock().release();
        results
    }
}

impl Attempt<'_> {
    async fn run_unlocked(mut self) -> Option<Results> {
        self.keys.extend(self.group.distinct_keys());
        let id: TransactionId = self.workspace.lock().read_declared(self.keys)?;
        self.begin_round(0, id, false);
        let mut count: usize = self.group.members.len();
        let (mut results, None) = self.evaluate(&mut count, &mut || {}).await else { return None };
        if self.driver.shared().host.simulation().is_some() {
            tokio::time::sleep(SIMULATED_EVALUATION).await;
        }
        let after: Option<(Partition, Term)> = self.sequence_before()?;
        let Committed { pending, writes, sequence } = self.workspace.lock().commit_unlocked(after)?;
        self.driver.committer.counters.commits.add(writes.into());
        match pending {
            Some(ticket) if writes && !planted(Mutation::ReplyAtOrdering) => {
                let fate = async { ticket.wait().await.map_or_else(Fate::Failed, |_| Fate::Published) };
                self.group.note_ordered(Ordered::new(sequence, fate), &mut results);
            }
            // Reads can be repeated, which the pieces behind an ordered commit could not.
            Some(ticket) if !writes => drop(ticket.wait().await.ok()?),
            _ => {}
        }
        let mut outcomes = Outcomes::new();
        let counts: Vec<usize> = Self::take_outcomes(&mut results, &mut outcomes);
        for outcome in outcomes.iter_mut().flatten() {
            outcome.renumber(&|version| if version < UNNUMBERED { version } else { 0 });
        }
        Some(self.conclude(results, counts, outcomes, Vec::new()))
    }

    /// Returns the sequence of the unpublished pieces before its members, if there are any. Returns `None` if
    /// no sequence orders the group behind all of them.
    fn sequence_before(&self) -> Option<Option<(Partition, Term)>> {
        let pieces = self.group.members.iter().filter_map(|member| member.piece.after.as_ref());
        pieces.filter(|piece| !piece.is_published()).try_fold(None, |sequence, piece| {
            let fits: bool = !piece.has_failed() && sequence.is_none_or(|it| it == piece.sequence);
            fits.then_some(Some(piece.sequence))
        })
    }
}
