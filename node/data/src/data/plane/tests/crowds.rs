//! More transactions than the primaries can answer at once.

use futures::FutureExt as _;
use tokio::time::{sleep, timeout};

use super::*;
use crate::data::{Driver, Part, Work};
use crate::kv::TwoPhase;

fn entry_node_with_driver() -> (Arc<Plane>, Arc<Asked>, Driver) {
    let (plane, asked) = entry_node();
    let mut state = founded();
    state.epoch += 1;
    state.protocol_version = 2;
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
    let next = async || match timeout(contention.patience() / 10, asked.next()).await {
        Ok((Action::TwoPhase(_, message), done)) => {
            grant(done);
            Some(message)
        }
        _ => None,
    };
    assert!(matches!(next().await, Some(TwoPhase::Lock { waits: true, .. })));
    assert!(matches!(next().await, Some(TwoPhase::Finish { committed: false })));
    assert!(next().await.is_none());
    drop(permits);
    assert!(matches!(next().await, Some(TwoPhase::Lock { .. })));
}
