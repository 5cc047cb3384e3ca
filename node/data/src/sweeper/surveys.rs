//! Decides when the sweeper makes a [`Survey`] of the anchors without notes, and judges what that finds.
//!
//! Invariant: between two surveys the passes read at least as many roots one by one as the first has cost in
//! vain. So roots that no survey settles at most double the reads, and the passes get through them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::exchange::AnswerSender;
use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_engine::Record;
use caskade_engine::replicated::{Store, position_of};
use caskade_engine::slots::{all_partitions, partition_of};
use caskade_engine::spaces::Space;
use futures::future::join_all;
use parking_lot::Mutex;

use super::owners::Owners;
use super::pace::{PAUSE_US_MIN, STEP_ROOTS, STRETCH_PAUSE_US, pause_of_freeing_us};
use crate::cells::execute::Readable;
use crate::cells::{Cells, Reply};
use crate::maintenance::survey::{ROOTS_MIN, Survey, Surveyed, tree_in};
use crate::partition::Owned;

/// Roots whose listing for a survey costs about as much as one cold read.
const ROOTS_PER_READ: u64 = 256;
/// Cold reads that take a cloud volume as long as one stretch.
const READS_PER_STRETCH: u64 = 4;

#[derive(Clone, Copy, Default)]
struct State {
    /// Cold roots that the passes have read one by one since the last survey began.
    cold_reads: u64,
    /// The cost of that survey in such reads, and the number of the roots that it has settled.
    balance: (u64, u64),
    /// Monotonic time at which the running one began.
    since_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct Surveys(Mutex<State>);

impl Surveys {
    /// Makes one due, for a partition without notes.
    pub(super) fn ask_for_one(&self) {
        self.0.lock().cold_reads = u64::MAX;
    }

    pub(super) fn running_since_ms(&self) -> Option<u64> {
        self.0.lock().since_ms
    }

    /// Counts the cold ones among the roots at these positions. While a survey runs, it removes them instead,
    /// and returns their number.
    pub(super) fn leave_cold(&self, engine: &Store, partition: Partition, positions: &mut Vec<u64>) -> usize {
        let cached =
            Vec::from_iter(positions.iter().copied().filter(|it| !engine.is_cold_at(partition, *it)));
        let cold = positions.len() - cached.len();
        let mut state = self.0.lock();
        if state.since_ms.is_some() {
            *positions = cached;
            return cold;
        }
        state.cold_reads = state.cold_reads.saturating_add(cold as u64);
        0
    }

    /// Begins a survey, if one is due and pays.
    pub(super) fn begin(&self, cells: &Arc<Cells>, owners: &Owners) -> Option<Survey> {
        let engine = &cells.shared.engine;
        let State { cold_reads, balance: (cost, settled), .. } = *self.0.lock();
        let roots_of = |partition| engine.space_stats(partition, Space::Roots).live_keys;
        if cold_reads < cost.saturating_sub(settled).max(ROOTS_MIN as u64)
            || cold_reads < all_partitions().map(roots_of).sum::<u64>() / ROOTS_PER_READ
        {
            return None;
        }
        *self.0.lock() = State::default();
        let served = all_partitions().filter(|it| roots_of(*it) > 0 && cells.serves(*it));
        let survey = blocking(|| Survey::begin(engine, served, |it, root| !owners.holds(engine, it, root)))?;
        self.0.lock().since_ms = Some(cells.shared.host.monotonic_ms());
        Some(survey)
    }

    /// Reads one stretch, notes the anchors that are in use, and frees the pages of the others. Returns the
    /// pause that this costs, in microseconds; `None` after the last stretch.
    pub(super) async fn step(
        &self,
        (cells, owners): (&Arc<Cells>, &Owners),
        survey: &mut Survey,
    ) -> Option<u64> {
        let Some(found) = blocking(|| survey.step(&cells.shared.engine)) else {
            self.0.lock().since_ms = None;
            return None;
        };
        let mut unowned = BTreeMap::<Partition, Vec<Surveyed>>::new();
        let place = |record: &Record| (position_of(&record.key), record.version);
        let mut noted = 0;
        for surveyed in found {
            let partition = partition_of(&surveyed.anchor.key);
            if let Some(head) = surveyed.owner.as_ref().filter(|owner| tree_in(owner) == Some(surveyed.id)) {
                owners.note(partition, &[Owned { anchor: place(&surveyed.anchor), head: place(head) }]);
                noted += 1;
            } else {
                unowned.entry(partition).or_default().push(surveyed);
            }
        }
        let (freed, pause_us) = free(cells, &unowned).await;
        let (cost, settled) = &mut self.0.lock().balance;
        *cost += READS_PER_STRETCH;
        *settled += noted + freed;
        Some(STRETCH_PAUSE_US + pause_us)
    }
}

/// Sweeps each of these anchors once; what that leaves of a large collection, a pass frees. Returns the
/// number of those that it could sweep, and the pause that is left, in microseconds.
async fn free(cells: &Arc<Cells>, unowned: &BTreeMap<Partition, Vec<Surveyed>>) -> (u64, u64) {
    let mut answers = Vec::new();
    let mut count = 0;
    let mut pause_us = 0;
    for (&partition, anchors) in unowned {
        let mut left = &anchors[..];
        while !left.is_empty() {
            let step = left.iter().take(STEP_ROOTS);
            let roots = Vec::from_iter(step.clone().map(|it| it.anchor.key.clone()));
            let known = Vec::from_iter(step.flat_map(|it| it.owner.iter().chain([&it.anchor])).cloned());
            let (sender, answer) = AnswerSender::new();
            let sweep = || cells.sweep(partition, (&roots, Readable::Known(&known)), Reply::Local(sender));
            let Some(swept) = blocking(sweep) else { break };
            left = &left[swept.roots..];
            count += if swept.records > 0 { swept.roots as u64 } else { 0 };
            answers.push(answer);
            pause_us += pause_of_freeing_us(&swept);
            if pause_us >= PAUSE_US_MIN {
                join_all(std::mem::take(&mut answers)).await;
                tokio::time::sleep(Duration::from_micros(std::mem::take(&mut pause_us))).await;
            }
        }
    }
    join_all(answers).await;
    (count, pause_us)
}
