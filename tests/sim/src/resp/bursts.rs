//! Scenes in which the requests of one connection share their syncs, or follow an unpublished commit.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::neighbours;
use super::reply::{Reply, Words, eval, lines};
use super::stage::{Stage, demand};
use super::wire::{PATIENCE, PAUSE, Wire};
use crate::faults::Fault;
use crate::world::World;

/// Requests of a burst, and the syncs that each node may need for them.
const BURST: usize = 200;
const BURST_SYNCS: u64 = 40;
/// Longer than a commit takes.
const MOMENT: Duration = Duration::from_millis(80);
/// Its undeclared key takes it to the driver.
const COUNT: &str = "redis.call('EXISTS', KEYS[1] .. 'x') return redis.call('INCR', KEYS[1])";
/// Takes a script under locks, if its undeclared key is present and no run at once has found that key.
const LOCKING: &str = "redis.call('TIME') ";
const READ: &str = "redis.call('EXISTS', KEYS[1] .. 'x') return redis.call('GET', KEYS[1])";
const ANNOUNCE: &str = "return redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1]))";

/// Plays the scene of a seed, and returns the number of its requests.
///
/// # Errors
/// A client has seen a violation.
pub(crate) async fn play(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let stage = Stage::new(world, rng).await?;
    let way = if seed % 8 < 4 { LOCKING } else { "" };
    match seed % 4 {
        0 => burst(&stage).await?,
        1 => hung_disk(&stage, way).await?,
        2 => failover(&stage, way, rng).await?,
        _ if seed % 8 == 7 => paused_publisher(&stage, rng).await?,
        _ => killed_publisher(&stage, rng).await?,
    }
    Ok(stage.site.next_number())
}

async fn subscriber(stage: &Stage, channel: &str) -> Result<Wire, String> {
    let mut wire = stage.site.connect_steadily(stage.nodes[0])?;
    wire.ask(&format!("SUBSCRIBE {channel}")).await;
    Ok(wire)
}

/// Returns a hash tag of this primary, whose undeclared key is present.
async fn tag_at(stage: &Stage, node: usize) -> Result<String, String> {
    let tag = stage.key_at(node);
    stage.site.connect_steadily(node)?.ask(&format!("SET {{{tag}}}x 1")).await;
    Ok(tag)
}

fn script(source: &str, tag: &str) -> Words {
    eval(source, &format!("1 {{{tag}}}"))
}

/// Transactions and messages share their syncs, and keep their order.
async fn burst(stage: &Stage) -> Result<(), String> {
    let syncs = || {
        let world = stage.site.world.lock();
        Vec::from_iter(world.nodes.iter().filter_map(|it| Some(it.process.as_ref()?.engine.stats().syncs)))
    };
    let mut listener = subscriber(stage, "news").await?;
    for request in [
        "SET # 1; PUBLISH news #",
        "MULTI; INCR #; EXPIRE # 600; EXEC",
        "MULTI; INCR #; PUBLISH news #; EXEC",
    ] {
        let commands =
            Vec::from_iter((0..BURST).flat_map(|it| lines(&request.replace('#', &it.to_string()))));
        let before = syncs();
        stage.promptly(&mut stage.site.connect_steadily(stage.nodes[1])?, &commands, PATIENCE).await?;
        let counts = Vec::from_iter(syncs().iter().zip(before).map(|(after, before)| after - before));
        demand(counts.iter().all(|count| *count <= BURST_SYNCS), || {
            format!("{request} takes {counts:?} syncs")
        })?;
        for number in (0..BURST).filter(|_| request.contains("PUBLISH")) {
            let message = listener.read_within(PATIENCE).await.ok_or("a message is missing")?;
            demand(message.texts().last() == Some(&&*number.to_string()), || {
                format!("message {number} is {message:?}")
            })?;
        }
    }
    Ok(())
}

/// While a disk hangs, a few commits are ordered, and nobody sees them or anything behind them.
async fn hung_disk(stage: &Stage, way: &str) -> Result<(), String> {
    // The count of the commits includes those of all clients.
    neighbours::stop(&stage.site.world).await;
    let node = stage.nodes[2];
    let [queue, read, first] =
        [tag_at(stage, node).await?, tag_at(stage, node).await?, tag_at(stage, node).await?];
    let script = |source: &str, tag: &str| script(&format!("{way}{source}"), tag);
    let connect = || stage.site.connect_steadily(node);
    let mut wires =
        [connect()?, connect()?, connect()?, connect()?, connect()?, subscriber(stage, "news").await?];
    // The first calls of a script run at once, and so find its undeclared key.
    for _ in 0..8 {
        wires[4].exchange(&[script(READ, &read)]).await;
    }
    stage.apply(&Fault::HungDisk(node, true));
    let before = stage.counts().commits;
    for _ in 0..8 {
        wires[0].send(&[script(COUNT, &queue)]);
        sleep(MOMENT / 8).await;
    }
    let commits = stage.counts().commits - before;
    wires[1].send(&[script(COUNT, &read)]);
    wires[2].send(&[script(COUNT, &first)]);
    wires[3].send(&lines(&format!("SET {} 1; PUBLISH news 1", stage.key_at(node))));
    sleep(MOMENT / 8).await;
    wires[2].send(&[eval("return redis.call('PUBLISH', 'news', 2)", &format!("1 {{{first}}}other"))]);
    wires[4].send(&[script(READ, &read)]);
    for (number, wire) in wires.iter_mut().enumerate() {
        let early = timeout(MOMENT / 2, wire.read()).await;
        demand(early.is_err(), || format!("client {number} gets {early:?} before the sync"))?;
    }
    stage.apply(&Fault::HungDisk(node, false));
    let replies = wires[0].replies(8).await;
    demand(commits == 3 && replies.iter().cloned().eq((1..=8).map(Reply::Int)), || {
        format!("{commits} commits were ordered, and the replies are {replies:?}")
    })
}

/// Ordered commits that a failover loses are repeated before the scripts behind them.
async fn failover(stage: &Stage, way: &str, rng: &mut StdRng) -> Result<(), String> {
    let [first, second, node] = stage.nodes;
    let key = tag_at(stage, node).await?;
    let mut wire = stage.site.connect_steadily(node)?;
    for other in [first, second] {
        stage.apply(&Fault::Block(node, other));
    }
    let count = rng.random_range(2..7);
    for _ in 0..count {
        wire.send(&[script(&format!("{way}{COUNT}"), &key)]);
        sleep(MOMENT / 8).await;
    }
    while stage.site.copies_of(&key).1[0] == node {
        sleep(MOMENT).await;
    }
    for other in [first, second] {
        stage.apply(&Fault::Open(node, other));
    }
    let replies = wire.replies(count).await;
    let is_in_order =
        replies.iter().zip(1..).all(|(reply, place)| reply.code().is_some() || *reply == Reply::Int(place));
    demand(is_in_order && replies.len() == count, || format!("scripts that count get {replies:?}"))
}

/// A subscriber gets the message of each commit, or is disconnected. Those of other channels stay.
async fn killed_publisher(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let key = stage.key_at(stage.nodes[1]);
    let mut listener = subscriber(stage, "news").await?;
    let mut bystander = subscriber(stage, "other").await?;
    let wire = stage.site.connect_steadily(stage.nodes[2])?;
    wire.send(&[script(ANNOUNCE, &key)]);
    sleep(Duration::from_millis(rng.random_range(40..120))).await;
    stage.apply(&Fault::Kill(stage.nodes[2]));
    let is_silent = timeout(PATIENCE, listener.read()).await.is_err();
    stage.site.stop();
    let count = stage.site.insist(rng, &lines(&format!("GET {{{key}}}"))).await?;
    demand(!is_silent || count == Reply::Nil, || "a subscriber has missed a message, and stays".to_owned())?;
    demand(timeout(PAUSE, bystander.read()).await.is_err(), || "a bystander is disconnected".to_owned())
}

/// A node that wakes up between a commit and its message does not deliver that behind later ones.
async fn paused_publisher(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let announce = [script(ANNOUNCE, &stage.key_at(stage.nodes[1]))];
    let wire = stage.site.connect_steadily(stage.nodes[2])?;
    wire.send(&announce);
    sleep(Duration::from_millis(rng.random_range(40..120))).await;
    stage.apply(&Fault::Pause(stage.nodes[2]));
    sleep(PATIENCE / 4).await;
    let mut listener = subscriber(stage, "news").await?;
    stage.site.connect_steadily(stage.nodes[1])?.exchange(&announce).await;
    stage.apply(&Fault::Resume(stage.nodes[2]));
    let mut numbers = Vec::new();
    while let Ok(Some(message)) = timeout(PATIENCE / 4, listener.read()).await {
        numbers.extend(message.texts().last().and_then(|text| text.parse::<u64>().ok()));
    }
    demand(numbers.is_sorted(), || format!("a subscriber gets the messages {numbers:?}"))
}
