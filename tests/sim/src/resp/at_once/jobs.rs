//! **KEYS and DBSIZE see each transaction whole** (rule R35): jobs change their states by RENAME, and each
//! reply has each job once. Without faults, the monitors do not slow the workers.

use std::time::Duration;

use futures::future::{try_join, try_join_all};
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::AtOnce;
use crate::resp::reply::{Reply, lines};
use crate::resp::stage::demand;
use crate::resp::wire::{PAUSE, any, dawdle};

const DATABASE: u16 = 1;
const JOBS: usize = 20;
const WORKERS: usize = 4;
const MONITORS: [&str; 4] = ["DBSIZE", "DBSIZE", "KEYS *:*", "MULTI; KEYS n*:*; KEYS [rd]*:*; EXEC"];
/// The same with a write, which needs a standstill (rule R37).
const AUDITOR: &str = "MULTI; KEYS n*:*; SET created 1; KEYS [rd]*:*; EXEC";
/// Time of each message and sync while the renames are counted.
const DELAY: Duration = Duration::from_millis(3);
/// Least time for which the workers run, alone or beside the monitors.
const PHASE: Duration = Duration::from_secs(2);
/// Share of their renames that the workers must keep beside the monitors.
const KEPT_PERCENT: u64 = 85;

pub(super) async fn play(scene: &AtOnce) -> Result<(), String> {
    // By the key `created`, a repetition or a late arrival cannot create a job again.
    let create = (0..JOBS).map(|job| format!("redis.call('SET', 'new:{job}', 1) ")).collect::<String>();
    let once = format!("if redis.call('SETNX', 'created', 1) == 1 then {create} end return 1");
    let commands =
        [lines(&format!("SELECT {DATABASE}")), vec![crate::resp::reply::eval(&once, "0")]].concat();
    scene.site.insist(&mut scene.rng(), &commands).await?;
    run_phase(scene, &[&MONITORS[..], &[AUDITOR]].concat()).await?;
    if !scene.is_calm() {
        return Ok(());
    }
    // With fixed delays, only the monitors make the difference.
    let world = &scene.site.world;
    world.lock().nodes.iter().for_each(|node| node.speed.fix(DELAY));
    world.lock().network.fix_delay(DELAY);
    sleep(PHASE).await;
    let (alone, beside) = (run_phase(scene, &[]).await?, run_phase(scene, &MONITORS).await?);
    world.lock().note(&format!("{alone} renames alone, {beside} beside the monitors"));
    demand(100 * beside >= KEPT_PERCENT * alone, || format!("monitors slow {alone} renames to {beside}"))
}

/// Runs the workers beside clients that repeat these commands. Returns the number of the renames.
async fn run_phase(scene: &AtOnce, commands: &[&str]) -> Result<u64, String> {
    let end = Instant::now() + PHASE;
    let workers = try_join_all((0..WORKERS).map(|worker| work(scene, worker, end)));
    let monitors = try_join_all(commands.iter().map(|command| watch(scene, scene.rng(), command, end)));
    Ok(try_join(workers, monitors).await?.0.into_iter().sum())
}

fn is_over(scene: &AtOnce, end: Instant) -> bool {
    scene.site.is_stopped() && Instant::now() >= end
}

/// Takes its jobs through their states. A RENAME from another state than the present one has no effect.
async fn work(scene: &AtOnce, worker: usize, end: Instant) -> Result<u64, String> {
    let (rng, mut renames) = (&mut scene.rng(), 0);
    let mut wire = match scene.is_calm() {
        true => scene.site.connect_steadily(worker % 3)?,
        false => scene.connect(rng, DATABASE).await,
    };
    if scene.is_calm() {
        scene.request(&mut wire, &format!("SELECT {DATABASE}")).await?;
    }
    for job in (worker..JOBS).step_by(WORKERS).cycle().take_while(|_| !is_over(scene, end)) {
        for (from, to) in [("new", "running"), ("running", "done"), ("done", "new")] {
            scene.site.next_number();
            match wire.ask(&format!("RENAME {from}:{job} {to}:{job}")).await {
                Some(Reply::Text(_)) => renames += 1,
                Some(reply) if reply.code() == Some("ERR") => {}
                _ => {
                    sleep(PAUSE).await;
                    wire = scene.connect(rng, DATABASE).await;
                }
            }
        }
    }
    Ok(renames)
}

async fn watch(scene: &AtOnce, mut rng: StdRng, command: &str, end: Instant) -> Result<(), String> {
    while !is_over(scene, end) {
        let mut wire = scene.connect(&mut rng, DATABASE).await;
        // A pattern that only a part of the changes match.
        let (command, jobs) = match command {
            "DBSIZE" => (command, JOBS),
            _ => any(&mut rng, &[(command, JOBS), ("KEYS *:?", 10)]),
        };
        match scene.request(&mut wire, command).await? {
            // The key `created` counts, too.
            Some(Reply::Int(size)) => {
                demand(size == jobs as i64 + 1, || format!("DBSIZE is {size} for {jobs} jobs"))?
            }
            Some(keys) => {
                let texts = keys.texts();
                let mut found: Vec<usize> =
                    Vec::from_iter(texts.iter().filter_map(|key| key.split_once(':')?.1.parse().ok()));
                found.sort_unstable();
                demand(found == Vec::from_iter(0..jobs), || format!("{command} returns {texts:?}"))?;
            }
            None => sleep(PAUSE).await,
        }
        dawdle(&mut rng, if command == AUDITOR { 500 } else { 10 }).await;
    }
    Ok(())
}
