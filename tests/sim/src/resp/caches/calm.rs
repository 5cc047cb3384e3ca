//! Dialogues with a limited database whose replies are certain, because no random fault disturbs them.

use std::time::Duration;

use caskade_kv::shrink_limits;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::cache::{Cache, LIMIT};
use crate::resp::reply::{Reply, lines};
use crate::resp::wire::TRIES;
use crate::together;

/// Time within which all nodes know the size of a database.
const COUNTED: Duration = Duration::from_secs(1);
/// Time within which an element returns from a client that reads nothing.
const RETURNED: Duration = Duration::from_secs(25);
const HOT: &str = "hot0 hot1 hot2 hot3 hot4 hot5";

/// Checks that a burst waits for the evictions, that used keys stay, and that the limit follows a swap.
pub(crate) async fn recency(cache: &Cache) -> Result<(), String> {
    cache.limit(LIMIT, "allkeys-lru").await?;
    cache.insist("SET watched 1").await?;
    let mut watcher = cache.site.connect_steadily(0)?;
    watcher.exchange(&lines("SELECT 1; WATCH watched")).await;
    sleep(COUNTED).await;
    let write = async |number: usize| {
        let commands = lines(&format!("SELECT 1; {}", cache.new_keys(1 + number % 3)));
        match cache.site.connect_steadily(number % 3)?.exchange(&commands).await {
            replies if replies == vec![Reply::text("OK"); commands.len()] => cache.check_size(),
            replies => Err(format!("the writes of a burst get {replies:?}")),
        }
    };
    try_join_all((0..100).map(write)).await?;
    cache.check_at_rest().await?;
    cache.insist(&format!("MSET {} 1", HOT.replace(' ', " 1 "))).await?;
    for _ in 0..120 {
        cache.insist(&cache.new_keys(2)).await?;
        for read in ["GET hot0", "MGET hot1 hot2", "MULTI; GET hot3; GET hot4; EXEC", "GETBIT hot5 0"] {
            cache.insist(read).await?;
        }
    }
    cache.expect(&format!("EXISTS {HOT} watched"), Reply::Int(6)).await?;
    let replies = watcher.exchange(&lines("MULTI; GET hot0; EXEC")).await;
    if replies.last() != Some(&Reply::Nil) {
        return Err(format!("after the eviction of a watched key, a transaction gets {replies:?}"));
    }
    cache.insist(&format!("SELECT 0; {}", cache.new_keys(150))).await?;
    // The model of the topology log loses answers, and a second swap would undo the first.
    for _ in 0..TRIES {
        cache.ask("SWAPDB 0 1").await;
        sleep(COUNTED).await;
        if cache.insist("EXISTS hot0").await? == Reply::Int(0) {
            break;
        }
    }
    cache.expect("DBSIZE", Reply::Int(150)).await?;
    overfill(cache, 0).await
}

/// Checks that a full database with this number evicts for further keys.
async fn overfill(cache: &Cache, number: u16) -> Result<(), String> {
    // In one partition a pipeline is one write, and a write may pass the ceiling by its own size.
    let pipelines = if together::is_on() { 10 } else { 1 };
    for _ in 0..pipelines {
        cache.insist(&format!("SELECT {number}; {}", cache.new_keys(30 / pipelines))).await?;
    }
    cache.check_at_rest().await
}

/// Checks that a full queue rejects all that adds data, and can be emptied.
pub(crate) async fn quota(cache: &Cache) -> Result<(), String> {
    cache.limit(LIMIT, "noeviction").await?;
    cache.insist("XADD stream 1-1 a b; XGROUP CREATE stream group 0; SET same 1").await?;
    // The keydir has no exact length of such a value.
    cache.insist(&format!("SET long {}", cache.value(20_000))).await?;
    let mut jobs = Vec::new();
    loop {
        let job = cache.value(1000);
        match cache.ask(&format!("RPUSH list0 {job}")).await {
            Some(Reply::Int(_)) => jobs.push(Reply::Text(job)),
            Some(reply) if reply.code() == Some("OOM") && cache.bytes() >= LIMIT => break,
            reply => return Err(format!("with {} bytes, a push gets {reply:?}", cache.bytes())),
        }
    }
    // So the database stays full after a pop.
    cache.limit(LIMIT / 2, "noeviction").await?;
    let script = "EVAL return(redis.call('SET','a',1)) 0";
    for text in [
        "SET a 1",
        "APPEND same 1",
        "APPEND long 1",
        "MSET a 1 b 1",
        "COPY list0 b",
        script,
        "SELECT 0; SET a 1; MOVE a 1",
    ] {
        let reply = cache.ask(text).await;
        if reply.as_ref().and_then(Reply::code) != Some("OOM") {
            return Err(format!("in a full database, {text} gets {reply:?}"));
        }
    }
    for text in
        ["SET same 2", "EXPIRE long 1000", "XREADGROUP GROUP group me STREAMS stream >", "DEL same a b"]
    {
        cache.insist(text).await?;
    }
    let mut stalled = cache.site.connect_steadily(0)?;
    stalled.ask("SELECT 1").await;
    stalled.socket.stall();
    stalled.send(&lines("BLPOP list0 0"));
    sleep(COUNTED).await;
    cache.expect("LLEN list0", Reply::Int(jobs.len() as i64 - 1)).await?;
    sleep(RETURNED).await;
    for job in jobs {
        cache.expect("LPOP list0", job).await?;
    }
    cache.expect("RPUSH list0 again", Reply::Int(1)).await
}

/// Checks that evictions continue without a node, but not for ever.
pub(crate) async fn absence(cache: &Cache, node: usize) -> Result<(), String> {
    cache.limit(LIMIT, "allkeys-lru").await?;
    // If the absence stops all writes, the cache fills beforehand.
    // A primary then holds 64 tombstones.
    shrink_limits(1 << 16);
    let node = cache.holder_from(node);
    cache.site.world.lock().crash(node, false);
    for written in 0..1000 {
        match cache.ask(&cache.new_keys(1)).await {
            Some(Reply::Error(text)) if text.contains("while a node is missing") && written > 150 => {
                return Ok(());
            }
            Some(Reply::Error(text)) if written > 20 => return Err(format!("write {written} gets {text}")),
            _ => {}
        }
    }
    // Other builds cannot shrink the bound.
    if cfg!(debug_assertions) {
        Err("tombstones grow without a bound while a node is away".into())
    } else {
        Ok(())
    }
}

/// Checks that a whole cluster evicts again.
pub(crate) async fn after_absence(cache: &Cache) -> Result<(), String> {
    overfill(cache, 1).await
}
