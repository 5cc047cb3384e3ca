//! `caskctl export --follow` sends only the changed elements of large keys, and writes into Redis 6.2.

mod changes;

use anyhow::{Context as _, Result, ensure};
use caskade_tests::conformance::pair::CONNECTIONS;
use caskade_tests::conformance::themed::Themes;
use caskade_tests::conformance::wire::{Wire, encoded};
use caskade_tests::tools::Tool;
use caskade_tests::{Builder, eventually, run_for, size};
use redis::cmd;
use rustix::process::Signal;

use self::changes::Changes;
use super::collections::{REDIS_6, REDIS_8, fill};
use super::follower::Follower;
use super::following::LIBRARY;
use super::{LIMIT, Redis, Server, with_built, with_node};

/// Streams whose pending entries are gone, at the start, in the middle, at the end and above the last id. One
/// has ids that are years apart.
const GAPS: &str = "XADD gaps 1-1 f v; XADD gaps 2-1 f v; XADD gaps 3-1 f v; XADD gaps 4-1 f v; \
    XGROUP CREATE gaps g 0; XREADGROUP GROUP g ann STREAMS gaps >; COPY gaps gone; XTRIM gone MAXLEN 0; \
    COPY gone back; XSETID back 1-0; XTRIM gaps MINID 2; XDEL gaps 3-1 4-1; PEXPIREAT gaps 4102444000000; \
    XADD far 1-1 f v; XADD far 1798729297231-0 f v; XADD far 1798729297231-1 f v; XGROUP CREATE far g 0; \
    XREADGROUP GROUP g ann STREAMS far >; XTRIM far MAXLEN 1; \
    SET session v PXAT 4102444000000";

/// A Redis server that follows a node.
struct Standby {
    redis: Redis,
    follower: Follower,
}

impl Standby {
    async fn of(node: &Server, program: &str) -> Result<Self> {
        let redis = Redis::start_as(program, "").await?;
        let follower =
            Follower::following(&node.addr, &format!("export --to {} --every 100ms", redis.url)).await?;
        Ok(Self { redis, follower })
    }

    /// Waits until the server has a write that follows all earlier ones.
    async fn catch_up(&mut self, node: &mut Server) -> Result<()> {
        let mark: u64 = node.ask("INCR ~mark").await?;
        let server = &mut self.redis.server;
        self.follower
            .achieves(async || {
                ensure!(server.ask::<Option<u64>>("GET ~mark").await? == Some(mark));
                Ok(())
            })
            .await
    }

    async fn levels(&mut self, node: &mut Server) -> Result<()> {
        self.catch_up(node).await?;
        self.follower.levels(&self.redis.server, node).await
    }

    /// Returns the figure of the server's INFO that follows a text; 0 if it has none.
    async fn figure(&mut self, before: &str) -> Result<u64> {
        let info: String = self.redis.server.ask("INFO all").await?;
        let Some((_, rest)) = info.split_once(before) else { return Ok(0) };
        Ok(rest.split(|char: char| !char.is_ascii_digit()).next().unwrap_or_default().parse()?)
    }

    /// Returns the number of the collections that were written whole.
    async fn whole_writes(&mut self) -> Result<u64> {
        self.figure("cmdstat_del:calls=").await
    }
}

fn with_small_pages(test: impl AsyncFnOnce(&mut Server) -> Result<()>) {
    with_built(Builder::new(1).arg("--page-bytes", "64"), async |node, _| test(node).await);
}

#[test]
fn redis_6_takes_every_type_by_commands_and_as_a_standby() {
    with_node(async |node, folder| {
        fill(node).await?;
        node.run(GAPS).await?;
        let Redis { server, url, .. } = &Redis::start_as(REDIS_6, "").await?;
        let shell = Tool::shell("sh", &["redis-cli"])?;
        // The default's commands for counters are refused, and nothing else is lost.
        for (name, flag, code) in [("for-6", &["--redis-6"][..], 0), ("for-7", &[], 1)] {
            let file = folder.path(name);
            let done =
                node.caskctl(0, &[&["export", "--format", "resp", "--output", &file], flag].concat()).await?;
            ensure!(done.stderr.contains("--redis-6") == flag.is_empty(), "{done:?}");
            let mut pipe = shell.command();
            pipe.args(["-c", "redis-cli -u $0 --pipe < $1", url, &file]);
            let done = run_for(pipe, LIMIT).await?;
            ensure!(done.code == Some(code), "{done:?}");
            server.mirrors(node).await?;
        }

        let mut standby = Standby::of(node, REDIS_6).await?;
        standby.levels(node).await?;
        node.run("XREADGROUP GROUP group cem COUNT 20 STREAMS stream >; XADD gone 9-1 f v").await?;
        standby.follower.finish("").await?;
        standby.redis.server.mirrors(node).await
    });
}

#[test]
fn snapshot_that_redis_6_cannot_hold_is_refused_before_its_first_write() {
    with_node(async |node, _| {
        let Redis { server, url, .. } = &mut Redis::start_as(REDIS_6, "").await?;
        server.run("SET a old").await?;
        node.run("SET a new; HSETEX h EX 9000 FIELDS 1 f v").await?;
        let command = format!("export --to {url} --replace --delete");
        Follower::new(&node.addr, &command)?.run("", 2, "Redis 7.4").await?;
        let done = node.caskctl(2, &["export", "--format", "resp", "--redis-6"]).await?;
        ensure!(done.stderr.contains("Redis 7.4") && !done.stdout.contains("SET"), "{done:?}");
        node.refuses(&["export", "--format", "rdb", "--redis-6"], "--format resp").await?;
        node.run("DEL h").await?;
        node.client.ask::<()>(cmd("FUNCTION").arg("LOAD").arg(LIBRARY)).await?;
        Follower::new(&node.addr, &command)?.run("", 2, "has functions").await?;
        ensure!(server.ask::<String>("GET a").await? == "old" && server.ask::<u8>("DBSIZE").await? == 1);
        Ok(())
    });
}

#[test]
fn server_without_the_commands_of_redis_6_2_gets_the_keys_that_need_none() {
    with_node(async |node, _| {
        let Redis { server, url, .. } =
            &mut Redis::start_as(REDIS_6, "--rename-command GETEX hidden").await?;
        node.run("SET a 1; RPUSH list x; EXPIRE list 9000").await?;
        let mut follower =
            Follower::following(&node.addr, &format!("export --to {url} --every 100ms")).await?;
        node.run("SET a 2 EX 9000").await?;
        follower.ends(2, "use Redis 6.2 or later").await?;
        ensure!(server.ask::<String>("GET a").await? == "1" && server.ask::<u8>("LLEN list").await? == 1);
        Ok(())
    });
}

/// Follows seeded changes: first those that all have a patch, and then any.
fn follow_random_changes(program: &'static str) {
    with_small_pages(async |node| {
        let mut changes = Changes::new(size("CASKADE_MODEL_SEED", 0), program != REDIS_6);
        let rounds = size("CASKADE_FOLLOW_SEEDS", 10);
        changes::send(node, &changes.fill(400)).await?;
        let mut standby = Standby::of(node, program).await?;
        let whole_writes = standby.whole_writes().await?;
        for round in 0..3 * rounds {
            let lines = changes.round(round >= rounds);
            changes::send(node, &lines).await?;
            standby.levels(node).await.with_context(|| format!("round {round}: {lines:?}"))?;
            // The repair of a wrong patch would hide it.
            let is_patched = round >= rounds || standby.whole_writes().await? == whole_writes;
            ensure!(is_patched, "round {round} has written a key whole: {lines:?}");
        }
        standby.follower.finish("").await?;
        standby.redis.server.mirrors(node).await
    });
}

#[test]
fn redis_6_equals_the_source_after_random_changes_of_large_keys() {
    follow_random_changes(REDIS_6);
}

#[test]
fn redis_8_equals_the_source_after_random_changes_of_large_keys() {
    follow_random_changes(REDIS_8);
}

#[test]
fn valkey_equals_the_source_after_random_changes_of_large_keys() {
    follow_random_changes("valkey-server");
}

#[test]
fn standby_equals_the_source_between_the_commands_of_the_generator() {
    with_small_pages(async |node| {
        let mut standby = Standby::of(node, REDIS_8).await?;
        // The server would have one more consumer for the entries that XNACK releases.
        let themes = Themes::new(|_| true, |name| !["XNACK", "SWAPDB", "FLUSHDB"].contains(&name));
        let first = size("CASKADE_CONFORMANCE_SEED", 0);
        for seed in first..first + size("CASKADE_FOLLOW_SEEDS", 10) {
            let mut wires =
                (0..CONNECTIONS).map(|_| Wire::connect(&node.addr)).collect::<Result<Vec<_>>>()?;
            for steps in themes.sequence(seed, 120).chunks(30) {
                for step in steps {
                    wires[step.connection].send(&encoded(&step.words))?;
                    wires[step.connection].read()?;
                }
                standby.levels(node).await.with_context(|| format!("seed {seed}"))?;
            }
        }
        ensure!(standby.figure("cmdstat_exec:calls=").await? > 0, "no key was patched");
        Ok(())
    });
}

#[test]
fn small_change_of_a_large_key_sends_few_bytes() {
    with_node(async |node, _| {
        changes::send(node, &Changes::new(0, false).fill(6000)).await?;
        changes::send(node, &vec![format!("RPUSH equal {}", ["job"; 1000].join(" ")); 10]).await?;
        let mut standby = Standby::of(node, "redis-server").await?;
        // With a replica, the server counts the bytes of its writes. Its whole input grows with idle rounds.
        let flags = format!("--replicaof {}", standby.redis.server.addr.replace(':', " "));
        standby
            .redis
            .server
            .run("CONFIG SET repl-diskless-sync-delay 0 repl-ping-replica-period 9000")
            .await?;
        let _replica = Redis::start(&flags).await?;
        eventually("the replica has connected", LIMIT, async || {
            ensure!(standby.figure("repl_backlog_active:").await? == 1);
            Ok(())
        })
        .await?;
        for change in [
            "ZINCRBY zset 5000 e7; ZREM zset e9; ZPOPMIN zset 3",
            "HSET hash e7 new; HDEL hash e9; SADD set new; SPOP set 3; PEXPIRE set 9000000",
            "RPUSH list a; LPOP list 500; LMOVE list list RIGHT LEFT; LPUSH list b",
            "LSET list 1500 a; LREM list 1 e3000; LINSERT list BEFORE e5000 b",
            "RPOP equal 2000; LPUSH equal job job",
            "XADD stream * f v; XREADGROUP GROUP g0 c0 COUNT 5 STREAMS stream >; XACK stream g0 1-1 2-1",
            "XTRIM stream MAXLEN 4000; XDEL stream 5000-1",
            "SETBIT string 8000 1; SETRANGE string 50000 new; APPEND string end",
        ] {
            let written = standby.figure("master_repl_offset:").await?;
            node.run(change).await?;
            standby.catch_up(node).await?;
            let bytes = standby.figure("master_repl_offset:").await? - written;
            ensure!((1..2000).contains(&bytes), "{bytes} bytes for {change}");
        }
        standby.levels(node).await
    });
}

#[test]
fn fields_of_a_small_hash_keep_their_order() {
    with_node(async |node, _| {
        let fields = Vec::from_iter((0..100).map(|at| format!("f{at} {}", "v".repeat(60))));
        node.run(&format!("HSET hash {}", fields.join(" "))).await?;
        let mut standby = Standby::of(node, REDIS_8).await?;
        for change in ["HSET hash f5 new z 1 a 2; HDEL hash f7", "HDEL hash f3; HSET hash f3 last"] {
            node.run(&format!("MULTI; {change}; EXEC")).await?;
            standby.levels(node).await?;
            let order: Vec<String> = standby.redis.server.ask("HKEYS hash").await?;
            ensure!(order == node.ask::<Vec<String>>("HKEYS hash").await?, "{order:?} after {change}");
        }
        Ok(())
    });
}

#[test]
fn key_that_has_expired_only_in_the_target_gets_no_patch() {
    with_node(async |node, _| {
        let mut standby = Standby::of(node, REDIS_6).await?;
        let for_all =
            |name: &str, rest: &str| changes::KEYS.map(|key| format!("{name} {key}{rest}")).join("; ");
        let changes = "LPUSH list a; SREM set e1; ZREM zset e1; HDEL hash e1; XDEL stream 900-1";
        let exists = format!("EXISTS {}", changes::KEYS.join(" "));
        // A slow attempt lets the keys expire in the source too, so the next one gives them more time.
        for ttl_ms in (0..).map(|attempt| 2000_u64 << attempt) {
            changes::send(node, &Changes::new(0, false).fill(1000)).await?;
            node.run(&for_all("PEXPIRE", &format!(" {ttl_ms}"))).await?;
            standby.catch_up(node).await?;
            standby.follower.program()?.signal(Signal::STOP)?;
            node.run(&format!("MULTI; {}; {changes}; EXEC", for_all("PERSIST", ""))).await?;
            if node.ask::<usize>(&exists).await? == changes::KEYS.len() {
                break;
            }
            standby.follower.program()?.signal(Signal::CONT)?;
            node.run(&for_all("DEL", "")).await?;
            standby.catch_up(node).await?;
        }
        eventually("the keys have expired in the target", LIMIT, async || {
            ensure!(standby.redis.server.ask::<Vec<String>>("KEYS *").await? == ["~mark"]);
            Ok(())
        })
        .await?;
        let pushes = standby.figure("cmdstat_lpush:calls=").await?;
        standby.follower.program()?.signal(Signal::CONT)?;
        standby.levels(node).await?;
        ensure!(standby.figure("cmdstat_lpush:calls=").await? == pushes, "a patch has created the list");
        Ok(())
    });
}
