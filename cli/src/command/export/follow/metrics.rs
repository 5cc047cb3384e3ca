//! Serves the age of a standby to Prometheus. The source cannot report it: the source may be the part that
//! is lost.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::clock::now_ms;

/// Maximum number of requests that are served at one time.
const REQUESTS_MAX: usize = 16;
/// Longest request in bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// Time limit of a request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves `GET /metrics` until the program ends. `snapshot_ms`: the time of the last snapshot that the target
/// has got completely, in milliseconds since 1970; 0: none.
pub(super) async fn serve(addr: SocketAddr, snapshot_ms: Arc<AtomicU64>) -> anyhow::Result<()> {
    let failed = || format!("cannot listen on {addr}; nothing was written; change --metrics-listen");
    let listener = TcpListener::bind(addr).await.with_context(failed)?;
    let (started_ms, permits) = (now_ms(), Arc::new(Semaphore::new(REQUESTS_MAX)));
    tokio::spawn(async move {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((stream, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let page = page(snapshot_ms.load(Ordering::Relaxed), started_ms);
            tokio::spawn(async move {
                // The client notices a failure by itself.
                drop((tokio::time::timeout(REQUEST_TIME_MAX, converse(stream, &page)).await, permit));
            });
        }
    });
    Ok(())
}

fn page(snapshot_ms: u64, started_ms: u64) -> String {
    let gauge = |name: &str, help: &str, ms: u64| {
        format!("# HELP {name} {help}\n# TYPE {name} gauge\n{name} {:.3}\n", ms as f64 / 1000.0)
    };
    let age = "Age of the last snapshot that the target has got completely. Without one, of this process.";
    let time = "Time of that snapshot, in seconds since 1970. 0: the target has none yet.";
    let age_ms = now_ms().saturating_sub(if snapshot_ms == 0 { started_ms } else { snapshot_ms });
    gauge("caskctl_standby_age_seconds", age, age_ms)
        + &gauge("caskctl_standby_snapshot_timestamp_seconds", time, snapshot_ms)
}

/// Answers one request. An idle connection must not keep one of the few permits.
async fn converse(stream: TcpStream, page: &str) -> hyper::Result<()> {
    let service = service_fn(|request| std::future::ready(Ok::<_, Infallible>(answer(&request, page))));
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
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; version=0.0.4"));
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
