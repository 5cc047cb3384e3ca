//! Accepts the client connections of a protocol up to their limit, until the node stops.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use caskade_base::machine::{OPERATOR_CONNECTIONS, bound_unsent};
use caskade_base::supervise::contained;
use futures::FutureExt as _;
use futures::future::Either;
use rustix::io::Errno;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use super::client_stream::ClientStream;
use super::port::Port;
use super::protocol::{Accepted, ClientProtocol, Place};
use super::{Connection, stopped};
use crate::context::FrontEndContext;
use crate::security::tls::Tls;
use crate::security::{EarlyInput, Held, Rejection, Security, Stream};

/// Time that connections get, after the node has begun to stop, to answer the commands that they have read.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed accept.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Time a rejected client gets to read the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Clients that are rejected at one time with [`REFUSAL_TIMEOUT`] to read the reason. Further ones get it
/// without a wait.
const REFUSALS_MAX: usize = 64;
/// Time a client gets to read the reason when the node has no file descriptor for other clients.
const SHORT_REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);
/// Interval at which the lack of file descriptors or of memory is logged.
const SHORT_LOGGED_EVERY: Duration = Duration::from_secs(10);
/// Maximum reads of a rejected client's input, which is dropped. Then the connection is closed.
const UNREAD_READS_MAX: usize = 64;
/// Receive buffer of a client's socket, which Linux doubles. It would else grow to 6 MiB or more.
const RECEIVE_BYTES_MAX: usize = 128 << 10;
/// Size of the pool from which on the kernel sizes that buffer, which is faster for distant clients.
const ROOMY_POOL_BYTES: u64 = 2 << 30;

/// Serves the clients of one protocol on `listener` until `stopping` is `true` or its sender is dropped. Then
/// waits at most [`STOP_TIMEOUT`] for the connections to end.
pub(crate) async fn run<P: ClientProtocol>(
    state: Arc<P::State>,
    listener: TcpListener,
    held: Vec<Held>,
    stopping: watch::Receiver<bool>,
) {
    accept::<P>(state, Port::Clients(listener), held, stopping).await;
}

/// Serves one port in the same way.
pub(crate) async fn accept<P: ClientProtocol>(
    state: Arc<P::State>,
    port: Port,
    held: Vec<Held>,
    stopping: watch::Receiver<bool>,
) {
    let mut stop = stopping.clone();
    let mut security = P::context(&state).security.clone();
    // Protected mode then counts on no certificate either.
    security.tls.take_if(|_| !port.allows_tls());
    let mut entrance = Acceptor::<P> {
        operators: Arc::default(),
        state,
        port,
        security,
        stopping,
        connections: JoinSet::new(),
        refusals: Arc::new(Semaphore::new(REFUSALS_MAX)),
        spare: spare_file(),
        short: None,
    };
    for Held { stream, input } in held {
        if let Ok(peer) = stream.tcp().peer_addr() {
            entrance.open(stream, peer, input);
        }
    }
    loop {
        tokio::select! {
            () = stopped(&mut stop) => break,
            Some(ended) = entrance.connections.join_next() => {
                if let Err(error) = ended {
                    tracing::error!(front_end = P::NAME, %error, "a client connection ended abnormally");
                }
            }
            accepted = entrance.port.accept() => match accepted {
                Ok((stream, peer)) if entrance.has_spare() => {
                    entrance.open(Stream::Plain(stream), peer, EarlyInput::default());
                }
                Ok((stream, _)) => entrance.trade_for_spare(stream).await,
                Err(error) if is_out_of_files(&error) => entrance.reject_with_spare(&error).await,
                Err(error) => {
                    tracing::warn!(front_end = P::NAME, %error, "cannot accept a client connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
    let Acceptor { port, mut connections, .. } = entrance;
    drop(port);
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_TIMEOUT, all_ended).await.is_err() {
        tracing::warn!(
            front_end = P::NAME,
            "closed connections at the stop of the node although replies were still to be sent"
        );
    }
}

/// A listening port, and its connections.
struct Acceptor<P: ClientProtocol> {
    state: Arc<P::State>,
    port: Port,
    /// The users of the node, and the TLS of this port.
    security: Security,
    stopping: watch::Receiver<bool>,
    connections: JoinSet<()>,
    /// Permits for rejecting clients with time to read the reason.
    refusals: Arc<Semaphore>,
    /// Counts the connections in the places of operators.
    operators: Arc<()>,
    /// A spare file descriptor. When no other is free, it is closed to accept a client and reject it with an
    /// error.
    spare: Option<File>,
    /// Time of the last log line about missing file descriptors or memory.
    short: Option<Instant>,
}

impl<P: ClientProtocol> Acceptor<P> {
    /// Serves a connection that is new, or has this input from the start of the node.
    fn open(&mut self, stream: Stream, peer: SocketAddr, input: EarlyInput) {
        let FrontEndContext { stats, limits, threads, .. } = P::context(&self.state);
        let (open, most) = (stats.connections(), limits.connections_max.load(Ordering::Relaxed));
        // Each connection of an operator holds a clone.
        let operators = Arc::strong_count(&self.operators) as u64 - 1;
        let fitting = limits.connections_fitting();
        if (fitting..most).contains(&open) && is_due(&mut self.short) {
            tracing::warn!(
                front_end = P::NAME,
                connections = open,
                "too little memory is free for another client: the node rejects new clients until \
                 others disconnect, whatever max_clients allows; use fewer connections, or give the node \
                 more memory (memory_limit)"
            );
        }
        let place = if open < most.min(fitting) {
            self.port.place()
        } else if P::OPERATORS
            && self.port.place() == Place::Client
            && open.saturating_sub(most).max(operators) < OPERATOR_CONNECTIONS
        {
            Place::Operator
        } else {
            if let Stream::Plain(stream) = stream {
                self.reject_beyond_limit(stream);
            }
            return;
        };
        bound_unsent(stream.tcp());
        if limits.pool.size() < ROOMY_POOL_BYTES {
            // A refusal costs only memory.
            drop(SockRef::from(stream.tcp()).set_recv_buffer_size(RECEIVE_BYTES_MAX));
        }
        let prepared = self.port.prepare(stream.tcp()).and_then(|()| {
            // Leaves this runtime for that of the client thread.
            match stream {
                Stream::Plain(stream) => stream.into_std().map(Either::Left),
                encrypted => Ok(Either::Right(encrypted)),
            }
        });
        let stream = match prepared {
            Ok(stream) => stream,
            Err(error) => {
                return tracing::debug!(%peer, %error, "a client disconnected before it was served");
            }
        };
        let Some((runtime, token)) = threads.least_used() else { return };
        let guard = stats.connection_opened(place != Place::Operator);
        let operator = (place == Place::Operator).then(|| Arc::clone(&self.operators));
        let (state, stopping) = (Arc::clone(&self.state), self.stopping.clone());
        let security = self.security.clone();
        // A panic in this task ends only this connection: no client may end the node with one bad request.
        let serve = contained(async move {
            let _open = (operator, guard, token);
            let served = enter::<P>(state, security, stream, input, (peer, place), stopping).await;
            match served {
                Ok(()) => tracing::trace!(front_end = P::NAME, %peer, "client connection closed"),
                Err(error) => tracing::debug!(front_end = P::NAME, %peer, %error, "client connection lost"),
            }
        });
        self.connections.spawn_on(serve, runtime);
    }

    /// Rejects a client beyond the limit on connections. Beyond [`REFUSALS_MAX`] rejections at one time, it
    /// does not wait for the client to read the reason.
    fn reject_beyond_limit(&mut self, stream: TcpStream) {
        P::context(&self.state).stats.connection_refused();
        match Arc::clone(&self.refusals).try_acquire_owned() {
            Ok(permit) => {
                let tls = self.security.tls.clone();
                self.connections.spawn(contained(async move {
                    let _permit = permit;
                    refuse_beyond_limit::<P>(stream, tls, REFUSAL_TIMEOUT).await;
                }));
            }
            // The error is sent if the socket's buffer has room for it; nothing waits.
            Err(_) if self.security.tls.is_none() => {
                drop(SockRef::from(&stream).send(P::TOO_MANY.as_bytes()))
            }
            Err(_) => {}
        }
    }

    /// Returns whether the spare file descriptor is open; first opens it if another part of the process took
    /// its place.
    fn has_spare(&mut self) -> bool {
        if self.spare.is_none() {
            self.spare = spare_file();
        }
        self.spare.is_some()
    }

    /// Rejects a client that was accepted with the last file descriptor, which becomes the spare one. If this
    /// client were served, no descriptor would be left, and the next clients would wait without an answer.
    async fn trade_for_spare(&mut self, stream: TcpStream) {
        self.log_shortage(&Errno::MFILE.into());
        self.reject(stream).await;
        self.spare = spare_file();
    }

    /// Accepts one connection with the spare file descriptor, rejects its client and closes it. Otherwise the
    /// client would wait without an answer until a descriptor is free.
    async fn reject_with_spare(&mut self, error: &io::Error) {
        self.log_shortage(error);
        if let Some(spare) = self.spare.take() {
            drop(spare);
            match self.port.accept().now_or_never() {
                Some(Ok((stream, _))) => self.reject(stream).await,
                // No client waits: without a descriptor the system fails before it looks for a connection.
                // The number must not stay free, because any other part of the process may take it.
                None => {}
                // Another part of the process took the freed descriptor.
                Some(Err(_)) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        } else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
        self.spare = spare_file();
    }

    /// Counts and rejects a client for which no file descriptor is left.
    async fn reject(&self, stream: TcpStream) {
        P::context(&self.state).stats.connection_refused();
        refuse_beyond_limit::<P>(stream, self.security.tls.clone(), SHORT_REFUSAL_TIMEOUT).await;
    }

    /// Logs that no file descriptor is left, at most once in [`SHORT_LOGGED_EVERY`].
    fn log_shortage(&mut self, error: &io::Error) {
        if is_due(&mut self.short) {
            tracing::warn!(
                front_end = P::NAME,
                %error,
                "no file descriptor is left for another client: the node rejects new clients until others \
                 disconnect; raise the limit of open files (ulimit -n, or LimitNOFILE of the service), or \
                 lower max_clients or max_open_files"
            );
        }
    }
}

/// Returns whether a shortage may be logged again, and then notes the present time.
fn is_due(logged: &mut Option<Instant>) -> bool {
    let is_due = logged.is_none_or(|logged| logged.elapsed() >= SHORT_LOGGED_EVERY);
    if is_due {
        *logged = Some(Instant::now());
    }
    is_due
}

fn spare_file() -> Option<File> {
    File::open("/dev/null").ok()
}

fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Rejects a client beyond the limit on connections, over TLS if the port uses TLS.
async fn refuse_beyond_limit<P: ClientProtocol>(stream: TcpStream, tls: Option<Arc<Tls>>, limit: Duration) {
    let written = async {
        match tls {
            None => refuse(stream, P::TOO_MANY).await,
            Some(tls) => match tls.accept(stream).await {
                Ok(stream) => refuse(stream, P::TOO_MANY).await,
                Err(error) => tracing::debug!(%error, "the TLS handshake of a rejected client failed"),
            },
        }
    };
    drop(tokio::time::timeout(limit, written).await);
}

/// Runs one accepted connection from its first byte on, or from the end of its TLS handshake.
async fn enter<P: ClientProtocol>(
    state: Arc<P::State>,
    security: Security,
    stream: Either<std::net::TcpStream, Stream>,
    input: EarlyInput,
    (peer, place): (SocketAddr, Place),
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    let stats = &P::context(&state).stats;
    let entered = match stream {
        Either::Left(stream) => security.enter(TcpStream::from_std(stream)?, peer).await,
        Either::Right(stream) => security.admit(stream, peer),
    };
    match entered {
        // Boxed, so that the future of a connection that is still in its handshake stays small.
        Ok(stream) => Box::pin(serve::<P>(Arc::clone(&state), stream, input, (peer, place), stopping)).await,
        Err(Rejection::Handshake(error)) => {
            stats.handshake_failed();
            Err(error)
        }
        Err(Rejection::Protected(stream)) => {
            stats.connection_refused();
            tracing::debug!(%peer, "protected mode rejected a client");
            refuse(stream, P::PROTECTED).await;
            Ok(())
        }
    }
}

/// Serves a client until it disconnects or the node stops.
async fn serve<P: ClientProtocol>(
    state: Arc<P::State>,
    stream: Stream,
    input: EarlyInput,
    (peer, place): (SocketAddr, Place),
    stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    let accepted = Accepted { peer, local: stream.tcp().local_addr().ok(), place };
    let stream = ClientStream::new(stream);
    let batched = stream.batched();
    Connection::<P, _>::new(state, stream, accepted)
        .after_input(input)
        .probing()
        .sending_by(batched)
        .run(stopping)
        .await
}

/// Sends the reason of a rejection and closes the connection. Waits at most [`REFUSAL_TIMEOUT`].
pub(crate) async fn refuse(mut stream: impl AsyncRead + AsyncWrite + Unpin, why: &str) {
    let written = async {
        stream.write_all(why.as_bytes()).await?;
        stream.flush().await?;
        stream.shutdown().await?;
        // A socket closed with unread input sends a reset, which can overtake the reason.
        let mut unread = [0; 1024];
        for _ in 0..UNREAD_READS_MAX {
            if stream.read(&mut unread).await? == 0 {
                break;
            }
        }
        io::Result::Ok(())
    };
    drop(tokio::time::timeout(REFUSAL_TIMEOUT, written).await);
}
