//! The effects of the settings of the log, of the pace of background work, and of clients' connections.

use anyhow::{Result, ensure};
use caskade_tests::{Node, with_cluster};
use redis::cmd;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{LIMIT, Unobserved, say, set, starting_with};

pub(super) const KEYS: &[&str] = &[
    "background_p99_percent",
    "client_idle_s",
    "client_unread_s",
    "log_file",
    "log_level",
    "max_clients",
    "notify_keyspace_events",
    "repair_interval_ms",
];

fn has_logged(node: &Node, text: &str) -> Result<()> {
    ensure!(node.log().contains(text), "the log lacks {text:?}");
    Ok(())
}

async fn background(node: &Node, unobserved: &mut Unobserved) -> Result<()> {
    say(&node.addr(), "AUTH nobody wrong").await?;
    set(node, "log_level", "info,caskade=debug").await?;
    say(&node.addr(), "AUTH nobody wrong").await?;
    let logs_the_second = async || {
        ensure!(node.log().matches("log-in failed").count() == 1, "{}", node.log());
        Ok(())
    };
    unobserved.observe("log_level", logs_the_second).await?;
    let compared = async || has_logged(node, "compared the copies of all partitions");
    unobserved.change(node, ("repair_interval_ms", "1000"), compared).await?;
    let mut client = node.client().await?;
    let keys = vec!["k".to_owned(); 1000];
    // The node paces its background work only while clients are busy.
    let is_paced = async || {
        let mut reads = redis::pipe();
        for key in &keys {
            reads.get(key).ignore();
        }
        client.pipeline::<()>(&reads).await?;
        has_logged(node, "changed the rate of background work")
    };
    unobserved.change(node, ("background_p99_percent", "200"), is_paced).await
}

async fn connections(node: &Node, unobserved: &mut Unobserved) -> Result<()> {
    let mut subscriber = BufReader::new(TcpStream::connect(node.addr()).await?);
    subscriber.write_all(b"SUBSCRIBE __keyevent@0__:set\r\n").await?;
    let mut read_up_to = async |last: &str| {
        let mut line = String::new();
        while line.trim_end() != last {
            line.clear();
            ensure!(subscriber.read_line(&mut line).await? > 0, "the connection ended");
        }
        Ok(())
    };
    read_up_to(":1").await?;
    let is_notified = async || {
        node.client().await?.set("large", &"v".repeat(1 << 20)).await?;
        read_up_to("large").await
    };
    unobserved.change(node, ("notify_keyspace_events", "EA"), is_notified).await?;

    // The subscriber is the one client.
    let is_rejected = async || {
        let reply = say(&node.addr(), "GET k").await?;
        ensure!(reply.contains("max number of clients"), "{reply}");
        Ok(())
    };
    unobserved.change(node, ("max_clients", "1"), is_rejected).await?;
    set(node, "max_clients", "100").await?;

    set(node, "client_unread_s", "1").await?;
    let mut deaf = TcpStream::connect(node.addr()).await?;
    deaf.write_all("GET large\r\n".repeat(64).as_bytes()).await?;
    let is_cut = async || {
        let info: String = node.client().await?.ask(&cmd("INFO")).await?;
        ensure!(!info.contains("client_output_buffer_limit_disconnections:0"));
        ensure!(info.contains("client_output_buffer_limit_disconnections:"), "{info}");
        Ok(())
    };
    unobserved.observe("client_unread_s", is_cut).await?;

    let is_closed = async || {
        ensure!(TcpStream::connect(node.addr()).await?.read(&mut [0]).await? == 0);
        Ok(())
    };
    unobserved.change(node, ("client_idle_s", "1"), is_closed).await
}

#[test]
fn log_pace_and_limits_of_clients_change() {
    let never =
        [("background_p99_percent", "0"), ("client_unread_s", "86400"), ("repair_interval_ms", "2592000000")];
    let folder = tempfile::tempdir().unwrap();
    let (file, log) = (folder.path().join("caskd.toml"), folder.path().join("log"));
    std::fs::write(&file, "").unwrap();
    with_cluster(starting_with(1, &never).arg("--config", file.to_str().unwrap()), LIMIT, async |cluster| {
        let mut unobserved = Unobserved::of(KEYS);
        background(cluster.node(0)?, &mut unobserved).await?;
        connections(cluster.node(0)?, &mut unobserved).await?;
        std::fs::write(&file, format!("log_file = '{}'\n", log.display()))?;
        cluster.node_mut(0)?.signal(Signal::HUP)?;
        let is_written = async || {
            ensure!(std::fs::read_to_string(&log)?.contains("SIGHUP"));
            Ok(())
        };
        unobserved.observe("log_file", is_written).await?;
        unobserved.finish()
    });
}
