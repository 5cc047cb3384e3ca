//! Scenes in which the clients of three nodes share something, and must see one server.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{try_join, try_join_all};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::reply::{Reply, Words, eval, lines};
use super::stage::{Stage, demand};
use super::wire::{Wire, any, dawdle};
use crate::faults::Fault;
use crate::pace::{self, Pace};
use crate::world::World;

/// Scripts that each client of the queue has in flight.
const WORKERS: usize = 16;
/// Time for which a rate is measured.
const MEASURED: Duration = Duration::from_secs(3);
/// Its loop takes the time of a slow processor, and its list has pages.
const ADD_JOB: &str = "for _ = 1, 300 do end local id = redis.call('INCR', KEYS[1]) \
    redis.call('SET', KEYS[1] .. ':' .. id, 'x') redis.call('LINDEX', ARGV[1], id % 500) \
    return redis.call('RPUSH', ARGV[1], string.rep('x', 100))";
const NOTE_TIME: &str = "local t = redis.call('TIME') redis.call('INCR', KEYS[1]) \
    return redis.call('RPUSH', KEYS[2] or ARGV[1], string.format('%s%06d', t[1], t[2]))";

/// Plays the scene of a seed, and returns the number of its requests.
///
/// # Errors
/// A client has seen a violation.
pub(crate) async fn play(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let stage = Stage::new(world, rng).await?;
    match seed % 4 {
        0 => queue(&stage, rng).await?,
        1 => limiter(&stage, rng).await?,
        2 => channel(&stage, rng).await?,
        _ => sentinel(&stage, rng).await?,
    }
    Ok(stage.site.next_number())
}

fn set_delays(stage: &Stage, delay: Duration) {
    let world = stage.site.world.lock();
    world.nodes.iter().for_each(|node| node.speed.fix(delay));
    world.network.fix_delay(delay);
}

/// With slow processors, contention among the nodes costs at most half the rate, also after a freeze.
async fn queue(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    set_delays(stage, Duration::from_millis(rng.random_range(3..6)));
    pace::set(Pace::Slow(Duration::from_millis(rng.random_range(4..6))));
    let keys = Vec::from_iter((0..8).map(|_| stage.key_at(any(rng, &stage.nodes))));
    let of_one = jobs(stage, [stage.nodes[0]; 3], &keys, Duration::ZERO).await?;
    let before = stage.counts().stalls;
    let of_three = jobs(stage, stage.nodes, &keys, Duration::ZERO).await?;
    let stalls = stage.counts().stalls - before;
    let freeze = async {
        for fault in [Fault::Pause(stage.nodes[2]), Fault::Resume(stage.nodes[2])] {
            sleep(Duration::from_secs(1)).await;
            stage.apply(&fault);
        }
        Ok(())
    };
    let (recovered, ()) = try_join(jobs(stage, stage.nodes, &keys, MEASURED), freeze).await?;
    pace::set(Pace::Fast);
    demand(stalls == 0 && 2 * of_three.min(recovered) >= of_one, || {
        format!("one node does {of_one} jobs, three {of_three} with {stalls} stalls, then {recovered}")
    })
}

/// Returns the scripts that two clients of each of these nodes complete after the warm-up.
async fn jobs(stage: &Stage, nodes: [usize; 3], keys: &[String], warm_up: Duration) -> Result<usize, String> {
    let measured = Instant::now() + warm_up..Instant::now() + warm_up + MEASURED;
    let client = async |number: usize| {
        // As in BullMQ, the two scripts share only some keys, and one also names the key of its job.
        let script = || match number % 2 {
            0 => eval(ADD_JOB, &format!("6 {} {}", keys[..6].join(" "), keys[4])),
            _ => eval(
                ADD_JOB,
                &format!("7 {} own{} {}", keys[2..].join(" "), stage.site.next_number(), keys[4]),
            ),
        };
        let mut wire = stage.site.connect_steadily(nodes[number / 2])?;
        wire.send(&Vec::from_iter((0..WORKERS).map(|_| script())));
        let mut done = 0;
        while Instant::now() < measured.end {
            let reply = wire.read().await;
            demand(matches!(reply, Some(Reply::Int(_))), || format!("a job gets {reply:?}"))?;
            done += usize::from(measured.contains(&Instant::now()));
            wire.send(&[script()]);
        }
        wire.replies(WORKERS).await;
        Ok::<_, String>(done)
    };
    Ok(try_join_all((0..6).map(client)).await?.into_iter().sum())
}

/// Scripts that write a common key see growing times, although a commit takes less than the error of a clock.
async fn limiter(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    set_delays(stage, Duration::ZERO);
    let list = stage.key_at(stage.nodes[0]);
    let mut wire = stage.site.connect_steadily(stage.nodes[0])?;
    wire.ask(&format!("RPUSH {list} 0")).await;
    let pipelines = Vec::<Vec<Words>>::from_iter((0..9).map(|_| {
        let own =
            if rng.random() { format!("{{{list}}}count") } else { stage.key_at(any(rng, &stage.nodes)) };
        vec![eval(NOTE_TIME, &format!("{} {own} {list}", rng.random_range(1..=2))); rng.random_range(1..4)]
    }));
    try_join_all(pipelines.iter().zip(stage.nodes.into_iter().cycle()).map(async |(pipeline, node)| {
        let mut wire = stage.site.connect_steadily(node)?;
        for _ in 0..10 {
            stage.promptly(&mut wire, pipeline, MEASURED).await?;
        }
        Ok::<_, String>(())
    }))
    .await?;
    let times = wire.ask(&format!("LRANGE {list} 0 -1")).await.ok_or("the list cannot be read")?;
    let times = times.texts();
    let wrong = times.windows(2).find(|pair| pair[0] >= pair[1]);
    demand(times.len() > 90 && wrong.is_none(), || format!("of {} scripts two see {wrong:?}", times.len()))
}

/// No message follows the confirmation that ends its subscription.
async fn channel(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    set_delays(stage, Duration::from_millis(1));
    let publish = async {
        let mut wire = stage.site.connect_steadily(stage.nodes[1])?;
        while !stage.site.is_stopped() {
            wire.exchange(&lines("MULTI; SPUBLISH c m; PUBLISH c m; SET k v; EXEC")).await;
        }
        Ok(())
    };
    let listen = async {
        let mut wire = stage.site.connect_steadily(stage.nodes[0])?;
        wire.ask("HELLO 3").await;
        let mut messages = 0;
        // With a weak sync, a subscription can be shorter than the time between two messages.
        for round in 0..400 {
            if round >= 40 && messages > 0 {
                break;
            }
            dawdle(rng, 3).await;
            let kind = any(rng, &["", "P", "S"]);
            let other = any(rng, &["SUBSCRIBE other", "UNSUBSCRIBE other"]);
            wire.ask(other).await;
            // The messages pile up while the write waits.
            wire.send(&lines(&format!("{kind}SUBSCRIBE c; INCR n; {kind}UNSUBSCRIBE c; ECHO end")));
            loop {
                let reply = wire.read().await.ok_or("a subscriber is disconnected")?;
                let name = reply.texts().first().copied().unwrap_or_default();
                messages += usize::from(name.ends_with("message"));
                if name.ends_with("unsubscribe") {
                    break;
                }
            }
            let next = wire.read().await;
            demand(next == Some(Reply::text("end")), || format!("{next:?} follows an unsubscription"))?;
        }
        stage.site.stop();
        demand(messages > 0, || "no message has arrived".to_owned())
    };
    try_join(publish, listen).await.map(drop)
}

/// A node names itself to a host for as long as that does not follow its referral. Only hosts that ask for
/// replicas find any.
async fn sentinel(stage: &Stage, rng: &mut StdRng) -> Result<(), String> {
    let asked = stage.nodes[0];
    for number in 0..12 {
        let host = IpAddr::from([10, 1, rng.random(), number]);
        let ask = async |node: usize, line: &str| {
            let mut wire: Wire = stage.site.connect_steadily(node)?;
            wire.socket.set_host(host);
            let reply = wire.ask(line).await.ok_or_else(|| format!("{line} gets no reply"))?;
            Ok::<_, String>(reply.texts().first().copied().unwrap_or_default().to_owned())
        };
        let master = async || {
            let name = ask(asked, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").await?;
            name.trim_start_matches("node-").parse::<usize>().map_err(|_| format!("the master is {name}"))
        };
        let first = master().await?;
        if number % 2 == 0 {
            let again = [master().await?, master().await?];
            demand(again == [asked; 2], || format!("a host that reaches only {asked} gets {again:?}"))?;
        }
        let (again, _) = try_join(master(), ask(first, "PING")).await?;
        demand(again == first, || format!("a host that reaches {first} gets {again}"))?;
        for is_reader in [false, true] {
            for node in stage.nodes {
                let role = ask(node, "ROLE").await?;
                demand((role == "slave") == (is_reader && node != first), || {
                    format!("node {node} is {role}")
                })?;
            }
            ask(asked, "SENTINEL REPLICAS mymaster").await?;
        }
    }
    Ok(())
}
