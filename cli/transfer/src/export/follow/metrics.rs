//! Serves the age and the repairs of a standby to Prometheus. The source cannot report them: the source may
//! be the part that is lost.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::clock::now_ms;
use crate::follow::push::Finding;

/// Maximum number of requests that are served at one time.
const REQUESTS_MAX: usize = 16;
/// Longest request in bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Time limit of a request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The knowledge about the target, which its pushes and checks change.
pub(super) struct Health {
    /// Time of the last snapshot that the target has got completely, in milliseconds since 1970; 0: none.
    snapshot_ms: AtomicU64,
    /// Whether the target is known or suspected to differ from that snapshot.
    is_in_doubt: AtomicBool,
    repaired_keys: AtomicU64,
}

impl Health {
    /// Creates that of a target that this process has not checked yet.
    pub(super) fn new(snapshot_ms: u64) -> Self {
        Self { snapshot_ms: snapshot_ms.into(), is_in_doubt: true.into(), repaired_keys: 0.into() }
    }

    pub(super) fn observe(&self, finding: Finding) {
        self.is_in_doubt.store(true, Ordering::SeqCst);
        if let Finding::Damage(keys) = finding {
            self.repaired_keys.fetch_add(keys, Ordering::SeqCst);
        }
    }

    /// Notes that a check has found the target equal to the snapshot of this time.
    pub(super) fn confirm(&self, snapshot_ms: u64) {
        self.snapshot_ms.store(snapshot_ms, Ordering::SeqCst);
        self.is_in_doubt.store(false, Ordering::SeqCst);
    }
}

/// Serves `GET /metrics` until the program ends.
pub(super) async fn serve(addr: SocketAddr, health: Arc<Health>) -> anyhow::Result<()> {
    let failed = || format!("cannot listen on {addr}; nothing was written; change --metrics-listen");
    let listener = TcpListener::bind(addr).await.with_context(failed)?;
    let (started_ms, permits) = (now_ms(), Arc::new(Semaphore::new(REQUESTS_MAX)));
    tokio::spawn(async move {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let page = page(&health, started_ms);
            tokio::spawn(async move {
                // The client notices a failure by itself.
                drop((tokio::time::timeout(REQUEST_TIME_MAX, converse(stream, &page)).await, permit));
            });
        }
    });
    Ok(())
}

fn page(health: &Health, started_ms: u64) -> String {
    let seconds = |ms: u64| ms as f64 / 1000.0;
    let is_in_doubt = health.is_in_doubt.load(Ordering::SeqCst);
    let snapshot_ms = health.snapshot_ms.load(Ordering::SeqCst);
    let age = match snapshot_ms {
        0 => seconds(now_ms().saturating_sub(started_ms)),
        _ if is_in_doubt => f64::INFINITY,
        _ => seconds(now_ms().saturating_sub(snapshot_ms)),
    };
    let of_age = "Age of the last snapshot that the target has got completely. Without one, of this process. \
        Infinite while the target is known or suspected to differ from it";
    let of_time = "Time of that snapshot, in seconds since 1970. 0: the target has none yet";
    let of_repairs = "Keys that had changed in the target, and were written again. Since start";
    let mut registry = Registry::with_prefix("caskctl_standby");
    registry.register("age_seconds", of_age, ConstGauge::new(age));
    registry.register("snapshot_timestamp_seconds", of_time, ConstGauge::new(seconds(snapshot_ms)));
    registry.register(
        "repaired_keys",
        of_repairs,
        ConstCounter::new(health.repaired_keys.load(Ordering::SeqCst)),
    );
    let mut page = String::new();
    // A string takes any text.
    let _ = prometheus_text::encode(&mut page, &registry);
    page
}

/// Answers one request. An idle connection must not keep one of the few permits.
async fn converse(stream: TcpStream, page: &str) -> hyper::Result<()> {
    let service = service_fn(|request| std::future::ready(Ok::<_, !>(answer(&request, page))));
    http1::Builder::new()
        .keep_alive(false)
        // A client such as `nc` closes its half of the connection after the request.
        .half_close(true)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service)
        .await
}

fn answer<B>(request: &Request<B>, page: &str) -> Response<String> {
    let is_known = request.method() == Method::GET && request.uri().path() == "/metrics";
    let (status, body) =
        if is_known { (StatusCode::OK, page) } else { (StatusCode::NOT_FOUND, "use GET /metrics\n") };
    let mut response = Response::new(body.to_owned());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(prometheus_text::CONTENT_TYPE));
    response
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn only_a_get_of_metrics_returns_the_page() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (request, status, body) in [
            ("GET /metrics?a=b", "200", "the page"),
            ("GET /", "404", "use GET /metrics\n"),
            ("POST /metrics", "404", "use GET /metrics\n"),
        ] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(format!("{request} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).await.unwrap();
            client.shutdown().await.unwrap();
            converse(listener.accept().await.unwrap().0, "the page").await.unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")) && answer.ends_with(body), "{answer}");
        }
    }
}
