//! The real `export --follow` keeps a second cluster equal to the first, while nodes of both fail, its
//! process is killed, a stranger writes to the target, and a database of the source moves.
//!
//! **After `--finish` the target equals the source.** With `--accept-loss` it has one moment of the source,
//! so each job is in exactly one list. While a client writes, `--finish` does not succeed.

use std::sync::Arc;
use std::time::Duration;

use caskade_transfer::args::StandbyArgs;
use caskade_transfer::client::Addr;
use caskade_transfer::exit::Exit;
use caskade_transfer::export::follow::follow;
use caskade_transfer::output::Output;
use futures::future::join3;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::neighbours;
use super::reply::{Reply, lines};
use super::stage::demand;
use super::tools::succeed;
use super::wire::{PAUSE, Site, TRIES, any, dawdle};
use crate::world::World;

const DATABASE: u16 = 1;
const READ_ALL: &str = "GET jobs; LRANGE queue 0 -1; LRANGE done 0 -1; MGET k0 k1 k2 k3 k4 last stranger; \
                        PEXPIRETIME k0; ZRANGE scores 0 -1 WITHSCORES; DBSIZE";
/// Time after which no write of a client is still on its way.
const SETTLED: Duration = Duration::from_secs(8);

struct Scene {
    source: Site,
    target: Site,
    directory: TempDir,
    is_calm: bool,
}

/// Plays the scene of a seed, and returns the number of its requests.
///
/// # Errors
/// The violation.
pub(crate) async fn play(
    worlds: &[Arc<Mutex<World>>; 2],
    seed: u64,
    rng: &mut StdRng,
) -> Result<u64, String> {
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let scene = Scene {
        source: Site::new(&worlds[0], Vec::new()),
        target: Site::new(&worlds[1], Vec::new()),
        directory: directory.map_err(|error| error.to_string())?,
        is_calm: seed.is_multiple_of(3),
    };
    let accepts_loss = seed % 5 == 4;
    let mut new_rng = || StdRng::seed_from_u64(rng.random());
    let following = scene.keep_following(new_rng());
    let writing = scene.write(new_rng());
    let script = async {
        scene.await_first_push(rng).await?;
        let moving = async {
            if seed % 4 < 2 {
                drop(scene.source.run_mover(0, DATABASE, true).await);
            }
        };
        join3(writing, moving, scene.disturb(rng)).await.2?;
        if !accepts_loss {
            sleep(if scene.is_calm { Duration::ZERO } else { SETTLED }).await;
            scene.source.insist(rng, &lines(&format!("SELECT {DATABASE}; SET last 2"))).await?;
        }
        scene.finish(rng, accepts_loss).await
    };
    tokio::select! {
        biased;
        played = script => played?,
        Err(why) = following => return Err(why),
    }
    scene.check(rng, accepts_loss).await?;
    Ok(scene.source.next_number())
}

impl Scene {
    /// Runs one process of `caskctl`.
    async fn export(&self, node: usize, finish: bool, accept_loss: bool) -> Result<Exit, String> {
        let args = StandbyArgs { every_ms: 2_000, finish, accept_loss, ..StandbyArgs::default() };
        let servers = (self.source.target(node), Addr::of(self.target.target(0)).await);
        let ended =
            Box::pin(follow(self.directory.path(), servers, None, &args, &mut Output::unseen())).await;
        let ended = ended.map_err(|error| format!("{error:#}"));
        self.source.world.lock().note(&format!("the export ends (finish: {finish}): {ended:?}"));
        ended
    }

    /// Starts the follower again whenever it is killed or fails, until the clients have stopped.
    async fn keep_following(&self, mut rng: StdRng) -> Result<!, String> {
        while !self.source.is_stopped() {
            let life =
                Duration::from_millis(if self.is_calm { 1 << 30 } else { rng.random_range(1_000..25_000) });
            match timeout(life, self.export(rng.random_range(0..3), false, false)).await {
                Ok(Err(why)) if self.is_calm => {
                    return Err(format!("the follower ends without a fault: {why}"));
                }
                _ => sleep(PAUSE).await,
            }
        }
        std::future::pending().await
    }

    async fn await_first_push(&self, rng: &mut StdRng) -> Result<(), String> {
        self.source.insist(rng, &lines(&format!("SELECT {DATABASE}; MSET jobs 0 last 1"))).await?;
        for _ in 0..TRIES {
            sleep(4 * PAUSE).await;
            if self.target.insist(rng, &lines(&format!("SELECT {DATABASE}; EXISTS last"))).await?
                == Reply::Int(1)
            {
                return Ok(());
            }
        }
        Err("the target gets no key".to_owned())
    }

    async fn write(&self, mut rng: StdRng) {
        while !self.source.is_stopped() {
            let number = self.source.next_number();
            let key = rng.random_range(0..5);
            let text = match rng.random_range(0..7) {
                0 | 1 => format!("MULTI; INCR jobs; RPUSH queue job{number:020}; EXEC"),
                2 => "LMOVE queue done LEFT RIGHT".to_owned(),
                3 => format!("SET k{key} {number} {}", any(&mut rng, &["", "EX 9000"])),
                4 => format!("DEL k{key}"),
                5 => format!("ZADD scores {key} member{:020}", number % 40),
                _ => format!("SET brief{key} 1 PX 700; DEL brief{key}"),
            };
            succeed(&mut self.source.connect(&mut rng).await, &format!("SELECT {DATABASE}; {text}")).await;
            dawdle(&mut rng, 200).await;
        }
    }

    fn fault(&self, rng: &mut StdRng) -> Duration {
        let length = Duration::from_millis(rng.random_range(200..5_000));
        if !self.is_calm {
            any(rng, &[&self.source, &self.target]).disturb(rng, length);
        }
        length
    }

    /// Causes faults, and then stops the clients.
    async fn disturb(&self, rng: &mut StdRng) -> Result<(), String> {
        for _ in 0..2 {
            dawdle(rng, 2_000).await;
            let damage = any(rng, &["SET stranger 1", "DEL last", "LPOP done", "PING"]);
            succeed(&mut self.target.connect(rng).await, &format!("SELECT {DATABASE}; {damage}")).await;
            sleep(self.fault(rng) + 2 * PAUSE).await;
        }
        let writing = async {
            let mut wire = self.source.connect(rng).await;
            while succeed(&mut wire, "INCR busy").await.is_some() {
                sleep(PAUSE / 10).await;
            }
        };
        let early = tokio::select! {
            biased;
            ended = self.export(0, true, false), if self.is_calm => ended,
            () = writing, if self.is_calm => Err("a write fails".to_owned()),
            else => Ok(Exit::No),
        };
        self.source.stop();
        neighbours::stop(&self.source.world).await;
        demand(early == Ok(Exit::No), || format!("beside a writer, --finish ends with {early:?}"))
    }

    async fn finish(&self, rng: &mut StdRng, accepts_loss: bool) -> Result<(), String> {
        self.fault(rng);
        let mut ended = Ok(Exit::No);
        for _ in 0..if self.is_calm { 1 } else { TRIES } {
            ended = self.export(rng.random_range(0..3), true, accepts_loss).await;
            if ended == Ok(Exit::Done) {
                return Ok(());
            }
            sleep(4 * PAUSE).await;
        }
        Err(format!("--finish ends with {ended:?}"))
    }

    async fn check(&self, rng: &mut StdRng, accepts_loss: bool) -> Result<(), String> {
        self.target.stop();
        let read = lines(&format!("SELECT {DATABASE}; MULTI; {READ_ALL}; EXEC"));
        let found = self.target.insist(rng, &read).await?;
        let texts = found.texts();
        let jobs = texts.iter().filter(|text| text.starts_with("job")).count();
        demand(texts.first() == Some(&&*jobs.to_string()), || {
            format!("the target has no moment: {found:?}")
        })?;
        let sizes = self.target.insist(rng, &lines("INFO keyspace")).await?.texts().concat();
        let has_spare = neighbours::other_databases(&sizes).any(|name| !matches!(name, "db0" | "db1"));
        demand(!has_spare, || format!("the target has a spare database: {sizes}"))?;
        let wanted = self.source.insist(rng, &read).await?;
        demand(accepts_loss || found == wanted, || {
            format!("the target has {found:?}, and the source {wanted:?}")
        })
    }
}
