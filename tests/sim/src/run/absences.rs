//! The simulation of [`Profile::Absences`]: a node or a zone stays away while keys are deleted, and returns.
//!
//! The tombstones must go during the absence, also after further faults. Before peer protocol 4 they must
//! stay, and the backlog must show them. No deleted key returns, and in the end no choice of voters is more
//! even than the coordinator's.

mod keys;
mod voters;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caskade_api::backlog::Job;
use caskade_base::id::NodeId;
use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use caskade_engine::slots::partition_of;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep};

use self::keys::Keys;
use super::{FORM_MAX, Failed, HEAL_MAX, Report, apply_faults, look, wait_equal, wait_healed};
use crate::faults::{Attack, Fault, Profile};
use crate::invariants::{self, Watch};
use crate::schedule::{Schedule, draw};
use crate::settings::{self, Choice};
use crate::world::{Process, Shape, World};

/// Keys that are written before the absence.
const FIRST_KEYS: usize = 150;
/// Time limit for a condition that the cluster must reach by itself, and the pause between two looks at it.
const REACH_MAX: Duration = Duration::from_secs(60);
const REACH_PAUSE: Duration = Duration::from_millis(500);
/// Pause between two merges, in which each primary sends a clean version.
const MERGE_PAUSE: Duration = Duration::from_secs(3);
/// Of so many seeds, one has an absence in which the voters are replaced, and one has peer protocol 3.
const RARE_EVERY: u64 = 12;
/// Time limit for the replacement of the absent voters.
const REPLACE_MAX: Duration = Duration::from_secs(330);
/// Length of the faults during the return, in milliseconds.
const RETURN_MS: u64 = 6_000;
/// A multiple of this as the world's seed selects no history, and no retention of tombstones.
const PLAIN_WORLDS: u64 = 20;

/// One simulation.
struct Absences {
    world: Arc<Mutex<World>>,
    rng: StdRng,
    shape: Shape,
    zones: Vec<&'static str>,
    keys: Keys,
    /// The keys that all copies had before the absence.
    first_keys: Vec<Bytes>,
    watched: Vec<Box<dyn Watch>>,
    /// The nodes that stay away.
    absent: Vec<usize>,
    faults: u64,
}

/// Runs one seed.
pub(super) async fn simulate(seed: u64, mut rng: StdRng) -> Result<Report, Failed> {
    let outlasts_votes = seed % RARE_EVERY == 1;
    let nodes = if outlasts_votes { rng.random_range(6..=7) } else { rng.random_range(3..=7) };
    let is_weak = !outlasts_votes && rng.random_ratio(1, 4);
    let shape = Shape {
        // An absence needs a node that can stand in.
        nodes: nodes + usize::from(settings::has(Choice::Witness)),
        replicas: if nodes > 3 && rng.random_ratio(1, 3) { 3 } else { 2 },
        formed: true,
        rebuild_delay_ms: if rng.random() { 100 } else { 1_500 },
        sync_pause: if is_weak { Shape::WEAK_SYNC_PAUSE } else { Shape::SYNC_PAUSE },
        sync: if is_weak { Shape::WEAK_SYNC } else { SyncPolicy::Always },
        takeovers: false,
        is_old: false,
    };
    let settings = Settings::default();
    let world = World::with_settings(u64::from(rng.random::<u32>()) * PLAIN_WORLDS, &shape, settings);
    let trace = world.trace();
    let is_balanced = outlasts_votes || rng.random();
    let zone =
        |number: usize| ["a", "b", "c", "d"][if is_balanced { number % 3 } else { rng.random_range(0..4) }];
    let mut zones: Vec<&str> = (0..shape.nodes).map(zone).collect();
    zones.shuffle(&mut rng);
    let keys = Keys::new(rng.random());
    let mut watched = invariants::watched();
    watched.push(keys.watch());
    let world = Arc::new(Mutex::new(world));
    let mut absences = Absences {
        world,
        rng,
        shape,
        zones,
        keys,
        first_keys: Vec::new(),
        watched,
        absent: Vec::new(),
        faults: 0,
    };
    absences.phases(outlasts_votes).await.map_err(|why| Failed { why, trace: trace.lines() })
}

impl Absences {
    async fn phases(&mut self, outlasts_votes: bool) -> Result<Report, String> {
        self.form().await?;
        if outlasts_votes {
            self.reach(REACH_MAX, |this| voters::better_choice(&this.world.lock())).await?;
        }
        self.begin_absence().await?;
        self.wait_for_tombstones().await?;
        if outlasts_votes {
            self.reach(REPLACE_MAX, Self::absent_voter).await?;
        } else {
            self.disturb().await?;
            self.pass(Vec::new(), 1_000).await?;
            self.wait_for_tombstones().await?;
        }
        self.end_absence().await?;
        self.reach(REACH_MAX, |this| voters::better_choice(&this.world.lock())).await?;
        self.reach(REACH_MAX, |this| this.backlog(Job::Voters).or_else(|| this.backlog(Job::Tombstones)))
            .await?;
        wait_healed(&self.world, &mut self.watched, HEAL_MAX).await?;
        wait_equal(&self.world).await?;
        let world = self.world.lock();
        self.keys.check(&world)?;
        Ok(Report {
            operations: self.keys.count,
            faults: self.faults,
            simulated_ms: world.began.elapsed().as_millis() as u64,
            epoch: world.log.state().epoch,
            elections: world.log.elections(),
            ..Report::default()
        })
    }

    /// Forms the cluster, gives its nodes their zones, and writes the first keys. The voters are chosen by
    /// then, so they have any spread that an order of joins could cause.
    async fn form(&mut self) -> Result<(), String> {
        wait_healed(&self.world, &mut self.watched, FORM_MAX).await?;
        self.reach(REACH_MAX, |this| {
            let mut world = this.world.lock();
            let has_none = world.log.state().placement.overrides.is_empty();
            has_none.then(|| world.set_zones(&this.zones)).map(|()| "the nodes have no zones".to_owned())
        })
        .await?;
        wait_healed(&self.world, &mut self.watched, FORM_MAX).await?;
        for _ in 0..FIRST_KEYS {
            self.keys.write(&self.world).await;
        }
        self.first_keys.clone_from(&self.keys.live);
        Ok(())
    }

    /// Takes a zone away, or one node if the cluster cannot lose any zone, and deletes keys meanwhile.
    async fn begin_absence(&mut self) -> Result<(), String> {
        let mut nodes = Vec::from_iter(0..self.shape.nodes);
        nodes.shuffle(&mut self.rng);
        let zone_of =
            |node: &usize| nodes.iter().copied().filter(|it| self.zones[*it] == self.zones[*node]).collect();
        let mut choices = nodes.iter().map(zone_of).chain(nodes.iter().map(|node| vec![*node]));
        self.absent = choices.find(|lost: &Vec<usize>| self.can_lose(lost)).ok_or("no node can be lost")?;
        let mut schedule = Schedule::new();
        for node in self.absent.clone() {
            schedule.push((0, self.loss_of(node)));
        }
        self.pass(schedule, 3_000).await?;
        for _ in 0..FIRST_KEYS / 4 {
            self.keys.delete(&self.world).await;
        }
        Ok(())
    }

    /// Returns whether the other nodes have a majority, every key, and room for all copies.
    fn can_lose(&self, lost: &[usize]) -> bool {
        let world = self.world.lock();
        let others = (0..self.shape.nodes).filter(|node| !lost.contains(node));
        let others: BTreeSet<_> = others.map(|node| world.nodes[node].id).collect();
        let voters = world.log.voters();
        let state = world.log.state();
        let holds_data = |node: &&NodeId| state.member(**node).is_some_and(|it| state.weight_of(it) > 0);
        others.iter().filter(holds_data).count() >= usize::from(self.shape.replicas)
            && 2 * voters.intersection(&others).count() > voters.len()
            && state.partitions().all(|(_, it)| it.in_sync().any(|copy| others.contains(&copy.node)))
    }

    /// Draws the way in which a node is lost. With weak sync, a power loss could cost acknowledged writes.
    fn loss_of(&mut self, node: usize) -> Fault {
        match self.rng.random_range(0..6) {
            0 | 1 if self.shape.sync == SyncPolicy::Always => Fault::PowerLoss(node),
            2 => Fault::PlannedStop(node),
            3 => Fault::Pause(node),
            _ => Fault::Kill(node),
        }
    }

    /// Plays one further fault during the absence.
    async fn disturb(&mut self) -> Result<(), String> {
        let mut present = Vec::from_iter((0..self.shape.nodes).filter(|node| !self.absent.contains(node)));
        present.shuffle(&mut self.rng);
        let lasts = self.rng.random_range(50..7_000);
        let both = |nodes: &[usize], begin: fn(usize) -> Fault, end: fn(usize) -> Fault| {
            let begins = nodes.iter().map(|node| (0, begin(*node)));
            begins.chain(nodes.iter().map(|node| (lasts, end(*node)))).collect::<Schedule>()
        };
        let schedule = match self.rng.random_range(0..6) {
            0 => both(&present, Fault::Kill, Fault::Restart),
            1 | 2 => both(&present[..1], Fault::Kill, Fault::Restart),
            3 => both(&self.absent, Fault::Restart, Fault::Kill),
            4 => vec![(0, Fault::Join)],
            _ => return self.lose_the_holders().await,
        };
        self.pass(schedule, lasts).await
    }

    /// Lets an absent node return just when all complete copies of one of its keys are lost. It must keep its
    /// outdated copy, which may be the last one.
    async fn lose_the_holders(&mut self) -> Result<(), String> {
        let returns = self.absent[0];
        let found = {
            let world = self.world.lock();
            let state = world.log.state();
            self.first_keys.iter().filter(|key| self.keys.live.contains(key)).find_map(|key| {
                let entry = state.partition(partition_of(key))?;
                entry.replica(world.nodes[returns].id).filter(|replica| replica.is_outdated())?;
                let holders = (0..world.nodes.len()).filter(|node| entry.is_in_sync(world.nodes[*node].id));
                Some((key.clone(), Vec::from_iter(holders)))
            })
        };
        let Some((key, holders)) = found else { return Ok(()) };
        let mut schedule = Schedule::from_iter(holders.iter().map(|node| (0, Fault::Kill(*node))));
        schedule.push((self.rng.random_range(0..3_000), Fault::Restart(returns)));
        self.pass(schedule, 6_000).await?;
        let read = self.world.lock().nodes[returns].process.as_ref().map(|it| it.engine.read(&key));
        if !matches!(read, Some(Ok(Some(_)))) {
            return Err(format!("node {returns} has dropped the last copy of {key:?}"));
        }
        let restarts = holders.iter().map(|node| (0, Fault::Restart(*node)));
        self.pass([(0, Fault::Kill(returns))].into_iter().chain(restarts).collect(), 1_000).await
    }

    /// Brings the absent nodes back under random faults, and waits until the cluster is whole.
    async fn end_absence(&mut self) -> Result<(), String> {
        let profile = if self.rng.random() { Profile::Mixed } else { Profile::Membership };
        let mut schedule = draw(&mut self.rng, Attack { profile, scene: None }, self.shape.nodes, RETURN_MS);
        schedule.retain(|(due, fault)| match fault {
            Fault::PowerLoss(_) => self.shape.sync == SyncPolicy::Always && *due < RETURN_MS,
            // A node that cannot write cannot empty its copies either, and takes no part in them.
            Fault::DiskFull(..) | Fault::SyncFails(_) | Fault::WriteFails(_) | Fault::WriteFindsNoRoom(_) => {
                false
            }
            _ => *due < RETURN_MS,
        });
        for &node in &self.absent {
            let world = self.world.lock();
            let is_paused = world.nodes[node].process.as_ref().is_some_and(|it| !it.machine.is_running());
            schedule.insert(0, (0, if is_paused { Fault::Resume(node) } else { Fault::Restart(node) }));
        }
        self.absent.clear();
        self.pass(schedule, RETURN_MS).await?;
        self.world.lock().heal();
        wait_healed(&self.world, &mut self.watched, HEAL_MAX).await
    }

    /// Applies faults while the client writes and deletes keys.
    async fn pass(&mut self, schedule: Schedule, length_ms: u64) -> Result<(), String> {
        self.faults += schedule.len() as u64;
        let faults = apply_faults(&self.world, &mut self.watched, &schedule, length_ms);
        futures::join!(faults, self.keys.churn(&self.world, length_ms)).0
    }

    /// Waits until merges have dropped the tombstones of all deleted keys. Before peer protocol 4, waits
    /// until a node reports that it holds them instead.
    async fn wait_for_tombstones(&mut self) -> Result<(), String> {
        let began = Instant::now();
        loop {
            sleep(MERGE_PAUSE).await;
            look(&self.world, &mut self.watched)?;
            self.each_present(|process| drop(process.machine.step(|| process.engine.merge())));
            match self.awaited_tombstones() {
                None => return self.keys.check(&self.world.lock()),
                Some(why) if began.elapsed() > REACH_MAX => return Err(why),
                Some(_) if self.backlog(Job::Tombstones).is_some() => {}
                Some(_) => {
                    // An overwrite would hide the loss of a key.
                    self.keys.check(&self.world.lock())?;
                    self.keys.overwrite(&self.world).await;
                }
            }
        }
    }

    /// Returns the reason to wait for the tombstones.
    fn awaited_tombstones(&self) -> Option<String> {
        let held = self.backlog(Job::Tombstones);
        let world = self.world.lock();
        let state = world.log.state();
        if self.absent.iter().any(|node| state.is_up(world.nodes[*node].id)) || state.unavailable() > 0 {
            return Some("the failover is not done".to_owned());
        }
        match self.keys.remembered(&world) {
            Some(key) => {
                Some(format!("{key:?} keeps its tombstone: {}", state.partition(partition_of(&key))?))
            }
            None => held,
        }
    }

    /// Returns the reason to wait if an absent node votes, and a present one could replace it.
    fn absent_voter(&self) -> Option<String> {
        let world = self.world.lock();
        let voters = world.log.voters();
        let votes = |node: &usize| voters.contains(&world.nodes[*node].id);
        let has_candidate = (0..self.shape.nodes).any(|node| !votes(&node) && !self.absent.contains(&node));
        let voter = self.absent.iter().copied().find(votes).filter(|_| has_candidate)?;
        Some(format!("node {voter} is away, and still votes"))
    }

    /// Describes the backlog of a job, if a present node has one.
    fn backlog(&self, job: Job) -> Option<String> {
        let mut amount = 0;
        self.each_present(|process| amount += process.node.plane.backlogs().of(job).amount);
        (amount > 0).then(|| format!("the backlog of {job:?} is {amount}"))
    }

    fn each_present(&self, visit: impl FnMut(&Process)) {
        let world = self.world.lock();
        let present = world.running_members().into_iter().filter(|node| !self.absent.contains(node));
        present.filter_map(|node| world.nodes[node].process.as_ref()).for_each(visit);
    }

    /// Waits until `missing` returns no reason to wait.
    async fn reach(
        &mut self,
        limit: Duration,
        missing: impl Fn(&Self) -> Option<String>,
    ) -> Result<(), String> {
        let began = Instant::now();
        loop {
            look(&self.world, &mut self.watched)?;
            match missing(self) {
                None => return Ok(()),
                Some(why) if began.elapsed() > limit => return Err(why),
                Some(_) => sleep(REACH_PAUSE).await,
            }
        }
    }
}
