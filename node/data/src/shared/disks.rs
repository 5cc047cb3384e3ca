//! Free disk space: of this node by measurement, of other nodes by their acknowledgements and reports.
//!
//! A primary refuses a client's write that adds data if its own disk or that of a follower is below its
//! minimum. It refuses before it orders, so nothing was done then. Reads, deletions and replication
//! continue with the space below the mark. Invariants: the state follows the mark within [`MEASURE_PAUSE`],
//! or [`FAR_PAUSE`] if other programs take [`FAR_BYTES`] in that time. It follows sooner during heavy
//! appends, because appended bytes bring the next measurement forward. After a write that found no space
//! (`AppendError::NoSpace`), the disk counts as full for [`FULL_MS`], whatever is measured. It also counts
//! as full while it has no more room than the open shares need. A full disk gets only writes that add no data
//! or were admitted earlier, so these may draw on the store's reserve.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use caskade_base::disk::{DiskState, Forecast, Mark, Marks, Trend};
use caskade_base::host::Host;
use caskade_base::id::{NodeId, Partition};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::ClusterState;
use caskade_cluster::state::events::Severity;
use caskade_engine::AppendError;
use caskade_engine::replicated::Store;
use caskade_engine::stats::Space;
use caskade_kv::Failure;
use parking_lot::Mutex;

use super::notices::Notices;
use super::progress::Progress;
use crate::partition::{KeptRoom, Need, Primary};

/// Longest time between two measurements of the disk.
const MEASURE_PAUSE: Duration = Duration::from_millis(200);
/// The same while at least [`FAR_BYTES`] are free above the low mark.
const FAR_PAUSE: Duration = Duration::from_secs(1);
/// Bytes above the low mark from which on a disk is measured less often.
const FAR_BYTES: u64 = 4 << 30;
/// Bounds of the bytes that are appended between two measurements.
const UNMEASURED_BYTES: (u64, u64) = (16 << 10, 64 << 20);
/// Time for which a disk counts as full after a write found no space; after that the next write is tried.
const FULL_MS: u64 = 1_000;
/// Time for which descriptors count as lacking after an append found none.
const LACKING_MS: u64 = 2_000;

/// Free space of this node's disk, and the last known disk states of other nodes.
pub struct Disks {
    node: NodeId,
    engine: Store,
    host: Host,
    /// The low mark and the minimum, as the settings give them.
    marks: Mutex<(Mark, Mark)>,
    notices: Notices,
    progress: Progress,
    own: Mutex<Own>,
    /// State of this node's disk, readable without the lock.
    state: Arc<AtomicU8>,
    /// Bytes that may be appended before the next measurement.
    unmeasured: AtomicI64,
    /// Whether [`FAR_BYTES`] were free above the low mark at the last measurement.
    is_far: AtomicBool,
    /// Whether values have used up the free space and their part of the store's reserve.
    is_exhausted: AtomicBool,
    /// Bytes that are kept for the open shares of this node's primaries.
    kept: Arc<AtomicU64>,
    /// Reading of the monotonic clock until which this disk counts as full.
    full_until_ms: AtomicU64,
    /// Reading of that clock until which descriptors count as lacking.
    lacking_until_ms: AtomicU64,
    /// Last received state of other nodes' disks; a node without one counts as `Ok`.
    others: ArcSwap<BTreeMap<NodeId, DiskState>>,
}

#[derive(Debug, Default)]
struct Own {
    space: Space,
    marks: Marks,
    trend: Trend,
    forecast: Option<Forecast>,
}

/// Bytes that count in [`Disks::kept`] until this is dropped.
#[derive(Debug)]
struct Kept {
    bytes: u64,
    total: Arc<AtomicU64>,
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

/// Free space of a node's disk, for reports and answers.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskStats {
    /// Free and total bytes; 0 before the first successful measurement.
    pub space: Space,
    /// Low mark and minimum.
    pub marks: Marks,
    /// State by the marks.
    pub state: DiskState,
    /// Time until the minimum; `None` if no measured rate leads there.
    pub forecast: Option<Forecast>,
}

impl Disks {
    /// Creates the state before the first measurement. `marks`: the low mark and the minimum.
    pub(crate) fn new(
        node: NodeId,
        engine: &Store,
        host: &Host,
        marks: (Mark, Mark),
        notices: &Notices,
        progress: &Progress,
    ) -> Self {
        Self {
            node,
            engine: engine.clone(),
            host: host.clone(),
            marks: Mutex::new(marks),
            notices: notices.clone(),
            progress: progress.clone(),
            own: Mutex::default(),
            state: Arc::default(),
            unmeasured: AtomicI64::default(),
            is_far: AtomicBool::default(),
            is_exhausted: AtomicBool::default(),
            kept: Arc::default(),
            full_until_ms: AtomicU64::default(),
            lacking_until_ms: AtomicU64::default(),
            others: ArcSwap::default(),
        }
    }

    /// Notes that an append has found no file descriptor, and reports the first of a series.
    pub(crate) fn note_no_descriptor(&self, error: &AppendError) {
        let now_ms = self.host.monotonic_ms();
        if self.lacking_until_ms.swap(now_ms + LACKING_MS, Ordering::Relaxed) <= now_ms {
            let message = format!("writes wait for a file descriptor; no acknowledged one is lost: {error}");
            self.notices.report(Severity::Error, self.node, message);
        }
    }

    /// Returns whether appends are being retried for lack of a file descriptor.
    pub(crate) fn lacks_descriptors(&self) -> bool {
        self.host.monotonic_ms() < self.lacking_until_ms.load(Ordering::Relaxed)
    }

    /// Changes the low mark and the minimum, and measures the disk against them.
    pub(crate) fn set_marks(&self, marks: (Mark, Mark)) {
        let before = std::mem::replace(&mut *self.marks.lock(), marks);
        if before != marks {
            self.measure();
        }
    }

    /// Measures this node's disk at intervals, for as long as the node runs.
    pub(crate) async fn run_measurements(&self) {
        loop {
            self.measure();
            let is_far = self.is_far.load(Ordering::Relaxed);
            tokio::time::sleep(if is_far { FAR_PAUSE } else { MEASURE_PAUSE }).await;
        }
    }

    /// Returns the free space of this node's disk, as last measured.
    pub fn own(&self) -> DiskStats {
        let own = self.own.lock();
        let Own { space, marks, forecast, .. } = *own;
        DiskStats { space, marks, state: self.own_state(), forecast }
    }

    /// Returns the state of this node's disk.
    pub fn own_state(&self) -> DiskState {
        DiskState::from_byte(self.state.load(Ordering::Acquire)).unwrap_or_default()
    }

    /// Returns a function that returns whether this node's disk is above its low mark. It owns no store.
    pub(crate) fn room_reader(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let state = Arc::clone(&self.state);
        move || state.load(Ordering::Acquire) == DiskState::Ok as u8
    }

    /// Returns whether no disk is known to be below its low mark.
    pub(crate) fn all_have_room(&self) -> bool {
        self.own_state() == DiskState::Ok && self.others.load().values().all(|state| *state == DiskState::Ok)
    }

    /// Returns the last received state of a node's disk.
    fn of(&self, node: NodeId) -> DiskState {
        self.others.load().get(&node).copied().unwrap_or_default()
    }

    /// Notes the state of another node's disk.
    pub fn note(&self, node: NodeId, state: DiskState) {
        if self.of(node) == state {
            return;
        }
        self.others.rcu(|others| {
            let mut others = BTreeMap::clone(others);
            others.insert(node, state);
            others
        });
        tracing::debug!(%node, %state, "the disk state of another node changed");
        self.progress.note();
    }

    /// Forgets the disks of nodes that are no longer members.
    pub(crate) fn forget_removed(&self, state: &ClusterState) {
        let is_gone = |node: &NodeId| state.member(*node).is_none();
        if self.others.load().keys().any(is_gone) {
            self.others.rcu(|others| {
                let mut others = BTreeMap::clone(others);
                others.retain(|node, _| !is_gone(node));
                others
            });
        }
    }

    /// Counts bytes that are about to be appended; measures the disk if enough were appended since the last
    /// time.
    pub(crate) fn note_appending(&self, bytes: u64) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.unmeasured.fetch_sub(bytes, Ordering::AcqRel) <= bytes {
            self.measure();
        }
    }

    /// Keeps room for a share until the result is dropped; `None` if the disk is far from full. The disk
    /// counts as full afterwards if it lacks that room.
    pub(crate) fn keep_room(&self, bytes: u64) -> Option<KeptRoom> {
        if self.is_far.load(Ordering::Relaxed) {
            return None;
        }
        self.kept.fetch_add(bytes, Ordering::AcqRel);
        self.note_appending(bytes);
        Some(Arc::new(Kept { bytes, total: Arc::clone(&self.kept) }))
    }

    fn measure(&self) {
        // Another thread measures it now.
        let Some(mut own) = self.own.try_lock() else { return };
        let space = match self.engine.space() {
            Ok(space) => space,
            Err(error) => return tracing::debug!(%error, "cannot measure the free space of the disk"),
        };
        let now_ms = self.host.monotonic_ms();
        let (low, minimum) = *self.marks.lock();
        let marks = Marks::of(low, minimum, space.total_bytes);
        let free = space.free_bytes;
        own.trend.note(now_ms, free);
        let forecast = own.trend.forecast(now_ms, free, marks.minimum);
        (own.space, own.marks, own.forecast) = (space, marks, forecast);
        let before = self.own_state();
        self.is_far.store(free.saturating_sub(marks.low) >= FAR_BYTES, Ordering::Relaxed);
        let (least, most) = UNMEASURED_BYTES;
        // The least bytes are appended without a measurement, however few are free.
        let needed = self.kept.load(Ordering::Acquire) + least;
        self.is_exhausted.store(free + self.engine.lendable_bytes() < needed + least, Ordering::Release);
        let full = free < needed || now_ms < self.full_until_ms.load(Ordering::Acquire);
        let after = if full { DiskState::Full } else { before.next(marks, free) };
        let after = if planted(Mutation::StaysFull) && before.refuses() { before } else { after };
        let thresholds = [marks.low, marks.minimum, needed];
        let below = thresholds.into_iter().filter(|mark| *mark <= free).max().unwrap_or(0);
        let unmeasured = ((free - below) / 2).clamp(least, most);
        self.unmeasured.store(i64::try_from(unmeasured).unwrap_or(i64::MAX), Ordering::Release);
        self.set_state(before, after, space, marks);
    }

    fn set_state(&self, before: DiskState, after: DiskState, space: Space, marks: Marks) {
        if before == after {
            return;
        }
        self.state.store(after as u8, Ordering::Release);
        self.engine.lend_reserve(after == DiskState::Full);
        // Merges run without window and rate while space is low.
        self.engine.set_space_low(after > DiskState::Ok);
        let (node, free, total) = (self.node.short(), mib(space.free_bytes), mib(space.total_bytes));
        let (severity, message) = match after {
            DiskState::Ok => {
                (Severity::Info, format!("the disk of node {node} has room again: {free} of {total} free"))
            }
            DiskState::Low => (
                Severity::Warning,
                format!(
                    "the disk of node {node} is low: {free} of {total} free, the low threshold is {}; \
                     compactions run without window and rate; enlarge the file system or add a node before \
                     {} are left",
                    mib(marks.low),
                    mib(marks.minimum)
                ),
            ),
            DiskState::Minimum | DiskState::Full => (
                Severity::Error,
                format!(
                    "the disk of node {node} is at its minimum: {free} of {total} free, the minimum is {}; \
                     writes that add data to its copies are refused, reads and deletes work; delete keys, \
                     enlarge the file system or add a node",
                    mib(marks.minimum)
                ),
            ),
        };
        self.notices.report(severity, self.node, message);
        self.progress.note();
    }

    /// Notes that a write found no space. Nothing of it is on disk.
    pub(crate) fn note_no_space(&self, partition: Partition, error: &AppendError) {
        tracing::debug!(partition, %error, "a write found no space on this disk");
        let until_ms = self.host.monotonic_ms() + FULL_MS;
        self.full_until_ms.fetch_max(until_ms, Ordering::AcqRel);
        self.measure();
    }

    /// Fails if this primary must not order a client's write now, because this disk or that of a follower has
    /// no space. The error is the node without space.
    pub(crate) fn check_room<A, W, D>(&self, primary: &Primary<A, W, D>, need: Need) -> Result<(), NodeId> {
        if primary.is_stuck() {
            return Err(self.node);
        }
        let bound = match need {
            // A write that finds no room here would hold up the deletions of its partition.
            Need::Little if self.is_exhausted() => return Err(self.node),
            Need::Nothing | Need::Little => return Ok(()),
            Need::Much => DiskState::Full,
            Need::Data => DiskState::Minimum,
        };
        if self.own_state() < bound && self.others.load().is_empty() {
            return Ok(());
        }
        if self.own_state() >= bound {
            return Err(self.node);
        }
        match primary.followers().iter().find(|follower| self.of(follower.node()) >= bound) {
            Some(follower) => Err(follower.node()),
            None => Ok(()),
        }
    }

    /// Returns whether a full disk takes only tombstones. Measures it, because merges take space unannounced.
    fn is_exhausted(&self) -> bool {
        if self.own_state() != DiskState::Full {
            return false;
        }
        self.measure();
        self.is_exhausted.load(Ordering::Acquire)
    }

    /// Returns the failure of a write that the disk of this node has no space for.
    pub(crate) fn refused(&self, state: &ClusterState, node: NodeId) -> Failure {
        Failure::NoRoom(format!(
            "the disk of node {}, which holds a copy of this key, has less free space than its minimum \
             (disk_minimum); nothing was written; delete keys, enlarge its file system or add a node \
             (`caskctl nodes` shows the space); reads and deletes still work",
            state.name_of(node)
        ))
    }

    /// Returns whether a node has no room for a copy. A new copy needs more free space than the minimum; a
    /// copy that returns may use the reserve below it.
    pub fn takes_no_copy(&self, state: &ClusterState, partition: Partition, node: NodeId) -> bool {
        let disk = self.of(node);
        let replica = state.partition(partition).and_then(|entry| entry.replica(node));
        match replica {
            Some(replica) if replica.assigned == replica.syncing_since => disk.refuses(),
            _ => disk == DiskState::Full,
        }
    }

    /// Returns whether a replica that was taken out has to wait for room on its node's disk.
    pub fn awaits_room(&self, node: NodeId) -> bool {
        self.of(node).refuses()
    }
}

/// Formats bytes with a unit, for messages.
fn mib(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes >> 10),
        mib if mib < 10 << 10 => format!("{mib} MiB"),
        mib => format!("{} GiB", mib >> 10),
    }
}
