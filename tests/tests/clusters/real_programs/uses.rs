//! The uses of keys that the nodes note: for the hot keys, and for the eviction from a cache.

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::wire::Wire;
use caskade_tests::{Builder, Cluster, eventually, run, with_cluster};
use tokio::task::block_in_place;

use super::{LIMIT, WAIT, pipeline, wait_until_ready};
use crate::calls::{ask, talk};
use crate::databases::caskctl;

/// Requests for one key. At least one in 255 operations of a thread is sampled.
const REQUESTS: usize = 1000;
/// Keys of each kind in the cache.
const KEYS: usize = 200;

#[test]
fn scripts_make_keys_hot_and_reads_without_touch_keep_none_in_a_cache() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        wait_until_ready(cluster).await?;
        finds_hot_keys(cluster).await?;
        evicts_untouched_keys(cluster).await
    });
}

async fn finds_hot_keys(cluster: &Cluster) -> Result<()> {
    let pop = |key: &str| format!("EVAL return(redis.call('RPOP',KEYS[1])) 1 {key}");
    let mut keys = Vec::from(["shared", "undeclared", "{set}second"].map(str::to_owned));
    let addr = cluster.node(0)?.addr();
    block_in_place(|| {
        // One of the nodes is the primary of these keys, and runs the script at once.
        for (number, addr) in cluster.addrs().iter().enumerate() {
            let wire = &mut Wire::connect(addr)?;
            let key = format!("{{queue}}{number}");
            (0..REQUESTS).try_for_each(|_| talk(wire, &[(&pop(&key), "null")]))?;
            keys.push(key);
        }
        let wire = &mut Wire::connect(&addr)?;
        pipeline(wire, vec![pop("shared"); REQUESTS])?;
        let undeclared = "EVAL return(redis.call('LLEN',ARGV[1])) 0 undeclared";
        (0..REQUESTS).try_for_each(|_| talk(wire, &[(undeclared, "0")]))?;
        pipeline(wire, vec![format!("SINTER {{set}}first{}", " {set}second".repeat(20)); REQUESTS])
    })?;
    let are_listed = async || {
        let listed = run(caskctl(&addr, "hotkeys -n 20 --json")?).await?.success()?;
        let missing = keys.iter().find(|key| !listed.contains(&format!(r#""{key}""#)));
        ensure!(missing.is_none(), "{missing:?} is not in {listed}");
        Ok(())
    };
    eventually("the samples have arrived", WAIT, are_listed).await
}

/// Sets the limit of database 1, and returns its bytes once they fit.
async fn limit(cluster: &Cluster, bytes: u64) -> Result<u64> {
    let node = cluster.node(0)?;
    let words = format!("database limit 1 {bytes} --policy allkeys-lru");
    eventually("the limit is set", WAIT, async || run(caskctl(&node.addr(), &words)?).await?.success())
        .await?;
    let used = async || {
        let limit = node.status().await?.limits.pop().context("no limit")?;
        limit.used_bytes.filter(|used| *used > 0 && *used <= bytes).with_context(|| format!("{limit:?}"))
    };
    eventually("the database fits", WAIT, used).await
}

async fn evicts_untouched_keys(cluster: &Cluster) -> Result<()> {
    let wire = &mut Wire::connect(&cluster.node(0)?.addr())?;
    let value = "v".repeat(1000);
    let each = |pattern: &str| Vec::from_iter((0..KEYS).map(|key| pattern.replace('#', &key.to_string())));
    talk(wire, &[("SELECT 1", "OK")])?;
    // Only writes under a limit count as uses.
    for write in ["SET a#", "SET b#", "HSET c# f", "SET d#", "SET e#", "SET f#", "SET g#"] {
        pipeline(wire, each(&format!("{write} {value}")))?;
    }
    for write in ["SET used#", "SET touched#"] {
        pipeline(wire, each(&format!("{write} v")))?;
    }
    let bytes = limit(cluster, 1 << 30).await?;
    talk(wire, &[("CLIENT NO-TOUCH ON", "OK")])?;
    for (read, expected) in [
        ("GET a#", value.clone()),
        ("GETRANGE b# 0 1", "vv".to_owned()),
        ("HGETALL c#", format!("f {value}")),
        ("MGET d# absent c# e#", format!("{value} null null {value}")),
        ("MGET f# {f#}absent", format!("{value} null")),
        ("MGET g#", value.clone()),
        ("LLEN a#", "WRONGTYPE Operation against a key holding the wrong kind of value".to_owned()),
        ("TOUCH touched# absent", "1".to_owned()),
    ] {
        let replies = block_in_place(|| pipeline(wire, each(read)))?;
        ensure!(replies.iter().all(|reply| *reply == expected), "{read}: {:.100}", replies[0]);
    }
    talk(wire, &[("RESET", "RESET"), ("SELECT 1", "OK")])?;
    pipeline(wire, each("GET used#"))?;
    limit(cluster, bytes / 2).await?;
    for kind in ["a", "b", "c", "d", "e", "f", "g", "used", "touched"] {
        let left: usize = ask(wire, &format!("EXISTS {}", each(&format!("{kind}#")).join(" ")))?.parse()?;
        ensure!(
            if kind.len() == 1 { left < KEYS * 4 / 5 } else { left == KEYS },
            "{left} of {kind} are left"
        );
    }
    Ok(())
}
