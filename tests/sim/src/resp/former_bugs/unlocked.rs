//! Scenes about the scripts that run at their primary without locks.
//!
//! A script with an undeclared key passes the driver, where other commands can come between its run and its
//! commit. Any other one runs at once.

use std::time::Duration;

use caskade_config::Settings;
use rand::rngs::StdRng;
use tokio::time::timeout;

use super::cluster::{SceneCluster, Traces, sleep_ms};
use crate::faults::Fault;
use crate::resp::reply::{Reply, Words, eval, lines};
use crate::resp::stage::demand;

/// Milliseconds by which a race shifts one of its clients, in both directions. A transaction takes less.
const SHIFT_MS: u64 = 8;
/// The beginnings that let a script run at once, and in the driver.
const WAYS: [&str; 2] = ["", "redis.call('EXISTS', KEYS[1] .. 'x') "];

/// Returns a cluster, a hash tag, its primary and its follower.
async fn cluster_with_tag(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(SceneCluster, String, [usize; 2]), String> {
    let cluster = SceneCluster::form(rng, traces, 3, Settings::default()).await?;
    let (key, copies) = cluster.key_beside_coordinator();
    Ok((cluster, format!("{{{key}}}"), copies))
}

/// Sends two requests through their nodes, the second one `shift_ms - SHIFT_MS` later. Returns all replies.
async fn race(
    cluster: &SceneCluster,
    requests: [(usize, Vec<Words>); 2],
    shift_ms: u64,
) -> Result<Vec<Reply>, String> {
    let send = async |(node, commands): &(usize, Vec<Words>), after_ms| {
        let mut wire = cluster.site.connect_steadily(*node)?;
        sleep_ms(after_ms).await;
        Ok::<_, String>(wire.exchange(commands).await)
    };
    let (first, second) = futures::join!(send(&requests[0], SHIFT_MS), send(&requests[1], shift_ms));
    Ok([first?, second?].concat())
}

pub(super) async fn scripts_race_with_commands(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    const ADD: &str =
        "local key = KEYS[1] .. ARGV[1] redis.call('SET', key, (redis.call('GET', key) or 0) + 1)";
    let (cluster, tag, [primary, follower]) = cluster_with_tag(rng, traces).await?;
    for (node, rival) in [(primary, "INCR #"), (follower, "MULTI; INCR #; INCR elsewhere; EXEC")] {
        for shift_ms in 0..2 * SHIFT_MS {
            let number = cluster.site.next_number();
            let key = format!("{tag}{number}");
            let script = vec![eval(ADD, &format!("1 {tag} {number}"))];
            race(&cluster, [(primary, script), (node, lines(&rival.replace('#', &key)))], shift_ms).await?;
            let count = cluster.ask(primary, &format!("GET {key}")).await?;
            demand(count == Reply::text(2), || format!("a script and {rival} count to {count:?}"))?;
        }
    }
    Ok(())
}

pub(super) async fn scripts_store_their_time(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    const STORE: &str = "local now = redis.call('TIME') local us = string.format('%s%06d', now[1], now[2]) \
                         redis.call('SET', KEYS[1], us) return us";
    let (cluster, tag, [primary, _]) = cluster_with_tag(rng, traces).await?;
    for shift_ms in 0..2 * SHIFT_MS {
        let scripts = WAYS.map(|way| (primary, vec![eval(&format!("{way}{STORE}"), &format!("1 {tag}"))]));
        let times = race(&cluster, scripts, shift_ms).await?;
        let stored = cluster.ask(primary, &format!("GET {tag}")).await?;
        let latest = times.iter().flat_map(Reply::texts).max().map(Reply::text);
        demand(latest.as_ref() == Some(&stored), || format!("{stored:?} stays of {times:?}"))?;
    }
    Ok(())
}

pub(super) async fn scripts_read_a_pending_write(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, tag, [primary, follower]) = cluster_with_tag(rng, traces).await?;
    for (value, way) in WAYS.into_iter().enumerate() {
        cluster.apply(&[Fault::HungDisk(follower, true)]);
        let _writer = cluster.send(primary, &format!("SET {tag} {value}"))?;
        sleep_ms(20).await;
        let mut wire = cluster.site.connect_steadily(primary)?;
        wire.send(&[eval(&format!("{way}return redis.call('GET', KEYS[1])"), &format!("1 {tag}"))]);
        let early = timeout(Duration::from_millis(50), wire.read()).await;
        demand(early.is_err(), || format!("a script gets {early:?} before the sync"))?;
        cluster.apply(&[Fault::HungDisk(follower, false)]);
        let replies = wire.replies(1).await;
        demand(replies == [Reply::text(value)], || format!("it gets {replies:?} afterwards"))?;
    }
    Ok(())
}

pub(super) async fn scripts_fill_a_limited_database(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, tag, [primary, _]) = cluster_with_tag(rng, traces).await?;
    cluster.ask(primary, "CASK.DATABASES LIMIT 0 100000 noeviction").await?;
    sleep_ms(1_000).await;
    let mut wire = cluster.site.connect_steadily(primary)?;
    for (number, way) in WAYS.into_iter().cycle().take(40).enumerate() {
        let script = format!("{way}return redis.call('SET', KEYS[1], string.rep('v', 10000))");
        wire.exchange(&[eval(&script, &format!("1 {tag}{number}"))]).await;
    }
    let keys = cluster.ask(primary, "DBSIZE").await?;
    demand(matches!(keys, Reply::Int(5..=12)), || format!("100 KB hold {keys:?} values of 10 KB"))
}

pub(super) async fn message_follows_a_script(rng: &mut StdRng, traces: &Traces) -> Result<(), String> {
    let (cluster, tag, [primary, _]) = cluster_with_tag(rng, traces).await?;
    let mut listener = cluster.site.connect_steadily(primary)?;
    listener.ask("SUBSCRIBE news").await;
    let script = eval("return redis.call('INCR', KEYS[1])", &format!("1 {tag}"));
    let commands = [lines("MULTI"), vec![script], lines("PUBLISH news two; EXEC")].concat();
    let replies = cluster.site.connect_steadily(primary)?.exchange(&commands).await;
    let message = listener.replies(1).await;
    let has_arrived = message.first().is_some_and(|it| it.texts().last() == Some(&"two"));
    demand(has_arrived, || format!("after {replies:?}, the subscriber gets {message:?}"))
}

pub(super) async fn script_follows_one_that_times_out(
    rng: &mut StdRng,
    traces: &Traces,
) -> Result<(), String> {
    let cluster = SceneCluster::form(rng, traces, 1, Settings::default()).await?;
    let script =
        |command: &str| [eval(&format!("{}return redis.call('{command}', KEYS[1])", WAYS[1]), "1 {q}")];
    let mut wire = cluster.site.connect_steadily(0)?;
    wire.exchange(&script("INCR")).await;
    cluster.apply(&[Fault::HungDisk(0, true)]);
    // A queue orders three commits, so the last script waits until they have timed out.
    for command in ["INCR", "INCR", "INCR", "DEL"] {
        wire.send(&script(command));
        sleep_ms(10).await;
    }
    sleep_ms(10_000).await;
    cluster.apply(&[Fault::HungDisk(0, false)]);
    let replies = wire.replies(4).await;
    let codes = Vec::from_iter(replies.iter().filter_map(Reply::code));
    demand(codes == ["UNKNOWN", "UNKNOWN", "UNKNOWN", "TRYAGAIN"], || {
        format!("the scripts get {replies:?}")
    })?;
    let count = cluster.ask(0, "GET {q}").await?;
    demand(count != Reply::Nil, || "the last script has deleted the key".to_owned())
}
