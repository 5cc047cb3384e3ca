//! The background jobs of the nodes. Each case gives its jobs work for all keys, and waits until it is done.

use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;
use futures::future::try_join_all;

use super::{ColdCluster, KEYS, VALUE_BYTES, texts};
use crate::faults::Fault;
use crate::resp::former_bugs::cluster::sleep_ms;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

/// Keys of a case that is about locks, and not about the number of reads.
const FEW_KEYS: usize = 8;

pub(super) fn stores(cluster: &ColdCluster) -> Vec<Store> {
    let world = cluster.scene.world();
    world.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.engine.clone())).collect()
}

pub(super) fn sum(cluster: &ColdCluster, figure: impl Fn(&Store) -> u64) -> u64 {
    stores(cluster).iter().map(figure).sum()
}

/// Lets a node do some work now, and waits for its end.
async fn work(cluster: &ColdCluster, kind: &str) -> Result<(), String> {
    let is_done = |answer: &Reply| texts(answer.clone()).concat().contains("\"running\":false");
    cluster.ask(&format!("CASK.WORK {kind} NOW")).await?;
    cluster.until_reply(&format!("CASK.WORK {kind}"), is_done).await
}

/// Merges until the nodes have dropped nine tenths of their tombstones.
pub(super) async fn drop_tombstones(cluster: &ColdCluster) -> Result<(), String> {
    let tombstones = || sum(cluster, |store| store.stats().tombstones);
    let before = tombstones();
    for _ in 0..20 {
        sleep_ms(3_000).await;
        stores(cluster).iter().for_each(|store| drop(store.merge()));
        if tombstones() < before / 10 {
            return Ok(());
        }
    }
    Err(format!("{} of {before} tombstones stay", tombstones()))
}

pub(super) async fn checks(cluster: &ColdCluster) -> Result<(), String> {
    work(cluster, "REPAIR").await?;
    work(cluster, "SCRUB").await
}

/// One byte of a data file is wrong. The node restores its record, and replaces the file.
pub(super) async fn healing(cluster: &ColdCluster) -> Result<(), String> {
    let node = cluster.scene.site.copies_of("key:100").1[0];
    let disk = cluster.scene.world().nodes[node].disk.clone();
    let value = format!("key:100{:0VALUE_BYTES$}", 100);
    let place = |path| {
        let bytes = disk.read_file(&path).ok()?;
        Some((bytes.windows(value.len()).position(|it| it == value.as_bytes())?, bytes, path))
    };
    let (at, mut bytes, path) = disk.files().into_iter().find_map(place).ok_or("no file has the key")?;
    bytes[at + VALUE_BYTES] ^= 1;
    disk.write_file(&path, &bytes).map_err(|error| error.to_string())?;
    cluster.scene.ask(node, "CASK.WORK SCRUB NOW").await?;
    cluster.until("the file is replaced", || !disk.files().contains(&path)).await
}

/// A node takes the place of another one, which drops all its copies.
pub(super) async fn join(cluster: &ColdCluster) -> Result<(), String> {
    let new = cluster.scene.join();
    cluster.scene.wait_whole().await?;
    drain_one_before(cluster, new).await
}

/// Takes all copies from the fullest of the nodes before this one, except the first.
async fn drain_one_before(cluster: &ColdCluster, end: usize) -> Result<(), String> {
    let keys = |node: &usize| cluster.scene.plane(*node).map_or(0, |plane| plane.engine().client_keys());
    let node = (1..end).max_by_key(keys).unwrap_or(1);
    cluster.scene.apply(&[Fault::Weight(node, 0)]);
    cluster.until("the node has released its copies", || keys(&node) == 0).await?;
    cluster.scene.wait_whole().await
}

/// Copies move while each key has a former value, and take their history along.
pub(super) async fn inheritance(cluster: &ColdCluster) -> Result<(), String> {
    let new = cluster.scene.join();
    cluster.scene.wait_whole().await?;
    super::walks::begin_history(cluster).await?;
    cluster.write_all("EX 86400").await?;
    sleep_ms(1_000).await;
    cluster.cool();
    let before = sum(cluster, Store::appended_bytes);
    let moved = stores(cluster)[1..=new].iter().map(Store::client_keys).max().unwrap_or(0);
    drain_one_before(cluster, new + 1).await?;
    let bytes = sum(cluster, Store::appended_bytes) - before;
    cluster.scene.world().keep_whole_histories(0);
    let has_history = moved > 0 && bytes > 2 * moved * VALUE_BYTES as u64;
    demand(has_history, || format!("the copies of {moved} keys have {bytes} bytes"))
}

/// Each forwarded write finds the cold receipt of the one before it, and the last ones expire cold.
pub(super) async fn receipts(cluster: &ColdCluster) -> Result<(), String> {
    const ROUNDS: i64 = 2;
    for round in 1..=ROUNDS {
        for node in 0..3 {
            for key in 0..FEW_KEYS {
                let count = cluster.scene.ask(node, &format!("INCR count:{node}:{key}")).await?;
                demand(count == Reply::Int(round), || format!("round {round} counts {count:?}"))?;
            }
        }
        cluster.evict();
    }
    sleep_ms(30_000).await;
    Ok(())
}

/// Requests wait for new primaries, whose journals are cold.
pub(super) async fn journals(cluster: &ColdCluster) -> Result<(), String> {
    let pairs = Vec::from_iter((0..FEW_KEYS).map(|key| format!("pair:{key} 1"))).join(" ");
    cluster.ask(&format!("MSET {pairs}")).await?;
    sleep_ms(30_000).await;
    cluster.cool();
    let node = cluster.scene.site.copies_of("pair:0").1[0];
    let read = async |key: usize| {
        for _ in 0..200 {
            cluster.scene.ask(usize::from(node == 0), &format!("GET pair:{key}")).await?;
            sleep_ms(1).await;
        }
        Ok::<(), String>(())
    };
    cluster.scene.apply(&[Fault::PlannedStop(node)]);
    try_join_all((0..FEW_KEYS).map(read)).await?;
    cluster.scene.apply(&[Fault::Kill(node), Fault::Restart(node)]);
    cluster.scene.wait_whole().await
}

pub(super) async fn overwrites(cluster: &ColdCluster) -> Result<(), String> {
    // Each file gets dead bytes, because a tombstone waits for the merges of all older files.
    cluster
        .for_keys(KEYS / 8, |key| format!("MSET key:{} {key:0VALUE_BYTES$} gone:{key} 1", 8 * key))
        .await?;
    cluster.for_keys(KEYS / 8, |key| format!("DEL gone:{key}")).await?;
    // The reads of the clients' own commands do not count.
    cluster.cool();
    drop_tombstones(cluster).await?;
    cluster.scene.world().keep_whole_histories(2);
    sleep_ms(1_000).await;
    cluster.for_keys(KEYS / 8, |key| format!("SET key:{key} {key:0VALUE_BYTES$}")).await?;
    stores(cluster).iter().for_each(|store| drop(store.merge()));
    let is_trimmed = |store: &Store| store.history_removed_ms() > 0;
    cluster.until("a history is trimmed", || stores(cluster).iter().any(is_trimmed)).await?;
    cluster.scene.world().keep_whole_histories(0);
    Ok(())
}

pub(super) async fn eviction(cluster: &ColdCluster) -> Result<(), String> {
    cluster.ask("CASK.DATABASES LIMIT 0 1M allkeys-lru").await?;
    cluster.until_reply("DBSIZE", |size| matches!(size, Reply::Int(keys) if *keys < KEYS as i64 / 3)).await?;
    cluster.ask("CASK.DATABASES LIMIT 0 OFF").await?;
    // The other nodes learn that a little later.
    sleep_ms(2_000).await;
    Ok(())
}

/// The order of the expiries has nothing to do with that of the files.
pub(super) async fn expiry(cluster: &ColdCluster) -> Result<(), String> {
    let set = |key: usize| format!("SET key:{key} {key:0VALUE_BYTES$} PX {}", 40_000 + key * 7919 % 20_000);
    cluster.for_keys(KEYS, set).await?;
    // The last transaction is applied after its reply.
    sleep_ms(1_000).await;
    cluster.cool();
    let stored = sum(cluster, Store::client_keys);
    demand(stored == 2 * KEYS as u64, || format!("the nodes have {stored} keys before any is due"))?;
    sleep_ms(20_000).await;
    cluster.until("all keys have expired", || sum(cluster, Store::client_keys) == 0).await
}

/// The assumed give-up lasts for the rest of the test.
pub(super) async fn expiry_after_give_up(cluster: &ColdCluster) -> Result<(), String> {
    cluster.ask("FLUSHALL").await?;
    for process in cluster.scene.world().nodes.iter().filter_map(|node| node.process.as_ref()) {
        process.node.plane.assume_give_up();
    }
    expiry(cluster).await
}

/// Lets a field of so many cold hashes expire at one moment, and waits until their alarms are answered.
pub(super) async fn expire_fields(
    cluster: &ColdCluster,
    count: usize,
    name: &str,
    field: &str,
    are_alarms_cold: bool,
) -> Result<(), String> {
    let of_store =
        |store: &Store| all_partitions().map(|it| store.space_stats(it, Space::Other).expiring_keys).sum();
    let at_ms = cluster.scene.plane(0)?.cluster_ms() + 60_000;
    cluster.for_keys(count, |key| format!("HPEXPIREAT {name}:{key} {at_ms} FIELDS 1 {field}")).await?;
    sleep_ms(30_000).await;
    cluster.cool();
    if are_alarms_cold {
        cluster.evict();
    }
    let alarms = sum(cluster, of_store);
    demand(alarms >= 2 * count as u64, || format!("the nodes have {alarms} alarms before any is due"))?;
    cluster.until("all fields have expired", || sum(cluster, of_store) == 0).await
}

pub(super) async fn expiry_of_fields(cluster: &ColdCluster) -> Result<(), String> {
    cluster.for_keys(KEYS, |key| format!("HSET key:{key} short 1 long {key:0VALUE_BYTES$}")).await?;
    expire_fields(cluster, KEYS, "key", "short", true).await?;
    let left = cluster.ask("HLEN key:0").await?;
    demand(left == Reply::Int(1), || format!("a hash has {left:?} fields"))
}
