//! The partitions of this node, each behind its own lock.
//!
//! Completions (durable appends, acknowledgements) may arrive on any thread, even on the one that holds the
//! partition's lock. While the lock is held, they enter the cell's inbox, which the holder empties after it
//! unlocks. So no completion waits for another lock, and none is lost.

pub(crate) mod cold_bookkeeping;
pub(crate) mod execute;
pub(crate) mod gathered;
pub(crate) mod metering;
pub(crate) mod perform;
pub(crate) mod receive;
pub(crate) mod store;
pub(crate) mod turns;

use std::cell;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use caskade_base::disk::DiskState;
use caskade_base::exchange::{self, AnswerSender, Sleeper};
use caskade_base::host::{Host, blocking};
use caskade_base::id::{NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::{Responder, wire};
use caskade_engine::replicated::{Appended, Store, Urgency, prefetch_to_write};
use caskade_engine::slots::all_partitions;
use caskade_engine::{AppendError, Record};
use caskade_kv::{Failure, Outcome};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use self::gathered::Share;
use super::message::Answer;
use super::shared::Shared;
use crate::partition::{
    self, AppendFailure, Appends, Phase, Primary, PrimaryAction, PrimaryEvent, RecoveryStep, Rejection,
    ReplicaAction, ReplicaLog, Waiter, Waiters, urgency_of,
};

/// Sessions and transfers that one primary can number.
const SESSIONS_PER_PRIMARY: u64 = 1 << 32;

/// Receiver of an operation's outcome.
pub(super) enum Reply {
    /// A client's connection on this node.
    Local(AnswerSender),
    /// Another node, for a client of it.
    Remote(Responder),
    /// Another node, which has sent several writes in one call.
    Gathered(Share),
    /// No receiver: the caller uses only a result that is available at once.
    Nobody,
}

impl Reply {
    pub(super) fn send(self, result: Result<Outcome, Failure>) {
        match self {
            Self::Local(sender) => sender.send(result),
            Self::Remote(responder) => {
                let answer = match result {
                    Ok(outcome) => Answer::Outcome(outcome),
                    Err(failure) => Answer::Failed(failure),
                };
                responder.send(wire::encode(&answer).into());
            }
            Self::Gathered(share) => share.send(Some(result)),
            Self::Nobody => {}
        }
    }
}

pub(super) type PrimaryState = Primary<Appended, Waiter<Reply>, oneshot::Sender<u64>>;
pub(super) type ReplicaState = ReplicaLog<Appended, Responder>;

pub(super) type Role = partition::Role<Appended, Waiter<Reply>, oneshot::Sender<u64>, Responder>;

type PrimaryActions = Vec<PrimaryAction<Appended, Waiter<Reply>, oneshot::Sender<u64>>>;
type ReplicaActions = Vec<ReplicaAction<Appended, Responder>>;

// A thread lends its lists to the role whose lock it holds. They stay in its processor's cache, whereas
// lists of 1024 partitions would move between processors with every write.
thread_local! {
    pub(super) static PRIMARY_ACTIONS: cell::Cell<PrimaryActions> = const { cell::Cell::new(Vec::new()) };
    pub(super) static REPLICA_ACTIONS: cell::Cell<ReplicaActions> = const { cell::Cell::new(Vec::new()) };
}

/// Starts a step of the recovery of a partition's new primary; its end is an event of that primary.
type StartRecoveryStep = Box<dyn Fn(Partition, Term, RecoveryStep) + Send + Sync>;

/// End of an append or of a call to a follower.
pub(super) enum Completion {
    Appended {
        term: Term,
        sequence: u64,
        result: Result<Appended, AppendError>,
    },
    Acked {
        term: Term,
        node: NodeId,
        session: u64,
        sequence: u64,
        result: Result<(), Rejection>,
        /// State of the follower's disk, if its answer has it.
        disk: Option<DiskState>,
    },
    Received {
        term: Term,
        session: u64,
        sequence: u64,
        result: Result<Appended, AppendError>,
        reply: Responder,
    },
    /// End of the append of a bulk message.
    Transferred,
}

/// One partition.
pub(super) struct Cell {
    role: Mutex<Role>,
    inbox: Mutex<Vec<Completion>>,
    /// Whether the inbox has completions. Changed under its lock.
    has_mail: AtomicBool,
    /// Writes whose appends are pending: ordered here, or received in replication frames.
    pub(super) appending: AtomicUsize,
    /// Bulk messages whose appends are pending.
    pub(super) storing: AtomicUsize,
    /// Wakes the readers of changes when the primary has published a write.
    pub(super) published: Notify,
    /// Wakes the requests that wait for locked keys when a transaction has ended.
    pub(super) unlocked: Notify,
    /// The lines of blocked clients, and whether there are any. Changed under the lock of `role`.
    pub(super) waiters: Mutex<Waiters<Reply>>,
    pub(super) has_waiters: AtomicBool,
}

/// Figures of the lines of blocked clients in all partitions.
#[derive(Default)]
pub(super) struct Turns {
    pub(super) lines: AtomicUsize,
    /// Number of the lines that have the turn.
    pub(super) open: AtomicUsize,
    /// Notified when a line that may have had the turn has reported again.
    pub(super) ended: Notify,
}

/// Guard of a partition's lock. If a panic drops it, the node ends, because the partition's state may be
/// inconsistent.
struct Held<'a> {
    host: &'a Host,
    partition: Partition,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let part = format!("partition {}", self.partition);
            self.host.supervisor().report(&part, "a panic under its lock".to_owned());
        }
    }
}

/// The thread of the store's log.
struct StoreLog(Store, Urgency);

impl Sleeper for StoreLog {
    fn wake(&self) {
        self.0.schedule_commit(self.1);
    }
}

/// The partitions of this node. What a role decides is performed here, under the lock of its partition.
// Every write changes the counts of its `Arc`. The alignment keeps them out of the fields' cache lines.
#[repr(align(128))]
pub(crate) struct Cells {
    pub(super) shared: Arc<Shared>,
    /// One for each urgency.
    logs: [Arc<StoreLog>; 3],
    /// Whether this node holds the only copy of every partition, and is not about to add a follower.
    pub(super) is_sole: AtomicBool,
    /// Number of the appends that have failed.
    pub(super) failed_appends: AtomicU64,
    cells: Vec<Cell>,
    /// Session numbers given to primaries of this node, a range each.
    sessions: AtomicU64,
    store_failed: AtomicBool,
    pub(super) turns: Turns,
    /// A call upwards: the steps need the parts above this one. Set before the first role is taken on.
    start_recovery_step: OnceLock<StartRecoveryStep>,
}

impl Cells {
    /// Returns whether a thread holds the lock of any partition.
    pub(super) fn has_locked_partition(&self) -> bool {
        self.cells.iter().any(|cell| cell.role.is_locked())
    }

    /// Creates the partitions of a node that holds no role yet.
    pub(super) fn new(shared: Arc<Shared>) -> Arc<Self> {
        let now_ms = shared.host.monotonic_ms();
        let cell = || Cell {
            role: Mutex::new(Role::Idle { since_ms: now_ms }),
            inbox: Mutex::default(),
            has_mail: AtomicBool::new(false),
            appending: AtomicUsize::new(0),
            storing: AtomicUsize::new(0),
            published: Notify::new(),
            unlocked: Notify::new(),
            waiters: Mutex::default(),
            has_waiters: AtomicBool::new(false),
        };
        Arc::new(Self {
            logs: [Urgency::Late, Urgency::Soon, Urgency::Now]
                .map(|it| Arc::new(StoreLog(shared.engine.clone(), it))),
            is_sole: AtomicBool::new(false),
            failed_appends: AtomicU64::new(0),
            shared,
            cells: all_partitions().map(|_| cell()).collect(),
            sessions: AtomicU64::new(0),
            store_failed: AtomicBool::new(false),
            turns: Turns::default(),
            start_recovery_step: OnceLock::new(),
        })
    }

    /// Sets what starts the steps of recoveries; later calls change nothing.
    pub(super) fn start_recovery_steps_with(
        &self,
        start: impl Fn(Partition, Term, RecoveryStep) + Send + Sync + 'static,
    ) {
        let _ = self.start_recovery_step.set(Box::new(start));
    }

    pub(super) fn start_recovery_step(&self, partition: Partition, term: Term, step: RecoveryStep) {
        if let Some(start) = self.start_recovery_step.get() {
            start(partition, term, step);
        }
    }

    /// Runs `f` under the partition's lock, then handles the completions that arrived meanwhile.
    pub(super) fn with_role<T>(self: &Arc<Self>, partition: Partition, f: impl FnOnce(&mut Role) -> T) -> T {
        let cell = self.prefetched(partition);
        let result = self.run_locked(partition, cell.role.lock(), |role| {
            // The caller may have seen a later write of the log in another partition (R23).
            if cell.has_mail.load(Ordering::Acquire) {
                self.drain(partition, cell, role);
            }
            f(role)
        });
        self.drain_if_free(partition);
        result
    }

    /// Runs `f` like [`Cells::with_role`], if this node is the primary. It changes nothing, which is cheaper.
    #[inline]
    pub(super) fn read_primary<T>(
        self: &Arc<Self>,
        partition: Partition,
        f: impl FnOnce(&PrimaryState) -> T,
    ) -> Option<T> {
        let read = |role: &mut Role| if let Role::Primary(primary) = role { Some(f(primary)) } else { None };
        let cell = self.cell(partition);
        let mut role = cell.role.lock();
        if cell.has_mail.load(Ordering::Acquire) {
            drop(role);
            return self.with_role(partition, read);
        }
        let result = read(&mut role);
        drop(role);
        self.drain_if_free(partition);
        result
    }

    /// Runs `f` like [`Cells::with_role`], unless the partition's lock is held.
    pub(super) fn with_role_if_free(self: &Arc<Self>, partition: Partition, f: impl FnOnce(&mut Role)) {
        if let Some(role) = self.cell(partition).role.try_lock() {
            self.run_locked(partition, role, f);
            self.drain_if_free(partition);
        }
    }

    /// Runs `f` on a locked role, performs the resulting actions, and unlocks.
    fn run_locked<T>(
        self: &Arc<Self>,
        partition: Partition,
        mut role: MutexGuard<'_, Role>,
        f: impl FnOnce(&mut Role) -> T,
    ) -> T {
        let _held = Held { host: &self.shared.host, partition };
        match &mut *role {
            Role::Primary(primary) => primary.reuse(PRIMARY_ACTIONS.take()),
            Role::Replica(log) => log.reuse(REPLICA_ACTIONS.take()),
            Role::Idle { .. } | Role::Away => {}
        }
        let result = f(&mut role);
        self.perform(partition, &mut role);
        result
    }

    /// Runs `f` if this node is the partition's primary of this term.
    pub(super) fn with_primary<T>(
        self: &Arc<Self>,
        partition: Partition,
        term: Term,
        f: impl FnOnce(&mut PrimaryState) -> T,
    ) -> Option<T> {
        self.with_role(partition, |role| match role {
            Role::Primary(primary) if primary.term() == term => Some(f(primary)),
            _ => None,
        })
    }

    /// Appends a write behind the earlier ones of its term and chain. Call it under the partition's lock.
    pub(super) fn append_in(
        self: &Arc<Self>,
        (partition, term, chain): (Partition, Term, u64),
        (records, time_ms): (&[Record], Option<u64>),
        completion: impl FnOnce(Result<Appended, AppendError>) -> Completion + Send + 'static,
    ) {
        // The primaries of different terms may use equal numbers.
        let chain = chain.wrapping_add(u64::from(term).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let has_gaps = planted(Mutation::HeadBeforePages) || planted(Mutation::AcknowledgePastFailure);
        let chain = NonZeroU64::new(chain.max(1)).filter(|_| !has_gaps);
        let cells = Arc::clone(self);
        self.shared.memory.note_appending(records);
        self.cell(partition).appending.fetch_add(1, Ordering::AcqRel);
        self.shared.engine.enqueue_in(chain, records, time_ms, move |result| {
            if result.is_err() {
                cells.failed_appends.fetch_add(1, Ordering::Relaxed);
            }
            cells.complete(partition, completion(result));
        });
        exchange::wake(&self.logs[urgency_of(records) as usize]);
    }

    /// Makes a write visible. Call it under the partition's lock.
    pub(super) fn publish(&self, partition: Partition, appended: Appended) {
        self.shared.frozen.publish(&self.shared.engine, partition, appended);
    }

    /// Returns a partition with its counts of pending appends.
    pub(super) fn cell(&self, partition: Partition) -> &Cell {
        &self.cells[usize::from(partition)]
    }

    /// Returns a partition that this thread locks next. Another processor has mostly changed it last, and
    /// the lock's atomic instruction would keep its cache misses from overlapping.
    fn prefetched(&self, partition: Partition) -> &Cell {
        let cell = self.cell(partition);
        prefetch_to_write(cell);
        cell
    }

    /// Handles a completion, or puts it into the partition's inbox while the lock is held.
    pub(super) fn complete(self: &Arc<Self>, partition: Partition, completion: Completion) {
        let cell = self.prefetched(partition);
        if let Some(role) = cell.role.try_lock() {
            if let Role::Primary(primary) = &*role {
                primary.prefetch_pending();
            }
            self.run_locked(partition, role, |role| {
                // Earlier completions of this thread may be in the inbox.
                self.drain(partition, cell, role);
                self.on_completion(partition, role, completion);
            });
        } else {
            let mut inbox = cell.inbox.lock();
            inbox.push(completion);
            cell.has_mail.store(true, Ordering::Release);
        }
        self.drain_if_free(partition);
    }

    fn drain_if_free(self: &Arc<Self>, partition: Partition) {
        let cell = self.cell(partition);
        while !cell.inbox.lock().is_empty() {
            // The thread that holds the lock checks the inbox again after it unlocks.
            let Some(role) = cell.role.try_lock() else { return };
            self.run_locked(partition, role, |role| self.drain(partition, cell, role));
        }
    }

    fn drain(self: &Arc<Self>, partition: Partition, cell: &Cell, role: &mut Role) {
        loop {
            let completions = {
                let mut inbox = cell.inbox.lock();
                cell.has_mail.store(false, Ordering::Release);
                std::mem::take(&mut *inbox)
            };
            if completions.is_empty() {
                return;
            }
            for completion in completions {
                self.on_completion(partition, role, completion);
            }
            self.perform(partition, role);
        }
    }

    fn on_completion(self: &Arc<Self>, partition: Partition, role: &mut Role, completion: Completion) {
        match (completion, role) {
            (Completion::Appended { term, sequence, result }, role) => {
                self.cell(partition).appending.fetch_sub(1, Ordering::AcqRel);
                match (&mut *role, result) {
                    (Role::Primary(primary), result) if primary.term() == term => {
                        self.on_append_end(partition, primary, sequence, result);
                    }
                    // The write was abandoned: see `PrimaryAction::Index`.
                    (_, Ok(appended)) => self.publish(partition, appended),
                    (_, Err(error)) => self.on_append_error(partition, &error),
                }
                self.report_if_appends_ended(partition, role);
            }
            (Completion::Acked { term, node, session, sequence, result, disk }, role) => {
                if let Some(disk) = disk {
                    self.shared.disks.note(node, disk);
                }
                let Role::Primary(primary) = role else { return };
                if primary.term() != term {
                    return;
                }
                primary.on_event(match result {
                    Ok(()) => PrimaryEvent::Acknowledged { node, session, sequence },
                    Err(rejection) => {
                        let now_ms = self.shared.host.monotonic_ms();
                        PrimaryEvent::Rejected { node, session, rejection, now_ms }
                    }
                });
            }
            (Completion::Received { term, session, sequence, result, reply }, role) => {
                self.cell(partition).appending.fetch_sub(1, Ordering::AcqRel);
                self.on_received(partition, role, (term, session, sequence), result, reply);
                self.report_if_appends_ended(partition, role);
            }
            (Completion::Transferred, role) => {
                self.cell(partition).storing.fetch_sub(1, Ordering::AcqRel);
                self.report_if_appends_ended(partition, role);
            }
        }
    }

    /// Reports to a new primary that all appends of this node's former roles have ended. The count
    /// includes its own appends, so the end of any append may be the last.
    fn report_if_appends_ended(&self, partition: Partition, role: &mut Role) {
        if let Role::Primary(primary) = role
            && primary.phase() != Phase::Serving
            && !self.appends(partition).is_any()
        {
            primary.on_event(PrimaryEvent::FormerAppendsEnded);
        }
    }

    fn on_append_end(
        &self,
        partition: Partition,
        primary: &mut PrimaryState,
        sequence: u64,
        result: Result<Appended, AppendError>,
    ) {
        let failure = match result {
            Ok(append) => return primary.on_event(PrimaryEvent::Appended { sequence, append }),
            Err(AppendError::Overloaded { .. }) => AppendFailure::Overloaded,
            Err(error @ AppendError::NoSpace(_)) => {
                self.shared.disks.note_no_space(partition, &error);
                AppendFailure::NoSpace
            }
            Err(error) if error.is_no_descriptor() => {
                self.shared.disks.note_no_descriptor(&error);
                AppendFailure::Overloaded
            }
            Err(error) => return self.on_append_error(partition, &error),
        };
        let now_ms = self.shared.host.monotonic_ms();
        primary.on_event(PrimaryEvent::AppendFailed { sequence, failure, now_ms });
    }

    /// Handles a failed append of any role: after an error of the disk, this node gives up its lease.
    pub(super) fn on_append_error(&self, partition: Partition, error: &AppendError) {
        match error {
            AppendError::NoSpace(_) => return self.shared.disks.note_no_space(partition, error),
            _ if error.is_no_descriptor() => return self.shared.disks.note_no_descriptor(error),
            AppendError::Io(_)
            | AppendError::Poisoned(_)
            | AppendError::Closed
            | AppendError::ErasUsedUp(_)
            | AppendError::VersionsUsedUp => {}
            AppendError::Overloaded { .. } => {
                return tracing::debug!(partition, %error, "the log is overloaded; the append is retried");
            }
            AppendError::TooLarge { .. } => {
                return tracing::warn!(partition, %error, "rejected a record of a peer: it is too large here; \
                    nothing was written; set max_value_bytes to the same value on all nodes");
            }
        }
        if !self.store_failed.swap(true, Ordering::AcqRel) {
            tracing::error!(partition, %error, "the store failed a write: this node gives up its partitions; \
                acknowledged writes are on the other copies; repair the disk, then restart the node");
        }
        self.shared.lease.end();
    }

    /// Returns the pending appends, of this role and of former ones.
    pub(super) fn appends(&self, partition: Partition) -> Appends {
        let cell = self.cell(partition);
        Appends {
            ordered: cell.appending.load(Ordering::Acquire) > 0,
            transferred: cell.storing.load(Ordering::Acquire) > 0,
        }
    }

    /// Returns whether the store failed a write: the node must not stay in any in-sync set (rule R8).
    pub(super) fn store_failed(&self) -> bool {
        self.store_failed.load(Ordering::Acquire)
    }

    /// Returns the number below the first session of a new primary. Each primary has a range of its own,
    /// above those of all earlier ones: a replica then never takes a session for an older one.
    pub(super) fn session_range(&self) -> u64 {
        self.sessions.fetch_add(SESSIONS_PER_PRIMARY, Ordering::Relaxed)
    }

    /// Returns whether this node is the partition's primary, serving or not.
    pub(super) fn is_primary_of(self: &Arc<Self>, partition: Partition) -> bool {
        self.with_role(partition, |role| matches!(role, Role::Primary(_)))
    }

    /// Returns whether this node is the partition's primary in this term.
    pub(super) fn is_primary_in(self: &Arc<Self>, partition: Partition, term: Term) -> bool {
        self.with_primary(partition, term, |_| ()).is_some()
    }

    /// Returns the age of the partition's oldest write that not all copies have, or 0; `None` if this node is
    /// not its primary.
    pub(super) fn oldest_write_ms(self: &Arc<Self>, partition: Partition) -> Option<u64> {
        let now_ms = self.shared.host.monotonic_ms();
        self.with_role(partition, |role| match role {
            Role::Primary(primary) => Some(primary.oldest_write_ms(now_ms)),
            _ => None,
        })
    }

    /// Returns this node's role for a partition, its number of keys and its digest; `None` if it has no copy.
    pub(super) fn copy_of(self: &Arc<Self>, partition: Partition) -> Option<(&'static str, u64, u64)> {
        let role = self.with_role(partition, |role| match role {
            Role::Idle { .. } => None,
            Role::Away => Some("away"),
            Role::Replica(_) => Some("replica"),
            Role::Primary(primary) if primary.phase() == Phase::Serving => Some("primary"),
            Role::Primary(_) => Some("primary-not-serving"),
        })?;
        let engine = &self.shared.engine;
        Some((role, engine.client_stats(partition).live_keys, engine.partition_stats(partition).digest))
    }

    /// Returns whether this node serves a partition now, as its primary with a lease.
    pub(super) fn serves(self: &Arc<Self>, partition: Partition) -> bool {
        self.shared.lease.is_held() && self.is_serving(partition)
    }

    /// Returns the same without the lease, which a caller with many partitions checks once.
    pub(super) fn is_serving(self: &Arc<Self>, partition: Partition) -> bool {
        self.read_primary(partition, |primary| primary.phase() == Phase::Serving) == Some(true)
    }

    /// Returns the partitions that this node serves now.
    pub(super) fn serving(self: &Arc<Self>) -> Vec<Partition> {
        if !self.shared.lease.is_held() {
            return Vec::new();
        }
        all_partitions().filter(|partition| self.is_serving(*partition)).collect()
    }

    pub(super) fn is_recovering(self: &Arc<Self>) -> bool {
        all_partitions().any(|it| {
            self.with_role(it, |role| matches!(role, Role::Primary(primary) if primary.lacks_tail()))
        })
    }

    /// Drops the data of partitions in which this node has held no role for `grace_ms`.
    pub(super) fn drop_released(self: &Arc<Self>, grace_ms: u64) {
        let now = self.shared.host.monotonic_ms();
        let state = self.shared.state();
        // A partition that is assigned but idle could not be adopted for lack of space: its data may be the
        // last copy.
        let is_assigned = |partition| {
            state.partition(partition).is_some_and(|entry| entry.replica(self.shared.node).is_some())
        };
        let idle_long = |role: &Role| matches!(role, Role::Idle { since_ms } if now >= since_ms + grace_ms);
        let has_data = |partition| {
            let stats = self.shared.engine.partition_stats(partition);
            stats.live_keys + stats.tombstones > 0
        };
        let is_needed = |partition| is_assigned(partition) || self.shared.frozen.has(partition);
        let released: Vec<Partition> =
            all_partitions().filter(|&partition| !is_needed(partition) && has_data(partition)).collect();
        let locked = released.iter().map(|&partition| (partition, self.cell(partition).role.lock()));
        let (partitions, held): (Vec<Partition>, Vec<_>) = locked.filter(|(_, role)| idle_long(role)).unzip();
        if !partitions.is_empty() {
            match blocking(|| self.shared.engine.drop_partitions(&partitions)) {
                Ok(()) => tracing::info!(count = partitions.len(), "dropped the data of released partitions"),
                Err(error) => {
                    tracing::warn!(%error, "cannot drop released partitions; no data was changed; retrying")
                }
            }
        }
        drop(held);
        for partition in released {
            self.drain_if_free(partition);
        }
    }
}

/// Returns whether this node serves the partition, provided that it has a lease.
pub(super) fn is_serving(role: &Role) -> bool {
    matches!(role, Role::Primary(primary) if primary.phase() == Phase::Serving)
}
