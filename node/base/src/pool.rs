//! The memory for the requests of one node: all of its limit that lasting data leave.
//!
//! Work takes a [`Grant`] before it allocates, and the grant stays with its buffer. Work that gets none ends
//! without an effect, and waits while it holds no lock. [Decision 52] explains the shares.
//!
//! Invariant: each share that work may wait for has room that the shares which wait for it cannot take. So
//! neither one node nor several wait in a circle.
//!
//! [Decision 52]: ../../../docs/decisions/0052-one-memory-pool.md

pub mod audit;
mod meter;
mod queue;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;

pub use self::meter::{Meter, Part};
pub use self::queue::Arrival;
use caskade_kv::{Failure, Outcome};

use self::queue::Queue;

/// Bytes of a value or a reply that need no grant. The weight of their command covers them.
const UNCOUNTED_BYTES: u64 = 4 << 10;
/// Upper bound of a grant that passes the queues.
const SMALL_BYTES: u64 = 64 << 10;
/// Size of a pool without a limit.
const UNLIMITED_BYTES: u64 = 1 << 56;

/// Memory of a command in flight, beside its arguments.
pub const COMMAND_BYTES: u64 = 1024;
/// Memory of one argument of such a command, beside its text.
const ARGUMENT_BYTES: u64 = 128;
/// Copies of a written value: in the request, in the frame for a follower, and in the log's buffer.
pub const WRITTEN_COPIES: u64 = 3;
/// Copies of a value that is read: itself, and the reply or message that carries it.
pub const READ_COPIES: u64 = 2;

// The bounds in percent of the pool. First those of all grants together, up to which a share grows.
const LARGE_PERCENT: u64 = 85;
const SMALL_PERCENT: u64 = 90;
const PEERS_PERCENT: u64 = 93;
/// The requests of clients: while all may grow, while one has the turn, and while small ones may grow.
const REQUESTS_PERCENT: u64 = 25;
const TURN_PERCENT: u64 = 60;
const SMALL_REQUESTS_PERCENT: u64 = 65;
/// The work of others beside which work may grow. The rest is for a reply that later ones wait for.
const WORK_PERCENT: u64 = 30;
const MESSAGES_PERCENT: u64 = 25;
/// The distance of the largest grant from its bound, so that small ones do not keep it waiting.
const MARGIN_PERCENT: u64 = 5;

/// Returns the memory of commands in flight that have so many arguments and bytes together.
#[inline]
pub fn weight_of(commands: usize, arguments: usize, bytes: usize) -> u64 {
    COMMAND_BYTES * commands as u64 + ARGUMENT_BYTES * arguments as u64 + WRITTEN_COPIES * bytes as u64
}

/// The purpose of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The buffers of a client's connection, and its commands in flight.
    Requests,
    /// The answers that wait for their connections. Half of it is for their encoding, which comes last.
    Answers,
    /// The values, pages and replies of the commands that have entered through this node.
    Work,
    /// The work for other nodes, their answers, and the messages to them.
    Peers,
    /// The calls that this node has received and not yet answered.
    Calls,
    /// The writes that this node receives as a follower. They wait only for its disk.
    Replication,
    /// The messages that subscribers have yet to take.
    Messages,
}

/// Reason why a wait for memory has ended without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The grant cannot be larger than these bytes.
    TooLarge(u64),
    /// No large grant has ended for a long time.
    Stuck,
}

impl Shortage {
    /// Returns the refusal of the work that has waited for these bytes.
    pub fn failure(self, bytes: u64) -> Failure {
        match self {
            Self::TooLarge(largest) => Failure::beyond_memory(bytes, largest),
            Self::Stuck => Failure::short_of_memory(),
        }
    }
}

/// How far work may exceed its share.
#[derive(Clone, Copy)]
enum Urgency {
    None,
    /// The work of others may be waiting for this work.
    Stuck,
    /// Nothing else has helped, so it takes the room of encodings that cannot begin.
    Last,
}

/// The use of a pool at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolFigures {
    /// Its size; 0: it has no limit.
    pub size_bytes: u64,
    /// All grants together.
    pub granted_bytes: u64,
    /// Number of the requests that wait for memory.
    pub waiting: u64,
    /// The memory for which they wait.
    pub waiting_bytes: u64,
    /// Number of the waits that have ended with [`Shortage::Stuck`].
    pub given_up: u64,
}

/// The pool of one node. It has no limit until it is given a size.
#[derive(Debug)]
pub struct Pool {
    size: AtomicU64,
    uncounted: AtomicU64,
    small: AtomicU64,
    granted: AtomicU64,
    peak: AtomicU64,
    by_share: [AtomicU64; 7],
    /// Whether a request may exceed [`REQUESTS_PERCENT`]. Only one does, so that it can always be completed.
    is_turn_taken: AtomicBool,
    /// Counts the large grants that have shrunk or ended.
    releases: AtomicU64,
    given_up: AtomicU64,
    requests: Queue,
    work: Queue,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            size: UNLIMITED_BYTES.into(),
            uncounted: UNCOUNTED_BYTES.into(),
            small: SMALL_BYTES.into(),
            granted: AtomicU64::default(),
            peak: AtomicU64::default(),
            by_share: Default::default(),
            is_turn_taken: AtomicBool::default(),
            releases: AtomicU64::default(),
            given_up: AtomicU64::default(),
            requests: Queue::default(),
            work: Queue::default(),
        }
    }
}

impl Pool {
    /// Sets its size. Grants beyond it stay.
    pub fn resize(&self, bytes: u64) {
        self.size.store(bytes.min(UNLIMITED_BYTES), Relaxed);
    }

    /// Lets the small values of a simulation count as large ones.
    pub fn count_everything(&self) {
        self.uncounted.store(0, Relaxed);
        self.small.store(0, Relaxed);
    }

    /// Returns its size, which is huge if it has no limit.
    #[inline]
    pub fn size(&self) -> u64 {
        self.size.load(Relaxed)
    }

    /// Returns the bytes of a value or a reply up to which it needs no grant.
    #[inline]
    pub fn uncounted(&self) -> u64 {
        self.uncounted.load(Relaxed)
    }

    /// Returns its present use.
    pub fn figures(&self) -> PoolFigures {
        let [requests, work] = [&self.requests, &self.work].map(Queue::figures);
        PoolFigures {
            size_bytes: self.size() % UNLIMITED_BYTES,
            granted_bytes: self.granted.load(Relaxed),
            waiting: requests.0 + work.0,
            waiting_bytes: requests.1 + work.1,
            given_up: self.given_up.load(Relaxed),
        }
    }

    /// Returns the most that was granted at one time since the last call.
    pub fn take_peak(&self) -> u64 {
        self.peak.swap(0, Relaxed).max(self.granted.load(Relaxed))
    }

    /// Returns whether others need the memory that a stalled client holds.
    pub fn is_crowded(&self) -> bool {
        self.requests.has_any()
            || self.work.has_any()
            || self.granted.load(Relaxed) > self.part(LARGE_PERCENT)
    }

    /// Returns whether so little is granted that work may take more than it is known to need.
    pub fn is_calm(&self) -> bool {
        self.granted.load(Relaxed) < self.part(10)
    }

    /// Returns whether the subscribers have more messages waiting than they may.
    pub fn has_too_many_messages(&self) -> bool {
        let waiting = self.of(Share::Messages).load(Relaxed);
        waiting > self.part(MESSAGES_PERCENT)
            || waiting > self.part(MARGIN_PERCENT) && self.granted.load(Relaxed) > self.part(PEERS_PERCENT)
    }

    /// Returns the size of the largest grant for which it is worth waiting.
    pub fn largest(&self, share: Share) -> u64 {
        self.part(if share == Share::Requests { TURN_PERCENT } else { LARGE_PERCENT } - MARGIN_PERCENT)
    }

    /// Returns an empty grant.
    pub fn grant(self: &Arc<Self>, share: Share) -> Grant {
        Grant { pool: Arc::clone(self), share, bytes: 0, has_turn: false }
    }

    /// Counts memory that is already allocated.
    pub fn count(self: &Arc<Self>, share: Share, bytes: u64) -> Grant {
        let mut grant = self.grant(share);
        grant.set(bytes);
        grant
    }

    /// Counts a buffer for as long as any part of it lives.
    #[inline]
    pub fn attach(self: &Arc<Self>, share: Share, buffer: Bytes) -> Bytes {
        let bytes = buffer.len() as u64;
        if bytes > self.uncounted() { self.count(share, bytes).attach(buffer) } else { buffer }
    }

    /// Counts an outcome, and the reply that it becomes, for as long as it lives.
    pub fn keep(self: &Arc<Self>, outcome: &mut Outcome) {
        let bytes = outcome.bytes() as u64;
        if bytes > self.uncounted()
            && let Some(text) = outcome.last_text()
        {
            *text = self.count(Share::Answers, READ_COPIES * bytes).attach(std::mem::take(text));
        }
    }

    #[inline]
    fn part(&self, percent: u64) -> u64 {
        self.size() / 100 * percent
    }

    #[inline]
    fn of(&self, share: Share) -> &AtomicU64 {
        &self.by_share[share as usize]
    }

    fn queue(&self, share: Share) -> Option<&Queue> {
        match share {
            Share::Requests => Some(&self.requests),
            Share::Work => Some(&self.work),
            Share::Answers | Share::Peers | Share::Calls | Share::Replication | Share::Messages => None,
        }
    }
}

/// Memory that some work may allocate. Dropping it returns the memory.
#[derive(Debug)]
pub struct Grant {
    pool: Arc<Pool>,
    share: Share,
    bytes: u64,
    has_turn: bool,
}

/// A buffer that returns its grant.
struct Granted {
    buffer: Bytes,
    _grant: Grant,
}

impl AsRef<[u8]> for Granted {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Grant {
    /// Returns its size.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns its pool.
    #[inline]
    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Gives it a size, whether or not the pool has room. For less memory, or memory that is allocated.
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        if bytes > self.bytes {
            let (all, _) = self.add(bytes - self.bytes);
            self.note_peak(all);
        } else if bytes < self.bytes {
            self.release(bytes);
        }
    }

    /// Gives it a size if the pool has room, and no other work waits for it. Returns whether it did.
    #[inline]
    #[must_use]
    pub fn try_set(&mut self, bytes: u64) -> bool {
        if bytes <= self.bytes {
            self.set(bytes);
            return true;
        }
        let is_behind = !self.may_pass(bytes) && self.pool.queue(self.share).is_some_and(Queue::has_any);
        !is_behind && self.grow(bytes, Urgency::None)
    }

    /// Makes it last as long as any part of a buffer.
    pub fn attach(self, buffer: Bytes) -> Bytes {
        Bytes::from_owner(Granted { buffer, _grant: self })
    }

    fn is_small(&self, bytes: u64) -> bool {
        bytes <= self.pool.small.load(Relaxed)
    }

    /// Returns whether a grant of this size goes before the large ones that wait.
    fn may_pass(&self, bytes: u64) -> bool {
        self.is_small(bytes) || self.has_turn
    }

    /// Returns the new sums of all grants, and of those of its share.
    fn add(&mut self, more: u64) -> (u64, u64) {
        self.bytes += more;
        audit::note_grant(more as i64);
        let [all, own] =
            [&self.pool.granted, self.pool.of(self.share)].map(|sum| sum.fetch_add(more, Relaxed));
        (all + more, own + more)
    }

    fn subtract(&mut self, less: u64) {
        self.bytes -= less;
        audit::note_grant(-(less as i64));
        self.pool.granted.fetch_sub(less, Relaxed);
        self.pool.of(self.share).fetch_sub(less, Relaxed);
    }

    fn note_peak(&self, all: u64) {
        if all > self.pool.peak.load(Relaxed) {
            self.pool.peak.fetch_max(all, Relaxed);
        }
    }

    /// Grows within the bounds.
    fn grow(&mut self, bytes: u64, urgency: Urgency) -> bool {
        let (more, is_small) = (bytes - self.bytes, self.is_small(bytes));
        if more > self.pool.size() {
            return false;
        }
        let (all, of_share) = self.add(more);
        let within = |sum: u64, percent: u64| sum <= self.pool.part(percent);
        let fits = match self.share {
            Share::Requests if is_small => {
                within(all, SMALL_PERCENT) && within(of_share, SMALL_REQUESTS_PERCENT)
            }
            Share::Requests => {
                let percent = if self.has_turn { TURN_PERCENT } else { REQUESTS_PERCENT };
                within(all, LARGE_PERCENT) && within(of_share, percent)
            }
            Share::Work if is_small => within(all, SMALL_PERCENT),
            Share::Work | Share::Answers => {
                let answers = self.pool.of(Share::Answers).load(Relaxed);
                match urgency {
                    Urgency::None => {
                        within(all, LARGE_PERCENT) && within(of_share - bytes + answers, WORK_PERCENT)
                    }
                    Urgency::Stuck => within(all, LARGE_PERCENT),
                    Urgency::Last => within(all.saturating_sub(answers / READ_COPIES), LARGE_PERCENT),
                }
            }
            // Also in a pool that counted memory has overfilled, because small messages wait behind these.
            Share::Calls | Share::Replication if within(of_share - bytes, MARGIN_PERCENT) => true,
            Share::Peers | Share::Calls | Share::Messages if !is_small => within(all, PEERS_PERCENT),
            Share::Peers | Share::Calls | Share::Messages | Share::Replication => within(all, 100),
        };
        if fits {
            self.note_peak(all)
        } else {
            self.subtract(more)
        }
        fits
    }

    fn release(&mut self, bytes: u64) {
        let former = self.bytes;
        self.subtract(former - bytes);
        if self.has_turn && bytes <= former / 2 {
            self.end_turn();
        }
        if !self.is_small(former - bytes) && self.share as usize <= Share::Work as usize {
            self.pool.releases.fetch_add(1, Relaxed);
        }
        self.pool.work.wake_first();
        self.pool.requests.wake_first();
    }

    fn end_turn(&mut self) {
        self.has_turn = false;
        self.pool.is_turn_taken.store(false, Relaxed);
    }
}

impl Drop for Grant {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}
