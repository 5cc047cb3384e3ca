//! The task that follows the committed states. It is the only caller of
//! [`Plane::follow`](caskade_data::Plane::follow), so that roles never return to those of an older state.

use std::sync::Arc;
use std::time::Duration;

use caskade_base::id::{Epoch, Incarnation, NodeId};
use caskade_cluster::state::{ClusterState, events};
use caskade_config::logging;

use super::Member;

/// Pause before the node retries a state for whose adoption it had no room.
const ADOPTION_PAUSE: Duration = Duration::from_millis(500);
/// Pause before the node checks a state again for which a change is due.
const CHECK_PAUSE: Duration = Duration::from_millis(100);

/// The state and incarnation that the data plane follows.
struct Followed {
    state: Arc<ClusterState>,
    incarnation: Incarnation,
}

impl Followed {
    /// Returns the steps to follow next, in order; none without changes. A new incarnation first follows the
    /// state before its registration, in which it has no roles, even if the state that registers it has
    /// already arrived (rule R2).
    fn next(
        &mut self,
        state: Arc<ClusterState>,
        incarnation: Incarnation,
    ) -> Vec<(Arc<ClusterState>, Incarnation)> {
        let mut steps = Vec::new();
        if incarnation != self.incarnation {
            steps.push((self.state.clone(), incarnation));
        }
        if !Arc::ptr_eq(&state, &self.state) {
            steps.push((state.clone(), incarnation));
        }
        *self = Self { state, incarnation };
        steps
    }
}

impl Member {
    /// Follows the committed states, and this node's own incarnations.
    pub(crate) async fn run_states(self: Arc<Self>) {
        let mut states = self.topology.watch();
        let mut coordinators = self.topology.watch_coordinator();
        let mut coordinator = None;
        // States committed before this start give no events.
        let mut followed =
            Followed { state: states.borrow_and_update().clone(), incarnation: self.incarnation() };
        self.admit_founder(&followed.state, followed.incarnation);
        let mut compared = 0;
        self.plane.follow(followed.state.clone(), followed.incarnation);
        name_nodes_in_log(&followed.state);
        self.addresses.update_peers();
        self.note_generation(&ClusterState::default(), &followed.state);
        loop {
            // The order matters: a state that names an incarnation was committed after that incarnation had
            // begun.
            let state = states.borrow_and_update().clone();
            let incarnation = self.incarnation();
            let checked = self.check_starts(&state, incarnation, compared);
            compared = if checked.holds { compared } else { state.epoch };
            let state = if checked.holds { followed.state.clone() } else { state };
            if !Arc::ptr_eq(&followed.state, &state) {
                self.note_changes(&followed.state, &state);
            }
            if self.plane.follows_again() {
                self.plane.follow(followed.state.clone(), followed.incarnation);
            }
            for (state, incarnation) in followed.next(state, incarnation) {
                self.plane.prepare_to_follow(&state).await;
                self.plane.follow(state, incarnation);
            }
            self.apply_shared(&followed.state);
            let leader = *coordinators.borrow_and_update();
            // A node that joins learns the coordinator's name later than its id, and would report it with an
            // epoch of the past.
            let is_known = |node| [node, self.id].iter().all(|it| followed.state.member(*it).is_some());
            if leader != coordinator && leader.is_none_or(is_known) {
                self.note_coordinator(coordinator, leader, followed.state.epoch);
                coordinator = leader;
            }
            tokio::select! {
                biased;
                changed = states.changed() => if changed.is_err() { return },
                changed = coordinators.changed() => if changed.is_err() { return },
                () = self.incarnations.begun() => {}
                () = tokio::time::sleep(ADOPTION_PAUSE), if self.plane.follows_again() => {}
                () = tokio::time::sleep(CHECK_PAUSE), if checked.is_due => {}
            }
        }
    }

    fn note_changes(&self, old: &ClusterState, new: &Arc<ClusterState>) {
        if !Arc::ptr_eq(&old.members, &new.members) {
            name_nodes_in_log(new);
            self.addresses.update_peers();
        }
        let (events, details) = events::with_details(old, new, self.host.wall_ms());
        for detail in details {
            tracing::info!(epoch = new.epoch, "{detail}");
        }
        for event in events {
            self.events.add(event);
        }
        self.note_generation(old, new);
    }

    /// Reports the takeover from which a state descends, if the state before did not.
    fn note_generation(&self, old: &ClusterState, new: &ClusterState) {
        let Some(taken) = new.taken_over.filter(|taken| old.taken_over.as_ref() != Some(taken)) else {
            return;
        };
        self.events.add(caskade_api::Event {
            time_ms: self.host.wall_ms(),
            epoch: new.epoch,
            severity: "warning".to_owned(),
            kind: "takeover".to_owned(),
            node: taken.by.to_string(),
            message: format!(
                "this is generation {} of the cluster: node {} took over with epoch {}",
                new.generation,
                new.name_of(taken.by),
                taken.epoch
            ),
        });
    }

    fn note_coordinator(&self, former: Option<NodeId>, coordinator: Option<NodeId>, epoch: Epoch) {
        let state = self.topology.state();
        let (severity, message) = match coordinator {
            Some(node) => ("info", format!("node {} is the coordinator", self.name_of(node))),
            // Its links to the others have ended.
            None if self.lifecycle.is_ending() => return,
            // It has just started, and the coordinator was that of its last run.
            None if !self.is_registered(&state, self.incarnation()) => return,
            None if former.is_some_and(|former| steps_down(&state, former)) => {
                ("info", "the coordinator hands over its role; an election is running".to_owned())
            }
            None => ("warning", "no coordinator is known; an election is running".to_owned()),
        };
        self.events.add(caskade_api::Event {
            time_ms: self.host.wall_ms(),
            epoch,
            severity: severity.to_owned(),
            kind: "coordinator".to_owned(),
            node: coordinator.map(|node| node.to_string()).unwrap_or_default(),
            message,
        });
    }
}

/// Returns whether a coordinator is expected to give up its role: it stops or leaves on request.
fn steps_down(state: &ClusterState, node: NodeId) -> bool {
    state.is_draining(node) || state.placement.leaving.contains(&node) || !state.is_up(node)
}

fn name_nodes_in_log(state: &Arc<ClusterState>) {
    let state = Arc::clone(state);
    logging::name_nodes(move |node| state.member(node).map(|_| state.name_of(node)));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(epoch: Epoch) -> Arc<ClusterState> {
        Arc::new(ClusterState { epoch, ..ClusterState::default() })
    }

    /// Returns epochs and incarnations in the order in which they are followed.
    fn steps(
        followed: &mut Followed,
        state: &Arc<ClusterState>,
        incarnation: Incarnation,
    ) -> Vec<(u64, u64)> {
        let steps = followed.next(state.clone(), incarnation);
        steps.iter().map(|(state, n)| (state.epoch, *n)).collect()
    }

    #[test]
    fn new_incarnation_has_no_roles_before_it_follows_the_state_that_registers_it() {
        let (old, new) = (state(7), state(8));
        let mut followed = Followed { state: old.clone(), incarnation: 1 };
        assert_eq!(steps(&mut followed, &old, 1), []);
        assert_eq!(steps(&mut followed, &new, 2), [(7, 2), (8, 2)]);
        assert_eq!(steps(&mut followed, &new, 2), []);
        assert_eq!(steps(&mut followed, &new, 3), [(8, 3)]);
    }
}
