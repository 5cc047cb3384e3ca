//! The HTTP port: health checks for service managers and load balancers, metrics for Prometheus, and the
//! answers of `CASK.*` as JSON.
//!
//! Every page is read-only: the port accepts GET and HEAD, and ignores bodies. Invariants: connections,
//! headers and times are bounded; a scrape takes no lock of the data plane. The port rejects requests for
//! anything but health checks that `permission` does not let through.

mod answer;
mod catch_up;
mod classes;
mod health;
mod metrics;
mod pages;
mod permission;
mod table;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use caskade_base::supervise::contained;
use caskade_config::Hidden;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use self::pages::{Pages, answer_while_starting, answer_without_certificate, is_probe};
use super::connection::stopped;
use super::context::FrontEndContext;
use super::node::Node;
use super::security::{Security, Stream};
use super::starting::Start;

/// Open connections; further ones wait in the system's queue.
const CONNECTIONS_MAX: usize = 64;
/// Time that a client gets to send the headers of a request. Then its connection is closed.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which a connection is closed, whatever it does.
const CONNECTION_MAX: Duration = Duration::from_secs(600);
/// Bytes of the headers of a request. More close the connection with an error.
const HEADER_BYTES_MAX: usize = 16 << 10;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves HTTP clients on `listener` until `stopping` is `true`; requests with `token` may read every page.
pub async fn serve(
    node: Arc<dyn Node>,
    context: FrontEndContext,
    token: Hidden,
    listener: TcpListener,
    stopping: watch::Receiver<bool>,
) {
    let security = context.security.clone();
    let site = Site { security, phase: Phase::Serving(Box::new(Pages::new(node, context, token))) };
    drop(accept(Arc::new(site), listener, stopping).await);
}

/// Answers health checks on `listener` until the start has ended, and then those that it has accepted.
pub async fn serve_while_starting(security: Security, listener: TcpListener, start: Start) {
    let has_ended = start.has_ended();
    let site = Site { security, phase: Phase::Starting(start) };
    let mut connections = accept(Arc::new(site), listener, has_ended).await;
    while connections.join_next().await.is_some() {}
}

/// The parts that all connections of the port share.
struct Site {
    security: Security,
    phase: Phase,
}

/// The source of the answers.
enum Phase {
    Starting(Start),
    Serving(Box<Pages>),
}

/// Accepts connections until `stopping` is `true`; returns the tasks of those that are still open.
async fn accept(site: Arc<Site>, listener: TcpListener, mut stopping: watch::Receiver<bool>) -> JoinSet<()> {
    let (places, mut connections) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), JoinSet::new());
    loop {
        let accepted = async {
            let place = Arc::clone(&places).acquire_owned().await;
            (place, listener.accept().await)
        };
        tokio::select! {
            () = stopped(&mut stopping) => return connections,
            Some(_) = connections.join_next() => {}
            (place, accepted) = accepted => match accepted {
                Ok((stream, peer)) => {
                    caskade_base::machine::bound_unsent(&stream);
                    let site = Arc::clone(&site);
                    connections.spawn(contained(async move {
                        let _place = place;
                        let served = tokio::time::timeout(CONNECTION_MAX, converse(&site, stream, peer));
                        if let Ok(Err(error)) = served.await {
                            tracing::debug!(%peer, %error, "HTTP connection lost");
                        }
                    }));
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an HTTP connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

/// Answers the requests of one connection.
async fn converse(site: &Site, stream: TcpStream, peer: SocketAddr) -> anyhow::Result<()> {
    let (stream, lacks_certificate) = match &site.security.tls {
        None => (Stream::Plain(stream), false),
        Some(tls) => tls.accept_http(stream).await.map(|(it, lacks)| (Stream::Tls(Box::new(it)), lacks))?,
    };
    let answer = service_fn(|request| async move {
        Ok::<_, !>(match &site.phase {
            _ if lacks_certificate && !is_probe(request.uri().path()) => answer_without_certificate(),
            Phase::Serving(pages) => pages.answer(&request, peer).await,
            Phase::Starting(start) => answer_while_starting(&request, start.wait()),
        })
    });
    http1::Builder::new()
        // A connection that outlived the start would report a starting node for ever.
        .keep_alive(matches!(site.phase, Phase::Serving(_)))
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), answer)
        .await?;
    Ok(())
}
