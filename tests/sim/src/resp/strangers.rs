//! Scenes in which pipelines and transactions must leave other clients alone (rule R26).
//!
//! Delays are fixed, and one node at most is at fault. Unless a scene says otherwise, it has the only copies
//! of its keys, so that no healthy key waits for it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join, try_join_all};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::early_reads;
use super::reply::{Reply, Words, eval, lines, words};
use super::stage::{Stage, demand};
use super::wire::{PAUSE, any};
use crate::faults::Fault;
use crate::pace::{self, Pace};
use crate::world::World;

/// Longest wait of a client whose own keys are healthy.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Time for which a fault lasts: until after the node is declared down.
const FAULT_TIME: Duration = Duration::from_secs(4);
/// Requests for locks for each command of a crowd, in percent. None contends for a key.
const CROWD_LOCKS_PERCENT: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scene {
    /// Requests on a healthy key and on those of a faulty node, and a bystander on the healthy key.
    Bystander,
    /// The same with many scripts, which have the same undeclared key on that node.
    Undeclared,
    /// More wide pipelines at one moment than a partition takes.
    Crowd,
    /// Wide transactions wait for a slow disk, and another one needs only healthy nodes.
    SlowVotes,
    /// A primary of two copies dies while it is asked for locks.
    AbandonedLocks,
    /// Clients leave while their scripts wait.
    Deserters,
    /// A client leaves right behind its requests.
    Hasty,
    /// Requests wait for the key of a long script, and a bystander needs another key of theirs.
    LongScript,
    /// A pipeline has checked its read, and its vote is delayed.
    DelayedVote,
    /// Pipelines with reads between their writes contend for the same keys.
    Mixtures,
}

impl Scene {
    fn of(seed: u64) -> Self {
        match seed % 32 {
            1 => Self::Crowd,
            2 => Self::SlowVotes,
            3 | 19 => Self::AbandonedLocks,
            4 => Self::Deserters,
            8 => Self::Undeclared,
            9 => Self::Hasty,
            7 | 23 => Self::LongScript,
            5 | 21 => Self::DelayedVote,
            rest if rest.is_multiple_of(2) => Self::Bystander,
            _ => Self::Mixtures,
        }
    }
}

/// Returns the number of the copies of each key in the cluster of a seed.
pub(crate) fn replicas(seed: u64) -> u8 {
    if matches!(Scene::of(seed), Scene::Bystander | Scene::Undeclared | Scene::SlowVotes) { 1 } else { 2 }
}

/// Plays the scene of a seed, and returns the number of its requests.
///
/// # Errors
/// A client has seen a violation.
pub(crate) async fn play(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let stage = Stage::new(world, rng).await?;
    world.lock().note(&format!("{:?} with the nodes {:?}", Scene::of(seed), stage.nodes));
    match Scene::of(seed) {
        Scene::Bystander => bystander(&stage, rng).await?,
        Scene::Undeclared => undeclared(&stage).await?,
        Scene::Crowd => crowd(&stage).await?,
        Scene::SlowVotes => slow_votes(&stage).await?,
        Scene::AbandonedLocks => abandoned_locks(&stage).await?,
        Scene::Deserters => deserters(&stage).await?,
        Scene::Hasty => hasty(&stage).await?,
        Scene::LongScript => long_script(&stage, rng).await?,
        Scene::DelayedVote => early_reads::delayed_vote(&stage).await?,
        Scene::Mixtures => early_reads::mixtures(&stage, rng).await?,
    }
    Ok(stage.site.next_number())
}

fn each(name: &str, keys: &[String]) -> Vec<Words> {
    keys.iter().map(|key| words(&format!("{name} {key}"))).collect()
}

fn in_multi(commands: Vec<Words>) -> Vec<Words> {
    [lines("MULTI"), commands, lines("EXEC")].concat()
}

/// Returns one of the kinds of requests that use all these keys.
fn request_on(kind: u32, keys: &[String]) -> Vec<Words> {
    let increments = "for _, key in ipairs(#ARGV > 0 and ARGV or KEYS) do redis.call('INCR', key) end";
    match kind {
        0 => each("INCR", keys),
        1 => each("GET", keys),
        2 => each("INCR", keys).into_iter().zip(each("GET", &keys[2..])).flat_map(<[_; 2]>::from).collect(),
        3 => in_multi(each("INCR", keys)),
        4 => vec![eval(increments, &format!("{} {}", keys.len(), keys.join(" ")))],
        _ => vec![eval(increments, &format!("1 {} {}", keys[0], keys.join(" ")))],
    }
}

async fn bystander(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let [one, other, victim] = stage.nodes;
    let counter = stage.key_at(any(rng, &[one, other]));
    let kind = rng.random_range(0..6);
    let strangers = Vec::from_iter([one, other, one, other].map(|entry| {
        // The key of its entry node gives a transaction a healthy decider.
        let others = [victim, entry, one, victim, other, victim].map(|node| stage.key_at(node));
        let keys = Vec::from_iter([counter.clone()].into_iter().chain(others));
        (entry, request_on(if rng.random_ratio(3, 4) { kind } else { rng.random_range(0..6) }, &keys))
    }));
    let own = [counter.clone(), stage.key_at(one), stage.key_at(other)];
    let requests =
        [each("INCR", &own[..1]), each("GET", &own[..1]), each("INCR", &own), in_multi(each("INCR", &own))];
    let faults = [Fault::Kill(victim), Fault::Pause(victim), Fault::HungDisk(victim, true)];
    let fault = any(rng, &faults);
    let delay = Duration::from_millis(rng.random_range(0..100));
    let entry = any(rng, &[one, other]);
    let disturb = join_all(strangers.iter().map(async |(entry, request)| {
        let mut wire = stage.site.connect_steadily(*entry)?;
        while !stage.site.is_stopped() {
            wire.exchange(request).await;
        }
        Ok::<_, String>(())
    }));
    let observe = async {
        let mut wire = stage.site.connect_steadily(entry)?;
        sleep(delay).await;
        stage.apply(&fault);
        let end = Instant::now() + FAULT_TIME;
        for request in requests.iter().cycle().take_while(|_| Instant::now() < end) {
            stage.promptly(&mut wire, request, WAIT_MAX).await?;
            sleep(PAUSE / 4).await;
        }
        stage.site.stop();
        stage.site.world.lock().heal();
        Ok(())
    };
    try_join(observe, async { disturb.await.into_iter().collect::<Result<(), String>>() }).await.map(drop)
}

async fn undeclared(stage: &Stage) -> Result<(), String> {
    let [entry, other, victim] = stage.nodes;
    let [counter, own, unavailable] = [entry, other, victim].map(|node| stage.key_at(node));
    stage.apply(&Fault::Pause(victim));
    let script = request_on(5, &[counter.clone(), unavailable]);
    let wires: Vec<_> = (0..20).map(|_| stage.site.connect_steadily(entry)).collect::<Result<_, _>>()?;
    wires.iter().for_each(|wire| wire.send(&script));
    sleep(PAUSE / 5).await;
    stage.promptly(&mut stage.site.connect_steadily(entry)?, &request_on(3, &[counter, own]), WAIT_MAX).await
}

async fn crowd(stage: &Stage) -> Result<(), String> {
    let tags = Vec::from_iter((0..40).map(|place| stage.key_at(stage.nodes[place % 3])));
    let clients = 96;
    let before = stage.counts();
    try_join_all((0..clients).map(async |client| {
        let keys = Vec::from_iter(tags.iter().map(|tag| format!("{{{tag}}}{client}")));
        let replies =
            stage.site.connect_steadily(stage.nodes[client % 2])?.exchange(&each("INCR", &keys)).await;
        demand(replies == vec![Reply::Int(1); keys.len()], || format!("a wide pipeline gets {replies:?}"))
    }))
    .await?;
    let locks = stage.counts().locks - before.locks;
    let commands = (clients * tags.len()) as u64;
    demand(100 * locks <= CROWD_LOCKS_PERCENT * commands, || {
        format!("{commands} commands take {locks} locks")
    })
}

async fn slow_votes(stage: &Stage) -> Result<(), String> {
    let [entry, other, victim] = stage.nodes;
    let wide = |count: usize, last: usize| {
        let nodes = (0..count).map(|place| [entry, other][place % 2]).chain([last]);
        vec![words(&nodes.fold("MSET".to_owned(), |text, node| format!("{text} {} 1", stage.key_at(node))))]
    };
    let slow = [(); 6].map(|()| wide(200, victim));
    stage.site.world.lock().nodes[victim].speed.fix(2 * WAIT_MAX);
    let disturb = join_all(slow.iter().map(async |request| {
        let replies = stage.site.connect_steadily(entry)?.exchange(request).await;
        demand(replies == [Reply::text("OK")], || format!("a transaction on a slow disk gets {replies:?}"))
    }));
    let observe = async {
        let mut wire = stage.site.connect_steadily(entry)?;
        // The second attempts begin after two syncs.
        let end = Instant::now() + FAULT_TIME + 2 * WAIT_MAX;
        while Instant::now() < end {
            stage.promptly(&mut wire, &wide(200, other), WAIT_MAX).await?;
            sleep(2 * PAUSE).await;
        }
        stage.site.world.lock().nodes[victim].speed.fix(Duration::ZERO);
        Ok(())
    };
    try_join(observe, async { disturb.await.into_iter().collect::<Result<(), String>>() }).await.map(drop)
}

async fn abandoned_locks(stage: &Stage) -> Result<(), String> {
    let [entry, other, victim] = stage.nodes;
    let keys = [victim, entry, other, entry].map(|node| stage.key_at(node));
    stage.apply(&Fault::Kill(victim));
    let end_of = async |commands: Vec<Words>| {
        let replies = stage.site.connect_steadily(entry)?.exchange(&commands).await;
        Ok::<_, String>((Instant::now(), replies))
    };
    let beside = end_of(lines(&format!("INCR {{{}}}beside", keys[0])));
    let ((failover, _), (end, replies)) = try_join(beside, end_of(each("INCR", &keys))).await?;
    let late = end.saturating_duration_since(failover);
    demand(late < WAIT_MAX, || format!("a pipeline gets {replies:?} only {late:?} after a failover"))
}

async fn deserters(stage: &Stage) -> Result<(), String> {
    let [one, other, _] = stage.nodes;
    let script = request_on(4, &[one, other].map(|node| stage.key_at(node)));
    pace::set(Pace::Slow(PAUSE));
    for _ in 0..20 {
        let wire = stage.site.connect_steadily(one)?;
        wire.send(&[&script[..]; 3].concat());
        sleep(PAUSE / 5).await;
        wire.socket.leave();
    }
    stage.promptly(&mut stage.site.connect_steadily(one)?, &script, 3 * WAIT_MAX).await
}

async fn hasty(stage: &Stage) -> Result<(), String> {
    let keys = stage.nodes.map(|node| stage.key_at(node));
    let request = [in_multi(each("INCR", &keys)), lines("PUBLISH news 1"), each("INCR", &keys)].concat();
    let leaving = stage.site.connect_steadily(stage.nodes[0])?;
    // More than the node takes with its first read.
    leaving.send(&[&request[..]; 12].concat());
    leaving.socket.leave();
    sleep(8 * WAIT_MAX).await;
    let counts = stage.site.connect_steadily(stage.nodes[1])?.exchange(&each("GET", &keys)).await;
    demand(counts == vec![Reply::text(24); 3], || format!("a client that has left has counted to {counts:?}"))
}

async fn long_script(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let [hot, counter, a, b, c] = [(); 5].map(|()| stage.key_at(any(rng, &stage.nodes)));
    let entry = stage.nodes[0];
    pace::set(Pace::Slow(3 * WAIT_MAX));
    let mut scripting = stage.site.connect_steadily(any(rng, &[entry, entry, stage.nodes[1]]))?;
    scripting.send(&request_on(4, std::slice::from_ref(&hot)));
    sleep(PAUSE).await;
    // Its client has left, but no overload is the reason for its wait.
    let leaving = stage.site.connect_steadily(entry)?;
    leaving.send(&request_on(any(rng, &[0, 3]), &[counter.clone(), hot.clone(), a]));
    sleep(PAUSE / 5).await;
    leaving.socket.leave();
    let mut wire = stage.site.connect_steadily(entry)?;
    stage.promptly(&mut wire, &request_on(any(rng, &[0, 3]), &[counter, b, c]), WAIT_MAX).await?;
    scripting.read().await;
    sleep(2 * WAIT_MAX).await;
    let count = wire.ask(&format!("GET {hot}")).await;
    demand(count == Some(Reply::text(2)), || format!("two increments leave {count:?}"))
}
