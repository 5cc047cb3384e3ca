//! Serves the age of a standby to Prometheus. The source cannot report it: the source may be the part that
//! is lost.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::clock::now_ms;

/// Maximum number of requests that are served at one time.
const REQUESTS_MAX: usize = 16;
/// Longest request in bytes.
const REQUEST_BYTES_MAX: u64 = 16 << 10;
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
                drop((tokio::time::timeout(REQUEST_TIME_MAX, answer(stream, &page)).await, permit));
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

async fn answer(mut stream: TcpStream, page: &str) -> io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    // Unread headers would reset the connection before the client has the answer.
    while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
    let is_known = request.split([' ', '?']).take(2).eq(["GET", "/metrics"]);
    let (status, body) = if is_known { ("200 OK", page) } else { ("404 Not Found", "use GET /metrics\n") };
    let headers = "Content-Type: text/plain; version=0.0.4\r\nConnection: close";
    let answer = format!("HTTP/1.1 {status}\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(answer.as_bytes()).await
}
