//! The memory for the requests of one node: all of its limit that lasting data leave.
//!
//! Work takes a [`Grant`] before it allocates, and the grant stays with its buffer. Work that gets none ends
//! without an effect, and waits while it holds no lock. `docs/design/requests.md#the-memory-pool` explains
//! the shares.
//!
//! Invariants: each share that work may wait for has room that the shares which wait for it cannot take. So
//! neither one node nor several wait in a circle. Only [`Share::Clients`] and [`Share::Messages`] last as
//! long as a client likes, and ordinary work has room beside them.

mod answers;
pub mod audit;
pub mod bugs;
mod holders;
pub mod kept;
mod meter;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use parking_lot::Mutex;

pub use self::holders::Holder;
pub use self::meter::{Meter, Part};
pub use self::queue::Arrival;
use caskade_kv::Failure;

use self::holders::Holders;
use self::queue::Queue;

/// Bytes of a value or a reply that need no grant. The weight of their command covers them.
const UNCOUNTED_BYTES: u64 = 4 << 10;
/// Upper bound of a small grant, for which it does not matter how much other clients hold.
pub const SMALL_BYTES: u64 = 64 << 10;
/// Number of the ordinary grants that fill the part of the clients. These pass the queues.
const ORDINARY_PER_PART: u64 = 64;
/// Number of the small grants that fill the largest ordinary one.
const SMALL_PER_ORDINARY: u64 = 1024;
/// Size of a pool until it is given one, and so that of a node without a memory limit.
const DEFAULT_BYTES: u64 = 4 << 30;

/// Memory of a command in flight, beside its arguments.
pub const COMMAND_BYTES: u64 = 1024;
/// Memory of one argument of such a command, beside its text.
const ARGUMENT_BYTES: u64 = 128;
/// Copies of a written value: in the request, in the frame for a follower, and in the log's buffer.
pub const WRITTEN_COPIES: u64 = 3;
/// Copies of a value that is read: itself, and the reply or message that carries it.
pub const READ_COPIES: u64 = 2;

/// The sum of all grants up to which large ones grow, in percent of the pool.
const LARGE_PERCENT: u64 = 85;
/// The room by which ordinary work exceeds that sum, then the work for peers, and then replication. The
/// largest grant stays as far below its bound, so that small ones do not keep it waiting.
const STEP_PERCENT: u64 = 5;
/// The part of a share beyond which only one of its large grants grows at a time.
const PART_PERCENT: u64 = 25;

/// Returns the memory of commands in flight that have so many arguments and bytes together.
#[inline]
pub fn weight_of(commands: usize, arguments: usize, bytes: usize) -> u64 {
    COMMAND_BYTES * commands as u64 + ARGUMENT_BYTES * arguments as u64 + WRITTEN_COPIES * bytes as u64
}

/// The purpose of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// The bytes that move at the pace of a client: requests that arrive, open transactions, blocked
    /// commands, and replies. An answer that is not encoded yet has the room for that, too.
    Clients,
    /// The commands that are complete and may run, with all their copies.
    Requests,
    /// The values, pages and replies of the commands that have entered through this node.
    Work,
    /// The calls of other nodes, the work for them, their answers, and the messages to them.
    Peers,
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
#[derive(Clone, Copy, PartialEq, Eq)]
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
    /// Its size.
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

/// The pool of one node.
#[derive(Debug)]
pub struct Pool {
    size: AtomicU64,
    /// The operator's bound of [`Pool::part_of_clients`].
    part_max: AtomicU64,
    uncounted: AtomicU64,
    small: AtomicU64,
    granted: AtomicU64,
    peak: AtomicU64,
    by_share: [AtomicU64; 6],
    /// The sum of the grants of requests that are not ordinary.
    large_requests: AtomicU64,
    /// Whether a request may grow although the clients hold much. One does, so that it can be completed.
    is_turn_taken: AtomicBool,
    /// Counts the large grants that have shrunk or ended.
    releases: AtomicU64,
    given_up: AtomicU64,
    /// Those of the first shares.
    queues: [Queue; 3],
    holders: Holders,
    /// The room for the encoding of each large value, by the address of that value.
    encodings: Mutex<BTreeMap<usize, Grant>>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            size: DEFAULT_BYTES.into(),
            part_max: u64::MAX.into(),
            uncounted: UNCOUNTED_BYTES.into(),
            small: SMALL_BYTES.into(),
            granted: AtomicU64::default(),
            peak: AtomicU64::default(),
            by_share: Default::default(),
            large_requests: AtomicU64::default(),
            is_turn_taken: AtomicBool::default(),
            releases: AtomicU64::default(),
            given_up: AtomicU64::default(),
            queues: Default::default(),
            holders: Holders::default(),
            encodings: Mutex::default(),
        }
    }
}

impl Pool {
    /// Sets its size. Grants beyond it stay.
    pub fn resize(&self, bytes: u64) {
        self.size.store(bytes, Relaxed);
    }

    /// Bounds the part of the clients, however large the pool is.
    pub fn limit_clients(&self, bytes: u64) {
        self.part_max.store(bytes, Relaxed);
    }

    /// Lets the small values of a simulation count as large ones.
    pub fn count_everything(&self) {
        self.uncounted.store(0, Relaxed);
        self.small.store(0, Relaxed);
    }

    /// Returns its size.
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
        let queues = self.queues.each_ref().map(Queue::figures);
        PoolFigures {
            size_bytes: self.size(),
            granted_bytes: self.granted.load(Relaxed),
            waiting: queues.iter().map(|(count, _)| count).sum(),
            waiting_bytes: queues.iter().map(|(_, bytes)| bytes).sum(),
            given_up: self.given_up.load(Relaxed),
        }
    }

    /// Returns the most that was granted at one time since the last call.
    pub fn take_peak(&self) -> u64 {
        self.peak.swap(0, Relaxed).max(self.granted.load(Relaxed))
    }

    /// Returns whether any work waits for memory.
    pub fn has_waiters(&self) -> bool {
        self.queues.iter().any(Queue::has_any)
    }

    /// Returns whether any does, or would have to.
    pub fn is_crowded(&self) -> bool {
        self.has_waiters() || self.granted.load(Relaxed) > self.part(LARGE_PERCENT)
    }

    /// Returns the size of the part for what clients hold at their own pace.
    #[inline]
    pub fn part_of_clients(&self) -> u64 {
        self.part(PART_PERCENT).min(self.part_max.load(Relaxed))
    }

    /// Returns the sum of the grants of a share.
    #[inline]
    pub fn granted_to(&self, share: Share) -> u64 {
        self.of(share).load(Relaxed)
    }

    /// Returns whether the clients hold so little that no work can be waiting for it.
    #[inline]
    pub fn do_clients_hold_little(&self) -> bool {
        self.granted_to(Share::Clients) < self.margin_of_clients()
    }

    /// Returns whether the part of the clients has room, and the pool has room for large work.
    pub fn may_clients_grow(&self) -> bool {
        self.granted_to(Share::Clients) <= self.part_of_clients()
            && self.granted.load(Relaxed) <= self.part(LARGE_PERCENT)
    }

    /// Returns whether the clients hold so much that connections fetch only what their clients take.
    #[inline]
    pub fn are_replies_rationed(&self) -> bool {
        self.granted_to(Share::Clients) > self.part_of_clients() / 2
            && !bugs::PoolBug::RepliesPassThePart.is_planted()
    }

    /// Returns whether so little is granted that work may take more than it is known to need.
    pub fn is_calm(&self) -> bool {
        self.granted.load(Relaxed) < self.part(2 * STEP_PERCENT)
    }

    /// Returns whether the subscribers have more messages waiting than they may.
    pub fn has_too_many_messages(&self) -> bool {
        let waiting = self.of(Share::Messages).load(Relaxed);
        waiting > self.part(PART_PERCENT)
            || waiting > self.part(STEP_PERCENT) && self.granted.load(Relaxed) > self.bound(2)
    }

    /// Returns the size of the largest grant for which it is worth waiting.
    pub fn largest(&self, share: Share) -> u64 {
        match share {
            Share::Clients => self.part_of_clients(),
            Share::Requests => self.part(LARGE_PERCENT - PART_PERCENT - STEP_PERCENT),
            _ => self.part(LARGE_PERCENT - STEP_PERCENT),
        }
    }

    /// Returns an empty grant.
    pub fn grant(self: &Arc<Self>, share: Share) -> Grant {
        Grant { pool: Arc::clone(self), share, bytes: 0, large_bytes: 0, has_turn: false, is_whole: false }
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

    #[inline]
    fn part(&self, percent: u64) -> u64 {
        self.size() / 100 * percent
    }

    /// Returns the sum of all grants up to which work may grow that is so many steps ahead of large work.
    #[inline]
    fn bound(&self, steps: u64) -> u64 {
        self.part(LARGE_PERCENT + steps * STEP_PERCENT)
    }

    /// Returns the upper bound of an ordinary grant. A small request is ordinary with all its copies.
    fn ordinary_bytes(&self) -> u64 {
        let small = self.small.load(Relaxed);
        (self.part_of_clients() / ORDINARY_PER_PART)
            .clamp((WRITTEN_COPIES + 1) * small, SMALL_PER_ORDINARY * small)
    }

    /// Returns whether an ordinary request leaves room for the crowd, which each one may join with about
    /// twice its weight. `others`: the grants of the other requests.
    fn admits_ordinary(&self, all: u64, others: u64) -> bool {
        let running = others.saturating_sub(self.large_requests.load(Relaxed));
        // Those whose work is large may be waiting for clients.
        let may_pass =
            || self.queues[Share::Work as usize].has_any() && all + self.part(PART_PERCENT) <= self.bound(1);
        2 * running + self.crowd_bytes() <= self.part(2 * (PART_PERCENT + STEP_PERCENT)) || may_pass()
    }

    /// Returns the bytes that clients can hold beside the largest grant.
    #[inline]
    fn margin_of_clients(&self) -> u64 {
        self.part_of_clients() / (PART_PERCENT / STEP_PERCENT)
    }

    #[inline]
    fn of(&self, share: Share) -> &AtomicU64 {
        &self.by_share[share as usize]
    }

    fn queue(&self, share: Share) -> Option<&Queue> {
        self.queues.get(share as usize)
    }
}

/// Memory that some work may allocate. Dropping it returns the memory.
#[derive(Debug)]
pub struct Grant {
    pool: Arc<Pool>,
    share: Share,
    bytes: u64,
    /// Its part of [`Pool::large_requests`].
    large_bytes: u64,
    has_turn: bool,
    /// Whether it asks for all that an unfinished request needs, and so will not wait while it has that.
    is_whole: bool,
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

    /// Does the same for a message that a link receives. Small messages wait behind it, so it also gets its
    /// size in a pool that counted memory has overfilled, unless its share has much.
    #[must_use]
    pub fn try_set_for_link(&mut self, bytes: u64) -> bool {
        let others = self.pool.granted_to(self.share).saturating_sub(self.bytes);
        if bytes <= self.pool.size() && others <= self.pool.part(STEP_PERCENT) {
            self.set(bytes);
        }
        self.try_set(bytes)
    }

    /// Makes it last as long as any part of a buffer.
    pub fn attach(self, buffer: Bytes) -> Bytes {
        Bytes::from_owner(Granted { buffer, _grant: self })
    }

    fn is_small(&self, bytes: u64) -> bool {
        bytes <= self.pool.small.load(Relaxed)
    }

    /// Returns whether commands of this weight, or their work, are as common as a pipeline of small values.
    fn is_ordinary(&self, bytes: u64) -> bool {
        self.is_small(bytes) || self.share != Share::Clients && bytes <= self.pool.ordinary_bytes()
    }

    /// Returns whether a grant of this size goes before the large ones that wait.
    fn may_pass(&self, bytes: u64) -> bool {
        self.is_ordinary(bytes) || self.has_turn || self.is_whole
    }

    /// Returns the new sums of all grants, and of those of its share.
    fn add(&mut self, more: u64) -> (u64, u64) {
        self.bytes += more;
        self.note_size();
        audit::note_grant(more as i64);
        let [all, own] =
            [&self.pool.granted, self.pool.of(self.share)].map(|sum| sum.fetch_add(more, Relaxed));
        (all + more, own + more)
    }

    fn subtract(&mut self, less: u64) {
        self.bytes -= less;
        self.note_size();
        audit::note_grant(-(less as i64));
        self.pool.granted.fetch_sub(less, Relaxed);
        self.pool.of(self.share).fetch_sub(less, Relaxed);
    }

    fn note_size(&mut self) {
        let large_bytes =
            if self.share == Share::Requests && !self.is_ordinary(self.bytes) { self.bytes } else { 0 };
        let change = large_bytes.wrapping_sub(std::mem::replace(&mut self.large_bytes, large_bytes));
        if change != 0 {
            self.pool.large_requests.fetch_add(change, Relaxed);
        }
    }

    fn note_peak(&self, all: u64) {
        if all > self.pool.peak.load(Relaxed) {
            self.pool.peak.fetch_max(all, Relaxed);
        }
    }

    /// Grows within the bounds.
    fn grow(&mut self, bytes: u64, urgency: Urgency) -> bool {
        let more = bytes - self.bytes;
        if more > self.pool.size() {
            return false;
        }
        let (all, of_share) = self.add(more);
        let fits = self.fits(all, of_share, urgency);
        if fits {
            self.note_peak(all)
        } else {
            self.subtract(more)
        }
        fits
    }

    /// Returns whether it may keep its size, with these sums of all grants and of those of its share.
    fn fits(&self, all: u64, of_share: u64, urgency: Urgency) -> bool {
        let pool = &self.pool;
        let others = of_share - self.bytes;
        let is_small = self.is_small(self.bytes);
        let is_ordinary = self.is_ordinary(self.bytes);
        let bound = pool.bound(is_ordinary.into());
        let part = pool.part_of_clients();
        match self.share {
            Share::Clients if self.has_turn => all <= bound && self.bytes <= part,
            Share::Clients if is_small => all <= bound && pool.holders.first_bytes() <= part,
            // Requests that may wait again leave half of the part to those that will not.
            Share::Clients => all <= bound && of_share <= if self.is_whole { part } else { part / 2 },
            // A part of the pool stays free for the work of these requests.
            Share::Requests => {
                let is_next = if is_ordinary { pool.admits_ordinary(all, others) } else { others <= part };
                all <= bound && of_share + pool.part(PART_PERCENT) <= bound && is_next
            }
            Share::Work => {
                let of_clients = pool.granted_to(Share::Clients);
                // Its reply will join those of the clients. The rest is for one that later ones wait for.
                let (parts, beside) = if is_ordinary { (2, of_clients) } else { (1, of_clients + others) };
                let is_next = urgency != Urgency::None || beside <= parts * pool.part(PART_PERCENT);
                let unencoded = if urgency == Urgency::Last { of_clients / READ_COPIES } else { 0 };
                let has_readers =
                    || if is_ordinary { pool.excess_of_crowd() == 0 } else { pool.paced_bytes() <= part };
                all.saturating_sub(unencoded) <= bound && (is_small || is_next && has_readers())
            }
            Share::Peers | Share::Messages if !is_small => all <= pool.bound(2),
            Share::Peers | Share::Messages | Share::Replication => all <= pool.size(),
        }
    }

    fn release(&mut self, bytes: u64) {
        let former = self.bytes;
        self.subtract(former - bytes);
        // An unfinished request keeps the turn. Otherwise each one that waits would grow a little with it.
        if self.has_turn && bytes <= if self.share == Share::Clients { 0 } else { former / 2 } {
            self.end_turn();
        }
        if !self.is_small(former - bytes) && self.share as usize <= Share::Work as usize {
            self.pool.releases.fetch_add(1, Relaxed);
        }
        self.pool.queues.iter().rev().for_each(Queue::wake_first);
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
