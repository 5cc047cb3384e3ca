//! The HTTP port against whole connections.

use std::net::SocketAddr;
use std::time::Duration;

use caskade_config::Hidden;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::serve;
use crate::limits::ClientLimits;
use crate::testing::{TestNode, context, listen};

/// A served port; dropping it stops the server.
struct Served {
    addr: SocketAddr,
    _stop: watch::Sender<bool>,
}

async fn served(token: &str) -> Served {
    let (listener, addr) = listen().await;
    let (stop, stopping) = watch::channel(false);
    let node = TestNode::of_values_to(1024);
    let (context, token) = (context(ClientLimits::default()), Hidden::from(token.to_owned()));
    tokio::spawn(serve(node, context, token, listener, stopping));
    Served { addr, _stop: stop }
}

/// Sends one request; returns the whole answer.
async fn fetch(served: &Served, request: &str) -> String {
    let mut stream = TcpStream::connect(served.addr).await.unwrap();
    let request = format!("{request}\r\nHost: {}\r\nConnection: close\r\n\r\n", served.addr);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    let read = stream.read_to_string(&mut answer);
    tokio::time::timeout(Duration::from_secs(10), read).await.unwrap().unwrap();
    answer
}

#[tokio::test]
async fn health_checks_answer_without_a_token() {
    let served = served("s3cret").await;
    for (page, body) in [("livez", "ok\n"), ("readyz", "ready\n"), ("healthz", "its cluster yet\n")] {
        let answer = fetch(&served, &format!("GET /{page} HTTP/1.1")).await;
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with(body), "{page}: {answer}");
    }
    assert!(fetch(&served, "GET /primary/3 HTTP/1.1").await.starts_with("HTTP/1.1 200 "));
    let json = fetch(&served, "GET /healthz HTTP/1.1\r\nAccept: application/json").await;
    assert!(json.contains(r#"{"condition":"starting","#) && json.contains(r#""ready":true"#), "{json}");
}

#[tokio::test]
async fn metrics_need_the_token_and_come_in_both_formats() {
    let served = served("s3cret").await;
    let denied = fetch(&served, "GET /metrics HTTP/1.1").await;
    assert!(denied.starts_with("HTTP/1.1 401 ") && !denied.contains("process_cpu"), "{denied}");
    let with_token = "GET /metrics HTTP/1.1\r\nAuthorization: Bearer s3cret";
    let text = fetch(&served, with_token).await;
    assert!(text.contains("# TYPE process_cpu_seconds_total counter\nprocess_cpu_seconds_total "), "{text}");
    assert!(text.contains("\ncaskade_lease_held ") && !text.contains("# EOF"), "{text}");
    let openmetrics = fetch(&served, &format!("{with_token}\r\nAccept: application/openmetrics-text")).await;
    assert!(openmetrics.contains("# TYPE process_cpu_seconds counter\n"), "{openmetrics}");
    assert!(openmetrics.ends_with("# EOF\n"), "{openmetrics}");
}

#[tokio::test]
async fn nothing_but_reading_is_possible() {
    let served = served("").await;
    let answer = fetch(&served, "POST /v1/status HTTP/1.1").await;
    assert!(answer.starts_with("HTTP/1.1 405 ") && answer.contains("allow: GET, HEAD"), "{answer}");
    assert!(fetch(&served, "GET /nothing HTTP/1.1").await.starts_with("HTTP/1.1 404 "));
    assert!(fetch(&served, "GET /primary/1024 HTTP/1.1").await.starts_with("HTTP/1.1 404 "));
    assert!(fetch(&served, "GET /v1/status HTTP/1.1").await.ends_with("not in this test\n"));
}
