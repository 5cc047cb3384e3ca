//! Bounds the copies that send records at one time.
//!
//! Copies become equal in any order. But a store sorts cold former records ahead for adjacent partitions, so
//! the copies pass their histories on in the order of their partitions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use caskade_base::host::Host;
use caskade_base::id::Partition;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Upper bound of the partitions that one node copies at once; a quarter as many at a limited rate.
const COPIES_MAX: usize = 16;

#[derive(Default)]
struct Waiting {
    by_partition: BTreeMap<Partition, VecDeque<oneshot::Sender<OwnedSemaphorePermit>>>,
    /// The partition that got the last permit.
    last: Partition,
}

impl Waiting {
    fn pop(&mut self) -> Option<oneshot::Sender<OwnedSemaphorePermit>> {
        self.last = *self.by_partition.range(self.last..).chain(&self.by_partition).next()?.0;
        let waiters = self.by_partition.get_mut(&self.last)?;
        let first = waiters.pop_front();
        if waiters.is_empty() {
            self.by_partition.remove(&self.last);
        }
        first
    }
}

pub(super) struct Permits {
    free: Arc<Semaphore>,
    waiting: Arc<Mutex<Waiting>>,
}

impl Permits {
    pub(super) fn new() -> Self {
        Self { free: Arc::new(Semaphore::new(COPIES_MAX)), waiting: Arc::default() }
    }

    /// Waits for a permit behind all earlier callers.
    pub(super) async fn take(&self, is_quick: bool) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).acquire_many_owned(weight(is_quick)).await.ok()
    }

    /// Queues for a permit in the same way, but each one goes to the caller with the next partition.
    pub(super) async fn take_in_order(
        &self,
        host: &Host,
        partition: Partition,
        is_quick: bool,
    ) -> Option<OwnedSemaphorePermit> {
        let (sender, permit) = oneshot::channel();
        self.waiting.lock().by_partition.entry(partition).or_default().push_back(sender);
        let queued = Arc::clone(&self.free).acquire_many_owned(weight(is_quick));
        let waiting = Arc::clone(&self.waiting);
        host.spawn(async move {
            if let Ok(permit) = queued.await
                && let Some(next) = waiting.lock().pop()
            {
                drop(next.send(permit));
            }
        });
        permit.await.ok()
    }
}

fn weight(is_quick: bool) -> u32 {
    if is_quick { 1 } else { 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_go_round_the_partitions_from_the_last_one_on() {
        let mut waiting = Waiting { last: 5, ..Waiting::default() };
        for partition in [9, 2, 7, 9, 1] {
            waiting.by_partition.entry(partition).or_default().push_back(oneshot::channel().0);
        }
        let order = std::iter::from_fn(|| waiting.pop().map(|_| waiting.last));
        assert_eq!(Vec::from_iter(order), [7, 9, 9, 1, 2]);
    }
}
