//! The memory that connections hold while the node waits for their clients.
//!
//! A client is *slow* if it has moved less than a sixteenth of that memory within [`SLOW_AFTER`]. Work that
//! waits for memory closes the slow client that has made the least progress. The *crowd* are the clients that
//! hold too little to have queued for it. Only their number can take the room of ordinary requests, and then
//! they have less time. Invariant: no client is closed for the time in which it has waited for the node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::bugs::PoolBug;
use super::{Grant, LARGE_PERCENT, Pool, SMALL_BYTES, Share, Shortage};

/// Time without progress after which a client is slow.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// The same for a client of a crowd that is too large.
const CROWD_SLOW_AFTER: Duration = Duration::from_millis(250);
/// Number of the ordinary grants that a client of the crowd holds at most.
const CROWD_GRANTS: u64 = 4;
/// Number of the steps of progress in which a client moves all that it holds.
const STEPS: u64 = 16;

/// The connections that wait for their clients.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// By the time of their last progress, and their number.
    paced: Mutex<BTreeMap<(Instant, u64), Paced>>,
    numbers: AtomicU64,
    /// The sum of their bytes.
    paced_bytes: AtomicU64,
    /// The same for those of the crowd.
    crowd_bytes: AtomicU64,
    /// The sum of the first [`SMALL_BYTES`] of all holders.
    first_bytes: AtomicU64,
}

#[derive(Debug)]
struct Paced {
    bytes: u64,
    is_of_crowd: bool,
    has_turn: bool,
    close: Arc<Notify>,
}

impl Paced {
    fn crowd_bytes(&self) -> u64 {
        if self.is_of_crowd { self.bytes } else { 0 }
    }

    fn close(&self) {
        if !(PoolBug::SmallHoldersStay.is_planted() && self.bytes < 1 << 20) {
            self.close.notify_one();
        }
    }
}

impl Holders {
    pub(super) fn first_bytes(&self) -> u64 {
        self.first_bytes.load(Relaxed)
    }
}

impl Pool {
    /// Returns the holder of a new connection.
    pub fn holder(self: &Arc<Self>) -> Holder {
        Holder { grant: self.grant(Share::Clients), first_bytes: 0, moved_bytes: 0, waited: Duration::ZERO }
    }

    /// Returns whether requests that grow by so many bytes may have to wait for each other.
    #[inline]
    pub fn is_contended(&self, more: u64) -> bool {
        self.granted_to(Share::Clients) + more > self.part_of_clients() / 2
            || self.queues[Share::Clients as usize].has_any()
    }

    /// Returns whether so many connections hold memory that small requests may soon have no room.
    pub fn has_many_holders(&self) -> bool {
        self.holders.first_bytes() > self.part_of_clients() / 2
    }

    /// Returns the memory that waits for clients. Subscribers name the message that they share many times.
    pub(super) fn paced_bytes(&self) -> u64 {
        self.holders.paced_bytes.load(Relaxed).min(self.granted_to(Share::Clients))
    }

    /// Returns the memory that waits for the clients of the crowd.
    pub(super) fn crowd_bytes(&self) -> u64 {
        self.holders.crowd_bytes.load(Relaxed).min(self.granted_to(Share::Clients))
    }

    /// Returns the bytes by which the crowd exceeds the part of the clients and the room of small requests.
    pub(super) fn excess_of_crowd(&self) -> u64 {
        self.crowd_bytes().saturating_sub(2 * self.part_of_clients())
    }

    /// Closes the clients of the crowd that have made the least progress, until they have held so many bytes.
    /// Spares those with progress within `patience`. Returns whether there were any.
    fn thin_out_crowd(&self, mut bytes: u64, patience: Duration) -> bool {
        if bytes == 0 || PoolBug::SteadyReadersStay.is_planted() {
            return false;
        }
        let holders = self.holders.paced.lock();
        let slow = || slower_than(&holders, patience).filter(|it| it.is_of_crowd);
        if slow().next().is_none() || !patience.is_zero() && !self.hold_much(slow()) {
            return false;
        }
        for paced in slow() {
            paced.close();
            bytes = bytes.saturating_sub(paced.bytes);
            if bytes == 0 {
                break;
            }
        }
        true
    }

    /// Returns whether these clients can be what others wait for.
    fn hold_much<'a>(&self, clients: impl Iterator<Item = &'a Paced>) -> bool {
        let counted = self.granted_to(Share::Clients) + self.granted_to(Share::Messages);
        clients.map(|it| it.bytes).sum::<u64>().min(counted) >= self.margin_of_clients()
    }

    /// Closes the slow client with the least progress, if the slow ones can be what a share waits for. Those
    /// that hold little come last, unless their number keeps an ordinary request waiting. If that is
    /// `overdue`, even steady progress does not spare them.
    pub(super) fn close_slowest(&self, waiting: Share, is_ordinary: bool, is_overdue: bool) {
        let part = self.part_of_clients();
        let is_room_full = waiting == Share::Clients && self.holders.first_bytes() + SMALL_BYTES > part;
        let is_outnumbered = is_overdue && (is_room_full || self.crowd_bytes() > part);
        let patience = if is_outnumbered { Duration::ZERO } else { CROWD_SLOW_AFTER };
        let is_crowded_out = is_outnumbered
            || is_room_full
            || self.paced_bytes() > part / 2 && self.granted.load(Relaxed) > self.part(LARGE_PERCENT);
        if is_ordinary && self.thin_out_crowd(self.excess_of_crowd().max(is_crowded_out.into()), patience) {
            return;
        }
        let holders = self.holders.paced.lock();
        let slow = || slower_than(&holders, SLOW_AFTER);
        let slowest = if self.hold_much(slow()) {
            slow().min_by_key(|it| it.bytes <= SMALL_BYTES)
        } else {
            slow().find(|it| it.has_turn && waiting == Share::Clients)
        };
        slowest.into_iter().for_each(Paced::close);
    }
}

/// Returns the clients that have made no progress for this time, the slowest first.
fn slower_than(all: &BTreeMap<(Instant, u64), Paced>, time: Duration) -> impl Iterator<Item = &Paced> {
    let now = Instant::now();
    all.iter().take_while(move |((since, _), _)| now >= *since + time).map(|it| it.1)
}

/// The memory of one connection that lasts as long as its client likes, and the progress of that client.
#[derive(Debug)]
pub struct Holder {
    grant: Grant,
    /// Its part of [`Holders::first_bytes`].
    first_bytes: u64,
    /// The bytes that the client has sent or read since its last progress, and the time that it took.
    moved_bytes: u64,
    waited: Duration,
}

/// A wait for a client, until it is dropped.
struct Wait<'a> {
    holder: &'a mut Holder,
    place: (Instant, u64),
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let holders = &self.holder.grant.pool.holders;
        if let Some(paced) = holders.paced.lock().remove(&self.place) {
            holders.paced_bytes.fetch_sub(paced.bytes, Relaxed);
            holders.crowd_bytes.fetch_sub(paced.crowd_bytes(), Relaxed);
        }
        self.holder.waited = self.place.0.elapsed();
    }
}

impl Holder {
    /// Returns its size.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.grant.bytes
    }

    /// See [`Grant::set`].
    #[inline]
    pub fn set(&mut self, bytes: u64) {
        if bytes != self.grant.bytes {
            self.note_size(bytes);
            self.grant.set(bytes);
        }
    }

    /// Notes whether the sizes that it asks for next cover the whole of its unfinished request.
    #[inline]
    pub fn set_whole(&mut self, is_whole: bool) {
        self.grant.is_whole = is_whole;
    }

    /// See [`Grant::try_set`].
    #[inline]
    #[must_use]
    pub fn try_set(&mut self, bytes: u64) -> bool {
        let fits = bytes == self.grant.bytes || self.grant.try_set(bytes);
        self.note_size(self.grant.bytes);
        fits
    }

    /// See [`Grant::wait_for`].
    ///
    /// # Errors
    /// The same. Without the turn it waits on: the request that has the turn gives up first.
    pub async fn wait_for(&mut self, bytes: u64) -> Result<(), Shortage> {
        loop {
            match self.grant.wait_for(bytes).await {
                Err(Shortage::Stuck) if !self.grant.has_turn => {}
                waited => {
                    self.note_size(self.grant.bytes);
                    return waited;
                }
            }
        }
    }

    /// Shrinks to this size, because the rest now belongs to requests that run. If that was most of it, they
    /// keep the turn, so that no further request takes the room of their work.
    pub fn hand_over(&mut self, bytes: u64, requests: &mut Grant) {
        if bytes <= self.grant.bytes / 2 && requests.bytes > 0 && !requests.has_turn {
            requests.has_turn = std::mem::take(&mut self.grant.has_turn);
        }
        self.end_turn();
        self.set(bytes.min(self.grant.bytes));
    }

    /// Gives up the turn, if it has that: its request is complete.
    #[inline]
    pub fn end_turn(&mut self) {
        if self.grant.has_turn {
            self.grant.end_turn();
            self.grant.pool.queues[Share::Clients as usize].wake_first();
        }
    }

    /// Notes bytes that the client has sent or read.
    #[inline]
    pub fn note_moved(&mut self, bytes: usize) {
        self.moved_bytes += bytes as u64;
    }

    /// Waits until other work needs the bytes that wait for this client. Cancel safe: the time of all calls
    /// counts, until the client makes progress.
    pub async fn until_needed(&mut self, bytes: u64) {
        if self.moved_bytes * STEPS >= bytes {
            self.moved_bytes = 0;
            self.waited = Duration::ZERO;
        }
        let (pool, now) = (&self.grant.pool, Instant::now());
        let holders = &pool.holders;
        let place = (now.checked_sub(self.waited).unwrap_or(now), holders.numbers.fetch_add(1, Relaxed));
        let close = Arc::new(Notify::new());
        let is_of_crowd = bytes <= CROWD_GRANTS * pool.ordinary_bytes();
        let paced = Paced { bytes, is_of_crowd, has_turn: self.grant.has_turn, close: Arc::clone(&close) };
        holders.paced_bytes.fetch_add(bytes, Relaxed);
        holders.crowd_bytes.fetch_add(paced.crowd_bytes(), Relaxed);
        holders.paced.lock().insert(place, paced);
        pool.thin_out_crowd(pool.excess_of_crowd(), CROWD_SLOW_AFTER);
        let _wait = Wait { holder: self, place };
        close.notified().await;
    }

    #[inline]
    fn note_size(&mut self, bytes: u64) {
        let first_bytes = bytes.min(SMALL_BYTES);
        let change = first_bytes.wrapping_sub(std::mem::replace(&mut self.first_bytes, first_bytes));
        if change != 0 {
            self.grant.pool.holders.first_bytes.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.note_size(0);
    }
}
