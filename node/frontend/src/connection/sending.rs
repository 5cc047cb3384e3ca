//! Writes the output of a connection, and waits for a client that reads slowly.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caskade_base::machine::FULL_SOCKET_BYTES;
use futures::FutureExt as _;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};

use super::Connection;
use super::pipeline::LONG_REPLY_BYTES;
use super::protocol::ClientProtocol;
use crate::bugs::FrontEndBug;

/// Upper bound of the output that waits for a batch. A longer one gains nothing, and delays the others.
const BATCHED_BYTES_MAX: usize = 32 << 10;
/// Pause after which a connection whose client does not read counts its memory again. It doubles up to the
/// second one.
const COUNT_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];

impl<P: ClientProtocol, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<P, S> {
    pub(super) async fn write_output(&mut self) -> io::Result<()> {
        let answered = self.pipeline.record_answered();
        let len = self.pipeline.output_len();
        if len == 0 {
            return Ok(());
        }
        if self.is_broken {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let _writing = (!self.pipeline.is_empty()).then(|| self.intake.begin_writing());
        let batched = self.batched.as_ref().filter(|_| len <= BATCHED_BYTES_MAX);
        if len > BATCHED_BYTES_MAX {
            self.memory.hold(self.held_bytes());
            self.threads.turn_of_long_output().await;
        } else if answered > 1 && batched.is_none() {
            // A write to a client that sleeps costs as much as several commands. So the pipelines that are
            // ready run first, and their replies leave in a row, while the client stays awake.
            after_ready_tasks().await;
        }
        self.pipeline.tally.bytes_out += len as u64;
        self.pipeline.hand_over_counts();
        if let Some(socket) = batched {
            self.pipeline.output = socket.send(std::mem::take(&mut self.pipeline.output)).await;
        }
        if self.pipeline.output_len() > 0 {
            self.stream.is_allowed = self.protocol.is_admitted();
            self.send_rest().await?;
        }
        self.intake.note_taken(len);
        self.pipeline.clear_output();
        Ok(())
    }

    /// Sends all parts of the output, and flushes the stream.
    async fn send_rest(&mut self) -> io::Result<()> {
        let mut sent = 0;
        loop {
            // Mostly the socket takes the replies at once, and no timer is needed.
            let step = poll_fn(|cx| {
                Poll::Ready(poll_send(&mut self.stream, self.pipeline.output_parts().0, sent, cx))
            });
            let taken = match step.await {
                Poll::Ready(taken) => taken?,
                Poll::Pending => Box::pin(self.wait_for_reader(sent)).await?,
            };
            if taken == 0 {
                return Ok(());
            }
            sent += taken;
            self.memory.note_moved(taken);
            if self.pipeline.output_len() - sent > LONG_REPLY_BYTES {
                // A client that reads quickly would keep the thread.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Waits for the next step of [`poll_send`].
    ///
    /// # Errors
    /// The connection broke, or its client is given up.
    async fn wait_for_reader(&mut self, sent: usize) -> io::Result<usize> {
        let since = Instant::now();
        let [mut pause, longest_pause] = COUNT_PAUSES;
        let socket = if (self.tcp)(&self.stream.stream).is_some() { FULL_SOCKET_BYTES } else { 0 };
        loop {
            if !FrontEndBug::UnreadRequestsKeepWeight.is_planted() {
                self.rest(socket);
            }
            let ahead = self.stream.bytes();
            let bytes = ahead
                + self.input.capacity()
                + self.protocol.bytes(&self.pipeline)
                + self.pipeline.output_bytes();
            let bytes = self.memory.held_bytes().max(bytes as u64 + socket);
            let (parts, settled) = self.pipeline.output_parts();
            let settled = async {
                self.intake.release();
                settled.await;
            };
            // CLIENT KILL also ends a client that does not read its replies, and no flush waits for it.
            let left = self.protocol.user().leave_at_hold(settled).then(|()| std::future::pending());
            tokio::select! {
                biased;
                taken = poll_fn(|cx| poll_send(&mut self.stream, parts, sent, cx)) => {
                    self.memory.note_activity(0);
                    return taken;
                }
                () = self.protocol.killed() => return Err(io::ErrorKind::ConnectionAborted.into()),
                () = self.memory.until_unread(bytes, since) => {
                    // A closed socket would keep its unsent bytes in the kernel.
                    let tcp = (self.tcp)(&self.stream.stream);
                    drop(tcp.map(|it| SockRef::from(it).set_linger(Some(Duration::ZERO))));
                    let text = "the client does not read its replies";
                    return Err(io::Error::new(io::ErrorKind::TimedOut, text));
                }
                () = left => {}
                () = sleep(pause) => {}
            }
            self.memory.note_moved(self.stream.bytes().saturating_sub(ahead));
            self.intake.note_stall();
            if self.window().is_some() {
                self.pipeline.output.shrink_to_fit();
            }
            pause = longest_pause.min(2 * pause);
        }
    }
}

/// Writes some of the parts behind the `sent` bytes, and returns their number. After all, flushes the stream
/// and returns 0.
fn poll_send(
    stream: &mut (impl AsyncWrite + Unpin),
    parts: [&[u8]; 3],
    sent: usize,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let mut parts = parts.map(IoSlice::new);
    let count = parts.iter().rposition(|part| !part.is_empty()).map_or(0, |last| last + 1);
    let mut left = &mut parts[..count];
    IoSlice::advance_slices(&mut left, sent);
    let taken = match &*left {
        [] => return Pin::new(stream).poll_flush(cx).map_ok(|()| 0),
        [only] => ready!(Pin::new(stream).poll_write(cx, only))?,
        several => ready!(Pin::new(stream).poll_write_vectored(cx, several))?,
    };
    Poll::Ready(if taken == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(taken) })
}

/// Lets the tasks run that are ready now. Unlike `yield_now`, it does not wait for those that the runtime's
/// next poll of the sockets wakes.
async fn after_ready_tasks() {
    let mut has_waited = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
