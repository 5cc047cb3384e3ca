//! Recovery of a new primary: what it does before it serves. Pure: no I/O, no clock.
//!
//! It first fetches the writes that its store lost and only syncing replicas have (R5). Then it waits until
//! the appends of its former roles have ended, because the former primary may have acknowledged their
//! records. While a copy is absent, it then commits the start of its term (R30). Then it makes the copy of
//! each in-sync replica equal to its own. Last it waits for the merge of the copies that are awaited (R17).
//! Invariants: one step runs at a time. A step that failed is repeated after a pause, until a committed state
//! ends the term.

use caskade_base::id::NodeId;

use super::follower::Follower;

/// Pause before a step is repeated that failed.
const RETRY_PAUSE_MS: u64 = 200;

/// A step of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryStep {
    /// Fetch from this node the records that it received and this node's store lost (R5).
    FetchTail(NodeId),
    /// Make the copy of this in-sync replica equal to the primary's.
    Reconcile(NodeId),
    /// Send the newest records to a follower, and commit with which ones the term begins (R30).
    BeginTerm,
}

/// Reason why a step of a recovery ended without success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepFailure {
    /// It can be repeated.
    Failed,
    /// The copies differ in more records than one write can carry: the replica has to leave the in-sync set.
    TooMuch,
}

/// Next action of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It waits for an event.
    Wait,
    /// It begins a step.
    Begin(RecoveryStep),
    /// Its steps are done, and the primary may merge the awaited copies.
    Merge,
    /// It has ended: the primary may serve.
    Serve,
}

/// Progress of the present step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Due,
    Running,
    /// It failed and is repeated at this reading of the monotonic clock, in milliseconds.
    Paused {
        until_ms: u64,
    },
    /// No step is left. A copy that becomes in-sync from now on is equal already.
    Done,
}

/// The steps before a new primary serves.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// Nodes from which records are still to be fetched (R5).
    tails: Vec<NodeId>,
    /// Whether appends of this node's former roles are pending.
    appending: bool,
    /// In-sync replicas whose copies equal the primary's.
    reconciled: Vec<NodeId>,
    /// Whether the start of the term is still to be committed.
    awaits_start: bool,
    /// Whether the committed state awaits the merge of other copies. Such a wait begins with a new term.
    pub(super) awaits_merge: bool,
    step: Step,
}

impl Recovery {
    /// Creates a recovery that begins with the tails of these nodes. `appending`: appends of this node's
    /// former roles are pending.
    pub(crate) fn new(tails: Vec<NodeId>, appending: bool, awaits_start: bool, awaits_merge: bool) -> Self {
        Self { tails, appending, awaits_start, awaits_merge, reconciled: Vec::new(), step: Step::Due }
    }

    /// Returns whether this store still lacks records that syncing replicas have (R5), or the start of
    /// the term is not committed: no copy may be made equal to it.
    pub(super) fn lacks_tail(&self) -> bool {
        !self.tails.is_empty() || self.awaits_start
    }

    /// Returns whether the start of the term is still to be committed.
    pub(super) fn awaits_start(&self) -> bool {
        self.awaits_start
    }

    /// Returns whether appends of this node's former roles are pending.
    pub(super) fn is_appending(&self) -> bool {
        self.appending
    }

    /// Returns the in-sync replicas whose copies may still differ from the primary's.
    pub(super) fn unreconciled(&self, followers: &[Follower]) -> Vec<NodeId> {
        if self.step == Step::Done {
            return Vec::new();
        }
        let in_sync = followers.iter().filter(|follower| follower.is_in_sync()).map(Follower::node);
        in_sync.filter(|node| !self.reconciled.contains(node)).collect()
    }

    /// Returns what to do now; a step that it returns counts as running.
    pub(super) fn next(&mut self, followers: &[Follower]) -> Next {
        if self.step == Step::Done {
            return if self.awaits_merge { Next::Merge } else { Next::Serve };
        }
        if self.step != Step::Due {
            return Next::Wait;
        }
        let step = match self.tails.first() {
            Some(node) => RecoveryStep::FetchTail(*node),
            None if self.appending => return Next::Wait,
            None if self.awaits_start => RecoveryStep::BeginTerm,
            None => match self.unreconciled(followers).first() {
                Some(node) => RecoveryStep::Reconcile(*node),
                None => {
                    self.step = Step::Done;
                    return self.next(followers);
                }
            },
        };
        self.step = Step::Running;
        Next::Begin(step)
    }

    /// Notes that all appends of this node's former roles have ended.
    pub(super) fn former_appends_ended(&mut self) {
        self.appending = false;
    }

    /// Notes that a step succeeded.
    pub(super) fn succeeded(&mut self, step: RecoveryStep) {
        self.step = Step::Due;
        match step {
            RecoveryStep::FetchTail(node) => self.tails.retain(|other| *other != node),
            RecoveryStep::Reconcile(node) => self.reconciled.push(node),
            RecoveryStep::BeginTerm => self.awaits_start = false,
        }
    }

    /// Notes that the running step failed. Returns when it is repeated.
    pub(super) fn failed(&mut self, now_ms: u64) -> u64 {
        let until_ms = now_ms + RETRY_PAUSE_MS;
        self.step = Step::Paused { until_ms };
        until_ms
    }

    /// Notes the time.
    pub(super) fn tick(&mut self, now_ms: u64) {
        if matches!(self.step, Step::Paused { until_ms } if until_ms <= now_ms) {
            self.step = Step::Due;
        }
    }
}
