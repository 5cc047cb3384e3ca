//! The walks and jobs that meet collections with pages. The first case writes them, and the last ends them.

use caskade_engine::replicated::Store;
use caskade_engine::slots::all_partitions;
use caskade_engine::spaces::Space;

use super::jobs::{expire_fields, sum};
use super::walks::{begin_history, set_back};
use super::{ColdCluster, HASHES, texts};
use crate::resp::former_bugs::cluster::sleep_ms;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

const FIELDS: usize = 45;
const FIELD_BYTES: usize = 100;

fn anchors(cluster: &ColdCluster) -> usize {
    let count =
        |store: &Store| all_partitions().map(|it| store.space_stats(it, Space::Roots).live_keys).sum();
    sum(cluster, count) as usize / 2
}

/// Writes beside unused hashes start passes, which must find the pages of a replaced one.
pub(super) async fn sweep(cluster: &ColdCluster) -> Result<(), String> {
    let fields = Vec::from_iter((0..FIELDS).map(|field| format!("{field} {field:0FIELD_BYTES$}"))).join(" ");
    cluster.for_keys(HASHES + 1, |key| format!("HSET hash:{key} {fields}")).await?;
    sleep_ms(20_000).await;
    demand(anchors(cluster) == HASHES + 1, || "the hashes have no pages".to_owned())?;
    cluster.cool();
    cluster.for_keys(HASHES, |key| format!("SET small:{key} 1")).await?;
    cluster.ask(&format!("SET hash:{HASHES} 1")).await?;
    sleep_ms(20_000).await;
    cluster.until("the pages are freed", || anchors(cluster) == HASHES).await
}

/// A new limit has to count the pages.
pub(super) async fn first_count(cluster: &ColdCluster) -> Result<(), String> {
    cluster.ask("CASK.DATABASES LIMIT 0 1G noeviction").await?;
    let is_counted = |info: &Reply| {
        let info = texts(info.clone()).concat();
        let used = info.split_once(",used=").and_then(|(_, rest)| rest.lines().next()?.parse().ok());
        used.is_some_and(|used: usize| used / (HASHES * FIELDS * FIELD_BYTES) == 1)
    };
    sleep_ms(5_000).await;
    cluster.until_reply("INFO", is_counted).await?;
    cluster.ask("CASK.DATABASES LIMIT 0 OFF").await.map(drop)
}

/// A third of the hashes was deleted, a third was replaced by strings, and the others have another field.
pub(super) async fn undo(cluster: &ColdCluster) -> Result<(), String> {
    let at = begin_history(cluster).await?;
    let harm = |key: usize| match key % 3 {
        0 => format!("DEL hash:{key}"),
        1 => format!("SET hash:{key} 1"),
        _ => format!("HSET hash:{key} 7 harmed"),
    };
    cluster.for_keys(HASHES, harm).await?;
    cluster.until("the pages are freed", || anchors(cluster) <= HASHES / 3).await?;
    sleep_ms(5_000).await;
    cluster.cool();
    set_back(cluster, at).await?;
    for key in 0..3 {
        let found = texts(cluster.ask(&format!("HGET hash:{key} 7")).await?);
        demand(found == [format!("{:0FIELD_BYTES$}", 7)], || format!("it leaves {found:?}"))?;
    }
    cluster.until("the replaced pages are freed", || anchors(cluster) == HASHES).await?;
    cluster.scene.world().keep_whole_histories(0);
    Ok(())
}

pub(super) async fn expiry_of_fields(cluster: &ColdCluster) -> Result<(), String> {
    expire_fields(cluster, HASHES, "hash", "7", false).await?;
    let left = cluster.ask("HLEN hash:0").await?;
    demand(left == Reply::Int(FIELDS as i64 - 1), || format!("a hash has {left:?} fields"))
}

pub(super) async fn expiry(cluster: &ColdCluster) -> Result<(), String> {
    cluster.for_keys(HASHES, |key| format!("EXPIRE hash:{key} 30")).await?;
    sleep_ms(10_000).await;
    cluster.cool();
    cluster.until("all pages are freed", || anchors(cluster) == 0).await
}
