//! Follows the committed state: gives this node its role, primary or replica, for each partition. Invariant:
//! a node never acts on an uncommitted state (rule R16).

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use caskade_base::id::{Incarnation, NodeId, Partition, Term};
use caskade_base::mutation::{Mutation, planted};
use caskade_cluster::state::absence::Absences;
use caskade_cluster::state::{ClusterState, MemberStatus};
use caskade_engine::slots::all_partitions;
use caskade_kv::Correction;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::assignments::Assignments;
use super::recovery::FetchedTails;
use super::whole_state::WholeStates;
use crate::cells::{Cells, Role};
use crate::copy::{Copier, Reconciler};
use crate::look_back::LookBack;
use crate::partition::{Assignment, LocalCopy};
use crate::recovery::{RecordVersion, kept_states};
use crate::shared::{Shared, View};

/// Upper bound of the partitions that one node hands over at once.
const HAND_OVERS_MAX: usize = 64;
/// Upper bound of the partitions that one node reassembles at once.
const REASSEMBLIES_MAX: usize = 32;

/// Gives this node the roles that the committed state assigns to it.
pub(crate) struct Roles {
    pub(super) shared: Arc<Shared>,
    pub(super) cells: Arc<Cells>,
    pub(super) copier: Arc<Copier>,
    pub(super) reconciler: Arc<Reconciler>,
    pub(super) assignments: Assignments,
    pub(super) fetched_tails: FetchedTails,
    pub(super) whole_states: WholeStates,
    /// Hand-overs that run, by partition and term, so that none is started twice.
    pub(super) handing_over: Mutex<HashSet<(Partition, Term)>>,
    /// Permits of hand-overs.
    pub(super) hand_overs: Semaphore,
    pub(super) look_back: Arc<LookBack>,
    /// The partitions whose reassembly runs, and the permits to fetch for them.
    pub(super) reassembling: Mutex<BTreeSet<Partition>>,
    pub(super) reassemblies: Semaphore,
}

impl Roles {
    /// Creates the state of a node that holds no role yet.
    pub(crate) fn new(
        cells: &Arc<Cells>,
        copier: &Arc<Copier>,
        reconciler: &Arc<Reconciler>,
        look_back: &Arc<LookBack>,
    ) -> Arc<Self> {
        let roles = Arc::new(Self {
            shared: Arc::clone(&cells.shared),
            cells: Arc::clone(cells),
            copier: Arc::clone(copier),
            reconciler: Arc::clone(reconciler),
            assignments: Assignments::load(&cells.shared.engine),
            fetched_tails: FetchedTails::default(),
            whole_states: WholeStates::load(&cells.shared.engine),
            handing_over: Mutex::default(),
            hand_overs: Semaphore::new(HAND_OVERS_MAX),
            look_back: Arc::clone(look_back),
            reassembling: Mutex::default(),
            reassemblies: Semaphore::new(REASSEMBLIES_MAX),
        });
        // Weak: the partitions are a part of what the steps use.
        let steps = Arc::downgrade(&roles);
        cells.start_recovery_steps_with(move |partition, term, step| {
            if let Some(roles) = steps.upgrade() {
                roles.start_recovery_step(partition, term, step);
            }
        });
        roles
    }

    /// Ends the order of the only copies if this state has others. Returns whether the pending writes must be
    /// published first: a new follower would delay some of them, and later ones would overtake these (R23).
    pub(crate) fn end_sole_order(&self, state: &ClusterState) -> bool {
        !self.is_sole_in(state)
            && self.cells.is_sole.swap(false, Ordering::SeqCst)
            && !planted(Mutation::FollowBeforeLog)
    }

    fn is_sole_in(&self, state: &ClusterState) -> bool {
        state.partitions().all(|(_, entry)| entry.replicas.iter().all(|it| it.node == self.shared.node))
    }

    /// Takes on the roles of a newly committed state. `incarnation` is this process's: while the state names
    /// another one, this node holds no role (rule R2).
    pub(crate) fn follow(self: &Arc<Self>, state: Arc<ClusterState>, incarnation: Incarnation) {
        let registered = state.member(self.shared.node).is_some_and(|member| {
            member.status == MemberStatus::Up && member.announcement.incarnation == incarnation
        });
        let mut ended = Vec::new();
        let adopted = if registered { self.adopt_assignments(&state, &mut ended) } else { None };
        let takes_part = adopted.is_some().then_some(incarnation);
        let unadopted = adopted.unwrap_or_default();
        let absences = state.absences();
        if takes_part.is_some() {
            self.shared.damage.note_healed(&state);
            self.whole_states.follow(&self.shared, &state, &absences);
        }
        let former = self.shared.view.load_full();
        let has_same_rules = former.state.protocol_version == state.protocol_version;
        let mut changed: BTreeSet<Partition> = if former.takes_part == takes_part && has_same_rules {
            state.changed_since(&former.state).into_iter().collect()
        } else {
            all_partitions().collect()
        };
        let writes_alone = |of: &Absences, partition: Partition| {
            of.of(partition).map(|it| (it.writes_alone, it.acknowledges_alone()))
        };
        changed.extend(
            all_partitions().filter(|it| writes_alone(&absences, *it) != writes_alone(&former.absences, *it)),
        );
        let awaited = state.awaited();
        let formerly = former.state.awaited();
        changed.extend(all_partitions().filter(|it| awaited.contains_key(it) != formerly.contains_key(it)));
        self.shared.redundancy.follow(&state);
        changed.extend(unadopted.iter().chain(&ended));
        changed.extend(self.set_unadopted(unadopted.clone()));
        let changed: Vec<Partition> = changed.into_iter().collect();
        let mut primaries = former.primaries.clone();
        for &partition in &changed {
            let awaits_merge = awaited.contains_key(&partition);
            let assignment = match takes_part {
                // A partition that could not be adopted for lack of space does not affect the others.
                Some(_) if !unadopted.contains(&partition) => {
                    Assignment::of(&state, self.shared.node, partition, absences.of(partition), awaits_merge)
                }
                _ => Assignment::Idle,
            };
            self.assume(partition, assignment);
            if let Some(primary) = primaries.get_mut(usize::from(partition)) {
                *primary = live_primary(&state, partition).filter(|_| !awaits_merge);
            }
        }
        let correction =
            Correction { ahead_ms: state.correction_ms(), stores_absolute: state.uses_protocol_7() };
        self.shared.engine.set_unix_ahead_ms(correction.ahead_ms);
        self.shared.view.replace(View {
            state: state.clone(),
            absences,
            feed_gaps: state.feed_gaps(),
            correction,
            takes_part,
            primaries,
        });
        self.keep_states_for_recoveries();
        self.cells.is_sole.store(takes_part.is_some() && self.is_sole_in(&state), Ordering::SeqCst);
        self.cut_off_the_dead(&former.state, &state);
        self.shared.disks.forget_removed(&state);
        self.shared.progress.note();
        self.copier.schedule_copies();
        self.schedule_hand_overs(&changed);
        self.schedule_reassemblies();
    }

    /// Lets merges keep the records that a recovery may need, by the present view (rule R31).
    fn keep_states_for_recoveries(&self) {
        let view = self.shared.view.load_full();
        let confirmed = self.shared.redundancy.confirmed_reader();
        let node = self.shared.node;
        let whole_states = self.whole_states.all();
        let has_room = self.shared.disks.room_reader();
        self.shared.engine.keep_states(move |partition| {
            let confirmed = RecordVersion(confirmed(partition));
            let mut states = kept_states(&view.state, &view.absences, node, partition, confirmed);
            // A copy on a full disk could not catch up, and so would keep that state for ever.
            if has_room() {
                whole_states[usize::from(partition)].add_to(&mut states);
            }
            states
        });
    }

    /// Closes the connections to nodes that were declared down, so that calls to them fail at once and not
    /// when the connection times out.
    fn cut_off_the_dead(&self, former: &ClusterState, state: &ClusterState) {
        let died = |node: &&NodeId| former.is_up(**node) && !state.is_up(**node);
        for node in state.members.keys().filter(died).filter(|node| **node != self.shared.node) {
            self.shared.peers.disconnect(*node);
        }
    }

    /// Takes on an assigned role. All operations that wait for a role that ends fail with an unknown outcome.
    pub(super) fn assume(&self, partition: Partition, assignment: Assignment) {
        self.cells.with_role(partition, |role| {
            let copy = LocalCopy {
                now_ms: self.shared.host.monotonic_ms(),
                appends: self.cells.appends(partition),
                tail_fetched: self.fetched_tails.has(partition),
            };
            if let Role::Primary(primary) = role {
                self.shared.redundancy.confirm(partition, primary.confirmed());
                primary.set_followers_min(self.shared.redundancy.followers_min());
            }
            let sessions = || self.cells.session_range();
            let Some(mut former) = role.assign(assignment, copy, sessions) else { return };
            // Writes that this role did not publish may become visible under the next one.
            self.shared.listeners.report_partition(partition);
            self.cells.perform(partition, &mut former);
            if let Role::Primary(primary) = role {
                primary.set_followers_min(self.shared.redundancy.followers_min());
                self.shared.damage.begin_term(partition, primary.term());
            }
        });
    }
}

/// Returns the partition's primary, if its node is up.
fn live_primary(state: &ClusterState, partition: Partition) -> Option<NodeId> {
    state.primary(partition).filter(|node| state.is_up(*node))
}
