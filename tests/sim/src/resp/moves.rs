//! A database changes its placement twice while clients use it, with faults between the steps of its mover.
//!
//! **No acknowledged write and no popped job is lost** (rule R28). Without faults no client gets an error,
//! and a pause keeps none of another database waiting. Versions only grow, and each SCAN finds all keys that
//! stay. The mover is that of `caskctl`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caskade_api::databases::Databases;
use caskade_base::documents::DocumentName;
use futures::future::{try_join, try_join_all, try_join3, try_join4};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::neighbours;
use super::reply::{Reply, lines};
use super::stage::{Stage, demand};
use super::tools::succeed;
use super::wire::{PATIENCE, PAUSE, Wire, any, dawdle};
use crate::world::World;

const DATABASE: u16 = 1;
const OTHER: u16 = 2;
/// The counters of the moving database. A client of another database writes the last one, past each pause.
const COUNTERS: [&str; 4] = ["a", "b", "c", "d"];
/// Number of the keys that never change.
const LASTING: usize = 24;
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
    let pairs: String = (0..LASTING).map(|number| format!(" s{number} 1")).collect();
    scene
        .stage
        .site
        .insist(rng, &lines(&format!("SELECT {OTHER}; INCR a; SELECT {DATABASE}; MSET{pairs}")))
        .await?;
    let mut new_rng = || StdRng::seed_from_u64(rng.random());
    let counts = try_join_all((0..COUNTERS.len()).map(|place| scene.count(place, new_rng())));
    let queue = try_join(scene.produce(new_rng()), scene.work(new_rng()));
    let others = try_join3(scene.fence(new_rng()), scene.scan(new_rng()), scene.delete(new_rng()));
    let moves = async {
        // Its job can return only when its receipt expires.
        let _stalled = if seed % 2 == 1 { Some(scene.stall(rng).await) } else { None };
        for is_together in [true, false] {
            scene.move_to(rng, is_together).await?;
        }
        scene.stage.site.stop();
        Ok(())
    };
    let (counts, ..) = try_join4(counts, queue, others, moves).await?;
    scene.check(rng, &counts).await?;
    Ok(scene.stage.site.next_number())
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

    /// Checks that the versions of a key only grow, and that no former one lets a write pass.
    async fn fence(&self, mut rng: StdRng) -> Result<(), String> {
        let mut seen: Vec<i64> = Vec::new();
        while !self.stage.site.is_stopped() {
            dawdle(&mut rng, 800).await;
            let last = seen.last().copied().unwrap_or(0);
            let text = any(&mut rng, &["DEL lock; CASK.CAS lock 0 x", "CASK.GETV lock"]);
            let (version, least) = match self.request(&mut rng, DATABASE, text).await? {
                Some(Reply::Int(version)) => (version, last + 1),
                Some(Reply::List(found)) if let [_, Reply::Int(version)] = found[..] => (version, last),
                _ => continue,
            };
            demand(version >= least, || format!("the version of a key falls from {last} to {version}"))?;
            seen.push(version);
            let former = any(&mut rng, &seen);
            let written = self.request(&mut rng, DATABASE, &format!("CASK.CAS lock {former} y")).await?;
            demand(former == version || !matches!(written, Some(Reply::Int(_))), || {
                format!("the former version {former} lets a write pass")
            })?;
        }
        Ok(())
    }

    async fn scan(&self, mut rng: StdRng) -> Result<(), String> {
        let mut cursor = "0".to_owned();
        let mut found = BTreeSet::new();
        while !self.stage.site.is_stopped() || cursor != "0" {
            dawdle(&mut rng, 1_000).await;
            let scan = format!("SCAN {cursor} MATCH s* COUNT 4");
            let Some(page) = self.request(&mut rng, DATABASE, &scan).await? else { continue };
            let mut texts = page.texts().into_iter().map(str::to_owned);
            cursor = texts.next().unwrap_or_default();
            found.extend(texts);
            if cursor == "0" {
                demand(found.len() == LASTING, || format!("a SCAN ends with only {found:?}"))?;
                found.clear();
            }
        }
        Ok(())
    }

    /// Checks that deleted keys stay deleted.
    async fn delete(&self, mut rng: StdRng) -> Result<(), String> {
        let mut check = format!("SELECT {DATABASE}; EXISTS none");
        while !self.stage.site.is_stopped() {
            let key = format!(" gone{}", self.stage.site.next_number());
            let set = self.request(&mut rng, DATABASE, &format!("SET{key} 1")).await?;
            dawdle(&mut rng, 1_500).await;
            if set.and(self.request(&mut rng, DATABASE, &format!("DEL{key}")).await?).is_some() {
                check += &key;
            }
        }
        let found = self.stage.site.insist(&mut rng, &lines(&check)).await?;
        demand(found == Reply::Int(0), || format!("{found:?} deleted keys have returned"))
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
        let sizes = site.insist(rng, &lines("INFO keyspace")).await?.texts().concat();
        demand(neighbours::other_databases(&sizes).count() == 3, || {
            format!("a spare database has keys: {sizes}")
        })
    }
}

/// The operator, who repeats the command until it succeeds.
impl Scene {
    async fn move_to(&self, rng: &mut StdRng, is_together: bool) -> Result<(), String> {
        let end = Instant::now() + MOVE_TIME;
        let mut former = None;
        while !self.run_mover(rng, is_together, former).await? {
            demand(Instant::now() < end, || "the move does not end".to_owned())?;
            former = self.numbering().0.moving().map(|moving| moving.pass);
            sleep(8 * PAUSE).await;
        }
        let (databases, _) = self.numbering();
        let is_placed =
            databases.moving().is_none() && databases.together().eq(is_together.then_some(DATABASE));
        demand(is_placed, || format!("the mover reports success, and leaves {databases:?}"))
    }

    /// Returns the committed databases, and whether clients are paused without a hold.
    fn numbering(&self) -> (Databases, bool) {
        let state = self.stage.site.world.lock().log.state();
        let text = state.documents.get(&DocumentName::DATABASES).map_or(&[][..], |document| &document.text);
        let json: serde_json::Value = serde_json::from_slice(text).unwrap_or_default();
        let databases = serde_json::from_value(json["databases"].clone()).unwrap_or_default();
        (databases, json["is_paused"] == true && json["is_held"] == false)
    }

    /// Runs one process, with faults at its steps. Returns whether it has succeeded. `former`: an old pass.
    async fn run_mover(
        &self,
        rng: &mut StdRng,
        is_together: bool,
        former: Option<u16>,
    ) -> Result<bool, String> {
        let site = &self.stage.site;
        let mut mover = std::pin::pin!(site.run_mover(any(rng, &self.stage.nodes), DATABASE, is_together));
        let mut last = self.numbering();
        loop {
            // The mover runs only here, so any other wait suspends it.
            if let Ok(moved) = timeout(PAUSE / 10, &mut mover).await {
                return moved.map(|()| true).or_else(|why| if self.is_calm { Err(why) } else { Ok(false) });
            }
            let now = self.numbering();
            if now == last {
                continue;
            }
            if let Some(moving) = now.0.moving().filter(|_| now.1 && self.is_calm) {
                self.stand_by(rng).await?;
                for stranger in former.into_iter().chain([moving.spare]) {
                    let write =
                        async { succeed(&mut self.in_database(rng, stranger).await?, "SET e 1").await };
                    demand(write.await.is_none(), || format!("database {stranger} takes a foreign write"))?;
                }
            }
            last = now;
            let (count, due) = *self.faults.lock();
            if count == FAULTS || Instant::now() < due || rng.random_ratio(2, 3) {
                continue;
            }
            let length = Duration::from_millis(rng.random_range(200..6_000));
            *self.faults.lock() = (count + 1, Instant::now() + length + Duration::from_secs(5));
            match rng.random_range(0..if self.is_calm { 2 } else { 6 }) {
                0 => return Ok(false),
                1 => sleep(length).await,
                _ => site.disturb(rng, length),
            }
        }
    }
}
