//! Nodes as Kubernetes and systemd see them: by the packaged probes, and by the reports of sd_notify(3).

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::prometheus::fetch;
use caskade_tests::{Builder, Cluster, Node, eventually, free_port, with_cluster, with_own_nodes};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::net::UnixDatagram;

use crate::waiting::wait_for_error;

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(60);
/// Keys that a node misses while it is stopped; at the lowest rate, their copy takes seconds.
const KEYS: usize = 300;
const VALUE_BYTES: usize = 2048;

fn with_slow_copies() -> Builder {
    Builder::new(3).sync("never").arg("--migration-bytes-per-s", "64K")
}

/// Stops node 0, writes keys, and starts it again without a wait. Returns the keys.
async fn restart_behind(cluster: &mut Cluster) -> Result<Vec<String>> {
    cluster.node_mut(0)?.stop().await?;
    let records: Vec<_> = (0..KEYS).map(|key| (format!("key:{key}"), vec![7; VALUE_BYTES])).collect();
    let mut client = cluster.node(1)?.client().await?;
    eventually("the others take writes", SOON, async || client.set_all(&records).await).await?;
    cluster.node_mut(0)?.spawn()?;
    Ok(records.into_iter().map(|(key, _)| key).collect())
}

async fn wait_for_probe(node: &Node, path: &str) -> Result<()> {
    eventually(path, SOON, async || fetch(&node.http_addr(), path).map(drop)).await
}

#[test]
fn restarted_node_is_ready_only_when_its_copies_are_in_sync() {
    with_cluster(with_slow_copies(), LIMIT, async |cluster| {
        restart_behind(cluster).await?;
        wait_for_probe(cluster.node(0)?, "/readyz").await?;
        let lacking = cluster.node(0)?.status().await?.partitions_under_replicated;
        ensure!(lacking == 0, "the node is ready while {lacking} partitions have one copy");
        Ok(())
    });
}

#[test]
fn planned_stop_waits_until_a_node_that_catches_up_can_take_over() {
    with_cluster(with_slow_copies(), LIMIT, async |cluster| {
        let keys = restart_behind(cluster).await?;
        cluster.node_mut(0)?.wait_ready().await?;
        let (id, next) = (cluster.node(1)?.status().await?.node_id, cluster.node_mut(1)?);
        next.signal(Signal::TERM)?;
        next.wait_end(SOON).await?.success()?;
        cluster.wait_member_state(&id, "down", SOON).await?;
        let unavailable = cluster.node(0)?.status().await?.partitions_unavailable;
        ensure!(unavailable == 0, "{unavailable} partitions are unavailable");
        let values = cluster.node(0)?.client().await?.get_all(&keys).await?;
        ensure!(values.iter().all(Option::is_some), "keys are missing");
        Ok(())
    });
}

#[test]
fn nodes_that_start_together_become_ready_while_another_stays_down() {
    with_cluster(with_slow_copies(), LIMIT, async |cluster| {
        // Node 2 keeps the only complete copy of some partitions of node 0.
        restart_behind(cluster).await?;
        cluster.kill9_all()?;
        for index in [0, 1] {
            cluster.node_mut(index)?.spawn()?;
        }
        for index in [0, 1] {
            wait_for_probe(cluster.node(index)?, "/readyz").await?;
        }
        Ok(())
    });
}

/// The socket on which a service manager receives the reports of one node.
struct Manager {
    socket: UnixDatagram,
    /// All lines received so far.
    reports: Vec<String>,
    _folder: TempDir,
}

impl Manager {
    /// Becomes the manager of the node from its next start on.
    fn of(node: &mut Node) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let path = folder.path().join("notify");
        node.set_variable("NOTIFY_SOCKET", path.to_str());
        Ok(Self { socket: UnixDatagram::bind(path)?, reports: Vec::new(), _folder: folder })
    }

    /// Receives reports until one has a line that begins with `wanted`; returns the lines of that report.
    async fn receive(&mut self, wanted: &str) -> Result<Vec<String>> {
        let received = async {
            let mut buffer = [0; 4096];
            loop {
                let bytes = self.socket.recv(&mut buffer).await?;
                let lines: Vec<_> = str::from_utf8(&buffer[..bytes])?.lines().map(str::to_owned).collect();
                self.reports.extend(lines.clone());
                if lines.iter().any(|line| line.starts_with(wanted)) {
                    return Ok(lines);
                }
            }
        };
        tokio::time::timeout(SOON, received).await.with_context(|| format!("no report {wanted}"))?
    }

    fn has_received(&self, line: &str) -> bool {
        self.reports.iter().any(|report| report == line)
    }
}

/// Checks that a node whose start cannot end is alive and not ready, for both kinds of managers.
async fn expect_starting(node: &Node, manager: &mut Manager) -> Result<()> {
    wait_for_probe(node, "/livez").await?;
    for path in ["/readyz", "/healthz", "/metrics"] {
        let answer = fetch(&node.http_addr(), path).err().context("the node is ready")?.to_string();
        ensure!(answer.contains(" 503 ") && answer.contains("it is starting"), "{answer}");
    }
    let report = manager.receive("EXTEND_TIMEOUT_USEC=").await?;
    ensure!(report.contains(&"WATCHDOG=1".to_owned()) && !manager.has_received("READY=1"), "{report:?}");
    Ok(())
}

#[test]
fn node_is_alive_while_its_start_waits_for_a_file() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(1).arg("--worker-threads", "1").prepare()?;
        // A pipe without a writer blocks the thread of the start, as the reading of a large store does.
        let (path, secret) = (cluster.secret_file().to_owned(), std::fs::read(cluster.secret_file())?);
        std::fs::remove_file(&path)?;
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0)?;
        let node = cluster.node_mut(0)?;
        let mut manager = Manager::of(node)?;
        node.spawn()?;
        expect_starting(node, &mut manager).await?;
        manager.receive("STATUS=starting: it reads its data directory").await?;
        wait_for_error(&node.addr(), "-LOADING", "it reads its data directory").await?;
        std::fs::OpenOptions::new().write(true).open(&path)?.write_all(&secret)?;
        manager.receive("READY=1").await?;
        wait_for_probe(node, "/readyz").await
    });
}

#[test]
fn node_is_alive_while_it_seeks_its_cluster() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(1).prepare()?;
        let node = cluster.node_mut(0)?;
        node.set_bootstrap(Some(format!("127.0.0.1:{}", free_port()?)));
        let mut manager = Manager::of(node)?;
        node.spawn()?;
        expect_starting(node, &mut manager).await?;
        node.stop().await
    });
}

#[test]
fn node_that_executes_itself_after_a_takeover_reports_no_stop() {
    with_cluster(Builder::new(2).arg("--pair-takeover", "auto"), LIMIT, async |cluster| {
        let mut manager = Manager::of(cluster.node_mut(1)?)?;
        cluster.node_mut(1)?.restart().await?;
        manager.receive("READY=1").await?;
        cluster.wait_converged(SOON).await?;
        cluster.node_mut(0)?.kill9()?;
        manager.receive("READY=1").await?;
        ensure!(cluster.node(1)?.status().await?.generation == 1, "the node has not taken over");
        ensure!(!manager.has_received("STOPPING=1"), "{:?}", manager.reports);
        let (stopped, reported) = tokio::join!(cluster.node_mut(1)?.stop(), manager.receive("STOPPING=1"));
        stopped.and(reported.map(drop))
    });
}

#[test]
fn machines_that_start_one_after_the_other_found_their_cluster() {
    with_own_nodes(LIMIT, async || {
        let mut cluster = Builder::new(3).prepare()?;
        let list = Vec::from_iter(cluster.nodes().iter().map(Node::peer_addr)).join(",");
        let mut managers = Vec::new();
        for node in cluster.nodes_mut() {
            node.set_bootstrap(Some(list.clone()));
            let mut manager = Manager::of(node)?;
            node.spawn()?;
            manager.receive("READY=1").await?;
            managers.push(manager);
        }
        wait_for_probe(cluster.node(0)?, "/readyz").await
    });
}
