//! Runs one simulation: forms a cluster, injects faults while clients use it, ends the faults, and checks the
//! invariants and the replies.

mod absences;
mod caches;
mod commits;
mod flush;
mod ledger;
mod lost_disk;
mod mishaps;
mod older_base;
mod pairs;
mod report;
mod restored;
mod restored_votes;
mod soak;
mod standby;

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use caskade_api::PROTOCOL_MIN;
use caskade_cluster::state::ReplicaRole;
use caskade_config::Settings;
use caskade_data::commit_serially;
use caskade_engine::slots::partition_of;
use caskade_engine::{Record, SyncPolicy, Version};
use caskade_kv::use_small_sizes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

pub(crate) use self::mishaps::start_copy;
pub(crate) use self::older_base::{RECEIPT_MS, take_over};
pub use self::report::{Failed, Report};
use crate::clients::{Clients, halves, is_pair, partitions};
use crate::collections::{self, Collections};
use crate::faults::{Attack, Fault, Profile};
use crate::feed::{Followed, Readers};
use crate::history::{Ask, Reply};
use crate::invariants::{self, Watch};
use crate::moments::Moments;
use crate::schedule::{Scene, draw};
use crate::sequences::{LAYOUTS, search};
use crate::settings::{self, Choice};
use crate::walks::Walks;
use crate::world::{Shape, SimNode, World};
use crate::{FormerBug, past, sides, wall_clocks};

/// Partitions of most seeds: enough for those of the clients to be on several nodes, at a third of the time
/// that all partitions cost. One seed in [`EVERY_PARTITION`] has them all, and each one in a release build.
#[cfg(debug_assertions)]
const FEW_PARTITIONS: u16 = 128;
#[cfg(debug_assertions)]
const EVERY_PARTITION: u64 = 16;
/// Of so many seeds, one has peer protocol 2 and one has 3, 4 or 5, whose rules an upgrade still uses.
const OLD_PROTOCOLS_EVERY: u64 = 7;
/// Time limits for a cluster to form, and to heal.
const FORM_MAX: Duration = Duration::from_secs(120);
pub(crate) const HEAL_MAX: Duration = Duration::from_secs(180);
/// Pause between two checks of the invariants.
const LOOK_PAUSE: Duration = Duration::from_millis(40);
/// Time in which a write on its way reaches all copies of a healed cluster, and the pause between two looks.
const EQUAL_MAX: Duration = Duration::from_secs(2);
const EQUAL_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two checks whether everything has healed.
const HEAL_PAUSE: Duration = Duration::from_millis(250);
/// Time limit and number of tries to read a key at the end.
const FINAL_PATIENCE: Duration = Duration::from_secs(15);
const FINAL_TRIES: usize = 20;
/// Pause between two tries to write a key at the end, and their number: ten seconds.
const WRITE_PAUSE: Duration = Duration::from_millis(250);
const WRITE_TRIES: usize = 40;
/// Time for which clients try to use collections before an upgrade, in milliseconds.
const BEFORE_UPGRADE_MS: u64 = 600;

thread_local! {
    /// First panic of this thread's simulation that a task caught: the runtime would continue without that
    /// task.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    /// Whether the faults of this thread's simulation may take acknowledged writes.
    static MAY_LOSE: Cell<bool> = const { Cell::new(false) };
}

/// Installs a hook, once, that makes every panic on a simulation's thread fail its seed.
fn note_panics() {
    static NOTED: Once = Once::new();
    NOTED.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            before(panic);
            PANIC.with_borrow_mut(|noted| {
                noted.get_or_insert_with(|| panic.to_string());
            });
        }));
    });
}

/// Runs one seed on virtual time. The result is the same in every process that runs no other simulation
/// first.
///
/// # Errors
/// A violated invariant.
pub fn run(seed: u64, attack: Attack) -> Result<Report, Failed> {
    if attack.profile == Profile::Sequences {
        let searched = search(LAYOUTS[(seed.saturating_sub(1) % LAYOUTS.len() as u64) as usize])?;
        return Ok(Report { faults: searched.states as u64, ..Report::default() });
    }
    let faults = faults_of(seed, attack).profile;
    settings::choose(seed, &[attack.profile, faults]);
    wall_clocks::choose(attack.profile);
    on_virtual_time(seed, move || {
        MAY_LOSE.set(faults.may_lose_writes());
        simulate(seed, attack)
    })
}

/// Plays the scene of a former bug, as [`run`] runs a seed.
///
/// # Errors
/// The scene shows the bug, or does not reach its end.
pub fn run_scene(seed: u64, bug: &'static FormerBug) -> Result<Report, Failed> {
    on_virtual_time(seed, move || bug.play(StdRng::seed_from_u64(seed)))
}

/// Counts the disk reads of all walks and jobs. `tools`: the commands of `caskctl`.
///
/// # Errors
/// One of them has no case, needs too many reads, or waits for the disk under a lock.
pub fn run_cold_walks(is_together: bool, tools: Vec<String>) -> Result<Report, Failed> {
    on_virtual_time(1, move || crate::resp::cold_walks::run(StdRng::seed_from_u64(1), is_together, tools))
}

fn on_virtual_time<F: Future<Output = Result<Report, Failed>>>(
    seed: u64,
    simulation: impl FnOnce() -> F + Send + 'static,
) -> Result<Report, Failed> {
    note_panics();
    #[cfg(debug_assertions)]
    if !seed.is_multiple_of(EVERY_PARTITION) {
        caskade_engine::mutation::use_partitions(FEW_PARTITIONS);
    }
    crate::randomness::seed(seed);
    // On a thread of its own: earlier draws on this thread, by a log for instance, then change nothing.
    let simulation = std::thread::spawn(move || run_here(simulation()));
    simulation.join().unwrap_or_else(|_| Err(Failed { why: "it panicked".into(), trace: Vec::new() }))
}

fn run_here(simulation: impl Future<Output = Result<Report, Failed>>) -> Result<Report, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.map_err(|error| Failed { why: error.to_string(), trace: Vec::new() })?;
    runtime.block_on(async {
        let report = simulation.await?;
        crate::world::tiny_pool::check_end().await.map_err(|why| Failed { why, trace: Vec::new() })?;
        Ok(report)
    })
}

async fn simulate(seed: u64, attack: Attack) -> Result<Report, Failed> {
    let asked = attack.profile;
    let attack = faults_of(seed, attack);
    let (profile, mut rng) = (attack.profile, StdRng::seed_from_u64(seed));
    use_small_sizes(has_slots(seed, asked));
    match profile {
        Profile::Restored => return restored::simulate(rng, asked).await,
        Profile::RestoredVotes => return restored_votes::simulate(seed, rng).await,
        Profile::Caches => return caches::simulate(seed, rng).await,
        Profile::Standby => return standby::simulate(seed, rng).await,
        Profile::Soak => return soak::simulate(rng).await,
        Profile::Absences => return absences::simulate(seed, rng).await,
        Profile::Flush => return flush::simulate(rng).await,
        Profile::LostDisk => return lost_disk::simulate(seed, rng).await,
        Profile::GiveUp => return lost_disk::simulate_give_up(seed, rng).await,
        Profile::Reassembly => return lost_disk::simulate_scene(seed, rng).await,
        Profile::OlderBase => return older_base::simulate(seed, rng).await,
        _ if commits::has_scene(profile) => return commits::simulate(seed, rng, profile).await,
        _ => {}
    }
    let nodes = *[3, 3, 3, 4, 4, 5].get(rng.random_range(0..6)).unwrap_or(&3);
    let (replicas, formed) = (if rng.random_ratio(1, 6) { 3 } else { 2 }, rng.random_ratio(7, 8));
    // Only with three copies does a new primary compare its newest records with those of another copy.
    let replicas = if crate::together::is_on() && seed % 4 < 2 { 3 } else { replicas };
    let rebuild_delay_ms = *[100, 1_500, 300_000].get(rng.random_range(0..3)).unwrap_or(&300_000);
    // Two of five voters may be down at one time, and then a rebuilt stand-in would leave no copy to take
    // from.
    let (nodes, rebuild_delay_ms) =
        if profile == Profile::Weak { (5, 300_000) } else { (nodes, rebuild_delay_ms) };
    let takeovers = profile == Profile::Takeover;
    let (nodes, replicas, formed) = if takeovers { (2, 2, true) } else { (nodes, replicas, formed) };
    let (sync_pause, sync) = match profile {
        Profile::Weak => (Shape::WEAK_SYNC_PAUSE, Shape::WEAK_SYNC),
        _ => (Shape::SYNC_PAUSE, SyncPolicy::Always),
    };
    let is_old = asked == Profile::Collections && profile == Profile::Membership && rng.random();
    let shape = Shape { nodes, replicas, formed, rebuild_delay_ms, sync_pause, sync, takeovers, is_old };
    let mut settings = Settings::default();
    settings.protocol_max = if seed % OLD_PROTOCOLS_EVERY == 6 { PROTOCOL_MIN } else { 0 };
    commit_serially(seed.is_multiple_of(OLD_PROTOCOLS_EVERY));
    if asked == Profile::History {
        // The first nodes need it at their start, or they receive their copies without a history.
        settings.history_keep_s = 3600;
    }
    if asked == Profile::Scripts {
        crate::resp::draw_settings(&mut rng, &mut settings);
    }
    let world = Arc::new(Mutex::new(World::with_settings(rng.random(), &shape, settings)));
    let renewed_at = (seed % 7 == 3).then(|| 4 << (seed % 5));
    renewed_at.inspect(|sequence| world.lock().renew_terms_at(*sequence));
    world.lock().only_disks = profile == Profile::Disk;
    world.lock().promises_progress = matches!(profile, Profile::Mixed | Profile::Membership | Profile::Half);
    world.lock().overlaps_writes = attack.scene == Some(Scene::UnheardFailures);
    let trace = world.lock().trace();
    let mut result = phases(&mut rng, attack, asked, &shape, &world).await;
    if let Some(sequence) = renewed_at.filter(|_| result.is_ok()) {
        result = check_renewal(&world, sequence).await.and(result);
    }
    result.map_err(|why| Failed { why, trace: trace.lines() })
}

/// Checks that no term of a healed cluster lasts which has reached this sequence.
async fn check_renewal(world: &Arc<Mutex<World>>, sequence: u64) -> Result<(), String> {
    let used_up = || {
        let world = world.lock();
        let state = world.log.state();
        let stores = || world.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.engine));
        let limits =
            state.partitions().map(|(partition, entry)| (partition, u64::from(entry.term) << 40 | sequence));
        Vec::from_iter(limits.filter(|(partition, limit)| {
            stores().any(|it| it.partition_stats(*partition).highest_version >= *limit)
        }))
    };
    let due = used_up();
    restored::pass(world, if due.is_empty() { 0 } else { 5_000 }).await?;
    let kept = used_up().into_iter().find(|term| due.contains(term));
    kept.map_or(Ok(()), |(partition, _)| Err(format!("partition {partition} does not renew its term")))
}

/// Returns the faults of a profile that names only its clients or its settings; else those that were asked.
fn faults_of(seed: u64, asked: Attack) -> Attack {
    match asked.profile {
        Profile::History => Attack { profile: Profile::Membership, ..asked },
        profile if profile.has_collections() => collections::attack(seed, asked),
        _ => asked,
    }
}

/// Returns whether a seed has small sizes, so that the faults meet shares in the slots of journals.
fn has_slots(seed: u64, profile: Profile) -> bool {
    use Profile::{Damage, Disk, Restored, RestoredVotes, Takeover, Votes, Weak};
    matches!(profile, Damage | Disk | Restored | RestoredVotes | Takeover | Votes | Weak) && seed % 5 < 2
}

async fn phases(
    rng: &mut StdRng,
    attack: Attack,
    asked: Profile,
    shape: &Shape,
    world: &Arc<Mutex<World>>,
) -> Result<Report, String> {
    let (mut watched, has_collections) = (invariants::watched(), asked.has_collections());
    if asked == Profile::History {
        world.lock().keep_small_histories();
    }
    let mut collections = begin(rng, asked, shape, world, &mut watched).await?;
    let clients = Clients::new(world.clone(), !shape.takeovers);
    clients.start(rng.random(), if has_collections { 1 } else { rng.random_range(3..=8) });
    let readers = Readers::start(world, rng.random(), partitions());
    let walks = (!has_collections && has_walks(rng, attack)).then(|| Walks::start(world, rng.random()));
    let moments = (!has_collections && has_moments(rng, attack)).then(|| Moments::start(world, rng.random()));
    let length_ms = draw_length_ms(rng, attack.profile, asked);
    let schedule = draw(rng, attack, shape.nodes, length_ms);
    apply_faults(world, &mut watched, &schedule, length_ms).await?;
    world.lock().heal();
    crate::pace::let_threads_stall(syncs_at_once(shape));
    wait_healed(world, &mut watched, HEAL_MAX).await.map_err(|why| format!("it did not heal: {why}"))?;
    mishaps::play(world, &mut watched, rng).await?;
    walks.iter().for_each(Walks::stop_writing);
    moments.iter().for_each(Moments::stop_writing);
    clients.stop().await;
    if let Some(collections) = &mut collections {
        collections.stop().await?;
    }
    write_everywhere(rng, &clients, world).await?;
    if attack.profile != Profile::Weak && rng.random_ratio(1, 3) {
        world.lock().restart_everything();
        wait_healed(world, &mut watched, HEAL_MAX)
            .await
            .map_err(|why| format!("it did not come back as a whole: {why}"))?;
    }
    let absent = read_all(&clients, world).await?;
    wait_healed(world, &mut watched, HEAL_MAX)
        .await
        .map_err(|why| format!("it did not stay healed: {why}"))?;
    wait_equal(world).await?;
    check_absent(&clients, world, &absent)?;
    if let Some(walks) = walks {
        walks.finish().await?;
    }
    if let Some(moments) = moments {
        moments.finish(rng).await?;
    }
    let Followed { changes, gaps } = readers.finish().await?;
    // A reboot of a weak store ends its history, and may have cost it changes.
    let keeps_all = attack.profile == Profile::Membership && !settings::has(Choice::WeakSync);
    if gaps > 0 && keeps_all && world.lock().keeps_tombstones() {
        return Err(format!("readers of the feed had {gaps} gaps, although the nodes keep all tombstones"));
    }
    let transactions = match collections {
        Some(collections) => collections.finish(rng).await?,
        None => 0,
    };
    let report = check_history(rng, keeps_all, &clients, &world.lock())?;
    Ok(Report {
        operations: report.operations + transactions,
        faults: schedule.len() as u64,
        changes,
        gaps,
        ..report
    })
}

/// Waits until the cluster is formed, and starts the clients of collections. Old nodes must refuse them, and
/// are then upgraded.
async fn begin(
    rng: &mut StdRng,
    asked: Profile,
    shape: &Shape,
    world: &Arc<Mutex<World>>,
    watched: &mut [Box<dyn Watch>],
) -> Result<Option<Collections>, String> {
    crate::pace::let_threads_stall(syncs_at_once(shape));
    wait_healed(world, watched, FORM_MAX).await.map_err(|why| format!("the cluster did not form: {why}"))?;
    if settings::has(Choice::CorrectedClock) {
        wall_clocks::correct(rng, world, watched).await?;
    }
    crate::pace::let_threads_stall(true);
    world.lock().note("the cluster is formed");
    let collections =
        asked.has_collections().then(|| Collections::start(world, rng.random(), asked, shape.takeovers));
    if shape.is_old {
        apply_faults(world, watched, &[], BEFORE_UPGRADE_MS).await?;
        world.lock().upgrade();
        wait_healed(world, watched, HEAL_MAX).await.map_err(|why| format!("the upgrade failed: {why}"))?;
    }
    Ok(collections)
}

fn syncs_at_once(shape: &Shape) -> bool {
    shape.sync == SyncPolicy::Always && !settings::has(Choice::WeakSync)
}

/// Draws the length of an attack, in milliseconds.
fn draw_length_ms(rng: &mut StdRng, profile: Profile, asked: Profile) -> u64 {
    match profile {
        Profile::Takeover => rng.random_range(14_000..30_000),
        // Longer than the time within which every key must take a write.
        Profile::Half => rng.random_range(20_000..26_000),
        // Redis clients cost more than the others.
        _ if asked == Profile::Scripts => rng.random_range(3_000..10_000),
        _ => rng.random_range(4_000..20_000),
    }
}

/// Checks the replies of the clients, and the nodes' histories. `must_reach`: see [`past::check_all`].
fn check_history(
    rng: &mut StdRng,
    must_reach: bool,
    clients: &Clients,
    world: &World,
) -> Result<Report, String> {
    let history = clients.history();
    let former = past::check_all(rng, world, &history, must_reach)?;
    match &world.taken_over {
        None => history.check().map_err(|error| error.to_string())?,
        Some(taken) => sides::check_sides(&history, taken)?,
    }
    let (operations, unknown) = history.count();
    Ok(Report {
        operations: operations as u64,
        unknown: unknown as u64,
        acknowledged: clients.acknowledged(),
        simulated_ms: world.began.elapsed().as_millis() as u64,
        epoch: world.log.state().epoch,
        elections: world.log.elections(),
        takeovers: u64::from(world.taken_over.is_some()),
        former,
        ..Report::default()
    })
}

/// Returns whether a seed has [`Walks`].
fn has_walks(rng: &mut StdRng, Attack { profile, scene }: Attack) -> bool {
    let is_drawn = keeps_transactions(profile) && rng.random_ratio(1, 4);
    is_drawn || matches!(scene, Some(Scene::LateMessages | Scene::WalkAfterRestart))
}

/// Returns whether a seed has [`Moments`].
fn has_moments(rng: &mut StdRng, Attack { profile, scene }: Attack) -> bool {
    keeps_transactions(profile) && rng.random_ratio(1, 4)
        || matches!(scene, Some(Scene::SlowMoments | Scene::SlowThenDead))
}

/// Returns whether no transaction may lose a part under this kind of faults.
fn keeps_transactions(profile: Profile) -> bool {
    matches!(profile, Profile::Mixed | Profile::Membership | Profile::Half)
}

pub(crate) async fn apply_faults(
    world: &Arc<Mutex<World>>,
    watched: &mut [Box<dyn Watch>],
    schedule: &[(u64, Fault)],
    length_ms: u64,
) -> Result<(), String> {
    let began = tokio::time::Instant::now();
    for (due, fault) in schedule {
        while began.elapsed() < Duration::from_millis(*due) {
            look(world, watched)?;
            let left = Duration::from_millis(*due).saturating_sub(began.elapsed());
            tokio::time::sleep(left.min(LOOK_PAUSE)).await;
        }
        world.lock().apply_fault(fault);
        look(world, watched)?;
    }
    while began.elapsed() < Duration::from_millis(length_ms) {
        look(world, watched)?;
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Ok(())
}

fn look(world: &Arc<Mutex<World>>, watched: &mut [Box<dyn Watch>]) -> Result<(), String> {
    if let Some(panic) = PANIC.take() {
        return Err(format!("a task panicked: {panic}"));
    }
    let mut world = world.lock();
    if let Some(ended) = world.ended_part() {
        return Err(ended);
    }
    world.finish_comparisons()?;
    world.note_served();
    world.keep_histories();
    watched.iter_mut().try_for_each(|invariant| invariant.check(&world))
}

/// Waits until every partition has all its copies, in-sync and on the nodes of the ring, and every node
/// serves.
pub(crate) async fn wait_healed(
    world: &Arc<Mutex<World>>,
    watched: &mut [Box<dyn Watch>],
    limit: Duration,
) -> Result<(), String> {
    let began = tokio::time::Instant::now();
    loop {
        look(world, watched)?;
        let missing = {
            let mut world = world.lock();
            world.restart_failed();
            missing(&world)
        };
        match missing {
            None => break,
            Some(why) if began.elapsed() > limit => return Err(why),
            Some(_) => tokio::time::sleep(HEAL_PAUSE).await,
        }
    }
    if !std::mem::replace(&mut world.lock().has_formed, true) {
        crate::resp::neighbours::start(world, MAY_LOSE.get());
    }
    Ok(())
}

/// Returns the reason why the cluster is not whole.
fn missing(world: &World) -> Option<String> {
    let state = world.log.state();
    for (number, node) in world.nodes.iter().enumerate() {
        if state.removed_in(node.id).is_some() {
            continue;
        }
        let Some(process) = &node.process else { return Some(format!("node {number} does not run")) };
        if !process.node.member.is_serving() {
            return Some(format!("node {number} does not serve"));
        }
    }
    for (number, partition) in state.partitions.iter().enumerate() {
        let target = state.ring.replicas(number as u16);
        let in_sync = partition.replicas.iter().filter(|replica| replica.role == ReplicaRole::InSync);
        let holders: Vec<_> = in_sync.map(|replica| replica.node).collect();
        if holders != target || partition.replicas.len() != target.len() {
            return Some(format!("partition {number} is {partition:?}, and should be {target:?}"));
        }
    }
    state.plans.running.as_ref().map(|plan| format!("a plan is not done: {plan:?}"))
}

/// Checks what must hold at the end. Nodes still remove expired keys by themselves: a tombstone may be on its
/// way to some of the copies, so a check that fails is repeated for [`EQUAL_MAX`] after the last slowed
/// message.
async fn wait_equal(world: &Arc<Mutex<World>>) -> Result<(), String> {
    world.lock().are_neighbours_stopped = true;
    let began = world.lock().network.quick_from();
    loop {
        let checked = invariants::healed().iter().try_for_each(|invariant| invariant.check(&world.lock()));
        if checked.is_ok() || began.elapsed() > EQUAL_MAX {
            return checked;
        }
        tokio::time::sleep(EQUAL_PAUSE).await;
    }
}

/// Checks that a write through a partition of every kind succeeds without a restart: a healed cluster takes
/// writes.
async fn write_everywhere(
    rng: &mut StdRng,
    clients: &Arc<Clients>,
    world: &Arc<Mutex<World>>,
) -> Result<(), String> {
    for key in clients.final_keys() {
        for tries in 1.. {
            // A present member: it may leave meanwhile.
            let nodes = world.lock().running_members();
            let Some(node) = nodes.choose(rng).copied() else { break };
            if clients.write_finally(node, key.clone(), FINAL_PATIENCE).await == Reply::Set(true) {
                break;
            }
            // A node measures its disk, and receives the state of other disks, at intervals.
            tokio::time::sleep(WRITE_PAUSE).await;
            if tries == WRITE_TRIES {
                return Err(format!(
                    "{key:?} cannot be written through node {node}, though everything has healed"
                ));
            }
        }
    }
    Ok(())
}

/// Key that a primary reported as absent.
struct Absent {
    /// The key as the clients name it, and the question that was asked.
    asked: (Bytes, Ask),
    /// The key itself.
    key: Bytes,
    /// Newest version of it that an in-sync copy had before it was read.
    newest: Option<Version>,
}

/// Reads every key through every member; the check of the history then finds lost acknowledged writes.
/// Returns the keys whose last reply was "absent". A node that leaves may cease to be a member meanwhile, and
/// then serves no client.
async fn read_all(clients: &Arc<Clients>, world: &Arc<Mutex<World>>) -> Result<Vec<Absent>, String> {
    let mut absent = Vec::new();
    let nodes = world.lock().running_members();
    let keys: Vec<_> = clients.history().keys().cloned().collect();
    for key in keys {
        let (one, other) = halves(&key);
        let pair = [(one, Ask::Read), (other, Ask::ReadOther)];
        for (half, ask) in pair.into_iter().take(if is_pair(&key) { 2 } else { 1 }) {
            let (mut last, mut newest) = (Reply::Unknown, None);
            for node in &nodes {
                newest = records(&world.lock(), &half).into_iter().map(|(_, record)| record.version).max();
                last = read_finally(clients, world, *node, &key, &ask).await?;
            }
            if last == Reply::Value(None) {
                absent.push(Absent { asked: (key.clone(), ask), key: half, newest });
            }
        }
    }
    Ok(absent)
}

async fn read_finally(
    clients: &Arc<Clients>,
    world: &Arc<Mutex<World>>,
    node: usize,
    key: &Bytes,
    ask: &Ask,
) -> Result<Reply, String> {
    for _ in 0..FINAL_TRIES {
        let reply = clients.ask(node, key.clone(), ask.clone(), FINAL_PATIENCE).await;
        if !matches!(reply, Reply::Refused | Reply::Unknown)
            || !world.lock().running_members().contains(&node)
        {
            return Ok(reply);
        }
    }
    Err(format!("{key:?} cannot be read through node {node}"))
}

/// Checks that no copy has kept a value of these keys. A node whose clock is behind would return such a value
/// again (rule R13). A newer value is a write of unknown outcome that took effect after the key was read: it
/// counts as a reply, which the history must explain.
fn check_absent(clients: &Clients, world: &Mutex<World>, absent: &[Absent]) -> Result<(), String> {
    for Absent { asked: (asked, ask), key, newest } in absent {
        let records = records(&world.lock(), key);
        for (node, Record { version, expiry_ms, value, .. }) in records {
            match value {
                Some(value) if Some(version) > *newest => {
                    clients.add_found(node, asked.clone(), ask.clone(), value);
                }
                Some(_) => {
                    return Err(format!(
                        "{key:?} was absent when it was read, and node {node} has kept a value of it \
                         (expiry {expiry_ms})"
                    ));
                }
                None => {}
            }
        }
    }
    Ok(())
}

/// Returns the record of a key on each running node that has an in-sync copy, and the number of that node.
fn records(world: &World, key: &[u8]) -> Vec<(usize, Record)> {
    let state = world.log.state();
    let partition = &state.partitions[usize::from(partition_of(key))];
    let in_sync = |id| partition.replica(id).is_some_and(|copy| copy.role == ReplicaRole::InSync);
    let nodes = world.nodes.iter().enumerate().filter(|(_, node)| in_sync(node.id));
    let record = |(number, node): (usize, &SimNode)| {
        let record = node.process.as_ref()?.engine.read(key).ok()??;
        Some((number, record))
    };
    nodes.filter_map(record).collect()
}
