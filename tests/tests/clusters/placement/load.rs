//! Keys of all types in database 0, and clients whose replies show a lost write.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::{Client, Cluster, eventually};
use futures::future::{try_join, try_join_all, try_join3};
use redis::{Cmd, FromRedisValue, cmd};

use super::WAIT;

/// Number of the small strings.
pub(super) const STRINGS: usize = 2_000;
/// Elements of each large collection.
const ELEMENTS: usize = 3_000;
const PAUSE: Duration = Duration::from_millis(10);

/// The dump and the expiry of each key that [`fill`] has written.
pub(super) type Contents = BTreeMap<String, (Vec<u8>, i64)>;

/// Writes keys whose names begin with `still:`.
pub(super) async fn fill(cluster: &Cluster) -> Result<()> {
    let mut writes = redis::pipe();
    writes.cmd("FLUSHDB");
    for (size, elements) in [("small", 3), ("large", ELEMENTS)] {
        let key = |kind: &str| format!("still:{size}:{kind}");
        let texts = Vec::from_iter((0..elements).map(|number| format!("element {number:030}")));
        let scored = Vec::from_iter(texts.iter().enumerate());
        writes.rpush(key("list"), &texts).sadd(key("set"), &texts).expire(key("set"), 100_000);
        writes.zadd_multiple(key("zset"), &scored).hset_multiple(key("hash"), &scored);
        writes.cmd("HEXPIRE").arg(key("hash")).arg(&["100000", "FIELDS", "1", "1"]);
        writes.set_ex(key("string"), texts.concat().repeat(10), 100_000);
        for text in texts.iter().take(300) {
            writes.cmd("XADD").arg(key("stream")).arg(&["*", "text", text]);
        }
        writes.cmd("XGROUP").arg("CREATE").arg(key("stream")).arg(&["group", "0"]);
        writes.cmd("XREADGROUP").arg(&[
            "GROUP",
            "group",
            "one",
            "COUNT",
            "2",
            "STREAMS",
            &key("stream"),
            ">",
        ]);
    }
    writes.mset(&Vec::from_iter((0..STRINGS).map(|number| (format!("still:{number}"), number))));
    let write = async || cluster.node(0)?.client().await?.pipeline::<()>(&writes).await;
    eventually("the keys are written", WAIT, write).await
}

pub(super) async fn contents(cluster: &Cluster) -> Result<Contents> {
    eventually("the keys are read", WAIT, async || {
        let mut client = cluster.node(0)?.client().await?;
        let keys: Vec<String> = client.ask(cmd("KEYS").arg("still:*")).await?;
        let mut reads = redis::pipe();
        for key in &keys {
            reads.cmd("DUMP").arg(key).cmd("PEXPIRETIME").arg(key);
        }
        let found: Vec<(Vec<u8>, i64)> = client.pipeline(&reads).await?;
        Ok(keys.into_iter().zip(found).collect())
    })
    .await
}

/// Counters, a queue with a blocked worker, and keys that expire.
#[derive(Default)]
pub(super) struct Load {
    is_over: Cell<bool>,
    /// The last acknowledged value of each counter.
    counted: RefCell<BTreeMap<String, u64>>,
    /// The jobs that were acknowledged.
    jobs: RefCell<BTreeSet<u64>>,
    pub(super) errors: RefCell<Vec<String>>,
}

impl Load {
    /// Runs the clients during `work`, and checks afterwards that no acknowledged write is lost.
    pub(super) async fn during(
        &self,
        addrs: &[String],
        work: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let work = async {
            self.progress().await?;
            work.await?;
            self.progress().await?;
            self.is_over.set(true);
            Ok(())
        };
        let counters = try_join_all(addrs.iter().map(|addr| self.count(addr)));
        try_join3(work, counters, try_join(self.produce(&addrs[1]), self.work(&addrs[2]))).await?;
        eventually("all writes are there", WAIT, async || self.check(&addrs[0]).await).await
    }

    /// Waits until further jobs are acknowledged.
    pub(super) async fn progress(&self) -> Result<()> {
        let wanted = self.jobs.borrow().len() + 5;
        eventually("the clients write", WAIT, async || {
            ensure!(self.jobs.borrow().len() >= wanted, "{:?}", self.errors.borrow().last());
            Ok(())
        })
        .await
    }

    /// Sends a command after a short pause. Returns `None` after an error, and then connects again.
    async fn ask<T: FromRedisValue>(
        &self,
        kept: &mut Option<Client>,
        addr: &str,
        command: &Cmd,
    ) -> Option<T> {
        tokio::time::sleep(PAUSE).await;
        let mut client = match kept.take() {
            Some(client) => client,
            None => Client::connect(addr).await.ok()?,
        };
        let reply =
            client.ask(command).await.map_err(|error| self.errors.borrow_mut().push(error.to_string()));
        *kept = reply.is_ok().then_some(client);
        reply.ok()
    }

    async fn count(&self, addr: &str) -> Result<()> {
        const SCRIPT: &str = "local n = redis.call('INCR', KEYS[1]) \
                              redis.call('SET', KEYS[1] .. n, n, 'PX', 300) return n";
        let key = format!("counter:{addr}");
        let mut client = None;
        while !self.is_over.get() {
            let Some(value) = self.ask(&mut client, addr, cmd("EVAL").arg(SCRIPT).arg(1).arg(&key)).await
            else {
                continue;
            };
            let last = self.counted.borrow_mut().insert(key.clone(), value);
            ensure!(last < Some(value), "{key} goes from {last:?} to {value}");
        }
        Ok(())
    }

    async fn produce(&self, addr: &str) -> Result<()> {
        let mut client = None;
        for job in (0..).take_while(|_| !self.is_over.get()) {
            if self.ask::<u64>(&mut client, addr, cmd("RPUSH").arg("queue").arg(job)).await.is_some() {
                self.jobs.borrow_mut().insert(job);
            }
        }
        Ok(())
    }

    async fn work(&self, addr: &str) -> Result<()> {
        let mut client = None;
        while !self.is_over.get() {
            let take = cmd("BLMOVE").arg(&["queue", "done", "LEFT", "RIGHT", "1"]).to_owned();
            self.ask::<Option<u64>>(&mut client, addr, &take).await;
        }
        Ok(())
    }

    async fn check(&self, addr: &str) -> Result<()> {
        let mut client = Client::connect(addr).await?;
        let mut reads = redis::pipe();
        reads.atomic().lrange("done", 0, -1).lrange("queue", 0, -1);
        let stored = client.pipeline::<Vec<Vec<u64>>>(&reads).await?.concat();
        let distinct = BTreeSet::from_iter(stored.iter().copied());
        ensure!(distinct.len() == stored.len(), "a job is stored twice");
        let lost = Vec::from_iter(self.jobs.borrow().difference(&distinct).copied());
        ensure!(lost.is_empty(), "the jobs {lost:?} are lost");
        let counted = self.counted.borrow().clone();
        for (key, last) in counted {
            let value: u64 = client.ask(cmd("GET").arg(&key)).await?;
            ensure!(value >= last, "{key} was {last}, and is {value}");
        }
        Ok(())
    }
}
