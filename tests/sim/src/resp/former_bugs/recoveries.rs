//! Scenes about copies that replace others: with a weak `sync`, after a give-up, in a plan, and by mistake.

use caskade_cluster::state::{Cause, Change, ClusterState, Loss};
use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use caskade_engine::slots::partition_of;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;
use crate::run::start_copy;

const KEYS: usize = 200;

pub(super) async fn weak_cluster(rng: &mut StdRng, traces: &Traces) -> Result<SceneCluster, String> {
    let mut settings = Settings::default();
    settings.sync = SyncPolicy::Never;
    SceneCluster::form(rng, traces, 3, settings).await
}

fn keys() -> Vec<String> {
    Vec::from_iter((0..KEYS).map(|number| format!("k{number}")))
}

pub(super) async fn set_all(cluster: &SceneCluster, node: usize, value: &str) -> Result<(), String> {
    let sets = Vec::from_iter(keys().iter().map(|key| format!("SET {key} {value}")));
    cluster.ask(node, &sets.join("; ")).await.map(drop)
}

pub(super) async fn check_all(cluster: &SceneCluster, node: usize, value: &str) -> Result<(), String> {
    let found = cluster.ask(node, &format!("MGET {}", keys().join(" "))).await?;
    let kept = found.texts().iter().filter(|text| **text == value).count();
    demand(kept == KEYS, || format!("only {kept} of {KEYS} keys have the value {value}"))
}

pub(super) async fn new_copy_loses_power_while_its_source_is_away(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = weak_cluster(rng, traces).await?;
    set_all(&cluster, 0, "saved").await?;
    cluster.ask(0, "SAVE").await?;
    let new = cluster.join();
    let id = cluster.id(new);
    cluster
        .until_committed("the new node has copies", |state| state.replicas_on(id).next().is_some())
        .await?;
    cluster.wait_whole().await?;
    let away = (cluster.coordinator() + 1) % 3;
    cluster.stop(away).await?;
    cluster.apply(&[Fault::PowerLoss(new)]);
    sleep_ms(500).await;
    cluster.wait_whole().await?;
    check_all(&cluster, 0, "saved").await
}

pub(super) async fn weak_disk_is_lost_while_a_node_is_away(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = weak_cluster(rng, traces).await?;
    let [stand_in, away, lost] = [0, 1, 2].map(|next| (cluster.coordinator() + next) % 3);
    set_all(&cluster, stand_in, "first").await?;
    cluster.stop(away).await?;
    set_all(&cluster, stand_in, "second").await?;
    cluster.lose_disk(lost);
    cluster.apply(&[Fault::Restart(away)]);
    cluster.until_served_without(lost).await?;
    check_all(&cluster, stand_in, "second").await
}

pub(super) async fn refused_vote_meets_a_give_up(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, Settings::default()).await?;
    let (key, [lost, base]) = cluster.key_beside_coordinator();
    let partition = partition_of(key.as_bytes());
    cluster.stop(base).await?;
    let entry = cluster.coordinator();
    let is_decider = |other: &String| {
        let copies = cluster.site.copies_of(other).1;
        copies[0] == entry && !copies.contains(&lost)
    };
    let other = (0..).map(|number| format!("other{number}")).find(is_decider).unwrap_or_default();
    cluster.ask(entry, &format!("MSET {key} old {other} old")).await?;
    sleep_ms(2_000).await;

    let stand_in = cluster.site.copies_of(&key).1.into_iter().find(|node| ![lost, base].contains(node));
    let stand_in = cluster.plane(stand_in.ok_or("the partition has no stand-in")?)?;
    let highest = || stand_in.engine().partition_stats(partition).highest_version;
    let before = highest();
    let mut wire = cluster.send(entry, &format!("MSET {key} refused {other} refused"))?;
    cluster.until("the stand-in has the vote", || highest() > before).await?;
    cluster.lose_disk(lost);
    let reply = wire.replies(1).await.pop();
    demand(reply.as_ref().is_some_and(Reply::is_refusal), || format!("the transaction gets {reply:?}"))?;

    // Otherwise the base would reassemble the partition before the operator acts.
    cluster.hold_states(base, true);
    cluster.apply(&[Fault::Restart(base)]);
    let [holder, base_id] = [lost, base].map(|node| cluster.id(node));
    cluster.until_committed("the base is up", |state| state.is_up(base_id) && !state.is_up(holder)).await?;
    // The operator may ask any node, so the base must know the coordinator.
    sleep_ms(500).await;
    let term = cluster.world().log.state().partitions[usize::from(partition)].term;
    cluster.world().operate("the partition is to be given up", |incarnation_of| {
        Change::GiveUp(vec![Loss {
            partition,
            term,
            holder,
            incarnation: incarnation_of(lost),
            cause: Cause::Down,
        }])
    });
    cluster.until_primary(base, &key).await?;
    cluster.hold_states(base, false);
    let is_merged = |state: &ClusterState| {
        state.partitions[usize::from(partition)].replicas.iter().all(|replica| replica.unmerged.is_none())
    };
    cluster.until_committed("the stand-in is merged", is_merged).await?;
    let found = cluster.ask(entry, &format!("MGET {key} {other}")).await?;
    demand(found.texts() == ["old", "old"], || format!("after a refused transaction, the keys are {found:?}"))
}

pub(super) async fn leaving_node_dies_before_its_hand_overs(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, Settings::default()).await?;
    let leaver = (cluster.coordinator() + 1) % 5;
    let id = cluster.id(leaver);
    cluster.apply(&[Fault::Leave(leaver)]);
    let must_hand_over = |state: &ClusterState| {
        state.partitions().any(|(partition, entry)| {
            let target = state.ring.replicas(partition);
            entry.primary() == Some(id)
                && !target.contains(&id)
                && target.iter().all(|it| entry.is_in_sync(*it))
        })
    };
    cluster.until_committed("a copy has replaced one of its primaries", must_hand_over).await?;
    cluster.apply(&[Fault::Kill(leaver)]);
    let is_done = |state: &ClusterState| {
        state.plans.running.is_none() && state.moving() == 0 && state.member(id).is_none()
    };
    cluster.until_committed("the plan ends while the node stays dead", is_done).await
}

pub(super) async fn failover_meets_a_planned_stop(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.replicas = 3;
    let lease_ms = u64::from(settings.lease_ms);
    let cluster = SceneCluster::form(rng, traces, 4, settings).await?;
    let (_, [dying, stopping, _]) = cluster.key_with_copies();
    let dead = cluster.id(dying);
    let id = cluster.id(stopping);
    cluster.apply(&[Fault::Kill(dying)]);
    sleep_ms(lease_ms - 500).await;
    cluster.apply(&[Fault::PlannedStop(stopping)]);
    cluster.until_committed("the failover", |state| !state.is_up(dead)).await?;
    let mut kept = None;
    let has_stopped = || {
        let state = cluster.world().log.state();
        kept = state.is_up(id).then(|| state.primaries_of(id)).or(kept);
        !state.is_up(id)
    };
    cluster.until("the planned stop", has_stopped).await?;
    demand(kept == Some(0), || format!("the node has stopped as the primary of {kept:?} partitions"))
}

pub(super) async fn third_copy_restarts_when_a_new_primary_is_lost(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.replicas = 3;
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let [crashed, lost, last] = cluster.site.copies_of("key").1[..] else {
        return Err("the key has not three copies".to_owned());
    };
    cluster.ask(last, "SET key old").await?;
    cluster.apply(&[Fault::Kill(crashed)]);
    cluster.until_primary(lost, "key").await?;
    cluster.ask(last, "SET key new").await?;
    // Writes do not wait for the commit that names an in-sync follower.
    sleep_ms(500).await;
    cluster.lose_disk(lost);
    cluster.apply(&[Fault::PowerLoss(last), Fault::Restart(last), Fault::Restart(crashed)]);
    cluster.until_served_without(lost).await?;
    let found = cluster.ask(last, "MGET key").await?;
    demand(found.texts() == ["new"], || format!("the key is {found:?}"))
}

pub(super) async fn copy_starts_while_its_original_is_down(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let node = (cluster.coordinator() + 1) % 3;
    let copy = cluster.world().nodes[node].disk.killed();
    set_all(&cluster, node, "kept").await?;
    sleep_ms(5_000).await;
    cluster.stop(node).await?;

    // Its supervisor has started the copy often, so its incarnation is the higher one.
    let original = std::mem::replace(&mut cluster.world().nodes[node].disk, copy);
    cluster.world().nodes[node].place = 99;
    // While it waits for this peer, the coordinator hears its reports.
    cluster.world().settings.bootstrap = vec!["/sim/98".to_owned()];
    let id = cluster.id(node);
    let registered = || cluster.world().log.state().member(id).map(|member| member.announcement.clone());
    let before = registered();
    cluster.apply(&[Fault::Restart(node)]);
    sleep_ms(10_000).await;
    let is_refused =
        cluster.world().nodes[node].process.as_ref().is_some_and(|it| it.node.lifecycle.is_ending());
    let has_joined = registered() != before;
    demand(is_refused && !has_joined, || "the copy has taken the place of its original".to_owned())?;

    cluster.apply(&[Fault::Kill(node)]);
    cluster.world().nodes[node].place = node;
    cluster.world().nodes[node].disk = original;
    cluster.wait_whole().await?;
    check_all(&cluster, node, "kept").await
}

pub(super) async fn copy_becomes_the_coordinator(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let node = cluster.coordinator();
    let copy = cluster.world().nodes[node].disk.killed();
    set_all(&cluster, node, "kept").await?;
    sleep_ms(5_000).await;
    start_copy(&cluster.site.world, node, copy, true).await?;
    cluster.wait_whole().await?;
    check_all(&cluster, node, "kept").await
}
