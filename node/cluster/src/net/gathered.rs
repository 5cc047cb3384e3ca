//! Gathers short writes into long ones, in a buffer whose bytes begin in the middle of a page.
//!
//! yamux and rustls each put a few bytes of header before what they copy. Between buffers that both begin at
//! a page, such a copy is much slower on some processors ("4K aliasing"), as with a `BufWriter`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{AsyncRead, AsyncWrite};

/// Unused bytes at the start of the buffer.
const SKEW_BYTES: usize = 2 << 10;
/// Bytes that are gathered before they are written.
const GATHERED_BYTES: usize = 60 << 10;

/// A stream that writes when its buffer is full, and when it is flushed.
pub(super) struct Gathered<S> {
    stream: S,
    buffer: Vec<u8>,
    /// Index of the first byte that the stream has not taken.
    unwritten: usize,
}

impl<S: AsyncWrite + Unpin> Gathered<S> {
    pub(super) fn new(stream: S) -> Self {
        let mut buffer = Vec::with_capacity(SKEW_BYTES + GATHERED_BYTES);
        buffer.resize(SKEW_BYTES, 0);
        Self { stream, buffer, unwritten: SKEW_BYTES }
    }

    fn room(&self) -> usize {
        SKEW_BYTES + GATHERED_BYTES - self.buffer.len()
    }

    fn poll_empty(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.unwritten < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.unwritten..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unwritten += count,
            }
        }
        self.buffer.truncate(SKEW_BYTES);
        self.unwritten = SKEW_BYTES;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gathered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, to)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gathered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.room() == 0 {
            ready!(self.poll_empty(cx))?;
        }
        let count = bytes.len().min(self.room());
        self.buffer.extend_from_slice(&bytes[..count]);
        Poll::Ready(Ok(count))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_empty(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_empty(cx))?;
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::AsyncWriteExt as _;

    use super::*;

    /// Takes so many bytes at every second call.
    struct Slow(Vec<u8>, usize, bool);

    impl AsyncWrite for Slow {
        fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            let Self(taken, step, waits) = self.get_mut();
            *waits = !*waits;
            if *waits {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Pin::new(taken).poll_write(cx, &bytes[..bytes.len().min(*step)])
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_flush(cx)
        }
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_also_when_writes_follow_an_unfinished_flush() {
        let bytes = Vec::from_iter((0..200_000).map(|at| (at % 251) as u8));
        for (len, step) in [(12, 5), (16_384, 1000), (GATHERED_BYTES, usize::MAX), (150_000, 16_384)] {
            let mut gathered = Gathered::new(Slow(Vec::new(), step, false));
            for part in bytes.chunks(len) {
                gathered.write_all(part).await.unwrap();
                drop(futures::FutureExt::now_or_never(gathered.flush()));
            }
            gathered.close().await.unwrap();
            assert!(gathered.stream.0 == bytes, "writes of {len}");
        }
        let refused = Gathered::new(Slow(Vec::new(), 0, false)).write_all(&bytes).await;
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::WriteZero);
    }
}
