//! A client's stream that keeps reading while the client takes no replies.
//!
//! Many clients send a whole pipeline before they read. If the node stopped reading because its output is
//! full, each side would wait for the other. So while a write stalls, the stream puts the input aside.
//!
//! Invariants: input keeps its order, and counts in the clients' part of the pool. At its limit a
//! client that reads slowly only waits. One that reads nothing loses its further input, and the next read
//! fails with [`io::ErrorKind::OutOfMemory`]. The stream then discards input, so that the client can finish
//! sending and read the error: a socket that closes with unread input resets the connection.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use caskade_base::pool::{Grant, Pool, SMALL_BYTES, Share};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, timeout_at};

use crate::limits::ClientLimits;
use crate::stats::{Cut, Stats};

/// Time without progress of a write after which input is put aside. A client that reads while it sends is
/// slowed by TCP instead, which costs no memory.
const STALL: Duration = Duration::from_millis(100);
/// Time without progress of a write after which a client at the limit of memory is given up.
const STALL_MAX: Duration = Duration::from_secs(2);
/// Longest time for which input is discarded. Then the connection is closed.
const DISCARD_MAX: Duration = Duration::from_secs(5);
/// Bytes of one read.
const CHUNK_BYTES: usize = 16 * 1024;
/// Memory of a chunk beside its bytes.
const OVERHEAD_BYTES: u64 = 96;

/// A stream, and the input that was put aside.
pub(crate) struct ReadAhead<S> {
    pub(crate) stream: S,
    stats: Arc<Stats>,
    /// Whether input may be put aside: a client that has not logged in gets no memory for it.
    pub(crate) is_allowed: bool,
    chunks: VecDeque<Bytes>,
    /// Memory of the chunks.
    grant: Grant,
    /// Whether the newest chunk exceeded the limit of memory, and no input was taken since.
    is_full: bool,
    /// Result of the read behind the chunks, if the input ends there.
    end: Option<io::Result<()>>,
    /// Begin of the present stall, and the timer of its next consequence.
    stall: Option<(Instant, Pin<Box<Sleep>>)>,
    /// End of the time in which input is discarded; `None` while input is kept.
    discards_until: Option<Instant>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ReadAhead<S> {
    pub(crate) fn new(stream: S, limits: &Arc<ClientLimits>, stats: &Arc<Stats>) -> Self {
        Self {
            stream,
            stats: Arc::clone(stats),
            is_allowed: false,
            chunks: VecDeque::new(),
            grant: limits.pool.grant(Share::Clients),
            is_full: false,
            end: None,
            stall: None,
            discards_until: None,
        }
    }

    /// Returns the bytes of memory that the input takes which was put aside.
    pub(crate) fn bytes(&self) -> usize {
        self.grant.bytes() as usize
    }

    pub(crate) fn pool(&self) -> &Pool {
        self.grant.pool()
    }

    /// Drops the input that was put aside, and all further input. Returns the time at which that ends.
    pub(crate) fn discard(&mut self) -> Instant {
        self.chunks = VecDeque::new();
        self.grant.set(0);
        *self.discards_until.get_or_insert_with(|| Instant::now() + DISCARD_MAX)
    }

    /// Waits, if input is being discarded, until the client closes the connection or that time ends.
    pub(crate) async fn linger(&mut self) {
        if let Some(until) = self.discards_until {
            drop(timeout_at(until, poll_fn(|cx| self.poll_discard(cx))).await);
        }
    }

    /// Reads once, and passes the bytes to `take`. Returns `false` at the end of the input.
    fn poll_chunk(&mut self, cx: &mut Context<'_>, take: impl FnOnce(&mut Self, &[u8])) -> Poll<bool> {
        if self.end.is_none() {
            let mut room = [0; CHUNK_BYTES];
            let mut chunk = ReadBuf::new(&mut room);
            match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut chunk)) {
                Ok(()) if !chunk.filled().is_empty() => take(self, chunk.filled()),
                end => self.end = Some(end),
            }
        }
        Poll::Ready(self.end.is_none())
    }

    /// Discards input until it ends.
    ///
    /// # Errors
    /// Input still arrives after [`DISCARD_MAX`].
    fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while ready!(self.poll_chunk(cx, |_, _| ())) {
            if self.discards_until.is_some_and(|until| Instant::now() >= until) {
                let text = "the client keeps sending, and does not read its replies";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Keeps a chunk. It is read before the limit is checked, so that a client which sends nothing is never
    /// given up for the memory of others.
    fn put_aside(&mut self, chunk: &[u8]) {
        self.grant.set(self.grant.bytes() + chunk.len() as u64 + OVERHEAD_BYTES);
        self.is_full = !self.pool().may_clients_grow() && self.grant.bytes() > SMALL_BYTES;
        self.chunks.push_back(Bytes::copy_from_slice(chunk));
    }

    /// Waits until the present stall has lasted for this time.
    fn poll_stall(&mut self, cx: &mut Context<'_>, time: Duration) -> Poll<()> {
        let (since, timer) = self.stall.get_or_insert_with(|| (Instant::now(), Box::pin(sleep(time))));
        if timer.deadline() != *since + time {
            timer.as_mut().reset(*since + time);
        }
        timer.as_mut().poll(cx)
    }

    /// Reads while a write waits, until the input ends.
    fn poll_ahead(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.discards_until.is_none() {
            if self.is_full {
                ready!(self.poll_stall(cx, STALL_MAX));
                self.stats.connection_cut(Cut::Memory);
                self.discard();
                break;
            }
            ready!(self.poll_stall(cx, STALL));
            if !self.is_allowed || !ready!(self.poll_chunk(cx, Self::put_aside)) {
                return Poll::Ready(Ok(()));
            }
        }
        self.poll_discard(cx)
    }

    /// Returns the result of a step of writing. While that step is pending, reads requests ahead.
    fn after<T>(&mut self, cx: &mut Context<'_>, step: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if step.is_ready() {
            self.stall = None;
            return step;
        }
        ready!(self.poll_ahead(cx))?;
        Poll::Pending
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.discards_until.is_some() {
            return Poll::Ready(Err(io::ErrorKind::OutOfMemory.into()));
        }
        let Some(chunk) = this.chunks.front_mut() else {
            return match this.end.take() {
                Some(end) => Poll::Ready(end),
                None => Pin::new(&mut this.stream).poll_read(cx, to),
            };
        };
        // As a read of a socket does, this lets the other connections of the thread run.
        ready!(tokio::task::coop::poll_proceed(cx)).made_progress();
        let taken = chunk.split_to(chunk.len().min(to.remaining()));
        to.put_slice(&taken);
        let mut freed = taken.len() as u64;
        if chunk.is_empty() {
            this.chunks.pop_front();
            freed += OVERHEAD_BYTES;
        }
        if this.chunks.is_empty() {
            this.chunks = VecDeque::new();
        }
        this.is_full = false;
        this.grant.set(this.grant.bytes() - freed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let step = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.after(cx, step)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let step = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.after(cx, step)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let step = Pin::new(&mut self.stream).poll_flush(cx);
        self.after(cx, step)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
    use tokio::time::timeout;

    use super::*;

    const LIMIT: usize = 1 << 20;
    const REPLIES: [u8; 4096] = [7; 4096];

    fn connect() -> (ReadAhead<DuplexStream>, DuplexStream) {
        let limits = Arc::new(ClientLimits::default());
        limits.pool.limit_clients(LIMIT as u64);
        let (here, client) = tokio::io::duplex(1024);
        let mut node = ReadAhead::new(here, &limits, &Arc::default());
        node.is_allowed = true;
        (node, client)
    }

    fn requests(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| (at % 251) as u8).collect()
    }

    async fn send_then_read(mut client: DuplexStream, bytes: usize) {
        client.write_all(&requests(bytes)).await.unwrap();
        client.read_exact(&mut REPLIES.clone()).await.unwrap();
    }

    async fn assert_input(node: &mut ReadAhead<DuplexStream>, bytes: usize) {
        let mut input = Vec::new();
        node.read_to_end(&mut input).await.unwrap();
        assert!(input == requests(bytes));
        assert_eq!((node.bytes(), node.pool().granted_to(Share::Clients)), (0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn input_waits_in_order_and_is_counted_while_the_client_reads_nothing() {
        let (mut node, client) = connect();
        tokio::spawn(send_then_read(client, LIMIT / 2));
        node.write_all(&REPLIES).await.unwrap();
        assert!(node.pool().granted_to(Share::Clients) > LIMIT as u64 / 2 - 1024);
        assert_input(&mut node, LIMIT / 2).await;
    }

    #[tokio::test(start_paused = true)]
    async fn input_beyond_the_limit_is_discarded_and_the_replies_arrive() {
        let (mut node, client) = connect();
        let client = tokio::spawn(send_then_read(client, 3 * LIMIT));
        node.write_all(&REPLIES).await.unwrap();
        client.await.unwrap();
        assert_eq!(node.read_u8().await.unwrap_err().kind(), io::ErrorKind::OutOfMemory);
        assert_eq!((node.pool().granted_to(Share::Clients), node.stats.snapshot().cut_for_memory), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_reader_waits_at_the_limit_and_loses_nothing() {
        let (mut node, client) = connect();
        let (mut reader, mut writer) = tokio::io::split(client);
        tokio::spawn(async move { writer.write_all(&requests(3 * LIMIT)).await.unwrap() });
        tokio::spawn(async move {
            for _ in 0..4 {
                sleep(STALL_MAX / 2).await;
                reader.read_exact(&mut [0; 1024]).await.unwrap();
            }
        });
        node.write_all(&REPLIES).await.unwrap();
        assert!((LIMIT..LIMIT + 2 * CHUNK_BYTES).contains(&node.bytes()), "{}", node.bytes());
        assert_input(&mut node, 3 * LIMIT).await;
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_never_stops_sending_is_given_up() {
        let (mut node, mut client) = connect();
        tokio::spawn(async move {
            while client.write_all(&requests(LIMIT / 4)).await.is_ok() {
                sleep(STALL).await;
            }
        });
        assert_eq!(node.write_all(&REPLIES).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test(start_paused = true)]
    async fn client_that_has_not_logged_in_gets_no_memory() {
        let (mut node, client) = connect();
        node.is_allowed = false;
        tokio::spawn(send_then_read(client, LIMIT / 2));
        assert!(timeout(10 * STALL_MAX, node.write_all(&REPLIES)).await.is_err());
        assert_eq!(node.pool().granted_to(Share::Clients), 0);
    }
}
