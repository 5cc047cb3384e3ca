//! Reads that a node forwards together: at the entry node, and at the primary.

use caskade_base::exchange;

use super::*;
use crate::route::{CALL_KEYS_MAX, VALUE_BYTES_MAX};

/// Starts reads of these keys in one batch.
fn read_all(plane: &Plane, keys: &[&'static str]) -> Vec<Ticket> {
    exchange::batch(|| keys.iter().map(|key| plane.submit(read_of(key))).collect())
}

/// Returns the results that a primary has at once.
fn results_at_once(plane: &Plane, operations: &[Operation]) -> Vec<Option<caskade_kv::Answer>> {
    match plane.router.read_for_peer(operations) {
        Answer::Read(results) => results,
        other => panic!("{other:?}"),
    }
}

async fn set(plane: &Plane, key: &'static str, bytes: usize, expiry: ExpiryPolicy) {
    let (value, condition) = (vec![7; bytes].into(), Condition::Always);
    let action = Action::Set { value, user_flags: 0, expiry, condition, return_old: false };
    plane.submit(Operation { key: key.into(), action }).wait().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn reads_of_a_batch_are_one_call_and_each_gets_its_own_result() {
    let (plane, asked) = entry_node();
    let tickets = read_all(&plane, &["a", "b", "c", "d"]);
    let (keys, done) = asked.next_reads().await;
    assert_eq!(keys, ["a", "b", "c", "d"]);
    assert!(asked.is_empty());
    answer(done, &Answer::Read(vec![Some(sum(1)), None, Some(sum(3))]));
    for (key, result) in [("b", 2), ("d", 4)] {
        let (Request::Execute(alone), done) = asked.next_request().await else { panic!("not alone") };
        assert_eq!(alone.key, key, "a read without a result is sent again");
        answer(done, &Answer::Outcome(Outcome::Integer(result)));
    }
    for (ticket, expected) in tickets.into_iter().zip(1..) {
        assert_eq!(ticket.wait().await, sum(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn reads_of_a_lost_call_are_repeated_and_those_of_an_unanswered_one_time_out() {
    let (plane, asked) = entry_node();
    let lost = read_all(&plane, &["a", "b"]);
    drop(asked.next_reads().await);
    for ticket in lost {
        answer(asked.next().await.1, &Answer::Outcome(Outcome::Integer(1)));
        assert_eq!(ticket.wait().await, sum(1));
    }
    let unanswered = read_all(&plane, &["a", "b"]);
    let _call = asked.next_reads().await;
    for ticket in unanswered {
        assert!(matches!(ticket.wait().await, Err(Failure::Refused(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn call_has_a_bounded_number_of_reads() {
    let (plane, asked) = entry_node();
    let _tickets = read_all(&plane, &["a"; CALL_KEYS_MAX + 1]);
    let (first, second) = (asked.next_reads().await, asked.next_reads().await);
    assert_eq!((first.0.len(), second.0.len()), (CALL_KEYS_MAX, 1));
    assert_eq!(results_at_once(&alone(u64::MAX, 0), &vec![read(); CALL_KEYS_MAX + 1]).len(), CALL_KEYS_MAX);
}

#[tokio::test]
async fn primary_stops_at_the_limit_of_bytes_and_always_answers_the_first_read() {
    let plane = alone(u64::MAX, 0);
    set(&plane, "large", VALUE_BYTES_MAX + 1, ExpiryPolicy::Clear).await;
    assert_eq!(results_at_once(&plane, &[read_of("large"), read()]).len(), 1);
    assert_eq!(results_at_once(&plane, &[read(), read_of("large"), read()]).len(), 2);
}

#[tokio::test]
async fn primary_gives_no_result_for_a_write_nor_for_a_read_that_must_wait() {
    let machine = Stopping::after(u64::MAX, 100);
    let plane = alone_on(&FaultyFileSystem::new(), &machine);
    set(&plane, "expired", 1, ExpiryPolicy::Until(caskade_kv::Deadline::In(10))).await;
    machine.readings_left.store(0, Ordering::SeqCst);
    let write = Operation { action: Action::Add(1), ..read() };
    let absent = Some(Ok(Outcome::Entry(None)));
    // "Absent" of an expired key may be answered only after its tombstone is published (R13).
    assert_eq!(results_at_once(&plane, &[write, read_of("expired"), read()]), [None, None, absent]);
    assert_eq!(plane.submit(write_nothing()).wait().await, sum(0), "the write was not applied");
    plane.lease().end();
    assert_eq!(results_at_once(&plane, &[read()]), [None], "without a lease");
}

/// Returns a write that sees all pending writes of its key, and adds nothing.
fn write_nothing() -> Operation {
    Operation { action: Action::Add(0), ..read() }
}
