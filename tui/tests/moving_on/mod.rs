//! The source leaves a node that is of no use for one that is.

use std::time::Duration;

use caskade_tui::details::Wanted;
use caskade_tui::source::Source;

use super::common::server::Server;
use super::{common, nobody, node};

/// Asks in rounds until this node answers.
async fn reaches(mut source: Source, addr: &str) {
    let rounds = async {
        while source.poll(&Wanted::Nothing).await.answer.is_none_or(|answer| answer.addr != addr) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), rounds).await.unwrap();
}

#[tokio::test]
async fn node_without_a_lease_is_left_for_one_that_serves() {
    let (cut_off, serving) = (Server::start().await, Server::start().await);
    let mut snapshot = common::healthy(&[cut_off.addr.clone(), serving.addr.clone()]);
    serving.knows(snapshot.clone());
    snapshot.status.state = "no-lease".to_owned();
    cut_off.knows(snapshot);
    reaches(Source::new(vec![cut_off.addr.clone()]), &serving.addr).await;
}

#[tokio::test]
async fn node_behind_more_dead_ones_than_a_round_tries_is_reached() {
    let server = node().await;
    let addrs = std::iter::repeat_with(nobody).take(20).chain([server.addr.clone()]);
    reaches(Source::new(addrs.collect()), &server.addr).await;
}
