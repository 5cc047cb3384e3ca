//! Removal of the records that are due and that no client reads, in the partitions that this node serves.
//!
//! Each round of maintenance asks the store's timers what is due, reports that as the backlog, and gives each
//! such partition a [`Pass`]. The passes take turns. A *worker* orders a *wave* of their steps, and waits for
//! its publication, so the writes of clients never queue behind more than a wave of each worker. A backlog
//! that keeps growing gets more workers (rule R27). A node with nothing due runs no task and reads no record.
//!
//! Passes that would meet many cold alarms wait for a walk over these, which takes turns with the others.

mod cold_alarms;
mod pass;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use caskade_api::backlog::{Backlog, Job};
use caskade_base::host::blocking;
use caskade_base::id::Partition;
use caskade_base::mutation::{Mutation, planted};
use caskade_engine::slots::{PARTITIONS, all_partitions};
use caskade_engine::spaces::Space;
use parking_lot::Mutex;

use self::cold_alarms::{ALARMS_MIN, ColdAlarms};
use self::pass::{Pass, Wave};
use super::cells::Cells;

/// Tombstones after which a wave takes no further step.
const WAVE_RECORDS_MAX: u64 = 4096;
/// Time after which a wave takes no further step.
const WAVE_MS_MAX: u64 = 20;
/// Upper bound of the workers. Each may keep a thread busy.
const WORKERS_MAX: usize = 8;
/// Age of a backlog from which on its growth adds a worker in each round.
const LATE_MS: u64 = 1_000;
/// Due records after which a round counts only the first ones of each further partition. The backlog is then
/// understated.
const COUNTED_MAX: u64 = 4_000_000;
/// Tombstones below which a wave is followed by a pause.
const SMALL_WAVE_RECORDS: u64 = 64;
/// Pause of a worker after a small wave, and between two steps that learn expiries.
const PAUSE: Duration = Duration::from_millis(5);
/// Records whose unknown expiries one step learns.
const LEARNED_PER_STEP: usize = 128;
/// Time for which a primary serves before it ends receipts. After an outage, the confirmations that have
/// waited at their entry nodes arrive first (rule R21).
const RECEIPT_GRACE_MS: u64 = 5_000;
/// Due records for which a search for cold alarms delays the next one by a millisecond.
const LISTED_PER_MS: u64 = 100;
/// Keys that a round examines under [`Mutation::ExpireByWalk`].
const WALKED_KEYS: usize = 64;

/// The number of the workers, which follows the backlog.
#[derive(Debug, Default)]
struct Workers {
    running: usize,
    /// Number of those that may run beside the first one.
    further: usize,
    /// Due records at the last round.
    former_amount: u64,
}

impl Workers {
    /// Notes the backlog of a round. Keys that fall due at one moment add no worker, because their backlog
    /// shrinks: more workers would only take time from clients.
    fn note(&mut self, Backlog { amount, age_ms }: Backlog) {
        let amount = amount.min(COUNTED_MAX);
        if age_ms < LATE_MS || amount < WAVE_RECORDS_MAX {
            self.further = self.further.saturating_sub(1);
        } else if amount >= self.former_amount {
            self.further = (self.further + 1).min(WORKERS_MAX - 1);
        }
        self.former_amount = amount;
    }
}

/// Something in which a worker takes steps.
enum Turn {
    Pass(Pass),
    /// With the passes that wait for its end.
    Alarms(Box<ColdAlarms>, Vec<Pass>),
}

/// The state of the expiry. Nobody takes a partition's lock while holding its lock.
#[derive(Default)]
struct State {
    /// For each partition with expiring records, the monotonic time since which the rounds find it served.
    served_since_ms: BTreeMap<Partition, u64>,
    /// The partitions with an unfinished pass.
    in_pass: BTreeSet<Partition>,
    /// Those passes in which no worker takes a step now.
    waiting: VecDeque<Turn>,
    /// The partitions whose passes wait for a walk over alarms, or have done so. No further walk begins
    /// before these end, so that keys and receipts have their turn.
    behind_alarms: BTreeSet<Partition>,
    /// Whether a round has found so much due that a worker should search for cold alarms.
    is_search_due: bool,
    /// Monotonic time before which no such search begins.
    search_rest_ms: u64,
    workers: Workers,
    /// Partition and position of the walk of [`Mutation::ExpireByWalk`].
    walked_to: (Partition, u64),
}

/// The expiry of one node.
pub(super) struct Expiry {
    cells: Arc<Cells>,
    state: Mutex<State>,
    is_learning: AtomicBool,
}

impl Expiry {
    /// Creates the expiry of a node that has made no pass.
    pub(super) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        let cells = Arc::clone(cells);
        Arc::new(Self { cells, state: Mutex::default(), is_learning: AtomicBool::new(false) })
    }

    /// Reports the backlog, and begins the passes that are due and the tasks for them. Reads no disk.
    pub(super) fn start_if_due(self: &Arc<Self>) {
        let shared = &self.cells.shared;
        let served = self.note_served();
        let now_ms = shared.time.now_ms();
        let mut backlog = Backlog::default();
        for (&partition, &served_ms) in &served {
            let counted_max = COUNTED_MAX.saturating_sub(backlog.amount);
            let Some(due) = shared.engine.due(partition, now_ms, counted_max) else { continue };
            backlog.amount += due.records;
            // A record that expired during an outage has not waited for this node.
            backlog.age_ms = backlog.age_ms.max(now_ms.saturating_sub(due.since_ms).min(served_ms));
            self.begin_pass(partition);
        }
        shared.backlogs.note(Job::Expiry, backlog);
        if planted(Mutation::ExpireByWalk) {
            self.walk(&served);
        }
        for _ in 0..self.add_workers(backlog) {
            shared.host.spawn(Arc::clone(self).work());
        }
        let is_unknown = |partition: &Partition| shared.engine.unknown_expiries(*partition) > 0;
        let unknown: Vec<Partition> = served.into_keys().filter(is_unknown).collect();
        if !unknown.is_empty() && !self.is_learning.swap(true, Ordering::AcqRel) {
            shared.host.spawn(Arc::clone(self).learn(unknown));
        }
    }

    /// Returns the partitions with expiring records that this node serves, each with the time for which it
    /// has done so, in milliseconds.
    fn note_served(&self) -> BTreeMap<Partition, u64> {
        let shared = &self.cells.shared;
        let is_served = |partition: &Partition| {
            shared.engine.partition_stats(*partition).expiring_keys > 0 && self.cells.serves(*partition)
        };
        let served: Vec<Partition> = all_partitions().filter(is_served).collect();
        let now_ms = shared.host.monotonic_ms();
        let since_ms = &mut self.state.lock().served_since_ms;
        *since_ms = served.into_iter().map(|it| (it, since_ms.get(&it).copied().unwrap_or(now_ms))).collect();
        since_ms.iter().map(|(partition, since_ms)| (*partition, now_ms - since_ms)).collect()
    }

    /// Returns the number of the workers that have to start, and counts them as running.
    fn add_workers(&self, backlog: Backlog) -> usize {
        let mut state = self.state.lock();
        state.workers.note(backlog);
        state.is_search_due = backlog.amount >= ALARMS_MIN;
        let wanted = if state.in_pass.is_empty() { 0 } else { 1 + state.workers.further };
        let added = wanted.saturating_sub(state.workers.running);
        state.workers.running += added;
        added
    }

    /// Begins a pass over the records of a partition that are due now, unless it has one.
    fn begin_pass(&self, partition: Partition) {
        if !planted(Mutation::ExpireByWalk) {
            self.add_pass(partition, |ends_receipts| {
                Pass::new(partition, self.cells.shared.time.now_ms(), ends_receipts)
            });
        }
    }

    fn add_pass(&self, partition: Partition, create: impl FnOnce(bool) -> Pass) {
        let now_ms = self.cells.shared.host.monotonic_ms();
        let mut state = self.state.lock();
        let since_ms = state.served_since_ms.get(&partition).copied().unwrap_or(now_ms);
        if state.in_pass.insert(partition) {
            state.waiting.push_back(Turn::Pass(create(now_ms >= since_ms + RECEIPT_GRACE_MS)));
        }
    }

    async fn work(self: Arc<Self>) {
        while self.continues() {
            let wave = blocking(|| self.order_wave());
            if wave.records < SMALL_WAVE_RECORDS {
                tokio::time::sleep(PAUSE).await;
            }
            // Otherwise a busy partition would rest until the next round.
            wave.published().await.into_iter().for_each(|partition| self.begin_pass(partition));
        }
    }

    /// Returns whether a worker is still needed. If not, it no longer counts as running.
    fn continues(&self) -> bool {
        let mut state = self.state.lock();
        let continues = !state.in_pass.is_empty() && state.workers.running <= 1 + state.workers.further;
        state.workers.running -= usize::from(!continues);
        continues
    }

    /// Takes steps of the waiting passes, in turn. Blocks.
    fn order_wave(&self) -> Wave {
        let host = &self.cells.shared.host;
        let end_ms = host.monotonic_ms() + WAVE_MS_MAX;
        let mut wave = Wave::default();
        // The mover of a database needs an instant in which no key of it changes.
        if self.cells.shared.databases.present().is_paused {
            return wave;
        }
        self.search_cold_alarms();
        // The passes wait for the end of a pause. Pauses come each second, so all rounds could fall into one.
        while wave.records < WAVE_RECORDS_MAX && host.monotonic_ms() < end_ms && !self.cells.pauses_writes() {
            let Some(mut turn) = self.state.lock().waiting.pop_front() else { break };
            let continues = match &mut turn {
                Turn::Pass(pass) => pass.step(&self.cells, &mut wave),
                Turn::Alarms(alarms, _) => alarms.step(&self.cells, &mut wave),
            };
            let mut state = self.state.lock();
            match turn {
                _ if continues => state.waiting.push_back(turn),
                Turn::Pass(pass) => {
                    state.in_pass.remove(&pass.partition());
                    state.behind_alarms.remove(&pass.partition());
                }
                Turn::Alarms(_, passes) => {
                    state.waiting.extend(passes.into_iter().map(Turn::Pass));
                    // The alarms of this wave stay due until it is published.
                    break;
                }
            }
        }
        wave
    }

    /// Puts a walk before the passes that would meet many cold alarms. Blocks.
    fn search_cold_alarms(&self) {
        let shared = &self.cells.shared;
        let now_ms = shared.host.monotonic_ms();
        let mut state = self.state.lock();
        if !state.behind_alarms.is_empty()
            || now_ms < state.search_rest_ms
            || !std::mem::take(&mut state.is_search_due)
        {
            return;
        }
        let mut partitions = Vec::from_iter(state.in_pass.iter().copied());
        drop(state);
        partitions.retain(|it| shared.engine.space_stats(*it, Space::Other).expiring_keys > 0);
        let (listed, alarms) = ColdAlarms::begin(&shared.engine, &partitions, shared.time.now_ms());
        let mut state = self.state.lock();
        state.search_rest_ms = now_ms + listed as u64 / LISTED_PER_MS;
        let Some(alarms) = alarms.filter(|_| state.behind_alarms.is_empty()) else { return };
        let mut passes: Vec<Pass> = Vec::new();
        for turn in std::mem::take(&mut state.waiting) {
            match turn {
                Turn::Pass(pass) if partitions.binary_search(&pass.partition()).is_ok() => passes.push(pass),
                other => state.waiting.push_back(other),
            }
        }
        if !passes.is_empty() {
            state.behind_alarms.extend(passes.iter().map(Pass::partition));
            state.waiting.push_back(Turn::Alarms(Box::new(alarms), passes));
        }
    }

    /// Learns the expiries that the hints of a release do not state.
    async fn learn(self: Arc<Self>, partitions: Vec<Partition>) {
        let engine = &self.cells.shared.engine;
        for partition in partitions {
            let is_needed = || engine.unknown_expiries(partition) > 0 && self.cells.serves(partition);
            while blocking(|| is_needed().then(|| engine.learn_expiries(partition, LEARNED_PER_STEP)))
                .is_some()
            {
                tokio::time::sleep(PAUSE).await;
            }
        }
        self.is_learning.store(false, Ordering::Release);
    }

    /// Examines the next keys with an expiry, due or not: see [`Mutation::ExpireByWalk`].
    fn walk(&self, served: &BTreeMap<Partition, u64>) {
        let shared = &self.cells.shared;
        let mut left = WALKED_KEYS;
        for _ in all_partitions() {
            let (partition, from) = self.state.lock().walked_to;
            let read = || shared.engine.expiring_page(partition, from, left).ok();
            let mut page = served.contains_key(&partition).then(read).flatten().unwrap_or_default();
            left = left.saturating_sub(page.keys.len());
            if !page.keys.is_empty() {
                let now_ms = shared.time.now_ms();
                page.keys.retain(|key| shared.correction().has_expired(key.expiry_ms, now_ms));
                self.add_pass(partition, |ends| Pass::new(partition, now_ms, ends).only_of(page.keys));
            }
            let next = page.next.map_or(((partition + 1) % PARTITIONS, 0), |next| (partition, next));
            self.state.lock().walked_to = next;
            if left == 0 {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of the further workers after each round with these backlogs.
    fn further(rounds: impl IntoIterator<Item = (u64, u64)>) -> Vec<usize> {
        let mut workers = Workers::default();
        let note = |(amount, age_ms)| {
            workers.note(Backlog { amount, age_ms });
            workers.further
        };
        rounds.into_iter().map(note).collect()
    }

    #[test]
    fn only_a_late_backlog_that_grows_adds_workers_and_they_leave_with_it() {
        let growing = (0..12).map(|round| (10_000 * (round + 1), 500 * round));
        assert_eq!(further(growing.chain([(0, 0); 2])), [0, 0, 1, 2, 3, 4, 5, 6, 7, 7, 7, 7, 6, 5]);
        let at_one_moment = (0..5).map(|round| (1_000_000 - 1000 * round, 500 * round));
        assert_eq!(further(at_one_moment), [0; 5]);
        assert_eq!(further([(1, 60_000); 3]), [0; 3], "a damaged record stays due");
    }
}
