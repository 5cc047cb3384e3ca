//! A single node: its answers when its lease ends during an operation, the effects of a full disk, and the
//! reads and writes that it exchanges with another node.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_base::id::NodeId;
use caskade_cluster::net::{Class, Done, NetStats, Refusals, Transport, wire};
use caskade_cluster::state::samples::node;
use caskade_engine::slots::partition_of;
use caskade_engine::testing::FaultyFileSystem;
use caskade_kv::{Action, Condition, ExpiryPolicy, Failure, Outcome, Step, Transaction};
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::samples::*;
use super::*;
use crate::cells::Completion;
use crate::message::{Answer, MESSAGE_BYTES_MAX, Request};
use crate::route::RUN_BYTES_MAX;

mod cold_journal;
mod contradictions;
mod copied_directories;
mod crowds;
mod former_appends;
mod guessed_time;
mod history;
mod reads;
mod reservations;
mod sweeps;
mod unread;

/// Peers whose calls the test answers.
#[derive(Default)]
struct Asked(Mutex<VecDeque<(Request, Done)>>);

impl Asked {
    /// Returns the oldest unanswered call, which must be of one operation.
    async fn next(&self) -> (Action, Done) {
        match self.next_request().await {
            (Request::Execute(operation), done) => (operation.action, done),
            (other, _) => panic!("{other:?}"),
        }
    }

    /// Returns the keys of the oldest unanswered call, which must be of reads.
    async fn next_reads(&self) -> (Vec<Bytes>, Done) {
        match self.next_request().await {
            (Request::Read(reads), done) => (reads.iter().map(|read| read.key.clone()).collect(), done),
            (other, _) => panic!("{other:?}"),
        }
    }

    async fn next_request(&self) -> (Request, Done) {
        loop {
            let next = self.0.lock().pop_front();
            match next {
                Some(call) => return call,
                None => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Transport for Asked {
    fn push_call(&self, _: NodeId, _: Class, body: Bytes, done: Done) {
        self.0.lock().push_back((wire::decode::<Request, MESSAGE_BYTES_MAX>(&body).unwrap(), done));
    }

    fn set_peers(&self, _: std::collections::HashMap<NodeId, Vec<String>>) {}

    fn publish(&self, _: Vec<u8>) -> bool {
        false
    }

    fn disconnect(&self, _: NodeId) {}

    fn stats(&self) -> NetStats {
        NetStats::default()
    }

    fn refusals(&self) -> Arc<Refusals> {
        Arc::default()
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

fn answer(done: Done, answer: &Answer) {
    done.finish(Ok(wire::encode(answer).into()));
}

/// Creates node 1, founder and only member, on a machine that pauses after so many readings of its clock.
fn alone(readings: u64, stands_still_ms: u64) -> Arc<Plane> {
    let machine = Stopping::after(u64::MAX, stands_still_ms);
    let plane = alone_on(&FaultyFileSystem::new(), &machine);
    machine.readings_left.store(readings, Ordering::SeqCst);
    plane
}

fn read() -> Operation {
    read_of("key")
}

fn read_of(key: &'static str) -> Operation {
    Operation { key: Bytes::from_static(key.as_bytes()), action: Action::Read }
}

fn is_served(plane: &Arc<Plane>, key: &'static str) -> bool {
    matches!(plane.submit(read_of(key)), Ticket::Ready(Ok(Outcome::Entry(Some(_)))))
}

#[tokio::test]
async fn read_is_answered_under_a_lease() {
    for stands_still_ms in [0, 1_999] {
        let plane = alone(1, stands_still_ms);
        assert!(matches!(plane.submit(read()), Ticket::Ready(Ok(Outcome::Entry(None)))));
    }
}

#[tokio::test]
async fn read_is_not_answered_if_the_lease_ends_during_it() {
    let plane = alone(1, 2_000);
    let Ticket::Waiting { answer, .. } = plane.submit(read()) else {
        panic!("answered although another node may have been the primary at the time of the read");
    };
    assert!(matches!(answer.await.unwrap(), Err(Failure::Refused(_))), "no node serves it");
}

#[tokio::test]
async fn lease_that_ended_and_was_granted_again_has_a_gap() {
    let plane = alone(u64::MAX, 0);
    let lease = plane.shared.lease.now().unwrap();
    assert!(plane.shared.lease.held_until_now(lease));
    plane.lease().extend(BEGIN_MS + 3_000);
    assert!(plane.shared.lease.held_until_now(lease), "it was extended");
    plane.lease().end();
    assert!(!plane.shared.lease.held_until_now(lease));
    plane.lease().extend(BEGIN_MS + 4_000);
    assert!(!plane.shared.lease.held_until_now(lease), "another node may have been the primary in between");
}

#[tokio::test]
async fn assignment_without_disk_space_stops_no_other_partition_and_loses_no_data() {
    let (disk, machine) = (FaultyFileSystem::new(), Stopping::after(u64::MAX, 1_500));
    let plane = alone_on(&disk, &machine);
    for key in ["one", "other"] {
        let add = Operation { key: Bytes::from_static(key.as_bytes()), action: Action::Add(1) };
        assert!(plane.submit(add).wait().await.is_ok());
    }
    // The same copy under another assignment, which the node must record on disk first.
    let (other, mut state) = (partition_of(b"other"), founded());
    state.epoch += 1;
    Arc::make_mut(&mut state.partitions[usize::from(other)]).replicas[0].assigned = 99;
    let state = Arc::new(state);
    disk.leave_free(0);
    plane.follow(state.clone(), 1);
    assert!(is_served(&plane, "one"), "its assignment has not changed");
    assert!(!is_served(&plane, "other"), "its assignment is not recorded");
    assert!(plane.follows_again());
    // There is space again, and time has passed: the data stay, even if `drop_released` runs before `follow`.
    disk.set_capacity(None);
    machine.readings_left.store(0, Ordering::SeqCst);
    plane.drop_released(1_000);
    assert_eq!(plane.engine().partition_stats(other).live_keys, 1, "the last copy was dropped");
    plane.follow(state, 1);
    assert!(is_served(&plane, "one") && is_served(&plane, "other") && !plane.follows_again());
}

/// Creates node 2, which sends every operation to node 1, and the calls that arrive there.
fn entry_node() -> (Arc<Plane>, Arc<Asked>) {
    let asked = Arc::<Asked>::default();
    (plane_of(2, asked.clone(), &FaultyFileSystem::new(), &Stopping::after(u64::MAX, 0)), asked)
}

/// Starts the addition of a number as the next write of a connection.
fn add(plane: &Arc<Plane>, number: i64) -> tokio::sync::oneshot::Receiver<caskade_kv::Answer> {
    let add = Operation { key: Bytes::from_static(b"sum"), action: Action::Add(number) };
    match plane.submit(add) {
        Ticket::Waiting { answer, ordered: true } => answer,
        other => panic!("the connection has to wait: {other:?}"),
    }
}

fn sum(of: i64) -> Result<Outcome, Failure> {
    Ok(Outcome::Integer(of))
}

/// Returns the numbers that a call adds, and whether it is a transaction.
fn added(action: &Action) -> (Vec<i64>, bool) {
    match action {
        Action::Add(number) => (vec![*number], false),
        Action::Once(once) => match &once.purpose {
            caskade_kv::Purpose::Execute { transaction, .. } => {
                added(&Action::Transaction(transaction.clone()))
            }
            other => panic!("{other:?}"),
        },
        Action::Transaction(Transaction { watched, steps }) if watched.is_empty() => {
            let number = |step: &Step| match step {
                Step::One(Operation { action: Action::Add(number), .. }) => *number,
                other => panic!("{other:?}"),
            };
            (steps.iter().map(number).collect(), true)
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn writes_of_a_key_wait_for_the_one_in_flight_and_follow_together() {
    let (plane, asked) = entry_node();
    let answers: Vec<_> = (1..=4).map(|number| add(&plane, number)).collect();
    let other = plane.submit(read_of("other"));
    let (first, done) = asked.next().await;
    assert_eq!(added(&first), (vec![1], false));
    assert_eq!(asked.next_reads().await.0, ["other"], "other keys wait for nothing");
    assert!(asked.is_empty());
    answer(done, &Answer::Outcome(Outcome::Integer(1)));
    let (rest, done) = asked.next().await;
    assert_eq!(added(&rest), (vec![2, 3, 4], true));
    let sums = [3, 6, 10].map(|sum| Ok(Outcome::Integer(sum))).to_vec();
    answer(done, &Answer::Outcome(Outcome::Transaction(Some(sums))));
    for (answer, expected) in answers.into_iter().zip([1, 3, 6, 10]) {
        assert_eq!(answer.await.unwrap(), sum(expected));
    }
    drop(other);
    drop(add(&plane, 5));
    assert_eq!(added(&asked.next().await.0), (vec![5], false), "nothing was in flight");
}

#[tokio::test(start_paused = true)]
async fn no_write_overtakes_one_that_is_repeated() {
    let (plane, asked) = entry_node();
    let answers = [add(&plane, 1), add(&plane, 2)];
    for _ in 0..2 {
        let (first, done) = asked.next().await;
        assert_eq!(added(&first), (vec![1], false));
        answer(done, &Answer::NotPrimary { epoch: 0 });
    }
    let (_, done) = asked.next().await;
    assert!(asked.is_empty());
    // The outcome of the first write is unknown: nobody repeats it, and the next one follows.
    drop(done);
    let (next, done) = asked.next().await;
    assert_eq!(added(&next), (vec![2], false));
    answer(done, &Answer::Outcome(Outcome::Integer(2)));
    let [first, second] = answers;
    assert!(matches!(first.await.unwrap(), Err(Failure::Unknown(_))));
    assert_eq!(second.await.unwrap(), sum(2));
}

#[tokio::test(start_paused = true)]
async fn writes_that_fail_together_are_tried_one_by_one() {
    let (plane, asked) = entry_node();
    let answers: Vec<_> = (1..=4).map(|number| add(&plane, number)).collect();
    answer(asked.next().await.1, &Answer::Outcome(Outcome::Integer(1)));
    let full = || Failure::NoRoom("the disk is full".to_owned());
    answer(asked.next().await.1, &Answer::Failed(full()));
    for number in 2..=4 {
        let (alone, done) = asked.next().await;
        assert_eq!(added(&alone), (vec![number], false));
        let refused = number == 3;
        answer(
            done,
            &if refused { Answer::Failed(full()) } else { Answer::Outcome(Outcome::Integer(number)) },
        );
    }
    for (answer, expected) in answers.into_iter().zip([sum(1), sum(2), Err(full()), sum(4)]) {
        assert_eq!(answer.await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn transaction_waits_for_the_writes_of_its_keys() {
    let (plane, asked) = entry_node();
    let before = [add(&plane, 1), add(&plane, 2)];
    let step = Step::One(Operation { key: Bytes::from_static(b"sum"), action: Action::Add(3) });
    let action = Action::Transaction(Transaction::of(step));
    let transaction = plane.submit(Operation { key: Bytes::from_static(b"sum"), action });
    assert!(matches!(transaction, Ticket::Waiting { ordered: false, .. }));
    for number in 1..=2 {
        let (write, done) = asked.next().await;
        assert_eq!(added(&write), (vec![number], false));
        assert!(asked.is_empty());
        answer(done, &Answer::Outcome(Outcome::Integer(number)));
    }
    assert_eq!(added(&asked.next().await.0), (vec![3], true));
    drop(before);
}

#[tokio::test(start_paused = true)]
async fn large_write_is_sent_alone_and_late_ones_are_refused() {
    let (plane, asked) = entry_node();
    let write = |bytes| {
        let action = Action::SetRange { offset: 0, value: Bytes::from(vec![0; bytes]) };
        plane.submit(Operation { key: Bytes::from_static(b"sum"), action })
    };
    let [first, large, later] = [1, RUN_BYTES_MAX as usize, 1].map(write);
    answer(asked.next().await.1, &Answer::Outcome(Outcome::Integer(1)));
    assert!(first.wait().await.is_ok());
    let (alone, done) = asked.next().await;
    assert!(matches!(alone, Action::SetRange { value, .. } if value.len() == RUN_BYTES_MAX as usize));
    tokio::time::sleep(Duration::from_millis(2 * limits().request_timeout_ms)).await;
    assert!(matches!(large.wait().await, Err(Failure::Unknown(_))), "it was sent");
    assert!(matches!(later.wait().await, Err(Failure::Refused(_))), "it was not");
    drop(done);
    assert!(asked.is_empty());
    drop(add(&plane, 1));
    assert_eq!(added(&asked.next().await.0), (vec![1], false), "the key has no run any more");
}

#[tokio::test(start_paused = true)]
async fn new_primary_executes_what_it_sent_to_the_former_one_before_scripts_read() {
    let (plane, asked) = entry_node();
    let first = add(&plane, 1);
    let (_, done) = asked.next().await;
    let mut state = founded_by(2);
    state.epoch += 1;
    plane.follow(Arc::new(state), 1);
    let key = [Bytes::from_static(b"sum")];
    let runs_at_once = || crate::Workspace::new(&plane.driver()).lock().begin_at_once(&key);
    assert!(!runs_at_once(), "a script would not see the write before it");
    answer(done, &Answer::NotPrimary { epoch: 0 });
    assert_eq!(first.await.unwrap(), sum(1));
    assert!(runs_at_once());
    assert_eq!(add(&plane, 2).await.unwrap(), sum(3));
    assert!(asked.is_empty());
}

#[tokio::test(start_paused = true)]
async fn write_whose_version_is_a_fencing_token_has_a_record_of_its_own() {
    let (plane, asked) = entry_node();
    let first = add(&plane, 1);
    let (_, sent) = asked.next().await;
    let (condition, expiry) = (Condition::Always, ExpiryPolicy::Clear);
    let value = Bytes::from_static(b"owner");
    let set = Action::Set { value, user_flags: 0, expiry, condition, return_old: false };
    let action = Action::IfVersion(0, Box::new(set));
    let locks =
        [(); 2].map(|()| plane.submit(Operation { key: Bytes::from_static(b"sum"), action: action.clone() }));
    answer(sent, &Answer::Outcome(Outcome::Integer(1)));
    assert_eq!(first.await.unwrap(), sum(1));
    for (lock, version) in locks.into_iter().zip([50, 51]) {
        let (alone, sent) = asked.next().await;
        assert_eq!(alone, action);
        let set = Outcome::Set { version: Some(version), old: None };
        answer(sent, &Answer::Outcome(set.clone()));
        assert_eq!(lock.wait().await, Ok(set));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_last_write_of_a_run_learns_the_version_of_the_record() {
    let (plane, asked) = entry_node();
    let first = add(&plane, 1);
    let (_, sent) = asked.next().await;
    let answers = [add(&plane, 2), add(&plane, 3)];
    answer(sent, &Answer::Outcome(Outcome::Integer(1)));
    assert_eq!(first.await.unwrap(), sum(1));
    let set = |version| Outcome::Set { version: Some(version), old: None };
    let outcomes = vec![Ok(set(50)), Ok(set(50))];
    answer(asked.next().await.1, &Answer::Outcome(Outcome::Transaction(Some(outcomes))));
    for (answer, version) in answers.into_iter().zip([49, 50]) {
        assert_eq!(answer.await.unwrap(), Ok(set(version)));
    }
}

#[tokio::test]
async fn completion_is_handled_whoever_holds_the_lock_of_its_partition() {
    let cells = Arc::clone(&alone(u64::MAX, 0).cells);
    let complete = |partition| {
        cells.cell(partition).storing.fetch_add(1, Ordering::AcqRel);
        cells.complete(partition, Completion::Transferred);
    };
    let lockers: [fn(&Arc<Cells>); 2] = [|cells| drop(cells.serving()), |cells| cells.drop_released(0)];
    for lock_all in lockers.into_iter().cycle().take(400) {
        std::thread::scope(|scope| {
            let locking = scope.spawn(|| lock_all(&cells));
            // In the opposite order, so that both threads meet at one partition.
            while !locking.is_finished() {
                all_partitions().rev().for_each(complete);
            }
        });
        assert!(all_partitions().all(|partition| !cells.appends(partition).transferred));
    }
}
