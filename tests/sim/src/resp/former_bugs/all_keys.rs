//! Scenes about the commands on several keys or on all, which act at one moment (rules R14, R34 and R37).

use std::time::Duration;

use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use caskade_config::Settings;
use caskade_kv::{Action, Operation, Outcome};
use rand::rngs::StdRng;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, eval};
use crate::resp::stage::demand;

const TAKE_SEAT: &str = "if redis.call('DBSIZE') == 0 then redis.call('SET', KEYS[1], 1) end return 1";

pub(super) async fn clients_of_all_nodes_take_the_last_seat(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let mut wires = (0..3).map(|node| cluster.site.connect_steadily(node)).collect::<Result<Vec<_>, _>>()?;
    for (node, wire) in wires.iter().enumerate() {
        wire.send(&[eval(TAKE_SEAT, &format!("1 seat{node}"))]);
    }
    for wire in &mut wires {
        wire.read().await;
    }
    let seats = cluster.ask(0, "DBSIZE").await?;
    demand(seats == Reply::Int(1), || format!("{seats:?} seats are taken"))
}

fn has_flush(cluster: &SceneCluster) -> bool {
    let state = cluster.world().log.state();
    state.documents.get(&DocumentName::DATABASES).is_some_and(|it| Numbering::read(it).flush.is_some())
}

pub(super) async fn node_dies_within_a_transaction_with_a_flush(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    for (has_committed, more) in [(true, 0), (false, 0), (true, 11_000)] {
        let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
        let (key, [primary, follower]) = cluster.key_beside_coordinator();
        let asked = cluster.coordinator();
        cluster.ask(asked, "MSET old1 1 old2 1 old3 1").await?;
        let pairs = String::from_iter((0..more).map(|number| format!(" {{{key}}}{number} new")));
        let _client = cluster.send(follower, &format!("MULTI; FLUSHDB; MSET {key} new{pairs}; EXEC"))?;
        if has_committed {
            // The primary then publishes the write before the node of the client learns of that.
            let delay = Duration::from_millis(50);
            let [from, to] = [primary, follower].map(|node| cluster.id(node));
            cluster.world().network.delay_link(from, to, delay);
            let read = Operation { key: key.clone().into(), action: Action::Read };
            let plane = cluster.plane(primary)?;
            while !matches!(plane.submit(read.clone()).wait().await, Ok(Outcome::Entry(Some(_)))) {
                sleep_ms(1).await;
            }
        } else {
            cluster.until("the hold names the flush", || has_flush(&cluster)).await?;
        }
        cluster.apply(&[Fault::Kill(follower)]);
        sleep_ms(10_000).await;
        let keys = cluster.ask(asked, "DBSIZE").await?;
        demand(keys == Reply::Int(if has_committed { 1 + more } else { 3 }), || {
            format!("{keys:?} keys are left")
        })?;
    }
    Ok(())
}

/// The author of the flush dies between its steps, so that the flush lasts until another node completes it.
pub(super) async fn command_of_an_absent_node_arrives_during_a_flush(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let mut settings = Settings::default();
    settings.request_timeout_ms = 60_000;
    let cluster = SceneCluster::form(rng, traces, 5, settings).await?;
    let (key, copies) = cluster.key_beside_coordinator();
    let asked = cluster.coordinator();
    let others = Vec::from_iter((0..5).filter(|node| *node != asked && !copies.contains(node)));
    let [absent, author] = others[..] else { return Err(format!("the other nodes are {others:?}")) };
    cluster.ask(asked, &format!("SET {key} 1")).await?;
    let links = || (0..5).filter(|node| *node != absent).flat_map(|node| [(absent, node), (node, absent)]);
    links().for_each(|(from, to)| cluster.apply(&[Fault::Block(from, to)]));
    let mut straggler = cluster.send(absent, &format!("GET {key}"))?;
    cluster.until_served_without(absent).await?;
    let _client = cluster.send(author, "FLUSHDB")?;
    cluster.until("the hold names the flush", || has_flush(&cluster)).await?;
    cluster.apply(&[Fault::Kill(author)]);
    links().for_each(|(from, to)| cluster.apply(&[Fault::Open(from, to)]));
    let read = straggler.read().await;
    demand(read != Some(Reply::text("1")), || format!("a read during a flush gets {read:?}"))
}

/// Returns a cluster, two queues, an entry node, and the second queue's primary, which it reaches slowly.
async fn form_with_queues(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(SceneCluster, [String; 2], [usize; 2]), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (low, [primary, follower]) = cluster.key_beside_coordinator();
    let entry = cluster.coordinator();
    let mut keys = (0..).map(|number| format!("high{number}"));
    let high = keys.find(|key| cluster.site.copies_of(key).1 == [follower, entry]).unwrap_or_default();
    let [from, to] = [entry, primary].map(|node| cluster.id(node));
    cluster.world().network.delay_link(from, to, Duration::from_millis(40));
    Ok((cluster, [high, low], [entry, primary]))
}

pub(super) async fn primary_dies_between_the_vote_and_the_write_of_a_pop(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [high, low], [entry, primary]) = form_with_queues(rng, traces).await?;
    cluster.ask(primary, &format!("LPUSH {low} job")).await?;
    let mut worker = cluster.send(entry, &format!("BLPOP {high} {low} 0"))?;
    let popped = format!("{:?}", worker.read().await);
    cluster.apply(&[Fault::Kill(primary)]);
    sleep_ms(40_000).await;
    let left = cluster.ask(entry, &format!("LLEN {low}")).await?;
    demand(popped.contains("job") && left == Reply::Int(0), || {
        format!("{left:?} jobs are left after {popped}")
    })
}

pub(super) async fn transaction_fills_both_keys_of_a_slow_pop(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let (cluster, [high, low], [entry, primary]) = form_with_queues(rng, traces).await?;
    for after_ms in (0..200).step_by(10) {
        cluster.ask(primary, &format!("DEL {high} {low}; LPUSH {low} old")).await?;
        let mut worker = cluster.send(entry, &format!("BLPOP {high} {low} 0"))?;
        sleep_ms(after_ms).await;
        cluster.ask(primary, &format!("MULTI; LPUSH {high} urgent; LPUSH {low} new; EXEC")).await?;
        let popped = format!("{:?}", worker.read().await);
        demand(popped.contains("old") || popped.contains("urgent"), || format!("the worker gets {popped}"))?;
        sleep_ms(500).await;
    }
    Ok(())
}
