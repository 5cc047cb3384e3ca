//! `hotkeys` and `bigkeys`: the keys with the most operations, and those with the largest values.

use anyhow::Context as _;
use caskade_api::{HotKey, HotKeys, MemberStatus};
use caskade_client::units;
use caskade_engine::slots::{partition_of, slot_of};
use redis::cmd;
use serde_json::json;

use crate::args::OutlierArgs;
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
    keys.sort_by(|(_, a), (_, b)| b.ops_per_s.total_cmp(&a.ops_per_s));
    keys.truncate(keys_max as usize);
    if out.json {
        let key = |(node, hot): &(MemberStatus, HotKey)| {
            let HotKey { key, partition, ops_per_s } = hot;
            json!({ "key": key, "ops_per_s": ops_per_s, "partition": partition, "node": node.id })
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
    let row = |(node, key): &(MemberStatus, HotKey)| {
        vec![
            units::rate(key.ops_per_s),
            units::percent(key.ops_per_s / ops_per_s),
            key.partition.to_string(),
            node.label().to_owned(),
            key.key.clone(),
        ]
    };
    table(&[">OPS/S", ">SHARE", ">PARTITION", "PRIMARY", "KEY"], keys.iter().map(row))
}

/// The largest values that were seen.
struct Largest {
    keys_max: usize,
    /// Bytes of the value, and the key; the largest first.
    found: Vec<(u64, Vec<u8>)>,
}

impl Largest {
    fn add(&mut self, bytes: u64, key: Vec<u8>) {
        let is_full = self.found.len() >= self.keys_max;
        if is_full && self.found.last().is_some_and(|(least, _)| *least >= bytes) {
            return;
        }
        // SCAN may return a key twice.
        self.found.retain(|(_, known)| *known != key);
        let place = self.found.partition_point(|(more, _)| *more >= bytes);
        self.found.insert(place, (bytes, key));
        self.found.truncate(self.keys_max);
    }
}

/// Runs `bigkeys`: asks the primary of each key for the length of its value.
pub(crate) async fn bigkeys(addr: &Addr, args: &OutlierArgs, out: &mut Output) -> anyhow::Result<Exit> {
    let (mut client, mut router) = (Client::connect(addr).await?, Router::to_primaries(addr).await?);
    let bar = bar("keys", client.ask(&cmd("DBSIZE")).await?);
    let mut largest = Largest { keys_max: args.max as usize, found: Vec::new() };
    let mut cursor = "0".to_owned();
    loop {
        let page = cmd("SCAN").arg(&cursor).arg("COUNT").arg(PAGE_KEYS).to_owned();
        let (next, keys): (String, Vec<Vec<u8>>) = client.ask(&page).await?;
        let length = |index: usize| cmd("STRLEN").arg(keys.get(index)).to_owned();
        let slots = keys.iter().map(|key| Some(slot_of(key))).collect();
        let lengths = router.ask_all(&Batch { slots, command: &length }).await;
        for (key, length) in keys.iter().zip(lengths) {
            let bytes = redis::from_redis_value(length?).context("cannot read the answer of STRLEN")?;
            largest.add(bytes, key.clone());
        }
        bar.inc(keys.len() as u64);
        if next == "0" {
            break;
        }
        cursor = next;
    }
    bar.finish_and_clear();
    if out.json {
        let key = |(bytes, key): &(u64, Vec<u8>)| {
            let partition = partition_of(key);
            json!({ "key": json_bytes(key), "bytes": bytes, "partition": partition })
        };
        out.line(&largest.found.iter().map(key).collect::<serde_json::Value>().to_string())?;
    } else {
        let row = |(bytes, key): &(u64, Vec<u8>)| {
            vec![count(*bytes), partition_of(key).to_string(), key.escape_ascii().to_string()]
        };
        out.line(&table(&[">BYTES", ">PARTITION", "KEY"], largest.found.iter().map(row)))?;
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
            largest.add(bytes, key.into());
        }
        let found: Vec<_> = largest.found.iter().map(|(bytes, key)| (*bytes, &key[..])).collect();
        assert_eq!(found, [(9, &b"b"[..]), (8, b"a"), (7, b"d")]);
    }
}
