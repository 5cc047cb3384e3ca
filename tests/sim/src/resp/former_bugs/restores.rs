//! Scenes in which a node starts from an older copy of its directory, or takes over with an older state.

use std::time::Duration;

use caskade_cluster::state::Change;
use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use caskade_engine::slots::partition_of;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;
use crate::run::{HEAL_MAX, RECEIPT_MS, start_copy, take_over, wait_healed};

/// Time in which the other nodes learn that a directory has changed, in milliseconds.
const REPORTED_MS: u64 = 4_000;

pub(super) async fn primary_loses_power_beside_a_restored_copy(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.sync = SyncPolicy::Never;
    let cluster = SceneCluster::form(rng, traces, 5, settings).await?;
    let (key, [primary, restored]) = cluster.key_beside_coordinator();
    cluster.ask(primary, &format!("SET {key} deleted")).await?;
    let copy = cluster.world().copy_directory(restored);
    cluster.ask(primary, &format!("DEL {key}")).await?;
    let store = cluster.plane(primary)?.engine().clone();
    let partition = partition_of(key.as_bytes());
    // Both copies have the tombstone, and no reader of the feed needs it.
    store.mark_clean(partition, store.partition_stats(partition).highest_version);
    cluster
        .until("the tombstone is gone", || store.merge().is_ok() && store.collected(partition) > 0)
        .await?;
    sleep_ms(REPORTED_MS).await;

    let id = cluster.id(restored);
    cluster.apply(&[Fault::Kill(restored)]);
    cluster.until_committed("the follower is down", |state| !state.is_up(id)).await?;
    cluster.apply(&[Fault::PowerLoss(primary)]);
    cluster.world().restore_directory(restored, copy);
    cluster.apply(&[Fault::Restart(restored)]);
    cluster.until_committed("the follower is up", |state| state.is_up(id)).await?;
    cluster.wait_whole().await?;
    let found = cluster.ask(primary, &format!("EXISTS {key}")).await?;
    demand(found == Reply::Int(0), || "a deleted key is back".to_owned())
}

pub(super) async fn restored_primary_commits_before_the_votes_return(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    // From peer protocol 7 on, the restored primary would serve only after a give-up.
    settings.protocol_max = 6;
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let stand_in = cluster.coordinator();
    let (key, [restored, base]) = cluster.key_beside_coordinator();
    let find = |copies: [usize; 2]| {
        let mut names = (0..).map(|number| format!("other{number}"));
        let fits = |it: &String| {
            cluster.site.copies_of(it).1 == copies
                && partition_of(it.as_bytes()) != partition_of(key.as_bytes())
        };
        names.find(fits).unwrap_or_default()
    };
    let decider = find([stand_in, base]);
    let neighbour = find([restored, base]);
    let copy = cluster.world().copy_directory(restored);
    sleep_ms(REPORTED_MS).await;
    cluster.ask(stand_in, &format!("SET {key} old")).await?;
    sleep_ms(REPORTED_MS).await;
    cluster.stop(base).await?;

    // At the reply the stand-in has only the vote.
    cluster.world().network.fix_delay(Duration::from_millis(20));
    cluster.ask(stand_in, &format!("MSET {key} new {decider} new")).await?;
    cluster.apply(&[Fault::Kill(restored), Fault::Kill(stand_in)]);
    cluster.world().network.fix_delay(Duration::from_millis(1));
    cluster.world().restore_directory(restored, copy);
    cluster.apply(&[Fault::Restart(restored), Fault::Restart(base)]);
    sleep_ms(2 * REPORTED_MS).await;
    cluster.ask(restored, &format!("MSET {{{key}}}later 1 {neighbour} 1")).await?;
    cluster.wait_whole().await?;
    let found = cluster.ask(stand_in, &format!("MGET {key} {decider}")).await?;
    demand(found.texts() == ["new", "new"], || format!("an acknowledged transaction leaves {found:?}"))
}

pub(super) async fn copy_of_a_stopped_node_starts_elsewhere(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (key, [node, _]) = cluster.key_beside_coordinator();
    cluster.ask(node, &format!("SET {key} kept")).await?;
    sleep_ms(REPORTED_MS).await;
    cluster.stop(node).await?;
    let copy = cluster.world().nodes[node].disk.killed();
    start_copy(&cluster.site.world, node, copy, false).await?;
    cluster.wait_whole().await?;
    let found = cluster.ask(node, &format!("MGET {key}")).await?;
    demand(found.texts() == ["kept"], || format!("the original returns with {found:?}"))
}

pub(super) async fn last_copy_goes_back_while_a_node_is_down(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let entry = cluster.coordinator();
    let (key, [restored, absent]) = cluster.key_beside_coordinator();
    let increment = format!("INCR {key}");
    cluster.ask(entry, &increment).await?;
    sleep_ms(REPORTED_MS).await;
    let copy = cluster.world().copy_directory(restored);
    cluster.ask(entry, &increment).await?;
    sleep_ms(REPORTED_MS).await;
    cluster.stop(absent).await?;
    sleep_ms(REPORTED_MS).await;

    cluster.apply(&[Fault::Kill(restored)]);
    cluster.world().restore_directory(restored, copy);
    cluster.apply(&[Fault::Restart(restored)]);
    sleep_ms(2 * REPORTED_MS).await;
    let mut acknowledged = 2;
    for node in [entry, restored] {
        acknowledged += u32::from(cluster.ask(node, &increment).await.is_ok());
    }
    cluster.wait_whole().await?;
    let found = cluster.ask(entry, &format!("MGET {key}")).await?;
    demand(found.texts() == [acknowledged.to_string()], || {
        format!("{acknowledged} acknowledged increments leave {found:?}")
    })
}

pub(super) async fn restore_is_noticed_after_a_rebuild(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let entry = cluster.coordinator();
    let (tag, [restored, absent]) = cluster.key_beside_coordinator();
    let [changed, added, deleted, fresh] =
        ["changed", "added", "deleted", "fresh"].map(|it| format!("{{{tag}}}{it}"));
    cluster.ask(entry, &format!("SET {changed} old; SET {deleted} old")).await?;
    sleep_ms(REPORTED_MS).await;
    let copy = cluster.world().copy_directory(restored);
    cluster.ask(entry, &format!("SET {changed} new; SET {added} new")).await?;
    // The network drops reports, and only one node is going to keep this mark.
    sleep_ms(3 * REPORTED_MS).await;

    // Only the absent node then knows the last mark of the restored one.
    cluster.plane(entry)?.engine().write_metadata("marks", b"damaged").map_err(|error| error.to_string())?;
    cluster.apply(&[entry, restored, absent].map(Fault::Kill));
    cluster.world().restore_directory(restored, copy);
    cluster.apply(&[entry, restored].map(Fault::Restart));
    cluster.until_served_without(absent).await?;
    let node = cluster.id(absent);
    cluster
        .world()
        .operate("the copies are to be rebuilt", |of| Change::Rebuild { node, incarnation: of(absent) });
    cluster.until_committed("the copies are rebuilt", |state| state.can_outdate(node)).await?;
    sleep_ms(REPORTED_MS).await;
    cluster
        .world()
        .operate("the copies are replaced", |of| Change::Outdate { node, incarnation: of(absent) });
    cluster.ask(entry, &format!("SET {fresh} new; DEL {deleted}")).await?;
    let partition = partition_of(tag.as_bytes());
    for node in [entry, restored] {
        let store = cluster.plane(node)?.engine().clone();
        store.mark_clean(partition, store.partition_stats(partition).highest_version);
        cluster
            .until("the tombstone is gone", || store.merge().is_ok() && store.collected(partition) > 0)
            .await?;
    }
    sleep_ms(REPORTED_MS).await;

    wait_healed(&cluster.site.world, &mut [], HEAL_MAX).await?;
    let found = cluster.ask(entry, &format!("MGET {changed} {added} {fresh}")).await?;
    demand(found.texts() == ["new"; 3], || format!("three acknowledged writes leave {found:?}"))?;
    let found = cluster.ask(entry, &format!("EXISTS {deleted}")).await?;
    demand(found == Reply::Int(0), || "a deleted key is back".to_owned())
}

pub(super) async fn base_of_a_takeover_has_a_pop_that_the_others_lack(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let entry = cluster.coordinator();
    let (key, [base, follower]) = cluster.key_beside_coordinator();
    cluster.ask(base, &format!("RPUSH {key} first second")).await?;
    cluster.apply(&[Fault::Block(base, follower)]);
    let _worker = cluster.send(base, &format!("BLPOP {key} 0"))?;
    sleep_ms(200).await;
    cluster.kill_blocked([base, follower]);
    cluster.until_served_without(base).await?;
    cluster.ask(entry, &format!("RPUSH {key} third")).await?;
    // A start may lack the last two entries, and only that of the failover shows that the pop is a stray.
    let _operator = cluster.send(entry, "ACL SETUSER one; ACL SETUSER two")?;
    sleep_ms(REPORTED_MS).await;

    cluster.apply(&[Fault::Kill(entry), Fault::Kill(follower), Fault::Restart(base)]);
    take_over(&cluster.site.world, base).await?;
    wait_healed(&cluster.site.world, &mut [], HEAL_MAX).await?;
    sleep_ms(RECEIPT_MS).await;
    let found = cluster.ask(base, &format!("LRANGE {key} 0 -1")).await?;
    demand(found.texts() == ["first", "second", "third"], || format!("the queue has {:?}", found.texts()))
}
