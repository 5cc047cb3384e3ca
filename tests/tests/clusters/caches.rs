//! Limits of databases: what operators and clients see of a cache and of a quota.

pub(crate) mod beside_queue;
mod hit_rate;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_api::capacity::DatabaseLimit;
use caskade_tests::conformance::reference::Reference;
use caskade_tests::conformance::wire::Wire;
use caskade_tests::prometheus::fetch;
use caskade_tests::{Builder, Node, binary, eventually, run, with_cluster};

use super::databases::{ask, caskctl, memcached, receive, talk};

const LIMIT: Duration = Duration::from_secs(400);
const WAIT: Duration = Duration::from_secs(90);

/// Runs `caskctl database limit`, again while nodes are too busy to confirm it.
async fn set_limit(addr: &str, words: &str) -> Result<String> {
    let set = async || run(caskctl(addr, &format!("database limit {words}"))?).await?.success();
    eventually("the limit is set", WAIT, set).await
}

/// Waits until the only limited database fits.
async fn until(node: &Node, fits: impl Fn(&DatabaseLimit) -> bool) -> Result<DatabaseLimit> {
    let read = async || {
        let limit = node.status().await?.limits.pop().context("no limit")?;
        ensure!(limit.used_bytes.is_some() && fits(&limit), "{limit:?}");
        Ok(limit)
    };
    eventually("the database has its size", WAIT, read).await
}

fn fill(wire: &mut Wire, prefix: &str, keys: usize) -> Result<()> {
    (0..keys).try_for_each(|key| talk(wire, &[(&format!("SET {prefix}{key} {}", "x".repeat(1000)), "OK")]))
}

fn has(text: &str, part: &str) -> Result<()> {
    ensure!(text.contains(part), "no {part:?} in {text}");
    Ok(())
}

#[test]
fn evictions_reach_subscribers_and_client_caches_and_show_in_every_tool() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let (node, addr) = (cluster.node(0)?, cluster.node(0)?.addr());
        let (mut wire, mut listener) = (Wire::connect(&addr)?, Wire::connect(&addr)?);
        set_limit(&addr, "1 1G --policy volatile-lru").await?;
        talk(&mut wire, &[("CONFIG SET notify-keyspace-events Ee", "OK"), ("SET a 1 EX 9999", "OK")])?;
        talk(&mut wire, &[("SELECT 1", "OK"), ("SET brief 1 EX 9999", "OK")])?;
        fill(&mut wire, "k", 100)?;
        let mut caching = Wire::connect(&addr)?;
        talk(&mut caching, &[("HELLO 3", "~proto"), ("SELECT 1", "OK"), ("CLIENT TRACKING ON", "OK")])?;
        talk(&mut caching, &[("GET brief", "1")])?;
        talk(&mut listener, &[("SUBSCRIBE __keyevent@1__:evicted", "~subscribe")])?;
        has(&set_limit(&addr, "1 64K").await?, "a limit of 64K, with the policy volatile-lru")?;
        let used = until(node, |it| it.is_full && it.evicted_keys == 1).await?.used_bytes.unwrap_or(0);
        receive(&mut listener, "evicted brief")?;
        receive(&mut caching, "invalidate brief")?;
        talk(
            &mut wire,
            &[
                ("DBSIZE", "100"),
                ("SET more 1 EX 9", "~OOM"),
                ("CONFIG GET maxmemory*", "maxmemory 65536 maxmemory-policy volatile-lru"),
                ("CONFIG SET maxmemory-policy noeviction", "~caskctl database limit"),
                ("INFO memory", "~maxmemory_policy:volatile-lru"),
                ("SELECT 0", "OK"),
                ("GET a", "1"),
                ("INFO memory", "~maxmemory_policy:noeviction"),
                ("INFO memory", &format!("~db1:limit=65536,policy=volatile-lru,evicted=1,used={used}")),
                ("INFO stats", "~evicted_keys:1\r"),
            ],
        )?;
        let metrics = fetch(&node.http_addr(), "/metrics")?;
        for (name, value) in
            [("evicted_keys_total", 1), ("database_limit_bytes", 65536), ("database_used_bytes", used)]
        {
            has(&metrics, &format!("caskade_{name}{{database=\"1\",policy=\"volatile-lru\"}} {value}"))?;
        }
        let list = run(caskctl(&addr, "database list")?).await?.success()?;
        has(&Vec::from_iter(list.split_whitespace()).join(" "), "volatile-lru 1")?;
        has(&run(caskctl(&addr, "doctor")?).await?.stdout, "(database-full)")?;
        let mut casktop = Command::new(binary("casktop")?);
        casktop.args(["--once", "--addr", &addr]);
        has(&run(casktop).await?.success()?, "volatile-lru, 1 evicted, full")
    });
}

#[test]
fn limit_serves_memcached_and_survives_a_new_placement_a_kill_and_a_restore() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let (addr, folder) = (cluster.node(0)?.addr(), tempfile::tempdir()?);
        let succeed = async |words: &str| run(caskctl(&addr, words)?).await?.success();
        set_limit(&addr, "0 64K --policy allkeys-lru").await?;
        talk(&mut Wire::connect(&addr)?, &[("CASK.DATABASES TOGETHER 0", "OK")])?;
        succeed(&format!("backup create {}/b", folder.path().display())).await?;
        set_limit(&addr, "0 off").await?;
        ensure!(cluster.node(0)?.status().await?.limits.is_empty());
        has(
            &succeed(&format!("backup restore {}/b --settings", folder.path().display())).await?,
            "limits: wrote 1",
        )?;
        cluster.node_mut(0)?.kill9()?;
        cluster.node_mut(0)?.restart().await?;
        let set = |key: usize, len: usize| {
            memcached(cluster, &format!("set k{key} 0 0 {len}\r\n{}\r\n", "x".repeat(len)))
        };
        for key in 0..100 {
            eventually("the value is stored", WAIT, async || has(&set(key, 2000)?, "STORED")).await?;
        }
        until(cluster.node(0)?, |it| it.evicted_keys >= 69 && it.used_bytes <= Some(it.limit_bytes)).await?;
        has(&memcached(cluster, "stats settings\r\n")?, "STAT maxbytes 65536")?;
        has(&set(0, 70_000)?, "SERVER_ERROR out of memory storing object")
    });
}

#[test]
fn limit_that_is_lowered_to_a_quarter_keeps_the_keys_that_were_read_last() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let node = cluster.node(0)?;
        let mut wire = Wire::connect(&node.addr())?;
        set_limit(&node.addr(), "0 1G --policy allkeys-lru").await?;
        until(node, |_| true).await?;
        fill(&mut wire, "hot", 50)?;
        fill(&mut wire, "cold", 950)?;
        let hot = Vec::from_iter((0..50).map(|key| format!("hot{key}")));
        node.client().await?.get_all(&hot).await?;
        set_limit(&node.addr(), "0 256K").await?;
        until(node, |it| it.evicted_keys > 700 && it.used_bytes <= Some(256 << 10)).await?;
        talk(&mut wire, &[(&format!("EXISTS {}", hot.join(" ")), "50")])
    });
}

#[test]
fn full_database_answers_as_a_full_redis_does() {
    with_cluster(Builder::new(1).sync("never"), LIMIT, async |cluster| {
        let (redis, addr) = (Reference::start_alone().await?, cluster.node(0)?.addr());
        let (mut ours, mut theirs) = (Wire::connect(&addr)?, Wire::connect(redis.addr())?);
        set_limit(&addr, "0 1G").await?;
        fill(&mut ours, "k", 100)?;
        let before =
            "SET s 1|RPUSH l a b c d|HSET h a 1 b 2|ZADD z 1 a 2 b|XADD x 1-1 a b|XGROUP CREATE x g 0";
        let after = "SET n 1|APPEND s 1|INCR n|MSET n 1 m 1|RPUSH l e|HSET h c 3|SADD n a|ZADD z 3 c|\
            COPY l n|XADD x 2-1 a b|GET s|EXPIRE s 9999|PERSIST s|LPOP l|BRPOP l 0|LTRIM l 0 0|HDEL h a|\
            ZPOPMIN z|XREADGROUP GROUP g c STREAMS x >|XACK x g 1-1|XTRIM x MAXLEN 0|\
            GETDEL s|DEL l h n|FLUSHDB";
        for lines in [before, after] {
            for line in lines.split('|') {
                talk(&mut ours, &[(line, &ask(&mut theirs, line)?)])?;
            }
            talk(&mut theirs, &[("CONFIG SET maxmemory 1", "OK")])?;
            set_limit(&addr, "0 64K").await?;
            until(cluster.node(0)?, |it| it.is_full == (lines == before)).await?;
        }
        talk(&mut ours, &[("SET n 1", "OK")])
    });
}

#[test]
fn wrong_limits_are_refused() {
    with_cluster(Builder::new(1), LIMIT, async |cluster| {
        let addr = cluster.node(0)?.addr();
        for (words, why) in [
            ("1 20", "at least 64K"),
            ("1 1,5G", "or a size of"),
            ("1 1G --policy allkeys-lfu", "must be allkeys-lru"),
            ("1 off --policy noeviction", "omit --policy"),
            ("999 1G", "out of range"),
        ] {
            has(&run(caskctl(&addr, &format!("database limit {words}"))?).await?.refusal()?, why)?;
        }
        let wrong = [("CASK.DATABASES LIMIT 1 1G", "~a size and a policy"), ("CASK.DATABASES LIMITS", "[]")];
        talk(&mut Wire::connect(&addr)?, &wrong)
    });
}
