//! A queue with one producer and one blocked consumer, on nodes that fail.
//!
//! **Conservation**: each acknowledged job reaches the consumer, and twice only after its receipt has
//! expired.
//! **Progress**: at rest, the consumer does not wait while the queue has a job.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_node::data::Plane;
use caskade_node::kv::{Action, Answer, Call, Operation, Outcome, Reply, Transaction, Wanted, parse_integer};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

use super::command::tuning;
use crate::machine::virtual_us;
use crate::world::World;

/// Upper bound of the pause between two jobs, in milliseconds.
const PAUSE_MS_MAX: u64 = 400;
/// Pause after a failure, and between two looks at the jobs in the end.
const PAUSE: Duration = Duration::from_millis(250);
/// Number of such pauses within which all receipts have expired.
const RETURN_PAUSES: usize = 160;
/// Time for which a receipt lasts at least, in microseconds.
const RECEIPT_US: u64 = 5_000_000;

/// The queue, and what has happened to its jobs.
pub(super) struct Queue {
    world: Arc<Mutex<World>>,
    key: Bytes,
    rng: Mutex<StdRng>,
    /// Whether the next delivery is neither confirmed nor returned, as if its entry node had died.
    dropped: AtomicBool,
    acknowledged: Mutex<BTreeSet<i64>>,
    /// For each job, the times at which its pops began and ended, in microseconds.
    delivered: Mutex<BTreeMap<i64, Vec<(u64, u64)>>>,
    pub(super) is_stopped: AtomicBool,
}

impl Queue {
    /// Creates a queue and starts its consumer.
    pub(super) fn start(world: &Arc<Mutex<World>>, key: String, seed: u64) -> Arc<Self> {
        let (mut rng, (acknowledged, delivered, is_stopped)) =
            (StdRng::seed_from_u64(seed), Default::default());
        let (world, key, dropped) = (world.clone(), Bytes::from(key), rng.random_ratio(1, 4).into());
        world.lock().collections.extend([key.clone()]);
        let queue =
            Arc::new(Self { world, key, rng: Mutex::new(rng), dropped, acknowledged, delivered, is_stopped });
        let consumer = queue.clone();
        tokio::spawn(async move {
            loop {
                consumer.on_any_node(|plane| consumer.clone().consume(plane)).await;
                tokio::time::sleep(PAUSE).await;
            }
        });
        queue
    }

    /// Runs a task on a node. Returns `None` if the node's process ends first.
    async fn on_any_node<T: Send + 'static, F>(&self, task: impl FnOnce(Arc<Plane>) -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        {
            let world = self.world.lock();
            let process = world.nodes[*world.running().choose(&mut *self.rng.lock())?].process.as_ref()?;
            let task = task(process.node.plane.clone());
            process.host.spawn(async move {
                // The task of a dead process ends only when it is woken.
                let mut task = pin!(task);
                loop {
                    if let Ok(output) = tokio::time::timeout(PAUSE, &mut task).await {
                        return drop(sender.send(output));
                    }
                }
            });
        }
        result.await.ok()
    }

    fn operation(&self, name: &'static str, argument: String) -> Operation {
        let args = vec![name.into(), self.key.clone(), argument.into()];
        let call = Call { args, key_places: vec![1], writes: true, tuning: tuning(), ..Call::default() };
        Operation { key: self.key.clone(), action: Action::Transaction(Transaction::of(call.into())) }
    }

    /// Adds jobs until it is stopped, and one more.
    pub(super) async fn produce(self: Arc<Self>) -> Result<(), String> {
        for job in 0.. {
            let (push, is_last) =
                (self.operation("rpush", job.to_string()), self.is_stopped.load(Ordering::SeqCst));
            if let Some(Ok(_)) =
                self.on_any_node(|plane| async move { plane.submit(push).wait().await }).await
            {
                self.acknowledged.lock().insert(job);
            }
            if is_last {
                break;
            }
            let pause_ms = self.rng.lock().random_range(1..PAUSE_MS_MAX);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
        Ok(())
    }

    /// Pops jobs as a front end does, until a try fails or the node has left its cluster.
    async fn consume(self: Arc<Self>, plane: Arc<Plane>) {
        while let Some(has_job) = self.try_once(&plane).await {
            if has_job {
                continue;
            }
            let mut waiter =
                plane.blocking().wait_for(vec![self.key.clone()], &Wanted::List, plane.cluster_ms()).await;
            loop {
                let turn = waiter.turn().await;
                match self.try_once(&plane).await {
                    Some(false) => turn.found_nothing(),
                    Some(true) => break,
                    None => return,
                }
            }
        }
    }

    /// Returns whether a try has found a job; `None` if it has failed.
    async fn try_once(&self, plane: &Plane) -> Option<bool> {
        let began_us = virtual_us();
        let (answer, delivery) =
            plane.blocking().pop(self.operation("blpop", "0".to_owned()), "lpush".into()).await;
        let Some(job) = job_of(&answer) else { return answer.ok().map(|_| false) };
        let is_gone = self.rng.lock().random_ratio(1, 8);
        match delivery {
            Some(delivery) if self.dropped.swap(false, Ordering::SeqCst) => std::mem::forget(delivery),
            Some(delivery) if is_gone => drop(delivery),
            delivery => {
                self.delivered.lock().entry(job).or_default().push((began_us, virtual_us()));
                delivery.into_iter().for_each(|delivery| delivery.confirm());
            }
        }
        Some(true)
    }

    /// Waits for the last jobs, and checks all.
    ///
    /// # Errors
    /// The violation.
    pub(super) async fn check(&self) -> Result<(), String> {
        let missing = || {
            let delivered = self.delivered.lock();
            Vec::from_iter(
                self.acknowledged.lock().iter().copied().filter(|job| !delivered.contains_key(job)),
            )
        };
        for _ in (0..RETURN_PAUSES).take_while(|_| !missing().is_empty()) {
            tokio::time::sleep(PAUSE).await;
        }
        if !missing().is_empty() {
            return Err(format!("the acknowledged jobs {:?} have not reached the consumer", missing()));
        }
        let is_early = |pops: &[(u64, u64)]| pops.windows(2).any(|pair| pair[1].1 < pair[0].0 + RECEIPT_US);
        let delivered = self.delivered.lock();
        let twice = delivered.iter().find(|(_, pops)| is_early(pops));
        twice.map_or(Ok(()), |(job, pops)| Err(format!("job {job} was delivered twice, at {pops:?} us")))
    }
}

fn job_of(answer: &Answer) -> Option<i64> {
    let Ok(Outcome::Transaction(Some(outcomes))) = answer else { return None };
    let Ok(Outcome::Reply(Reply::Array(parts))) = outcomes.first()? else { return None };
    if let [_, Reply::Bulk(job)] = &parts[..] { parse_integer(job) } else { None }
}
