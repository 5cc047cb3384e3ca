//! Tests of directories that go back, and of the branches that they cause.

use bytes::Bytes;
use caskade_base::documents::DocumentName;
use caskade_engine::slots::all_partitions;

use super::super::lineage::STRETCHES_MAX;
use super::super::samples::{
    after, announcement, cluster_of, converge, incarnation_of, node, restarted, without,
};
use super::*;
use crate::state::{Announcement, Cause, Change, Loss, Verdict};

fn start(state: &ClusterState, number: u8, found: u64) -> Started {
    let (node, incarnation) = (node(number), incarnation_of(state, node(number)));
    Started { node, incarnation, run: 1, found: Some(found), saved: found + 1, is_copy: false, lost: None }
}

fn started(state: &ClusterState, number: u8, found: u64) -> ClusterState {
    after(state, [Change::Started(start(state, number, found))])
}

fn unmerged_on(state: &ClusterState, number: u8) -> usize {
    state.replicas_on(node(number)).filter(|(_, replica)| replica.unmerged.is_some()).count()
}

fn write(name: DocumentName, text: &'static str) -> Change {
    Change::WriteDocument { name, replaces: 0, text: Bytes::from_static(text.as_bytes()) }
}

#[test]
fn ordinary_start_changes_no_partition() {
    let state = restarted(&without(&started(&cluster_of(2), 2, 10), 1), 2);
    let next = started(&state, 2, 11);
    assert_eq!(next.partitions, state.partitions);
    assert_eq!(next.start_behind(node(2), Mark { incarnation: 1, count: 11 }), None);
}

#[test]
fn complete_replica_replaces_an_older_last_copy() {
    let state = restarted(&restarted(&started(&cluster_of(2), 2, 10), 1), 2);
    assert_eq!(state.trusted_alone(node(2)).count(), all_partitions().len());
    let state = started(&state, 2, 10);
    assert_eq!(state.trusted_alone(node(1)).count(), all_partitions().len());
    assert!(state.replicas_on(node(2)).all(|(_, replica)| !replica.complete));
}

#[test]
fn node_that_returns_later_with_a_higher_mark_is_merged_under_a_new_term() {
    let state = started(&restarted(&without(&started(&cluster_of(2), 2, 10), 1), 2), 2, 15);
    let reported = Mark { incarnation: 1, count: 16 };
    assert_eq!((state.start_behind(node(2), reported), unmerged_on(&state, 1)), (Some(2), 0));
    let next = after(&state, [Change::WentBack { node: node(2), incarnation: 2 }]);
    assert_eq!(unmerged_on(&next, 1), all_partitions().len());
    assert!(next.partitions.iter().zip(&state.partitions).all(|(new, old)| new.term > old.term));
    assert_eq!(next.start_behind(node(2), reported), None);
}

#[test]
fn states_are_of_different_branches_only_if_neither_descends_from_the_other() {
    let common = after(&cluster_of(3), [Change::Lead(1)]);
    let (longer, other) = (without(&common, 3), after(&common, [Change::Lead(2)]));
    let fork = |a: &ClusterState, b: &ClusterState| {
        assert_eq!(a.lineage().fork_from(&b.lineage()), b.lineage().fork_from(&a.lineage()));
        a.lineage().fork_from(&b.lineage())
    };
    assert_eq!((fork(&common, &longer), fork(&common, &other)), (None, None));
    assert_eq!(fork(&longer, &other), Some(common.epoch + 1));
    assert_eq!(fork(&restarted(&longer, 3), &after(&other, [Change::Lead(3)])), Some(common.epoch + 1));
    let later =
        (0..STRETCHES_MAX as u64).fold(common.clone(), |state, run| after(&state, [Change::Lead(run + 9)]));
    assert_eq!(fork(&common, &later), None, "a node that was down for long is of the same branch");
}

#[test]
fn copies_of_a_lost_branch_stay_until_they_are_merged_and_then_start_empty() {
    let common = after(&cluster_of(3), [Change::Lead(1)]);
    let lost =
        after(&without(&common, 3), [write(DocumentName::Users, "a"), write(DocumentName::Settings, "b")]);
    let surviving = after(&common, [Change::Lead(2), write(DocumentName::Settings, "c")]);
    let surviving = restarted(&without(&surviving, 1), 1);
    let branch = lost.branch(node(1), common.epoch + 1);
    assert_eq!(lost.reunion(&branch), None);
    let reunion = surviving.reunion(&branch).unwrap();
    assert_eq!(reunion.writes, [write(DocumentName::Users, "a")]);
    assert_eq!(reunion.conflicts, [DocumentName::Settings]);

    let lost_copies = Some(reunion.lost);
    let state =
        after(&surviving, [Change::Started(Started { lost: lost_copies, ..start(&surviving, 1, 0) })]);
    let first_epoch = state.epoch;
    // The node fails before anything is merged, and the other copies are arranged meanwhile.
    let mut state = without(&state, 1);
    all_partitions().for_each(|partition| state.arrange(partition));
    let mut state = restarted(&state, 1);
    for (partition, replica) in lost.replicas_on(node(1)) {
        let entry = state.partition(partition).unwrap();
        let kept = entry.replica(node(1)).unwrap();
        assert!(kept.unmerged.is_some() && kept.assigned == replica.assigned, "{entry}");
        assert!(entry.term > lost.partition(partition).unwrap().term);
        assert_eq!(state.common_term(node(1), partition), Some(common.partition(partition).unwrap().term));
    }
    converge(&mut state);
    assert_eq!(state.returning_from_branches().count(), 0);
    assert!(state.replicas_on(node(1)).all(|(_, replica)| replica.assigned > first_epoch));
    converge(&mut state);
    assert!(all_partitions().all(|partition| state.converged(partition)));
}

/// Returns a pair in which node 1 is down, and node 2 has started from an older directory.
fn gone_back_alone() -> ClusterState {
    let state = restarted(&without(&started(&cluster_of(2), 2, 10), 1), 2);
    started(&ClusterState { protocol_version: 7, ..state }, 2, 3)
}

#[test]
fn older_last_copy_waits_until_the_other_one_is_merged() {
    let mut state = gone_back_alone();
    assert_eq!(state.unavailable() as usize, all_partitions().len());
    state = after(&state, [Change::Register(Announcement { protocol: 7, ..announcement(1, 2) })]);
    assert_eq!(state.unavailable() as usize, all_partitions().len());
    converge(&mut state);
    assert_eq!(state.unavailable(), 0);
}

#[test]
fn give_up_ends_the_wait_of_its_partition_and_keeps_the_copy_for_a_merge() {
    let mut state = gone_back_alone();
    let (term, incarnation) = (state.partitions[7].term, incarnation_of(&state, node(2)));
    let loss = Loss { partition: 7, term, holder: node(2), incarnation, cause: Cause::Older };
    state = after(&state, [Change::GiveUp(vec![loss])]);
    assert_eq!(state.unavailable() as usize, all_partitions().len() - 1);
    assert_eq!(unmerged_on(&state, 1), all_partitions().len());
    assert_ne!(state.apply(&[Change::GiveUp(vec![loss])]), [Verdict::Applied]);
}
