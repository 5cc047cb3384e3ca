//! The waits for memory, in the order in which their requests have arrived.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::bugs::PoolBug;
use super::{Grant, Share, Shortage, Urgency};

/// Time without a release after which the order no longer counts. The holders may be waiting for a later
/// waiter, as the replies of another pipeline wait for its first command.
const STUCK_AFTER: Duration = Duration::from_millis(100);
/// Time without a release after which the answers that wait are taken to wait for the first waiter.
const LAST_AFTER: Duration = Duration::from_secs(1);
/// Time without a release after which the first waiter gives up. Its request fails.
const STUCK_MAX: Duration = Duration::from_secs(10);
/// Longest pause between two tries of a waiter that is far from its turn.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Longest wait of a link, after which its message exceeds the pool. Its other messages wait meanwhile.
const LINK_WAIT_MAX: Duration = Duration::from_secs(1);
const LINK_PAUSE: Duration = Duration::from_millis(2);

/// Number of the waits that have begun. It orders the requests of different threads, and is cheaper than a
/// clock.
static WAITS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static REQUESTS: Cell<u32> = const { Cell::new(0) };
}

/// The place of a request among all that have arrived. The default is that of a request that arrives now.
///
/// The replies of a connection keep their memory until its earlier requests have ended. So these must come
/// first, even if they learn later how much they need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival(u64);

impl Default for Arrival {
    #[inline]
    fn default() -> Self {
        let number = REQUESTS.replace(REQUESTS.get().wrapping_add(1));
        Self(WAITS.load(Relaxed) << 32 | u64::from(number))
    }
}

/// Whether a waiter keeps the order, the arrival of its request, and its number.
type Rank = (bool, Arrival, u64);

/// The waiters of one share.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The signal of each, and the bytes that it lacks.
    waiters: Mutex<BTreeMap<Rank, (Arc<Notify>, u64)>>,
    count: AtomicU64,
}

impl Queue {
    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// Returns the number of the waiters, and the bytes that they lack.
    pub(super) fn figures(&self) -> (u64, u64) {
        let waiters = self.waiters.lock();
        (waiters.len() as u64, waiters.values().map(|(_, bytes)| bytes).sum())
    }

    #[inline]
    pub(super) fn wake_first(&self) {
        if self.has_any() {
            self.waiters.lock().values().take(1).for_each(|(signal, _)| signal.notify_one());
        }
    }

    fn enter(&self, keeps_order: bool, arrival: Arrival, bytes: u64) -> Place<'_> {
        let (rank, signal) = ((keeps_order, arrival, WAITS.fetch_add(1, Relaxed)), Arc::new(Notify::new()));
        self.waiters.lock().insert(rank, (Arc::clone(&signal), bytes));
        let pause = STUCK_AFTER + Duration::from_millis(self.count.fetch_add(1, Relaxed));
        Place { queue: self, rank, signal, pause: pause.min(PAUSE_MAX) }
    }
}

/// The place of a waiter, until it is dropped.
struct Place<'a> {
    queue: &'a Queue,
    rank: Rank,
    signal: Arc<Notify>,
    /// Pause between two tries while it is not the first.
    pause: Duration,
}

impl Place<'_> {
    fn is_first(&self) -> bool {
        self.queue.waiters.lock().keys().next() == Some(&self.rank)
    }

    /// Returns whether only waiters that pass the queue are before it.
    fn is_first_of_its_kind(&self) -> bool {
        let waiters = self.queue.waiters.lock();
        waiters.range(..self.rank).next_back().is_none_or(|(before, _)| before.0 != self.rank.0)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.queue.waiters.lock().remove(&self.rank);
        self.queue.count.fetch_sub(1, Relaxed);
        self.queue.wake_first();
    }
}

impl Grant {
    /// Waits until it has this size. Cancel safe.
    ///
    /// # Errors
    /// The pool is too small, or its holders make no progress. The grant is as it was.
    pub async fn wait_for(&mut self, bytes: u64) -> Result<(), Shortage> {
        self.wait_since(Arrival::default(), bytes).await
    }

    /// Does the same for a request that has arrived earlier.
    pub(super) async fn wait_since(&mut self, arrival: Arrival, bytes: u64) -> Result<(), Shortage> {
        if self.try_set(bytes) {
            return Ok(());
        }
        let pool = Arc::clone(&self.pool);
        let Some(queue) = pool.queue(self.share) else {
            self.wait_briefly(bytes).await;
            return Ok(());
        };
        // Of the requests that ask for all at once, the shortest comes first. The turn serves the others.
        let arrival = if self.is_whole { Arrival(bytes) } else { arrival };
        let place = queue.enter(!self.may_pass(bytes), arrival, bytes - self.bytes);
        let began = Instant::now();
        let (mut releases, mut since) = (pool.releases.load(Relaxed), Instant::now());
        loop {
            if bytes > pool.largest(self.share) {
                return Err(Shortage::TooLarge(pool.largest(self.share)));
            }
            if releases != pool.releases.load(Relaxed) {
                (releases, since) = (pool.releases.load(Relaxed), Instant::now());
            }
            let (is_first, is_stuck) = (place.is_first(), since.elapsed() >= STUCK_AFTER);
            let urgency = match is_stuck {
                true if is_first && since.elapsed() >= LAST_AFTER => Urgency::Last,
                true => Urgency::Stuck,
                false => Urgency::None,
            };
            if is_stuck || self.may_pass(bytes) || place.is_first_of_its_kind() {
                let is_overdue = began.elapsed() >= LAST_AFTER;
                let wants_turn = !self.may_pass(bytes) || is_overdue;
                if self.grow(bytes, urgency) || wants_turn && self.grow_in_turn(bytes) {
                    return Ok(());
                }
                pool.close_slowest(self.share, self.is_ordinary(bytes), is_overdue);
            }
            // The clients that hold much make progress, or are closed.
            if is_first && since.elapsed() >= STUCK_MAX && pool.paced_bytes() < pool.margin_of_clients() {
                pool.given_up.fetch_add(1, Relaxed);
                return Err(Shortage::Stuck);
            }
            let _ = timeout(if is_first { STUCK_AFTER } else { place.pause }, place.signal.notified()).await;
        }
    }

    /// Takes the turn of the clients, if it is free and gives the grant this size.
    fn grow_in_turn(&mut self, bytes: u64) -> bool {
        let has_turns = self.share == Share::Clients && !PoolBug::GrowersHaveNoTurn.is_planted();
        // The turn ends waits for each other. Clients that do not wait make progress, or are closed.
        let must_queue = !self.is_small(bytes) && self.pool.paced_bytes() > self.pool.part_of_clients();
        if !has_turns || must_queue || self.pool.is_turn_taken.swap(true, Relaxed) {
            return false;
        }
        self.has_turn = true;
        let has_grown = self.grow(bytes, Urgency::None);
        if !has_grown {
            self.end_turn();
        }
        has_grown
    }

    /// Takes this size for a message that is on its way: when there is room, or else after a short time.
    async fn wait_briefly(&mut self, bytes: u64) {
        let began = Instant::now();
        while !self.try_set_for_link(bytes) && began.elapsed() < LINK_WAIT_MAX {
            sleep(LINK_PAUSE).await;
        }
        self.set(bytes);
    }
}
