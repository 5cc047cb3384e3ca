//! Frees the pages that no key needs, in the partitions that this node serves: finds their anchors and scraps
//! for [`Primary::sweep`](crate::partition::Primary::sweep), and paces its writes.
//!
//! Any write may replace a head without reading it. So a partition gets a *pass* through its anchors after it
//! was written or one of its stages has ended, and none while it is idle. A node without collections starts
//! no task.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;
use parking_lot::Mutex;

use super::cells::{Cells, Reply, Role};
use crate::api::backlog::{Backlog, Job};
use crate::exchange::AnswerSender;
use crate::host::blocking;
use crate::id::Partition;
use crate::partition::{Phase, Swept, version};

/// Anchors and scraps of one step.
const STEP_ROOTS: usize = 64;
/// Pause for each root that was judged, in microseconds: a busy node judges at most 5,000 a second.
const ROOT_PAUSE_US: u64 = 200;
/// Pause for each removed record, in microseconds: at most 50,000 pages a second are freed.
const RECORD_PAUSE_US: u64 = 20;
/// Pause for each page number that was looked up, in microseconds.
const PROBE_PAUSE_US: u64 = 1;
/// Shortest pause, in microseconds. Shorter ones are added up.
const PAUSE_US_MIN: u64 = 5_000;
/// Age of a pass from which on its steps that free pages cost no pause: clients may make garbage faster than
/// these rates (R27).
const LATE_MS: u64 = 60_000;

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
    is_running: AtomicBool,
}

impl Sweeper {
    /// Creates the sweeper of a node that has made no pass.
    pub(super) fn new(cells: &Arc<Cells>) -> Arc<Self> {
        let needs = Mutex::new(all_partitions().map(|_| Need::Due).collect());
        let (passes, is_running) = Default::default();
        Arc::new(Self { cells: Arc::clone(cells), needs, passes, is_running })
    }

    /// Begins the passes that are due, and a task for them unless one runs.
    pub(super) fn start_if_due(self: &Arc<Self>) {
        let shared = &self.cells.shared;
        let began_ms = shared.host.monotonic_ms();
        let has_roots = |partition: &_| shared.engine.space_stats(*partition, Space::Roots).live_keys > 0;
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
                self.passes.lock().push_back(pass);
            }
        }
        shared.backlogs.note(Job::Sweep, self.backlog(began_ms));
        if !self.passes.lock().is_empty() && !self.is_running.swap(true, Ordering::AcqRel) {
            shared.host.spawn(Arc::clone(self).run());
        }
    }

    /// Returns the number of unfinished passes, and the age of the oldest.
    fn backlog(&self, now_ms: u64) -> Backlog {
        let mut backlog = Backlog::default();
        for need in self.needs.lock().iter() {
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
        while let Some(mut pass) = next() {
            let (swept, goes_on) = self.step(&mut pass).await;
            let is_late = self.cells.shared.host.monotonic_ms() >= pass.began_ms + LATE_MS;
            if goes_on {
                self.passes.lock().push_back(pass);
            } else {
                let need =
                    if pass.is_whole { Need::CleanAt(pass.began_at, pass.until_ms) } else { Need::Due };
                self.needs.lock()[usize::from(pass.partition)] = need;
            }
            if is_late && swept.records > 0 {
                continue;
            }
            pause_us += swept.roots.max(1) as u64 * ROOT_PAUSE_US
                + swept.records as u64 * RECORD_PAUSE_US
                + swept.probes as u64 * PROBE_PAUSE_US;
            if pause_us >= PAUSE_US_MIN {
                tokio::time::sleep(Duration::from_micros(std::mem::take(&mut pause_us))).await;
            }
        }
        self.is_running.store(false, Ordering::Release);
    }

    /// Sweeps the next roots of a pass, and waits until that is published. Returns whether more follow.
    async fn step(&self, pass: &mut Pass) -> (Swept, bool) {
        let (sender, answer) = AnswerSender::new();
        let (engine, partition) = (&self.cells.shared.engine, pass.partition);
        let stepped = blocking(|| {
            // Of a damaged record, the healer takes care: a later pass finds it restored.
            let page = engine.space_page(partition, Space::Roots, pass.from, STEP_ROOTS, |_| true).ok()?;
            let roots: Vec<Bytes> = page.keys.into_iter().map(|root| root.key).collect();
            Some((self.cells.sweep(partition, &roots, Reply::Local(sender))?, page.next))
        });
        let swept = stepped.map(|(swept, _)| swept).unwrap_or_default();
        let is_written = swept.records == 0 || matches!(answer.await, Ok(Ok(_)));
        let Some((_, next)) = stepped.filter(|_| is_written) else {
            pass.is_whole = false;
            return (swept, false);
        };
        pass.is_whole &= !swept.has_undecided;
        pass.until_ms = pass.until_ms.min(swept.stage_ends_ms.unwrap_or(u64::MAX));
        if !swept.has_more {
            pass.from = next.unwrap_or(pass.from);
        }
        (swept, swept.has_more || next.is_some())
    }
}
