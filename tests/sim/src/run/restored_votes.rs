//! The simulation of [`Profile::RestoredVotes`](crate::faults::Profile::RestoredVotes): nodes die right after
//! a transaction, and one of them starts from an older copy of its directory.
//!
//! Delays are fixed. So the time from the reply to the death decides whether a copy has the transaction as a
//! vote, as a note beside its records, or only as records.

use std::sync::Arc;
use std::time::Duration;

use caskade_config::Settings;
use caskade_engine::SyncPolicy;
use futures::future::join;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::time::sleep;

use super::restored::{CHANGE_MS, Directory, MARKS_MS, pass};
use super::{FORM_MAX, Failed, HEAL_MAX, Report, wait_equal, wait_healed};
use crate::resp::neighbours;
use crate::resp::restored_votes::Writer;
use crate::settings::{self, Choice};
use crate::world::{Shape, World};

const SYNC: Duration = Duration::from_millis(40);
const ONE_WAY: Duration = Duration::from_millis(10);
/// Times from a reply to the death of the nodes, in milliseconds.
const DEATHS_MS: [u64; 8] = [0, 0, 0, 0, 15, 30, 100, 900];
/// Time within which a transaction has all its votes and notes, in milliseconds.
const COMMIT_MS: u64 = 250;
/// Time within which the nodes forget a finished transaction, or report a dropped one, in milliseconds.
const SETTLE_MS: u64 = 4_000;

/// The circumstances of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Course {
    /// Two nodes commit without the third one, which then continues with the restored one.
    Fork,
    /// The restored node has the last in-sync replicas, and a stand-in has the transaction.
    StandIn,
    /// The restored node had the only copies of its partitions.
    OnlyCopy,
    /// No directory goes back: the entry node dies during the commit, after an earlier restore.
    Abort,
}

/// A cluster of three nodes, and their parts.
struct Scene {
    rng: StdRng,
    world: Arc<Mutex<World>>,
    writer: Writer,
    /// The node that starts last.
    late: usize,
    restored: usize,
    other: usize,
}

/// Runs one seed.
pub(super) async fn simulate(seed: u64, mut rng: StdRng) -> Result<Report, Failed> {
    use Course::{Abort, Fork, OnlyCopy, StandIn};
    let courses = [Fork, StandIn, Fork, OnlyCopy, Fork, StandIn, Abort];
    let course = courses[seed as usize % courses.len()];
    let shape = Shape {
        nodes: 3,
        replicas: if matches!(course, OnlyCopy | Abort) { 1 } else { 2 },
        formed: true,
        rebuild_delay_ms: 300_000,
        sync_pause: Shape::SYNC_PAUSE,
        sync: SyncPolicy::Always,
        takeovers: false,
        is_old: false,
    };
    let mut settings = Settings::default();
    settings.page_bytes = 64;
    caskade_data::commit_serially(rng.random_ratio(1, 6));
    let world = Arc::new(Mutex::new(World::with_settings(rng.random(), &shape, settings)));
    let trace = world.lock().trace();
    let mut nodes = [0, 1, 2];
    nodes.shuffle(&mut rng);
    let [late, restored, other] = nodes;
    world.lock().note(&format!("{course:?} with the nodes {nodes:?}"));
    let mut scene = Scene { rng, writer: Writer::new(&world), world, late, restored, other };
    scene.play(course).await.map_err(|why| Failed { why, trace: trace.lines() })
}

impl Scene {
    async fn play(&mut self, course: Course) -> Result<Report, String> {
        wait_healed(&self.world, &mut [], FORM_MAX).await?;
        self.world.lock().nodes.iter().for_each(|node| node.speed.fix(SYNC));
        self.world.lock().network.fix_delay(ONE_WAY);
        self.commit(self.late, "key", "first").await?;
        pass(&self.world, SETTLE_MS).await?;
        match course {
            Course::Fork | Course::StandIn => self.lose_one_of_two_copies(course).await?,
            Course::OnlyCopy => self.lose_only_copy().await?,
            Course::Abort => self.abort().await?,
        }
        wait_equal(&self.world).await?;
        let simulated_ms = self.world.lock().began.elapsed().as_millis() as u64;
        Ok(Report { operations: 2, faults: 1, simulated_ms, ..Report::default() })
    }

    async fn lose_one_of_two_copies(&mut self, course: Course) -> Result<(), String> {
        let copy = if course == Course::StandIn || self.rng.random() {
            self.copy_during_commit().await?
        } else {
            self.world.lock().copy_directory(self.restored)
        };
        let common = self.world.lock().log.state();
        let [absent, present] =
            if course == Course::Fork { [self.other, self.late] } else { [self.late, self.other] };
        self.world.lock().crash(absent, false);
        pass(&self.world, CHANGE_MS.end).await?;
        if self.rng.random() {
            self.commit(present, "key", "second").await?;
            pass(&self.world, SETTLE_MS).await?;
        }
        let entry = if self.rng.random() { present } else { self.restored };
        self.commit_and_restore(entry, copy).await?;
        if course == Course::Fork {
            self.world.lock().fork([self.restored, self.other], common);
        }
        let mut first = [self.restored, self.other];
        first.shuffle(&mut self.rng);
        for node in first {
            self.world.lock().start(node);
            pass(&self.world, self.rng.random_range(0..1_000)).await?;
        }
        pass(&self.world, self.rng.random_range(0..CHANGE_MS.end)).await?;
        self.heal().await?;
        match &self.stale_keys().await?[..] {
            [] => Ok(()),
            stale => Err(format!("{stale:?} lack an acknowledged transaction that a node still had")),
        }
    }

    async fn lose_only_copy(&mut self) -> Result<(), String> {
        let copy = self.world.lock().copy_directory(self.restored);
        self.advance_marks().await?;
        let entry = self.rng.random_range(0..3);
        self.commit_and_restore(entry, copy).await?;
        self.heal().await?;
        let stale = self.stale_keys().await?;
        match stale.iter().find(|key| !self.writer.is_on(self.restored, key) && !self.writer.is_reported(key))
        {
            Some(key) => Err(format!("{key} was rolled back, and the events are {:?}", self.writer.alarms())),
            None => Ok(()),
        }
    }

    /// Checks that a former restore neither splits a later transaction, nor makes its abort an alarm.
    async fn abort(&mut self) -> Result<(), String> {
        let copy = self.world.lock().copy_directory(self.restored);
        self.advance_marks().await?;
        self.world.lock().crash(self.restored, false);
        self.world.lock().restore_directory(self.restored, copy);
        self.heal().await?;
        pass(&self.world, SETTLE_MS).await?;
        self.writer = Writer::new(&self.world);
        let transaction = self.writer.transaction("later", "first");
        let death_ms = self.rng.random_range(15..45);
        let die = async {
            sleep(Duration::from_millis(death_ms)).await;
            // With a weak sync, a power failure may have taken a vote, so the abort is an alarm.
            self.world.lock().crash(self.late, !settings::has(Choice::WeakSync));
        };
        let (reply, ()) = join(self.writer.commit(self.late, &transaction), die).await;
        self.heal().await?;
        let stale = self.stale_keys().await?;
        if !stale.is_empty() && (reply.is_ok() || stale.len() < self.writer.keys()) {
            return Err(format!("{stale:?} lack a transaction whose entry node has died"));
        }
        // The transactions of further clients may have been open at the restore.
        let mut alarms = self.writer.alarms();
        alarms.retain(|alarm| !neighbours::are_chosen() || alarm.contains("later:"));
        match &alarms[..] {
            [] => Ok(()),
            alarms => Err(format!("an ordinary abort is reported: {alarms:?}")),
        }
    }

    async fn commit(&mut self, node: usize, family: &str, value: &str) -> Result<(), String> {
        let transaction = self.writer.transaction(family, value);
        self.writer.commit(node, &transaction).await
    }

    /// Returns a copy that may have open votes, whose keys a later transaction then changes.
    async fn copy_during_commit(&mut self) -> Result<Directory, String> {
        let transaction = self.writer.transaction("early", "copied");
        let entry = self.rng.random_range(0..3);
        let copy_ms = self.rng.random_range(0..COMMIT_MS);
        let copy = async {
            sleep(Duration::from_millis(copy_ms)).await;
            self.world.lock().copy_directory(self.restored)
        };
        let (reply, copy) = join(self.writer.commit(entry, &transaction), copy).await;
        reply?;
        self.commit(entry, "early", "later").await?;
        self.advance_marks().await?;
        Ok(copy)
    }

    /// Lets the other nodes learn a mark above that of the copy.
    async fn advance_marks(&mut self) -> Result<(), String> {
        pass(&self.world, MARKS_MS).await?;
        self.commit(self.late, "mark", "first").await?;
        pass(&self.world, MARKS_MS).await
    }

    /// Commits the last transaction, ends all nodes, and replaces one directory.
    async fn commit_and_restore(&mut self, entry: usize, copy: Directory) -> Result<(), String> {
        self.commit(entry, "key", "last").await?;
        let death_ms = DEATHS_MS[self.rng.random_range(0..DEATHS_MS.len())];
        sleep(Duration::from_millis(death_ms)).await;
        let mut world = self.world.lock();
        (0..3).for_each(|node| world.crash(node, self.rng.random()));
        world.restore_directory(self.restored, copy);
        Ok(())
    }

    async fn heal(&self) -> Result<(), String> {
        self.world.lock().heal();
        wait_healed(&self.world, &mut [], HEAL_MAX).await.map_err(|why| format!("it did not heal: {why}"))
    }

    /// Returns the keys that lack the last transaction, once the nodes have reported what they have dropped.
    async fn stale_keys(&mut self) -> Result<Vec<String>, String> {
        // These reads wait for the open transactions.
        self.writer.stale_keys(&mut self.rng).await?;
        pass(&self.world, SETTLE_MS).await?;
        self.writer.stale_keys(&mut self.rng).await
    }
}
