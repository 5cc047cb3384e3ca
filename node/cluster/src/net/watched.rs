//! Ends a connection that has gone silent: reports the bytes of its substreams to a [`Silence`], and fails
//! the multiplexer when that decides so. The swarm then drops the connection, and the links dial again.
//!
//! A peer writes to a substream that this node opened only in answer: to a ping, to a call, or to the
//! opening. The failures of libp2p's ping decide nothing: it hides the first one, and its time-out would also
//! close a connection that is only busy.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::{AsyncRead, AsyncWrite};
use libp2p::PeerId;
use libp2p::core::StreamMuxer;
use libp2p::core::muxing::{StreamMuxerEvent, StreamMuxerExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use super::silence::Silence;

/// Maximum number of substreams of one connection: four links and gossip in each direction, pings, and a
/// reserve for reopened ones. More end the connection.
const SUBSTREAMS_MAX: usize = 64;

/// A multiplexer that fails when its connection is silent, or has too many substreams.
pub(super) struct Watched<M> {
    muxer: M,
    peer: PeerId,
    silence: Arc<Mutex<Silence>>,
    /// Origin of the times that `silence` receives.
    opened: Instant,
    checks: Interval,
}

impl<M> Watched<M> {
    /// Wraps the multiplexer of a new connection. Must be called inside a tokio runtime.
    pub(super) fn new(peer: PeerId, muxer: M) -> Self {
        let mut checks = tokio::time::interval(Duration::from_millis(Silence::CHECK_INTERVAL_MS));
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { muxer, peer, silence: Arc::new(Mutex::new(Silence::new(0))), opened: Instant::now(), checks }
    }

    fn watch<S>(&self, stream: S, is_own: bool) -> io::Result<WatchedStream<S>> {
        // Each substream holds a clone.
        if Arc::strong_count(&self.silence) > SUBSTREAMS_MAX {
            return Err(io::Error::other("the connection has too many substreams"));
        }
        Ok(WatchedStream { stream, is_own, silence: Arc::clone(&self.silence) })
    }

    /// Makes the checks that are due; fails if the connection is silent.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.checks.poll_tick(cx).is_ready() {
            let now_ms = self.opened.elapsed().as_millis() as u64;
            if self.silence.lock().check(now_ms) {
                tracing::warn!(
                    peer = %self.peer,
                    silent_ms = Silence::SILENCE_MS_MAX,
                    "closed a connection on which the peer did not answer; the next call opens another"
                );
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the peer did not answer"));
            }
        }
        Ok(())
    }
}

impl<M> StreamMuxer for Watched<M>
where
    M: StreamMuxer + Unpin,
    M::Substream: Unpin,
    M::Error: Send + Sync + 'static,
{
    type Substream = WatchedStream<M::Substream>;
    type Error = io::Error;

    fn poll_inbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Self::Substream>> {
        let stream = ready!(self.muxer.poll_inbound_unpin(cx)).map_err(io::Error::other)?;
        Poll::Ready(self.watch(stream, false))
    }

    fn poll_outbound(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<Self::Substream>> {
        let stream = ready!(self.muxer.poll_outbound_unpin(cx)).map_err(io::Error::other)?;
        Poll::Ready(self.watch(stream, true))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.muxer.poll_close_unpin(cx).map_err(io::Error::other)
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<StreamMuxerEvent>> {
        self.check(cx)?;
        self.muxer.poll_unpin(cx).map_err(io::Error::other)
    }
}

/// A substream that reports the bytes read from it.
pub(super) struct WatchedStream<S> {
    stream: S,
    /// Whether this node opened the substream.
    is_own: bool,
    silence: Arc<Mutex<Silence>>,
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let bytes = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if self.is_own && bytes > 0 {
            self.silence.lock().on_answer();
        } else {
            self.silence.lock().on_received(bytes);
        }
        Poll::Ready(Ok(bytes))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}
