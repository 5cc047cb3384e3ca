//! A client's TCP connection to a node. The seed fragments and delays its bytes.
//!
//! As with TCP, the node's first write to a closed connection succeeds, and a reset follows. Bytes that a
//! node has written arrive although it dies.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use caskade_frontend::clients::departure::{Probe, Side};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// Time that bytes travel at least.
const LATENCY: Duration = Duration::from_millis(1);

/// One direction of a connection.
#[derive(Default)]
struct Way {
    /// Bytes with the time of their arrival.
    segments: VecDeque<(Instant, Bytes)>,
    /// Time at which the end arrives.
    end: Option<Instant>,
    reader: Option<Waker>,
}

impl Way {
    fn next_arrival(&mut self) -> Instant {
        self.reader.take().into_iter().for_each(Waker::wake);
        let earliest = Instant::now() + LATENCY;
        self.segments.back().map_or(earliest, |(last, _)| earliest.max(*last))
    }

    fn close(&mut self) {
        self.end = self.end.or(Some(self.next_arrival()));
    }
}

struct State {
    rng: StdRng,
    /// The ways from the client, and from the node.
    ways: [Way; 2],
    /// Time from which the node's machine can know that the client reads no more.
    left: Option<Instant>,
    /// Time at which the reset arrives there.
    reset: Option<Instant>,
    /// Whether the client's buffer is full for good.
    is_stalled: bool,
    /// Bytes that the client may leave unread before the node's writes wait, and the task that does.
    window: Option<(usize, Option<Waker>)>,
    /// Whether bytes are neither fragmented nor delayed.
    is_steady: bool,
    /// Address of the client, if it is not on the node's machine.
    host: Option<IpAddr>,
    is_of_sentinel: bool,
}

/// One end of a connection.
pub(crate) struct Socket {
    state: Arc<Mutex<State>>,
    is_of_node: bool,
    timer: Pin<Box<Sleep>>,
}

fn has_come(time: Option<Instant>) -> bool {
    time.is_some_and(|time| time <= Instant::now())
}

impl Socket {
    /// Creates the ends of the client and of the node.
    pub(crate) fn pair(seed: u64) -> [Self; 2] {
        let (rng, ways) = (StdRng::seed_from_u64(seed), Default::default());
        let state = Arc::new(Mutex::new(State {
            rng,
            ways,
            left: None,
            reset: None,
            is_stalled: false,
            window: None,
            is_steady: false,
            host: None,
            is_of_sentinel: false,
        }));
        [false, true].map(|is_of_node| Self {
            state: state.clone(),
            is_of_node,
            timer: Box::pin(sleep(LATENCY)),
        })
    }

    /// Sends the first of these bytes, and returns their number.
    pub(crate) fn send_some(&self, bytes: &[u8]) -> usize {
        let State { rng, ways, is_steady, .. } = &mut *self.state.lock();
        let is_split = !*is_steady && bytes.len() > 1 && rng.random_ratio(1, 6);
        let count = if is_split { rng.random_range(1..bytes.len()) } else { bytes.len() };
        let delay = Duration::from_millis(if !*is_steady && rng.random_ratio(1, 4) {
            rng.random_range(1..8)
        } else {
            0
        });
        let way = &mut ways[usize::from(self.is_of_node)];
        if way.end.is_some() && !self.is_of_node {
            return bytes.len();
        }
        let segment = (way.next_arrival() + delay, Bytes::copy_from_slice(&bytes[..count]));
        tracing::trace!(self.is_of_node, bytes = ?segment.1);
        way.segments.push_back(segment);
        count
    }

    /// Lets each write arrive whole, and as early as possible.
    pub(crate) fn steady(&self) {
        self.state.lock().is_steady = true;
    }

    /// Sets the address of the client. Call it before the node accepts the connection.
    pub(crate) fn set_host(&self, host: IpAddr) {
        self.state.lock().host = Some(host);
    }

    /// Lets a new connection reach the port that is only a sentinel.
    pub(crate) fn lead_to_sentinel(&self) {
        self.state.lock().is_of_sentinel = true;
    }

    /// Ends what this side sends.
    pub(crate) fn half_close(&self) {
        self.state.lock().ways[usize::from(self.is_of_node)].close();
    }

    /// Closes the client's side. Reads still return what the node writes before it can know that.
    pub(crate) fn leave(&self) {
        self.half_close();
        let State { ways: [sent, received], left, window, .. } = &mut *self.state.lock();
        window.take().and_then(|(_, writer)| writer).into_iter().for_each(Waker::wake);
        *left = left.or(Some(sent.next_arrival()));
        received.end = *left;
    }

    /// Lets the writes of the node wait while the client has so many unread bytes.
    pub(crate) fn limit_unread(&self, bytes: usize) {
        self.state.lock().window = Some((bytes, None));
    }

    /// Lets no write of the node succeed any more.
    pub(crate) fn stall(&self) {
        self.state.lock().is_stalled = true;
    }
}

impl Probe for Socket {
    fn peer(&self) -> Option<SocketAddr> {
        self.state.lock().host.map(|host| SocketAddr::new(host, 0))
    }

    fn is_of_sentinel(&self) -> bool {
        self.state.lock().is_of_sentinel
    }

    fn has_unread(&self) -> bool {
        has_come(self.state.lock().ways[0].segments.front().map(|(due, _)| *due))
    }

    fn unread_bytes(&self) -> usize {
        let state = self.state.lock();
        state.ways[0].segments.iter().filter(|(due, _)| has_come(Some(*due))).map(|it| it.1.len()).sum()
    }

    fn side(&self) -> Side {
        let state = self.state.lock();
        match (has_come(state.reset), has_come(state.ways[0].end)) {
            (true, _) => Side::Reset,
            (false, true) => Side::Closed,
            (false, false) => Side::Open,
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { state, is_of_node, timer } = self.get_mut();
        let State { ways, window, .. } = &mut *state.lock();
        let way = &mut ways[usize::from(!*is_of_node)];
        way.reader = Some(cx.waker().clone());
        let Some(due) = way.segments.front().map(|(due, _)| *due).or(way.end) else { return Poll::Pending };
        if due > Instant::now() {
            timer.as_mut().reset(due);
            ready!(timer.as_mut().poll(cx));
        }
        if let Some((_, bytes)) = way.segments.front_mut() {
            to.put_slice(&bytes.split_to(bytes.len().min(to.remaining())));
            if bytes.is_empty() {
                way.segments.pop_front();
            }
            let writer = window.as_mut().filter(|_| !*is_of_node).and_then(|(_, writer)| writer.take());
            writer.into_iter().for_each(Waker::wake);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, mut bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.state.lock();
        if state.is_stalled {
            return Poll::Pending;
        }
        if has_come(state.reset) {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if has_come(state.left) {
            state.reset.get_or_insert(Instant::now() + 2 * LATENCY);
            return Poll::Ready(Ok(bytes.len()));
        }
        if let State { ways: [_, received], window: Some((most, writer)), .. } = &mut *state {
            let room = *most - received.segments.iter().map(|(_, unread)| unread.len()).sum::<usize>();
            if room == 0 {
                *writer = Some(cx.waker().clone());
                return Poll::Pending;
            }
            bytes = &bytes[..room.min(bytes.len())];
        }
        drop(state);
        Poll::Ready(Ok(if bytes.is_empty() { 0 } else { self.send_some(bytes) }))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.half_close();
        Poll::Ready(Ok(()))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.is_of_node { self.half_close() } else { self.leave() }
    }
}
