//! The check of data directories at each start (docs/design/cluster.md#restored-directories).
//!
//! A node follows a state that registers it only once that state has the node's own [`Started`]. It follows a
//! state with another member's start only if the start agrees with that member's last mark, or is known to be
//! from an older copy. Until then the node proposes the missing change, and keeps its former roles.
//!
//! So no copy serves, and none is emptied or made equal, before the cluster has compared the directories.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use caskade_api::Event;
use caskade_base::host::blocking;
use caskade_base::id::{Epoch, Incarnation, NodeId};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::net::wire;
use caskade_cluster::state::branch::Branch;
use caskade_cluster::state::started::{LostBranch, Started};
use caskade_cluster::state::{Change, ClusterState};
use futures::future::join_all;
use parking_lot::Mutex;

use super::Member;
use crate::control::{BRANCH_BYTES_MAX, BRANCH_NOTE, ControlAnswer, ControlRequest};

/// Time limit for a member to report this node's last mark. Without its answer, it compares the mark itself.
const MARK_TIMEOUT: Duration = Duration::from_millis(250);

/// Progress of this process with the checks.
#[derive(Default)]
pub(super) struct Checks {
    /// The incarnation that may take roles; 0: none.
    admitted: AtomicU64,
    /// The statement of the present incarnation, once it is made: a repetition must not find a newer mark.
    started: Mutex<Option<Started>>,
    /// Whether a task proposes the due changes.
    proposing: AtomicBool,
    /// Whether a task writes the marks.
    saving: AtomicBool,
}

/// Result of checking one committed state.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Checked {
    /// Whether the node must not follow the state.
    pub(super) holds: bool,
    /// Whether a change is due, so that the node must check again.
    pub(super) is_due: bool,
}

impl Member {
    /// Lets the incarnation take roles if the state on this node's own disk registers it, as a founder's.
    pub(super) fn admit_founder(&self, state: &ClusterState, incarnation: Incarnation) {
        if self.is_registered(state, incarnation) {
            self.checks.admitted.store(incarnation, Ordering::Release);
        }
    }

    /// Checks a state before the node follows it, and begins to propose the due changes. The starts up to the
    /// epoch `compared` agree with the marks.
    pub(super) fn check_starts(
        self: &Arc<Self>,
        state: &Arc<ClusterState>,
        incarnation: Incarnation,
        compared: Epoch,
    ) -> Checked {
        if planted(Mutation::TrustOlderDirectory) {
            self.admit_founder(state, incarnation);
            return Checked::default();
        }
        let went_back: Vec<Change> =
            state.started_after(compared).filter_map(|node| self.went_back(state, node)).collect();
        let mut checked = Checked { holds: !went_back.is_empty(), is_due: !went_back.is_empty() };
        let mut starts = false;
        if self.is_registered(state, incarnation) {
            match state.start(self.id, incarnation) {
                Some(start) if start.run == self.control.run() => self.admit(incarnation),
                // An earlier process had this incarnation: the directory went back, and the counter with it.
                Some(_) => {
                    self.register_again();
                    checked.is_due = true;
                }
                None => (starts, checked.is_due) = (true, true),
            }
            checked.holds |= !self.is_admitted(incarnation);
        }
        if (starts || !went_back.is_empty()) && !self.checks.proposing.swap(true, Ordering::AcqRel) {
            let (member, state) = (Arc::clone(self), Arc::clone(state));
            self.host.spawn(async move {
                if let Err(error) =
                    member.propose_checks(&state, starts.then_some(incarnation), went_back).await
                {
                    tracing::debug!(
                        error,
                        "could not commit the check of a data directory; this node retries"
                    );
                }
                member.checks.proposing.store(false, Ordering::Release);
            });
        }
        checked
    }

    /// Returns the mark to report with this incarnation, if the cluster knows its start.
    pub(super) fn mark_to_report(&self, incarnation: Incarnation) -> Option<u64> {
        self.is_admitted(incarnation).then(|| self.marks.own())
    }

    /// Writes the marks in a task of its own, so that a slow disk delays no report.
    pub(super) fn save_marks(self: &Arc<Self>) {
        let has_started = self.checks.started.lock().is_some();
        let is_due = has_started && self.is_admitted(self.incarnation()) && !self.lifecycle.is_stopping();
        if is_due && !self.checks.saving.swap(true, Ordering::AcqRel) {
            let member = Arc::clone(self);
            self.host.spawn(async move {
                member.marks.save(&member.plane, false);
                if member.unsynced.may_have_lost() && member.is_serving() && !member.plane.is_recovering() {
                    blocking(|| member.unsynced.end_loss());
                }
                // After a failure of the store, its path may lead to a volume that was mounted again.
                if !member.plane.store_failed() {
                    member.unsynced.keep_cached();
                }
                member.checks.saving.store(false, Ordering::Release);
            });
        }
    }

    /// Answers a starting member with the last mark that it reported.
    pub(crate) fn answer_last_mark(&self, node: NodeId) -> ControlAnswer {
        ControlAnswer::LastMark(self.marks.reported(node))
    }

    pub(super) fn is_registered(&self, state: &ClusterState, incarnation: Incarnation) -> bool {
        let member = state.member(self.id).filter(|_| state.is_up(self.id));
        member.is_some_and(|member| member.announcement.incarnation == incarnation)
    }

    fn is_admitted(&self, incarnation: Incarnation) -> bool {
        self.checks.admitted.load(Ordering::Acquire) == incarnation
    }

    fn went_back(&self, state: &ClusterState, node: NodeId) -> Option<Change> {
        Some(Change::WentBack { node, incarnation: state.start_behind(node, self.marks.reported(node)?)? })
    }

    /// Lets the incarnation take roles: the committed state has its start, and with it the node's branch.
    fn admit(&self, incarnation: Incarnation) {
        self.marks.adopt_files();
        let brought = self.checks.started.lock().as_mut().and_then(|started| started.lost.take());
        if brought.is_some() {
            self.remove_branch_note();
        }
        self.checks.admitted.store(incarnation, Ordering::Release);
    }

    async fn propose_checks(
        &self,
        state: &ClusterState,
        starts: Option<Incarnation>,
        mut changes: Vec<Change>,
    ) -> Result<(), String> {
        if let Some(incarnation) = starts {
            let made = self.checks.started.lock().clone().filter(|made| made.incarnation == incarnation);
            let started = match made {
                Some(started) => started,
                None => self.state_start(state, incarnation).await?,
            };
            *self.checks.started.lock() = Some(started.clone());
            changes.push(Change::Started(started));
        }
        self.control.propose(changes).await.map(drop)
    }

    /// Makes the statement about this node's directory, and advances its mark.
    async fn state_start(&self, state: &ClusterState, incarnation: Incarnation) -> Result<Started, String> {
        let (mut found, mut is_copy, mut lost) = (None, false, None);
        if !self.is_admitted(incarnation) {
            lost = self
                .bring_branch(state)
                .await?
                .or_else(|| self.plane.standing()?.unknown_copies(state, self.id));
            found = self.marks.found();
            let reported = self.highest_reported_mark(state, incarnation).await;
            is_copy = self.marks.is_copy() || found.is_some_and(|found| found < reported);
        }
        if !is_copy {
            self.marks.adopt_files();
        }
        self.marks.save(&self.plane, true);
        let (node, run, saved) = (self.id, self.control.run(), self.marks.own());
        Ok(Started { node, incarnation, run, found, saved, is_copy, lost })
    }

    /// Asks the members whose copies would be made equal to this node's for its last mark; 0 without one.
    async fn highest_reported_mark(&self, state: &ClusterState, incarnation: Incarnation) -> u64 {
        let replicas = state.trusted_alone(self.id).flat_map(|(_, entry)| &entry.replicas);
        // Any copy may become the base of a reassembly.
        let voters = self.topology.voters();
        let others = replicas
            .map(|replica| replica.node)
            .chain(voters)
            .filter(|node| *node != self.id && state.is_up(*node));
        let others: BTreeSet<NodeId> = others.collect();
        let asked =
            others.into_iter().map(|node| self.control.ask(node, ControlRequest::LastMark, MARK_TIMEOUT));
        // A mark from before the last start was compared with that start.
        let since = state.starts(self.id).last().map_or(0, |start| start.incarnation);
        let count = |answer| match answer {
            Ok(ControlAnswer::LastMark(Some(mark))) if (since..incarnation).contains(&mark.incarnation) => {
                mark.count
            }
            _ => 0,
        };
        join_all(asked).await.into_iter().map(count).max().unwrap_or(0)
    }

    /// Commits the documents of a branch that this node gave up, and returns its copies there.
    async fn bring_branch(&self, state: &ClusterState) -> Result<Option<LostBranch>, String> {
        let note = self.plane.engine().read_metadata(BRANCH_NOTE).map_err(|error| error.to_string())?;
        let Some(bytes) = note else { return Ok(None) };
        let branch = wire::decode::<Branch, { 16 * BRANCH_BYTES_MAX }>(&bytes).map_err(|error| {
            tracing::error!(
                %error,
                "`store/{BRANCH_NOTE}.kept` is damaged, so this node takes no role; no data was changed; \
                 remove the file and restart the node to drop the writes of its branch of the topology log"
            );
            error.to_string()
        })?;
        let Some(reunion) = state.reunion(&branch) else {
            self.remove_branch_note();
            return Ok(None);
        };
        for write in reunion.writes {
            self.control.propose(vec![write]).await?;
        }
        for name in reunion.conflicts {
            self.events.add(Event {
                time_ms: self.host.wall_ms(),
                epoch: state.epoch,
                severity: "error".to_owned(),
                kind: "member".to_owned(),
                node: self.id.to_string(),
                message: format!(
                    "both branches of the topology log changed the {}: the changes that node {} brought are \
                     dropped; make them again",
                    name.content(),
                    self.name_of(self.id)
                ),
            });
        }
        Ok(Some(reunion.lost))
    }

    fn remove_branch_note(&self) {
        if let Err(error) = self.lifecycle.keep_note(BRANCH_NOTE, None) {
            tracing::warn!(%error, "cannot remove the note of a branch; the next start merges it again");
        }
    }
}
