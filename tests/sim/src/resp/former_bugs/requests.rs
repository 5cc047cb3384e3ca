//! Scenes about the replies to clients.

use std::time::Duration;

use caskade_config::Settings;
use caskade_data::Listing;
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::Reply;
use crate::resp::stage::demand;

const WRONG_CLOCK_MS: i64 = 200 * 86_400_000;

pub(super) async fn transaction_gives_up_behind_a_lock(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.request_timeout_ms = 300;
    let cluster = SceneCluster::form(rng, traces, 3, settings).await?;
    let (key, [primary, follower]) = cluster.key_beside_coordinator();
    let (other, _) = cluster.key_beside_coordinator();
    let transaction = format!("MULTI; INCR {key}; INCR {other}; EXEC");
    // The first transaction keeps its lock for as long as its vote waits for the disk.
    cluster.apply(&[Fault::HungDisk(primary, true)]);
    let _holder = cluster.send(follower, &transaction)?;
    sleep_ms(50).await;
    let refusal = cluster.send(cluster.coordinator(), &transaction)?.replies(4).await.pop();
    demand(refusal.as_ref().and_then(Reply::code).is_some(), || format!("the second one gets {refusal:?}"))?;
    cluster.apply(&[Fault::HungDisk(primary, false)]);
    sleep_ms(200).await;
    // A key that stays locked fails this write at the request time-out.
    cluster.ask(primary, &format!("INCR {key}")).await.map(drop)
}

pub(super) async fn new_node_lists_another_database(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    cluster.ask(0, "SELECT 1; SET key 1").await?;
    let plane = cluster.plane(cluster.join())?;
    let mut listing = Listing::default();
    listing.namespace.stored = 1;
    let page = plane.walker().scan_of(listing, 0, 10_000).await;
    demand(!page.is_ok_and(|page| page.keys.is_empty() && page.next == 0), || "it lists no key".to_owned())
}

pub(super) async fn rebooted_node_with_a_wrong_clock_dies_at_a_pop(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 5, Settings::default()).await?;
    let (queue, copies @ [primary, _]) = cluster.key_beside_coordinator();
    let is_apart = |node: &usize| !copies.contains(node) && *node != cluster.coordinator();
    let entry = (0..5).find(is_apart).ok_or("no node is left for the client")?;
    cluster.ask(primary, &format!("RPUSH {queue} job")).await?;
    cluster.apply(&[Fault::PowerLoss(entry)]);
    cluster.world().nodes[entry].clocks.set_wall_clock(WRONG_CLOCK_MS);
    cluster.withhold_leases(entry, 1_000);
    cluster.apply(&[Fault::Restart(entry)]);
    // The answer to the pop does not reach the entry node.
    let [from, to] = [primary, entry].map(|node| cluster.id(node));
    sleep_ms(100).await;
    let _worker = cluster.send(entry, &format!("BLPOP {queue} 0"))?;
    let store = cluster.plane(primary)?;
    cluster.world().network.delay_link(from, to, Duration::from_millis(100));
    cluster.until("the job is popped", || !store.engine().is_live(queue.as_bytes())).await?;
    sleep_ms(20).await;
    cluster.apply(&[Fault::Kill(entry)]);
    cluster.until("the undelivered job returns", || store.engine().is_live(queue.as_bytes())).await
}

pub(super) async fn one_node_learns_of_a_lowered_limit_first(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    const HOT_KEYS: usize = 20;
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let first = cluster.coordinator();
    let mut tags = (0..).map(|number: u32| format!("{{hot{number}}}"));
    let tag = tags.find(|tag| cluster.site.copies_of(tag).1[0] == first).unwrap_or_default();
    let hot = Vec::from_iter((0..HOT_KEYS).map(|number| format!("{tag}{number}")));
    let value = "v".repeat(1_000);
    cluster.ask(first, "CASK.DATABASES LIMIT 0 100M allkeys-lru").await?;
    for key in hot.iter().cloned().chain((0..400).map(|number| format!("cold{number}"))) {
        cluster.ask(first, &format!("SET {key} {value}")).await?;
    }
    sleep_ms(1_500).await;
    cluster.ask(first, &format!("MGET {}", hot.join(" "))).await?;
    sleep_ms(1_500).await;

    let others = (0..3).filter(|node| *node != first);
    others.clone().for_each(|node| cluster.hold_states(node, true));
    let _lowering = cluster.send(first, "CASK.DATABASES LIMIT 0 100000 allkeys-lru")?;
    sleep_ms(600).await;
    others.for_each(|node| cluster.hold_states(node, false));
    sleep_ms(3_000).await;
    let all = cluster.ask(first, "DBSIZE").await?;
    demand(matches!(all, Reply::Int(..=110)), || format!("the cache still has {all:?} keys"))?;
    let left = cluster.ask(first, &format!("EXISTS {}", hot.join(" "))).await?;
    demand(left == Reply::Int(HOT_KEYS as i64), || format!("{left:?} of the hot keys are left"))
}
