//! A database changes its placement twice while clients use it, with faults between the steps of its mover.
//!
//! **No acknowledged write and no popped job is lost** (rule R28). Without faults no client gets an error,
//! and a pause keeps none of another database waiting. The mover is a model of `caskctl`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_engine::slots::all_partitions;
use caskade_node::api::databases::Databases;
use futures::future::{try_join, try_join_all, try_join3};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::reply::{Reply, lines};
use super::stage::{Stage, demand};
use super::wire::{PATIENCE, PAUSE, Wire, any, dawdle};
use crate::faults::Fault;
use crate::world::World;

const DATABASE: u16 = 1;
const OTHER: u16 = 2;
const SPARE: u16 = 9;
/// The counters of the moving database. A client of another database writes the last one, past each pause.
const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];
const READ_ALL: &str = "MGET a b c d; LRANGE queue 0 -1";
/// Longest wait of a client of another database during a pause.
const BYSTANDER_WAIT: Duration = Duration::from_millis(500);
/// Time within which a move must end.
const MOVE_TIME: Duration = Duration::from_secs(240);
/// Time within which the job of a worker that reads nothing returns.
const RETURN_TIME: Duration = Duration::from_secs(30);
/// Number of the faults of a seed, at most.
const FAULTS: usize = 3;

struct Scene {
    stage: Stage,
    is_calm: bool,
    /// The number of the faults so far, and the time from which on the next one may follow.
    faults: Mutex<(usize, Instant)>,
    /// The jobs that were acknowledged, and those that workers have received.
    jobs: Mutex<[BTreeSet<String>; 2]>,
}

/// Plays the scene of a seed, and returns the number of its requests.
///
/// # Errors
/// A client has seen a violation.
pub(crate) async fn play(world: &Arc<Mutex<World>>, seed: u64, rng: &mut StdRng) -> Result<u64, String> {
    let scene = Scene {
        stage: Stage::new(world, rng).await?,
        is_calm: seed.is_multiple_of(3),
        faults: Mutex::new((0, Instant::now())),
        jobs: Mutex::default(),
    };
    let mut new_rng = || StdRng::seed_from_u64(rng.random());
    let counts = try_join_all((0..COUNTERS.len()).map(|place| scene.count(place, new_rng())));
    let queue = try_join(scene.produce(new_rng()), scene.work(new_rng()));
    let moves = async {
        // Its job can return only when its receipt expires.
        let _stalled = if seed % 2 == 1 { Some(scene.stall(rng).await) } else { None };
        for is_together in [true, false] {
            scene.move_to(rng, is_together).await?;
        }
        scene.stage.site.stop();
        Ok(())
    };
    let (counts, ..) = try_join3(counts, queue, moves).await?;
    scene.check(rng, &counts).await?;
    Ok(scene.stage.site.next_number())
}

/// Returns the replies to commands, if all have arrived and none is an error.
async fn succeed(wire: &mut Wire, text: &str) -> Option<Vec<Reply>> {
    let commands = lines(text);
    let replies = wire.exchange(&commands).await;
    tracing::info!("moves: {text:.120} -> {replies:?}");
    (replies.len() == commands.len() && replies.iter().all(|it| it.code().is_none())).then_some(replies)
}

/// The clients.
impl Scene {
    async fn in_database(&self, rng: &mut StdRng, number: u16) -> Option<Wire> {
        let mut wire = self.stage.site.connect(rng).await;
        succeed(&mut wire, &format!("SELECT {number}")).await.map(|_| wire)
    }

    /// Sends commands through any node, and returns the last reply. Only a fault may keep it away.
    async fn request(&self, rng: &mut StdRng, number: u16, text: &str) -> Result<Option<Reply>, String> {
        self.stage.site.next_number();
        let replies = async { succeed(&mut self.in_database(rng, number).await?, text).await }.await;
        demand(replies.is_some() || !self.is_calm, || format!("{text} fails without a fault"))?;
        Ok(replies.and_then(|mut replies| replies.pop()))
    }

    /// Raises a counter until the moves have ended. Returns its last acknowledged value.
    async fn count(&self, place: usize, mut rng: StdRng) -> Result<i64, String> {
        let key = COUNTERS[place];
        let (number, text, pause_ms) = match place + 1 < COUNTERS.len() {
            true => (DATABASE, format!("INCR {key}"), 400),
            false => (OTHER, format!("MULTI; SELECT {DATABASE}; INCR {key}; EXEC"), 2_500),
        };
        let mut last = 0;
        while !self.stage.site.is_stopped() {
            let reply = match self.request(&mut rng, number, &text).await? {
                Some(Reply::List(mut parts)) => parts.pop(),
                reply => reply,
            };
            if let Some(Reply::Int(value)) = reply {
                demand(value == last + 1 || value > last && !self.is_calm, || {
                    format!("counter {key} goes from {last} to {value}")
                })?;
                last = value;
            }
            dawdle(&mut rng, pause_ms).await;
        }
        Ok(last)
    }

    /// Checks that a pause keeps no client of another database waiting.
    async fn stand_by(&self, rng: &mut StdRng) -> Result<(), String> {
        let mut wire = self.stage.site.connect_steadily(any(rng, &self.stage.nodes))?;
        self.stage.promptly(&mut wire, &lines(&format!("SELECT {OTHER}; INCR a")), BYSTANDER_WAIT).await
    }

    async fn push(&self, rng: &mut StdRng) -> Result<(), String> {
        let job = format!("job{}", self.stage.site.next_number());
        if self.request(rng, DATABASE, &format!("RPUSH queue {job}")).await?.is_some() {
            self.jobs.lock()[0].insert(job);
        }
        Ok(())
    }

    async fn produce(&self, mut rng: StdRng) -> Result<(), String> {
        while !self.stage.site.is_stopped() {
            self.push(&mut rng).await?;
            dawdle(&mut rng, 600).await;
        }
        Ok(())
    }

    /// Pops jobs, and sometimes leaves before the reply.
    async fn work(&self, mut rng: StdRng) -> Result<(), String> {
        while !self.stage.site.is_stopped() {
            dawdle(&mut rng, 400).await;
            let Some(mut wire) = self.in_database(&mut rng, DATABASE).await else { continue };
            wire.send(&lines("BLPOP queue 2"));
            let patience = any(&mut rng, &[PATIENCE, PATIENCE, Duration::from_millis(300)]);
            let Some(reply) = wire.read_within(patience).await else { continue };
            demand(reply.code().is_none() || !self.is_calm, || format!("BLPOP gets {reply:?}"))?;
            self.jobs.lock()[1].extend(reply.texts().into_iter().map(str::to_owned));
        }
        Ok(())
    }

    /// Returns the connection of a worker that waits for a job, and to which its node cannot write.
    async fn stall(&self, rng: &mut StdRng) -> Option<Wire> {
        let wire = self.in_database(rng, DATABASE).await?;
        wire.socket.stall();
        wire.send(&lines("BLPOP queue 0"));
        sleep(8 * PAUSE).await;
        Some(wire)
    }

    /// Checks that the counters have their last values, and that each job has arrived or still waits.
    async fn check(&self, rng: &mut StdRng, counts: &[i64]) -> Result<(), String> {
        let site = &self.stage.site;
        let end = Instant::now() + RETURN_TIME;
        loop {
            let queue = site.insist(rng, &lines(&format!("SELECT {DATABASE}; LRANGE queue 0 -1"))).await?;
            let [acknowledged, received] = self.jobs.lock().clone();
            let is_lost = |job: &&String| !queue.texts().contains(&job.as_str());
            let Some(lost) = acknowledged.difference(&received).find(is_lost) else { break };
            demand(Instant::now() < end, || format!("{lost} is lost"))?;
            sleep(4 * PAUSE).await;
        }
        for (key, last) in COUNTERS.iter().zip(counts) {
            let value = site.insist(rng, &lines(&format!("SELECT {DATABASE}; INCRBY {key} 0"))).await?;
            demand(value.fits(&Reply::Between(*last, i64::MAX), false), || {
                format!("counter {key} was {last}, and is {value:?}")
            })?;
        }
        let left = site.insist(rng, &lines(&format!("SELECT {SPARE}; DBSIZE"))).await?;
        demand(left == Reply::Int(0), || format!("the spare database has {left:?} keys"))
    }
}

/// The mover. Each of its attempts is a new process, which takes the move over.
impl Scene {
    async fn move_to(&self, rng: &mut StdRng, is_together: bool) -> Result<(), String> {
        let end = Instant::now() + MOVE_TIME;
        let mut former = None;
        loop {
            demand(Instant::now() < end, || "the move does not end".to_owned())?;
            sleep(8 * PAUSE).await;
            let Some(databases) = self.databases(rng).await else { continue };
            if databases.moving().is_none() && databases.is_together(DATABASE) == is_together {
                return demand(!databases.is_together(SPARE), || "the spare database stays together".into());
            }
            let Some(Reply::Int(pass)) = self.step(rng, &format!("MOVE {DATABASE} {SPARE}")).await else {
                continue;
            };
            let pass = pass as u16;
            for stranger in [Some(SPARE), former.replace(pass)].into_iter().flatten() {
                let write = async { succeed(&mut self.in_database(rng, stranger).await?, "SET e 1").await };
                demand(write.await.is_none(), || format!("database {stranger} takes a foreign write"))?;
            }
            let has_switched = self.databases(rng).await.map(|it| it.is_together(DATABASE) == is_together);
            if has_switched == Some(false) {
                self.compare(rng, pass).await;
                if self.step(rng, &format!("PAUSE {pass}")).await.is_none() {
                    continue;
                }
                if self.is_calm {
                    self.stand_by(rng).await?;
                }
            }
            if has_switched == Some(true) || self.switch(rng, pass).await.is_some() {
                self.end(rng, pass).await;
            }
        }
    }

    async fn databases(&self, rng: &mut StdRng) -> Option<Databases> {
        let mut wire = self.stage.site.connect(rng).await;
        // This read waits until the node has the newest numbering.
        let reply = succeed(&mut wire, "EXISTS a; CASK.DATABASES").await?.pop()?;
        serde_json::from_str(reply.texts().first()?).ok()
    }

    async fn switch(&self, rng: &mut StdRng, pass: u16) -> Option<()> {
        for _ in 0..4 {
            // Before the comparison, so that the nodes check all changes since then.
            let versions = self.versions();
            if self.compare(rng, pass).await?
                && self.step(rng, &format!("SWITCH {pass} {versions}")).await.is_some()
            {
                return Some(());
            }
        }
        None
    }

    async fn end(&self, rng: &mut StdRng, pass: u16) -> Option<()> {
        self.disturb(rng).await;
        succeed(&mut self.in_database(rng, pass).await?, "DEL a b c d queue").await?;
        self.step(rng, &format!("END {pass}")).await.map(drop)
    }

    async fn step(&self, rng: &mut StdRng, words: &str) -> Option<Reply> {
        self.disturb(rng).await;
        let mut wire = self.stage.site.connect(rng).await;
        wire.socket.steady();
        succeed(&mut wire, &format!("CASK.DATABASES {words}")).await?.pop()
    }

    /// Returns whether the spare database has the keys of the moving one. If not, writes them.
    async fn compare(&self, rng: &mut StdRng, pass: u16) -> Option<bool> {
        let mut wire = self.stage.site.connect(rng).await;
        wire.socket.steady();
        let read = succeed(&mut wire, &format!("MULTI; SELECT {DATABASE}; {READ_ALL}; EXEC")).await?.pop()?;
        let Reply::List(read) = read else { return None };
        let [_, Reply::List(values), queue] = &read[..] else { return None };
        succeed(&mut wire, &format!("SELECT {pass}")).await?;
        if succeed(&mut wire, READ_ALL).await? == read[1..] {
            return Some(true);
        }
        let mut writes = vec!["DEL queue".to_owned()];
        for (key, value) in COUNTERS.iter().zip(values) {
            writes.extend(value.texts().first().map(|value| format!("SET {key} {value}")));
        }
        writes
            .extend((!queue.texts().is_empty()).then(|| format!("RPUSH queue {}", queue.texts().join(" "))));
        succeed(&mut wire, &writes.join(";")).await.map(|_| false)
    }

    /// Returns the newest version of each partition, as `CASK.CHANGES` has it at the primary.
    fn versions(&self) -> String {
        let world = self.stage.site.world.lock();
        let state = world.log.state();
        let newest = |partition| {
            let primary = world.nodes.iter().find(|node| Some(node.id) == state.primary(partition))?;
            Some(primary.process.as_ref()?.node.plane.walker().newest_version(partition))
        };
        Vec::from_iter(all_partitions().map(|partition| newest(partition).unwrap_or(0).to_string())).join(",")
    }

    /// Lets the mover sleep for longer than a pause, or begins a fault that ends by itself, or does nothing.
    async fn disturb(&self, rng: &mut StdRng) {
        let (count, due) = *self.faults.lock();
        if count == FAULTS || Instant::now() < due || rng.random_ratio(3, 4) {
            return;
        }
        let length = Duration::from_millis(rng.random_range(200..6_000));
        *self.faults.lock() = (count + 1, Instant::now() + length + Duration::from_secs(5));
        if self.is_calm || rng.random_ratio(1, 5) {
            return sleep(length).await;
        }
        let node = any(rng, &self.stage.nodes);
        let others = self.stage.nodes.into_iter().filter(|other| *other != node);
        let links = Vec::from_iter(others.flat_map(|other| [(node, other), (other, node)]));
        let (begin, end): (Vec<Fault>, Vec<Fault>) = match rng.random_range(0..4) {
            0 => (vec![Fault::Kill(node)], vec![Fault::Restart(node)]),
            1 => (vec![Fault::Pause(node)], vec![Fault::Resume(node)]),
            2 => (vec![Fault::LateLog(node, 1_000)], vec![Fault::LateLog(node, 0)]),
            _ => links.into_iter().map(|(from, to)| (Fault::Block(from, to), Fault::Open(from, to))).unzip(),
        };
        let world = Arc::clone(&self.stage.site.world);
        // So that the fault also falls into the next step.
        let delay = Duration::from_millis(rng.random_range(0..400));
        tokio::spawn(async move {
            for (wait, faults) in [(delay, begin), (length, end)] {
                sleep(wait).await;
                faults.iter().for_each(|fault| world.lock().apply_fault(fault));
            }
        });
    }
}
