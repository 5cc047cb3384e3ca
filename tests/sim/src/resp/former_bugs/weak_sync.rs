//! Scenes in which a store with a weak `sync` loses the writes that it has not synced.

use std::time::Duration;

use caskade_cluster::state::{Cause, Change, ClusterState, Loss};
use caskade_engine::slots::partition_of;
use caskade_engine::testing::FaultyFileSystem;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use super::recoveries::{check_all, set_all, weak_cluster};
use crate::faults::Fault;
use crate::resp::stage::demand;

/// Images of a disk among which a scene takes the one with the greatest loss.
const IMAGES: u64 = 32;
/// Fields with which each hash begins.
const FIELDS: usize = 60;

/// Kills a node, and takes the unsynced writes from its disk. Its machine keeps running.
fn lose_cache(cluster: &SceneCluster, node: usize) {
    let written_bytes = |disk: &FaultyFileSystem| {
        let files = disk.files().into_iter().filter(|path| path.extension().is_some_and(|it| it == "data"));
        files.flat_map(|path| disk.read_file(&path)).flatten().filter(|byte| *byte != 0).count()
    };
    cluster.apply(&[Fault::Kill(node)]);
    let disk = &mut cluster.world().nodes[node].disk;
    if let Some(image) = (0..IMAGES).map(|seed| disk.crashed(seed)).min_by_key(written_bytes) {
        *disk = image;
    }
}

async fn restart(cluster: &SceneCluster, node: usize) -> Result<(), String> {
    cluster.apply(&[Fault::Restart(node)]);
    let serves =
        || cluster.world().nodes[node].process.as_ref().is_some_and(|it| it.node.member.is_serving());
    cluster.until(&format!("node {node} serves"), serves).await
}

pub(super) async fn volume_of_the_last_copy_is_mounted_again(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = weak_cluster(rng, traces).await?;
    let [stand_in, away, last] = [0, 1, 2].map(|next| (cluster.coordinator() + next) % 3);
    set_all(&cluster, stand_in, "first").await?;
    cluster.stop(away).await?;
    set_all(&cluster, stand_in, "second").await?;
    lose_cache(&cluster, last);
    cluster.world().nodes[last].disk.evict();
    restart(&cluster, last).await?;
    check_all(&cluster, stand_in, "second").await
}

pub(super) async fn source_is_lost_while_a_copy_catches_up(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    lose_source_of_gap(rng, traces, false).await
}

pub(super) async fn source_is_lost_after_a_second_start(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    lose_source_of_gap(rng, traces, true).await
}

/// A follower loses writes of some hashes, and receives later ones. Then its source is lost.
async fn lose_source_of_gap(rng: &mut StdRng, traces: &Traces, starts_again: bool) -> Result<(), String> {
    let cluster = weak_cluster(rng, traces).await?;
    let (tag, [source, follower]) = cluster.key_beside_coordinator();
    let stand_in = cluster.coordinator();
    let key = |name: &str| format!("{{{tag}}}{name}");
    let [broken, early, late, sound] = ["broken", "early", "late", "sound"].map(key);
    let fields = String::from_iter((10..10 + FIELDS).map(|number| format!(" f{number} {}", "v".repeat(700))));
    for key in [&broken, &early, &late, &sound] {
        cluster.ask(stand_in, &format!("HSET {key}{fields}")).await?;
    }
    cluster.ask(stand_in, "SAVE").await?;
    // A new data file begins, so that the next writes do not fill one, which would sync them.
    let compact = || cluster.plane(follower)?.engine().merge().map_err(|error| error.to_string());
    compact()?;
    cluster.ask(stand_in, &format!("HDEL {broken} f10; HDEL {early} f10; HDEL {late} f10")).await?;

    lose_cache(&cluster, follower);
    cluster.world().nodes[follower].clocks.reboot(rng);
    let id = cluster.id(follower);
    cluster.until_committed("the follower is down", |state| !state.is_up(id)).await?;
    cluster.ask(stand_in, &format!("RENAME {early} {early}-new")).await?;
    // The follower gets new writes, and no copy of those that it has missed.
    cluster.world().network.delay_bulk(Duration::from_secs(20));
    restart(&cluster, follower).await?;
    sleep_ms(500).await;
    cluster.ask(stand_in, &format!("HDEL {broken} f69; RENAME {late} {late}-new; HDEL {sound} f69")).await?;
    // The source confirms these writes, so a compaction need not keep their predecessors for a stray.
    sleep_ms(3_000).await;
    if starts_again {
        restart(&cluster, follower).await?;
    }
    compact()?;
    cluster.lose_disk(source);
    cluster.world().network.delay_bulk(Duration::ZERO);
    give_up(&cluster, source, &tag).await?;

    let absent = [key("early-new"), key("late-new")].map(|key| (key, 0));
    let kept = [(broken, FIELDS), (early, FIELDS), (late, FIELDS), (sound, FIELDS - 1)];
    for (key, expected) in kept.into_iter().chain(absent) {
        let count = cluster.ask(stand_in, &format!("HKEYS {key}")).await?.texts().len();
        demand(count == expected, || format!("{key} has {count} fields instead of {expected}"))?;
    }
    Ok(())
}

/// Gives up the partition of a key, whose last complete copy is lost, and waits until the others are merged.
async fn give_up(cluster: &SceneCluster, lost: usize, key: &str) -> Result<(), String> {
    let holder = cluster.id(lost);
    cluster.until_committed("the lost node is down", |state| !state.is_up(holder)).await?;
    let partition = partition_of(key.as_bytes());
    let term = cluster.world().log.state().partitions[usize::from(partition)].term;
    cluster.world().operate("the partition is to be given up", |incarnation_of| {
        let incarnation = incarnation_of(lost);
        Change::GiveUp(vec![Loss { partition, term, holder, incarnation, cause: Cause::Down }])
    });
    let is_merged = |state: &ClusterState| {
        let entry = &state.partitions[usize::from(partition)];
        entry.primary() != Some(holder) && entry.replicas.iter().all(|replica| replica.unmerged.is_none())
    };
    cluster.until_committed("the remaining copies are merged", is_merged).await
}
