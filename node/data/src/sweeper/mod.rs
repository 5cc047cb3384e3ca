//! Frees the pages that no key needs, in the partitions that this node serves: finds their anchors and scraps
//! for [`Primary::sweep`](crate::partition::Primary::sweep), and paces its writes.
//!
//! Any write may replace a head without reading it. So a partition gets a *pass* through its anchors after it
//! was written or one of its stages has ended, and none while it is idle. A pass reads only the anchors that
//! are new, or whose [owners] have changed. If many of these are cold, as in a new term or after a wave of
//! expiries, the passes leave them to [surveys]. A node without collections starts no task.

mod owners;
mod pace;
mod surveys;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_api::backlog::{Backlog, Job};
use caskade_base::exchange::AnswerSender;
use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_engine::cold::Loaded;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;
use caskade_kv::{Failure, Outcome};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::owners::Owners;
use self::pace::{PAUSE_US_MIN, ROOT_PAUSE_US, STEP_ROOTS, pause_of_freeing_us};
use self::surveys::Surveys;
use super::cells::{Cells, Reply, Role};
use crate::cells::execute::Readable;
use crate::maintenance::survey::Survey;
use crate::partition::{Phase, Swept, version};

/// Roots that one step looks up in memory.
const LISTED_ROOTS: usize = 256;
/// Bytes of records after which one load takes no further one.
const LOAD_BYTES_MAX: u64 = 1 << 20;
/// Page numbers whose pause equals that of an anchor which is passed over: at most 50,000 a second.
const PROBES_PER_PASSED: usize = 20;
/// Age of a pass from which on its steps that free pages cost no pause: clients may make garbage faster than
/// these rates (R27).
const LATE_MS: u64 = 60_000;

type Answer = oneshot::Receiver<Result<Outcome, Failure>>;

/// A walk through the anchors and scraps of one partition.
struct Pass {
    partition: Partition,
    /// Version of the partition's newest published write when the pass began.
    began_at: u64,
    /// Monotonic time at which it began.
    began_ms: u64,
    /// Position of the next step.
    from: u64,
    /// Whether every root so far was judged.
    is_whole: bool,
    /// Cluster time at which the first of the open stages that it has met ends.
    until_ms: u64,
}

/// The need of a partition for a pass.
#[derive(Clone, Copy)]
enum Need {
    /// It needs one.
    Due,
    /// It has one since this monotonic time.
    InPass(u64),
    /// It had no garbage after the write with this version, and gets none before this cluster time.
    CleanAt(u64, u64),
}

/// The sweeper of one node.
pub(super) struct Sweeper {
    cells: Arc<Cells>,
    /// By partition.
    needs: Mutex<Vec<Need>>,
    /// The unfinished passes, which take turns.
    passes: Mutex<VecDeque<Pass>>,
    surveys: Surveys,
    is_running: AtomicBool,
    owners: Owners,
}

impl Sweeper {
    /// Creates the sweeper of a node that has made no pass.
    pub(super) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        let needs = Mutex::new(all_partitions().map(|_| Need::Due).collect());
        let (passes, surveys, is_running, owners) = Default::default();
        Arc::new(Self { cells: Arc::clone(cells), needs, passes, surveys, is_running, owners })
    }

    /// Begins the passes that are due, and a task for them unless one runs.
    pub(super) fn start_if_due(self: &Arc<Self>) {
        let shared = &self.cells.shared;
        let began_ms = shared.host.monotonic_ms();
        let has_roots = |partition: &_| shared.engine.space_stats(*partition, Space::Roots).live_keys > 0;
        self.owners.retain(|partition| has_roots(&partition) && self.cells.serves(partition));
        let mut due = Vec::new();
        for partition in all_partitions().filter(has_roots) {
            let Some(began_at) = self.published(partition) else { continue };
            let need = &mut self.needs.lock()[usize::from(partition)];
            let is_due = match *need {
                Need::Due => true,
                Need::InPass(_) => false,
                Need::CleanAt(version, until_ms) => version != began_at || until_ms <= shared.time.now_ms(),
            };
            if is_due {
                *need = Need::InPass(began_ms);
                let pass =
                    Pass { partition, began_at, began_ms, from: 0, is_whole: true, until_ms: u64::MAX };
                due.push(pass);
            }
        }
        if due.iter().filter(|pass| self.owners.is_new(pass.partition)).count() > 0 {
            self.surveys.ask_for_one();
        }
        self.passes.lock().extend(due);
        shared.backlogs.note(Job::Sweep, self.backlog(began_ms));
        let has_work = !self.passes.lock().is_empty();
        if has_work && !self.is_running.swap(true, Ordering::AcqRel) {
            shared.host.spawn(Arc::clone(self).run());
        }
    }

    #[cfg(test)]
    pub(super) fn is_running(&self) -> bool {
        self.is_running.load(Ordering::Acquire)
    }

    /// Returns the number of unfinished passes and surveys, and the age of the oldest.
    fn backlog(&self, now_ms: u64) -> Backlog {
        let mut backlog = Backlog::default();
        let survey = self.surveys.running_since_ms().map(Need::InPass);
        for need in self.needs.lock().iter().chain(&survey) {
            if let Need::InPass(began_ms) = need {
                backlog.amount += 1;
                backlog.age_ms = backlog.age_ms.max(now_ms.saturating_sub(*began_ms));
            }
        }
        backlog
    }

    /// Returns the version of the newest published write of a partition that this node serves.
    fn published(&self, partition: Partition) -> Option<u64> {
        self.cells.with_role(partition, |role| match role {
            Role::Primary(primary) if primary.phase() == Phase::Serving => {
                Some(version(primary.term(), primary.published()))
            }
            _ => None,
        })
    }

    async fn run(self: Arc<Self>) {
        let (next, mut pause_us) = (|| self.passes.lock().pop_front(), 0);
        // The passes go on between its steps.
        let mut survey: Option<Survey> = None;
        loop {
            survey = survey.or_else(|| self.surveys.begin(&self.cells, &self.owners));
            if let Some(running) = &mut survey {
                match self.surveys.step((&self.cells, &self.owners), running).await {
                    Some(step_us) => pause_us += step_us,
                    None => survey = None,
                }
            }
            match next() {
                Some(pass) => pause_us += self.take_turn(pass).await,
                None if survey.is_none() => break,
                None => {}
            }
            if pause_us >= PAUSE_US_MIN {
                tokio::time::sleep(Duration::from_micros(std::mem::take(&mut pause_us))).await;
            }
        }
        self.is_running.store(false, Ordering::Release);
    }

    /// Does one step of a pass. Returns the pause that this costs, in microseconds.
    async fn take_turn(&self, mut pass: Pass) -> u64 {
        let (swept, goes_on) = self.step(&mut pass).await;
        let is_late = self.cells.shared.host.monotonic_ms() >= pass.began_ms + LATE_MS;
        if goes_on {
            self.passes.lock().push_back(pass);
        } else {
            let need = if pass.is_whole { Need::CleanAt(pass.began_at, pass.until_ms) } else { Need::Due };
            self.needs.lock()[usize::from(pass.partition)] = need;
        }
        if is_late && swept.records > 0 {
            return 0;
        }
        swept.roots.max(1) as u64 * ROOT_PAUSE_US + pause_of_freeing_us(&swept)
    }

    /// Sweeps the next roots of a pass, and waits until that is published. Returns whether more follow.
    async fn step(&self, pass: &mut Pass) -> (Swept, bool) {
        let (engine, partition) = (&self.cells.shared.engine, pass.partition);
        let (listed, mut next) = engine.live_entries(partition, Space::Roots, pass.from, LISTED_ROOTS);
        let mut unknown = self.owners.forget_changed(engine, partition, (pass.from, next), &listed);
        if let Some(first_left) = unknown.get(STEP_ROOTS) {
            next = Some(*first_left);
            unknown.truncate(STEP_ROOTS);
        }
        pass.is_whole &= self.surveys.leave_cold(engine, partition, &mut unknown) == 0;
        let passed =
            listed.partition_point(|root| next.is_none_or(|next| root.position < next)) - unknown.len();
        let judged = if unknown.is_empty() {
            Some((Swept::default(), None))
        } else {
            blocking(|| self.judge(partition, &unknown))
        };
        let Some((mut swept, answer)) = judged else {
            pass.is_whole = false;
            return (Swept::default(), false);
        };
        self.owners.note(partition, &swept.owned);
        swept.probes += passed * PROBES_PER_PASSED;
        if let Some(answer) = answer
            && !matches!(answer.await, Ok(Ok(_)))
        {
            pass.is_whole = false;
            return (swept, false);
        }
        // The next step meets the roots again that have lacked a cold record.
        swept.has_more |= swept.records > 0 && !swept.cold.is_empty();
        pass.is_whole &= !swept.has_undecided;
        pass.until_ms = pass.until_ms.min(swept.stage_ends_ms.unwrap_or(u64::MAX));
        if !swept.has_more {
            pass.from = next.unwrap_or(pass.from);
        }
        let continues = swept.has_more || next.is_some();
        (swept, continues)
    }

    /// Judges the roots at these positions, and loads what that needs without the partition's lock. Returns
    /// the answer to the write, if it has ordered one. Blocks.
    fn judge(&self, partition: Partition, positions: &[u64]) -> Option<(Swept, Option<Answer>)> {
        let (engine, mut loaded, mut tried) = (&self.cells.shared.engine, Loaded::default(), BTreeSet::new());
        // Of a damaged record, the healer takes care: a later pass finds it restored.
        let roots = engine.load_positions(partition, positions, &mut loaded)?;
        let mut is_last = false;
        loop {
            let (sender, answer) = AnswerSender::new();
            // Only a read under the lock reports a damaged record.
            let readable = if is_last { Readable::LoadedOrDisk(&loaded) } else { Readable::Loaded(&loaded) };
            let swept = self.cells.sweep(partition, (&roots, readable), Reply::Local(sender))?;
            if swept.records > 0 || swept.cold.is_empty() || is_last {
                let answer = (swept.records > 0).then_some(answer);
                return Some((swept, answer));
            }
            let (mut new, mut bytes) = (Vec::new(), 0);
            for key in &swept.cold {
                if bytes < LOAD_BYTES_MAX && tried.insert(key.clone()) {
                    bytes += engine.record_bytes(key);
                    new.push(&key[..]);
                }
            }
            is_last = new.is_empty();
            engine.load_in_background(new, &mut loaded);
        }
    }
}
