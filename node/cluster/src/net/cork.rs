//! Gathers the frames of a connection's multiplexer into few encrypted messages and system calls.
//!
//! yamux flushes after every frame, and a frame has at most 16 KiB. It reads only when it has no further
//! frame to send, and it ends every poll with a read, because it always waits for input. So [`Corked`] puts
//! each flush off until the next read, without a delay. Invariant: no read waits for a flush.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{AsyncRead, AsyncWrite};

/// A stream that flushes before it reads, and only then. Its user must read after it has written.
pub(super) struct Corked<S> {
    stream: S,
    /// Whether written bytes may still be in a buffer of the stream.
    is_unflushed: bool,
}

impl<S> Corked<S> {
    /// Wraps a stream that has flushed all its bytes.
    pub(super) fn new(stream: S) -> Self {
        Self { stream, is_unflushed: false }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Corked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        // A full socket must not stop the reading: both ends could wait for each other.
        if self.is_unflushed && Pin::new(&mut self.stream).poll_flush(cx)?.is_ready() {
            self.is_unflushed = false;
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.is_unflushed = true;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::{AsyncReadExt as _, AsyncWriteExt as _, FutureExt as _};

    use super::*;

    /// A stream that always has input, and sends its buffer at a flush unless it is full.
    #[derive(Default)]
    struct Buffered {
        buffer: Vec<u8>,
        sent: Vec<Vec<u8>>,
        is_full: bool,
    }

    impl AsyncRead for Buffered {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buffer: &mut [u8],
        ) -> Poll<io::Result<usize>> {
            Poll::Ready(Ok(buffer.len()))
        }
    }

    impl AsyncWrite for Buffered {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.buffer.extend_from_slice(bytes);
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            if self.is_full {
                return Poll::Pending;
            }
            let message = std::mem::take(&mut self.buffer);
            self.sent.push(message);
            Poll::Ready(Ok(()))
        }

        fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_flush(cx)
        }
    }

    fn send(corked: &mut Corked<Buffered>, frame: &[u8]) {
        corked.write_all(frame).now_or_never().unwrap().unwrap();
        corked.flush().now_or_never().unwrap().unwrap();
    }

    fn read(corked: &mut Corked<Buffered>) {
        corked.read_exact(&mut [0]).now_or_never().expect("the read waits").unwrap();
    }

    #[test]
    fn frames_before_a_read_are_one_message() {
        let mut corked = Corked::new(Buffered::default());
        send(&mut corked, b"one ");
        send(&mut corked, b"two");
        read(&mut corked);
        read(&mut corked);
        assert_eq!(corked.stream.sent, [b"one two"]);
    }

    #[test]
    fn full_socket_stops_no_read_and_a_later_read_flushes() {
        let mut corked = Corked::new(Buffered { is_full: true, ..Buffered::default() });
        send(&mut corked, b"one");
        read(&mut corked);
        corked.stream.is_full = false;
        read(&mut corked);
        assert_eq!(corked.stream.sent, [b"one"]);
    }
}
