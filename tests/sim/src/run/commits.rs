//! The clusters and the faults of the profiles whose Redis clients play a scene, such as [`Profile::Votes`].

use std::sync::Arc;

use caskade_base::disk::Mark;
use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use caskade_kv::use_small_sizes;
use futures::future::try_join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{FORM_MAX, Failed, HEAL_MAX, Report, apply_faults, has_slots, wait_equal, wait_healed};
use crate::faults::{Attack, Fault, Profile};
use crate::invariants;
use crate::pace::{self, Pace};
use crate::resp::at_once::AtOnce;
use crate::resp::pipelines::Pipelines;
use crate::resp::steps::Stepped;
use crate::resp::tracking::Caches;
use crate::resp::votes::Ambush;
use crate::resp::{counts, deliveries, full, moves, paces, sentinels, sharing, strangers};
use crate::schedule::{Schedule, draw};
use crate::world::{Shape, World};

/// Length of an attack, in milliseconds.
pub(super) const LENGTH_MS: u64 = 5_000;
/// One seed of [`Profile::Order`] in so many is an upgrade.
const UPGRADE_EVERY: u64 = 12;

/// Returns whether a profile is one of this module.
pub(super) fn has_scene(profile: Profile) -> bool {
    use Profile::{
        AtOnce, Bursts, Counts, Deliveries, Full, Moves, Order, Paces, Sentinels, Sharing, Steps, Strangers,
        Tracking, Votes,
    };
    matches!(
        profile,
        Order
            | Votes
            | Steps
            | Counts
            | Strangers
            | Sharing
            | Bursts
            | Full
            | Sentinels
            | Deliveries
            | Tracking
            | Moves
            | AtOnce
            | Paces
    )
}

fn nodes_of(seed: u64, profile: Profile) -> usize {
    match profile {
        Profile::Votes => 5,
        Profile::Steps
        | Profile::Strangers
        | Profile::Sharing
        | Profile::Bursts
        | Profile::Deliveries
        | Profile::Tracking
        | Profile::AtOnce
        | Profile::Paces
        | Profile::Moves => 3,
        Profile::Sentinels => 3 + (seed % 2) as usize,
        _ if seed % 3 == 1 => 1,
        _ => 3,
    }
}

/// Runs one seed.
pub(super) async fn simulate(seed: u64, mut rng: StdRng, profile: Profile) -> Result<Report, Failed> {
    let nodes = nodes_of(seed, profile);
    let (sync_pause, sync, takeovers, is_old) = (Shape::SYNC_PAUSE, SyncPolicy::Always, false, false);
    // With one copy, a join gives followers only to the partitions that move.
    let replicas = match profile {
        Profile::Strangers => strangers::replicas(seed),
        _ if nodes == 1 => rng.random_range(1..=2),
        _ => 2,
    };
    let shape = Shape {
        nodes,
        replicas,
        formed: true,
        rebuild_delay_ms: 300_000,
        sync_pause,
        sync,
        takeovers,
        is_old,
    };
    let (mut settings, upgrades) =
        (Settings::default(), profile == Profile::Order && seed.is_multiple_of(UPGRADE_EVERY));
    settings.protocol_max = if upgrades { caskade_api::PROTOCOL_MIN } else { 0 };
    caskade_data::commit_serially(profile == Profile::Deliveries && seed % 5 == 3);
    settings.single_master = profile == Profile::Sentinels && seed.is_multiple_of(3);
    if profile == Profile::Steps {
        settings.page_bytes = 64;
    }
    use_small_sizes(
        profile == Profile::Steps || has_slots(seed, profile) || profile == Profile::Moves && seed % 5 < 2,
    );
    let has_history = match profile {
        Profile::Steps => rng.random_ratio(1, 4),
        Profile::Votes => Ambush::needs_history(seed),
        _ => profile == Profile::Order && rng.random_ratio(1, 4),
    };
    let mut world = World::with_settings(World::draw_seed(&mut rng, has_history), &shape, settings);
    world.settings.protocol_max = 0;
    if profile == Profile::Full {
        give_reserves(&mut world, full::has_no_marks(seed));
    }
    pace::set(Pace::Fast);
    let (trace, world) = (world.trace(), Arc::new(Mutex::new(world)));
    let phases = async {
        wait_healed(&world, &mut invariants::watched(), FORM_MAX).await?;
        let (operations, faults) = match profile {
            Profile::Counts => (counts::check(&world, seed).await?, 0),
            Profile::Strangers => then_heal(&world, strangers::play(&world, seed, &mut rng)).await?,
            Profile::Bursts => then_heal(&world, crate::resp::bursts::play(&world, seed, &mut rng)).await?,
            Profile::Sharing => then_heal(&world, sharing::play(&world, seed, &mut rng)).await?,
            Profile::Sentinels => then_heal(&world, sentinels::play(&world, seed, &mut rng)).await?,
            Profile::Deliveries => then_heal(&world, deliveries::play(&world, seed, &mut rng)).await?,
            Profile::Paces => then_heal(&world, paces::play(&world, &mut rng)).await?,
            Profile::Moves => then_heal(&world, moves::play(&world, seed, &mut rng)).await?,
            Profile::Full => (full::check(&world, seed, &mut rng).await?, 1),
            Profile::Votes => ambush(&world, seed, &mut rng).await?,
            Profile::Steps => steps(&world, &mut rng).await?,
            Profile::AtOnce => at_once(&world, seed, &mut rng).await?,
            Profile::Tracking => tracking(&world, &mut rng).await?,
            _ => order(&world, &mut rng, upgrades).await?,
        };
        wait_equal(&world).await?;
        let simulated_ms = world.lock().began.elapsed().as_millis() as u64;
        Ok(Report { operations, faults, simulated_ms, ..Report::default() })
    };
    phases.await.map_err(|why| Failed { why, trace: trace.lines() })
}

/// Ends all nodes, so that they start again with a reserve.
fn give_reserves(world: &mut World, has_no_marks: bool) {
    world.reserve_bytes = full::RESERVE_BYTES;
    if has_no_marks {
        (world.settings.disk_low, world.settings.disk_minimum) = (Mark::Bytes(0), Mark::Bytes(0));
    }
    world.restart_everything();
}

pub(super) async fn attack(
    world: &Arc<Mutex<World>>,
    schedule: &Schedule,
    at_end: impl FnOnce(),
) -> Result<(), String> {
    let mut watched = invariants::watched();
    apply_faults(world, &mut watched, schedule, LENGTH_MS).await?;
    at_end();
    world.lock().heal();
    wait_healed(world, &mut watched, HEAL_MAX).await
}

/// Returns the numbers of the requests and of the faults.
async fn ambush(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<(u64, u64), String> {
    let ambush = Ambush::new(world, seed, rng).await?;
    let schedule = ambush.schedule(rng);
    let ((), replies) = try_join(attack(world, &schedule, || {}), ambush.play()).await?;
    ambush.check(rng, &replies).await?;
    Ok((1, schedule.len() as u64))
}

/// Plays a scene that causes its own faults, and returns the number of its requests.
async fn then_heal(
    world: &Arc<Mutex<World>>,
    scene: impl Future<Output = Result<u64, String>>,
) -> Result<(u64, u64), String> {
    let requests = scene.await?;
    world.lock().heal();
    wait_healed(world, &mut invariants::watched(), HEAL_MAX).await?;
    Ok((requests, 0))
}

async fn steps(world: &Arc<Mutex<World>>, rng: &mut StdRng) -> Result<(u64, u64), String> {
    let (stepped, schedule) = (Stepped::new(world, rng).await?, Stepped::schedule(rng));
    let ((), reply) = try_join(attack(world, &schedule, || {}), async { Ok(stepped.play().await) }).await?;
    stepped.check(rng, reply).await?;
    Ok((1, schedule.len() as u64))
}

async fn tracking(world: &Arc<Mutex<World>>, rng: &mut StdRng) -> Result<(u64, u64), String> {
    let nodes = world.lock().nodes.len();
    let mut schedule = draw(rng, Attack { profile: Profile::Mixed, scene: None }, nodes, LENGTH_MS);
    schedule.retain(|(due, _)| *due < 2 * LENGTH_MS);
    let caches = Caches::new(world, rng.random());
    let judged = async {
        attack(world, &schedule, || caches.stop_writes()).await?;
        caches.check(rng).await
    };
    tokio::select! {
        biased;
        cached = judged => Ok((cached?, schedule.len() as u64)),
        never = caches.run() => match never {},
    }
}

async fn at_once(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<(u64, u64), String> {
    let scene = AtOnce::new(world, seed, rng);
    if !scene.is_attacked() {
        return then_heal(world, scene.play()).await;
    }
    let mut schedule = draw(rng, Attack { profile: Profile::Mixed, scene: None }, 3, LENGTH_MS);
    schedule.retain(|(due, _)| *due < 2 * LENGTH_MS);
    let both = async { Ok(try_join(attack(world, &schedule, || scene.stop()), scene.play()).await?.1) };
    Ok((then_heal(world, both).await?.0, schedule.len() as u64))
}

async fn order(world: &Arc<Mutex<World>>, rng: &mut StdRng, upgrades: bool) -> Result<(u64, u64), String> {
    let nodes = world.lock().nodes.len();
    let mut schedule = match nodes {
        1 => of_one_node(rng),
        _ if upgrades => (0..nodes).map(|node| (1_200 * (node as u64 + 1), Fault::Restart(node))).collect(),
        _ => draw(rng, Attack { profile: Profile::Mixed, scene: None }, nodes, LENGTH_MS),
    };
    schedule.retain(|(due, _)| *due < 2 * LENGTH_MS);
    let pipelines = Pipelines::new(world, rng.random(), true);
    try_join(attack(world, &schedule, || pipelines.stop()), pipelines.run()).await?;
    Ok((pipelines.finish(rng).await?, schedule.len() as u64))
}

/// Draws faults for a node whose log orders all writes, until a slow node joins.
fn of_one_node(rng: &mut StdRng) -> Schedule {
    let (lost_ms, joins_ms) = (rng.random_range(500..1_500), rng.random_range(2_500..3_500));
    vec![
        (0, Fault::SlowDisk(0, rng.random_range(20..200))),
        (lost_ms, if rng.random() { Fault::PowerLoss(0) } else { Fault::Kill(0) }),
        (lost_ms + 50, Fault::Restart(0)),
        (joins_ms, Fault::Join),
        (joins_ms, Fault::Slow(1, rng.random_range(1..60))),
    ]
}
