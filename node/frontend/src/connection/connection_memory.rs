//! Memory and time limits of one connection, the same for all front ends.
//!
//! - Memory: a connection has two grants of the node's [pool](caskade_base::pool). It *holds* the bytes that
//!   move at its client's pace, and reserves the *weight* of requests only when they may run. Without room it
//!   waits, and its socket is not read.
//! - Time: a connection is closed if its client reads no replies for [`ClientLimits::patience`], or sends
//!   nothing for [`ClientLimits::idle_s`] seconds. After [`RELEASE_AFTER`] without traffic a connection frees
//!   its unused buffers.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use caskade_base::pool::{Grant, Holder, SMALL_BYTES, Share, Shortage};
use caskade_kv::Failure;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::limits::{ClientLimits, UNRESERVED_BYTES};
use crate::stats::{Cut, Stats};

/// Error reply to a client that sends requests, and reads no replies.
pub(crate) const UNREAD: &str = "out of memory: the requests that wait behind unread replies have filled \
    client_buffer_bytes, or a quarter of the node's free memory. This connection is closed; commands without \
    a reply were not executed. Read replies while you send, or send less at once";
/// Error reply to a slow client whose memory others need.
const SLOW: &str = "out of memory: other clients need the memory of this unfinished or blocked request. This \
    connection is closed, and the request was not executed. Send large requests without a pause, block on \
    fewer keys, or give the node more memory (memory_limit, client_buffer_bytes)";
/// Error reply to a client whose request has waited for memory in vain.
const STUCK: &str = "out of memory: other requests keep the memory of this node. This connection is closed, \
    and the request was not executed. Retry later, or give the node more memory (memory_limit)";
/// Memory that a connection may have without a grant, of each kind.
const FREE_BYTES: u64 = UNRESERVED_BYTES / 2;
/// A small value gets its whole buffer once one of so many parts of it has arrived.
const PROVEN_PARTS: usize = 64;
/// Read buffer of a connection with little input, in bytes: most commands fit.
const ROOM_LEAST: usize = 1024;
/// Read buffer of a connection that fills its buffer repeatedly, in bytes.
const ROOM_MOST: usize = 16 * 1024;
/// Time without traffic after which a connection frees its buffers; also the interval of that check.
const RELEASE_AFTER: Duration = Duration::from_secs(10);

/// Memory and activity of one connection.
#[derive(Debug)]
pub(crate) struct ConnectionMemory {
    limits: Arc<ClientLimits>,
    stats: Arc<Stats>,
    held: Holder,
    running: Grant,
    /// The weight of the requests that may run, which that grant covers beyond [`FREE_BYTES`].
    weight: u64,
    /// Time for which the requests that have not started have waited for memory.
    pub(crate) waited: Duration,
    /// Time of the last read or write.
    active_at: Instant,
    /// Buffer size for the next read, in bytes.
    room: usize,
    resting: bool,
    alarm: Pin<Box<Sleep>>,
}

/// That for which a connection waits, beside its input and its replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Nothing,
    /// Its client, for which it holds so many bytes.
    Client(u64),
    /// Memory, to hold so many bytes.
    Held(u64),
    /// Memory for requests of this weight.
    Weight(u64),
}

/// Consequence of a time without traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// The connection has the memory for which it has waited.
    Granted,
    /// It must be closed with this error.
    Refused(String),
    /// The connection must free its unused buffers.
    Rest,
    /// The client has reached the limit of time without input.
    TooLong,
}

impl ConnectionMemory {
    pub(crate) fn new(limits: &Arc<ClientLimits>, stats: &Arc<Stats>) -> Self {
        let now = Instant::now();
        Self {
            limits: Arc::clone(limits),
            stats: Arc::clone(stats),
            held: limits.pool.holder(),
            running: limits.pool.grant(Share::Requests),
            weight: 0,
            waited: Duration::ZERO,
            active_at: now,
            room: ROOM_LEAST,
            resting: true,
            alarm: Box::pin(sleep_until(now + RELEASE_AFTER)),
        }
    }

    /// Notes activity: `read` bytes from the client.
    pub(crate) fn note_activity(&mut self, read: usize) {
        self.active_at = Instant::now();
        self.resting = false;
        self.held.note_moved(read);
        if read >= self.room {
            self.room = (2 * self.room).min(ROOM_MOST);
        }
    }

    /// Notes bytes that the client has taken or sent while its replies were written.
    pub(crate) fn note_moved(&mut self, bytes: usize) {
        self.held.note_moved(bytes);
    }

    /// Returns the buffer size for the next read, in bytes, when `have` bytes of a request are read and
    /// `wanted` are still expected. An announced length alone takes no memory: the buffer of a large value
    /// doubles, in steps that end at its length.
    pub(crate) fn room(&self, have: usize, wanted: usize) -> usize {
        let most = (3 * have).max((PROVEN_PARTS * have).min(SMALL_BYTES as usize));
        let mut bytes = have + wanted;
        while bytes > most.max(self.room) {
            bytes = bytes.div_ceil(2);
        }
        bytes.saturating_sub(have).max(self.room)
    }

    /// Records the weight of the requests that may run.
    #[inline]
    pub(crate) fn weigh(&mut self, weight: u64) {
        self.weight = weight;
        self.running.set(weight.saturating_sub(FREE_BYTES));
    }

    /// Records the bytes that the connection holds now.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: u64) {
        self.held.set(bytes.saturating_sub(FREE_BYTES));
    }

    /// Does the same for bytes that it is about to hold, if the pool has room. Returns whether it did.
    /// `is_whole`: its unfinished request needs no more.
    #[inline]
    #[must_use]
    pub(crate) fn try_hold(&mut self, bytes: u64, is_whole: bool) -> bool {
        self.held.set_whole(is_whole);
        self.held.try_set(bytes.saturating_sub(FREE_BYTES))
    }

    /// Returns whether the connection holds more than it may without a grant.
    #[inline]
    pub(crate) fn holds_any(&self) -> bool {
        self.held.bytes() > 0
    }

    /// Returns the bytes that it holds.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes()
    }

    /// Returns the weight that the pool must grant before so much more can run. Afterwards the connection
    /// holds `rest`, and the weight covers what else it has held.
    #[inline]
    pub(crate) fn lack_of(&self, more: u64, rest: u64) -> u64 {
        let moved = self.held.bytes().saturating_sub(rest.saturating_sub(FREE_BYTES));
        self.weight + more - moved.min(more / 2)
    }

    /// Adds that weight, if the pool has room. Returns whether it did.
    #[inline]
    #[must_use]
    pub(crate) fn try_run(&mut self, more: u64, rest: u64) -> bool {
        let bytes = self.lack_of(more, rest).saturating_sub(FREE_BYTES);
        let fits = bytes <= self.running.bytes() || self.running.try_set(bytes);
        if fits {
            self.weigh(self.weight + more);
        }
        fits
    }

    /// Notes that the requests which it has held may run, so that it holds only `rest`.
    #[inline]
    pub(crate) fn hand_over(&mut self, rest: u64) {
        self.held.hand_over(rest.saturating_sub(FREE_BYTES), &mut self.running);
    }

    /// Notes that no request of the connection is unfinished.
    #[inline]
    pub(crate) fn note_complete(&mut self) {
        self.held.end_turn();
    }

    /// Lets the next read have a buffer that needs no grant.
    pub(crate) fn shrink_room(&mut self) {
        self.room = ROOM_LEAST;
    }

    /// Returns the text for a client whose request can never have so much memory of a share.
    pub(crate) fn refusal_of(&self, share: Share, needed: u64) -> Option<String> {
        let largest = self.limits.pool.largest(share);
        (needed > largest).then(|| self.cut(beyond_memory(share, needed, largest)))
    }

    /// Returns whether the connection should keep no unused buffer.
    #[inline]
    pub(crate) fn must_save(&self) -> bool {
        self.holds_any() && !self.limits.pool.do_clients_hold_little()
    }

    /// Counts a connection that is closed for its memory, and returns the text.
    fn cut(&self, text: String) -> String {
        self.stats.connection_cut(Cut::Memory);
        text
    }

    /// Waits for the end of a need, or else as [`Self::silence`] does. Cancel safe.
    pub(crate) async fn next_event(&mut self, need: Need) -> Silence {
        match need {
            Need::Nothing => self.silence().await,
            // Boxed, so that the task of each connection stays small.
            Need::Client(bytes) => Box::pin(self.wait_for_client(bytes)).await,
            Need::Held(bytes) => Box::pin(self.wait_for(Share::Clients, bytes)).await,
            Need::Weight(bytes) => Box::pin(self.wait_for(Share::Requests, bytes)).await,
        }
    }

    async fn wait_for_client(&mut self, bytes: u64) -> Silence {
        loop {
            tokio::select! {
                biased;
                () = self.held.until_needed(bytes) => return Silence::Refused(self.cut(SLOW.to_owned())),
                () = self.alarm.as_mut() => {}
            }
            if let Some(silence) = self.note_alarm() {
                return silence;
            }
        }
    }

    async fn wait_for(&mut self, share: Share, bytes: u64) -> Silence {
        let began = Instant::now();
        let bytes = bytes.saturating_sub(FREE_BYTES);
        let waited = loop {
            let waited = match share {
                Share::Clients => self.held.wait_for(bytes).await,
                _ => self.running.wait_for(bytes).await,
            };
            // Only a connection that holds much can be what the others wait for.
            if waited != Err(Shortage::Stuck) || self.held.bytes() > SMALL_BYTES {
                break waited;
            }
        };
        self.waited += began.elapsed();
        // The client has waited for the node.
        self.note_activity(0);
        match waited {
            Ok(()) => Silence::Granted,
            Err(Shortage::Stuck) => Silence::Refused(self.cut(STUCK.to_owned())),
            Err(Shortage::TooLarge(most)) => Silence::Refused(self.cut(beyond_memory(share, bytes, most))),
        }
    }

    /// Waits until a client that reads slowly must be given up, for the bytes that wait for it or because it
    /// has read nothing since a time. Cancel safe.
    pub(crate) async fn until_unread(&mut self, bytes: u64, since: Instant) {
        let cause = tokio::select! {
            biased;
            () = self.held.until_needed(bytes), if bytes > UNRESERVED_BYTES => Cut::Memory,
            () = sleep_until(since + self.limits.present_patience()) => Cut::Unread,
        };
        self.stats.connection_cut(cause);
    }

    /// Waits until a time without traffic has a consequence. Cancel safe.
    async fn silence(&mut self) -> Silence {
        loop {
            self.alarm.as_mut().await;
            if let Some(silence) = self.note_alarm() {
                return silence;
            }
        }
    }

    /// Sets the next alarm, and returns the consequence of this one.
    fn note_alarm(&mut self) -> Option<Silence> {
        let now = Instant::now();
        let silent = now.saturating_duration_since(self.active_at);
        let idle = Duration::from_secs(self.limits.idle_s.load(Ordering::Relaxed));
        if !idle.is_zero() && silent >= idle {
            self.alarm.as_mut().reset(now + RELEASE_AFTER);
            return Some(Silence::TooLong);
        }
        let left = if idle.is_zero() { RELEASE_AFTER } else { (idle - silent).min(RELEASE_AFTER) };
        self.alarm.as_mut().reset(now + left);
        if silent < RELEASE_AFTER || self.resting {
            return None;
        }
        self.resting = true;
        self.shrink_room();
        Some(Silence::Rest)
    }

    /// Counts a connection that is closed because its client sent nothing and waited for nothing.
    pub(crate) fn cut_for_silence(&self) {
        self.stats.connection_cut(Cut::Idle);
    }
}

/// Returns the error for a request that can never have so much memory of a share.
pub(crate) fn beyond_memory(share: Share, needed: u64, largest: u64) -> String {
    if share != Share::Clients {
        return Failure::beyond_memory(needed, largest).to_string();
    }
    format!(
        "out of memory: the request needs at least {} KiB while it arrives, and client_buffer_bytes allows \
         {} KiB; nothing was done; raise that setting, or send less in one command or transaction",
        needed.div_ceil(1 << 10),
        largest >> 10
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(limits: ClientLimits) -> (Arc<ClientLimits>, Arc<Stats>) {
        (Arc::new(limits), Arc::default())
    }

    #[tokio::test]
    async fn buffer_of_a_value_ends_at_its_length_and_follows_the_bytes_that_have_arrived() {
        let (limits, stats) = of(ClientLimits::default());
        let memory = ConnectionMemory::new(&limits, &stats);
        for length in [30_000, 250_000, 20_000_001, 64 << 20] {
            let mut have = ROOM_LEAST;
            while have < length {
                let bytes = have + memory.room(have, length - have);
                assert!(bytes <= (3 * have).max(SMALL_BYTES as usize), "{bytes} for {have} of {length}");
                have = bytes;
            }
            assert_eq!(have, length);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_frees_its_buffers_and_closes_after_client_idle_s() {
        let (limits, stats) = of(ClientLimits::default());
        let mut memory = ConnectionMemory::new(&limits, &stats);
        memory.note_activity(10);
        assert_eq!(memory.room(10, 1 << 30), ROOM_LEAST);
        (0..10).for_each(|_| memory.note_activity(ROOM_MOST));
        assert_eq!(memory.room(10, 1 << 30), ROOM_MOST);
        assert_eq!(memory.silence().await, Silence::Rest);
        assert_eq!(memory.room(10, 1 << 30), ROOM_LEAST);
        assert!(tokio::time::timeout(Duration::from_secs(9999), memory.silence()).await.is_err());
        limits.idle_s.store(20_000, Ordering::Relaxed);
        let began = Instant::now();
        memory.note_activity(1);
        assert_eq!(memory.silence().await, Silence::Rest);
        assert_eq!(memory.silence().await, Silence::TooLong);
        let waited = began.elapsed().as_secs();
        assert!((20_000..20_002).contains(&waited), "{waited}");
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_reads_nothing_is_given_up_after_its_patience() {
        let (limits, stats) =
            of(ClientLimits { patience: Duration::from_secs(60), ..ClientLimits::default() });
        let began = Instant::now();
        ConnectionMemory::new(&limits, &stats).until_unread(1 << 20, began).await;
        assert_eq!((began.elapsed().as_secs(), stats.snapshot().cut_for_unread), (60, 1));
    }
}
