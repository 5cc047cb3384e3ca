//! The steps between an accepted connection and its first command, the same for all front ends: TLS,
//! protected mode, users.

pub(crate) mod certificate;
pub mod tls;
mod verifier;

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use caskade_config::Settings;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use self::tls::{Tls, TlsError, TlsFiles};
use crate::access::{Access, FileError, Options};

/// Users and TLS of the client ports.
#[derive(Clone, Debug)]
pub struct Security {
    /// The users.
    pub access: Arc<Access>,
    /// TLS of the client ports, if they use it.
    pub tls: Option<Arc<Tls>>,
}

/// Unusable security settings. The node opens no client port.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    /// The ACL file cannot be used.
    #[error("{0}")]
    Users(#[from] FileError),
    /// The TLS files cannot be used.
    #[error("{0}")]
    Tls(#[from] TlsError),
}

/// Reason why a connection is rejected before its first command.
#[derive(Debug)]
pub enum Rejection {
    /// The TLS handshake failed: no error can be sent.
    Handshake(io::Error),
    /// Protected mode rejects the client: the error is sent on this stream.
    Protected(Stream),
}

impl Security {
    /// Creates one that admits everybody without TLS, for tests and tools.
    pub fn open() -> Self {
        Self { access: Access::open(), tls: None }
    }

    /// Creates the security that the settings specify.
    ///
    /// # Errors
    /// The ACL file or the TLS files cannot be used.
    pub fn from_settings(settings: &Settings) -> Result<Self, SecurityError> {
        let access = Access::new(Options {
            requirepass: settings.requirepass.reveal().to_owned(),
            file: settings.aclfile.clone(),
            protected: settings.protected_mode
                && (!settings.insecure || settings.is_explicit("protected_mode")),
        })?;
        let tls = match (&settings.tls_cert, &settings.tls_key) {
            (Some(cert), Some(key)) => Some(Tls::load(TlsFiles {
                cert: cert.clone(),
                key: key.clone(),
                ca: settings.tls_ca.clone(),
                clients: settings.tls_auth_clients,
            })?),
            _ => None,
        };
        Ok(Self { access, tls })
    }

    /// Performs the TLS handshake and the check of protected mode on an accepted connection.
    ///
    /// # Errors
    /// The handshake failed, or protected mode rejects the client.
    pub async fn enter(&self, stream: TcpStream, peer: SocketAddr) -> Result<Stream, Rejection> {
        let stream = self.encrypt(stream).await.map_err(Rejection::Handshake)?;
        self.admit(stream, peer)
    }

    /// Performs the check of protected mode.
    pub(super) fn admit(&self, stream: Stream, peer: SocketAddr) -> Result<Stream, Rejection> {
        let certified = self.tls.as_ref().is_some_and(|tls| tls.demands_certificates());
        if self.access.rejects_peer(peer.ip(), certified) {
            return Err(Rejection::Protected(stream));
        }
        Ok(stream)
    }

    /// Performs the TLS handshake on an accepted connection, if the ports use TLS.
    ///
    /// # Errors
    /// The handshake failed.
    pub async fn encrypt(&self, stream: TcpStream) -> io::Result<Stream> {
        Ok(match &self.tls {
            None => Stream::Plain(stream),
            Some(tls) => Stream::Tls(Box::new(tls.accept(stream).await?)),
        })
    }
}

/// A connection that was accepted while the node started, with its input.
#[derive(Debug)]
pub struct Held {
    pub(super) stream: Stream,
    pub(super) input: EarlyInput,
}

/// The input that a client has sent while the node started.
#[derive(Debug, Default)]
pub(super) struct EarlyInput {
    /// Handshakes that have got `OK`, and have yet to run.
    pub(super) answered: BytesMut,
    pub(super) unanswered: BytesMut,
}

/// A client's connection, with or without TLS. Writers must flush it.
#[derive(Debug)]
pub enum Stream {
    /// Not encrypted.
    Plain(TcpStream),
    /// Encrypted.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Returns the underlying TCP connection.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
