//! The simulation of [`Profile::Restored`]: one of three nodes starts from
//! an older copy of its directory, as after the restore of a machine's snapshot.
//!
//! Meanwhile the cluster may show older values, and epochs and terms may repeat, so the other invariants do
//! not apply. At the end all nodes must serve one state, with the last acknowledged value of every key.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use caskade_cluster::state::ClusterState;
use caskade_engine::SyncPolicy;
use caskade_engine::testing::FaultyFileSystem;
use futures::future::join_all;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{FORM_MAX, Failed, HEAL_MAX, LOOK_PAUSE, Report, look, read_finally, wait_equal, wait_healed};
use crate::clients::Clients;
use crate::collections::Collections;
use crate::faults::Profile;
use crate::history::{Ask, Reply, When};
use crate::together;
use crate::world::{Shape, World};

/// Time in which a node's mark reaches the disks of the others, in milliseconds: three reports, and a margin.
pub(super) const MARKS_MS: u64 = 4_000;
/// Time in which a dead node is declared down, or a started one serves, in milliseconds.
pub(super) const CHANGE_MS: Range<u64> = 4_500..8_000;
const WRITE_PATIENCE: Duration = Duration::from_secs(6);

/// A node's disk, and its count of incarnations.
pub(super) type Directory = (FaultyFileSystem, u64);

/// The circumstances of the restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Course {
    /// The other nodes keep running.
    Living,
    /// All nodes die; one of the others returns late.
    AllDown,
    /// Two nodes commit without the third one, which then continues with the restored one.
    Fork,
}

/// A simulation, and the values that each key may have.
struct Restore {
    rng: StdRng,
    world: Arc<Mutex<World>>,
    clients: Arc<Clients>,
    /// The last acknowledged value, and the later ones of unknown outcome.
    allowed: BTreeMap<Bytes, Vec<Option<Bytes>>>,
}

/// Runs one seed.
pub(super) async fn simulate(mut rng: StdRng, asked: Profile) -> Result<Report, Failed> {
    let (sync_pause, sync) = (Shape::SYNC_PAUSE, SyncPolicy::Always);
    let rebuild_delay_ms = if rng.random() { 1_500 } else { 300_000 };
    let (takeovers, is_old) = (false, false);
    let shape =
        Shape { nodes: 3, replicas: 2, formed: true, rebuild_delay_ms, sync_pause, sync, takeovers, is_old };
    let world = Arc::new(Mutex::new(World::new(rng.random(), &shape)));
    let trace = world.lock().trace();
    let clients = Clients::new(world.clone(), false);
    let mut restore = Restore { rng, world, clients, allowed: BTreeMap::new() };
    restore.phases(asked).await.map_err(|why| Failed { why, trace: trace.lines() })
}

impl Restore {
    async fn phases(&mut self, asked: Profile) -> Result<Report, String> {
        wait_healed(&self.world, &mut [], FORM_MAX).await?;
        let collections =
            asked.has_collections().then(|| Collections::start(&self.world, self.rng.random(), asked, true));
        let course = [Course::Living, Course::AllDown, Course::Fork][self.rng.random_range(0..3)];
        let mut nodes = [0, 1, 2];
        nodes.shuffle(&mut self.rng);
        let [late, restored, other] = nodes;
        self.write(late, 0..40, "copied").await;
        let copy = self.world.lock().copy_directory(restored);
        for _ in 0..self.rng.random_range(0..3) {
            self.world.lock().crash(restored, false);
            wait_healed(&self.world, &mut [], HEAL_MAX).await?;
        }
        let common = self.world.lock().log.state();
        if course == Course::Fork {
            self.world.lock().crash(other, false);
            self.pass(CHANGE_MS).await?;
        }
        self.write(late, 20..80, "after the copy").await;
        self.pass(MARKS_MS..2 * MARKS_MS).await?;
        self.world.lock().crash(restored, false);
        if course != Course::Living {
            self.world.lock().restart_everything();
        }
        self.world.lock().restore_directory(restored, copy);
        if course == Course::Fork {
            self.world.lock().fork([restored, other], common);
        }
        let mut first = [restored, other];
        first.shuffle(&mut self.rng);
        for node in first {
            self.pass(0..3_000).await?;
            self.start(node);
        }
        self.pass(CHANGE_MS).await?;
        self.write(other, 80..100, "after the restore").await;
        self.start(late);
        // A crash during the return must not lose the copies that are still to be merged.
        if self.rng.random() {
            self.pass(0..1_500).await?;
            self.world.lock().crash(self.rng.random_range(0..3), self.rng.random());
        }
        wait_healed(&self.world, &mut [], HEAL_MAX).await.map_err(|why| format!("it did not heal: {why}"))?;
        let Some(mut collections) = collections else { return self.check().await };
        collections.stop().await?;
        let report = self.check().await?;
        Ok(Report { operations: report.operations + collections.finish(&mut self.rng).await?, ..report })
    }

    fn start(&self, node: usize) {
        let mut world = self.world.lock();
        if world.nodes[node].process.is_none() {
            world.start(node);
        }
    }

    /// Lets a time of this range pass, in milliseconds.
    async fn pass(&mut self, length_ms: Range<u64>) -> Result<(), String> {
        pass(&self.world, self.rng.random_range(length_ms)).await
    }

    /// Writes the keys of these numbers through a node, all at once.
    async fn write(&mut self, node: usize, numbers: Range<u32>, value: &'static str) {
        let key = |number| together::key(together::STRINGS[0], format!("key-{number}").as_bytes());
        let keys: Vec<Bytes> = numbers.map(key).collect();
        let set = |key: &Bytes| {
            self.clients.ask(node, key.clone(), Ask::Set(value.into(), When::Always), WRITE_PATIENCE)
        };
        let replies = join_all(keys.iter().map(set)).await;
        for (key, reply) in keys.into_iter().zip(replies) {
            let allowed = self.allowed.entry(key).or_insert_with(|| vec![None]);
            match reply {
                Reply::Refused => {}
                Reply::Set(true) => *allowed = vec![Some(value.into())],
                _ => allowed.push(Some(value.into())),
            }
        }
    }

    async fn check(&self) -> Result<Report, String> {
        for (key, allowed) in &self.allowed {
            for node in 0..3 {
                let reply = read_finally(&self.clients, &self.world, node, key, &Ask::Read).await?;
                if !allowed.iter().any(|value| reply == Reply::Value(value.clone())) {
                    return Err(format!("{key:?} is {reply:?} through node {node}, not one of {allowed:?}"));
                }
            }
        }
        wait_equal(&self.world).await?;
        let (world, (operations, unknown)) = (self.world.lock(), self.clients.history().count());
        Ok(Report {
            operations: operations as u64,
            unknown: unknown as u64,
            acknowledged: self.clients.acknowledged(),
            faults: 1,
            simulated_ms: world.began.elapsed().as_millis() as u64,
            epoch: world.log.state().epoch,
            elections: world.log.elections(),
            ..Report::default()
        })
    }
}

/// Lets so many milliseconds pass.
pub(super) async fn pass(world: &Arc<Mutex<World>>, length_ms: u64) -> Result<(), String> {
    let until = tokio::time::Instant::now() + Duration::from_millis(length_ms);
    while tokio::time::Instant::now() < until {
        look(world, &mut [])?;
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Ok(())
}

impl World {
    /// Lets two nodes that do not run continue from an older state, on a branch of their own.
    pub(super) fn fork(&mut self, nodes: [usize; 2], common: Arc<ClusterState>) {
        self.note("the log forks");
        self.log = self.log.fork(&nodes.map(|node| self.nodes[node].id), common);
        for node in nodes {
            self.nodes[node].log = self.log.clone();
        }
    }

    /// Returns a node's directory at this moment.
    pub(crate) fn copy_directory(&self, number: usize) -> Directory {
        self.note(&format!("the directory of node {number} is copied"));
        (self.nodes[number].disk.killed(), self.nodes[number].incarnation.load(Ordering::SeqCst))
    }

    /// Replaces the directory of a node that does not run.
    pub(crate) fn restore_directory(&mut self, number: usize, (disk, incarnation): Directory) {
        self.note(&format!("the directory of node {number} is replaced by its copy"));
        let node = &mut self.nodes[number];
        node.disk = disk;
        node.incarnation.store(incarnation, Ordering::SeqCst);
        node.log.forget(node.id);
    }
}
