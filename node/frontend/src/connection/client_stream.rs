//! The stream of an admitted client: batched with the others of its thread where that is possible.

use std::io::{self, ErrorKind, IoSlice};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::arrival;
use super::batched::Socket;
use crate::clients::departure::{Probe, Side};
use crate::security::Stream;

/// A client's stream.
pub(crate) enum ClientStream {
    Batched(Arc<Socket>),
    /// With TLS, or without io_uring. `awaits_input`: the last read found none.
    Alone {
        stream: Stream,
        awaits_input: bool,
    },
}

impl ClientStream {
    pub(crate) fn new(stream: Stream) -> Self {
        arrival::watch(stream.tcp());
        let batched = match stream {
            Stream::Plain(plain) => Socket::new(plain).map_err(Stream::Plain),
            encrypted => Err(encrypted),
        };
        batched.map_or_else(|stream| Self::Alone { stream, awaits_input: false }, Self::Batched)
    }

    fn socket(&self) -> &TcpStream {
        match self {
            Self::Batched(socket) => &socket.stream,
            Self::Alone { stream, .. } => stream.tcp(),
        }
    }

    pub(crate) fn batched(&self) -> Option<Arc<Socket>> {
        if let Self::Batched(socket) = self { Some(Arc::clone(socket)) } else { None }
    }
}

impl Probe for ClientStream {
    fn side(&self) -> Side {
        self.socket().side()
    }

    fn has_unread(&self) -> bool {
        match self {
            Self::Batched(socket) => socket.has_input() || socket.stream.has_unread(),
            Self::Alone { stream: Stream::Plain(stream), .. } => stream.has_unread(),
            // TLS wants no read while it holds decrypted bytes.
            Self::Alone { stream: Stream::Tls(stream), .. } => {
                let (tcp, session) = stream.get_ref();
                !session.wants_read() || tcp.has_unread()
            }
        }
    }

    fn unread_bytes(&self) -> usize {
        self.socket().unread_bytes()
    }

    fn tcp(&self) -> Option<&TcpStream> {
        Some(self.socket())
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Batched(socket) => socket.poll_read(cx, to),
            Self::Alone { stream, awaits_input } => {
                if *awaits_input {
                    arrival::sample(stream.tcp());
                }
                let read = Pin::new(stream).poll_read(cx, to);
                *awaits_input = read.is_pending();
                read
            }
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut *self {
            Self::Batched(_) => self.poll_write_vectored(cx, &[IoSlice::new(bytes)]),
            Self::Alone { stream, .. } => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Batched(socket) => loop {
                ready!(socket.stream.poll_write_ready(cx))?;
                match socket.stream.try_write_vectored(parts) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                    written => return Poll::Ready(written),
                }
            },
            Self::Alone { stream, .. } => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Batched(_) => Poll::Ready(Ok(())),
            Self::Alone { stream, .. } => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Batched(socket) => Poll::Ready(SockRef::from(&socket.stream).shutdown(Shutdown::Write)),
            Self::Alone { stream, .. } => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::{PrivateKeyDer, ServerName};
    use rustls::{ClientConfig, RootCertStore, ServerConfig};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::connection::batched;
    use crate::testing;

    async fn connect() -> (TcpStream, TcpStream) {
        let (listener, addr) = testing::listen().await;
        let client = TcpStream::connect(addr).await.unwrap();
        (listener.accept().await.unwrap().0, client)
    }

    async fn assert_shows_unread(stream: Stream, mut client: impl AsyncWrite + Unpin) {
        let mut stream = ClientStream::new(stream);
        assert!(!stream.has_unread());
        client.write_all(b"ab").await.unwrap();
        client.flush().await.unwrap();
        let arrival = async {
            while !stream.has_unread() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), arrival).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), b'a');
        assert!(stream.has_unread(), "a batch or TLS may hold the second byte");
        assert_eq!(stream.read_u8().await.unwrap(), b'b');
        assert!(!stream.has_unread());
    }

    #[tokio::test]
    async fn unread_input_shows_on_a_plain_and_on_a_batched_stream() {
        let (node, client) = connect().await;
        assert_shows_unread(Stream::Plain(node), client).await;
        tokio::spawn(batched::run());
        tokio::task::yield_now().await;
        let (node, client) = connect().await;
        assert_shows_unread(Stream::Plain(node), client).await;
    }

    #[tokio::test]
    async fn unread_input_shows_over_tls() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let provider = crate::security::tls::crypto();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let of_node = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let of_client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (node, client) = connect().await;
        let (node, client) = tokio::join!(
            TlsAcceptor::from(Arc::new(of_node)).accept(node),
            TlsConnector::from(Arc::new(of_client))
                .connect(ServerName::try_from("localhost").unwrap(), client),
        );
        assert_shows_unread(Stream::Tls(Box::new(node.unwrap())), client.unwrap()).await;
    }
}
