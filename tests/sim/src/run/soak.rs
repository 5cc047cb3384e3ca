//! The profile Soak (rule R27): three nodes under a steady load, one of which is away for the middle third.
//!
//! The second half of each third is judged, when the cluster has settled. There each size must stay near its
//! peak in the first third, and each age below a bound. Peaks are compared, so a sawtooth is level.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::backlog::Job;
use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use caskade_engine::stats::EngineStats;
use futures::future::try_join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::{FORM_MAX, Failed, HEAL_MAX, Report, look, wait_equal, wait_healed};
use crate::invariants::{self, Watch};
use crate::pace::{self, Pace};
use crate::resp::soak::Load;
use crate::world::{Shape, World};

const NODES: usize = 3;
const THIRD: Duration = Duration::from_secs(28);
const SAMPLE_PAUSE: Duration = Duration::from_millis(500);
/// Half of the bytes that a node writes in a second, so a round that takes on new files never ends.
const SCRUB_BYTES_PER_S: u64 = 36 << 10;
/// Percent of its peak in the first third that a size may reach later, beyond its size before the load.
const LEVEL_PERCENT: u64 = 200;
/// Bound of the delay of expiry, by the stores.
const DELAY_MS_MAX: u64 = 3_000;
/// Bounds of the ages on the board, in milliseconds. Those of the product are meant for large stores.
const AGES_MS_MAX: [(Job, u64); 6] = [
    (Job::Expiry, 3_000),
    (Job::Tombstones, 10_000),
    (Job::Copies, 10_000),
    (Job::Eviction, 3_000),
    (Job::Merges, 15_000),
    (Job::Scrub, 25_000),
];

/// Sums over the stores of the running nodes. Two copies of each key count, whether or not a node is away.
type Sizes = BTreeMap<&'static str, u64>;

/// Runs one seed.
pub(super) async fn simulate(mut rng: StdRng) -> Result<Report, Failed> {
    let shape = Shape {
        nodes: NODES,
        replicas: 2,
        formed: true,
        rebuild_delay_ms: 1_500,
        sync_pause: Shape::SYNC_PAUSE,
        sync: SyncPolicy::Always,
        takeovers: false,
        is_old: false,
    };
    let mut settings = Settings::default();
    settings.page_bytes = 256;
    settings.scrub_bytes_per_s = SCRUB_BYTES_PER_S;
    let world = World::with_settings(World::draw_forgetful_seed(&mut rng), &shape, settings);
    pace::set(Pace::Fast);
    let trace = world.trace();
    let world = Arc::new(Mutex::new(world));
    let absent = rng.random_range(0..NODES);
    let load = Load::new(&world, absent);
    let mut soak = Soak { world: &world, load: &load, watched: invariants::watched() };
    soak.play(absent, rng.random()).await.map_err(|why| Failed { why, trace: trace.lines() })?;
    let simulated_ms = world.lock().began.elapsed().as_millis() as u64;
    Ok(Report { operations: load.steps(), faults: 1, simulated_ms, ..Report::default() })
}

struct Soak<'s> {
    world: &'s Arc<Mutex<World>>,
    load: &'s Load,
    watched: Vec<Box<dyn Watch>>,
}

impl Soak<'_> {
    async fn play(&mut self, absent: usize, loses_power: bool) -> Result<(), String> {
        wait_healed(self.world, &mut self.watched, FORM_MAX).await?;
        let load = self.load;
        load.prepare().await?;
        let observe = async {
            let before = self.sizes();
            let first = self.third().await?;
            self.world.lock().crash(absent, loses_power);
            check_level(&before, &first, &self.third().await?, "while a node is away")?;
            self.world.lock().restart_failed();
            check_level(&before, &first, &self.third().await?, "after the return of a node")?;
            load.stop();
            Ok(())
        };
        try_join(observe, load.run()).await?;
        wait_healed(self.world, &mut self.watched, HEAL_MAX).await?;
        wait_equal(self.world).await
    }

    /// Watches one third. Checks the ages in its second half, and returns the peaks of the sizes there.
    async fn third(&mut self) -> Result<Sizes, String> {
        let began = Instant::now();
        let mut peaks = Sizes::new();
        let mut oldest = Sizes::new();
        while began.elapsed() < THIRD {
            sleep(SAMPLE_PAUSE).await;
            look(self.world, &mut self.watched)?;
            if began.elapsed() >= THIRD / 2 {
                raise(&mut peaks, self.sizes());
                raise(&mut oldest, self.checked_ages()?);
            }
        }
        self.world.lock().note(&format!("the peaks are {peaks:?}, and those of the ages in ms {oldest:?}"));
        Ok(peaks)
    }

    fn sizes(&self) -> Sizes {
        let world = self.world.lock();
        let stats =
            Vec::from_iter(world.nodes.iter().filter_map(|it| Some(it.process.as_ref()?.engine.stats())));
        let sum = |figure: fn(&EngineStats) -> u64| stats.iter().map(figure).sum();
        Sizes::from([
            ("live keys", sum(|it| it.live_keys)),
            ("records", sum(|it| it.records_total)),
            ("tombstones", sum(|it| it.tombstones)),
            ("bytes on disk", sum(|it| it.disk_bytes + it.history_bytes)),
            ("data files", sum(|it| it.data_files)),
            ("open files", sum(|it| it.open_files)),
        ])
    }

    /// Returns the highest ages of all nodes, if they are within their bounds.
    fn checked_ages(&self) -> Result<Sizes, String> {
        let delay_ms = self.load.delay_of_expiry().as_millis() as u64;
        if delay_ms > DELAY_MS_MAX {
            return Err(format!("a store still has a key that has expired {delay_ms} ms ago"));
        }
        let mut ages = Sizes::from([("expired key", delay_ms)]);
        let world = self.world.lock();
        for (number, node) in world.nodes.iter().enumerate() {
            let Some(process) = &node.process else { continue };
            for (job, age_ms_max) in AGES_MS_MAX {
                let backlog = process.node.plane.backlogs().of(job);
                if backlog.age_ms > age_ms_max {
                    return Err(format!("on node {number}, the job {} is behind: {backlog:?}", job.name()));
                }
                raise(&mut ages, [(job.name(), backlog.age_ms)].into());
            }
        }
        Ok(ages)
    }
}

fn raise(peaks: &mut Sizes, sample: Sizes) {
    for (name, figure) in sample {
        let peak = peaks.entry(name).or_default();
        *peak = figure.max(*peak);
    }
}

/// Compares later peaks with those of the first third.
fn check_level(before: &Sizes, first: &Sizes, later: &Sizes, when: &str) -> Result<(), String> {
    for (name, peak) in later {
        let added = |size: u64| size.saturating_sub(before[name]);
        if added(*peak) * 100 > added(first[name]) * LEVEL_PERCENT {
            return Err(format!(
                "the {name} grow {when}: from {} over {} to {peak}",
                before[name], first[name]
            ));
        }
    }
    Ok(())
}
