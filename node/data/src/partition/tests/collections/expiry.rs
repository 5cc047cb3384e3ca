//! Tests that a primary removes expired keys in one write, and ends stages whose time is over.

use caskade_engine::scan::KeyInfo;

use super::*;

/// Lets the lists `A` and `B` expire, and returns them as a search finds them.
fn two_expired() -> (Node, Vec<KeyInfo>) {
    let mut node = Node::with_list(1);
    node.run(&call(B, 1)).unwrap();
    let found = [A, B].map(|key| {
        let action = Action::Expire(Deadline::At(5), ExpireCondition::Always);
        node.run(&Operation { key: key.clone(), action }).unwrap();
        KeyInfo { version: node.store.records[&key].version, expiry_ms: 5, key }
    });
    (node, found.into())
}

fn expire(node: &mut Node, keys: &[KeyInfo]) -> Option<usize> {
    let removed = node.primary.expire((&node.store, &node.now), partition_of(&A), keys, ());
    node.perform();
    removed
}

#[test]
fn keys_expire_in_one_write_on_a_full_disk_but_not_early_or_in_a_pause() {
    let (mut node, found) = two_expired();
    assert_eq!(expire(&mut node, &found), Some(0));
    node.pass(10);
    node.now.is_paused = true;
    assert_eq!(expire(&mut node, &found), None);
    node.now.is_paused = false;
    node.store.is_at_minimum = true;
    assert_eq!((expire(&mut node, &found), node.primary.pending_len()), (Some(2), 1));
    node.sync();
    assert!(node.keys_of(Space::Keys(0)).is_empty());
}

#[test]
fn key_that_was_written_or_locked_after_the_search_stays() {
    let (mut node, found) = two_expired();
    node.run(&lock(A)).unwrap();
    node.pass(10);
    node.begin(&call(B, 1));
    assert_eq!(expire(&mut node, &found), Some(0), "one is locked, and one has a pending write");
    node.sync();
    assert_eq!(expire(&mut node, &found[1..]), Some(0), "it has another record");
}

#[test]
fn open_stage_needs_no_pass_before_its_end() {
    let mut node = Node::with_list(100);
    node.stage(false);
    let swept = node.step();
    assert_eq!((swept.has_undecided, swept.stage_ends_ms), (false, Some(node.now.cluster_ms + STAGE_MS)));
}
