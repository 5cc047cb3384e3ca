//! Bounds the steps that this node has in flight in one partition, as operations of several steps.
//!
//! Invariants (rule R26): overload is a queue in front of the request time-out. An operation waits here for
//! as long as its primary answers others. Those that may wait for a locked key step aside for the rest.
//! The limits on clients bound the queue. In the budget of requests in flight, it would shut bystanders out.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use caskade_base::exchange::Ticket;
use caskade_engine::slots::partition_of;
use caskade_kv::{Action, Answer, Failure, Operation, sized};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use super::committer::Committer;
use crate::route::forward::forwards::unanswered;
use crate::route::way::stops_pipeline;

/// Upper bound of the keys that the operations of one queue have in flight. Further operations wait.
const PERMITS_MAX: u64 = 4096;
/// Upper bound of the keys of a short operation.
const SHORT_MAX: u64 = 32;
/// Longest time for which an operation keeps its permits. It is then *overdue*, perhaps for a locked key.
const HELD_MAX: Duration = Duration::from_secs(1);

/// Returns whether an operation with so many keys is short. A key counts once for each step.
pub(in crate::route) fn is_short(keys: usize) -> bool {
    keys as u64 <= sized(SHORT_MAX, 3)
}

impl Committer {
    /// Starts a transaction of one partition in its turn. The caller must keep polling, as a task does.
    pub(in crate::route) async fn in_turn(
        &self,
        operation: Operation,
        start: impl FnOnce(Operation) -> Ticket,
    ) -> Answer {
        let mut keys = SmallVec::<u32, 16>::new();
        if let Action::Transaction(transaction) = &operation.action {
            keys.extend(transaction.keys().map(|key| crc32fast::hash(key)));
        }
        let permits = &self.permits[usize::from(partition_of(&operation.key))];
        let answer = async { start(operation).wait().await };
        permits.run(&keys, self.shared.live.request_timeout_ms(), answer).await
    }
}

/// The permits of one partition.
pub(super) struct Permits {
    size: usize,
    /// Short operations have their own, so that they never queue behind bulk loads.
    short: Semaphore,
    long: Semaphore,
    /// For the operations that share a key with an overdue one.
    aside: Semaphore,
    /// The number of overdue steps, by the hash of their key.
    overdue: Mutex<BTreeMap<u32, usize>>,
    answered: Mutex<Option<Instant>>,
}

/// Counts keys as overdue while it lives.
struct Overdue<'a>(&'a Permits, &'a [u32]);

impl<'a> Overdue<'a> {
    fn new(permits: &'a Permits, keys: &'a [u32]) -> Self {
        let mut overdue = permits.overdue.lock();
        keys.iter().for_each(|key| *overdue.entry(*key).or_default() += 1);
        Self(permits, keys)
    }
}

impl Drop for Overdue<'_> {
    fn drop(&mut self) {
        let mut overdue = self.0.overdue.lock();
        for key in self.1 {
            if let Some(count @ 2..) = overdue.remove(key) {
                overdue.insert(*key, count - 1);
            }
        }
    }
}

impl Permits {
    pub(super) fn new() -> Self {
        let size = sized(PERMITS_MAX, 8) as usize;
        Self {
            size,
            short: Semaphore::new(size),
            long: Semaphore::new(size),
            aside: Semaphore::new(size),
            overdue: Mutex::default(),
            answered: Mutex::default(),
        }
    }

    /// Runs an operation in its turn. Refuses it if the primary answers nothing for `timeout_ms` until then.
    async fn run(&self, keys: &[u32], timeout_ms: u64, operation: impl Future<Output = Answer>) -> Answer {
        let arrived = Instant::now();
        let take = |queue| self.take(queue, keys.len(), arrived, timeout_ms);
        let mut permits = take(if is_short(keys.len()) { &self.short } else { &self.long }).await?;
        if self.has_overdue(keys) {
            drop(permits);
            permits = take(&self.aside).await?;
        }
        let mut operation = pin!(operation);
        let prompt = timeout(HELD_MAX, &mut operation).await;
        let _overdue = prompt.is_err().then(|| Overdue::new(self, keys));
        drop(permits);
        let answer = if let Ok(answer) = prompt { answer } else { operation.await };
        if !answer.as_ref().is_err_and(stops_pipeline) {
            *self.answered.lock() = Some(Instant::now());
        }
        answer
    }

    fn has_overdue(&self, keys: &[u32]) -> bool {
        let overdue = self.overdue.lock();
        keys.iter().any(|key| overdue.contains_key(key))
    }

    async fn take<'a>(
        &self,
        queue: &'a Semaphore,
        keys: usize,
        mut since: Instant,
        timeout_ms: u64,
    ) -> Result<SemaphorePermit<'a>, Failure> {
        let count = keys.min(self.size) as u32;
        if let Ok(taken) = queue.try_acquire_many(count) {
            return Ok(taken);
        }
        let silent = || unanswered(false, timeout_ms);
        let mut turn = pin!(queue.acquire_many(count));
        loop {
            match timeout_at(since + Duration::from_millis(timeout_ms), &mut turn).await {
                Ok(taken) => return taken.map_err(|_| silent()),
                Err(_) => since = self.answered.lock().filter(|at| *at > since).ok_or_else(silent)?,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use caskade_kv::Outcome;
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const STEP: Duration = Duration::from_micros(20);
    const LOCKED: u32 = 0;
    const CROWD: usize = 2000;

    /// Sends a million steps with this key, and then a long and a short operation of bystanders. Returns the
    /// answers, and their times.
    async fn crowd(key: u32, per_step: Duration) -> Vec<(Answer, Duration)> {
        let permits = Permits::new();
        let primary = tokio::sync::Mutex::new(());
        let began = Instant::now();
        let send = async |keys: Vec<u32>| {
            let served = async {
                if keys[0] == LOCKED {
                    std::future::pending::<()>().await;
                }
                let _turn = primary.lock().await;
                sleep(per_step * keys.len() as u32).await;
                Outcome::Absent
            };
            let piece = async { timeout(TIMEOUT, served).await.map_err(|_| unanswered(true, 5000)) };
            (permits.run(&keys, 5000, piece).await, began.elapsed())
        };
        let all = std::iter::repeat_n(vec![key; 500], CROWD).chain([vec![8; 500], vec![9; 16]]);
        let answers = join_all(all.map(send)).await;
        assert!(permits.overdue.lock().is_empty());
        answers
    }

    #[tokio::test(start_paused = true)]
    async fn crowd_waits_beyond_the_time_out_without_an_error_and_a_short_operation_passes_it() {
        let answers = crowd(1, STEP).await;
        assert!(answers.iter().all(|(answer, _)| answer.is_ok()));
        assert!(answers[CROWD].1 > 3 * TIMEOUT && answers[CROWD + 1].1 < HELD_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn time_outs_at_a_silent_primary_do_not_add_up() {
        let answers = crowd(1, TIMEOUT).await;
        assert!(answers.iter().all(|(_, took)| *took < 2 * TIMEOUT + HELD_MAX));
        assert!(matches!(answers[CROWD - 1].0, Err(Failure::Refused(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn bystander_passes_a_crowd_that_waits_for_a_locked_key() {
        let answers = crowd(LOCKED, STEP).await;
        assert!(answers[CROWD].0.is_ok() && answers[CROWD].1 < 2 * HELD_MAX, "{:?}", answers[CROWD]);
    }
}
