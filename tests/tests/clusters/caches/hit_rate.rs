//! The hit rate of `allkeys-lru` under a Zipf load, beside an exact LRU and a Redis with as many keys.
//!
//! Redis samples its victims, and notes the use of a key only by the second. So the exact LRU is the stricter
//! comparison. `CASKADE_REDIS_PAUSE_MS=100` slows the reads of Redis until its clock can order them.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use caskade_tests::conformance::reference::Reference;
use caskade_tests::{Builder, Client, eventually, size, with_cluster};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redis::cmd;

use super::{LIMIT, WAIT, set_limit};

const VALUE_BYTES: usize = 1000;
/// Keys that are read together, before the missing ones are written.
const BATCH: usize = 50;

/// Draws reads of these many keys, with the exponent 0.99 of YCSB.
fn zipf(keys: usize) -> Vec<String> {
    let (mut rng, mut sum) = (StdRng::seed_from_u64(1), 0.0);
    let sums = Vec::from_iter((1..=keys).map(|rank| {
        sum += (rank as f64).powf(-0.99);
        sum
    }));
    let draws = (0..4 * keys).map(|_| rng.random_range(0.0..sum));
    draws.map(|drawn| format!("key:{:08}", sums.partition_point(|it| *it < drawn))).collect()
}

/// Returns the percentage of the reads that find their key, and the mean number of keys. Writes the others.
async fn replay(client: &mut Client, reads: &[String], pause: Duration) -> Result<(f64, usize)> {
    let (mut misses, mut sizes) = (0, Vec::<usize>::new());
    for (number, batch) in reads.chunks(BATCH).enumerate() {
        let found = eventually("the keys are read", WAIT, async || client.get_all(batch).await).await?;
        let missing = batch.iter().zip(found).filter(|(_, value)| value.is_none());
        let records = Vec::from_iter(missing.map(|(key, _)| (key, [b'x'; VALUE_BYTES])));
        misses += records.len();
        if !records.is_empty() {
            eventually("the keys are written", WAIT, async || client.set_all(&records).await).await?;
        }
        std::thread::sleep(pause);
        if number % 25 == 0 {
            sizes.extend(client.ask::<usize>(&cmd("DBSIZE")).await);
        }
    }
    Ok((100.0 - 100.0 * misses as f64 / reads.len() as f64, sizes.iter().sum::<usize>() / sizes.len().max(1)))
}

/// Returns the same percentage for an exact LRU of this size, without the first reads.
fn exact_lru(reads: &[String], unmeasured: usize, capacity: usize) -> f64 {
    let (mut times, mut by_time, mut hits) = (BTreeMap::new(), BTreeMap::new(), 0);
    for (batch, first) in reads.chunks(BATCH).zip((0..).step_by(BATCH)) {
        hits += batch.iter().filter(|key| first >= unmeasured && times.contains_key(key)).count();
        for (key, time) in batch.iter().zip(first..) {
            by_time.insert(time, key);
            if let Some(former) = times.insert(key, time) {
                by_time.remove(&former);
            } else if times.len() > capacity
                && let Some((_, oldest)) = by_time.pop_first()
            {
                times.remove(oldest);
            }
        }
    }
    100.0 * hits as f64 / (reads.len() - unmeasured) as f64
}

/// Gives Redis the memory that it needs for this many keys under these reads.
async fn limit_redis(client: &mut Client, keys: usize, reads: &[String]) -> Result<()> {
    let mut bytes = (2 << 20) + keys * VALUE_BYTES;
    client.ask::<()>(cmd("CONFIG").arg(&["SET", "maxmemory-policy", "allkeys-lru"])).await?;
    for _ in 0..4 {
        client.ask::<()>(cmd("CONFIG").arg("SET").arg("maxmemory").arg(bytes)).await?;
        replay(client, reads, Duration::ZERO).await?;
        bytes = bytes + keys * VALUE_BYTES - client.ask::<usize>(&cmd("DBSIZE")).await? * VALUE_BYTES;
    }
    Ok(())
}

#[test]
fn hit_rate_is_within_two_points_of_redis_and_of_an_exact_lru() {
    with_cluster(Builder::new(3).sync("never"), LIMIT, async |cluster| {
        let (redis, keys) = (Reference::start_alone().await?, size("CASKADE_CACHE_KEYS", 20_000));
        let (node, reads) = (cluster.node(0)?, zipf(keys));
        set_limit(&node.addr(), &format!("0 {} --policy allkeys-lru", keys / 10 * (VALUE_BYTES + 50)))
            .await?;
        let (mut ours, mut theirs) = (node.client().await?, Client::connect(redis.addr()).await?);
        replay(&mut ours, &reads[..keys], Duration::ZERO).await?;
        let (rate, held) = replay(&mut ours, &reads[keys..], Duration::ZERO).await?;
        limit_redis(&mut theirs, held, &reads[..keys]).await?;
        let pause = Duration::from_millis(size("CASKADE_REDIS_PAUSE_MS", 0));
        replay(&mut theirs, &reads[..keys], pause).await?;
        let (of_redis, held_by_redis) = replay(&mut theirs, &reads[keys..], pause).await?;
        let exact = exact_lru(&reads, keys, held);
        let figures = format!(
            "hits: {rate:.1} % with {held} keys; exact LRU {exact:.1} %; Redis {of_redis:.1} % with \
             {held_by_redis} keys"
        );
        writeln!(std::io::stderr(), "{figures}")?;
        ensure!(rate + 2.0 >= exact.max(of_redis) && (keys / 11..keys / 9).contains(&held), "{figures}");
        Ok(())
    });
}
