//! A random database of a server moves in and back, beside another application, while each target is
//! flushed, written and restarted. No key of the other application changes, and each exit code 0 has an equal
//! target.
//!
//! `CASKADE_MOVE_SEED` is the first seed, and `CASKADE_MOVE_CASES` their number.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::size;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::super::collections::{REDIS_6, REDIS_8};
use super::super::contents::Contents;
use super::super::follower::{Follower, PROMPT};
use super::super::{Folder, Redis, Server, with_node};
use super::{LATE_MS, part, restart};

const PROGRAMS: [&str; 4] = [REDIS_6, "redis-server", REDIS_8, "valkey-server"];
/// The databases that are used, on each side.
const DATABASES: u16 = 4;
/// Steps of each direction.
const STEPS: usize = 25;

struct Model<'a> {
    random: StdRng,
    node: &'a mut Server,
    redis: Redis,
    program: &'static str,
    flags: String,
    /// The number of the moved database in Redis, and in the cluster.
    numbers: (u16, u16),
    /// The keys of the other application in Redis, as its last write has left them.
    foreign: Contents,
}

/// Sends a random write, which may be refused. All databases have the same names.
async fn write(random: &mut StdRng, server: &mut Server, database: u16) -> Result<()> {
    let key = random.random_range(0..2);
    let number = random.random_range(0..5);
    let commands = [
        format!("SET text{key} {number}"),
        format!("SET text{key} {number} PXAT {}", LATE_MS + number * 10_000_000),
        format!("SETRANGE long{key} {} x", 40_000 * number),
        format!("RPUSH list{key} {number} {}", "x".repeat(30_000)),
        format!("LPOP list{key}"),
        format!("HSET hash{key} {number} {}", random.random::<u8>()),
        format!("SADD set{key} {number}"),
        format!("ZINCRBY ranks{key} 1 {number}"),
        format!("XADD stream{key} * job {number}"),
        format!("PERSIST text{key}"),
        format!("RENAME list{key} set{key}"),
        format!("DEL text{key} hash{key}"),
    ];
    server.run(&format!("SELECT {database}")).await?;
    if let Err(error) = server.run(commands.choose(random).context("no command")?).await {
        let error = format!("{error:#}");
        ensure!(error.contains("WRONGTYPE") || error.contains("no such key"), error);
    }
    Ok(())
}

impl Model<'_> {
    fn other_than(&mut self, database: u16) -> u16 {
        (database + self.random.random_range(1..DATABASES)) % DATABASES
    }

    async fn foreign_keys(&self) -> Result<Contents> {
        self.redis.server.contents_beside(self.numbers.0).await
    }

    async fn check_foreign(&self) -> Result<()> {
        ensure!(self.foreign_keys().await? == self.foreign, "a key of the other application has changed");
        Ok(())
    }

    /// Lets the other application write, or flush one of its databases.
    async fn write_foreign(&mut self) -> Result<()> {
        self.check_foreign().await?;
        let database = self.other_than(self.numbers.0);
        match self.random.random_range(0..8) {
            0 => self.redis.server.run(&format!("SELECT {database}; FLUSHDB")).await?,
            _ => write(&mut self.random, &mut self.redis.server, database).await?,
        }
        self.foreign = self.foreign_keys().await?;
        Ok(())
    }

    async fn pause(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(0..150))).await;
    }

    /// Checks that Redis has the other application's keys, and those of a state of the cluster.
    async fn check(&self, state: &Contents) -> Result<()> {
        let mut expected = part(state, self.numbers.1, self.numbers.0);
        expected.extend(self.foreign.clone());
        self.redis.server.equals(&expected, "--finish").await
    }

    async fn move_in(&mut self) -> Result<()> {
        let (old, new) = self.numbers;
        let command = format!("import {} --database {old} --db {new}", self.redis.url);
        let mut follower = Follower::following(&self.node.addr, &command).await?;
        for _ in 0..STEPS {
            match self.random.random_range(0..10) {
                0..=3 => write(&mut self.random, &mut self.redis.server, old).await?,
                4 | 5 => self.write_foreign().await?,
                6 | 7 => write(&mut self.random, self.node, new).await?,
                8 => self.node.run(&format!("SELECT {new}; FLUSHDB")).await?,
                _ => self.pause().await,
            }
        }
        follower.finish("").await?;
        self.check(&self.node.contents().await?).await
    }

    async fn move_back(&mut self) -> Result<()> {
        let (old, new) = self.numbers;
        let command =
            format!("export --to {}/{old} --db {new} --every 50ms --replace --delete", self.redis.url);
        let mut follower = Follower::following(&self.node.addr, &command).await?;
        let mut states = vec![self.node.contents().await?];
        for _ in 0..2 * STEPS {
            match self.random.random_range(0..24) {
                step @ 0..=7 => {
                    let other = self.other_than(new);
                    match step {
                        0 => self.node.run(&format!("SWAPDB {new} {other}")).await?,
                        1 => write(&mut self.random, self.node, other).await?,
                        _ => write(&mut self.random, self.node, new).await?,
                    }
                    states.push(self.node.contents().await?);
                }
                8..=10 => self.write_foreign().await?,
                11..=14 => write(&mut self.random, &mut self.redis.server, old).await?,
                15 => self.redis.server.run(&format!("SELECT {old}; FLUSHDB")).await?,
                16 => self.restart(&mut follower).await?,
                17 => follower.kill9(),
                18 => follower.start().await?,
                _ => self.pause().await,
            }
        }
        if self.random.random() {
            follower.finish("").await?;
            states.drain(..states.len() - 1);
        } else {
            follower.finish("--accept-loss").await?;
        }
        for state in &states[..states.len() - 1] {
            if self.check(state).await.is_ok() {
                return Ok(());
            }
        }
        self.check(states.last().context("no state")?).await
    }

    /// Restarts Redis with all its keys and users, or without those of the move.
    async fn restart(&mut self, follower: &mut Follower) -> Result<()> {
        let keeps_all = self.random.random();
        if keeps_all {
            self.redis.server.run("ACL SAVE; SAVE").await?;
        } else {
            follower.kill9();
            let old = self.numbers.0;
            let forget = format!("ACL DELUSER caskade-standby-{old}; ACL SAVE; SELECT {old}; FLUSHDB; SAVE");
            self.redis.server.run(&forget).await?;
        }
        restart(&mut self.redis, self.program, &self.flags).await?;
        if keeps_all { Ok(()) } else { follower.start().await }
    }
}

async fn run_case(node: &mut Server, seed: u64) -> Result<()> {
    let folder = Folder::new()?;
    let mut random = StdRng::seed_from_u64(seed);
    let program = PROGRAMS[seed as usize % PROGRAMS.len()];
    let flags = format!("{PROMPT} --dir {} --aclfile {}", folder.path(""), folder.file("users.acl", "")?);
    let mut redis = Redis::start_as(program, &flags).await?;
    node.run("FLUSHALL").await?;
    for database in (0..DATABASES).cycle().take(40) {
        write(&mut random, &mut redis.server, database).await?;
    }
    let numbers = (random.random_range(0..DATABASES), random.random_range(0..DATABASES));
    // No write removes this key, so neither command finds its source empty.
    redis.server.run(&format!("SELECT {}; SET moved 1", numbers.0)).await?;
    let mut model = Model { random, node, redis, program, flags, numbers, foreign: Contents::new() };
    model.foreign = model.foreign_keys().await?;
    model.move_in().await.context("moving in")?;
    model.move_back().await.context("moving back")
}

#[test]
fn random_database_moves_in_and_back_beside_another_application() {
    let first: u64 = size("CASKADE_MOVE_SEED", 0);
    let seeds = Vec::from_iter(first..first + size("CASKADE_MOVE_CASES", 4));
    for seeds in seeds.chunks(PROGRAMS.len()) {
        with_node(async |node, _| {
            for seed in seeds {
                run_case(node, *seed).await.with_context(|| format!("CASKADE_MOVE_SEED={seed}"))?;
            }
            Ok(())
        });
    }
}
