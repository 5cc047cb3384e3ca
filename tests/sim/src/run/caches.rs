//! The clusters and the faults of [`Profile::Caches`]. The seeds take its scenes in turn.

use std::sync::Arc;

use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use futures::future::try_join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

use super::commits::{LENGTH_MS, attack};
use super::{FORM_MAX, Failed, HEAL_MAX, Report, wait_equal, wait_healed};
use crate::faults::{Attack, Fault, Profile};
use crate::invariants;
use crate::pace::{self, Pace};
use crate::resp::caches::cache::Cache;
use crate::resp::caches::{calm, churn, pressure, volatile};
use crate::schedule::draw;
use crate::world::{Shape, World};

const NODES: usize = 3;
const SCENES: u64 = 7;
/// The scene in which eviction must pause.
const ABSENCE: u64 = 5;

/// Runs one seed.
pub(super) async fn simulate(seed: u64, mut rng: StdRng) -> Result<Report, Failed> {
    let (sync_pause, sync, takeovers, is_old) = (Shape::SYNC_PAUSE, SyncPolicy::Always, false, false);
    // Eviction pauses only until the copies of an absent node are rebuilt.
    let rebuilds = rng.random::<bool>() && seed % SCENES != ABSENCE;
    let nodes = NODES;
    let rebuild_delay_ms = if rebuilds { 1_500 } else { 300_000 };
    let shape =
        Shape { nodes, replicas: 2, formed: true, rebuild_delay_ms, sync_pause, sync, takeovers, is_old };
    let mut settings = Settings::default();
    settings.page_bytes = 256;
    let world = World::with_settings(rng.random(), &shape, settings);
    pace::set(Pace::Fast);
    let (trace, world) = (world.trace(), Arc::new(Mutex::new(world)));
    let cache = Cache::new(&world, rng.random());
    let played = tokio::select! {
        biased;
        why = cache.overflow() => Err(why),
        played = play(seed, &mut rng, &world, &cache) => played,
    };
    let faults = played.map_err(|why| Failed { why, trace: trace.lines() })?;
    let simulated_ms = world.lock().began.elapsed().as_millis() as u64;
    Ok(Report { operations: cache.values(), faults, simulated_ms, ..Report::default() })
}

/// Plays the scene of a seed, and returns the number of its random faults.
async fn play(seed: u64, rng: &mut StdRng, world: &Arc<Mutex<World>>, cache: &Cache) -> Result<u64, String> {
    wait_healed(world, &mut invariants::watched(), FORM_MAX).await?;
    let healed = async || wait_healed(world, &mut invariants::watched(), HEAL_MAX).await;
    let profile = if rng.random() { Profile::Mixed } else { Profile::Membership };
    let mut schedule = draw(rng, Attack { profile, scene: None }, NODES, LENGTH_MS);
    schedule.retain(|(due, _)| *due < 2 * LENGTH_MS);
    match seed % SCENES {
        scene @ 3..=6 => {
            schedule.clear();
            cache.stop();
            match scene {
                3 => calm::quota(cache).await?,
                4 => calm::recency(cache).await?,
                6 => {
                    let policy = if seed.is_multiple_of(2) { "allkeys-lru" } else { "volatile-lru" };
                    pressure::run(cache, policy, &healed).await?;
                }
                _ => {
                    calm::absence(cache, rng.random_range(0..NODES)).await?;
                    world.lock().heal();
                    healed().await?;
                    calm::after_absence(cache).await?;
                }
            }
        }
        2 => {
            volatile::prepare(cache).await?;
            // The hand then passes a key twice while its write is pending.
            schedule.splice(..0, (0..NODES).map(|node| (0, Fault::SlowDisk(node, 80))));
            try_join(attack(world, &schedule, || cache.stop()), volatile::run(cache)).await?;
        }
        _ => {
            churn::prepare(cache).await?;
            try_join(attack(world, &schedule, || cache.stop()), churn::run(cache)).await?;
            cache.check_at_rest().await?;
            world.lock().restart_everything();
            healed().await?;
            cache.check_at_rest().await?;
        }
    }
    healed().await?;
    wait_equal(world).await?;
    Ok(schedule.len() as u64)
}
