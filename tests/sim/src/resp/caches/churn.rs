//! Clients write far more strings and lists than `allkeys-lru` keeps, and the same names in database 0.
//!
//! A read returns the newest value or nothing, a list is whole or absent, and an evicted value never returns.
//! Database 0 loses nothing.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use rand::RngExt;

use super::cache::{Cache, LIMIT, LISTS};
use crate::resp::reply::Reply;
use crate::resp::wire::dawdle;

const CLIENTS: usize = 8;
/// Strings of each client.
const STRINGS: usize = 60;
/// Acknowledged writes of each client, at least.
const WRITES_MIN: usize = 80;
/// Elements of each list.
const ELEMENTS: usize = 6;

/// The values that a key may have.
#[derive(Debug, Default)]
struct Possible {
    /// The last one that was acknowledged or read.
    newest: Option<String>,
    /// Those of writes with an unknown outcome, which may take effect at any time.
    unknown: Vec<String>,
}

pub(crate) async fn prepare(cache: &Cache) -> Result<(), String> {
    cache.limit(LIMIT, "allkeys-lru").await
}

/// Runs the clients until the faults have ended.
pub(crate) async fn run(cache: &Cache) -> Result<(), String> {
    try_join_all((0..CLIENTS).map(|client| work(cache, client))).await.map(drop)
}

async fn work(cache: &Cache, client: usize) -> Result<(), String> {
    let (mut rng, mut keys, mut writes) = (cache.rng(), BTreeMap::<String, Possible>::new(), 0);
    let (durable, mut failures) = (format!("s{client}:0"), 0);
    cache.insist(&format!("SELECT 0; SET {durable} kept EX 100000")).await?;
    while !cache.site.is_stopped() || writes < WRITES_MIN {
        let [a, b] = [(); 2].map(|()| format!("s{client}:{}", rng.random_range(0..STRINGS)));
        let list = format!("list{}", client + CLIENTS * rng.random_range(0..LISTS / CLIENTS));
        let kind = rng.random_range(0..4);
        let value = cache.value(if kind == 0 { 120 } else { rng.random_range(300..800) });
        let (text, written) = match kind {
            0 => {
                let elements = format!(" {value}").repeat(ELEMENTS);
                (format!("MULTI; DEL {list}; RPUSH {list}{elements}; EXEC"), vec![list])
            }
            1 => (format!("MSET {a} {value} {b} {value}"), vec![a, b]),
            _ => (format!("SET {a} {value}"), vec![a]),
        };
        check_read(cache, &written[0], keys.entry(written[0].clone()).or_default()).await?;
        let reply = cache.ask(&text).await;
        let is_done = reply.as_ref().is_some_and(|reply| reply.code().is_none());
        (writes, failures) = (writes + usize::from(is_done), failures + usize::from(!is_done));
        if failures > 100 * WRITES_MIN || reply.as_ref().and_then(Reply::code) == Some("OOM") {
            return Err(format!("a cache answers {reply:?}"));
        }
        for key in written {
            let possible = keys.entry(key).or_default();
            if is_done {
                possible.newest = Some(value.clone());
            } else if !reply.as_ref().is_some_and(Reply::is_refusal) {
                possible.unknown.push(value.clone());
            }
        }
        dawdle(&mut rng, 30).await;
    }
    cache.expect(&format!("SELECT 0; GET {durable}"), Reply::text("kept")).await
}

async fn check_read(cache: &Cache, key: &str, possible: &mut Possible) -> Result<(), String> {
    let (text, count) = match key.starts_with("list") {
        true => (format!("LRANGE {key} 0 -1"), ELEMENTS),
        false => (format!("GET {key}"), 1),
    };
    let Some(reply) = cache.ask(&text).await.filter(|reply| reply.code() != Some("TRYAGAIN")) else {
        return Ok(());
    };
    let found = reply.texts();
    let is_known =
        possible.newest.iter().chain(&possible.unknown).any(|it| found == vec![it.as_str(); count]);
    if reply.code().is_some() || !found.is_empty() && !is_known {
        return Err(format!("{text} gets {reply:?}, and may get {possible:?}"));
    }
    possible.newest = found.first().map(|value| (*value).to_owned());
    Ok(())
}
