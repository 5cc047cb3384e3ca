//! More transactions than the primaries can answer at once.

use caskade_kv::TwoPhase;
use futures::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::*;
use crate::{Driver, Part, Work};

fn entry_node_with_driver() -> (Arc<Plane>, Arc<Asked>, Driver) {
    let (plane, asked) = entry_node();
    let mut state = founded();
    state.epoch += 1;
    state.protocol_version = 6;
    plane.follow(Arc::new(state), 1);
    let driver = Driver::of(&plane.committer);
    (plane, asked, driver)
}

fn additions(keys: impl IntoIterator<Item = String>) -> Work {
    let add = |key: String| Part::Step(Step::One(Operation { key: key.into(), action: Action::Add(1) }));
    Work::of(keys.into_iter().map(add).collect())
}

fn large(client: usize) -> Work {
    additions((0..500).map(|key| format!("{{tag}}{client}:{key}")))
}

fn grant(done: Done) {
    answer(done, &Answer::Outcome(Outcome::Transaction(Some(Vec::new()))));
}

#[tokio::test(start_paused = true)]
async fn large_transactions_wait_at_their_entry_node_and_none_times_out() {
    const CLIENTS: usize = 40;
    let (_plane, asked, driver) = entry_node_with_driver();
    let clients = futures::future::join_all((0..CLIENTS).map(|client| driver.execute(large(client))));
    let primary = async {
        for _ in 0..CLIENTS {
            let (_, done) = asked.next().await;
            sleep(Duration::from_millis(limits().request_timeout_ms / 12)).await;
            grant(done);
        }
    };
    let (answers, ()) = tokio::join!(clients, primary);
    assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), CLIENTS);
}

#[tokio::test(start_paused = true)]
async fn transaction_keeps_no_lock_while_it_waits_for_permits() {
    let (plane, asked, driver) = entry_node_with_driver();
    let contention = &plane.committer.contention;
    let take = || tokio::task::unconstrained(contention.permits(2)).now_or_never();
    let permits = Vec::from_iter(std::iter::from_fn(take));
    contention.stalled.mark(partition_of(b"one"));
    tokio::spawn(async move { driver.execute(additions(["one", "other"].map(String::from))).await });
    let next = async || {
        while let Ok((request, done)) = timeout(contention.patience() / 10, asked.next_request()).await {
            let action = match request {
                Request::Execute(operation) => operation.action,
                Request::Write(operations) => operations[0].action.clone(),
                other => panic!("{other:?}"),
            };
            grant(done);
            match action {
                // The probe of a stalled partition takes no lock.
                Action::TwoPhase(_, TwoPhase::Poll) => {}
                Action::TwoPhase(_, message) => return Some(message),
                other => panic!("{other:?}"),
            }
        }
        None
    };
    assert!(matches!(next().await, Some(TwoPhase::Acquire { waits: true, .. })));
    assert!(matches!(next().await, Some(TwoPhase::Finish { committed: false })));
    assert!(next().await.is_none());
    drop(permits);
    assert!(matches!(next().await, Some(TwoPhase::Acquire { .. })));
}

#[tokio::test(start_paused = true)]
async fn writes_of_one_key_wait_for_as_long_as_its_primary_answers() {
    let (plane, asked) = entry_node();
    let tickets = [(); 6].map(|()| plane.submit(write_of("hot", RUN_BYTES_MAX * 3 / 5)));
    for ticket in tickets {
        sleep(Duration::from_millis(limits().request_timeout_ms / 2)).await;
        assert!(!asked.is_empty(), "{:?}", ticket.wait().await);
        answer(asked.next().await.1, &Answer::Outcome(Outcome::Integer(1)));
        assert_eq!(ticket.wait().await, sum(1));
    }
}

fn write_of(key: &str, bytes: u64) -> Operation {
    let action = Action::SetRange { offset: 0, value: vec![0; bytes as usize].into() };
    Operation { key: key.to_owned().into(), action }
}

#[tokio::test(start_paused = true)]
async fn queued_transactions_leave_the_bytes_in_flight_to_others() {
    let (plane, _asked, driver) = entry_node_with_driver();
    let step = |key| Part::Step(Step::One(write_of(key, 512 << 10)));
    let mut crowd = [(); 8].map(|()| Box::pin(driver.execute(Work::of(["one", "other"].map(step).into()))));
    assert!(crowd.iter_mut().all(|client| client.now_or_never().is_none()), "one was refused");
    assert!(matches!(plane.submit(write_of("bystander", 100_000)), Ticket::Waiting { .. }));
}

#[tokio::test]
async fn waiting_transaction_holds_no_memory_for_its_execution() {
    let (_plane, _asked, driver) = entry_node_with_driver();
    assert!(size_of_val(&driver.execute(large(0))) < 4096);
}
