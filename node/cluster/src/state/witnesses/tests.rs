//! Tests of witnesses that stand in, and of the follower that writes need by default.

use super::super::operations::AdminOperation;
use super::super::samples::{after, announcement, cluster_of, converged, copied, founded, node, without};
use super::*;
use crate::state::{Announcement, Change, Takeover};

fn upgraded(state: ClusterState) -> ClusterState {
    ClusterState { protocol_version: 7, ..state }
}

fn started(number: u8, incarnation: u8, weight: u32) -> Change {
    Change::Register(Announcement { weight, protocol: 7, ..announcement(number, incarnation.into()) })
}

/// Returns two data nodes and the witness 3, while node 2 is down.
fn absence() -> ClusterState {
    without(&after(&upgraded(cluster_of(2)), [started(3, 1, 0)]), 2)
}

fn operation(operation: AdminOperation) -> Change {
    Change::Operate { operations: vec![operation], basis: None }
}

#[test]
fn witness_takes_the_writes_of_an_absence_and_no_older_record() {
    let state = absence();
    assert_eq!((state.replicas_on(node(3)).count(), state.copies_now()), (1024, 2));
    let down = BTreeSet::from([node(2)]);
    assert_eq!(state.changes_for_absent(&down, &down), []);
    let returned = converged(&copied(&after(&state, [started(2, 2, 100)])));
    assert_eq!(returned.replicas_on(node(3)).count(), 0);
}

#[test]
fn witness_gets_no_older_record_after_writes_with_one_copy() {
    let alone = Change::WriteAlone { node: node(1), incarnation: 1, time_s: 1 };
    let state = after(&after(&without(&upgraded(cluster_of(2)), 2), [alone]), [started(3, 1, 0)]);
    assert_eq!((state.copies_now(), state.copies_in_progress().count()), (2, 0));
}

#[test]
fn witness_stands_aside_while_a_data_node_can_stand_in() {
    let state = without(&after(&upgraded(cluster_of(3)), [started(4, 1, 0)]), 2);
    assert_eq!((state.replicas_on(node(4)).count(), state.copies_now()), (0, 2));
}

#[test]
fn new_data_node_gets_the_copies_for_which_a_witness_stands_in() {
    let mut state = after(&absence(), [started(4, 1, 100)]);
    let down = BTreeSet::from([node(2)]);
    state = copied(&after(&state, state.changes_for_absent(&down, &BTreeSet::new())));
    assert_eq!(state.under_replicated(), 0);
    state = after(&state, state.changes_for_absent(&down, &down));
    assert_eq!(state.replicas_on(node(3)).count(), 0);
}

#[test]
fn node_that_stands_in_with_weight_0_can_replace_the_dead_one() {
    let replace = AdminOperation::Replace { old: node(2), new: node(3), accept_loss: false };
    assert_eq!(converged(&after(&absence(), [operation(replace)])).under_replicated(), 0);
}

#[test]
fn write_needs_a_follower_while_the_cluster_keeps_two_copies() {
    let pair = upgraded(cluster_of(2));
    let down = without(&pair, 2);
    let remove = AdminOperation::Remove { node: node(2), incarnation: 1, accept_loss: false };
    let mut taken_over = ClusterState::default();
    let from = Box::new(pair.clone());
    taken_over.apply(&[Change::TakeOver(Takeover {
        by: node(1),
        from,
        reachable: BTreeSet::new(),
        seen: vec![0; 1024],
    })]);
    let merged = copied(&after(&taken_over, [started(2, 2, 100)]));
    for (name, state, followers) in [
        ("one node", upgraded(founded(2)), 0),
        ("one node and a witness", after(&upgraded(founded(2)), [started(2, 1, 0)]), 0),
        ("a first join that fails", without(&after(&upgraded(founded(2)), [started(2, 1, 100)]), 2), 0),
        ("one copy", after(&upgraded(founded(1)), [started(2, 1, 100)]), 0),
        (
            "a pair that can return to the last release",
            ClusterState { protocol_version: 6, ..pair.clone() },
            0,
        ),
        ("a pair", pair, 1),
        ("a pair without its removed node", after(&down, [operation(remove)]), 0),
        ("a pair with a node down", down, 1),
        ("a pair after a takeover", taken_over, 0),
        ("the same after its merge", merged, 1),
    ] {
        assert_eq!(state.most_followers_by_default(), followers, "{name}");
    }
}
