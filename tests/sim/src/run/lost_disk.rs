//! The simulation of [`Profile::LostDisk`]: one disk is lost at any moment of stops, crashes, starts and
//! plans.
//!
//! Each acknowledged write must stay on two disks, counting the lost one, and be served in the end. Only
//! writes in flight may make a give-up necessary. Without one, all replies must also be those of one server.

mod scenes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caskade_engine::SyncPolicy;
use caskade_engine::replicated::Store;
use caskade_engine::slots::partition_of;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use self::scenes::Scene;
use super::ledger::{Ledger, key};
use super::pairs::Pairs;
use super::{FORM_MAX, Failed, Report, apply_faults, read_all, wait_healed};
use crate::clients::Clients;
use crate::collections::Collections;
use crate::faults::{Fault, Profile};
use crate::invariants::{self, Watch};
use crate::resp::hashes::Hashes;
use crate::resp::neighbours;
use crate::settings::{self, Choice};
use crate::world::{Shape, World};

/// Events of one seed.
const EVENTS: usize = 7;
/// Keys that are written and deleted again and again. Each later number is written once.
const CHANGING_KEYS: u32 = 96;
/// Clients that write such numbers, and the most that each of them writes.
const WRITERS: u32 = 4;
const WRITES_MAX: u32 = 1 << 20;

/// The keys that are written once.
#[derive(Default)]
struct Unique {
    /// If present, the busy clients write these instead of single keys.
    pairs: Option<Pairs>,
    hashes: Option<Hashes>,
    acknowledged: Mutex<Vec<Bytes>>,
    /// Whether an event is about to happen, so that the writers do not pause.
    hurries: AtomicBool,
    is_stopped: AtomicBool,
}

/// One simulation.
struct LostDisk {
    rng: StdRng,
    ledger: Arc<Ledger>,
    world: Arc<Mutex<World>>,
    watched: Vec<Box<dyn Watch>>,
    unique: Arc<Unique>,
    /// The store of each node's last process.
    stores: BTreeMap<usize, Store>,
    /// Whether writes are in flight at the events.
    is_busy: bool,
    /// If present, it replaces the random events, and must need no operator. With hashes, one intervenes all
    /// the same.
    scene: Option<Scene>,
}

/// Runs one seed.
pub(super) async fn simulate(seed: u64, rng: StdRng) -> Result<Report, Failed> {
    run(seed, rng, None).await
}

/// Runs one seed of [`Profile::Reassembly`].
pub(super) async fn simulate_scene(seed: u64, rng: StdRng) -> Result<Report, Failed> {
    let scene = Scene::ALL[seed as usize % Scene::ALL.len()];
    run(if scene == Scene::Flush { 1 } else { seed / 4 % 2 * 2 }, rng, Some(scene)).await
}

/// Runs one seed of [`Profile::GiveUp`].
pub(super) async fn simulate_give_up(seed: u64, rng: StdRng) -> Result<Report, Failed> {
    let scenes = [Scene::StraysOfBase, Scene::StraysOfStandIn, Scene::CatchingUp];
    run(4, rng, scenes.get(seed as usize % 4).copied()).await
}

/// `clients` selects the writes in flight: none if it is odd, pairs for 2 modulo 4, hashes for 4 modulo 8,
/// and collections for a multiple of 8.
async fn run(clients: u64, mut rng: StdRng, scene: Option<Scene>) -> Result<Report, Failed> {
    let nodes = if scene.is_some() { 3 } else { [3, 3, 3, 4, 5][rng.random_range(0..5)] };
    let shape = Shape {
        nodes,
        replicas: if nodes > 3 && rng.random_ratio(1, 4) { 3 } else { 2 },
        formed: true,
        rebuild_delay_ms: [1_500, 8_000, 300_000][if scene.is_some() { 2 } else { rng.random_range(0..3) }],
        sync_pause: Shape::SYNC_PAUSE,
        sync: SyncPolicy::Always,
        takeovers: false,
        is_old: false,
    };
    // With a history, a flush drops no partition.
    let has_history = rng.random_ratio(1, 8) && scene != Some(Scene::Flush);
    let world = World::new(World::draw_seed(&mut rng, has_history), &shape);
    let ledger = Arc::new(Ledger::new(world));

    let world = Arc::clone(&ledger.world);
    if clients % 7 == 3 {
        world.lock().renew_terms_at(2);
    }
    let trace = world.lock().trace();
    let pairs = (clients % 4 == 2).then(|| Pairs::new(world.clone()));
    let hashes = (clients % 8 == 4).then(|| Hashes::new(&world));
    let mut run = LostDisk {
        rng,
        ledger,
        world,
        watched: invariants::watched(),
        unique: Arc::new(Unique { pairs, hashes, ..Unique::default() }),
        stores: BTreeMap::new(),
        is_busy: clients.is_multiple_of(2),
        scene,
    };
    run.phases(clients.is_multiple_of(8)).await.map_err(|why| Failed { why, trace: trace.lines() })
}

impl LostDisk {
    async fn phases(&mut self, has_collections: bool) -> Result<Report, String> {
        wait_healed(&self.world, &mut self.watched, FORM_MAX).await?;
        self.ledger.write_all(0, 0..CHANGING_KEYS, Some("first")).await;
        if let Some(hashes) = &self.unique.hashes {
            hashes.fill(&mut self.rng).await;
        }
        let clients = Clients::new(self.world.clone(), true);
        let mut collections = has_collections
            .then(|| Collections::start(&self.world, self.rng.random(), Profile::Collections, false));
        let mut writers = Vec::new();
        if self.is_busy {
            clients.start(self.rng.random(), 4);
            writers.extend((1..=WRITERS).map(|writer| {
                tokio::spawn(write_unique(
                    self.ledger.clone(),
                    self.unique.clone(),
                    writer * WRITES_MAX,
                    self.rng.random(),
                ))
            }));
        }
        match self.scene {
            Some(scene) => self.play_scene(scene).await?,
            None => self.play_events().await?,
        }
        self.unique.is_stopped.store(true, Ordering::Relaxed);
        let stopping = async {
            clients.stop().await;
            futures::future::join_all(writers).await;
            match &mut collections {
                Some(collections) => collections.stop().await,
                None => Ok(()),
            }
        };
        let is_hasty = self.unique.hashes.is_some() && self.scene.is_some();
        let recovering = async {
            let at_once = if is_hasty { self.ledger.give_up_at_once().await } else { None };
            self.ledger.recover(&mut self.watched).await.map(|later| later.or(at_once))
        };
        let (stopped, given_up) = futures::join!(stopping, recovering);
        let given_up = given_up?;
        let report = Report {
            faults: EVENTS as u64,
            give_ups: u64::from(given_up.is_some()),
            ..self.ledger.check().await?
        };
        if let Some(pairs) = &self.unique.pairs {
            pairs.check(given_up.is_some()).await?;
        }
        if let Some(hashes) = &self.unique.hashes {
            hashes.check(&mut self.rng).await.map_err(|why| format!("{why}; given up: {given_up:?}"))?;
        }
        let has_writes_in_flight = self.is_busy || neighbours::are_chosen();
        match given_up {
            Some(_) if has_writes_in_flight && self.scene.is_none() || is_hasty => return Ok(report),
            Some(waited) => {
                return Err(format!("the running nodes had every write, and needed an operator: {waited}"));
            }
            None => stopped?,
        }
        read_all(&clients, &self.world).await?;
        clients.history().check().map_err(|error| error.to_string())?;
        if let Some(collections) = collections {
            collections.finish(&mut self.rng).await?;
        }
        Ok(report)
    }

    async fn play_events(&mut self) -> Result<(), String> {
        let mut loss = self.rng.random_range(0..EVENTS);
        // Few random sequences have writes in flight both at a crash and at a loss during that absence.
        if (self.unique.pairs.is_some() || self.unique.hashes.is_some()) && self.rng.random() {
            self.play_scene(Scene::StraysOfBase).await?;
            loss = EVENTS;
        }
        for event in 0..EVENTS {
            self.play(event == loss).await?;
            self.change_keys(event as u32).await;
            self.check_two_disks()?;
        }
        Ok(())
    }

    /// Plays one event, and lets a moment or a lease pass.
    async fn play(&mut self, loses_disk: bool) -> Result<(), String> {
        self.unique.hurries.store(true, Ordering::Relaxed);
        sleep(Duration::from_millis(if self.is_busy { self.rng.random_range(200..230) } else { 20 })).await;
        self.note_stores();
        let schedule = self.draw(loses_disk);
        let length_ms = if self.rng.random_ratio(1, 3) {
            self.rng.random_range(0..300)
        } else {
            self.rng.random_range(300..4_000)
        };
        self.unique.hurries.store(false, Ordering::Relaxed);
        apply_faults(&self.world, &mut self.watched, &schedule, length_ms).await?;
        self.world.lock().merge_all();
        Ok(())
    }

    fn draw(&mut self, loses_disk: bool) -> Vec<(u64, Fault)> {
        let mut world = self.world.lock();
        let state = world.log.state();
        let members =
            Vec::from_iter((0..world.nodes.len()).filter(|it| state.member(world.nodes[*it].id).is_some()));
        let node = *members.choose(&mut self.rng).unwrap_or(&0);
        if loses_disk {
            world.lose_disk(node);
            return Vec::new();
        }
        if world.nodes[node].is_lost {
            if world.nodes.iter().filter(|other| other.place == node).count() == 1 {
                let empty = world.add_node();
                world.nodes[empty].place = node;
                world.start(empty);
            }
            return Vec::new();
        }
        // With fewer nodes, one would be the only voter.
        let may_shrink = members.len() > 4 && state.placement.leaving.is_empty();
        let fault = match self.rng.random_range(0..12) {
            _ if world.nodes[node].process.is_none() => Fault::Restart(node),
            0..3 => return vec![(0, Fault::PlannedStop(node)), (1_000, Fault::Kill(node))],
            3..5 => Fault::Kill(node),
            5..8 => sudden_end(node),
            8 if world.nodes.len() < 5 => Fault::Join,
            9 if may_shrink => Fault::Leave(node),
            9 => Fault::Weight(node, self.rng.random_range(20..300)),
            _ => Fault::Restart(node),
        };
        vec![(0, fault)]
    }

    /// Writes and deletes some keys, mostly. Without a majority they would stay in flight.
    async fn change_keys(&mut self, event: u32) {
        let running = self.world.lock().running_members();
        let voters = self.world.lock().log.voters();
        let votes =
            running.iter().filter(|node| voters.contains(&self.world.lock().nodes[**node].id)).count();
        let through =
            running.choose(&mut self.rng).filter(|_| 2 * votes > voters.len() && self.rng.random_ratio(3, 4));
        let Some(&node) = through else { return };
        let first = self.rng.random_range(0..CHANGING_KEYS - 24);
        let value = format!("after event {event}");
        let unique = (0..12).map(|at| self.unique.write(&self.ledger, node, CHANGING_KEYS + 12 * event + at));
        futures::join!(
            self.ledger.write_all(node, first..first + 12, Some(&value)),
            self.ledger.write_all(node, first + 12..first + 24, None),
            futures::future::join_all(unique)
        );
        if let Some(pairs) = &self.unique.pairs {
            pairs.occupy_absent(node).await;
        }
    }

    fn note_stores(&mut self) {
        let world = self.world.lock();
        let running = world
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(number, node)| Some((number, node.process.as_ref()?.engine.clone())));
        self.stores.extend(running);
    }

    fn check_two_disks(&mut self) -> Result<(), String> {
        self.note_stores();
        let state = self.world.lock().log.state();
        for key in self.unique.acknowledged.lock().iter() {
            let holders = Vec::from_iter(
                self.stores.iter().filter(|(_, store)| store.is_live(key)).map(|(node, _)| node),
            );
            let partition = partition_of(key);
            // An operator who chooses this accepts one disk while all followers are out.
            let is_accepted = || {
                self.world.lock().settings.min_replicas_to_write == Some(0)
                    && state.absences().of(partition).is_some_and(|absence| absence.writes_alone)
            };
            if holders.len() < 2 && !is_accepted() {
                let entry = &state.partitions[usize::from(partition)];
                return Err(format!(
                    "{key:?} is only on {holders:?}; {partition}: {entry}; {:?}",
                    state.absences().of(partition)
                ));
            }
        }
        Ok(())
    }
}

impl Unique {
    async fn write(&self, ledger: &Ledger, node: usize, number: u32) {
        if ledger.write(node, number, Some("once")).await {
            self.acknowledged.lock().push(key(number));
        }
    }
}

/// Returns the hardest end of a node after which a lost disk needs no operator.
fn sudden_end(node: usize) -> Fault {
    if settings::has(Choice::WeakSync) { Fault::Kill(node) } else { Fault::PowerLoss(node) }
}

async fn write_unique(ledger: Arc<Ledger>, unique: Arc<Unique>, first: u32, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    for number in (first..).take_while(|_| !unique.is_stopped.load(Ordering::Relaxed)) {
        let node = ledger.world.lock().running_members().choose(&mut rng).copied().unwrap_or(0);
        match (&unique.pairs, &unique.hashes) {
            (_, Some(hashes)) => hashes.change(node, &mut rng).await,
            (Some(pairs), _) => pairs.write(node, number, first == WRITES_MAX).await,
            _ => unique.write(&ledger, node, number).await,
        }
        sleep(Duration::from_millis(if unique.hurries.load(Ordering::Relaxed) {
            1
        } else {
            rng.random_range(100..200)
        }))
        .await;
    }
}
