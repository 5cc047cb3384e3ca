//! **A flush removes exactly the keys of its moment** (rule R34).
//!
//! Clients raise old counters until one begins again. From then on they must find no old key, and each write
//! that they get acknowledged must stay. Each database is flushed once, so a late flush explains no loss.

use std::time::Duration;

use caskade_base::databases::Numbering;
use caskade_base::documents::DocumentName;
use futures::future::{try_join, try_join_all};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};

use super::AtOnce;
use crate::faults::Fault;
use crate::resp::neighbours;
use crate::resp::reply::{Reply, lines};
use crate::resp::stage::demand;
use crate::resp::wire::{PAUSE, Wire, any, dawdle};

/// Number of the old counters, and their first value.
const COUNTERS: usize = 24;
const OLD: i64 = 1_000_000;
/// Further keys of a flush that meets a failure.
const FILLERS: usize = 700;
/// Further keys of a long flush, and the time of each sync during it. Together they outlast a hold.
const LONG_KEYS: usize = 4_500;
const SLOW_SYNC: Duration = Duration::from_millis(200);
/// Longest wait of a client of another database during a long flush.
const BYSTANDER_WAIT: Duration = Duration::from_secs(3);
const OTHER: u16 = 4;
const TRANSACTION: &str = "MULTI; FLUSHDB; SET generation 2; EXEC";

/// One flush of one database.
struct Round<'a> {
    scene: &'a AtOnce,
    database: u16,
    /// The replies to the flush, once it has ended.
    replies: Mutex<Option<Vec<Reply>>>,
    /// The keys that were acknowledged after a client had seen the effect.
    written: Mutex<Vec<String>>,
}

/// Flushes three databases, each in another way, beside a client that reads no reply.
pub(super) async fn play(scene: &AtOnce, is_long: bool) -> Result<(), String> {
    let rng = &mut scene.rng();
    let stalled = scene.connect(rng, OTHER).await;
    stalled.socket.stall();
    stalled.send(&lines("PING; INCR unread"));
    let last = if neighbours::are_chosen() { "FLUSHDB ASYNC" } else { "FLUSHALL" };
    let first = if is_long { "FLUSHDB" } else { any(rng, &["FLUSHDB", TRANSACTION]) };
    for (database, command) in [(1, first), (2, TRANSACTION), (3, last)] {
        let fillers = if is_long && database == 1 { LONG_KEYS } else { any(rng, &[0, 300]) };
        let round = Round::fill(scene, rng, database, fillers).await?;
        let wire = scene.connect(rng, database).await;
        match fillers {
            LONG_KEYS => round.run(wire, command, round.stand_by(scene.rng())).await,
            _ => round.run(wire, command, async { Ok(()) }).await,
        }?;
    }
    Ok(())
}

/// Kills or suspends the flushing node in the middle of its deletions, or delays these, for longer than its
/// hold lasts.
pub(super) async fn play_with_failure(scene: &AtOnce) -> Result<(), String> {
    let rng = &mut scene.rng();
    for (database, command) in [(1, "FLUSHDB"), (2, TRANSACTION)] {
        let round = Round::fill(scene, rng, database, FILLERS).await?;
        let wire = scene.connect(rng, database).await;
        let (node, other) = (wire.node, (wire.node + 1) % 3);
        let late = Fault::BreakLate(node, other, rng.random_range(4_000..7_000));
        let steps = match rng.random_range(0..4) {
            0 => [vec![Fault::Pause(node)], vec![Fault::Resume(node)]],
            1 => [vec![late], Vec::new()],
            _ => [vec![late, Fault::Kill(node)], vec![Fault::Restart(node)]],
        };
        let failure = async {
            while !round.is_committed() && round.replies.lock().is_none() {
                sleep(Duration::from_millis(2)).await;
            }
            dawdle(rng, if command == TRANSACTION { 400 } else { 40 }).await;
            // So that the fault meets deletions on their way.
            while !round.has_writes_in_flight(node) && round.replies.lock().is_none() {
                sleep(Duration::from_millis(1)).await;
            }
            for faults in steps {
                faults.iter().for_each(|fault| scene.site.world.lock().apply_fault(fault));
                sleep(Duration::from_millis(rng.random_range(7_000..9_000))).await;
            }
            Ok(())
        };
        let delay_link = |delay| {
            let world = scene.site.world.lock();
            world.network.delay_link(world.nodes[node].id, world.nodes[other].id, delay);
        };
        delay_link(Duration::from_millis(40));
        round.run(wire, command, failure).await?;
        delay_link(Duration::ZERO);
    }
    Ok(())
}

fn counters() -> String {
    (0..COUNTERS).map(|number| format!(" old{number}")).collect()
}

/// Returns the number of the counters that have kept their old values.
fn count_old(values: &Reply) -> usize {
    values.texts().iter().filter(|text| text.parse().is_ok_and(|value: i64| value >= OLD)).count()
}

impl<'a> Round<'a> {
    async fn fill(
        scene: &'a AtOnce,
        rng: &mut StdRng,
        database: u16,
        fillers: usize,
    ) -> Result<Self, String> {
        let fillers = (0..fillers).map(|number| format!("SET filler{number} 1"));
        let sets =
            Vec::from_iter(fillers.chain((0..COUNTERS).map(|number| format!("SET old{number} {OLD}"))));
        for sets in sets.chunks(100) {
            scene.insist(rng, database, &sets.join(";")).await?;
        }
        Ok(Self { scene, database, replies: Mutex::default(), written: Mutex::default() })
    }

    fn has_writes_in_flight(&self, node: usize) -> bool {
        let world = self.scene.site.world.lock();
        world.nodes[node].process.as_ref().is_some_and(|it| it.node.plane.in_flight().0 > 0)
    }

    fn is_committed(&self) -> bool {
        let state = self.scene.site.world.lock().log.state();
        state.documents.get(&DocumentName::DATABASES).is_some_and(|it| Numbering::read(it).flush.is_some())
    }

    async fn run(
        &self,
        mut wire: Wire,
        command: &str,
        beside: impl Future<Output = Result<(), String>>,
    ) -> Result<(), String> {
        let rng = &mut self.scene.rng();
        let flush = async {
            dawdle(rng, 300).await;
            let replies = wire.exchange(&lines(command)).await;
            self.scene.site.world.lock().note(&format!("{command} gets {replies:?}"));
            *self.replies.lock() = Some(replies);
            Ok(())
        };
        let observers = try_join_all((0..3).map(|_| self.observe(self.scene.rng())));
        try_join(try_join(flush, beside), observers).await?;
        self.check(rng, command).await
    }

    /// Returns whether the flush has reported that it has left keys.
    fn has_given_up(&self) -> bool {
        format!("{:?}", self.replies.lock()).contains("some keys were removed")
    }

    async fn observe(&self, mut rng: StdRng) -> Result<(), String> {
        let (scene, rng) = (self.scene, &mut rng);
        let mut wire = scene.connect(rng, self.database).await;
        loop {
            let has_ended = self.replies.lock().is_some();
            let look = match rng.random() {
                true => "GET generation".to_owned(),
                false => format!("INCR old{}", rng.random_range(0..COUNTERS)),
            };
            match scene.request(&mut wire, &look).await? {
                Some(Reply::Text(_) | Reply::Int(..OLD)) => break,
                _ if has_ended && look.starts_with("INCR") => return Ok(()),
                Some(_) => dawdle(rng, 10).await,
                None => {
                    sleep(PAUSE).await;
                    wire = scene.connect(rng, self.database).await;
                }
            }
        }
        for _ in 0..5 {
            // These are also the names of old keys, whose deletions may be late.
            let keys = [(); 8].map(|()| format!("filler{}", rng.random_range(0..FILLERS)));
            let sets = keys.each_ref().map(|key| format!("SET {key} 2")).join(";");
            if scene.request(&mut wire, &sets).await?.is_some() {
                self.written.lock().extend(keys);
            }
            let old = scene.request(&mut wire, &format!("MGET{}", counters())).await?;
            if let Some(old @ 1..) = old.as_ref().map(count_old) {
                while self.replies.lock().is_none() {
                    sleep(PAUSE).await;
                }
                demand(self.has_given_up(), || {
                    format!("a client has seen a flush, and then {old} old keys")
                })?;
            }
        }
        Ok(())
    }

    /// Slows the disks, and checks that the flush keeps no client of another database waiting for long.
    async fn stand_by(&self, mut rng: StdRng) -> Result<(), String> {
        let set_syncs = |time| self.scene.site.world.lock().nodes.iter().for_each(|it| it.speed.fix(time));
        let mut wire = self.scene.connect(&mut rng, OTHER).await;
        set_syncs(SLOW_SYNC);
        while self.replies.lock().is_none() {
            let began = Instant::now();
            self.scene.request(&mut wire, "GET other").await?;
            let took = began.elapsed();
            demand(took <= BYSTANDER_WAIT || !self.scene.is_calm(), || {
                format!("a client of another database waits {took:?} for a flush")
            })?;
            sleep(PAUSE).await;
        }
        set_syncs(SLOW_SYNC / 20);
        Ok(())
    }

    async fn check(&self, rng: &mut StdRng, command: &str) -> Result<(), String> {
        let (replies, written) =
            (self.replies.lock().clone().unwrap_or_default(), self.written.lock().clone());
        let is_done = replies.len() == lines(command).len() && !format!("{replies:?}").contains("Error");
        demand(is_done || !self.scene.is_calm(), || format!("{command} gets {replies:?} without a fault"))?;
        let read = format!("MGET generation {} {}", written.join(" "), counters());
        let Reply::List(values) = self.scene.insist(rng, self.database, &read).await? else {
            return Err("MGET returns no list".to_owned());
        };
        if let Some((key, _)) = written.iter().zip(&values[1..]).find(|(_, value)| **value == Reply::Nil) {
            return Err(format!("{command} has deleted {key}, which was written after a client had seen it"));
        }
        let (has_generation, old) = (values[0] != Reply::Nil, count_old(&Reply::List(values)));
        if self.has_given_up() || old == COUNTERS && !is_done && !has_generation && written.is_empty() {
            return Ok(());
        }
        demand(old == 0, || format!("{old} of {COUNTERS} old keys have outlived {command}"))?;
        demand(has_generation == (command == TRANSACTION), || format!("{command} has lost its own write"))?;
        let listed = self.scene.insist(rng, self.database, "KEYS filler*").await?;
        let mut left = listed.texts().join(" ");
        if !left.is_empty() {
            left = self.scene.insist(rng, self.database, &format!("MGET {left}")).await?.texts().concat();
        }
        demand(!left.contains('1'), || format!("old keys have outlived {command}: {listed:?}"))
    }
}
