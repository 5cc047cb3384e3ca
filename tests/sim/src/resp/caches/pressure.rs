//! Much must go at once, and the hot keys stay: after a lowered or a first limit, in bursts, and while their
//! primaries change. All keys have an expiry, so each policy that evicts may take any of them.

use std::time::Duration;

use futures::future::try_join_all;
use rand::RngExt;
use tokio::time::sleep;

use super::cache::{Cache, LIMIT};
use crate::resp::reply::Reply;
use crate::together;

/// A limit that the keys do not reach.
const WIDE: u64 = 8 * LIMIT;
/// Bytes of a value: with its key, a 256th of the limit.
const VALUE_BYTES: usize = 440;
/// Keys of one pipeline.
const BATCH: usize = 6;
/// Hot keys that fill a third of the limit, and those that fill a sixteenth.
const MANY_HOT: usize = 84;
const FEW_HOT: usize = 16;
/// Time after which a use is clearly older than the next one.
const LATER: Duration = Duration::from_millis(1_500);
/// Pause between two reads of a key that is in constant use.
const READ_PAUSE: Duration = Duration::from_millis(200);

/// A cache with a policy, and its hot keys.
struct Scene<'c> {
    cache: &'c Cache,
    policy: &'c str,
    hot: Vec<String>,
}

/// Plays all scenes. `healed` waits until the cluster is whole.
pub(crate) async fn run(
    cache: &Cache,
    policy: &str,
    healed: &impl AsyncFn() -> Result<(), String>,
) -> Result<(), String> {
    // One node has them all, and more of them than its share of the limit.
    let mut scene = Scene { cache, policy, hot: (0..MANY_HOT).map(|it| format!("{{hot}}{it}")).collect() };
    scene.lowered_limit().await?;
    scene.hot = (0..FEW_HOT).map(|number| format!("hot{number}")).collect();
    scene.bursts().await?;
    // A new primary of the only partition has no colder keys whose use it knows.
    if !together::is_on() {
        scene.failover(healed).await?;
    }
    scene.first_limit().await
}

impl Scene<'_> {
    fn set(&self, key: &str, bytes: usize) -> String {
        format!("SET {key} {} EX 100000", self.cache.value(bytes))
    }

    async fn write_hot(&self) -> Result<(), String> {
        for keys in self.hot.chunks(BATCH) {
            let sets = Vec::from_iter(keys.iter().map(|key| self.set(key, VALUE_BYTES)));
            self.cache.insist(&sets.join(";")).await?;
        }
        Ok(())
    }

    /// Writes this share of the limit in new keys, and returns their names.
    async fn write_cold(&self, percent: usize) -> Result<Vec<String>, String> {
        let write = async |_| {
            let tag = self.cache.site.next_number();
            let keys = Vec::from_iter((0..BATCH).map(|number| format!("{{{tag}}}{number}")));
            let sets = Vec::from_iter(keys.iter().map(|key| self.set(key, VALUE_BYTES)));
            self.cache.insist(&sets.join(";")).await.map(|_| keys)
        };
        Ok(try_join_all((0..256 * percent / 100 / BATCH).map(write)).await?.concat())
    }

    async fn read(&self, keys: &[String]) -> Result<(), String> {
        for keys in keys.chunks(BATCH) {
            self.cache.insist(&format!("MGET {}", keys.join(" "))).await?;
        }
        Ok(())
    }

    /// Checks that the cache comes to its limit, and still has all hot keys. Uses none of them.
    async fn check(&self, after: &str) -> Result<(), String> {
        self.cache.check_at_rest().await?;
        self.cache.judge_by(LIMIT);
        match self.cache.insist(&format!("EXISTS {}", self.hot.join(" "))).await? {
            Reply::Int(left) if left as usize == self.hot.len() => Ok(()),
            left => Err(format!("after {after}, {left:?} of {} hot keys are left", self.hot.len())),
        }
    }

    /// All keys were read, the hot ones last. Nobody uses any of them during the eviction.
    async fn lowered_limit(&self) -> Result<(), String> {
        self.cache.judge_by(WIDE);
        // Every policy notes uses.
        self.cache.limit(WIDE, "noeviction").await?;
        self.write_hot().await?;
        self.read(&self.write_cold(400).await?).await?;
        sleep(LATER).await;
        self.read(&self.hot).await?;
        sleep(LATER).await;
        self.cache.limit(LIMIT, self.policy).await?;
        self.check("a lowered limit").await
    }

    /// Each burst replaces a third of the cache between two uses of the hot keys.
    async fn bursts(&self) -> Result<(), String> {
        self.write_hot().await?;
        for _ in 0..4 {
            self.read(&self.hot).await?;
            self.write_cold(33).await?;
        }
        self.check("bursts of small values").await?;
        // A write may pass the ceiling by its own size.
        self.cache.judge_by(2 * LIMIT);
        for number in 0..4 {
            self.read(&self.hot).await?;
            self.cache.insist(&self.set(&format!("large{number}"), LIMIT as usize / 3)).await?;
        }
        self.read(&self.hot).await?;
        self.cache.insist("DEL large0 large1 large2 large3").await?;
        for _ in 0..3 {
            self.write_cold(33).await?;
            self.read(&self.hot).await?;
        }
        self.check("bursts of large values").await
    }

    /// Partitions fail over and return. Their new primaries see no use of the hot keys.
    async fn failover(&self, healed: &impl AsyncFn() -> Result<(), String>) -> Result<(), String> {
        let node = self.cache.rng().random_range(0..3);
        self.cache.site.world.lock().crash(node, false);
        self.check("a crash").await?;
        self.write_cold(10).await?;
        self.check("a failover").await?;
        self.read(&self.hot).await?;
        healed().await?;
        self.write_cold(10).await?;
        self.check("hand-overs").await
    }

    /// No node has noted any use, as after a restart of all nodes. Clients keep reading the hot keys.
    async fn first_limit(&self) -> Result<(), String> {
        self.cache.judge_by(WIDE);
        self.cache.expect("CASK.DATABASES LIMIT 1 off", Reply::text("OK")).await?;
        self.write_cold(200).await?;
        let keep_reading = async |key: &String| -> Result<(), String> {
            loop {
                self.cache.insist(&format!("GET {key}")).await?;
                sleep(READ_PAUSE).await;
            }
        };
        let limit = async {
            self.cache.limit(LIMIT, self.policy).await?;
            self.check("a first limit").await
        };
        tokio::select! {
            biased;
            read = try_join_all(self.hot.iter().map(keep_reading)) => read.map(drop),
            checked = limit => checked,
        }
    }
}
