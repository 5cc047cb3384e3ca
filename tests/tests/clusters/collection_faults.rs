//! Collections of many pages through the faults that strings survive: failovers, joins, restarts, damage and
//! takeovers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use caskade_tests::{Builder, Client, Cluster, eventually, with_cluster};
use redis::{RedisResult, cmd};

use crate::give_up::{flip, give_up, lost};
use crate::takeover::{assert_merged, refused_without_lease, take_over};

const LIMIT: Duration = Duration::from_secs(240);
const SOON: Duration = Duration::from_secs(90);
/// The types of the keys of each name.
const TYPES: [&str; 3] = ["hash", "list", "zset"];

/// Returns a cluster in which a few hundred elements are a tree of several levels.
pub(crate) fn with_small_pages(nodes: usize) -> Builder {
    Builder::new(nodes).arg("--page-bytes", "64")
}

fn element(number: u32) -> String {
    format!("element-{number:05}")
}

/// Adds these elements to the hash, the list and the sorted set of a name.
pub(crate) async fn add(client: &mut Client, name: &str, numbers: Range<u32>) -> RedisResult<()> {
    let (mut hash, mut list, mut sorted) = (cmd("HSET"), cmd("RPUSH"), cmd("ZADD"));
    for (command, kind) in [&mut hash, &mut list, &mut sorted].into_iter().zip(TYPES) {
        command.arg(format!("{kind}:{name}"));
    }
    for number in numbers {
        hash.arg(element(number)).arg(number);
        list.arg(element(number));
        sorted.arg(number).arg(element(number));
    }
    for command in [hash, list, sorted] {
        client.ask::<u64>(&command).await?;
    }
    Ok(())
}

/// Checks that the collections of a name have exactly these elements.
pub(crate) async fn expect(client: &mut Client, name: &str, ranges: &[Range<u32>]) -> Result<()> {
    let numbers = || ranges.iter().cloned().flatten();
    let hash: BTreeMap<String, u32> = client.ask(cmd("HGETALL").arg(format!("hash:{name}"))).await?;
    ensure!(hash == numbers().map(|number| (element(number), number)).collect(), "hash:{name} is {hash:?}");
    for (read, kind) in [("LRANGE", "list"), ("ZRANGE", "zset")] {
        let found: Vec<String> = client.ask(cmd(read).arg(format!("{kind}:{name}")).arg(0).arg(-1)).await?;
        ensure!(found.iter().cloned().eq(numbers().map(element)), "{kind}:{name} is {found:?}");
    }
    Ok(())
}

pub(crate) async fn delete(client: &mut Client, name: &str) -> Result<()> {
    for kind in TYPES {
        let removed: u64 = client.ask(cmd("DEL").arg(format!("{kind}:{name}"))).await?;
        ensure!(removed == 1, "{kind}:{name} was absent");
    }
    Ok(())
}

/// Waits until the stores have this many live records together, pages included.
async fn wait_for_records(cluster: &Cluster, count: u64) -> Result<()> {
    eventually("no other record is left", SOON, async || {
        let nodes = cluster.node(0)?.client().await?.nodes().await?.nodes;
        let live: u64 = nodes.iter().map(|row| row.records_live).sum();
        ensure!(live == count, "{live} records are live, not {count}");
        Ok(())
    })
    .await
}

#[test]
fn collections_are_whole_after_a_failover_a_join_and_a_kill_of_all_nodes() {
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    with_cluster(with_small_pages(3).arg("--index", "ordered"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        for name in NAMES {
            add(&mut client, name, 0..300).await?;
        }
        let id = cluster.node(1)?.status().await?.node_id;
        cluster.node_mut(1)?.kill9()?;
        cluster.wait_member_state(&id, "down", SOON).await?;
        for name in NAMES {
            eventually("the other copies serve", SOON, async || {
                expect(&mut client, name, &[0..100, 100..300]).await
            })
            .await?;
            add(&mut client, name, 400..500).await?;
        }
        cluster.node_mut(1)?.restart().await?;
        cluster.wait_converged(SOON).await?;
        let joined = cluster.add_node().await?;
        cluster.wait_converged(SOON).await?;
        cluster.kill9_all()?;
        cluster.restart_all().await?;
        cluster.wait_converged(SOON).await?;

        let mut client = cluster.node(joined)?.client().await?;
        for name in NAMES {
            expect(&mut client, name, &[0..300, 400..500]).await?;
        }
        let keys = NAMES.len() * TYPES.len();
        ensure!(cluster.assert_copies_equal(2).await? == keys as u64, "pages count as keys");
        let listed: Vec<Vec<u8>> = client.ask(cmd("KEYS").arg("*")).await?;
        let counted: usize = client.ask(&cmd("DBSIZE")).await?;
        ensure!((listed.len(), counted) == (keys, keys), "{counted} keys: {listed:?}");
        Ok(())
    });
}

/// Returns a value that is in one page only, and in no other record.
fn marked(number: u32) -> String {
    format!("the marked value {number}")
}

#[test]
fn damaged_page_is_healed_and_a_lost_one_fails_only_the_commands_that_need_it() {
    with_cluster(with_small_pages(2).arg("--scrub-bytes-per-s", "0"), LIMIT, async |cluster| {
        let mut client = cluster.node(0)?.client().await?;
        let mut write = cmd("HSET");
        write.arg("hash");
        (100..400).for_each(|number| _ = write.arg(number).arg(marked(number)));
        client.ask::<u64>(&write).await?;
        let ring = cluster.ring(0).await?;
        let partition = client.ask::<usize>(cmd("CASK.CLUSTER").arg("KEYSLOT").arg("hash")).await? / 16;
        let first = ring.partitions.get(partition).and_then(|partition| partition.replicas.first());
        let primary = &first.and_then(|(index, _)| ring.shares.get(*index)).context("no primary")?.id;
        let primary = cluster.ids().await?.iter().position(|id| id == primary).context("no such node")?;
        let mut read = async |number: u32| client.ask::<String>(cmd("HGET").arg("hash").arg(number)).await;

        flip(cluster, primary, &marked(150))?;
        ensure!(read(150).await? == marked(150));
        cluster.wait_event(primary, "restored from", SOON).await?;
        // Otherwise the next bit could flip in a record that the compaction has copied already.
        let damaged = cluster.node(primary)?.data_dir().join("store/0000000001.data");
        eventually("the damaged file is replaced", SOON, async || {
            ensure!(!damaged.exists());
            Ok(())
        })
        .await?;

        (0..2).try_for_each(|node| flip(cluster, node, &marked(250)))?;
        let error = read(250).await.err().context("a lost page was read")?;
        ensure!(error.code() == Some("DAMAGED"), "{error}");
        cluster.wait_event(primary, "a page of the collection hash ", SOON).await?;
        let answer = lost(cluster, primary, &partition.to_string()).await?;
        ensure!(answer.partitions.iter().flat_map(|row| &row.damaged_keys).eq(["hash"]), "{answer:#?}");
        give_up(cluster, primary, &partition.to_string(), Some(&answer.confirmation)).await?.success()?;
        let mut failed = Vec::new();
        for number in 100..400 {
            match read(number).await {
                Ok(value) => ensure!(value == marked(number), "{number} is {value}"),
                Err(error) if error.code() == Some("DAMAGED") => failed.push(number),
                Err(error) => return Err(error.into()),
            }
        }
        ensure!(failed.contains(&250) && failed.len() < 5, "{failed:?}");
        ensure!(client.ask::<u64>(cmd("HLEN").arg("hash")).await? == 300);
        ensure!(client.ask::<u64>(cmd("DEL").arg("hash")).await? == 1);
        wait_for_records(cluster, 0).await
    });
}

#[test]
fn takeover_merges_each_collection_whole_from_one_side() {
    with_cluster(with_small_pages(2).arg("--min-replicas-to-write", "0"), LIMIT, async |cluster| {
        let mut founder = cluster.node(0)?.client().await?;
        for name in ["by-founder", "by-other", "by-both", "deleted", "{renamed}"] {
            add(&mut founder, name, 0..300).await?;
        }
        // The founder serves alone and is then killed: the other node does not have these writes.
        let other = cluster.node(1)?.status().await?.node_id;
        cluster.node_mut(1)?.kill9()?;
        cluster.wait_member_state(&other, "down", SOON).await?;
        for name in ["by-founder", "by-both", "new"] {
            add(&mut founder, name, 400..500).await?;
        }
        add(&mut founder, "inline", 1..3).await?;
        // Its pages take several writes.
        add(&mut founder, "large", 0..12_000).await?;
        delete(&mut founder, "deleted").await?;
        for key in TYPES.map(|kind| format!("{kind}:{{renamed}}")) {
            founder.ask::<()>(cmd("RENAME").arg(&key).arg(format!("{key}2"))).await?;
        }
        cluster.node_mut(0)?.kill9()?;

        cluster.node_mut(1)?.spawn()?;
        refused_without_lease(cluster, 1).await?;
        take_over(cluster, 1).await?;
        let mut client = cluster.node(1)?.client().await?;
        for name in ["by-other", "by-both", "{renamed}"] {
            add(&mut client, name, 600..700).await?;
        }
        cluster.node_mut(0)?.restart().await?;
        cluster.wait_converged(SOON).await?;
        let reported = ["15 writes and 3 deletions", "6 keys had changed on both sides", "list:by-both"];
        assert_merged(cluster, 1, &reported).await?;

        // The renamed collections share no pages with those under their former names.
        add(&mut client, "{renamed}2", 800..900).await?;
        let expected = [
            ("by-founder", [0..300, 400..500]),
            ("by-other", [0..300, 600..700]),
            ("by-both", [0..300, 600..700]),
            ("{renamed}", [0..300, 600..700]),
            ("{renamed}2", [0..300, 800..900]),
            ("new", [0..0, 400..500]),
            ("inline", [0..0, 1..3]),
            ("large", [0..0, 0..12_000]),
        ];
        expect(&mut client, "deleted", &[]).await?;
        for (name, ranges) in &expected {
            expect(&mut client, name, ranges).await?;
        }
        for (name, _) in expected {
            delete(&mut client, name).await?;
        }
        wait_for_records(cluster, 0).await?;
        cluster.assert_copies_equal(2).await.map(drop)
    });
}
