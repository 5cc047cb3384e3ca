//! A delivered job stays delivered, although its partition is unavailable for longer than a request lasts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, eventually, with_cluster};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until};

use super::super::calls::ask;
use super::{LIMIT, until_reply};

const WORKERS: usize = 40;
/// Number of the jobs in the queue of each worker.
const JOBS: usize = 500;
/// Time for which two nodes are down: longer than `request_timeout_ms`.
const OUTAGE: Duration = Duration::from_secs(6);
/// Time after a pop within which its receipt expires.
const EXPIRY: Duration = Duration::from_secs(16);
/// Time within which a primary that serves again ends the expired receipts.
const GRACE: Duration = Duration::from_secs(6);

#[derive(Default)]
struct Workers {
    is_stopped: AtomicBool,
    delivered: AtomicUsize,
}

impl Workers {
    /// Pops until the outage begins, and returns the jobs that have arrived.
    fn work(&self, addr: &str, queue: usize) -> Result<BTreeSet<String>> {
        let mut wire = Wire::connect(addr)?;
        let mut jobs = BTreeSet::new();
        while !self.is_stopped.load(Ordering::SeqCst) {
            let reply = ask(&mut wire, &format!("BLPOP queue{queue} 1"))?;
            if let Some(job) = reply.strip_prefix(&format!("queue{queue} ")) {
                ensure!(jobs.insert(job.to_owned()), "job {reply} is delivered twice");
                self.delivered.fetch_add(1, Ordering::SeqCst);
            }
        }
        Ok(jobs)
    }
}

#[test]
fn delivered_job_stays_delivered_through_an_outage_of_the_other_nodes() {
    with_cluster(Builder::new(3), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        let mut wire = Wire::connect(&addr)?;
        until_reply(&mut wire, "RPUSH first job", "1").await?;
        let jobs = Vec::from_iter((0..JOBS).map(|job| job.to_string())).join(" ");
        for queue in 0..WORKERS {
            let reply = ask(&mut wire, &format!("RPUSH queue{queue} {jobs}"))?;
            ensure!(reply == JOBS.to_string(), "{reply}");
        }
        let workers = Arc::new(Workers::default());
        let tasks = Vec::from_iter((0..WORKERS).map(|queue| {
            let workers = Arc::clone(&workers);
            let addr = addr.clone();
            spawn_blocking(move || workers.work(&addr, queue))
        }));
        let are_busy = async || {
            ensure!(workers.delivered.load(Ordering::SeqCst) >= 5 * WORKERS);
            Ok(())
        };
        let killed = eventually("jobs are delivered", LIMIT, are_busy)
            .await
            .and_then(|()| [1, 2].into_iter().try_for_each(|node| cluster.node_mut(node)?.kill9()));
        workers.is_stopped.store(true, Ordering::SeqCst);
        killed?;
        let expired = Instant::now() + EXPIRY;
        sleep(OUTAGE).await;
        cluster.node_mut(1)?.spawn()?;
        cluster.node_mut(2)?.restart().await?;
        cluster.node_mut(1)?.wait_ready().await?;
        cluster.wait_converged(LIMIT).await?;
        sleep_until(expired.max(Instant::now() + GRACE)).await;
        let mut returned = Vec::new();
        for (queue, task) in tasks.into_iter().enumerate() {
            let delivered = task.await??;
            let waiting = ask(&mut wire, &format!("LRANGE queue{queue} 0 -1"))?;
            ensure!(waiting.split_whitespace().all(|job| job.parse::<usize>().is_ok()), "{waiting}");
            returned.extend(
                waiting.split(' ').filter(|job| delivered.contains(*job)).map(|job| (queue, job.to_owned())),
            );
        }
        ensure!(returned.is_empty(), "these delivered jobs are in their queues again: {returned:?}");
        Ok(())
    });
}
