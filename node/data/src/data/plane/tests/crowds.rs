//! More transactions of one partition than its primary can answer within the time-out.

use super::*;
use crate::data::{Driver, Part, Work};

#[tokio::test(start_paused = true)]
async fn large_transactions_wait_at_their_entry_node_and_none_times_out() {
    const CLIENTS: usize = 40;
    let (plane, asked) = entry_node();
    let mut state = founded();
    state.epoch += 1;
    state.protocol_version = 2;
    plane.follow(Arc::new(state), 1);
    let driver = Driver::of(&plane.committer);
    let clients = futures::future::join_all((0..CLIENTS).map(|client| {
        let add = |key| Operation { key: format!("{{tag}}{client}:{key}").into(), action: Action::Add(1) };
        driver.execute(Work::of((0..500).map(add).map(Step::One).map(Part::Step).collect()))
    }));
    let primary = async {
        for _ in 0..CLIENTS {
            let (_, done) = asked.next().await;
            tokio::time::sleep(Duration::from_millis(limits().request_timeout_ms / 12)).await;
            answer(done, &Answer::Outcome(Outcome::Transaction(Some(Vec::new()))));
        }
    };
    let (answers, ()) = tokio::join!(clients, primary);
    assert_eq!(answers.iter().filter(|answer| answer.is_ok()).count(), CLIENTS);
}
