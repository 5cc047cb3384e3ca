//! The shares and queues of a pool, on virtual time.

use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep};

use super::*;

const MIB: u64 = 1 << 20;

/// Returns a pool in which a percent is one MiB.
fn pool() -> Arc<Pool> {
    let pool = Arc::new(Pool::default());
    pool.resize(100 * MIB);
    pool
}

fn fits(pool: &Arc<Pool>, share: Share, bytes: u64) -> bool {
    pool.grant(share).try_set(bytes)
}

#[tokio::test(start_paused = true)]
async fn each_share_has_room_beside_those_that_wait_for_it() {
    let pool = pool();
    let mut held = Vec::new();
    for share in [Share::Requests, Share::Work, Share::Peers, Share::Replication] {
        assert!(fits(&pool, share, 5 * MIB), "{share:?}");
        for bytes in [4 * MIB, MIB] {
            while let mut grant = pool.grant(share)
                && grant.wait_for(bytes).now_or_never() == Some(Ok(()))
            {
                held.push(grant);
            }
        }
        if let Share::Requests | Share::Work = share {
            assert!(fits(&pool, Share::Requests, 1000) && fits(&pool, Share::Work, 1000), "{share:?}");
        }
    }
    assert!(pool.take_peak() <= 110 * MIB, "the last two may exceed it by one message each");
    drop(held);
    assert_eq!(pool.figures(), PoolFigures { size_bytes: 100 * MIB, ..PoolFigures::default() });
}

#[tokio::test(start_paused = true)]
async fn large_work_is_served_in_the_order_of_arrival_and_small_work_passes() {
    let pool = pool();
    let first = pool.count(Share::Work, 70 * MIB);
    let served = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let mut waiters = Vec::new();
    for mib in [80, 2, 60] {
        let (mut grant, served) = (pool.grant(Share::Work), Arc::clone(&served));
        waiters.push(tokio::spawn(async move {
            grant.wait_for(mib * MIB).await.unwrap();
            served.lock().push(mib);
            sleep(Duration::from_millis(10)).await;
        }));
        tokio::task::yield_now().await;
    }
    assert_eq!((pool.figures().waiting, pool.figures().waiting_bytes), (3, 142 * MIB));
    assert!(fits(&pool, Share::Work, 1000) && !fits(&pool, Share::Work, MIB));
    drop(first);
    futures::future::try_join_all(waiters).await.unwrap();
    assert_eq!(*served.lock(), [80, 2, 60]);
    assert!(pool.take_peak() <= 85 * MIB);
}

#[tokio::test(start_paused = true)]
async fn requests_that_grow_together_all_complete() {
    let pool = pool();
    let requests = (0..20).map(|_| async {
        let mut holder = pool.holder();
        for mib in 1..=18 {
            holder.wait_for(mib * MIB).await?;
            sleep(Duration::from_millis(1)).await;
        }
        let mut running = pool.grant(Share::Requests);
        running.wait_for(36 * MIB).await?;
        holder.hand_over(0, &mut running);
        running.set(54 * MIB);
        sleep(Duration::from_secs(2)).await;
        Ok::<(), Shortage>(())
    });
    futures::future::try_join_all(requests).await.unwrap();
    assert!(pool.take_peak() <= 67 * MIB);
}

#[tokio::test(start_paused = true)]
async fn wait_ends_at_once_if_the_pool_is_too_small_and_later_if_nothing_moves() {
    let (pool, began) = (pool(), Instant::now());
    assert_eq!(pool.grant(Share::Work).wait_for(90 * MIB).await, Err(Shortage::TooLarge(80 * MIB)));
    assert_eq!(began.elapsed(), Duration::ZERO);
    let _held = pool.count(Share::Work, 80 * MIB);
    assert_eq!(pool.grant(Share::Work).wait_for(20 * MIB).await, Err(Shortage::Stuck));
    assert_eq!((began.elapsed().as_secs(), pool.figures().waiting), (10, 0));
}

#[tokio::test(start_paused = true)]
async fn later_answers_of_a_pipeline_leave_room_for_its_first_command() {
    let pool = pool();
    let _later = pool.count(Share::Clients, 80 * MIB);
    assert!(!fits(&pool, Share::Work, MIB));
    assert_eq!(pool.grant(Share::Work).wait_for(40 * MIB).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn pipeline_ends_although_its_first_commands_queue_last() {
    let pool = pool();
    let arrivals = Vec::from_iter((0..15).map(|_| Arrival::default()));
    let commands = Vec::from_iter(arrivals.into_iter().zip((0..15).rev()).map(|(arrival, delay_ms)| {
        let pool = Arc::clone(&pool);
        tokio::spawn(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            let meter = Meter::new(&pool, Share::Work);
            meter.reserve(arrival, 30 * MIB).await.map(|()| pool.count(Share::Clients, 15 * MIB))
        })
    }));
    for command in commands {
        command.await.unwrap().unwrap();
    }
}

/// Holds memory for a client that moves so many bytes in each second. Returns its number once it is closed.
async fn hold(pool: &Arc<Pool>, number: usize, bytes: u64, moved: usize) -> usize {
    let mut holder = pool.holder();
    holder.set(bytes);
    while tokio::time::timeout(Duration::from_secs(1), holder.until_needed(bytes)).await.is_err() {
        holder.note_moved(moved);
    }
    number
}

#[tokio::test(start_paused = true)]
async fn large_work_closes_the_slow_clients_that_it_needs_and_ordinary_work_none() {
    let pool = pool();
    let clients = [(1000, 0), (10 * MIB, 1 << 20), (10 * MIB, 0), (10 * MIB, 1000), (5 * MIB, 0)];
    let mut closed = FuturesUnordered::from_iter(
        clients.into_iter().enumerate().map(|(number, (bytes, moved))| hold(&pool, number, bytes, moved)),
    );
    assert!(tokio::time::timeout(Duration::from_millis(60_500), closed.next()).await.is_err());
    assert!([Share::Clients, Share::Requests, Share::Work].iter().all(|share| fits(&pool, *share, 30_000)));
    assert!(fits(&pool, Share::Requests, MIB / 4) && fits(&pool, Share::Work, MIB / 4));
    let (mut work, mut numbers) = (pool.grant(Share::Work), Vec::new());
    tokio::select! {
        waited = work.wait_for(60 * MIB) => waited.unwrap(),
        () = async { loop { numbers.extend(closed.next().await) } } => {}
    }
    assert!(matches!(numbers[..], [2] | [3] | [2..=4, 2..=4]), "{numbers:?}");
}

#[tokio::test(start_paused = true)]
async fn ordinary_work_that_waits_for_other_work_closes_no_steady_reader_of_a_large_reply() {
    let pool = pool();
    let _other = pool.count(Share::Work, 80 * MIB);
    let mut work = pool.grant(Share::Work);
    tokio::select! {
        biased;
        _ = hold(&pool, 0, 30 * MIB, 4 << 20) => panic!("the reader was closed"),
        _ = work.wait_for(1000) => panic!("the pool is full"),
        () = sleep(Duration::from_secs(5)) => {}
    }
}

#[test]
fn value_that_leaves_without_a_copy_counts_once() {
    let pool = pool();
    let entry = caskade_kv::Entry { value: vec![0; 1 << 20].into(), user_flags: 0, expiry_ms: 0, version: 1 };
    let mut outcome = caskade_kv::Outcome::Entry(Some(entry));
    pool.keep(&mut outcome);
    assert_eq!(pool.figures().granted_bytes, 2 * MIB);
    pool.forgo_encoding(outcome.last_text().unwrap());
    assert_eq!(pool.figures().granted_bytes, MIB);
    drop(outcome);
    assert_eq!(pool.figures().granted_bytes, 0);
}

#[test]
fn grant_lasts_as_long_as_any_part_of_its_buffer() {
    let pool = pool();
    let part = pool.attach(Share::Work, Bytes::from(vec![0; 1 << 20])).slice(..10);
    assert_eq!(pool.figures().granted_bytes, MIB);
    drop(part);
    assert_eq!(pool.figures().granted_bytes, 0);
}

#[test]
fn meter_covers_the_sum_of_its_parts_and_names_what_it_has_lacked() {
    let pool = pool();
    let meter = Meter::new(&pool, Share::Work);
    assert!(meter.set(Part::Inputs, 100) && !meter.is_used());
    assert!(meter.set(Part::Inputs, 40 * MIB) && meter.add(Part::Replies, 40 * MIB));
    assert!(pool.figures().granted_bytes >= 80 * MIB && meter.lacking().is_none());
    assert!(!meter.set(Part::Draft, 10 * MIB));
    assert_eq!(meter.lacking(), Some(90 * MIB));
    meter.reset();
    assert_eq!((meter.lacking(), pool.figures().granted_bytes), (None, 0));
}
