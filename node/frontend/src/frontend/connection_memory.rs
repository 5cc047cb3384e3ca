//! Memory and time limits of one connection, the same for all front ends.
//!
//! - Memory: unfinished requests and unsent replies of all connections together stay within
//!   [`ClientLimits::buffer_bytes_max`]. A connection that would exceed it is closed, unless the connection
//!   holds at most [`SMALL_BYTES`]: small requests are served whatever other clients send. Near the
//!   memory limit of the node, that holds only up to [`TINY_BYTES`].
//! - Time: a connection is closed if its client reads no replies for [`ClientLimits::patience`], or sends
//!   nothing for [`ClientLimits::idle_s`] seconds. After [`RELEASE_AFTER`] without traffic a connection frees
//!   its unused buffers.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep_until};

use super::limits::ClientLimits;
use super::pipeline::LONG_REPLY_BYTES;
use super::stats::{Cut, Stats};

/// Error reply to a client whose connection would exceed the memory limit of all connections.
pub(super) const NO_MEMORY: &str = "out of memory: the requests and replies of all clients have reached \
    client_buffer_bytes. This connection is closed; commands without a reply may or may not have been \
    executed. Send less at once, or raise client_buffer_bytes if the node has the memory";
/// Bytes that a connection may hold as long as the node has memory.
pub(super) const SMALL_BYTES: u64 = 64 * 1024;
/// Bytes that a connection may always hold.
const TINY_BYTES: u64 = 8 * 1024;
/// Read buffer of a connection with little input, in bytes: most commands fit.
const ROOM_LEAST: usize = 1024;
/// Read buffer of a connection that fills its buffer repeatedly, in bytes.
const ROOM_MOST: usize = 16 * 1024;
/// Time without traffic after which a connection frees its buffers; also the interval of that check.
const RELEASE_AFTER: Duration = Duration::from_secs(10);

/// Memory and activity of one connection.
#[derive(Debug)]
pub(super) struct ConnectionMemory {
    limits: Arc<ClientLimits>,
    stats: Arc<Stats>,
    /// Bytes that the connection holds in memory.
    bytes: u64,
    /// Time of the last read or write.
    active_at: Instant,
    /// Buffer size for the next read, in bytes.
    room: usize,
    resting: bool,
    alarm: Pin<Box<Sleep>>,
}

/// Consequence of a time without traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// The connection must free its unused buffers.
    Rest,
    /// The client has reached the limit of time without input.
    TooLong,
}

impl ConnectionMemory {
    pub(super) fn new(limits: &Arc<ClientLimits>, stats: &Arc<Stats>) -> Self {
        let now = Instant::now();
        Self {
            limits: Arc::clone(limits),
            stats: Arc::clone(stats),
            bytes: 0,
            active_at: now,
            room: ROOM_LEAST,
            resting: true,
            alarm: Box::pin(sleep_until(now + RELEASE_AFTER)),
        }
    }

    /// Notes activity: `read` bytes from the client.
    pub(super) fn note_activity(&mut self, read: usize) {
        self.active_at = Instant::now();
        self.resting = false;
        if read >= self.room {
            self.room = (2 * self.room).min(ROOM_MOST);
        }
    }

    /// Returns the buffer size for the next read, in bytes, when `have` bytes of a request are read and
    /// `wanted` are still expected. An announced length alone never makes it larger than the bytes already
    /// read.
    pub(super) fn room(&self, have: usize, wanted: usize) -> usize {
        wanted.min(have).max(self.room)
    }

    /// Records how many bytes the connection holds in memory now. Returns whether it may keep them; if not,
    /// the caller must close the connection.
    #[must_use]
    pub(super) fn hold(&mut self, bytes: usize) -> bool {
        let (bytes, before) = (bytes as u64, self.bytes);
        self.bytes = bytes;
        let used = &self.limits.buffer_bytes;
        if bytes <= before {
            used.fetch_sub(before - bytes, Ordering::Relaxed);
            return true;
        }
        let all = used.fetch_add(bytes - before, Ordering::Relaxed) + (bytes - before);
        let may = bytes <= TINY_BYTES
            || all <= self.limits.buffer_bytes_max
            || bytes <= SMALL_BYTES && all <= self.limits.buffer_bytes_fitting.load(Ordering::Relaxed);
        if !may {
            self.stats.connection_cut(Cut::Memory);
        }
        may
    }

    /// Waits until a time without traffic has a consequence. Cancel safe.
    pub(super) async fn silence(&mut self) -> Silence {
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
    pub(super) fn cut_for_silence(&self) {
        self.stats.connection_cut(Cut::Idle);
    }

    /// Sends all parts, one after another, and flushes the stream.
    ///
    /// # Errors
    /// The connection broke, or a write made no progress within [`ClientLimits::patience`].
    pub(super) async fn send(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        parts: [&[u8]; 3],
    ) -> io::Result<()> {
        let mut parts = parts.map(IoSlice::new);
        let count = parts.iter().rposition(|part| !part.is_empty()).map_or(0, |last| last + 1);
        let mut left = &mut parts[..count];
        while !left.is_empty() {
            // A write returns when the socket is full, so the time limit holds for each step of progress.
            let taken = match &*left {
                [only] => self.in_time(stream.write(only)).await?,
                several => self.in_time(stream.write_vectored(several)).await?,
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
        self.in_time(stream.flush()).await
    }

    async fn in_time<T>(&mut self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut step = pin!(step);
        // Mostly the socket takes the replies at once, and no timer is needed.
        if let Poll::Ready(done) = futures::poll!(step.as_mut()) {
            return done;
        }
        match tokio::time::timeout(self.limits.present_patience(), step).await {
            Ok(done) => {
                self.active_at = Instant::now();
                done
            }
            Err(_) => {
                self.stats.connection_cut(Cut::Unread);
                Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read its replies"))
            }
        }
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
        memory.send(&mut here, [&[7; 50], &[7; 13], &[7]]).await.unwrap();
        reader.await.unwrap();
        let (mut here, _there) = tokio::io::duplex(16);
        let error = memory.send(&mut here, [&[7; 64], &[], &[]]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(stats.snapshot().cut_for_unread, 1);
    }

    #[tokio::test]
    async fn crowd_of_small_buffers_stops_where_the_memory_ends() {
        let (limits, stats) = of(ClientLimits { buffer_bytes_max: 1_000_000, ..ClientLimits::default() });
        let new = || ConnectionMemory::new(&limits, &stats);
        for (free, fitting) in [(0, 20), (6_000_000, 40), (u64::MAX, 100)] {
            limits.note_free_memory(free);
            let mut crowd = Vec::from_iter((0..100).map(|_| new()));
            crowd.retain_mut(|memory| memory.hold(50_000));
            assert_eq!(crowd.len(), fitting);
            assert!(new().hold(4000), "a bystander is served");
        }
    }
}
