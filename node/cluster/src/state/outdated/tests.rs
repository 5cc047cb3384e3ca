//! Tests of outdated copies: when they arise, and what a return, a give-up and a takeover make of them.

use super::super::samples::{
    after, announcement, cluster_of, converged, copied, incarnation_of, node, replica_ref, without,
};
use super::*;
use crate::state::{Announcement, Cause, Change, Loss, Takeover, Verdict};

/// The node that stays away.
const ABSENT: u8 = 2;

fn outdate(state: &ClusterState) -> Change {
    Change::Outdate { node: node(ABSENT), incarnation: incarnation_of(state, node(ABSENT)) }
}

fn is_void(state: &ClusterState, change: Change) -> bool {
    state.clone().apply(&[change]) != [Verdict::Applied]
}

/// Registers the node's next incarnation, which supports the version in use.
fn restarted(state: &ClusterState, number: u8) -> ClusterState {
    let next = announcement(number, incarnation_of(state, node(number)) + 1);
    after(state, [Change::Register(Announcement { protocol: 4, ..next })])
}

fn rebuilt_without(state: &ClusterState, number: u8) -> ClusterState {
    let incarnation = incarnation_of(state, node(number));
    copied(&after(&without(state, number), [Change::Rebuild { node: node(number), incarnation }]))
}

fn cluster() -> ClusterState {
    ClusterState { protocol_version: 4, ..cluster_of(5) }
}

/// Returns a state in which the absent node's copies are outdated, and one of its partitions.
fn outdated() -> (ClusterState, Partition) {
    let rebuilt = rebuilt_without(&cluster(), ABSENT);
    let partition = rebuilt.replicas_on(node(ABSENT)).next().unwrap().0;
    (after(&rebuilt, [outdate(&rebuilt)]), partition)
}

fn old_copy(state: &ClusterState, partition: Partition) -> Replica {
    *state.partition(partition).unwrap().replica(node(ABSENT)).unwrap()
}

/// Returns the number of the node at this place among the replicas that are not the absent node's.
fn holder(state: &ClusterState, partition: Partition, place: usize) -> u8 {
    let replicas = state.partition(partition).unwrap().replicas.iter();
    replicas.map(|replica| replica.node.as_bytes()[0]).filter(|number| *number != ABSENT).nth(place).unwrap()
}

fn resume(state: &ClusterState, partition: Partition) -> Change {
    Change::ResumeReplica { partition, replica: replica_ref(state, &old_copy(state, partition)) }
}

fn given_up(state: &ClusterState, partition: Partition, cause: Cause) -> ClusterState {
    let holder = state.primary(partition).unwrap();
    let term = state.partition(partition).unwrap().term;
    let incarnation = incarnation_of(state, holder);
    after(state, [Change::GiveUp(vec![Loss { partition, term, holder, incarnation, cause }])])
}

#[test]
fn only_replaced_copies_of_a_down_node_become_outdated_and_only_under_protocol_4() {
    let away = without(&cluster(), ABSENT);
    assert!(is_void(&away, outdate(&away)), "its stand-ins are incomplete");
    let rebuilt = rebuilt_without(&cluster(), ABSENT);
    assert!(!ClusterState { protocol_version: 3, ..rebuilt.clone() }.can_outdate(node(ABSENT)));
    let back = restarted(&rebuilt, ABSENT);
    assert!(is_void(&back, outdate(&back)), "it is up");
    assert!(is_void(&without(&back, ABSENT), outdate(&rebuilt)), "it has run since the proposal");
    let state = after(&rebuilt, [outdate(&rebuilt)]);
    assert!(state.replicas_on(node(ABSENT)).all(|(_, replica)| replica.needs_no_tombstones()));
    assert!(is_void(&state, outdate(&state)), "nothing is left to do");
}

#[test]
fn returned_node_starts_under_a_new_assignment_when_the_primary_resumes_it() {
    let (state, partition) = outdated();
    let back = restarted(&state, ABSENT);
    assert!(old_copy(&back, partition).is_outdated() && back.is_moving(partition));
    let resumes = back.replicas_on(node(ABSENT)).map(|(partition, _)| resume(&back, partition));
    let resumed = after(&back, resumes);
    assert_eq!(old_copy(&resumed, partition).role, ReplicaRole::Syncing);
    assert!(old_copy(&resumed, partition).assigned > old_copy(&cluster(), partition).assigned);
    assert_eq!(converged(&resumed).with_stand_in(), 0);
}

#[test]
fn outdated_copy_is_kept_without_a_live_primary_and_is_the_last_resort_of_a_give_up() {
    let (state, partition) = outdated();
    let lost = without(&without(&state, holder(&state, partition, 1)), holder(&state, partition, 0));
    let back = restarted(&lost, ABSENT);
    assert!(is_void(&back, resume(&back, partition)));
    assert_eq!(given_up(&back, partition, Cause::Down).primary(partition), Some(node(ABSENT)));
}

#[test]
fn give_up_never_merges_an_outdated_copy_into_one_that_was_complete_later() {
    let (state, partition) = outdated();
    let newer = holder(&state, partition, 0);
    let last = holder(&state, partition, 1);
    let lost = without(&without(&state, newer), last);
    let served = given_up(&restarted(&restarted(&lost, ABSENT), newer), partition, Cause::Down);
    assert_eq!(served.primary(partition), Some(node(newer)));
    assert!(old_copy(&served, partition).needs_no_tombstones());
    let accepted = given_up(&restarted(&without(&state, last), ABSENT), partition, Cause::Damaged);
    assert!(old_copy(&accepted, partition).needs_no_tombstones());
}

#[test]
fn stand_in_of_a_second_absence_is_released_when_that_node_is_in_sync_again() {
    let (state, partition) = outdated();
    let second = holder(&state, partition, 0);
    for away in [without(&state, second), rebuilt_without(&state, second)] {
        assert_eq!(away.partition(partition).unwrap().stand_ins().count(), 2);
        let back = copied(&restarted(&away, second));
        let entry = back.partition(partition).unwrap();
        assert_eq!((entry.in_sync().count(), entry.replicas.len()), (2, 3), "{entry}");
    }
}

#[test]
fn takeover_merges_what_the_lost_side_has_written_to_an_outdated_copy() {
    let (state, partition) = outdated();
    let by = node(holder(&state, partition, 0));
    let takeover = Takeover { by, from: Box::new(state), reachable: [].into(), seen: vec![0; 1024] };
    let next = after(&ClusterState::default(), [Change::TakeOver(takeover)]);
    assert!(old_copy(&next, partition).is_outdated() && old_copy(&next, partition).unmerged.is_some());
    assert!(!old_copy(&next, partition).needs_no_tombstones());
}
