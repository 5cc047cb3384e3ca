//! Table of the requests that this node forwarded and that wait for an answer, each for a bounded time.
//!
//! A primary may be up and yet not answer: paused, or cut off from its copies. Invariants: each waiter gets
//! exactly one result, from the answer or from the time-out, whichever removes the request from the table
//! first. A later answer is ignored. The network's limit of unanswered calls bounds the table.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caskade_base::host::Host;
use caskade_kv::{Answer, Failure};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::shared::LiveLimits;

/// Parts of the table, each under a lock of its own.
const SHARDS: u64 = 16;
/// Interval of the checks for time-outs, and so the upper bound of their delay.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// Receiver of the result of a request.
pub(crate) trait Receive: Send + 'static {
    /// Takes the result; returns quickly.
    fn send(self, result: Answer);
}

/// A request that waits for its answer.
struct Forwarded<R> {
    deadline: Instant,
    writes: bool,
    receiver: R,
}

/// The table of waiting requests.
pub(crate) struct Forwards<R> {
    host: Host,
    limits: Arc<LiveLimits>,
    next: AtomicU64,
    shards: [Mutex<BTreeMap<u64, Forwarded<R>>>; SHARDS as usize],
    /// Whether a task checks for time-outs.
    watched: Mutex<bool>,
}

impl<R: Receive> Forwards<R> {
    /// Creates an empty table.
    pub(crate) fn new(host: &Host, limits: &Arc<LiveLimits>) -> Arc<Self> {
        Arc::new(Self {
            host: host.clone(),
            limits: Arc::clone(limits),
            next: AtomicU64::default(),
            shards: std::array::from_fn(|_| Mutex::default()),
            watched: Mutex::default(),
        })
    }

    /// Registers a request that was sent to another node, and returns its number. `receiver` gets an error if
    /// no answer arrives within the request time-out.
    pub(crate) fn begin(self: &Arc<Self>, writes: bool, receiver: R) -> u64 {
        let id = self.insert(self.deadline(), writes, receiver);
        let mut watched = self.watched.lock();
        if !*watched {
            *watched = true;
            self.host.spawn(Arc::clone(self).watch());
        }
        id
    }

    /// Returns the deadline of a request that arrives now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + Duration::from_millis(self.limits.request_timeout_ms())
    }

    /// Fails the requests that have timed out; returns when no request waits.
    async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOOK_PAUSE).await;
            for Forwarded { writes, receiver, .. } in self.take_due(Instant::now()) {
                receiver.send(Err(unanswered(writes, self.limits.request_timeout_ms())));
            }
            let mut watched = self.watched.lock();
            if self.is_empty() {
                *watched = false;
                return;
            }
        }
    }

    fn shard(&self, id: u64) -> &Mutex<BTreeMap<u64, Forwarded<R>>> {
        &self.shards[(id % SHARDS) as usize]
    }

    /// Adds a request, and returns the number by which [`Forwards::take`] removes it.
    fn insert(&self, deadline: Instant, writes: bool, receiver: R) -> u64 {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.shard(id).lock().insert(id, Forwarded { deadline, writes, receiver });
        id
    }

    /// Removes a request, and returns its receiver and deadline. Returns `None` if it has timed out.
    pub(crate) fn take(&self, id: u64) -> Option<(R, Instant)> {
        let forwarded = self.shard(id).lock().remove(&id)?;
        Some((forwarded.receiver, forwarded.deadline))
    }

    /// Removes all requests whose deadline has passed. Numbers ascend nearly in the order of deadlines. So
    /// the search stops at the first request that is not due: a later one that is due is removed by the next
    /// call.
    fn take_due(&self, now: Instant) -> Vec<Forwarded<R>> {
        let mut due = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            // After the time-out was lowered, an old request must not hide the newer ones that are due.
            let latest = self.deadline();
            if shard.first_key_value().is_some_and(|(_, oldest)| oldest.deadline > latest) {
                shard.values_mut().for_each(|waiting| waiting.deadline = waiting.deadline.min(latest));
            }
            while let Some(oldest) = shard.first_entry().filter(|oldest| oldest.get().deadline <= now) {
                due.push(oldest.remove());
            }
        }
        due
    }

    fn is_empty(&self) -> bool {
        self.shards.iter().all(|shard| shard.lock().is_empty())
    }
}

/// Returns the failure of a request whose primary is up and does not answer (rule R7).
pub(crate) fn unanswered(writes: bool, waited_ms: u64) -> Failure {
    if writes {
        return Failure::Unknown(format!(
            "the primary of this key did not answer within {waited_ms} ms; the write may or may not have \
             been applied; read the key to find out"
        ));
    }
    Failure::Refused(format!(
        "the primary of this key did not answer within {waited_ms} ms; nothing was changed; retry; `caskctl \
         status` shows which nodes are down"
    ))
}

#[cfg(test)]
mod tests {
    use caskade_base::exchange::AnswerSender;
    use caskade_base::supervise::Supervisor;

    use super::*;

    impl Receive for AnswerSender {
        fn send(self, result: Answer) {
            AnswerSender::send(self, result);
        }
    }

    #[tokio::test]
    async fn lowered_time_out_holds_for_requests_that_wait_already() {
        let forwards = Forwards::new(&Host::real(Supervisor::default()), &Arc::default());
        let (sender, _answer) = AnswerSender::new();
        forwards.insert(Instant::now() + Duration::from_secs(600), true, sender);
        assert_eq!(forwards.take_due(Instant::now() + Duration::from_secs(300)).len(), 1);
    }

    #[tokio::test]
    async fn late_answer_is_ignored_and_an_answer_in_time_prevents_the_time_out() {
        let host = Host::real(Supervisor::default());
        let (forwards, now) = (Forwards::new(&host, &Arc::default()), Instant::now());
        let (slow, slow_answer) = AnswerSender::new();
        let (fast, _fast_answer) = AnswerSender::new();
        let slow = forwards.insert(now, true, slow);
        let fast = forwards.insert(now + Duration::from_secs(5), true, fast);
        assert!(forwards.take(fast).is_some());
        let due = forwards.take_due(now);
        assert_eq!(due.len(), 1);
        for forwarded in due {
            forwarded.receiver.send(Err(unanswered(forwarded.writes, 5000)));
        }
        assert!(forwards.take(slow).is_none(), "the late answer is ignored");
        assert!(forwards.is_empty());
        let answer = slow_answer.await.unwrap();
        assert!(matches!(answer, Err(Failure::Unknown(text)) if text.contains("may or may not")));
    }
}
