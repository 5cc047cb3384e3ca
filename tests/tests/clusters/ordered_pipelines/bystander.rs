//! Pipelines that wait for a partition without a primary delay no client of their healthy keys.

use std::iter::once;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, keys_led_by, with_cluster};
use tokio::task::block_in_place;

use super::{LIMIT, wait_for_protocol};
use crate::calls::ask;
use crate::driver::pipeline;

const WAITERS: usize = 4;
/// Increments and reads that the bystander must complete during a single pipeline of another client.
const OPERATIONS: usize = 20;
/// Time in which the pipelines take their locks. If a machine needs longer, the test is only less strict.
const HEAD_START: Duration = Duration::from_millis(500);
/// Time in which one attempt must succeed. A starved machine can spoil single attempts.
const ATTEMPTS_MAX: Duration = Duration::from_secs(60);

/// The kind of the pipelines that wait.
#[derive(Clone, Copy, Debug)]
enum Phase {
    Writes,
    Reads,
    Multi,
}

impl Phase {
    fn lines(self, counter: &str, others: &[String]) -> Vec<String> {
        let increments = || others.iter().map(|key| format!("INCR {key}"));
        match self {
            Self::Writes => once(format!("INCR {counter}")).chain(increments()).collect(),
            // A pipeline that reads only strings takes a shorter way than one that also reads collections.
            Self::Reads => {
                let lengths = others.iter().map(|key| format!("LLEN {{{key}}}:list"));
                once(format!("GET {counter}")).chain(lengths).collect()
            }
            Self::Multi => {
                let first = ["MULTI".to_owned(), format!("INCR {counter}")];
                first.into_iter().chain(increments()).chain(["EXEC".to_owned()]).collect()
            }
        }
    }
}

/// The clients that repeat a pipeline. Dropping them does not wait for their last replies.
#[derive(Default)]
struct Waiters {
    /// For each client, the number of pipelines that it has begun.
    begun: Arc<[AtomicU64; WAITERS]>,
    is_done: Arc<AtomicBool>,
}

impl Waiters {
    fn start(addrs: &[String], lines: &[String]) -> Self {
        let waiters = Self::default();
        for (client, addr) in addrs.iter().cycle().take(WAITERS).cloned().enumerate() {
            let begun = Arc::clone(&waiters.begun);
            let is_done = Arc::clone(&waiters.is_done);
            let lines = lines.to_vec();
            thread::spawn(move || {
                while !is_done.load(Ordering::SeqCst) {
                    let Ok(mut wire) = Wire::connect(&addr) else { break };
                    begun[client].fetch_add(1, Ordering::SeqCst);
                    // The pipeline must fail, because some of its keys are unavailable.
                    drop(pipeline(&mut wire, &lines));
                }
                begun[client].store(0, Ordering::SeqCst);
            });
        }
        waiters
    }

    /// Returns the number of each client's present pipeline, or 0 if it has none.
    fn pipelines(&self) -> [u64; WAITERS] {
        self.begun.each_ref().map(|begun| begun.load(Ordering::SeqCst))
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        self.is_done.store(true, Ordering::SeqCst);
    }
}

/// Uses the counter until all operations of an attempt fall within one pipeline of a waiter.
fn stand_by(addr: &str, counter: &str, waiters: &Waiters) -> Result<()> {
    let mut wire = Wire::connect(addr)?;
    let began = Instant::now();
    let mut last = 0;
    loop {
        let before = waiters.pipelines();
        thread::sleep(HEAD_START);
        for _ in 0..OPERATIONS / 2 {
            for (command, step) in [("INCR", 1), ("GET", 0)] {
                let reply = ask(&mut wire, &format!("{command} {counter}"))?;
                let count: u64 = reply.parse().with_context(|| format!("{command} has replied {reply}"))?;
                ensure!(count >= last + step, "{command} has replied {count} after {last}");
                ensure!(began.elapsed() < ATTEMPTS_MAX, "the bystander waits for the others' pipelines");
                last = count;
            }
        }
        let has_waited = |(before, now): (u64, u64)| before > 0 && before == now;
        if !before.contains(&0) && before.into_iter().zip(waiters.pipelines()).any(has_waited) {
            return Ok(());
        }
    }
}

#[test]
fn client_of_a_healthy_key_does_not_wait_for_pipelines_that_also_name_unavailable_keys() {
    with_cluster(Builder::new(3).replicas(1).sync("never"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        wait_for_protocol(&addrs).await?;
        let ids = cluster.ids().await?;
        let ring = cluster.ring(0).await?;
        let mut client = cluster.node(0)?.client().await?;
        let healthy = keys_led_by(&mut client, &ring, &ids[1], 18).await?;
        let unavailable = keys_led_by(&mut client, &ring, &ids[2], 5).await?;
        // Each phase has its own counter, in a low partition, because locks are taken in ascending order.
        let (counters, others) = healthy.split_at(3);
        cluster.node_mut(2)?.kill9()?;
        cluster.wait_member_state(&ids[2], "down", LIMIT).await?;

        let mut failures = Vec::new();
        for (counter, phase) in counters.iter().zip([Phase::Writes, Phase::Reads, Phase::Multi]) {
            let lines = phase.lines(counter, &[others, &unavailable].concat());
            let waiters = Waiters::start(&addrs[..2], &lines);
            let outcome = block_in_place(|| stand_by(&addrs[0], counter, &waiters));
            failures.extend(outcome.err().map(|error| format!("{phase:?}: {error:#}")));
        }
        ensure!(failures.is_empty(), "{failures:#?}");
        Ok(())
    });
}
