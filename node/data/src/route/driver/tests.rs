//! Tests of the driver on a list whose primary is another node, with a slow disk.

use std::time::Duration;

use caskade_cluster::state::protocol::PROTOCOL_MAX;
use caskade_kv::collection::Kind;
use caskade_kv::{Action, Call, Failure, Function, Operation, Outcome, PageRequest, Reply};
use futures::future::BoxFuture;

use super::{Part, Work};
use crate::Pair;

/// Returns a command that counts the elements of a list one by one.
fn functions(_name: &[u8]) -> Option<Function> {
    Some(|args, view| {
        let mut list = view.open_or_create(&args[1], Kind::List)?;
        if args[0] == "fill" {
            list.trees[0].fill((0..3000).map(|_| ([0; 0], [7; 1500])))?;
            view.save(list, &[])?;
            return Ok(Reply::Integer(3000));
        }
        if args[0] == "preload" {
            list.trees[0].preload_ranks(&Vec::from_iter(0..list.trees[0].len()))?;
        }
        list.trees[0].iter().try_fold(0, |count, item| item.map(|_| count + 1)).map(Reply::Integer)
    })
}

/// Lets a page take 20 ms, and bring no neighbours.
fn slow_disk(operation: &mut Operation) -> BoxFuture<'static, Result<Duration, Failure>> {
    let mut time = Duration::ZERO;
    if let Action::Pages(request) = &mut operation.action
        && let PageRequest::Near { bytes_max, .. } = &mut **request
    {
        (*bytes_max, time) = (0, Duration::from_millis(20));
    }
    Box::pin(async move {
        // A sleep would never end: paused time stands still while the evaluation has its thread.
        tokio::time::advance(time).await;
        Ok(Duration::ZERO)
    })
}

#[tokio::test(start_paused = true)]
async fn one_command_on_many_pages_may_read_a_slow_disk_for_a_minute() {
    assert!(simulated_time_of("count").await >= Duration::from_secs(60));
}

#[tokio::test(start_paused = true)]
async fn preloaded_pages_share_their_round_trips() {
    assert!(simulated_time_of("preload").await < Duration::from_secs(1));
}

async fn simulated_time_of(command: &'static str) -> Duration {
    let pair = Pair::new(PROTOCOL_MAX, functions, 1 << 20, &["list"], slow_disk);
    let call = |name: &'static str| Call {
        args: vec![name.into(), "list".into()],
        key_places: vec![1],
        writes: name == "fill",
        ..Call::default()
    };
    let counted = Outcome::Reply(Reply::Integer(3000));
    let work = |name| Work::of(vec![Part::Step(call(name).into())]);
    let filled = pair.far.driver().execute(work("fill")).await;
    assert_eq!(filled.map(|done| done.map(|done| done.outcomes)), Ok(Some(vec![Ok(counted.clone())])));
    let began = tokio::time::Instant::now();
    let ended = pair.near.driver().execute_locked(work(command)).await;
    assert_eq!(ended.map(|done| done.map(|done| done.outcomes)), Ok(Some(vec![Ok(counted)])));
    began.elapsed()
}

#[test]
fn new_primary_that_denies_nothing_yet_fails_no_transaction_that_probes_it() {
    use super::locking::of_probe;
    assert_eq!(of_probe(Err(crate::partition::early_denial())), Ok(()));
    let unavailable = Failure::Refused("no primary".into());
    assert_eq!(of_probe(Err(unavailable.clone())), Err(unavailable));
}
