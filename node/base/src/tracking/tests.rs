//! Tests of the table of tracked keys.

use super::*;

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

fn changed(tracking: &Tracking, name: &str) {
    tracking.invalidate(&Invalidation::Keys(vec![key(name)]));
}

fn client(tracking: &Arc<Tracking>, id: u64) -> (Tracker, Arc<Inbox>) {
    let inbox = Arc::default();
    (Tracker::new(tracking, id, Arc::clone(&inbox)), inbox)
}

fn taken(inbox: &Inbox) -> (bool, Vec<Bytes>) {
    let invalid = inbox.take();
    (invalid.all, invalid.messages.concat())
}

#[test]
fn key_is_invalidated_once_after_each_read() {
    let tracking = Arc::default();
    let ((one, inbox), (_other, others)) = (client(&tracking, 1), client(&tracking, 2));
    tracking.resume();
    let read_at = one.remember(&[key("a"), key("b")]);
    one.confirm(&[key("a"), key("b")], read_at);
    assert!(!inbox.has_some());
    changed(&tracking, "a");
    changed(&tracking, "a");
    assert_eq!((taken(&inbox), taken(&others)), ((false, vec![key("a")]), (false, vec![])));
}

#[test]
fn change_before_the_reply_invalidates_again_after_it() {
    let tracking = Arc::default();
    let (one, inbox) = client(&tracking, 1);
    tracking.resume();
    let first = one.remember(&[key("a")]);
    changed(&tracking, "a");
    assert_eq!(taken(&inbox).1, [key("a")]);
    // A later read is remembered, but the first reply may still have the old value.
    let second = one.remember(&[key("a")]);
    one.confirm(&[key("a")], first);
    assert_eq!(taken(&inbox).1, [key("a")]);
    one.confirm(&[key("a")], second);
    assert!(!inbox.has_some());
}

#[test]
fn nothing_is_cached_while_changes_may_be_missed() {
    let tracking = Arc::default();
    let ((one, inbox), (all, broadcast)) = (client(&tracking, 1), client(&tracking, 2));
    all.configure(None, Some([key("")].into()));
    tracking.resume();
    one.remember(&[key("a")]);
    tracking.lose();
    assert_eq!((taken(&inbox).0, taken(&broadcast).0), (true, true));
    for (client, inbox) in [(&one, &inbox), (&all, &broadcast)] {
        let read_at = client.remember(&[key("a")]);
        client.confirm(&[key("a")], read_at);
        assert_eq!(taken(inbox).1, [key("a")]);
    }
    let read_at = all.remember(&[key("a")]);
    tracking.resume();
    all.confirm(&[key("a")], read_at);
    assert_eq!(taken(&broadcast).1, [key("a")], "it was read before the node heard of changes");
}

#[test]
fn other_primary_invalidates_the_keys_of_its_partition() {
    let tracking = Arc::default();
    let (one, inbox) = client(&tracking, 1);
    tracking.resume();
    one.remember(&[key("a"), key("b")]);
    tracking.invalidate(&Invalidation::Partitions(vec![partition_of(b"a")]));
    assert_eq!(taken(&inbox), (false, vec![key("a")]));
}

#[test]
fn own_writes_are_reported_only_if_they_failed() {
    let tracking = Arc::default();
    let (one, inbox) = client(&tracking, 1);
    tracking.resume();
    for (failed, invalidated) in [(false, vec![]), (true, vec![key("a")])] {
        one.remember(&[key("a")]);
        let writer = one.writer(vec![key("a")]);
        writer.begin();
        changed(&tracking, "a");
        assert!(!inbox.has_some());
        writer.end(failed);
        assert_eq!(taken(&inbox).1, invalidated);
    }
}

#[test]
fn client_with_the_most_keys_loses_its_oldest_and_its_memory_ends_with_it() {
    let pool = Arc::new(crate::pool::Pool::default());
    pool.resize(32 << 20);
    let kept = Kept::beside(&pool);
    let tracking = Arc::new(Tracking::within(&kept));
    let (greedy, inbox) = client(&tracking, 1);
    let (modest, modest_inbox) = client(&tracking, 2);
    tracking.resume();
    modest.remember(&[key("first")]);
    let modest_bytes = kept.bytes();
    let keys = Vec::from_iter((0..20_000).rev().map(|number| key(&number.to_string())));
    let mut invalid = Vec::new();
    for key in &keys {
        greedy.remember(std::slice::from_ref(key));
        invalid.extend(taken(&inbox).1);
        assert!(kept.bytes() <= 2 << 20);
    }
    assert!(invalid.len() > 10_000 && keys.starts_with(&invalid) && !modest_inbox.has_some());
    keys.chunks(1).for_each(|key| _ = greedy.remember(key));
    assert!(taken(&inbox).0, "more keys than may wait for a client");
    greedy.remember(&[key("first")]);
    drop((greedy, inbox));
    assert_eq!((kept.bytes(), tracking.remembered()), (modest_bytes, (1, 1)));
}

#[test]
fn client_learns_that_the_target_of_its_invalidations_is_gone() {
    let tracking = Arc::default();
    let ((one, inbox), target) = (client(&tracking, 1), Arc::<Inbox>::default());
    one.configure(Some((7, Arc::clone(&target))), None);
    tracking.resume();
    one.remember(&[key("a")]);
    changed(&tracking, "a");
    assert_eq!(taken(&target).1, [key("a")]);
    target.close();
    one.remember(&[key("a")]);
    changed(&tracking, "a");
    assert_eq!((inbox.take().lost_target, one.has_lost_target()), (Some(7), true));
}

#[test]
fn change_during_an_own_write_is_reported_unless_it_is_that_write() {
    let tracking = Arc::default();
    let (one, inbox) = client(&tracking, 1);
    one.configure(None, Some([key("")].into()));
    let writer = one.writer(vec![key("a")]);
    writer.begin();
    changed(&tracking, "a");
    changed(&tracking, "a");
    writer.end(false);
    assert_eq!(taken(&inbox).1, [key("a")]);
}

#[test]
fn key_stays_remembered_for_other_reads_than_the_one_that_is_taken_back() {
    let tracking = Arc::default();
    let (one, inbox) = client(&tracking, 1);
    tracking.resume();
    one.remember(&[key("before")]);
    let keys = [key("before"), key("only"), key("after")];
    let read_at = one.remember(&keys);
    one.remember(&[key("after")]);
    one.forget(&keys, read_at);
    tracking.invalidate(&Invalidation::Keys(keys.into()));
    assert_eq!(taken(&inbox).1, [key("before"), key("after")]);
}

#[test]
fn keys_beyond_a_chosen_number_are_invalidated() {
    let tracking: Arc<Tracking> = Arc::default();
    let (one, inbox) = client(&tracking, 1);
    tracking.resume();
    one.remember(&[key("a"), key("b"), key("c")]);
    tracking.set_keys_max(Some(2));
    one.remember(&[key("d")]);
    assert_eq!((tracking.remembered(), taken(&inbox).1.len()), ((2, 2), 2));
}
