//! Reads all ready sockets of a client thread, and writes their replies, with one call of io_uring.
//!
//! The runtime still reports which sockets are ready, and no transfer of a batch waits. Long input, and
//! output that a socket does not take at once, go the ordinary way. Invariants: a socket has at most one
//! batched read that its connection has not taken; a socket, its connection and [`run`] share one thread.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};

use bytes::Bytes;
use caskade_engine::uring::{self, Transfer};
use parking_lot::Mutex;
use tokio::io::{Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::arrival;

/// Bytes of one batched read.
const READ_BYTES: usize = 4 << 10;
/// Upper bound of the sockets of one system call.
const SOCKETS_MAX: usize = 64;

thread_local! {
    /// The queue of this thread, if it batches.
    static QUEUE: RefCell<Option<Arc<Queue>>> = const { RefCell::new(None) };
}

/// The transfers that wait for the next batch: for each socket at most one of each kind.
#[derive(Default)]
struct Queue {
    steps: Mutex<Vec<(Arc<Socket>, Step)>>,
    due: Notify,
}

enum Step {
    /// `was_awaited`: the connection has waited for this input, not the input for the connection.
    Receive {
        was_awaited: bool,
    },
    Send(Vec<u8>),
}

/// A socket whose transfers are batched.
pub(crate) struct Socket {
    pub(crate) stream: TcpStream,
    state: Mutex<State>,
    /// Not a strong reference: the queue holds sockets.
    queue: Weak<Queue>,
    /// Queues a read when the socket becomes ready, so that its connection runs only once it has the input.
    on_ready: Waker,
}

#[derive(Default)]
struct State {
    is_read_queued: bool,
    /// Result of a read; no bytes: the input has ended.
    input: Option<io::Result<Bytes>>,
    /// Whether the last read filled its room, so that more is likely to wait.
    has_more: bool,
    /// The output that a write has left.
    unsent: Option<Vec<u8>>,
    task: Option<Waker>,
}

impl State {
    fn wake_later(&mut self, cx: &Context<'_>) {
        self.task.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
    }
}

/// Not a strong reference: the socket keeps its waker.
struct OnReady(Weak<Socket>);

impl Wake for OnReady {
    fn wake(self: Arc<Self>) {
        if let Some(socket) = self.0.upgrade() {
            socket.queue_read(true);
        }
    }
}

impl Socket {
    /// Adds a stream to the batches of this thread.
    ///
    /// # Errors
    /// This thread has none: the stream is returned.
    pub(crate) fn new(stream: TcpStream) -> Result<Arc<Self>, TcpStream> {
        let Some(queue) = QUEUE.with_borrow(|queue| queue.as_ref().map(Arc::downgrade)) else {
            return Err(stream);
        };
        Ok(Arc::new_cyclic(|socket| {
            let on_ready = Arc::new(OnReady(Weak::clone(socket))).into();
            Self { stream, state: Mutex::default(), queue, on_ready }
        }))
    }

    /// Reads like [`tokio::io::AsyncRead::poll_read`].
    pub(crate) fn poll_read(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if let Some(mut input) = state.input.take().transpose()? {
            let count = input.len().min(to.remaining());
            to.put_slice(&input[..count]);
            state.input = (count < input.len()).then(|| Ok(input.split_off(count)));
            return Poll::Ready(Ok(()));
        }
        if state.has_more {
            // Also lets the other connections of the thread run, when this one has used its share.
            ready!(self.stream.poll_read_ready(cx))?;
            let room = to.remaining();
            let read = self.stream.try_read_buf(to);
            state.has_more = read.as_ref().is_ok_and(|count| *count == room);
            if !would_block(&read) {
                return Poll::Ready(read.map(drop));
            }
        }
        state.wake_later(cx);
        drop(state);
        ready!(self.stream.poll_read_ready(&mut Context::from_waker(&self.on_ready)))?;
        Arc::clone(self).queue_read(false);
        Poll::Pending
    }

    /// Returns whether a batch has read input that the connection has not taken.
    pub(crate) fn has_input(&self) -> bool {
        matches!(&self.state.lock().input, Some(Ok(input)) if !input.is_empty())
    }

    /// Writes as much as the socket takes at once, after the connections that are ready now have run.
    /// Returns the rest, whose write meets any error again. Not cancel safe.
    pub(crate) async fn send(self: &Arc<Self>, output: Vec<u8>) -> Vec<u8> {
        Arc::clone(self).push(Step::Send(output));
        let unsent = poll_fn(|cx| {
            let mut state = self.state.lock();
            state.wake_later(cx);
            state.unsent.take().map_or(Poll::Pending, Poll::Ready)
        });
        unsent.await
    }

    fn queue_read(self: Arc<Self>, was_awaited: bool) {
        let mut state = self.state.lock();
        if state.input.is_none() && !std::mem::replace(&mut state.is_read_queued, true) {
            drop(state);
            self.push(Step::Receive { was_awaited });
        }
    }

    fn push(self: Arc<Self>, step: Step) {
        let Some(queue) = self.queue.upgrade() else { return };
        let mut steps = queue.steps.lock();
        steps.push((self, step));
        if steps.len() == 1 {
            queue.due.notify_one();
        }
    }

    /// Gives the result of a transfer to the connection.
    fn finish(&self, step: &mut Step, room: &[u8], result: io::Result<usize>) {
        let mut state = self.state.lock();
        if let Step::Send(output) = step {
            output.drain(..result.unwrap_or(0));
            state.unsent = Some(std::mem::take(output));
        } else {
            (state.is_read_queued, state.has_more) = (false, matches!(result, Ok(READ_BYTES)));
            if would_block(&result) || matches!(result, Ok(1..READ_BYTES)) {
                // The socket is drained. The runtime has not looked since the read, so no event is lost.
                let _ = self.stream.try_io(Interest::READABLE, || Err::<(), _>(ErrorKind::WouldBlock.into()));
            }
            if !would_block(&result) {
                state.input = Some(result.map(|count| Bytes::copy_from_slice(&room[..count])));
            }
        }
        state.task.iter().for_each(Waker::wake_by_ref);
    }
}

fn would_block(result: &io::Result<usize>) -> bool {
    result.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Performs the batches of this thread, or nothing where io_uring is unavailable. Never returns.
pub(crate) async fn run() {
    if let Err(reason) = uring::check() {
        tracing::info!(reason, "io_uring is unavailable: this thread makes a system call for each transfer");
        return std::future::pending().await;
    }
    let (queue, mut steps) = (Arc::<Queue>::default(), Vec::new());
    let mut rooms = vec![[0; READ_BYTES]; SOCKETS_MAX];
    QUEUE.set(Some(Arc::clone(&queue)));
    loop {
        queue.due.notified().await;
        std::mem::swap(&mut steps, &mut *queue.steps.lock());
        let is_awaited = |(_, step): &&(_, Step)| matches!(step, Step::Receive { was_awaited: true });
        if let Some((oldest, _)) = steps.iter().find(is_awaited) {
            arrival::sample(&oldest.stream);
        }
        steps.chunks_mut(SOCKETS_MAX).for_each(|steps| perform(steps, &mut rooms));
        steps.clear();
    }
}

fn perform(steps: &mut [(Arc<Socket>, Step)], rooms: &mut [[u8; READ_BYTES]]) {
    let transfers = steps.iter().zip(&mut *rooms).map(|((socket, step), room)| match step {
        Step::Receive { .. } => Transfer::Receive(socket.stream.as_fd(), room),
        Step::Send(output) => Transfer::Send(socket.stream.as_fd(), output),
    });
    let results = uring::perform(&mut Vec::from_iter(transfers)).unwrap_or_default();
    for (((socket, step), room), result) in steps.iter_mut().zip(rooms).zip(results) {
        socket.finish(step, room, result);
    }
}
