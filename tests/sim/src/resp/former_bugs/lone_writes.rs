//! Scenes about `min_replicas_to_write`, mostly on two data nodes beside a witness that takes no writes.

use std::time::Duration;

use caskade_cluster::state::ClusterState;
use caskade_config::Settings;
use caskade_engine::slots::partition_of;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, eval, lines};
use crate::resp::stage::demand;

/// Keys in different partitions.
const KEYS: usize = 12;

/// Forms the cluster, with a peer protocol in which no witness stands in.
async fn pair_and_witness(rng: &mut StdRng, traces: &Traces) -> Result<(SceneCluster, [usize; 3]), String> {
    let mut settings = Settings::default();
    settings.min_replicas_to_write = Some(1);
    settings.protocol_max = 6;
    form_with_witness(rng, traces, settings).await
}

/// Forms a cluster of three. Returns its data nodes, and its witness, which is the coordinator.
pub(super) async fn form_with_witness(
    rng: &mut StdRng,
    traces: &Traces,
    settings: Settings,
) -> Result<(SceneCluster, [usize; 3]), String> {
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let witness = cluster.coordinator();
    cluster.apply(&[Fault::Weight(witness, 0)]);
    let id = cluster.id(witness);
    cluster
        .until_committed("the witness has no copy", |state| state.replicas_on(id).next().is_none())
        .await?;
    cluster.wait_whole().await?;
    Ok((cluster, [(witness + 1) % 3, (witness + 2) % 3, witness]))
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("k{number}"))
}

pub(super) async fn primary_returns_after_its_writes_have_timed_out(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    for away_ms in [3_600, 4_100, 4_600] {
        let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
        let (_, [primary, follower]) = cluster.key_beside_coordinator();
        let others = [follower, cluster.coordinator()];
        let links = || others.into_iter().flat_map(|other| [(primary, other), (other, primary)]);
        links().for_each(|(from, to)| cluster.apply(&[Fault::Block(from, to)]));
        let own = (0..100)
            .map(|number| format!("k{number}"))
            .filter(|key| cluster.site.copies_of(key).1[0] == primary);
        let _writers = Vec::from_iter(own.map(|key| cluster.send(primary, &format!("SET {key} 1"))));
        sleep_ms(away_ms).await;
        links().for_each(|(from, to)| cluster.apply(&[Fault::Open(from, to)]));
        let ids = others.map(|node| cluster.id(node));
        for _ in 0..100 {
            sleep_ms(100).await;
            let state = cluster.world().log.state();
            let is_out = state.partitions().any(|(_, it)| it.away().any(|node| ids.contains(&node)));
            demand(!is_out, || format!("a healthy follower is taken out after an absence of {away_ms} ms"))?;
        }
    }
    Ok(())
}

pub(super) async fn follower_dies_before_scripts(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, [primary, follower, witness]) = pair_and_witness(rng, traces).await?;
    let keys = Vec::from_iter(keys().filter(|key| cluster.site.copies_of(key).1[0] == primary));
    for key in &keys {
        cluster.ask(primary, &format!("SET {key} 1")).await?;
    }
    sleep_ms(3_000).await;
    cluster.apply(&[Fault::Kill(follower)]);
    let mut wires = Vec::new();
    for (key, node) in keys.iter().zip([primary, witness].into_iter().cycle()) {
        let wire = cluster.site.connect_steadily(node)?;
        let script = eval("return redis.call('INCR', KEYS[1])", &format!("1 {key}"));
        // A pipeline of scripts passes the driver, and a single one need not.
        wire.send(&[script.clone(), script]);
        wires.push(wire);
    }
    for wire in &mut wires {
        let replies = wire.replies(2).await;
        let is_refused = |reply: &Reply| reply.code().is_some();
        demand(replies.len() == 2 && replies.iter().all(is_refused), || {
            format!("a script gets {replies:?}")
        })?;
    }
    cluster.lose_disk(primary);
    cluster.apply(&[Fault::Restart(follower)]);
    cluster.until_served_without(primary).await?;
    let found = cluster.ask(follower, &format!("MGET {}", keys.join(" "))).await?;
    demand(found.texts() == vec!["1"; keys.len()], || format!("the keys are {found:?}"))
}

/// Each kind of record that a primary removes by itself is due while it has no follower.
pub(super) async fn upkeep_is_due_while_the_follower_is_away(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [staying, away, witness]) = pair_and_witness(rng, traces).await?;
    let large = Vec::from_iter((0..600).map(|number| format!("member-{number:040}"))).join(" ");
    // Through the witness, so that the writes have receipts.
    cluster
        .ask(witness, "SET kept 1; SET string 1; RPUSH list a; HSET hash gone 1 kept 1; PFADD counter a")
        .await?;
    cluster.ask(witness, &format!("SADD swept {large}; SADD paged {large}; MSET one 1 other 1")).await?;
    let expiries =
        ["string", "list", "paged", "one", "other"].map(|key| format!("PEXPIRE {key} 6000")).join("; ");
    cluster.ask(witness, &format!("{expiries}; HPEXPIRE hash 6000 FIELDS 1 gone; DEL swept")).await?;
    cluster.stop(away).await?;
    sleep_ms(7_000).await;

    let reads = [
        ("GET string", Reply::Nil),
        ("TTL string", Reply::Int(-2)),
        ("LLEN list", Reply::Int(0)),
        ("SCARD paged", Reply::Int(0)),
        ("HGET hash gone", Reply::Nil),
        ("HLEN hash", Reply::Int(1)),
        ("PFCOUNT counter", Reply::Int(1)),
        ("EXISTS one other kept", Reply::Int(1)),
        ("MGET one other", Reply::List(vec![Reply::Nil; 2])),
        ("MULTI; GET one; LLEN list; EXEC", Reply::List(vec![Reply::Nil, Reply::Int(0)])),
        ("EVAL return(redis.call('EXISTS',KEYS[1],KEYS[2])) 2 one other", Reply::Int(0)),
        ("EVAL return(redis.call('HLEN',KEYS[1])) 1 hash", Reply::Int(1)),
        ("SUNION paged swept", Reply::List(Vec::new())),
    ];
    for node in [staying, witness] {
        for (read, expected) in &reads {
            let found = cluster.ask(node, read).await?;
            demand(found == *expected, || format!("{read} gets {found:?} from node {node}"))?;
        }
    }
    sleep_ms(20_000).await;
    cluster.lose_disk(staying);
    cluster.apply(&[Fault::Restart(away)]);
    cluster.until_served_without(staying).await?;
    let found = cluster.ask(away, "EXISTS kept string list").await?;
    demand(found == Reply::Int(1), || format!("{found:?} keys exist"))
}

pub(super) async fn follower_dies_amid_transactions(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, [staying, dead, witness]) = pair_and_witness(rng, traces).await?;
    let keys = Vec::from_iter(keys());
    let set_all = |value: usize| format!("MSET {} {value}", keys.join(&format!(" {value} ")));
    cluster.ask(witness, &set_all(0)).await?;
    let wires = [staying, witness].map(|node| cluster.site.connect_steadily(node));
    for (wire, value) in wires.iter().zip(1..) {
        let pushes = keys.iter().map(|key| format!("RPUSH list-{value}-{key} a"));
        wire.as_ref()?.send(&lines(&Vec::from_iter([set_all(value)].into_iter().chain(pushes)).join("; ")));
    }
    // The votes are on their way.
    sleep_ms(4).await;
    cluster.apply(&[Fault::Kill(dead)]);
    sleep_ms(10_000).await;

    let found = cluster.ask(witness, &format!("MGET {}", keys.join(" "))).await?;
    let values = found.texts();
    demand(values.len() == KEYS && values.iter().all(|it| *it == values[0]), || {
        format!("the keys are {found:?}")
    })?;
    cluster.ask(witness, "DBSIZE; SCAN 0 COUNT 1000; LLEN list-1-k0").await?;
    let refused = cluster.site.connect_steadily(witness)?.ask("SET k0 new").await;
    demand(refused.as_ref().and_then(Reply::code) == Some("NOREPLICAS"), || {
        format!("a write gets {refused:?}")
    })?;
    cluster.wait_whole().await
}

pub(super) async fn decider_dies_before_its_answer(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.max_value_bytes = 64 << 10;
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    cluster.world().network.fix_delay(Duration::from_millis(10));
    let entry = cluster.coordinator();
    let (key, [decider, follower]) = cluster.key_beside_coordinator();
    let mut others = (0..).map(|number| format!("other{number}"));
    let other = others.find(|it| cluster.site.copies_of(it).1 == [entry, follower]).unwrap_or_default();
    // A large share does not vote, and the one with the most pages decides.
    let fields = String::from_iter((0..40).map(|number| format!(" f{number} {}", "v".repeat(700))));
    let mut wire = cluster.send(entry, &format!("MULTI; HSET {key}{fields}; INCR {other}; EXEC"))?;
    let store = cluster.plane(follower)?.engine().clone();
    cluster.until("the follower has the decision", || store.is_live(key.as_bytes())).await?;
    cluster.apply(&[Fault::Kill(decider)]);
    let reply = wire.replies(4).await.pop();
    let expected = Reply::List(vec![Reply::Int(40), Reply::Int(1)]);
    demand(reply == Some(expected), || format!("the transaction gets {reply:?}"))
}

/// Each relapse would make the follower's pause four times as long.
pub(super) async fn only_follower_is_cut_off_again_and_again(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, _) = pair_and_witness(rng, traces).await?;
    let (key, [primary, follower]) = cluster.key_beside_coordinator();
    let (partition, id) = (partition_of(key.as_bytes()), cluster.id(follower));
    let is_out = |state: &ClusterState| state.partition(partition).is_some_and(|it| !it.is_in_sync(id));
    for round in 1..=3 {
        cluster.apply(&[Fault::Block(primary, follower)]);
        let _pending = cluster.send(primary, &format!("SET {key} pending"))?;
        cluster.until_committed("the follower is taken out", is_out).await?;
        cluster.apply(&[Fault::Open(primary, follower)]);
        sleep_ms(10_000).await;
        let written = cluster.ask(primary, &format!("SET {key} {round}")).await;
        demand(written.is_ok(), || format!("writes are refused 10 s after cut {round}"))?;
        cluster.wait_whole().await?;
    }
    Ok(())
}
