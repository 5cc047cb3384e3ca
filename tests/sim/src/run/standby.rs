//! The two clusters of [`Profile::Standby`](crate::faults::Profile::Standby).

use std::sync::Arc;

use caskade_base::id::ClusterId;
use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use parking_lot::Mutex;
use rand::rngs::StdRng;

use super::{FORM_MAX, Failed, HEAL_MAX, Report, wait_equal, wait_healed};
use crate::invariants;
use crate::pace::{self, Pace};
use crate::world::{Shape, World};

/// Runs one seed.
pub(super) async fn simulate(seed: u64, mut rng: StdRng) -> Result<Report, Failed> {
    let shape = Shape {
        nodes: 3,
        replicas: 2,
        formed: true,
        rebuild_delay_ms: 300_000,
        sync_pause: Shape::SYNC_PAUSE,
        sync: SyncPolicy::Always,
        takeovers: false,
        is_old: false,
    };
    let worlds = [1, 2].map(|name| {
        let mut settings = Settings::default();
        settings.page_bytes = 128;
        let seed = World::draw_seed(&mut rng, false);
        Arc::new(Mutex::new(World::named(ClusterId::from_bytes([name; 16]), seed, &shape, settings)))
    });
    // A standby takes no other writes.
    worlds[1].lock().are_neighbours_stopped = true;
    pace::set(Pace::Fast);
    let phases = async {
        for world in &worlds {
            wait_healed(world, &mut invariants::watched(), FORM_MAX).await?;
        }
        let operations = crate::resp::standby::play(&worlds, seed, &mut rng).await?;
        for world in &worlds {
            world.lock().heal();
            wait_healed(world, &mut invariants::watched(), HEAL_MAX).await?;
            wait_equal(world).await?;
        }
        let simulated_ms = worlds[0].lock().began.elapsed().as_millis() as u64;
        Ok(Report { operations, simulated_ms, ..Report::default() })
    };
    let trace = || worlds.iter().flat_map(|world| world.lock().trace().lines()).collect();
    phases.await.map_err(|why| Failed { why, trace: trace() })
}
