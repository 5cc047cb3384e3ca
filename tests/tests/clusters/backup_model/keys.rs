//! The model of the keys, and the clients that write and read them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Client, Cluster, eventually};
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};
use redis::{Pipeline, cmd};

use super::commands::Stop;
use super::{WAIT_MAX, World};

const FAMILIES: [&str; 3] = ["cart:", "user:", "größe \"1\"\n"];
const FAMILY_KEYS: usize = 80;
/// Values of `--prefix`.
const PREFIXES: [&str; 4] = ["", "", "cart:", "user:1"];
/// The earliest expiry, in the year 2096.
const EXPIRY_MS: i64 = 4_000_000_000_000;
/// Distance of a moment from the writes before and after it, by the clock of every node.
const MARGIN_MS: i64 = 50;

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) value: Vec<u8>,
    /// As PEXPIRETIME returns it: -1 without an expiry.
    expiry_ms: i64,
}

pub(super) type Keys = BTreeMap<String, Record>;

/// Returns the keys that begin with `prefix`.
pub(super) fn within(keys: &Keys, prefix: &str) -> Keys {
    keys.clone().into_iter().filter(|(key, _)| key.starts_with(prefix)).collect()
}

/// Returns the names of the keys that differ, or that only one side has.
pub(super) fn differences<'a>(one: &'a Keys, other: &'a Keys) -> Vec<&'a String> {
    let names = one.keys().chain(other.keys().filter(|key| !one.contains_key(*key)));
    names.filter(|key| one.get(*key) != other.get(*key)).collect()
}

pub(super) fn ensure_equal(found: &Keys, expected: &Keys) -> Result<()> {
    let wrong = differences(found, expected);
    let shown = |keys: &Keys, key: &str| {
        keys.get(key).map(|it| (it.value.len(), it.value.first().copied(), it.expiry_ms))
    };
    let examples = wrong.iter().take(5).map(|key| (key, shown(found, key), shown(expected, key)));
    ensure!(
        wrong.is_empty(),
        "{} keys differ from the model; found and expected length, first byte and expiry: {:?}",
        wrong.len(),
        examples.collect::<Vec<_>>()
    );
    Ok(())
}

pub(super) async fn client(cluster: &Cluster) -> Result<Client> {
    cluster.nodes().iter().find(|node| node.is_running()).context("no node runs")?.client().await
}

/// Reads all keys of a cluster.
pub(super) async fn read(cluster: &Cluster) -> Result<Keys> {
    let mut client = client(cluster).await?;
    let names: Vec<String> = client.ask(cmd("KEYS").arg("*")).await?;
    if names.is_empty() {
        return Ok(Keys::new());
    }
    let mut reads = redis::pipe();
    for name in &names {
        reads.get(name).cmd("PEXPIRETIME").arg(name);
    }
    let found: Vec<(Option<Vec<u8>>, i64)> = client.pipeline(&reads).await?;
    let record =
        |(name, (value, expiry_ms)): (_, (Option<_>, _))| Some((name, Record { value: value?, expiry_ms }));
    Ok(names.into_iter().zip(found).filter_map(record).collect())
}

/// Returns the times of the nodes that run.
async fn times_ms(cluster: &Cluster) -> Result<Vec<i64>> {
    let mut times = Vec::new();
    for node in cluster.nodes().iter().filter(|node| node.is_running()) {
        let (seconds, micros): (i64, i64) = node.client().await?.ask(&cmd("TIME")).await?;
        times.push(seconds * 1000 + micros / 1000);
    }
    Ok(times)
}

impl World<'_> {
    pub(super) async fn check_keys(&self) -> Result<()> {
        ensure_equal(&read(self.cluster).await?, &self.keys).context("the cluster")
    }

    pub(super) async fn empty_spare(&self) -> Result<()> {
        Ok(client(&self.spare).await?.ask(&cmd("FLUSHALL")).await?)
    }

    /// Draws a value of `--prefix`. A command that awaits an interruption works on all keys.
    pub(super) fn draw_prefix(&mut self, stop: Option<Stop>) -> &'static str {
        PREFIXES.choose(&mut self.rng).copied().filter(|_| stop.is_none()).unwrap_or_default()
    }

    /// Notes the present keys as a target of undos.
    pub(super) async fn note_moment(&mut self) -> Result<()> {
        let at_ms = times_ms(self.cluster).await?.into_iter().max().context("no node runs")? + MARGIN_MS;
        while times_ms(self.cluster).await?.iter().any(|now_ms| *now_ms <= at_ms + MARGIN_MS) {
            tokio::time::sleep(Duration::from_millis(MARGIN_MS.unsigned_abs())).await;
        }
        let at = jiff::Timestamp::from_millisecond(at_ms)?.strftime("%FT%T%.3f").to_string();
        self.moments.push((at, self.keys.clone()));
        Ok(())
    }

    /// Draws writes and applies them to the model. A repetition of the commands leaves the same state.
    fn draw_writes(&mut self, count: usize) -> Pipeline {
        let (mut writes, rng) = (redis::pipe(), &mut self.rng);
        for _ in 0..count {
            let family = FAMILIES.choose(rng).copied().unwrap_or_default();
            let key = format!("{family}{}", rng.random_range(0..FAMILY_KEYS));
            let expiry_ms = EXPIRY_MS + rng.random_range(0..1_000_000);
            let mut value = vec![0; [0, 8, 8, 40, 40, 200, 200, 3000][rng.random_range(0..8)]];
            rng.fill_bytes(&mut value);
            if rng.random() {
                value.iter_mut().for_each(|byte| *byte = b'a' + *byte % 4);
            }
            match rng.random_range(0..10) {
                0 | 1 => {
                    writes.del(&key);
                    self.keys.remove(&key);
                }
                2 => {
                    writes.cmd("PEXPIREAT").arg(&key).arg(expiry_ms);
                    self.keys.entry(key).and_modify(|record| record.expiry_ms = expiry_ms);
                }
                3 | 4 => {
                    writes.cmd("SET").arg(&key).arg(&value).arg("PXAT").arg(expiry_ms);
                    self.keys.insert(key, Record { value, expiry_ms });
                }
                _ => {
                    writes.set(&key, &value);
                    self.keys.insert(key, Record { value, expiry_ms: -1 });
                }
            }
        }
        writes
    }

    /// Draws transactions over several slots; returns each with the keys after it.
    pub(super) fn draw_transactions(&mut self, count: usize) -> Vec<(Pipeline, Keys)> {
        let draw = |_| {
            let count = self.rng.random_range(2..8);
            let mut transaction = self.draw_writes(count);
            transaction.atomic();
            (transaction, self.keys.clone())
        };
        (0..count).map(draw).collect()
    }

    pub(super) async fn fill(&mut self) -> Result<()> {
        let writes = self.draw_writes(FAMILIES.len() * FAMILY_KEYS);
        client(self.cluster).await?.pipeline(&writes).await
    }

    pub(super) async fn write(&mut self) -> Result<()> {
        self.note_moment().await?;
        let count = self.rng.random_range(10..100);
        let writes = self.draw_writes(count);
        // After a crash, writes fail until the partitions have new primaries.
        eventually("the writes", WAIT_MAX, async || client(self.cluster).await?.pipeline(&writes).await).await
    }

    /// Executes transactions, and notes a moment among them.
    pub(super) async fn transact(&mut self) -> Result<()> {
        let mut client = client(self.cluster).await?;
        for _ in 0..2 {
            self.note_moment().await?;
            for (transaction, _) in self.draw_transactions(5) {
                client.pipeline::<()>(&transaction).await?;
            }
        }
        Ok(())
    }

    /// Gives a command keys to set back: all of them, if it awaits an interruption.
    pub(super) async fn spoil(&mut self, stop: Option<Stop>) -> Result<()> {
        if stop.is_some() { self.flush().await } else { self.write().await }
    }

    /// Deletes all keys; mostly writes new ones.
    pub(super) async fn flush(&mut self) -> Result<()> {
        self.note_moment().await?;
        client(self.cluster).await?.ask::<()>(&cmd("FLUSHALL")).await?;
        self.keys.clear();
        if self.rng.random_ratio(2, 3) { self.write().await } else { Ok(()) }
    }
}
