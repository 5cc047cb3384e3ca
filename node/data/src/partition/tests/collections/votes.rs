//! A vote that may be acknowledged, at the successor of the primary that gave it.

use caskade_kv::Effect;

use super::*;
use crate::partition::take_voted;

/// Returns a new primary whose journal has a vote that removes the list `A`.
fn successor() -> Node {
    let (mut node, share) =
        (Node::with_list(1), Share { writes: vec![(A, Effect::Remove)], events: Vec::new() });
    node.run(&lock(A)).unwrap();
    node.run(&message(TwoPhase::Vote { decider: 9, participants: Vec::new(), share, time_ms: None }))
        .unwrap();
    node.fail_over();
    node
}

#[test]
fn forget_of_a_deposed_primary_drops_no_vote() {
    let mut node = successor();
    node.run(&message(TwoPhase::Forget)).unwrap();
    assert!(matches!(node.begin(&call(A, 0)), Executed::Locked(())));
    node.run(&message(TwoPhase::Apply)).unwrap();
    assert!(!node.store.records.contains_key(&A));
}

#[test]
fn damaged_journal_never_lets_an_older_value_show() {
    let mut node = successor();
    node.store.damaged = Some(journal_key(partition_of(&A)));
    assert!((0..20).all(|_| matches!(node.begin(&call(A, 0)), Executed::Damaged(..))));
}

#[test]
fn merge_by_value_takes_the_writes_of_a_vote_once() {
    let mut journal = successor().store.records[&journal_key(partition_of(&A))].clone();
    assert_eq!(take_voted(&mut journal), [Record { key: A, value: None, ..journal.clone() }]);
    assert!(journal.value.is_some() && take_voted(&mut journal).is_empty());
}
