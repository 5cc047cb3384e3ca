//! Periodic work on the partitions: suspends slow replicas, gives up partitions whose writes are stuck,
//! and starts the expiry and the sweeper.

pub(crate) mod backlogs;
pub(crate) mod clean;
pub(crate) mod retention;
pub(crate) mod survey;
pub(crate) mod tasks;
pub(crate) mod tool_tasks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_base::id::{NodeId, Partition};
use caskade_cluster::state::events::Severity;
use caskade_cluster::state::terms::TERM_MAX;
use caskade_cluster::state::{Change, ClusterState, PartitionState, PrimaryRef, ReplicaRole};
use caskade_engine::slots::all_partitions;
use caskade_kv::Failure;
use parking_lot::Mutex;

use self::retention::Retention;
use super::cells::{Cells, PrimaryState, Reply, Role};
use super::expire::Expiry;
use super::shared::Shared;
use super::sweeper::Sweeper;
use crate::partition::{DataBug, Follower, Phase, PrimaryEvent, SEQUENCE_MAX};

/// Time for which a primary retries the append of a write that other nodes may hold, before it gives the
/// partition up.
const STUCK_MS: u64 = 1_000;

/// Periodic work on the partitions of a node.
pub(super) struct Maintenance {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
    /// Ages of versions, by which tombstones are kept.
    pub(super) retention: Mutex<Retention>,
    expiry: Arc<Expiry>,
    sweeper: Arc<Sweeper>,
}

impl Maintenance {
    /// Creates the periodic work of a node.
    pub(super) fn new(cells: &Arc<Cells>) -> Self {
        // Otherwise one old file without dead bytes would keep all later tombstones (rule R27).
        cells.shared.engine.set_frees_tombstones(true);
        Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            retention: Mutex::default(),
            expiry: Expiry::new(cells),
            sweeper: Sweeper::new(cells),
        }
    }

    /// Does one round of it. `cleans`: also marks the clean partitions.
    pub(super) fn run(&self, cleans: bool) {
        // Until then the node may return to release 0.5.0, which cannot read compressed files.
        if self.shared.state().uses_protocol_7() {
            self.shared.engine.allow_compression();
        }
        if cleans {
            self.mark_clean_partitions();
        }
        if self.shared.lease.is_held() {
            self.shared.redundancy.note_lease(self.shared.host.wall_ms());
            // A pause that has ended must not cost each later command a check.
            let now_ms = self.shared.time.now_ms();
            self.shared.databases.change_pause(|pause| pause.filter(|pause| pause.holds(true, now_ms)));
        }
        self.check_pending_writes();
        self.expiry.start_if_due();
        self.cells.expire_lines();
        self.sweeper.start_if_due();
        self.shared.attend_to_gaps();
    }

    /// Proposes to suspend replicas that have not acknowledged a write within the replica time-out (rule R8).
    ///
    /// Gives up, with this node's consent (rule R3), each partition with a write that finds no room here and
    /// that other nodes may hold: the next in-sync replica takes over, or this node begins a new term if it
    /// is the last. The outcome of the pending writes is unknown then.
    fn check_pending_writes(&self) {
        let (now_ms, state) = (self.shared.host.monotonic_ms(), self.shared.state());
        let Some(member) = state.members.get(&self.shared.node) else { return };
        let incarnation = member.announcement.incarnation;
        // Taking a follower out gains nothing while this node's own disk is as slow.
        let own_wait_ms = self.shared.disk_waits.waited().recently_ms;
        let replica_timeout_ms = self.shared.limits.replica_timeout_ms;
        let (lag_ms, timeout_ms) = (own_wait_ms + replica_timeout_ms / 3, own_wait_ms + replica_timeout_ms);
        self.shared.probations.lock().follow_own(incarnation);
        let mut slow_nodes = self.shared.probations.lock().slow_nodes(&state);
        slow_nodes.retain(|_| own_wait_ms < replica_timeout_ms / 3);
        let renewed_at = self.shared.renewed_at.load(Ordering::Relaxed);
        let followers_min = self.shared.redundancy.followers_min();
        let (mut lagging, mut timed_out) = (BTreeSet::new(), BTreeSet::new());
        let mut needed = BTreeSet::new();
        let full_witnesses = self.shared.full_witnesses(&state);
        for partition in all_partitions() {
            let stuck = self.cells.with_role(partition, |role| {
                let Role::Primary(primary) = role else { return None };
                lagging.extend(primary.lagging(now_ms, lag_ms).map(Follower::node));
                timed_out.extend(primary.lagging(now_ms, timeout_ms).map(Follower::node));
                primary.suspend_slow(now_ms, timeout_ms);
                primary.set_followers_min(followers_min);
                if primary.lacks_followers() && !DataBug::PauseKeepsNeededCopyOut.is_planted() {
                    needed.extend(state.partition(partition).into_iter().flat_map(PartitionState::away));
                }
                primary.repeat_request_to_write_alone();
                self.shared.redundancy.confirm(partition, primary.confirmed());
                // A recovery may need records that only the slow node has (R5).
                if primary.phase() == Phase::Serving {
                    slow_nodes.iter().for_each(|node| primary.suspend(*node));
                    // Its disk must not refuse the writes that have enough copies without it.
                    let spared = full_witnesses.iter().find(|node| primary.follower(**node).is_some());
                    if let Some(node) = spared
                        .filter(|_| primary.can_spare_follower() && !DataBug::FullWitnessStays.is_planted())
                    {
                        primary.suspend(*node);
                    }
                }
                // Without a successor, a hand-over gives this node a new term, with fresh sequences.
                if primary.last() >= renewed_at && may_renew_term(&state, partition, primary) {
                    primary.on_event(PrimaryEvent::HandOverDue { now_ms });
                }
                primary.steps_down(now_ms, STUCK_MS).then_some(primary.term())
            });
            if let Some(term) = stuck {
                self.shared.propose(Change::StepDown(PrimaryRef { partition, term, incarnation }));
            }
        }
        needed.into_iter().for_each(|node| self.shared.probations.lock().shorten(node));
        self.judge_followers(&state, (&lagging, &timed_out), own_wait_ms);
    }

    /// Begins and ends the probation of followers, and sends the probes that are due.
    fn judge_followers(
        &self,
        state: &ClusterState,
        followers: (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
        own_wait_ms: u64,
    ) {
        let due = self.shared.probations.lock().round(state, followers, self.shared.host.monotonic_ms());
        for (node, pause_ms) in due.begun {
            let message = format!(
                "node {} acknowledges the writes of node {} too slowly: its copies stay out for {} s, and \
                 until it is quick again; check its disk and its network",
                self.shared.name_of(node),
                self.shared.name_of(self.shared.node),
                pause_ms / 1000
            );
            self.shared.report(Severity::Warning, node, message);
        }
        for node in due.probes {
            let shared = Arc::clone(&self.shared);
            self.shared.host.spawn(async move {
                let in_time = shared.probe(node, own_wait_ms).await;
                shared.probations.lock().probed(node, in_time);
            });
        }
    }

    /// Answers the requests that have waited too long for a pending write, which stays pending. Skips locked
    /// partitions, because the holder of a lock may wait for the disk.
    pub(super) fn answer_overdue_writes(&self) {
        // Long enough for a slow follower to be taken out, also during an election.
        let timeout_ms = self.shared.live.request_timeout_ms() + self.shared.limits.replica_timeout_ms;
        let now_ms = self.shared.host.monotonic_ms();
        let failure = || {
            Failure::Unknown(format!(
                "not every copy of this key was written within {timeout_ms} ms; the write may or may not \
                 have been applied; read the key to find out{}",
                self.shared.lease.missing_reason()
            ))
        };
        for partition in all_partitions() {
            self.cells.with_role_if_free(partition, |role| {
                let Role::Primary(primary) = role else { return };
                for waiter in primary.overdue_waiters(now_ms, timeout_ms) {
                    if !matches!(waiter.reply, Reply::Nobody) {
                        std::mem::replace(&mut waiter.reply, Reply::Nobody).send(Err(failure()));
                    }
                }
            });
        }
    }
}

/// Returns whether a primary can begin a new term now. That makes its copies begin again, so it waits for
/// them while it has sequences to spare.
fn may_renew_term(state: &ClusterState, partition: Partition, primary: &PrimaryState) -> bool {
    let mut replicas = state.partition(partition).into_iter().flat_map(|entry| &entry.replicas);
    let is_copied = replicas.any(|it| it.role == ReplicaRole::Syncing && !it.is_waiting_stand_in());
    primary.phase() == Phase::Serving
        && primary.term() < TERM_MAX
        && (!is_copied || primary.last() >= SEQUENCE_MAX / 4 * 3)
}
