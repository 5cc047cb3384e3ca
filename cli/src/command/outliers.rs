//! `hotkeys` and `bigkeys`: the keys with the most operations, and those with the largest values.

use anyhow::Context as _;
use caskade_api::sorting::IndexSort;
use caskade_api::{HotKey, HotKeys, MemberStatus};
use caskade_client::units;
use caskade_engine::slots::{partition_of, slot_of};
use caskade_transfer::largest::candidates;
use redis::cmd;
use serde_json::json;

use super::database;
use crate::args::OutlierArgs;
use crate::client::scan::Walk;
use crate::client::{Addr, Client};
use crate::exit::Exit;
use crate::members::{self, Answer};
use crate::output::{Output, bar, count, json_bytes, table};
use crate::router::{Batch, Router};

/// Keys whose sizes one round of requests reads.
const PAGE_KEYS: usize = 1000;

/// Runs `hotkeys`: merges the lists of all nodes. Each key is in the list of its primary only.
pub(crate) async fn hotkeys(addr: &Addr, args: &OutlierArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let keys_max = args.max;
    let question = move |mut client: Client| async move {
        let answer = client.question(cmd("CASK.HOT").arg(keys_max)).await?;
        client.read::<HotKeys>(&answer)
    };
    let (mut ops_per_s, mut keys) = (0.0, Vec::new());
    for Answer { member, answer } in members::ask(addr, members::up(addr).await?, question).await {
        let hot = answer.map_err(anyhow::Error::msg);
        let hot = hot.with_context(|| format!("node {} does not answer", member.label()))?;
        ops_per_s += hot.ops_per_s;
        keys.extend(hot.keys.into_iter().map(|key| (member.clone(), key)));
    }
    keys.index_sort_by(|(_, a), (_, b)| b.ops_per_s.total_cmp(&a.ops_per_s));
    keys.truncate(keys_max as usize);
    if out.json {
        let key = |(node, hot): &(MemberStatus, HotKey)| {
            let HotKey { key, partition, ops_per_s, database } = hot;
            json!({
                "key": key, "ops_per_s": ops_per_s, "partition": partition, "node": node.id,
                "database": database,
            })
        };
        let keys: Vec<_> = keys.iter().map(key).collect();
        out.line(&json!({ "ops_per_s": ops_per_s, "keys": keys }).to_string())?;
    } else {
        out.line(&hot_table(ops_per_s, &keys))?;
    }
    out.flush()?;
    Ok(Exit::Done)
}

fn hot_table(ops_per_s: f64, keys: &[(MemberStatus, HotKey)]) -> String {
    if keys.is_empty() {
        return "no operation on a key was counted: one in 128 is".to_owned();
    }
    let shows_databases = keys.iter().any(|(_, key)| key.database != 0);
    let row = |(node, key): &(MemberStatus, HotKey)| {
        let cells = [
            units::rate(key.ops_per_s),
            units::percent(key.ops_per_s / ops_per_s),
            key.partition.to_string(),
            node.label().to_owned(),
        ];
        let database = shows_databases.then(|| key.database.to_string());
        cells.into_iter().chain(database).chain([key.key.clone()]).collect()
    };
    let header = [">OPS/S", ">SHARE", ">PARTITION", "PRIMARY"].into_iter();
    let header: Vec<&str> = header.chain(shows_databases.then_some(">DB")).chain(["KEY"]).collect();
    table(&header, keys.iter().map(row))
}

/// The largest values that were seen.
struct Largest {
    keys_max: usize,
    /// Bytes of the value, the key and its type; the largest first.
    found: Vec<(u64, Vec<u8>, String)>,
}

impl Largest {
    async fn measure(&mut self, router: &mut Router, keys: &[Vec<u8>]) -> anyhow::Result<()> {
        let sized = keys.iter().zip(sizes(router, keys).await?).filter(|(_, (kind, _))| kind != "none");
        sized.for_each(|(key, (kind, bytes))| self.add(bytes, key.clone(), kind));
        Ok(())
    }

    fn add(&mut self, bytes: u64, key: Vec<u8>, kind: String) {
        let is_full = self.found.len() >= self.keys_max;
        if is_full && self.found.last().is_some_and(|(least, ..)| *least >= bytes) {
            return;
        }
        // SCAN may return a key twice.
        self.found.retain(|(_, known, _)| *known != key);
        let place = self.found.partition_point(|(more, ..)| *more >= bytes);
        self.found.insert(place, (bytes, key, kind));
        self.found.truncate(self.keys_max);
    }
}

/// Returns the type of each key, and the bytes of its string or of its stored elements.
pub(crate) async fn sizes(router: &mut Router, keys: &[Vec<u8>]) -> anyhow::Result<Vec<(String, u64)>> {
    let slots = || keys.iter().map(|key| Some(slot_of(key))).collect();
    let kind = |index: usize| cmd("TYPE").arg(keys.get(index)).to_owned();
    let mut kinds: Vec<String> = Vec::with_capacity(keys.len());
    for kind in router.ask_all(&Batch { slots: slots(), command: &kind }).await {
        kinds.push(redis::from_redis_value(kind?).context("cannot read the answer of TYPE")?);
    }
    let size = |index: usize| match kinds.get(index).is_some_and(|kind| kind == "string") {
        true => cmd("STRLEN").arg(keys.get(index)).to_owned(),
        false => cmd("MEMORY").arg("USAGE").arg(keys.get(index)).to_owned(),
    };
    let sizes = router.ask_all(&Batch { slots: slots(), command: &size }).await;
    let with_size = |(kind, size): (String, Result<redis::Value, _>)| {
        let bytes: Option<u64> = redis::from_redis_value(size?).context("cannot read the size of a key")?;
        Ok((kind, bytes.unwrap_or(0)))
    };
    kinds.into_iter().zip(sizes).map(with_size).collect()
}

/// Runs `bigkeys`: asks the primary of each key for the length of its value.
pub(crate) async fn bigkeys(addr: &Addr, args: &OutlierArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let (mut client, mut router) = (Client::connect(addr).await?, Router::to_primaries(addr).await?);
    let mut largest = Largest { keys_max: args.max as usize, found: Vec::new() };
    // Stored bytes only approach the sizes, and some of these keys may be gone.
    if let Some(candidates) = candidates(addr, largest.keys_max + PAGE_KEYS).await? {
        for keys in candidates.chunks(PAGE_KEYS) {
            largest.measure(&mut router, keys).await?;
        }
    } else {
        let bar = bar("keys", database::key_count(&mut client).await?);
        let mut walk = Walk::new(PAGE_KEYS, true);
        while let Some(keys) = walk.next(&mut client, b"").await? {
            largest.measure(&mut router, &keys).await?;
            bar.inc(keys.len() as u64);
        }
        bar.finish_and_clear();
    }
    if out.json {
        let key = |(bytes, key, kind): &(u64, Vec<u8>, String)| {
            let partition = partition_of(key);
            json!({ "key": json_bytes(key), "type": kind, "bytes": bytes, "partition": partition })
        };
        out.line(&largest.found.iter().map(key).collect::<serde_json::Value>().to_string())?;
    } else {
        let row = |(bytes, key, kind): &(u64, Vec<u8>, String)| {
            vec![count(*bytes), partition_of(key).to_string(), kind.clone(), key.escape_ascii().to_string()]
        };
        out.line(&table(&[">BYTES", ">PARTITION", "TYPE", "KEY"], largest.found.iter().map(row)))?;
    }
    out.flush()?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_values_are_kept_in_order_and_each_key_once() {
        let mut largest = Largest { keys_max: 3, found: Vec::new() };
        for (bytes, key) in [(5, "a"), (9, "b"), (1, "c"), (7, "d"), (9, "b"), (2, "e"), (8, "a")] {
            largest.add(bytes, key.into(), String::new());
        }
        let found: Vec<_> = largest.found.iter().map(|(bytes, key, _)| (*bytes, &key[..])).collect();
        assert_eq!(found, [(9, &b"b"[..]), (8, b"a"), (7, b"d")]);
    }
}
