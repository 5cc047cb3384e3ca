//! Keys without an expiry nearly fill a database under `volatile-lru`, so each new key is a victim at once.
//!
//! Clients remove the expiry of their keys meanwhile, alone or in a transaction. After a PERSIST that has
//! succeeded, the key stays, and no event reports its eviction.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use rand::RngExt;

use super::cache::{Cache, LIMIT};
use crate::resp::reply::{Reply, lines};
use crate::resp::wire::{PAUSE, dawdle};

const CLIENTS: usize = 6;
/// Number of the keys without an expiry.
const LASTING: u64 = 64;
/// Tries of each client, at least.
const TRIES_MIN: usize = 15;

pub(crate) async fn prepare(cache: &Cache) -> Result<(), String> {
    cache.insist("CONFIG SET notify-keyspace-events Ee").await?;
    for number in 0..LASTING {
        let len = (LIMIT - 600 - cache.bytes()) / (LASTING - number);
        cache.insist(&format!("SET lasting{number} {}", cache.value(len as usize))).await?;
    }
    cache.limit(LIMIT, "volatile-lru").await
}

/// Runs the clients until the faults have ended.
pub(crate) async fn run(cache: &Cache) -> Result<(), String> {
    let mut evicted = BTreeSet::new();
    let persisted = tokio::select! {
        biased;
        persisted = try_join_all((0..CLIENTS).map(|_| work(cache))) => persisted?.concat(),
        () = listen(cache, &mut evicted) => Vec::new(),
    };
    if let Some(key) = persisted.iter().find(|key| evicted.contains(*key)) {
        return Err(format!("{key} was evicted, although its PERSIST has succeeded"));
    }
    let lasting = Vec::from_iter((0..LASTING).map(|number| format!("lasting{number}"))).join(" ");
    cache.expect(&format!("EXISTS {lasting}"), Reply::Int(LASTING.cast_signed())).await
}

/// Collects the evicted keys, for ever.
async fn listen(cache: &Cache, evicted: &mut BTreeSet<String>) {
    loop {
        let mut wire = cache.site.connect(&mut cache.rng()).await;
        wire.send(&lines("SUBSCRIBE __keyevent@1__:evicted"));
        while let Some(message) = wire.read().await {
            evicted.extend(message.texts().get(2).map(|key| (*key).to_owned()));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the keys whose PERSIST has succeeded.
async fn work(cache: &Cache) -> Result<Vec<String>, String> {
    let (mut rng, mut persisted) = (cache.rng(), Vec::new());
    for _ in (0..).take_while(|tries| *tries < TRIES_MIN || !cache.site.is_stopped()) {
        let (key, value) = (format!("k{}", cache.site.next_number()), cache.value(300));
        dawdle(&mut rng, 50).await;
        cache.ask(&format!("SET {key} {value} EX 100000")).await;
        let text = match rng.random() {
            true => format!("MULTI; PERSIST {key}; EXISTS other-{key}; EXEC"),
            false => format!("PERSIST {key}"),
        };
        let successes = [Reply::Int(1), Reply::List(vec![Reply::Int(1), Reply::Int(0)])];
        if cache.ask(&text).await.is_some_and(|reply| successes.contains(&reply)) {
            dawdle(&mut rng, 100).await;
            cache.expect(&format!("GET {key}"), Reply::Text(value)).await?;
            persisted.push(key.clone());
        }
        cache.insist(&format!("DEL {key}")).await?;
    }
    Ok(persisted)
}
