//! A cache takes over ten times its limit beside BullMQ, while nodes are killed and one joins.
//!
//! All its values have one length, so DBSIZE gives its bytes without the counts that enforce the limit.

use std::cell::Cell;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::{Builder, Client, Cluster, NodeJs, eventually, size, with_cluster};
use futures::future::{try_join, try_join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::cmd;
use tokio::process::{Child, Command};

use super::{WAIT, set_limit, until};

/// Includes the time to install BullMQ.
const LIMIT: Duration = Duration::from_secs(900);
const VALUE_BYTES: usize = 4000;
/// Bytes of a record with its header and its stored key, at most.
const RECORD_BYTES: u64 = VALUE_BYTES as u64 + 72;
const WRITERS: usize = 3;
/// Keys of one pipeline.
const BATCH: usize = 10;
/// Keys of database 0 that nobody uses. They fill data files that have no dead bytes.
const IDLE_KEYS: usize = 600;

/// The figures of all writers.
#[derive(Default)]
struct Load {
    limit_bytes: u64,
    written_bytes: Cell<u64>,
    /// The writers wait when they have written this much.
    wanted_bytes: Cell<u64>,
    peak_bytes: Cell<u64>,
    hits: Cell<u64>,
    is_over: Cell<bool>,
}

/// The newest acknowledged value of each batch of one writer's keys; `None` after an unknown outcome.
type Newest = Vec<Option<String>>;

impl Load {
    /// Writes new keys through one node, and reads and overwrites recent ones.
    async fn write(&self, writer: usize, addr: &str) -> Result<()> {
        let (mut rng, mut newest, mut client) = (StdRng::seed_from_u64(writer as u64), Newest::new(), None);
        while !self.is_over.get() {
            let is_due = self.written_bytes.get() < self.wanted_bytes.get();
            let Some(connected) = client.as_mut().filter(|_| is_due) else {
                tokio::time::sleep(Duration::from_millis(100)).await;
                client = connect(addr).await.ok();
                continue;
            };
            let recent = newest.len().saturating_sub(rng.random_range(1..30));
            let batch = if rng.random() && newest.get(recent).is_some_and(Option::is_some) {
                recent
            } else {
                newest.len()
            };
            newest.resize(newest.len().max(batch + 1), None);
            let keys = Vec::from_iter((0..BATCH).map(|key| format!("{writer}:{:08}", batch * BATCH + key)));
            for found in connected.get_all(&keys).await.into_iter().flatten().flatten() {
                ensure!(String::from_utf8(found).ok() == newest[batch], "one of {keys:?} has an old value");
                self.hits.update(|hits| hits + 1);
            }
            let value = format!("{:x<VALUE_BYTES$}", rng.random::<u64>());
            let written = connected.set_all(&Vec::from_iter(keys.iter().map(|key| (key, &value)))).await;
            newest[batch] = written.is_ok().then_some(value);
            if written.is_err() {
                client = None;
                continue;
            }
            self.written_bytes.update(|bytes| bytes + (BATCH * VALUE_BYTES) as u64);
            let keys: u64 = connected.ask(&cmd("DBSIZE")).await.unwrap_or(0);
            self.peak_bytes.update(|peak| peak.max(keys * RECORD_BYTES));
        }
        Ok(())
    }

    /// Lets the writers write twice the limit, and does something to the cluster in the midst of that.
    async fn around<T>(&self, event: impl Future<Output = Result<T>>) -> Result<T> {
        let reach = async |bytes| {
            while self.written_bytes.get() < bytes {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let began = self.written_bytes.get();
        self.wanted_bytes.set(began + 2 * self.limit_bytes);
        reach(began + self.limit_bytes / 4).await;
        let result = event.await?;
        reach(self.wanted_bytes.get()).await;
        Ok(result)
    }

    async fn disturb(&self, cluster: &mut Cluster) -> Result<()> {
        self.around(async { Ok(()) }).await?;
        // First the coordinator, which divides the limit, and then another node.
        for offset in [0, 1] {
            let node = (cluster.wait_coordinator(WAIT).await? + offset) % WRITERS;
            self.around(async { cluster.node_mut(node)?.kill9() }).await?;
            cluster.node_mut(node)?.restart().await?;
            self.around(cluster.wait_converged(WAIT)).await?;
        }
        cluster.add_node().await?;
        self.around(cluster.wait_converged(WAIT)).await?;
        self.around(async { Ok(()) }).await?;
        self.is_over.set(true);
        Ok(())
    }
}

async fn connect(addr: &str) -> Result<Client> {
    let mut client = Client::connect(addr).await?;
    client.ask::<()>(cmd("SELECT").arg(1)).await?;
    Ok(client)
}

/// Starts producers and workers. After the end of its input, the program succeeds if all jobs are done.
pub(crate) async fn start_bullmq(cluster: &Cluster) -> Result<Child> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/load/bullmq_ledger.js");
    let mut node = Command::from(NodeJs::install().await?.command(&script));
    node.stdin(Stdio::piped()).stdout(Stdio::piped());
    Ok(node.arg(cluster.node(2)?.port().to_string()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?)
}

/// Returns the sum of a figure of INFO over all nodes.
async fn sum(cluster: &Cluster, name: &str) -> Result<u64> {
    let mut sum = 0;
    for node in cluster.nodes() {
        let info: String = node.client().await?.ask(cmd("INFO").arg("persistence").arg("memory")).await?;
        let figure = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        sum += figure.with_context(|| format!("no {name}"))?.parse::<u64>()?;
    }
    Ok(sum)
}

/// Checks that merges have freed the evicted keys on disk. Returns the figures of disk and memory.
async fn check_freed(cluster: &Cluster, load: &Load) -> Result<String> {
    let (disk, live) = (sum(cluster, "caskade_disk_bytes").await?, sum(cluster, "caskade_live_bytes").await?);
    let (tombstones, memory) =
        (sum(cluster, "caskade_tombstones").await?, sum(cluster, "used_memory").await?);
    let figures = format!("{disk} bytes on disk, {live} live, {memory} in memory, {tombstones} tombstones");
    // Each node also has an active file.
    ensure!(disk <= live * 3 / 2 + (8 << 20) && disk < load.written_bytes.get(), "{figures}");
    Ok(figures)
}

#[test]
fn cache_keeps_its_limit_and_the_queue_its_jobs_through_kills_and_a_join() {
    let builder = Builder::new(WRITERS).arg("--max-file-size", "1M").arg("--tombstone-keep-s", "0");
    with_cluster(builder.arg("--max-value-bytes", "512K"), LIMIT, async |cluster| {
        let addrs = cluster.addrs();
        let load = Load { limit_bytes: size("CASKADE_CACHE_MIB", 3) << 20, ..Load::default() };
        let idle = Vec::from_iter((0..IDLE_KEYS).map(|key| format!("0:{key:08}")));
        let records = Vec::from_iter(idle.iter().map(|key| (key, [b'i'; VALUE_BYTES])));
        let store = async || cluster.node(0)?.client().await?.set_all(&records).await;
        eventually("the idle keys are written", WAIT, store).await?;
        set_limit(&addrs[0], &format!("1 {} --policy allkeys-lru", load.limit_bytes)).await?;
        let queue = start_bullmq(cluster).await?;
        let writers = try_join_all(addrs.iter().enumerate().map(|(writer, addr)| load.write(writer, addr)));
        try_join(writers, load.disturb(cluster)).await?;

        let ended = queue.wait_with_output().await?;
        let jobs = String::from_utf8([ended.stderr, ended.stdout].concat())?;
        ensure!(ended.status.success() && !jobs.contains("Eviction policy"), "{jobs}");
        let read = async || cluster.node(0)?.client().await?.get_all(&idle).await;
        let kept = eventually("the idle keys are read", WAIT, read).await?;
        ensure!(kept.iter().all(|it| it.as_deref() == Some(&records[0].1)), "database 0 has lost a key");
        let at_rest = Some(load.limit_bytes * 9 / 10)..=Some(load.limit_bytes);
        until(cluster.node(3)?, |it| at_rest.contains(&it.used_bytes)).await?;
        let freed =
            eventually("merges free the space", WAIT, async || check_freed(cluster, &load).await).await?;
        let [written, peak] =
            [&load.written_bytes, &load.peak_bytes].map(|it| it.get() * 100 / load.limit_bytes);
        let figures = format!("written {written} %, peak {peak} %, {} hits; {freed}", load.hits.get());
        writeln!(std::io::stderr(), "{figures}; {}", jobs.lines().last().unwrap_or_default())?;
        ensure!(written >= 1000 && (90..110).contains(&peak) && load.hits.get() > 0, "{figures}");
        Ok(())
    });
}
