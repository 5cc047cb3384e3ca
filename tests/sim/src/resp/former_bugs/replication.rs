//! Scenes about writes that reach only some copies.

use std::time::Duration;

use caskade_cluster::state::Change;
use caskade_config::Settings;
use caskade_engine::slots::partition_of;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

/// The former values are together larger than one message of a copy, so the partner receives them apart.
const STRAYS: usize = 8;
const VALUE_BYTES: usize = 30_000;
const THROTTLE: u64 = 128 << 10;

pub(super) async fn base_takes_the_strays_of_several_keys_back(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, Settings::default()).await?;
    let (tag, [base, partner]) = cluster.key_beside_coordinator();
    let keys = Vec::from_iter((0..STRAYS).map(|number| format!("{{{tag}}}{number}")));
    let value = "v".repeat(VALUE_BYTES);
    for key in &keys {
        cluster.ask(0, &format!("SET {key} {value}")).await?;
    }
    // A throttled copy sends small messages, one after the other.
    cluster
        .world()
        .operate("copies are to be throttled", |_| Change::SetThrottle { bytes_per_s: Some(THROTTLE) });
    cluster.apply(&[Fault::Block(base, partner)]);
    let _strays = cluster.send(base, &format!("MSET {} stray", keys.join(" stray ")))?;
    sleep_ms(50).await;
    cluster.kill_blocked([base, partner]);
    sleep_ms(4_000).await;
    cluster.apply(&[Fault::Kill(partner)]);
    sleep_ms(4_000).await;
    cluster.apply(&[Fault::Restart(base)]);
    cluster.until_primary(base, &tag).await?;
    // The partner returns, and must accept the records that replace the strays.
    cluster.wait_whole().await?;
    let found = cluster.ask(base, &format!("MGET {}", keys.join(" "))).await?;
    demand(found.texts() == [value.as_str(); STRAYS], || "a key does not have its former value".to_owned())
}

/// Creates a hash of several pages, with the fields `f10` to `f69`.
async fn fill_hash(cluster: &SceneCluster, key: &str) -> Result<(), String> {
    let fields = String::from_iter((10..70).map(|number| format!(" f{number} {}", "v".repeat(700))));
    cluster.ask(0, &format!("HSET {key}{fields}")).await.map(drop)
}

pub(super) async fn base_compacts_the_pages_that_a_stray_has_replaced(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, Settings::default()).await?;
    let (key, [base, partner]) = cluster.key_beside_coordinator();
    fill_hash(&cluster, &key).await?;
    sleep_ms(3_000).await;
    cluster.apply(&[Fault::Block(base, partner)]);
    let _stray = cluster.send(base, &format!("HDEL {key} f10 f20 f30 f40 f50"))?;
    sleep_ms(50).await;
    cluster.kill_blocked([base, partner]);
    sleep_ms(4_000).await;
    cluster.ask(partner, &format!("HDEL {key} f69")).await?;
    cluster.lose_disk(partner);
    sleep_ms(4_000).await;

    cluster.apply(&[Fault::Restart(base)]);
    let store = cluster.plane(base)?.engine().clone();
    let mut rounds = 0..2_000;
    let is_promoted = || {
        rounds.next().inspect(|_| drop(store.merge()));
        cluster.site.copies_of(&key).1[0] == base
    };
    cluster.until("the base serves without an operator", is_promoted).await?;
    let count = cluster.ask(base, &format!("HKEYS {key}")).await?.texts().len();
    demand(count == 59, || format!("the hash has {count} fields instead of 59"))
}

pub(super) async fn write_overtakes_the_tail(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (key, [former, primary]) = cluster.key_beside_coordinator();
    fill_hash(&cluster, &key).await?;
    cluster.world().network.delay_bulk(Duration::from_secs(1));
    cluster.apply(&[Fault::Kill(former)]);
    cluster.until_primary(primary, &key).await?;
    cluster.ask(primary, &format!("HDEL {key} f10")).await?;
    let absences = cluster.world().log.state().absences();
    let is_recorded = absences.of(partition_of(key.as_bytes())).is_some_and(|absence| {
        absence.alone_since_s.is_some() || absence.starts.iter().all(|start| start.holders.len() > 1)
    });
    demand(is_recorded, || "an acknowledged write builds on pages that have one copy".to_owned())
}

/// The COPY shares no written key with the XADD whose entry it has read.
pub(super) async fn append_fails_before_the_copy_of_its_key(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (tag, [primary, follower]) = cluster.key_beside_coordinator();
    cluster.ask(primary, &format!("XADD {{{tag}}}source * field first")).await?;
    cluster.world().nodes[follower].speed.fix(Duration::from_millis(100));
    // The primary does not learn of the failure, so the follower stays in-sync.
    let [from, to] = [follower, primary].map(|node| cluster.id(node));
    cluster.world().network.delay_link(from, to, Duration::from_secs(1));
    cluster.apply(&[Fault::WriteFindsNoRoom(follower)]);
    let _adding = cluster.send(primary, &format!("XADD {{{tag}}}source * field second"))?;
    sleep_ms(50).await;
    let _copying = cluster.send(primary, &format!("COPY {{{tag}}}source {{{tag}}}copy"))?;
    sleep_ms(250).await;
    cluster.apply(&[Fault::Kill(primary)]);
    sleep_ms(4_000).await;
    let lengths = format!("MULTI; XLEN {{{tag}}}source; XLEN {{{tag}}}copy; EXEC");
    let found = cluster.ask(follower, &lengths).await?;
    let is_prefix = [[1, 0], [2, 0], [2, 2]].iter().any(|it| found == Reply::List(it.map(Reply::Int).into()));
    demand(is_prefix, || format!("the source and its copy have the lengths {found:?}"))
}

/// Returns a cluster with so many copies, two keys of one partition, and its nodes. None is the coordinator.
async fn form_with_pair<const COPIES: usize>(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(SceneCluster, [String; 2], [usize; COPIES]), String> {
    let mut settings = Settings::default();
    settings.replicas = COPIES as _;
    let cluster = SceneCluster::form(rng, traces, 5, settings).await?;
    let (tag, copies) = cluster.key_with_copies();
    let [x, y] = ["x", "y"].map(|name| format!("{{{tag}}}{name}"));
    cluster.ask(0, &format!("MSET {x} old {y} old")).await?;
    Ok((cluster, [x, y], copies))
}

/// Checks for a while that a follower has the write of the value `pair` for both keys, or for none.
async fn watch_pair(cluster: &SceneCluster, follower: usize, keys: &[String; 2]) -> Result<(), String> {
    let store = cluster.plane(follower)?.engine().clone();
    let has_it = |key: &String| {
        store.read(key.as_bytes()).ok().flatten().and_then(|it| it.value).is_some_and(|it| it == "pair")
    };
    demand(keys.iter().all(has_it), || "the follower lacks the stray".to_owned())?;
    let is_replaced = || !keys.iter().all(has_it);
    cluster.until("the stray is replaced", is_replaced).await?;
    demand(!keys.iter().any(has_it), || "an in-sync copy has half of an MSET".to_owned())?;
    cluster.wait_whole().await
}

pub(super) async fn former_primary_returns_before_a_follower_is_reconciled(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, keys, [former, primary, follower]) = form_with_pair(rng, traces).await?;
    let [x, y] = &keys;
    cluster.apply(&[Fault::Block(former, primary)]);
    let _first = cluster.send(former, &format!("SET {x} single"))?;
    sleep_ms(50).await;
    // Only the follower stores the second write.
    cluster.apply(&[Fault::WriteFindsNoRoom(former)]);
    let _second = cluster.send(former, &format!("MSET {x} pair {y} pair"))?;
    sleep_ms(10).await;
    cluster.kill_blocked([former, primary]);
    let [from, to] = [follower, primary].map(|node| cluster.id(node));
    cluster.world().network.delay_link(from, to, Duration::from_millis(150));
    cluster.apply(&[Fault::Restart(former)]);
    watch_pair(&cluster, follower, &keys).await
}

pub(super) async fn two_followers_have_different_strays(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, keys, [former, primary, first, second]) = form_with_pair(rng, traces).await?;
    let [x, y] = &keys;
    cluster.apply(&[Fault::Block(former, primary)]);
    let _first = cluster.send(former, &format!("SET {x} single"))?;
    sleep_ms(50).await;
    cluster.apply(&[Fault::Block(former, first)]);
    let _second = cluster.send(former, &format!("MSET {x} pair {y} pair"))?;
    sleep_ms(50).await;
    cluster.kill_blocked([former, primary]);
    cluster.apply(&[Fault::Open(former, first)]);
    watch_pair(&cluster, second, &keys).await
}

pub(super) async fn follower_does_not_answer_a_new_primary(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [x, _], [former, primary, follower]) = form_with_pair(rng, traces).await?;
    let [from, to] = [follower, primary].map(|node| cluster.id(node));
    cluster.apply(&[Fault::Kill(former)]);
    cluster.until_primary(primary, &x).await?;
    cluster.world().network.delay_link(from, to, Duration::from_secs(12));
    sleep_ms(2 * cluster.plane(primary)?.limits().replica_timeout_ms).await;
    let state = cluster.world().log.state();
    let is_out = state.partition(partition_of(x.as_bytes())).is_some_and(|it| !it.is_in_sync(from));
    demand(is_out, || "the new primary still waits for its follower".to_owned())?;
    let value = cluster.ask(primary, &format!("GET {x}")).await?;
    demand(value == Reply::text("old"), || format!("the key has the value {value:?}"))?;
    cluster.world().network.heal();
    cluster.wait_whole().await
}
