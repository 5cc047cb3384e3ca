//! Votes whose shares are stored beside the journal.

use caskade_kv::Effect;

use super::*;
use crate::partition::{fit_journal, is_slot, keys_of_shares, records_bytes, with_slots_inline};

const VALUE_BYTES: usize = 2_000;

fn key(id: u128) -> Bytes {
    format!("{{p}}{id}").into()
}

fn of(id: u128, step: TwoPhase) -> Operation {
    Operation { action: Action::TwoPhase(TransactionId(id), step), ..message(TwoPhase::Forget) }
}

/// Locks the key of a transaction, and returns its vote for a value of this length.
fn vote(node: &mut Node, id: u128, bytes: usize) -> Operation {
    node.run(&of(
        id,
        TwoPhase::Acquire { keys: vec![key(id)], blind: Vec::new(), waits: false, bytes_max: 1 << 20 },
    ))
    .unwrap();
    let effect = Effect::Write { value: vec![7; bytes].into(), user_flags: 0, expiry_ms: 0 };
    let share = Share { writes: vec![(key(id), effect)], events: Vec::new() };
    of(id, TwoPhase::Vote { decider: 9, participants: Vec::new(), share, time_ms: None })
}

fn node_with_votes(count: u128) -> Node {
    let mut node = Node::with_list(1);
    node.now.value_bytes_max = 5_000;
    for id in 0..count {
        let vote = vote(&mut node, id, VALUE_BYTES);
        assert_eq!(node.run(&vote), Ok(Outcome::Integer(0)));
    }
    node
}

fn slots(node: &Node) -> Vec<Record> {
    node.store.records.values().filter(|record| is_slot(&record.key)).cloned().collect()
}

#[test]
fn vote_writes_no_other_share_and_a_small_one_is_one_record() {
    let mut node = node_with_votes(48);
    for (id, bytes, count) in [(48, VALUE_BYTES, 2), (49, 64, 1)] {
        let vote = vote(&mut node, id, bytes);
        node.begin(&vote);
        let (_, records) = node.appends.last_key_value().unwrap();
        assert_eq!(records.len(), count);
        assert!(records_bytes(records) < bytes as u64 + 800, "{} bytes", records_bytes(records));
        node.sync();
    }
}

#[test]
fn successor_applies_or_drops_the_shares_of_slots_and_leaves_no_slot() {
    let mut node = node_with_votes(2);
    node.fail_over();
    node.run(&of(0, TwoPhase::Apply)).unwrap();
    node.run(&of(1, TwoPhase::Finish { committed: false })).unwrap();
    assert!(node.store.records.contains_key(&key(0)) && !node.store.records.contains_key(&key(1)));
    assert_eq!(slots(&node), []);
}

#[test]
fn damaged_slot_blocks_its_partition_and_a_foreign_one_is_no_vote() {
    let mut node = node_with_votes(2);
    let [first, second] = <[Record; 2]>::try_from(slots(&node)).unwrap();
    node.fail_over();
    node.store.damaged = Some(second.key.clone());
    assert!(
        (0..20).all(|_| matches!(node.begin(&call(A, 0)), Executed::Damaged(key, ..) if key == second.key))
    );
    node.store.damaged = None;
    node.store.records.insert(second.key.clone(), Record { value: first.value.clone(), ..second });
    assert_eq!(node.run(&of(0, TwoPhase::Poll)), Ok(Outcome::Changed(true)));
    assert_eq!(node.run(&of(1, TwoPhase::Poll)), Ok(Outcome::Unmet));
    assert_eq!(slots(&node), [first]);
}

#[test]
fn journal_with_its_slots_inline_has_all_shares() {
    let node = node_with_votes(2);
    let journal = node.store.records[&journal_key(partition_of(&A))].clone();
    assert_eq!(keys_of_shares(&with_slots_inline(journal, &slots(&node)), |_| true), [key(0), key(1)]);
}

#[test]
fn unchanged_entries_return_to_their_slots() {
    let node = node_with_votes(2);
    let stored = &node.store.records[&journal_key(partition_of(&A))];
    let mut journal = with_slots_inline(stored.clone(), &slots(&node));
    assert_eq!(fit_journal(&mut journal, &slots(&node), 5_000), []);
    assert_eq!(journal, *stored);
}
