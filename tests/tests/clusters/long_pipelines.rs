//! Clients that send a whole pipeline before they read, and pipelines that read between their writes.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::conformance::reply::Reply;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, keys_led_by, prometheus, with_cluster};

use crate::redis_clients::LIMIT;

/// Time without progress after which a client gives up: shorter than `client_unread_s`.
const STEP_MAX: Duration = Duration::from_secs(30);
/// Requests of a long pipeline: with their values, far more than the buffers of two sockets hold.
const REQUESTS: usize = 4000;
const VALUE_BYTES: usize = 10_000;
/// Writes of a pipeline that reads between them.
const WRITES: usize = 2000;

/// Requests and their replies, as bytes.
#[derive(Default)]
struct Script {
    requests: String,
    replies: String,
}

impl Script {
    /// Joins the requests and replies that `step` returns for each number.
    fn of(count: usize, step: impl Fn(usize) -> (String, String)) -> Self {
        let (requests, replies) = (0..count).map(step).unzip();
        Self { requests, replies }
    }

    /// Sends all requests, and only then reads: as many bytes as the replies have, or up to the end.
    fn send(&self, addr: &str) -> Result<String> {
        tokio::task::block_in_place(|| {
            let mut stream = TcpStream::connect(addr)?;
            stream.set_write_timeout(Some(STEP_MAX))?;
            stream.set_read_timeout(Some(STEP_MAX))?;
            stream.write_all(self.requests.as_bytes()).context("sending the pipeline")?;
            let mut replies = String::new();
            stream.take(self.replies.len() as u64).read_to_string(&mut replies).context("reading")?;
            Ok(replies)
        })
    }

    fn check(&self, addr: &str) -> Result<()> {
        let replies = self.send(addr)?;
        let wrong = replies.lines().zip(self.replies.lines()).find(|(got, wanted)| got != wanted);
        ensure!(
            replies == self.replies,
            "{} bytes of replies; first difference: {wrong:.200?}",
            replies.len()
        );
        Ok(())
    }

    /// Checks that the first replies arrive, then an error, then the end. Returns the bytes of those replies.
    fn check_cut(&self, addr: &str, code: &str) -> Result<String> {
        let replies = self.send(addr)?;
        let (served, rest) = replies.split_once(&format!("{code} out of memory")).context("no error")?;
        ensure!(self.replies.starts_with(served), "the replies before the error are wrong");
        ensure!(rest.contains("client_buffer_bytes") && rest.lines().count() == 1, "{rest:.300}");
        Ok(served.to_owned())
    }
}

fn value(number: usize) -> String {
    format!("{number:x>VALUE_BYTES$}")
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn command(words: &[&str]) -> String {
    format!("*{}\r\n{}", words.len(), words.iter().map(|word| bulk(word)).collect::<String>())
}

fn echo(number: usize) -> (String, String) {
    (command(&["ECHO", &value(number)]), bulk(&value(number)))
}

fn set_and_get(key: &str, value: &str) -> (String, String) {
    (command(&["SET", key, value]) + &command(&["GET", key]), format!("+OK\r\n{}", bulk(value)))
}

fn set_and_get_in_memcached(key: &str, value: &str) -> (String, String) {
    let len = value.len();
    let requests = format!("set {key} 0 0 {len}\r\n{value}\r\nget {key}\r\n");
    (requests, format!("STORED\r\nVALUE {key} 0 {len}\r\n{value}\r\nEND\r\n"))
}

#[test]
fn every_reply_arrives_when_the_client_reads_only_after_sending() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        Script::of(REQUESTS, echo).check(&node.addr())?;
        Script::of(REQUESTS, |at| set_and_get(&format!("r{at}"), &value(at))).check(&node.addr())?;
        Script::of(REQUESTS, |at| set_and_get_in_memcached(&format!("m{at}"), &value(at)))
            .check(&node.memcached_addr())
    });
}

#[test]
fn all_transactions_run_if_their_client_closes_right_after_sending() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let requests = "MULTI\r\nINCR count\r\nEXEC\r\nPUBLISH news 1\r\n".repeat(200);
        TcpStream::connect(node.addr())?.write_all(requests.as_bytes())?;
        let mut client = node.client().await?;
        eventually("all transactions have run", STEP_MAX, async || {
            let count = client.get("count").await?;
            ensure!(count.as_deref() == Some("200"), "the count is {count:?}");
            Ok(())
        })
        .await
    });
}

#[test]
fn pipeline_beyond_the_memory_ends_with_an_error_behind_the_replies_of_what_was_done() {
    let builder = Builder::new(1).sync("never").arg("--client-buffer-bytes", "2MiB");
    with_cluster(builder, LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        Script::of(REQUESTS, echo).check_cut(&node.addr(), "-ERR")?;
        let served = Script::of(REQUESTS, |at| set_and_get(&format!("r{at}"), &value(at)))
            .check_cut(&node.addr(), "-ERR")?;
        let keys = Wire::connect(&node.addr())?.ask(&["DBSIZE"])?;
        ensure!(keys == Reply::Integer(served.matches("+OK").count() as i64), "{keys:?} keys were written");
        Script::of(REQUESTS, |at| set_and_get_in_memcached(&format!("m{at}"), &value(at)))
            .check_cut(&node.memcached_addr(), "SERVER_ERROR")?;
        Script::of(10, echo).check(&node.addr())
    });
}

/// Returns how often a node has synced its store for writes.
fn syncs(cluster: &Cluster, node: usize) -> Result<usize> {
    let page = prometheus::fetch(&cluster.node(node)?.http_addr(), "/metrics")?;
    let line = page.lines().find(|line| line.starts_with("caskade_store_sync_seconds_count"));
    Ok(line.and_then(|line| line.rsplit(' ').next()).context("no count of syncs")?.parse()?)
}

/// A sync for each write would make the pipeline many times slower than its writes alone.
#[test]
fn reads_between_the_writes_of_a_key_see_them_and_cost_no_sync_each() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        let (ring, ids) = (cluster.ring(0).await?, cluster.ids().await?);
        let key = keys_led_by(&mut cluster.node(0)?.client().await?, &ring, &ids[0], 1).await?.remove(0);
        let other_reads = |at: usize| {
            let (value, len) = (at.to_string(), at.to_string().len());
            let requests =
                format!("SET {key} {value}\r\nSTRLEN {key}\r\nMGET {key} {key}\r\nEXISTS {key}\r\n");
            (requests, format!("+OK\r\n:{len}\r\n*2\r\n{0}{0}:1\r\n", bulk(&value)))
        };
        let meta = |at: usize| {
            (format!("ms {key} 4\r\n{at:04}\r\nmg {key} v\r\n"), format!("HD\r\nVA 4\r\n{at:04}\r\n"))
        };
        // Through the primary, and through the node that forwards.
        for node in cluster.nodes() {
            for (script, addr) in [
                (Script::of(WRITES, |at| set_and_get(&key, &at.to_string())), node.addr()),
                (Script::of(WRITES, other_reads), node.addr()),
                (
                    Script::of(WRITES, |at| set_and_get_in_memcached(&key, &at.to_string())),
                    node.memcached_addr(),
                ),
                (Script::of(WRITES, meta), node.memcached_addr()),
            ] {
                let before = syncs(cluster, 1)?;
                script.check(&addr)?;
                let syncs = syncs(cluster, 1)? - before;
                ensure!(syncs < WRITES / 4, "{syncs} syncs for {WRITES} times {:.40?}", script.requests);
            }
        }
        Ok(())
    });
}

#[test]
fn versions_in_a_pipeline_with_reads_are_those_of_the_records() {
    with_cluster(Builder::new(2), LIMIT, async |cluster| {
        for node in cluster.nodes() {
            let mut wire = Wire::connect(&node.addr())?;
            let step = |at| format!("SET key {at}\r\nGET key\r\nCASK.GETV key\r\n");
            wire.send((0..50).map(step).collect::<String>().as_bytes())?;
            let replies = (0..150).map(|_| wire.read()).collect::<Result<Vec<_>>>()?;
            let versions: Vec<&Reply> = replies.iter().filter_map(|reply| reply.elements()?.get(1)).collect();
            ensure!(versions.len() == 50 && versions.is_sorted_by(|a, b| a < b), "{versions:?}");
            ensure!(wire.ask(&["CASK.GETV", "key"])? == replies[149]);
        }
        Ok(())
    });
}
