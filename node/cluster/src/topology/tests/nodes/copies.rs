//! A voter that starts from a copy of its log.

use openraft::raft::AppendEntriesRequest;

use super::*;
use crate::topology::codec;
use crate::topology::message::{Appended, Request, Response};
use crate::topology::types::{LogId, Vote};

/// Copies the log of a node, which runs again afterwards.
async fn save(cluster: &mut Cluster, number: u64) {
    cluster.stop(number).await;
    let copy = cluster.dir.path().join(format!("copy-{number}"));
    std::fs::create_dir(&copy).unwrap();
    for file in std::fs::read_dir(cluster.dir.path().join(number.to_string())).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    cluster.start(number).await;
}

async fn start_copy(cluster: &mut Cluster, number: u64) -> Topology {
    let dir = cluster.dir.path().join(format!("copy-{number}"));
    cluster
        .start_with(number, TopologyConfig { dir, is_copy: true, ..Cluster::config(Path::new(""), number) })
        .await
}

/// Commits an entry, through any change of the coordinator, and returns its epoch.
async fn commit(cluster: &Cluster, number: u64) -> u64 {
    loop {
        let coordinator = &cluster.nodes[&cluster.coordinator().await];
        if let Ok(committed) = coordinator.propose(vec![register_change(number, 1)]).await {
            return committed.epoch;
        }
    }
}

async fn answer(to: &Topology, request: Request) -> Response {
    codec::decode(&to.handle(codec::encode(&request).unwrap().into()).await).unwrap()
}

fn last_entry(of: &Topology) -> Option<LogId> {
    of.inner.log.inspect(|log, _| log.last())
}

async fn is_elected(by: &Topology, last_log_id: Option<LogId>) -> bool {
    let candidacy = Request::Vote { vote: Vote::new(1_000, node(3)), last_log_id };
    matches!(answer(by, candidacy).await, Response::Vote(answer) if answer.vote_granted)
}

fn heartbeat(vote: Vote) -> Request {
    Request::Append(AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_supports_nobody_before_all_voters_have_answered_and_then_nobody_who_is_behind() {
    let mut cluster = Cluster::founded(&[1, 2, 3]).await;
    save(&mut cluster, 2).await;
    save(&mut cluster, 3).await;
    cluster.stop(3).await;
    // A later term, which only the first node still knows in the end.
    cluster.stop(1).await;
    cluster.start(1).await;
    let epoch = commit(&cluster, 4).await;
    cluster.stop(1).await;
    cluster.stop(2).await;

    let copy = start_copy(&mut cluster, 2).await;
    let stale = start_copy(&mut cluster, 3).await;
    let former_leader = Vote::new_committed(1, node(1));
    eventually("the copy waits for the first node", || copy.awaited_voters() == set(&[1])).await;
    assert!(!is_elected(&copy, last_entry(&stale)).await);
    assert!(matches!(answer(&copy, heartbeat(former_leader)).await, Response::Refused(_)));

    let behind = last_entry(&copy).max(last_entry(&stale));
    cluster.start(1).await;
    eventually("all voters have answered", || copy.awaited_voters().is_empty()).await;
    assert!(!is_elected(&copy, behind).await);
    cluster.all_reach_epoch(epoch).await;
    assert!(cluster.nodes.values().all(|it| it.state().members.contains_key(&node(4))));
    assert!(matches!(
        answer(&copy, heartbeat(former_leader)).await,
        Response::Append(Appended::HigherVote(_))
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_follows_a_coordinator_that_has_a_majority_although_a_voter_is_down() {
    let mut cluster = Cluster::founded(&[1, 2, 3, 4, 5]).await;
    save(&mut cluster, 2).await;
    cluster.stop(2).await;
    cluster.stop(3).await;
    let epoch = commit(&cluster, 6).await;
    start_copy(&mut cluster, 2).await;
    cluster.all_reach_epoch(epoch).await;
    // It stands for election again, and its vote counts.
    let former = cluster.coordinator().await;
    cluster.stop(if former == 2 { 1 } else { former }).await;
    let epoch = commit(&cluster, 7).await;
    cluster.all_reach_epoch(epoch).await;
}
