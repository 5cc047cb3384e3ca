//! Memory and time limits of one connection, the same for all front ends.
//!
//! - Memory: a connection reserves the memory of its requests in the node's [pool](caskade_base::pool),
//!   before it reads or starts them. Without room it waits, and its socket is not read. While others wait, a
//!   connection that holds much is closed if its client stalls.
//! - The setting `client_buffer_bytes`: a connection whose buffers would take those of all connections beyond
//!   it is closed, unless it holds at most [`SMALL_BYTES`].
//! - Time: a connection is closed if its client reads no replies for [`ClientLimits::patience`], or sends
//!   nothing for [`ClientLimits::idle_s`] seconds. After [`RELEASE_AFTER`] without traffic a connection frees
//!   its unused buffers.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use caskade_base::pool::{Grant, Pool, Share, Shortage};
use caskade_kv::Failure;
use futures::future::BoxFuture;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::pipeline::LONG_REPLY_BYTES;
use crate::limits::{ClientLimits, UNRESERVED_BYTES};
use crate::stats::{Cut, Stats};

/// Error reply to a client whose connection would exceed the memory limit of all connections.
pub(crate) const NO_MEMORY: &str = "out of memory: the requests and replies of all clients have reached \
    client_buffer_bytes. This connection is closed; commands without a reply may or may not have been \
    executed. Send less at once, or raise client_buffer_bytes if the node has the memory";
/// Error reply to a client that has stalled within a request.
pub(crate) const STALLED: &str = "out of memory: other clients need the memory of this unfinished request. \
    This connection is closed, and the request was not executed. Send requests without a pause, or give the \
    node more memory (memory_limit)";
/// Bytes that a connection may always hold.
pub(crate) const SMALL_BYTES: u64 = 64 * 1024;
/// Grant from which on a client must not stall within a request while others wait.
const STALLED_BYTES_MAX: u64 = 1 << 20;
/// Time without progress after which a client has stalled, and the pause between two checks after that.
const STALL: Duration = Duration::from_secs(2);
const STALL_PAUSE: Duration = Duration::from_millis(250);
/// A value gets its whole buffer once one of so many parts of it has arrived.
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
    /// Bytes that the connection holds in memory.
    bytes: u64,
    grant: Grant,
    /// The memory of the connection and of its requests, which the grant covers beyond [`UNRESERVED_BYTES`].
    weight: u64,
    /// Time of the last read or write.
    active_at: Instant,
    /// Buffer size for the next read, in bytes.
    room: usize,
    resting: bool,
    alarm: Pin<Box<Sleep>>,
}

/// Consequence of a time without traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    /// The connection has the memory for which it has waited.
    Granted,
    /// It must be closed with this error instead.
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
            bytes: 0,
            grant: limits.pool.grant(Share::Requests),
            weight: 0,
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
        if read >= self.room {
            self.room = (2 * self.room).min(ROOM_MOST);
        }
    }

    /// Returns the buffer size for the next read, in bytes, when `have` bytes of a request are read and
    /// `wanted` are still expected. An announced length alone takes no memory.
    pub(crate) fn room(&self, have: usize, wanted: usize) -> usize {
        (if wanted / PROVEN_PARTS <= have { wanted } else { have }).max(self.room)
    }

    /// Records the weight that the connection has now.
    #[inline]
    pub(crate) fn weigh(&mut self, weight: u64) {
        self.weight = weight;
        self.grant.set(weight.saturating_sub(UNRESERVED_BYTES));
    }

    /// Records a weight that may lack requests which have their memory, and have not started yet.
    pub(crate) fn weigh_at_least(&mut self, weight: u64) {
        self.weigh(weight.max(self.weight));
    }

    /// Records a lower weight, and keeps the grant for the request that the connection has just read.
    pub(crate) fn keep_for_next(&mut self, weight: u64) {
        self.weight = weight;
    }

    /// Adds to its weight, if the pool has room. Returns whether it did.
    #[inline]
    #[must_use]
    pub(crate) fn try_add(&mut self, more: u64) -> bool {
        let bytes = (self.weight + more).saturating_sub(UNRESERVED_BYTES);
        let fits = bytes <= self.grant.bytes() || self.grant.try_set(bytes);
        self.weight += if fits { more } else { 0 };
        fits
    }

    /// Waits until so much can be added to its weight. Cancel safe.
    ///
    /// # Errors
    /// The text for the client, whose connection must be closed.
    async fn wait_for(&mut self, more: u64) -> Result<(), String> {
        loop {
            match self.grant.wait_for((self.weight + more).saturating_sub(UNRESERVED_BYTES)).await {
                Ok(()) => {
                    self.weight += more;
                    return Ok(());
                }
                // It is not what the others wait for.
                Err(Shortage::Stuck) if self.grant.bytes() < STALLED_BYTES_MAX => {}
                Err(Shortage::Stuck) => return Err(self.cut(STALLED.to_owned())),
                Err(Shortage::TooLarge(_)) => return Err(self.refusal_of(more).unwrap_or_default()),
            }
        }
    }

    /// Returns the text for a client whose request can never have so much more weight.
    pub(crate) fn refusal_of(&self, more: u64) -> Option<String> {
        let (needed, largest) = (self.weight + more, self.limits.pool.largest(Share::Requests));
        (needed > largest).then(|| self.cut(Failure::beyond_memory(needed, largest).to_string()))
    }

    /// Returns whether the connection should keep no unused buffer.
    #[inline]
    pub(crate) fn must_save(&self) -> bool {
        self.grant.bytes() > 0 && !self.limits.pool.is_calm()
    }

    /// Returns a future that ends when a silent client holds memory that others need.
    pub(crate) fn stall(&self) -> Option<BoxFuture<'static, ()>> {
        let pool = (self.grant.bytes() >= STALLED_BYTES_MAX).then(|| Arc::clone(&self.limits.pool))?;
        Some(Box::pin(async move { crowded(&pool).await }))
    }

    /// Counts a connection that is closed for its memory, and returns the text.
    pub(crate) fn cut(&self, text: String) -> String {
        self.stats.connection_cut(Cut::Memory);
        text
    }

    /// Records how many bytes the connection holds in memory now. Returns whether it may keep them; if not,
    /// the caller must close the connection.
    #[must_use]
    pub(crate) fn hold(&mut self, bytes: usize) -> bool {
        let (bytes, before) = (bytes as u64, self.bytes);
        self.bytes = bytes;
        let used = &self.limits.buffer_bytes;
        if bytes <= before {
            used.fetch_sub(before - bytes, Ordering::Relaxed);
            return true;
        }
        let all = used.fetch_add(bytes - before, Ordering::Relaxed) + (bytes - before);
        let may = bytes <= SMALL_BYTES || all <= self.limits.buffer_bytes_max;
        if !may {
            self.stats.connection_cut(Cut::Memory);
        }
        may
    }

    /// Waits for so much more weight, or else as [`Self::silence`] does. Cancel safe.
    pub(crate) async fn next_event(&mut self, lacking: u64) -> Silence {
        if lacking == 0 {
            return self.silence().await;
        }
        let waited = Box::pin(self.wait_for(lacking)).await;
        // The client has waited for the node.
        self.note_activity(0);
        waited.map_or_else(Silence::Refused, |()| Silence::Granted)
    }

    /// Waits until a time without traffic has a consequence. Cancel safe.
    pub(crate) async fn silence(&mut self) -> Silence {
        loop {
            self.alarm.as_mut().await;
            let now = Instant::now();
            let silent = now.saturating_duration_since(self.active_at);
            let idle = Duration::from_secs(self.limits.idle_s.load(Ordering::Relaxed));
            if !idle.is_zero() && silent >= idle {
                self.alarm.as_mut().reset(now + RELEASE_AFTER);
                return Silence::TooLong;
            }
            let left = if idle.is_zero() { RELEASE_AFTER } else { (idle - silent).min(RELEASE_AFTER) };
            self.alarm.as_mut().reset(now + left);
            if silent >= RELEASE_AFTER && !self.resting {
                self.resting = true;
                self.room = ROOM_LEAST;
                return Silence::Rest;
            }
        }
    }

    /// Counts a connection that is closed because its client sent nothing and waited for nothing.
    pub(crate) fn cut_for_silence(&self) {
        self.stats.connection_cut(Cut::Idle);
    }

    /// Sends all parts, one after another, and flushes the stream.
    ///
    /// # Errors
    /// The connection broke, or a write made no progress within [`ClientLimits::patience`], or within
    /// [`STALL`] while others need the memory. `has_more`: further replies wait behind these.
    pub(crate) async fn send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        parts: [&[u8]; 3],
        has_more: bool,
    ) -> io::Result<()> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let holds_much = has_more || bytes.max(self.weight) > SMALL_BYTES;
        let mut parts = parts.map(IoSlice::new);
        let count = parts.iter().rposition(|part| !part.is_empty()).map_or(0, |last| last + 1);
        let mut left = &mut parts[..count];
        while !left.is_empty() {
            // A write returns when the socket is full, so the time limit holds for each step of progress.
            let taken = match &*left {
                [only] => self.in_time(stream.write(only), holds_much).await?,
                several => self.in_time(stream.write_vectored(several), holds_much).await?,
            };
            if taken == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut left, taken);
            if left.iter().any(|part| part.len() > LONG_REPLY_BYTES) {
                // A client that reads quickly would keep the thread.
                tokio::task::yield_now().await;
            }
        }
        self.in_time(stream.flush(), holds_much).await
    }

    async fn in_time<T>(
        &mut self,
        step: impl Future<Output = io::Result<T>>,
        holds_much: bool,
    ) -> io::Result<T> {
        let mut step = pin!(step);
        // Mostly the socket takes the replies at once, and no timer is needed.
        if let Poll::Ready(done) = futures::poll!(step.as_mut()) {
            return done;
        }
        let cause = tokio::select! {
            biased;
            done = step => {
                self.active_at = Instant::now();
                return done;
            }
            () = sleep(self.limits.present_patience()) => Cut::Unread,
            () = crowded(&self.limits.pool), if holds_much => Cut::Memory,
        };
        self.stats.connection_cut(cause);
        Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read its replies"))
    }
}

/// Waits for [`STALL`], and then until others need memory.
async fn crowded(pool: &Pool) {
    sleep(STALL).await;
    while !pool.is_crowded() {
        sleep(STALL_PAUSE).await;
    }
}

impl Drop for ConnectionMemory {
    fn drop(&mut self) {
        self.limits.buffer_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(limits: ClientLimits) -> (Arc<ClientLimits>, Arc<Stats>) {
        (Arc::new(limits), Arc::default())
    }

    #[tokio::test]
    async fn large_buffers_are_rejected_over_the_bound_and_small_ones_never() {
        let (limits, stats) = of(ClientLimits { buffer_bytes_max: 1 << 20, ..ClientLimits::default() });
        let new = || ConnectionMemory::new(&limits, &stats);
        let (mut large, mut other, mut small) = (new(), new(), new());
        assert!(large.hold(1 << 20) && small.hold(1000));
        assert!(!other.hold(100_000), "there is no room for another large one");
        assert_eq!(stats.snapshot().cut_for_memory, 1);
        assert!(other.hold(0) && small.hold(2000));
        assert_eq!(limits.buffer_bytes(), (1 << 20) + 2000);
        drop(large);
        assert!(other.hold(1_000_000));
        drop((other, small));
        assert_eq!(limits.buffer_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_frees_its_buffers_and_closes_after_client_idle_s() {
        let (limits, stats) = of(ClientLimits::default());
        let mut memory = ConnectionMemory::new(&limits, &stats);
        memory.note_activity(10);
        assert_eq!(memory.room(100_000, 1 << 30), 100_000);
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
    async fn client_that_reads_nothing_is_given_up_and_a_slow_one_is_not() {
        let (limits, stats) =
            of(ClientLimits { patience: Duration::from_secs(60), ..ClientLimits::default() });
        let mut memory = ConnectionMemory::new(&limits, &stats);
        let (mut here, mut there) = tokio::io::duplex(16);
        let reader = tokio::spawn(async move {
            let mut taken = [0; 16];
            for _ in 0..4 {
                tokio::time::sleep(Duration::from_secs(50)).await;
                tokio::io::AsyncReadExt::read_exact(&mut there, &mut taken).await.unwrap();
            }
        });
        memory.send(&mut here, [&[7; 50], &[7; 13], &[7]], false).await.unwrap();
        reader.await.unwrap();
        let (mut here, _there) = tokio::io::duplex(16);
        let error = memory.send(&mut here, [&[7; 64], &[], &[]], false).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(stats.snapshot().cut_for_unread, 1);
    }
}
